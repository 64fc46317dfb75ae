"""Send single requests without an event loop, through `http.client`.

This is for short programs such as the command line: importing aiohttp would take longer than the rest.
`retry.py` decides which node to ask, as for the asyncio client.
"""

from __future__ import annotations

import base64
import contextlib
import http.client
import socket
import ssl
import threading
from collections.abc import Iterable, Mapping
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import cast
from urllib.parse import unquote, urlsplit

import msgspec

from coterie.api.schema.durations import roughly
from coterie.client.rpc import operations
from coterie.client.rpc.addresses import address_of, url_of
from coterie.client.rpc.authorization import authorization
from coterie.client.rpc.clock import now_ms
from coterie.client.rpc.comparison import Comparison
from coterie.client.rpc.environment import check_allowed, hosts_of, proxy_for
from coterie.client.rpc.polls import polls_of
from coterie.client.rpc.requests import ApiRequest, R, Request, Response
from coterie.client.rpc.resolved_endpoints import ResolvedEndpoints
from coterie.client.rpc.retry import (
    RESPONSE_BYTES_MAX,
    AttemptFailed,
    Call,
    Done,
    Failed,
    Policy,
    RawResponse,
    Send,
)
from coterie.client.rpc.slots import process_slots
from coterie.errors import CoterieError, WrongCluster
from coterie.net import resolver

# Attempts have their own time limits, but these apply to each address of a host, and to each read.
OVERTIME_MS = 500


class BlockingClient:
    """A client of one cluster, for one thread.

    Args:
        endpoints: base URLs, or single addresses of them (`addresses.py`).
        timeout_ms: time limit of a call, without its own wait.
        tls: settings for HTTPS; by default, the certificate authorities of the system are trusted.
        policy: retry policy.
    """

    def __init__(
        self,
        endpoints: Iterable[str],
        *,
        timeout_ms: int = 10_000,
        tls: ssl.SSLContext | None = None,
        policy: Policy | None = None,
    ):
        self._endpoints = ResolvedEndpoints(endpoints)
        self._timeout_ms = timeout_ms
        self._policy = Policy() if policy is None else policy
        self._tls = tls
        resolver.prefetch(hosts_of(self._endpoints))

    def send(self, request: ApiRequest[R]) -> R:
        """Send the request of an operation as `call` does, and return its decoded response."""
        return request.decode(self.call(request))

    def call(self, request: Request, *, timeout_ms: int | None = None) -> Response:
        """Send a request, and repeat it after failures if that is safe.

        Args:
            timeout_ms: instead of that of the client, for a request without a wait.

        Raises:
            CoterieError: see `coterie.errors`.
        """
        if not request.wait_ms:
            return self._call(request, timeout_ms or self._timeout_ms)
        polls = polls_of(request, now_ms)
        try:
            poll = next(polls)
            while True:
                try:
                    response = self._call(poll, self._timeout_ms)
                except CoterieError as error:
                    poll = polls.throw(error)
                else:
                    poll = polls.send(response)
        except StopIteration as end:
            return cast("Response", end.value)

    def _call(self, request: Request, timeout_ms: int) -> Response:
        """Send a request to the known cluster, as `Connection.call` does."""
        msgspec.json.encode(request.body)  # In the thread of an attempt, an error would be retried.
        check_allowed(self._endpoints)
        if self._endpoints.unresolved:
            timeout_ms -= self._resolve_names(timeout_ms // 2)
        cluster = self._endpoints.cluster
        replacements = cluster.replacements
        if cluster.needs_comparison and not request.is_read:
            self._compare_endpoints()
        request = process_slots().take(request, timeout_ms)
        try:
            return self._send(request, timeout_ms, replacements)
        except CoterieError as error:
            if error.code != WrongCluster.code or not error.definite:
                raise
            self._compare_endpoints()
            return self._send(request, timeout_ms, replacements)
        finally:
            process_slots().free(request)

    def _resolve_names(self, limit_ms: int) -> int:
        """Wait for the first addresses of the endpoints, and return how long that took in ms."""
        endpoints, began_ms = self._endpoints, now_ms()
        lookup_s = endpoints.lookup_s(min(limit_ms, self._policy.connect_ms))
        resolver.prefetch(endpoints.unresolved, lookup_s)
        endpoints.begin()
        return min(limit_ms, now_ms() - began_ms)

    def _compare_endpoints(self) -> None:
        probes = self._endpoints.probes(now_ms())
        ended: SimpleQueue[tuple[Send, RawResponse | AttemptFailed]] = SimpleQueue()
        for probe in probes:
            threading.Thread(
                target=self._attempt, args=(probe, ended, threading.Lock()), daemon=True
            ).start()
        comparison = Comparison(probes)
        with contextlib.suppress(Empty):
            for _ in probes:
                sent, result = ended.get(timeout=comparison.left_ms(now_ms()) / 1_000)
                comparison.ended(sent, result, now_ms())
        self._endpoints.compare(comparison.results)

    def _send(self, request: Request, timeout_ms: int, replacements: int) -> Response:
        if (
            not request.may_overlap
            and not self._endpoints.has_answered
            and len(self._endpoints) > 1
        ):
            # Skip nodes that do not respond, before a request that is sent to one node only.
            with contextlib.suppress(CoterieError):
                self._call(operations.get_liveness(), self._policy.connect_ms)
        self._endpoints.cluster.check(request, replacements)
        deadline_ms = now_ms() + timeout_ms + request.wait_ms + request.later_ms
        call = Call(request, self._endpoints, self._policy, deadline_ms)
        ended: SimpleQueue[tuple[Send, RawResponse | AttemptFailed]] = SimpleQueue()
        # The attempts in progress by endpoint, each with the lock for `exchange`.
        running: dict[str, tuple[Send, threading.Lock]] = {}
        step = call.begin(now_ms())
        while not isinstance(step, Done | Failed):
            if isinstance(step, Send):
                sending = threading.Lock()
                running[step.endpoint] = step, sending
                threading.Thread(
                    target=self._attempt, args=(step, ended, sending), daemon=True
                ).start()
            left_ms = deadline_ms + OVERTIME_MS - now_ms()
            pause_ms = left_ms if step.pause_ms is None else step.pause_ms
            try:
                sent, outcome = ended.get(timeout=max(0, pause_ms) / 1_000)
            except Empty:
                if step.pause_ms is not None:
                    step = call.resumed(now_ms())
                    continue
                sent, sending = next(iter(running.values()))
                if sending.acquire(blocking=False):
                    outcome = AttemptFailed("unsent", "no connection in time")
                else:
                    outcome = AttemptFailed("late", "no response in time")
            if running.pop(sent.endpoint, None) is None:
                # It was given up above.
                continue
            if isinstance(outcome, AttemptFailed):
                step = call.failed(sent, outcome.how, outcome.why, now_ms())
            else:
                step = call.answered(sent, *outcome, now_ms())
        if isinstance(step, Failed):
            raise step.error
        return step.response

    def _attempt(
        self,
        step: Send,
        ended: SimpleQueue[tuple[Send, RawResponse | AttemptFailed]],
        sending: threading.Lock,
    ) -> None:
        try:
            ended.put((step, exchange(step, self._tls, None, sending)))
        except AttemptFailed as broken:
            ended.put((step, broken))


def exchange(
    step: Send, tls: ssl.SSLContext | None, token: str | Path | None, sending: threading.Lock
) -> RawResponse:
    """Send one HTTP request on a new connection, and read the response.

    Args:
        sending: if the caller acquires it first, the request is never sent.

    Raises:
        AttemptFailed: the response is missing or incomplete.
    """
    try:
        fields = authorization(token) | step.headers
    except (OSError, ValueError) as error:
        raise AttemptFailed("unsent", _reason(error)) from error
    until_ms = now_ms() + step.timeout_ms
    url = urlsplit(url_of(step.endpoint))
    connection = http.client.HTTPConnection(url.netloc)
    try:
        connected = connect(step.endpoint, tls, step.connect_ms, _left_s(until_ms))
        connection.sock = connected
        connected.settimeout(_left_s(until_ms))
        if not sending.acquire(blocking=False):
            raise AttemptFailed("unsent", "no connection in time")
        headers = {name: value.encode() for name, value in fields.items()}
        connection.request(step.request.method, step.request.path, step.body, headers)
        response = connection.getresponse()
        body = b""
        while part := response.read1(65_536):
            body += part
            if len(body) > RESPONSE_BYTES_MAX:
                raise AttemptFailed(
                    "lost", f"the response is larger than {RESPONSE_BYTES_MAX} bytes"
                )
            # Since Python 3.13, reading the last part can close the socket.
            if not response.isclosed():
                connected.settimeout(_left_s(until_ms))
        if response.length:
            raise AttemptFailed("lost", "the connection was closed in the middle of the response")
    except TimeoutError as error:
        raise AttemptFailed("late", f"no response within {roughly(step.timeout_ms)}") from error
    except (OSError, http.client.HTTPException, ValueError) as error:
        raise AttemptFailed("lost", _reason(error)) from error
    finally:
        connection.close()
    return response.status, cast("Mapping[str, str]", response.headers), body


def connect(
    endpoint: str, tls: ssl.SSLContext | None, connect_ms: int, timeout_s: float
) -> socket.socket:
    """Return a connection to an endpoint, whose operations have the time limit `timeout_s`.

    Raises:
        AttemptFailed: there is none.
    """
    url = urlsplit(url_of(endpoint))
    host, port = url.hostname or "", url.port or (443 if url.scheme == "https" else 80)
    try:
        if (proxy := proxy_for(endpoint)) is None:
            made = _connect_to_host(address_of(endpoint) or host, port, connect_ms / 1_000)
        else:
            made = _tunnel(proxy, host, port, connect_ms / 1_000)
    except TimeoutError as error:
        raise AttemptFailed("unsent", f"no connection within {connect_ms} ms") from error
    except OSError as error:
        raise AttemptFailed("unsent", _reason(error)) from error
    # The header and the body are sent separately. macOS refuses options after a reset, which
    # the first write then reports.
    with contextlib.suppress(OSError):
        made.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    made.settimeout(timeout_s)
    if url.scheme != "https":
        return made
    try:
        context = tls or ssl.create_default_context()
        return context.wrap_socket(made, server_hostname=host)
    except OSError as error:
        made.close()
        raise AttemptFailed("unsent", _reason(error)) from error


def _connect_to_host(host: str, port: int, timeout_s: float) -> socket.socket:
    """Connect to the first address of a host that accepts it."""
    *others, last = resolver.resolve(host, timeout_s)
    for ip in others:
        with contextlib.suppress(OSError):
            # An address that does not respond must leave time for the others.
            return socket.create_connection((ip, port), timeout_s / (len(others) + 1))
    return socket.create_connection((last, port), timeout_s)


def _tunnel(proxy: str, host: str, port: int, timeout_s: float) -> socket.socket:
    """Return a connection through an HTTP proxy."""
    url, headers = urlsplit(proxy), {}
    if url.scheme != "http":
        raise AttemptFailed("unsent", f"HTTPS_PROXY: unsupported scheme {url.scheme}; use http://")
    if url.username is not None:
        credentials = unquote(f"{url.username}:{url.password or ''}").encode()
        headers["Proxy-Authorization"] = f"Basic {base64.b64encode(credentials).decode()}"
    connection = http.client.HTTPConnection(url.hostname or "", url.port, timeout_s)
    # The hook by which `http.client` connects.
    connection._create_connection = lambda at, *_: _connect_to_host(at[0], at[1], timeout_s)  # type: ignore[attr-defined]
    connection.set_tunnel(host, port, headers)
    try:
        connection.connect()
    except (OSError, http.client.HTTPException) as error:
        connection.close()
        raise AttemptFailed("unsent", f"HTTPS_PROXY: {_reason(error)}") from error
    return cast("socket.socket", connection.sock)


def _left_s(until_ms: int) -> float:
    return max(1, until_ms - now_ms()) / 1_000


def _reason(error: Exception) -> str:
    """Return the reason for an error, in the same words as `http_pool.py`."""
    if isinstance(error, http.client.RemoteDisconnected):
        return "Server disconnected"
    if isinstance(error, http.client.BadStatusLine):
        return f"Bad status line: {error}"
    if isinstance(error, OSError) and not isinstance(error, ssl.SSLError) and error.strerror:
        # The file of the access token may be missing.
        return (f"{error.filename}: " if error.filename else "") + error.strerror.lower()
    return str(error) or type(error).__name__
