"""A cluster of one node in this process, with simulated time.

State machine, encoding, gateway and client are real, and use a real loopback connection;
replication and disk are missing. Use `processes.py` for tests that need them.

The node runs in its own thread with its own event loop. Tests can therefore use it without an event
loop, with any event loop, or while their event loop is blocked, and `advance` is always a normal
function.

Time advances in steps. Before a client's session comes close to its end, it is renewed, as the
client itself would do. Before a disconnected client loses a grant by its own clock, it is notified.
Client and cluster therefore always agree on what the client holds, unless the test has paused the
client.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
import weakref
from collections.abc import Callable, Coroutine, Iterable, Iterator
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar

from msgspec.structs import asdict

from coterie.api.fifos import ExtendTurn, TurnExtended
from coterie.api.jobs import Touched, TouchJob
from coterie.api.schema.base import Command
from coterie.api.schema.durations import Length, ms_of
from coterie.api.sessions import KeepAlive, SessionRenewed
from coterie.client.leases.lease import Renewal
from coterie.client.leases.renewer import LeaseRenewer, renewers_of
from coterie.client.leases.session import SessionLease
from coterie.client.rpc.responses import RevokedGrant
from coterie.client.rpc.retry import Policy
from coterie.client.sync.portal import Closing, Portal
from coterie.gateway.server import NATIVE_ROUTES, Gateway, GatewaySettings
from coterie.testing.clients import ClientLink, VirtualAsyncClient, VirtualClient
from coterie.testing.faults import Faults
from coterie.testing.isolation import allow_endpoints
from coterie.testing.local_node import LocalNode
from coterie.testing.server import QuickGateway

if TYPE_CHECKING:
    import ssl

P = ParamSpec("P")
T = TypeVar("T")

HOST = "127.0.0.1"
BEGIN = datetime(2026, 1, 1, tzinfo=UTC)
"""Initial wall clock of each test."""

BLOCKED_S_MAX = 10.0
CHECK_MS = 5_000
POLL_S = 0.005
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MS = timedelta(milliseconds=1)


class VirtualCluster(Closing):
    """One node and its clients. Use it as a context manager, or close it.

    Args:
        wall: initial wall clock, used by schedules.

    Examples:
        >>> from coterie.testing import VirtualCluster
        >>> with VirtualCluster() as coterie, coterie.client() as client:
        ...     with client.session(ttl="10s") as session, session.lock("orders") as lock:
        ...         coterie.advance("1m")
        ...         lock.state
        'held'
    """

    def __init__(self, *, wall: datetime = BEGIN):
        self._portal = Portal()
        self._faults = Faults()
        self._node = LocalNode(wall_ms=(wall - _EPOCH) // _MS)
        # The time of the clients; while time advances, one step behind that of the node.
        self._now_ms = self._node.now_ms()
        self._links: weakref.WeakSet[ClientLink] = weakref.WeakSet()
        self._all_cut = False
        self._sync_clients: list[VirtualClient] = []
        self._lock = threading.Lock()
        self._passing = threading.Lock()
        self._skips = 0
        self._skip_is_due = False
        # The reason for each lost renewal; the clients are notified in their event loops.
        self._refused: weakref.WeakKeyDictionary[LeaseRenewer, str] = weakref.WeakKeyDictionary()
        # The revocations that the cluster has for each session, and those that its client knows.
        self._revoked: weakref.WeakKeyDictionary[LeaseRenewer, list[RevokedGrant]] = (
            weakref.WeakKeyDictionary()
        )
        self._known_revoked = self._revoked.copy()
        self._gateway: Gateway | None = None
        self._url = ""
        try:
            self._portal.run(self._start())
        except BaseException:
            self._portal.close()
            raise
        self._allowed = contextlib.ExitStack()
        self._allowed.enter_context(allow_endpoints(self._url))

    def close(self) -> None:
        """Close the remaining sync clients, then the node. May be called again.

        Examples:
            >>> coterie.close()
        """
        if self._portal.is_closed:
            return
        for client in self._sync_clients:
            client.close()
        try:
            self._run(self._stop())
        finally:
            self._portal.close()
            self._allowed.close()

    # Clients.

    @property
    def url(self) -> str:
        """Base URL of the node, for other HTTP clients."""
        return self._url

    def async_client(
        self,
        endpoints: str | Iterable[str] | None = None,
        *,
        policy: Policy | None = None,
        timeout_ms: int = 10_000,
        tls: ssl.SSLContext | str | Path | None = None,
        token: str | Path | None = None,
        cut: bool = False,
        paused: bool = False,
    ) -> VirtualAsyncClient:
        """Return an asyncio client that uses the simulated time.

        It can replace `AsyncClient` in the tested program. It does not retry failed requests.

        Args:
            endpoints: ignored; the client always connects to this node by plain HTTP.
            tls: ignored.
            token: ignored.
            cut: start disconnected; see `cut`.
            paused: start paused; see `pause`.

        Examples:
            >>> async with coterie.async_client() as client:
            ...     put = await client.tube("mail").put("welcome")
        """
        link = self._new_link(cut=cut, paused=paused)
        return VirtualAsyncClient(link, self._url, policy=policy, timeout_ms=timeout_ms)

    def client(
        self,
        endpoints: str | Iterable[str] | None = None,
        *,
        policy: Policy | None = None,
        timeout_ms: int = 10_000,
        tls: ssl.SSLContext | str | Path | None = None,
        token: str | Path | None = None,
        cut: bool = False,
        paused: bool = False,
    ) -> VirtualClient:
        """Like `async_client`, but without `async`. It is closed with the cluster, if it is still open.

        Examples:
            >>> put = coterie.client().tube("mail").put("welcome")
        """
        link = self._new_link(cut=cut, paused=paused)
        made = VirtualClient(link, self._url, policy=policy, timeout_ms=timeout_ms)
        self._sync_clients.append(made)
        return made

    # Time.

    @property
    def now_ms(self) -> int:
        """Cluster time, which the clients use as their clock."""
        return self._now_ms

    @property
    def wall(self) -> datetime:
        """The wall clock used by schedules; it advances with cluster time."""
        return _EPOCH + self._node.wall_ms() * _MS

    def advance(self, length: Length) -> None:
        """Advance the time immediately: sessions expire, waits time out, delayed jobs become ready.

        Connected clients keep their sessions. A disconnected client is notified when its own clock
        shows that its session is at risk or lost; a paused client is not notified. A client needs a
        running event loop to keep its session. This is a normal function, also in coroutines.

        After a cancel with `running`, advance the time by 5 s. The worker learns of it only with its next renewal.

        Args:
            length: a duration such as "30s", 30 (seconds), or a timedelta.

        Examples:
            >>> put = client.tube("mail").put("reminder", delay="1m")
            >>> coterie.advance("1m")
            >>> [job.body for job in client.tube("mail").reserve()]
            ['reminder']
        """
        passed_ms = ms_of(length)
        with self._one_at_a_time():
            self._pass_until(self._now_ms + passed_ms)

    def advance_to(self, wall: datetime) -> None:
        """Advance the time until the wall clock shows `wall`.

        Raises:
            ValueError: this time has passed, or has no time zone.

        Examples:
            >>> coterie.advance_to(coterie.wall.replace(minute=1))
            >>> print(coterie.wall)
            2026-01-01 00:01:00+00:00
        """
        if wall.tzinfo is None:
            raise ValueError(f"{wall} has no time zone; use datetime(…, tzinfo=UTC)")
        if wall < self.wall:
            raise ValueError(f"{wall} has passed: the wall clock shows {self.wall}")
        self.advance(wall - self.wall)

    @contextlib.contextmanager
    def skip_waits(self) -> Iterator[None]:
        """Within the block, requests do not wait in queues: while a request waits, time advances
        from one event to the next, until the wait ends or there are no more events.

        This is for tests with one thread, which cannot advance the time while they wait. Do not use
        it with a worker or runner in the background: it always waits, so time would advance
        constantly.

        Examples:
            >>> with coterie.skip_waits():
            ...     client.tube("mail").reserve(wait="30s")
            []
        """
        self._call(self._skip, 1)
        try:
            yield
        finally:
            self._call(self._skip, -1)

    def until_waiting(self, count: int = 1, *, within_s: float = 10.0) -> None:
        """Wait until `count` requests wait; see `waiting`.

        Args:
            within_s: time limit in real time.

        Raises:
            TimeoutError: there were fewer requests.
            RuntimeError: called in a running event loop, which blocks the requests: use
                `async_until_waiting`.

        Examples:
            >>> from concurrent.futures import ThreadPoolExecutor
            >>> with ThreadPoolExecutor() as threads:
            ...     reserving = threads.submit(client.tube("mail").reserve, wait="5s")
            ...     coterie.until_waiting()
            ...     coterie.advance("5s")
            >>> reserving.result()
            []
        """
        if _running_loop() is not None:
            raise RuntimeError(
                "this would block the event loop: use `await coterie.async_until_waiting()`"
            )
        self._run(self._until_waiting(count, within_s))

    async def async_until_waiting(self, count: int = 1, *, within_s: float = 10.0) -> None:
        """Like `until_waiting`, for coroutines.

        Examples:
            >>> import asyncio
            >>> async with coterie.async_client() as client:
            ...     reserving = asyncio.create_task(client.tube("mail").reserve(wait="5s"))
            ...     await coterie.async_until_waiting()
            ...     coterie.advance("5s")
            ...     await reserving
            []
        """
        await asyncio.to_thread(self.until_waiting, count, within_s=within_s)

    @property
    def waiting(self) -> int:
        """Number of requests that wait in queues of the cluster."""
        return self._node.machine.core.parked

    # Failures.

    def cut(self, client: VirtualAsyncClient | VirtualClient | None = None) -> None:
        """Drop all responses to a client; by default to all clients, including new ones.

        Its requests immediately fail with `Timeout`. Its sessions are not renewed, so it loses its
        grants when time advances, and is notified before.

        Examples:
            >>> coterie.cut(client)
            >>> coterie.advance("10s")
            >>> session.state
            'lost'
        """
        for link in self._links_of(client):
            link.cut()
        self._all_cut = self._all_cut or client is None

    def heal(self, client: VirtualAsyncClient | VirtualClient | None = None) -> None:
        """End a cut. The client immediately renews the sessions that it has not lost.

        Examples:
            >>> coterie.cut(client)
            >>> coterie.advance("8s")
            >>> coterie.heal(client)
            >>> session.state
            'held'
        """
        if client is None:
            self._all_cut = False
        self._change(ClientLink.heal, self._links_of(client))

    def pause(self, client: VirtualAsyncClient | VirtualClient) -> None:
        """Stop the clock of a client, like a process that is suspended.

        It renews nothing and still considers its locks as held, while the cluster gives them to
        other clients when time advances. Use this to test fencing tokens.

        Examples:
            >>> coterie.pause(client)
            >>> coterie.advance("1m")
            >>> session.state  # expired, but the client has not noticed
            'held'
        """
        for link in self._links_of(client):
            link.pause()

    def resume(self, client: VirtualAsyncClient | VirtualClient) -> None:
        """Resume a paused client; it immediately detects what it has lost.

        Examples:
            >>> coterie.pause(client)
            >>> coterie.advance("1m")
            >>> coterie.resume(client)
            >>> session.state
            'lost'
        """
        links = self._links_of(client)
        self._change(ClientLink.resume, links)
        self._notify(renewer for link in links for renewer in renewers_of(link.clock))

    def fail_next(self, code: str, *, times: int = 1, on: str = "") -> None:
        """Let the next requests fail without executing them.

        Args:
            code: the code of a problem document, such as "overloaded", "no_leader" or "timeout".
            times: number of requests.
            on: only requests whose method and path contain this text, as in the API reference:
                "POST /v1/locks/{name}/acquire".

        Raises:
            ValueError: the code or the call is unknown.

        Examples:
            >>> coterie.fail_next("overloaded", on="/jobs")
            >>> try:
            ...     client.tube("mail").put("welcome")
            ... except Definite as error:
            ...     error.code
            'overloaded'
        """
        self._call(self._faults.fail, code, on=on, times=times)

    def lose_next(self, *, times: int = 1, on: str = "") -> None:
        """Execute the next commands, but lose their responses: the callers get `Timeout`, which is
        indefinite. Refusals are not lost.

        Raises:
            ValueError: no command's method and path contain `on`.

        Examples:
            >>> coterie.lose_next(on="/jobs")
            >>> try:
            ...     client.tube("mail").put("welcome")
            ... except Indefinite:
            ...     len(client.tube("mail").reserve())
            1
        """
        self._call(self._faults.lose, on=on, times=times)

    def clear_faults(self) -> None:
        """Remove the failures that have not occurred.

        Examples:
            >>> coterie.fail_next("no_leader", times=100)
            >>> coterie.clear_faults()
            >>> put = client.tube("mail").put("welcome")
        """
        self._call(self._faults.clear)

    # Advancing the time.

    def _change(self, change: Callable[[ClientLink], None], links: Iterable[ClientLink]) -> None:
        """Reconnect or resume clients; renew their sessions before they can detect that this is
        due.
        """

        def changed() -> list[LeaseRenewer]:
            for link in links:
                change(link)
            return self._pass(self._now_ms)

        with self._one_at_a_time():
            self._notify(self._call(changed))
            # A session that has learned of a revocation can be renewed only now.
            self._notify(self._call(self._pass, self._now_ms))

    @contextlib.contextmanager
    def _one_at_a_time(self) -> Iterator[None]:
        """Advance time in one thread at a time, and not during notifications.

        Raises:
            RuntimeError: called by a callback that would wait for itself.
        """
        if not self._passing.acquire(timeout=BLOCKED_S_MAX):
            raise RuntimeError(
                "time is already advancing; a callback such as on_state must not advance it, "
                "because it is called in the meantime"
            )
        try:
            yield
        finally:
            self._passing.release()

    def _pass_until(self, until_ms: int) -> None:
        while changed := self._call(self._pass, until_ms):
            self._notify(changed)
        self._check_offers()

    def _pass(self, until_ms: int) -> list[LeaseRenewer]:
        """Advance the time to `until_ms`, or until a client must be notified; return the renewers
        of such clients.
        """
        while self._now_ms < until_ms:
            if changed := self._newly_revoked() or self._step(until_ms):
                return changed
        due = [
            renewer
            for renewer in self._renewers()[0]
            # A disconnected client has just failed to renew, and would soon try again.
            if renewer.lease.renew_at_ms <= self._now_ms or renewer.state == "grace"
        ]
        return [renewer for renewer in due if self._renew(renewer)] + self._newly_revoked()

    def _sessions(self) -> dict[LeaseRenewer, SessionLease]:
        """Return the sessions of the connected clients."""
        return {
            session.renewer: session
            for link in self._all_links()
            for session in (() if link.is_paused or link.is_cut else link.sessions())
            if session.renewer.loop.is_running()
        }

    def _revocations(self, renewer: LeaseRenewer) -> list[RevokedGrant]:
        session = self._node.machine.sessions.get(renewer.name)
        revoked = () if session is None or not session.revoked else session.revoked.values()
        return [RevokedGrant(**asdict(each.grant)) for each in revoked]

    def _newly_revoked(self) -> list[LeaseRenewer]:
        """Return the renewers of the sessions that must be notified of a revocation."""
        changed = []
        for renewer in self._sessions():
            grants = self._revoked[renewer] = self._revocations(renewer)
            if grants and grants != self._known_revoked.get(renewer):
                changed.append(renewer)
        return changed

    def _renewal(self, renewer: LeaseRenewer) -> Command | None:
        """Return the command that renews a lease; None if it cannot be renewed."""
        if renewer.kind == "job" and renewer.token is not None:
            return TouchJob(int(renewer.name), renewer.token)
        if renewer.kind == "turn":
            fifos = (each for each in self._node.machine.fifos if each.name == renewer.name)
            ticket = next((each.secret for fifo in fifos for each in fifo.tickets()), "ended")
            return ExtendTurn(renewer.name, ticket, renewer.token)
        revoked = {each.hold for each in self._revocations(renewer)}
        if revoked and not (
            (session := self._sessions().get(renewer)) and revoked <= session.revoked
        ):
            return None
        return KeepAlive(renewer.name, revoked=tuple(revoked))

    def _step(self, until_ms: int) -> list[LeaseRenewer]:
        """Advance the time to the next moment at which a renewer must act."""
        connected, disconnected = self._renewers()
        late = [renewer for renewer in connected if renewer.lease.grace_at_ms - 1 <= self._now_ms]
        changed = [renewer for renewer in late if self._renew(renewer)]
        moments = {renewer: renewer.lease.next_change_ms(self._now_ms) for renewer in disconnected}
        renewals = (renewer.lease.grace_at_ms - 1 for renewer in connected)
        later = [moment for moment in (*moments.values(), *renewals) if moment > self._now_ms]
        now_ms = min([until_ms, *later])
        self._node.advance(now_ms - self._node.now_ms())
        for renewer in connected:
            is_due = renewer.lease.grace_at_ms - 1 <= now_ms
            if is_due and self._renew(renewer) and renewer.lease.cancel_requested:
                changed.append(renewer)
        # Set last, so that no client in another thread sees this time before its session is
        # renewed.
        self._now_ms = now_ms
        return changed + [renewer for renewer, moment in moments.items() if moment == now_ms]

    def _renewers(self) -> tuple[list[LeaseRenewer], list[LeaseRenewer]]:
        """Return the renewers of connected clients, and those of disconnected clients, which must
        be notified.
        """
        connected: list[LeaseRenewer] = []
        disconnected: list[LeaseRenewer] = []
        for link in self._all_links():
            if link.is_paused:
                continue
            for renewer in renewers_of(link.clock):
                loop = renewer.loop
                if renewer.state == "lost" or not loop.is_running() or renewer in self._refused:
                    continue
                renews = not link.is_cut and self._renewal(renewer) is not None
                (connected if renews else disconnected).append(renewer)
        return connected, disconnected

    def _renew(self, renewer: LeaseRenewer) -> bool:
        """Renew a session as the client would do; return whether the client must be notified."""
        was_held = renewer.state == "held"
        if (command := self._renewal(renewer)) is None:
            return True
        outcome = self._node.carry_out(command)
        if isinstance(outcome, SessionRenewed | Touched | TurnExtended):
            left_ms = (
                renewer.lease.ttl_ms if isinstance(outcome, TurnExtended) else outcome.expires_in_ms
            )
            is_cancelled = isinstance(outcome, Touched) and outcome.cancel_requested
            renewal = Renewal(left_ms, self._node.now_ms(), is_cancelled)
            renewer.lease.renewed(renewal, renewer.clock())
            return not was_held or is_cancelled
        self._refused[renewer] = f"the cluster has ended it ({type(outcome).__name__})"
        return True

    def _notify(self, changed: Iterable[LeaseRenewer]) -> None:
        """Let renewers check the clock, each in its own event loop, and wait for them."""
        by_loop: dict[asyncio.AbstractEventLoop, list[LeaseRenewer]] = {}
        for renewer in changed:
            by_loop.setdefault(renewer.loop, []).append(renewer)
        for loop, renewers in by_loop.items():
            if loop is _running_loop():
                self._check(renewers)
            elif loop.is_running():
                _call_in(loop, partial(self._check, renewers))

    def _check(self, renewers: Iterable[LeaseRenewer]) -> None:
        """Runs in the event loop of the renewers."""
        sessions = self._sessions()
        for renewer in renewers:
            if renewer in sessions and (grants := self._revoked.get(renewer)):
                sessions[renewer].on_revoked(grants)
                self._known_revoked[renewer] = grants
            if (why := self._refused.get(renewer)) is not None:
                renewer.lose(why)
            else:
                renewer.check()

    def _check_offers(self) -> None:
        """Look for issued tickets that were taken over, as a client does after a renewal."""
        by_loop: dict[asyncio.AbstractEventLoop, list[SessionLease]] = {}
        for session in self._sessions().values():
            if session.offers:
                by_loop.setdefault(session.renewer.loop, []).append(session)
        for loop, sessions in by_loop.items():
            if loop is _running_loop():
                for session in sessions:
                    session.until_closed(session.check_offers(CHECK_MS))
            elif loop.is_running():
                checking = _check_all(sessions)
                asyncio.run_coroutine_threadsafe(checking, loop).result(BLOCKED_S_MAX)

    # Skipping waits.

    def _skip(self, more: int) -> None:
        self._skips += more
        self._skip_soon()

    def _skip_soon(self) -> None:
        if self._skips and self.waiting and not self._skip_is_due:
            self._skip_is_due = True
            asyncio.get_running_loop().call_soon(self._skip_once)

    def _skip_once(self) -> None:
        self._skip_is_due = False
        due_ms = self._node.next_due_ms()
        if not self._skips or not self.waiting or due_ms is None:
            return
        for renewer in self._pass(max(due_ms, self._now_ms)):
            renewer.loop.call_soon_threadsafe(self._check, (renewer,))
        self._skip_soon()

    # In the node's thread.

    def _run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        if self._portal.is_closed:
            coroutine.close()
            raise RuntimeError("this cluster is closed")
        return self._portal.run(coroutine)

    def _call(self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        async def call() -> T:
            return function(*args, **kwargs)

        return self._run(call())

    async def _start(self) -> None:
        routes = self._faults.around(NATIVE_ROUTES)
        self._gateway = QuickGateway(
            self._node, GatewaySettings(linger_ms=20, queue_timeout_ms=86_400_000), routes=routes
        )
        await self._gateway.start(HOST, 0)
        host, port = self._gateway.addresses[0]
        self._node.http, self._node.fronts = f"{host}:{port}", {}
        self._url = f"http://{host}:{port}"
        self._node.on_applied(self._skip_soon)

    async def _stop(self) -> None:
        if self._gateway is not None:
            await self._gateway.stop(grace_s=0.0)

    async def _until_waiting(self, count: int, within_s: float) -> None:
        try:
            async with asyncio.timeout(within_s):
                while self.waiting < count:  # noqa: ASYNC110 - simpler than a callback
                    await asyncio.sleep(POLL_S)
        except TimeoutError:
            found = self.waiting
            message = f"{found} requests wait in queues instead of {count}, after {within_s:g} s"
            raise TimeoutError(message) from None

    # Connections.

    def _new_link(self, *, cut: bool, paused: bool) -> ClientLink:
        link = ClientLink(lambda: self._now_ms, self._url)
        with self._lock:
            self._links.add(link)
        if cut or self._all_cut:
            link.cut()
        if paused:
            link.pause()
        return link

    def _all_links(self) -> list[ClientLink]:
        with self._lock:
            return list(self._links)

    def _links_of(self, client: VirtualAsyncClient | VirtualClient | None) -> list[ClientLink]:
        if client is None:
            return self._all_links()
        if (
            not isinstance(client, VirtualAsyncClient | VirtualClient)
            or client.link not in self._links
        ):
            raise TypeError(
                f"{client!r} was not made by `client` or `async_client` of this cluster"
            )
        return [client.link]


async def _check_all(sessions: Iterable[SessionLease]) -> None:
    for session in sessions:
        await session.check_offers(CHECK_MS)


def _running_loop() -> asyncio.AbstractEventLoop | None:
    """Return the running event loop of this thread, or None."""
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def _call_in(loop: asyncio.AbstractEventLoop, call: Callable[[], object]) -> None:
    """Call a function in the event loop of another thread, and wait for it.

    Raises:
        RuntimeError: the event loop is blocked.
    """
    done = threading.Event()

    def run() -> None:
        try:
            call()
        finally:
            done.set()

    loop.call_soon_threadsafe(run)
    if not done.wait(BLOCKED_S_MAX):
        raise RuntimeError(
            f"the event loop of a client is blocked for {BLOCKED_S_MAX:g} s: in a coroutine, call "
            "`advance` in the thread of the event loop, or use `asyncio.to_thread`"
        )
