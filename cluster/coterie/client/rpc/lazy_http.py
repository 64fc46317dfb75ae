"""HTTP for an asyncio client, with aiohttp imported only when it is needed.

That import takes as long as the rest of a short program, which uses HTTP only to compare its endpoints. It runs in
a thread, so that the event loop continues. Only polls and watches wait for it. All other requests, such as renewals, use
`blocking.py` in threads until it has ended.
"""

from __future__ import annotations

import asyncio
import atexit
import importlib
import os
import ssl
import sys
import threading
from collections import defaultdict
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, TypeVar

from coterie.client.rpc import operations
from coterie.client.rpc.authorization import authorization
from coterie.client.rpc.blocking import exchange
from coterie.client.rpc.channel import default_tls
from coterie.client.rpc.retry import AttemptFailed, RawResponse
from coterie.client.rpc.running_attempt import RunningAttempt
from coterie.errors import ClientClosed

if TYPE_CHECKING:
    import aiohttp

T = TypeVar("T")

# For each endpoint. Urgent requests have as many of their own.
THREADS_MAX: Final = 8

# A fork and the exit wait for the import. A child would inherit locked modules, and OpenSSL can crash if the
# process ends while aiohttp loads certificates.
_IMPORTING: Final = threading.Lock()


class LazyHttp:
    """The HTTP requests of one transport.

    Args:
        is_needed: an endpoint cannot have a channel.
    """

    def __init__(
        self, tls: ssl.SSLContext | None, token: str | Path | None, *, is_needed: bool
    ) -> None:
        self._tls = tls
        self._token = token
        self._import: Future[None] | None = None
        self._pool: aiohttp.ClientSession | None = None
        self._threads: defaultdict[tuple[str, bool], asyncio.Semaphore] = defaultdict(
            lambda: asyncio.Semaphore(THREADS_MAX)
        )
        self._is_closed = False
        if is_needed or not _should_defer_import():
            # The client has no lease yet that this could delay.
            self._import = _run(_import_pool, Future())

    async def close(self) -> None:
        """Close the pool. Requests in threads continue until their time limits."""
        self._is_closed = True
        if self._pool is not None:
            await self._pool.close()

    async def pool(self) -> aiohttp.ClientSession:
        """Return the pool of connections, as soon as aiohttp is imported."""
        if not (importing := self._start_import()).done():
            await asyncio.wrap_future(importing)
        if self._is_closed:
            raise ClientClosed
        if self._pool is None:
            from coterie.client.rpc.http_pool import new_pool  # noqa: PLC0415

            self._pool = new_pool(self._tls)
        return self._pool

    async def send(self, running: RunningAttempt, left_s: float) -> RawResponse | AttemptFailed:
        """Send a request, and return its response, or how it has failed."""
        if not (running.sent.request.wait_ms or (self._import and self._import.done())):
            try:
                return await self._send_in_thread(running, left_s)
            except _NoThread:
                running.withdraw = None
        pool = await self.pool()
        from coterie.client.rpc.http_pool import send  # noqa: PLC0415

        return await send(pool, running, self._token, left_s)

    async def _send_in_thread(
        self, running: RunningAttempt, left_s: float
    ) -> RawResponse | AttemptFailed:
        sent, sending = running.sent, threading.Lock()
        tls = (self._tls or default_tls()) if sent.endpoint.startswith("https:") else None

        def withdraw(_id: int = 0) -> bool:
            """Prevent the request if that is still possible; return whether it was sent."""
            return not sending.acquire(blocking=False)

        running.withdraw, running.is_sent = withdraw, sending.locked
        try:
            # In the thread, a bad token would look like a request with an unknown outcome.
            if not all(map(str.isprintable, (authorization(self._token) | sent.headers).values())):
                raise ValueError("a header field has a control character")
            async with (
                asyncio.timeout(left_s),
                self._threads[sent.endpoint, sent.request.is_urgent],
            ):
                if self._is_closed:
                    raise ClientClosed
                response = await asyncio.wrap_future(
                    _in_thread(partial(exchange, sent, tls, self._token, sending))
                )
        except AttemptFailed as failure:
            return failure
        except OSError as error:  # The time limit, or the file of the token.
            if withdraw():
                return AttemptFailed("late", "")
            return AttemptFailed("unsent", str(error) or "no connection in time")
        if sent.request.path != operations.get_liveness.path:
            # Further requests are likely, and should share connections.
            self._start_import()
        return response

    def _start_import(self) -> Future[None]:
        if self._import is None:
            try:
                self._import = _in_thread(_import_pool)
            except _NoThread:
                self._import = _run(_import_pool, Future())
        return self._import


class _NoThread(Exception):
    """The process has too many threads, or is ending."""


def _should_defer_import() -> bool:
    """Return False if the program has imported aiohttp, or if gevent may run threads in that of the event loop."""
    return not (
        hasattr(sys.modules.get("aiohttp"), "ClientSession") or "gevent.monkey" in sys.modules
    )


def _in_thread(function: Callable[[], T]) -> Future[T]:
    """Call a function in a new thread. An executor would delay the exit while a node does not respond."""
    future: Future[T] = Future()
    future.set_running_or_notify_cancel()
    try:
        threading.Thread(
            target=_run, args=(function, future), name="coterie HTTP", daemon=True
        ).start()
    except RuntimeError as error:
        raise _NoThread from error
    return future


def _run(function: Callable[[], T], future: Future[T]) -> Future[T]:
    try:
        future.set_result(function())
    except Exception as error:  # noqa: BLE001 - raised in the caller
        future.set_exception(error)
    return future


def _import_pool() -> None:
    with _IMPORTING:
        importlib.import_module("coterie.client.rpc.http_pool")


@atexit.register
def _wait_for_import() -> None:
    with _IMPORTING:
        pass


if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=_IMPORTING.acquire,
        after_in_parent=_IMPORTING.release,
        after_in_child=_IMPORTING.release,
    )
