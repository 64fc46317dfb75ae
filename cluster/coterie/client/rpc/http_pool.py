"""Requests on a pool of HTTP connections, through aiohttp. `lazy_http.py` imports this module when it is needed."""

from __future__ import annotations

import asyncio
import io
import os
import socket
import ssl
from collections import defaultdict
from contextlib import nullcontext
from contextvars import ContextVar
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

import aiohttp
from yarl import URL

from coterie.client.rpc.addresses import address_of, url_of
from coterie.client.rpc.authorization import authorization
from coterie.client.rpc.environment import proxy_for
from coterie.client.rpc.retry import RESPONSE_BYTES_MAX, AttemptFailed, RawResponse
from coterie.client.rpc.running_attempt import RunningAttempt
from coterie.net import resolver
from coterie.net.keepalive import keep_alive

# Over HTTP, each poll needs a connection. If thousands of TLS handshakes ran at once, all would time out.
CONNECTING_POLLS_MAX: Final = 8
# The attempt that the current task sends over HTTP.
_ATTEMPT: Final[ContextVar[RunningAttempt]] = ContextVar("attempt")


def new_pool(tls: ssl.SSLContext | None) -> aiohttp.ClientSession:
    """Return a pool without connections."""
    # Every call has its own time limit, and no call should wait for a free connection.
    pool = aiohttp.ClientSession(
        connector=_Connector(
            limit=0,
            ssl=True if tls is None else tls,
            socket_factory=_socket,
            resolver=_Resolver(),
            use_dns_cache=False,
        ),
        timeout=aiohttp.ClientTimeout(total=None),
        # Proxies may set cookies; the API does not use them.
        cookie_jar=aiohttp.DummyCookieJar(),
    )
    # aiohttp would repeat a DELETE by itself, and the error of the second attempt would say that
    # nothing was sent.
    pool._retry_connection = False
    return pool


def route(endpoint: str, path: str, headers: dict[str, str]) -> dict[str, Any]:
    """Return the arguments with which aiohttp sends a request to an endpoint."""
    url, ip, proxy, name = url_of(endpoint), address_of(endpoint), proxy_for(endpoint), None
    if ip is not None and proxy is None:
        # The pool chooses a connection by the host in the URL, so that host has to be the address.
        parts = urlsplit(url)
        headers, name = headers | {"Host": parts.netloc}, parts.hostname
        url = str(URL.build(scheme=parts.scheme, host=ip, port=parts.port))
    return {
        # Encoded already: aiohttp would decode quoted slashes and dots in names.
        "url": URL(url + path, encoded=True),
        "headers": headers,
        "server_hostname": name,
        "proxy": proxy,
        "allow_redirects": False,
    }


async def send(
    pool: aiohttp.ClientSession, running: RunningAttempt, token: str | Path | None, left_s: float
) -> RawResponse | AttemptFailed:
    """Send a request, and return its response, or how it has failed."""
    sent = running.sent
    _ATTEMPT.set(running)
    try:
        async with pool.request(
            sent.request.method,
            **route(sent.endpoint, sent.request.path, authorization(token) | sent.headers),
            # aiohttp warns of more than a megabyte in one piece.
            data=io.BytesIO(sent.body) if sent.body and len(sent.body) > 2**20 else sent.body,
            timeout=aiohttp.ClientTimeout(total=left_s, sock_connect=sent.connect_ms / 1_000),
        ) as response:
            return response.status, response.headers, await read_body(response)
    except (aiohttp.ClientError, OSError) as error:
        return _failure_of(running, error)


class _Resolver(aiohttp.abc.AbstractResolver):
    """Passes the lookups of aiohttp to `net/resolver.py`."""

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_UNSPEC
    ) -> list[aiohttp.abc.ResolveResult]:
        running = _ATTEMPT.get(None)
        timeout_s = None if running is None else running.sent.connect_ms / 1_000
        return [
            {
                "hostname": host,
                "host": ip,
                "port": port,
                "family": socket.AF_INET6 if ":" in ip else socket.AF_INET,
                "proto": 0,
                "flags": socket.AI_NUMERICHOST | socket.AI_NUMERICSERV,
            }
            for ip in await resolver.resolve_async(host, timeout_s)
        ]

    async def close(self) -> None:
        pass


class _Connector(aiohttp.TCPConnector):
    """Limits how many polls connect at the same time, and records when an attempt has its connection.

    An attempt without a connection has certainly sent nothing. After a timeout or a cancellation, aiohttp
    does not tell us whether it had one.
    """

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self._connecting: defaultdict[str, asyncio.Semaphore] = defaultdict(
            lambda: asyncio.Semaphore(CONNECTING_POLLS_MAX)
        )

    async def connect(self, *args: Any, **options: Any) -> aiohttp.connector.Connection:
        if (running := _ATTEMPT.get(None)) is None:
            return await super().connect(*args, **options)
        sent = running.sent
        async with self._connecting[sent.endpoint] if sent.request.wait_ms else nullcontext():
            connection = await super().connect(*args, **options)
        running.has_connected = True
        return connection


def _socket(address: tuple[Any, ...]) -> socket.socket:
    family, kind, protocol, _, _ = address
    made = socket.socket(family, kind, protocol)
    keep_alive(made)
    return made


async def read_body(response: aiohttp.ClientResponse) -> bytes:
    """Return the body of a response.

    Raises:
        ConnectionError: the body is larger than a node's can be.
    """
    parts: list[bytes] = []
    size = 0
    async for part in response.content.iter_any():
        size += len(part)
        if size > RESPONSE_BYTES_MAX:
            raise ConnectionError(f"the response is larger than {RESPONSE_BYTES_MAX} bytes")
        parts.append(part)
    return b"".join(parts)


def _reason(error: Exception) -> str:
    """Return a short reason for an error. The caller adds the address."""
    if isinstance(error, aiohttp.ClientHttpProxyError):
        return f"HTTPS_PROXY: {error.status} {error.message}"
    if not isinstance(error, aiohttp.ClientConnectorError) or isinstance(
        error, aiohttp.ClientSSLError
    ):
        return str(error)
    prefix = "HTTPS_PROXY: " if isinstance(error, aiohttp.ClientProxyConnectionError) else ""
    if isinstance(error.os_error, resolver.NotResolved):
        return prefix + str(error.os_error)
    number = error.os_error.errno
    if isinstance(error.os_error, ConnectionResetError) and not number:  # In the TLS handshake.
        return prefix + "the connection was closed"
    reason = os.strerror(number) if number else error.os_error.strerror
    return prefix + (reason.lower() if reason else str(error))


def _failure_of(running: RunningAttempt, error: Exception) -> AttemptFailed:
    """Return how an attempt over HTTP has failed."""
    if not running.has_connected:
        return AttemptFailed("unsent", _reason(error) or "no connection in time")
    return AttemptFailed("late" if isinstance(error, TimeoutError) else "lost", _reason(error))
