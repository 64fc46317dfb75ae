"""The clients of the SDK, with a clock and a connection that a test controls."""

from __future__ import annotations

import asyncio
import threading
import weakref
from collections.abc import AsyncGenerator, Callable, Coroutine
from typing import Any, TypeVar

from coterie.client.aio import AsyncClient
from coterie.client.leases.session import SessionLease
from coterie.client.rpc.connection import Closeable, Connection
from coterie.client.rpc.events import WatchItem
from coterie.client.rpc.requests import Request, Response
from coterie.client.rpc.retry import Policy
from coterie.client.rpc.transport import Subscriber
from coterie.client.sync.client import Client
from coterie.errors import Timeout

T = TypeVar("T")

# A node in the same process is never slow. A retry after a simulated failure would hide the failure
# from the caller, so there are no retries.
ONCE = Policy(pause_first_ms=1, pause_most_ms=1, attempts_max=1)
HEALED_EVERY_S = 0.01


class ClientLink:
    """The simulated clock and network connection of a client.

    Attributes:
        is_cut: responses do not reach the client.
    """

    def __init__(self, now_ms: Callable[[], int], url: str):
        self._now_ms = now_ms
        self._url = url
        self._paused_at_ms: int | None = None
        self._in_progress: dict[asyncio.Task[Any], asyncio.AbstractEventLoop] = {}
        self._broken: set[asyncio.Task[Any]] = set()
        self._sessions: weakref.WeakSet[SessionLease] = weakref.WeakSet()
        self._lock = threading.Lock()
        self.is_cut = False

    # The clock of a client.

    def clock(self) -> int:
        """Return the time of the client in ms."""
        return self._now_ms() if self._paused_at_ms is None else self._paused_at_ms

    @property
    def is_paused(self) -> bool:
        """Whether the client's clock is stopped."""
        return self._paused_at_ms is not None

    def pause(self) -> None:
        """Stop the client's clock."""
        self._paused_at_ms = self.clock()

    def resume(self) -> None:
        """Let the client's clock follow cluster time again."""
        self._paused_at_ms = None

    # The sessions of a client.

    def add(self, session: SessionLease) -> None:
        """Register a session, with a weak reference."""
        with self._lock:
            self._sessions.add(session)

    def sessions(self) -> list[SessionLease]:
        """Return the open sessions."""
        with self._lock:
            known = list(self._sessions)
        return [session for session in known if session.state != "free"]

    # The requests of a client.

    def cut(self) -> None:
        """Drop all responses from now on, including those to requests in progress."""
        with self._lock:
            self.is_cut = True
            in_progress = list(self._in_progress.items())
            self._broken.update(self._in_progress)
        for task, loop in in_progress:
            if not loop.is_closed():
                loop.call_soon_threadsafe(task.cancel)

    def heal(self) -> None:
        """Let responses reach the client again."""
        self.is_cut = False

    async def through(self, request: Coroutine[Any, Any, T]) -> T:
        """Run a request, unless or until the connection is cut."""
        loop, caller = asyncio.get_running_loop(), asyncio.current_task()
        before = 0 if caller is None else caller.cancelling()
        with self._lock:
            if self.is_cut:
                request.close()
                raise self._timeout()
            task = loop.create_task(request)
            self._in_progress[task] = loop
        try:
            return await task
        except asyncio.CancelledError:
            is_callers = caller is not None and caller.cancelling() > before
            if is_callers or task not in self._broken:
                raise
            raise self._timeout() from None
        finally:
            with self._lock:
                self._in_progress.pop(task, None)
                self._broken.discard(task)

    async def healed(self) -> None:
        """Wait until the connection works."""
        while self.is_cut:  # noqa: ASYNC110 - cut and healed in other threads
            await asyncio.sleep(HEALED_EVERY_S)

    def _timeout(self) -> Timeout:
        return Timeout(f"{self._url}: no response; the test has cut the connection of this client")


class _VirtualConnection(Connection):
    """A connection that a test can cut."""

    is_virtual = True

    def __init__(self, link: ClientLink, url: str, *, policy: Policy | None, timeout_ms: int):
        super().__init__(
            url, policy=ONCE if policy is None else policy, timeout_ms=timeout_ms, clock=link.clock
        )
        self._link = link

    def close_at_end(self, closeable: Closeable) -> None:
        """Close this session or FIFO ticket when the client is closed."""
        super().close_at_end(closeable)
        if isinstance(closeable, SessionLease):
            self._link.add(closeable)

    def subscribe(self, id: str, session: Subscriber) -> None:
        """Ignore pushes: the test decides when a client notices a change."""

    async def call(self, request: Request, **options: Any) -> Response:
        """Send a request."""
        return await self._link.through(super().call(request, **options))

    async def watch(
        self,
        *paths: str,
        session: str | None = None,
        after: int | None = None,
        silent_ms: int = 12_000,
    ) -> AsyncGenerator[WatchItem, None]:
        """Return new events; they are delayed while the connection is cut."""
        watching = super().watch(*paths, session=session, after=after, silent_ms=silent_ms)
        try:
            async for item in watching:
                await self._link.healed()
                yield item
        finally:
            await watching.aclose()


class VirtualAsyncClient(AsyncClient):
    """An `AsyncClient` with the simulated time of a test. Created by `VirtualCluster.async_client`."""

    def __init__(self, link: ClientLink, url: str, *, policy: Policy | None, timeout_ms: int):
        self._use(_VirtualConnection(link, url, policy=policy, timeout_ms=timeout_ms))
        self.link = link


class VirtualClient(Client):
    """A `Client` with the simulated time of a test. Created by `VirtualCluster.client`."""

    def __init__(self, link: ClientLink, url: str, *, policy: Policy | None, timeout_ms: int):
        # Replaces the asyncio client that a Client creates.
        self._wrap(VirtualAsyncClient(link, url, policy=policy, timeout_ms=timeout_ms))
        self.link = link
