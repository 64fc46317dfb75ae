"""Open a session, renew it for its owner, and close it."""

from __future__ import annotations

import asyncio
import contextlib
import os
import threading
import weakref
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any, Literal, Self

import msgspec

from coterie.api.schema.durations import Length, ms_of
from coterie.client.leases.held import Held, Revocation, State
from coterie.client.leases.lease import Lease, Renewal
from coterie.client.leases.renewer import CancelScope, LeaseRenewer, OnState, Owner, caller
from coterie.client.refusals import Revoked, SessionExpired, SessionNotFound
from coterie.client.responses import OpenedSession
from coterie.client.rpc.channel import Push
from coterie.client.rpc.connection import BaseClient
from coterie.client.rpc.retry import Request, Response, is_refused, path_of, value_of
from coterie.errors import CoterieError, LockLost

# Refusals that mean that the session has ended.
SESSION_ENDED = frozenset({"session_expired", "session_not_found"})
# Time limit for closing a session, and for one whose renewals have failed.
CLOSE_TIMEOUT_MS = 3_000
CLOSE_TIMEOUT_MS_IN_OUTAGE = 300
# After the push of a grant, its response has this time to arrive on another connection.
RESPONSE_LAG_S = 0.3
# How often the close after a revocation checks whether the other users have stopped.
STOP_CHECK_S = 0.02


class LocalLock:
    """Admits one task at a time, in order of arrival.

    The cluster grants a lock again to the session that holds it. Tasks that share a session therefore
    exclude each other with this lock.
    """

    __slots__ = ("__weakref__", "_lock", "_task", "_waiters")

    def __init__(self) -> None:
        self._lock = asyncio.Lock()
        self._waiters = 0
        self._task: weakref.ref[asyncio.Task[Any]] | None = None

    async def acquire(self, timeout_ms: int) -> bool:
        """Acquire the lock; return False if it was not free in time.

        Raises:
            RuntimeError: the current task holds the lock.
        """
        task = asyncio.current_task()
        assert task is not None
        if self._lock.locked() and self._task is not None and self._task() is task:
            raise RuntimeError("this task already holds the lock")
        # If it is unlocked, it may have been handed to a task that has not run yet.
        if self._lock.locked() or self._waiters:
            self._waiters += 1
            try:
                async with asyncio.timeout(max(0, timeout_ms) / 1_000):
                    await self._lock.acquire()
            except TimeoutError:
                return False
            finally:
                self._waiters -= 1
        else:
            await self._lock.acquire()
        self._task = weakref.ref(task)
        return True

    def disown(self) -> None:
        """Keep the lock, but not for the task that acquired it."""
        self._task = None

    def release(self) -> None:
        """Admit the next task."""
        self._task = None
        self._lock.release()


class BaseSession:
    """The part of `Session` that locks and other held objects use."""

    def __init__(
        self,
        client: BaseClient,
        *,
        ttl: Length = "10s",
        name: str | None = None,
        meta: Mapping[str, object] | None = None,
        owner: asyncio.Task[Any] | threading.Thread | Literal["process"] | None = None,
        on_state: OnState | None = None,
        resume: str | None = None,
    ):
        self.client = client
        self.ttl_ms: int = ms_of(ttl, "ttl")
        self._name = name
        self._meta = meta
        self._owner = owner
        self._on_state = on_state
        self._resume = resume
        # What the resumed session holds, until it is acquired again.
        self._resumed: list[dict[str, Any]] = []
        self._pid = os.getpid()
        self._id = ""
        self._token = 0
        self._own_renewer: LeaseRenewer | None = None
        self._is_opening = False
        self._scope: CancelScope | None = None
        # Weak, because a session may use any number of names.
        self._local_locks: weakref.WeakValueDictionary[str, LocalLock] = (
            weakref.WeakValueDictionary()
        )
        self._held: weakref.WeakSet[Held] = weakref.WeakSet()
        # Issued tickets by name. The program does not have to keep the objects.
        self._offers: dict[str, Held] = {}
        # Names of requested locks and so on, by the Idempotency-Key of the request.
        self._acquiring: dict[str, str] = {}
        self._holds_revision = 0
        # Since the last renewal, by token. The response with such a grant may still be on its way.
        self._revoked: dict[int, Revocation] = {}
        # A revocation may end the owner's block, and so close the session, while other tasks work.
        self._closes_last = False
        self._background: set[asyncio.Task[Any]] = set()

    async def __aenter__(self) -> Self:
        await self.open()
        scope = CancelScope(self._renewer)
        try:
            scope.enter()
        except LockLost:
            # The response took longer than the TTL.
            await self.close()
            raise
        self._scope = scope
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        assert self._scope is not None
        try:
            self._scope.exit(error)
        finally:
            self._scope = None
            await self.close()

    async def open(self, *, owner: asyncio.Task[Any] | threading.Thread | None = None) -> Self:
        """Open the session, and renew it until it is closed or its owner ends.

        Args:
            owner: the owner, unless the session was created with one; by default, the current task.

        Raises:
            CoterieError: the session could not be opened. If the error is indefinite, a session may
                exist until the end of its TTL.

        Examples:
            >>> session = await client.session(ttl="30s").open()
            >>> session.state
            'held'
        """
        if self._own_renewer is not None or self._is_opening:
            raise RuntimeError("the session is already open; create another one")
        self._is_opening = True
        opening = self.client._in_background(self._open())
        try:
            opened = await asyncio.shield(opening)
        except asyncio.CancelledError:
            self.client._in_background(self._close_unused(opening))
            raise
        finally:
            self._is_opening = False
        self._id, self._token, self.ttl_ms = opened.session, opened.token, opened.ttl_ms
        if self._owner == "process":
            runner: asyncio.Task[Any] | threading.Thread | None = None
        else:
            runner = self._owner or owner or asyncio.current_task()
        # The session may have been created in the parent process, and opened in a fork.
        self._pid = os.getpid()
        self._own_renewer = LeaseRenewer(
            Lease(opened.ttl_ms, sent_ms=opened.sent_ms, expires_in_ms=opened.expires_in_ms),
            kind="session",
            name=opened.session,
            token=opened.token,
            owner=Owner(runner, self),
            clock=self.client.clock,
            renew=_renewing(self),
            lost_codes=SESSION_ENDED,
            on_state=self._on_state,
        )
        self.client._lose_with_cluster(self._own_renewer)
        self.client._subscribe(self._id, self)
        self.client._keepalive_batcher().add(self._own_renewer)
        self._own_renewer.start()
        self.client._close_at_end(self)
        return self

    async def close(self) -> None:
        """Close the session. The cluster releases everything it holds immediately.

        If the cluster cannot be reached, that happens at the end of the TTL. Can be called again, and
        from any task. Tasks that hold something or wait under this session are cancelled.
        After a revocation, it first waits up to 3 s for them to stop; if they do not, the session ends
        with its TTL.

        Examples:
            >>> await session.close()
            >>> session.state
            'free'
        """
        renewer = self._own_renewer
        if renewer is None or renewer.is_stopped or self._pid != os.getpid():
            # In a fork, the session still belongs to the parent process.
            return
        # A use may have noticed a loss before the timer; report it now.
        renewer.check()
        was_refused = renewer.was_refused
        is_outage = renewer.state != "held" and not renewer.is_revoked
        limit_ms = CLOSE_TIMEOUT_MS_IN_OUTAGE if is_outage else CLOSE_TIMEOUT_MS
        renewer.stop()
        for task in list(self._background):
            task.cancel()
        # Continues if the caller is cancelled: other clients wait for what the session holds. `wait`
        # does not cancel the caller if the client cancels the task.
        closing = self.client._in_background(
            self._close(None if was_refused else limit_ms, caller())
        )
        await asyncio.wait({closing})

    async def _open(self) -> OpenedSession:
        if self._resume is not None:
            with contextlib.suppress(SessionExpired, SessionNotFound, Revoked):
                try:
                    renewed = await self.client.keepalive(self._resume)
                except Revoked:
                    # Otherwise the new session would wait for the grants of the old one.
                    await self.client.close_session(self._resume)
                    raise
                found = (await self._read(self._resume)).body
                self._resumed = found["holds"]
                return OpenedSession(
                    self._resume,
                    found["ttl_ms"],
                    renewed.expires_in_ms,
                    found["token"],
                    renewed.sent_ms,
                )
        return await self.client.open_session(ttl_ms=self.ttl_ms, name=self._name, meta=self._meta)

    async def _close_unused(self, opening: asyncio.Task[OpenedSession]) -> None:
        """Close a session whose opening was cancelled."""
        with contextlib.suppress(CoterieError):
            await self.client.close_session((await opening).session)

    async def _close(self, limit_ms: int | None, closer: object) -> None:
        await asyncio.gather(*self._background, return_exceptions=True)
        if limit_ms is None:
            return
        if self._closes_last and not await self._others_stop(closer, limit_ms):
            # The session ends with its TTL.
            return
        try:
            await self.client.close_session(self._id, timeout_ms=limit_ms)
        except CoterieError as error:
            if not is_refused(error):
                self.client._close_session_later(self._id)
        except RuntimeError:
            # The client is closed, or the program is ending and cannot start a thread to resolve a name.
            # The session ends with its TTL.
            return

    async def _others_stop(self, closer: object, within_ms: int) -> bool:
        """Return whether all other tasks and threads stop using the session's grants in time."""
        # By the time of the event loop: in tests, the client's clock may stand still.
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(within_ms / 1_000):
                while any(each._is_used_by_others(closer) for each in self._held):  # noqa: ASYNC110 - also threads
                    await asyncio.sleep(STOP_CHECK_S)
                return True
        return False

    @property
    def id(self) -> str:
        """The id of the session in the cluster."""
        return self._id

    @property
    def token(self) -> int:
        """The fencing token of the session.

        Raises:
            LockLost: the session is lost.
        """
        self._renewer.demand()
        return self._token

    @property
    def state(self) -> State:
        """`held`, `grace`, `lost` or `free`, by the local clock."""
        if self._own_renewer is None or self._own_renewer.is_stopped:
            return "free"
        return self._own_renewer.state

    @property
    def left_ms(self) -> int:
        """Time until the session is lost without a renewal."""
        return 0 if self._own_renewer is None else self._own_renewer.left_ms

    def demand(self) -> None:
        """Return if the session is not lost.

        Raises:
            LockLost: the session is lost, with everything it held.

        Examples:
            >>> for row in range(1000):
            ...     session.demand()  # sends no request
        """
        self._renewer.demand()

    # For held objects.

    @property
    def _renewer(self) -> LeaseRenewer:
        if self._own_renewer is None:
            raise RuntimeError("the session is not open; use `async with` or `await open()`")
        return self._own_renewer

    def _take_resumed(
        self, kind: str, name: str, is_wanted: Callable[[str], bool] = lambda _: True
    ) -> dict[str, Any] | None:
        """Return an object that the resumed session holds and that was not acquired again yet.

        Args:
            is_wanted: selects by the part of the object.
        """
        for found in self._resumed:
            is_it = (found["kind"], found["name"]) == (kind, name)
            if is_it and is_wanted(found.get("part", "")):
                self._resumed.remove(found)
                return found
        return None

    def _local_lock(self, name: str) -> LocalLock:
        return self._local_locks.setdefault(name, LocalLock())

    def _in_background(self, task: asyncio.Task[Any]) -> None:
        """Cancel this task when the session is closed."""
        self._background.add(task)
        task.add_done_callback(self._background.discard)

    async def _read(self, session: str, timeout_ms: int | None = None) -> Response:
        """Return the view of a session with all pages. Its revision is that of the first page."""
        path = path_of("sessions", session)
        page = whole = await self.client.call(Request("GET", path), timeout_ms=timeout_ms)
        while (after := value_of(page, _SessionView).next) is not None:
            request = Request("GET", f"{path}?after={after}")
            page = await self.client.call(request, timeout_ms=timeout_ms)
            whole.body["holds"] += page.body["holds"]
            whole.body["waits"] += page.body["waits"]
        return whole

    async def _compare(self, timeout_ms: int) -> None:
        """Compare the held objects with the cluster. A renewal reports when this is necessary.

        Objects that were taken away are lost. If there is a grant whose response has not arrived, the
        request is sent again, and gets that grant.
        """
        # The response may not contain grants made after the request was sent.
        held = [(each, grant) for each in self._held if (grant := each._grant)]
        acquiring = dict(self._acquiring)
        try:
            response = await self._read(self._id, timeout_ms)
            found = value_of(response, _SessionView)
        except CoterieError:
            # The next renewal reports it again.
            return
        self._on_revoked(found.revoked)
        units = {hold.token: hold.units for hold in found.holds}
        for each, grant in held:
            each._compare(grant, units)
        waits = Counter(wait.name for wait in found.waits)
        for name, count in Counter(acquiring.values()).items():
            if waits[name] < count:
                for key in [key for key, wanted in acquiring.items() if wanted == name]:
                    self.client._transport().repeat(key)
        compared = {grant.token for _, grant in held}
        if all(each._grant is None or each._grant.token in compared for each in self._held):
            self._holds_revision = found.holds_revision

    def _on_revoked(self, revocations: Iterable[Revocation]) -> None:
        """Stop the users of revoked grants. Each grant is released when its user has stopped."""
        revoked = {each.token: each for each in revocations}
        renewer = self._renewer
        self._closes_last |= bool(revoked)
        if (whole := revoked.get(self._token)) is not None and renewer.state != "lost":
            renewer.is_revoked = True
            renewer.lose(whole.describe(f"session {self._id}"))
        elif revoked:
            self._revoked |= revoked
            for each in list(self._held):
                each._revoke(revoked)

    def _on_refusal(self, error: Revoked, timeout_ms: int) -> None:
        """Handle a renewal that was refused because of a revocation."""
        grants = msgspec.convert(error.grants, list[Revocation])
        self._on_revoked(grants)
        # A renewal of several sessions does not list grants, and a grant's response may be stuck.
        if not grants or self._acquiring:
            self._compare_soon(timeout_ms)

    def _on_revision(self, revision: int, timeout_ms: int) -> None:
        """Compare in the background if other clients have changed what the session holds."""
        self._revoked.clear()
        if revision != self._holds_revision:
            self._compare_soon(timeout_ms)

    def _compare_soon(self, timeout_ms: int) -> None:
        self._in_background(asyncio.get_running_loop().create_task(self._compare(timeout_ms)))

    def _on_pushes(self, pushes: list[Push]) -> None:
        """React now to changes that the next renewal would report."""
        renewer = self._renewer
        if not renewer.is_exclusive:
            return
        granted, taken, revoked = set(), set(), []
        for name, data in pushes:
            if name in {"expired", "closed"}:
                renewer.was_refused = True
                renewer.lose(f"session {self._id} {'has' if name == 'expired' else 'was'} {name}")
                return
            if name == "expiring":
                renewer.renew_early()
            elif name == "granted":
                granted.add(data["name"])
            elif name == "revoked" and "force" in data:
                revoked.append(msgspec.convert(data, Revocation))
            elif name in {"released", "revoked", "lost"}:
                taken.add(data["token"])
        self._on_revoked(revoked)
        if taken and any(each._grant and taken & each._tokens(each._grant) for each in self._held):
            self._compare_soon(renewer.lease.interval_ms)
        if keys := {key for key, name in self._acquiring.items() if name in granted}:
            renewer.loop.call_later(RESPONSE_LAG_S, self._expect_responses, keys)

    def _expect_responses(self, keys: set[str]) -> None:
        """Compare if a request still waits although the session has got a grant of its object."""
        if keys & self._acquiring.keys() and self._renewer.state != "lost":
            self._compare_soon(self._renewer.lease.interval_ms)


class _Hold(msgspec.Struct, frozen=True):
    token: int
    units: int = 0


class _Wait(msgspec.Struct, frozen=True):
    name: str


class _SessionView(msgspec.Struct, frozen=True):
    holds: list[_Hold]
    waits: list[_Wait]
    holds_revision: int
    next: str | None = None
    revoked: list[Revocation] = []


def _renewing(session: BaseSession) -> Callable[[int], Awaitable[Renewal]]:
    """Return a function that renews a session, with a weak reference to it.

    The session has to be garbage-collected when the program does not refer to it any more.
    """
    batcher, name, reference = session.client._keepalive_batcher(), session.id, weakref.ref(session)

    async def renew(timeout_ms: int) -> Renewal:
        try:
            renewed = await batcher.renew(name, within_ms=timeout_ms)
        except Revoked as error:
            if (session := reference()) is not None:
                session._on_refusal(error, timeout_ms)
            raise
        if (session := reference()) is not None:
            session._on_revision(renewed.holds_revision, timeout_ms)
        return Renewal(renewed.expires_in_ms, renewed.sent_ms)

    return renew
