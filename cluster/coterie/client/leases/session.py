"""Open a session, renew it for its owner, and close it."""

from __future__ import annotations

import asyncio
import contextlib
import os
import threading
import weakref
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any, Literal

import msgspec

from coterie.api.schema.converting import convert
from coterie.api.schema.durations import Length, ms_of
from coterie.api.sessions import id_of
from coterie.client.leases.held import Held, HeldObjects, State, describe
from coterie.client.leases.keepalives import KeepaliveBatcher, renew_session
from coterie.client.leases.lease import Lease, Renewal
from coterie.client.leases.local_locks import LocalLock
from coterie.client.leases.renewer import LeaseRenewer, OnState, Owner, caller, check_callbacks
from coterie.client.rpc import operations
from coterie.client.rpc.channel import Push
from coterie.client.rpc.connection import Connection
from coterie.client.rpc.process_name import process_name
from coterie.client.rpc.requests import new_key
from coterie.client.rpc.responses import RevokedGrant, SessionHold, SessionOpened, SessionView
from coterie.errors import (
    ClientClosed,
    CoterieError,
    Refused,
    Revoked,
    SessionExpired,
    SessionNotFound,
)

# Refusals that mean that the session has ended.
SESSION_ENDED = frozenset({"session_expired", "session_not_found"})
# Time limit for closing a session, and for one whose renewals have failed.
CLOSE_TIMEOUT_MS = 3_000
CLOSE_TIMEOUT_MS_IN_OUTAGE = 300
# Pause between attempts to close a session that was lost in an outage.
CLOSE_PAUSE_S = 1.0
# After the push of a grant, its response has this time to arrive on another connection.
RESPONSE_LAG_S = 0.3
# How often the close after a revocation checks whether the other users have stopped.
STOP_CHECK_S = 0.02


class OpenedSession(SessionOpened, frozen=True, kw_only=True):
    """A new session. `sent_ms` is the client's time when the first request to open it was sent."""

    sent_ms: int = 0

    def __repr__(self) -> str:
        return f"OpenedSession(id={self.id!r}, ttl_ms={self.ttl_ms}, token={self.token})"


async def open_session(
    connection: Connection,
    ttl_ms: int,
    name: str | None = None,
    meta: Mapping[str, object] | None = None,
    timeout_ms: int | None = None,
) -> OpenedSession:
    """Open a session without renewing it."""
    name = process_name() if name is None else name
    request = operations.open_session(ttl_ms=ttl_ms, name=name, meta=meta).without_key()
    response = await connection.call(request, timeout_ms=timeout_ms)
    opened = msgspec.structs.asdict(request.decode(response))
    return OpenedSession(**opened, sent_ms=response.first_sent_ms)


class SessionLease:
    """The lease of a session, and the grants that depend on it. Programs use it through `AsyncSession`.

    The lease is lost when this object is garbage-collected. `AsyncSession` and the held objects refer to it.

    Attributes:
        id, secret, token: of the session; empty and 0 until it is open.
        local_locks: the names that its tasks hold or wait for, even if the program has dropped their objects.
        offers: issued tickets by name. The program does not have to keep the objects.
        acquiring: names of requested locks and so on, by the Idempotency-Key of the request.
        revoked: revocations since the last renewal, by token. The response with such a grant may still be on
            its way.
    """

    def __init__(
        self,
        connection: Connection,
        keepalives: KeepaliveBatcher,
        *,
        ttl: Length | None = None,
        name: str | None = None,
        meta: Mapping[str, object] | None = None,
        owner: asyncio.Task[Any] | threading.Thread | Literal["process"] | None = None,
        on_state: OnState | None = None,
        resume: str | None = None,
    ):
        self.connection = connection
        self._keepalives = keepalives
        self.ttl_ms: int = ms_of("10s" if ttl is None else ttl, "ttl")
        self._has_ttl = ttl is not None
        if resume is not None and (name is not None or meta is not None):
            raise ValueError("resume: a resumed session keeps its name and meta; leave them out")
        self._name = name
        self._meta = meta
        if isinstance(owner, str) and owner != "process":
            raise ValueError(f'owner: {owner!r}; use a task, a thread or "process", or else name=')
        self._owner = owner
        check_callbacks(on_state=on_state)
        self._on_state = on_state
        self._resume = resume
        # What the resumed session holds, until it is acquired again.
        self._resumed: list[SessionHold] = []
        self._pid = os.getpid()
        self.id = self.secret = ""
        self.token = 0
        self._own_renewer: LeaseRenewer | None = None
        self._is_opening = False
        self.local_locks: dict[str, LocalLock] = {}
        self.held = HeldObjects()
        self.offers: dict[str, Held] = {}
        self.acquiring: dict[str, str] = {}
        self._holds_revision = 0
        self.revoked: dict[int, RevokedGrant] = {}
        # A revocation may end the owner's block, and so close the session, while other tasks work.
        self._closes_last = False
        self._background: set[asyncio.Task[Any]] = set()

    async def open(self, owner: asyncio.Task[Any] | threading.Thread | None) -> None:
        """Open the session, and renew it until it is closed or its owner ends; see `AsyncSession.open`."""
        if self._own_renewer is not None or self._is_opening:
            raise RuntimeError("the session is already open; create another one")
        self._is_opening = True
        opening = self.connection.in_background(self._open())
        try:
            opened = await asyncio.shield(opening)
        except asyncio.CancelledError:
            self.connection.in_background(self._close_unused(opening))
            raise
        finally:
            self._is_opening = False
        self.id, self.token, self.ttl_ms = opened.id, opened.token, opened.ttl_ms
        self.secret = opened.session
        if self._owner == "process":
            runner: asyncio.Task[Any] | threading.Thread | None = None
        else:
            runner = self._owner or owner or asyncio.current_task()
        # The session may have been created in the parent process, and opened in a fork.
        self._pid = os.getpid()
        self._own_renewer = LeaseRenewer(
            Lease(opened.ttl_ms, sent_ms=opened.sent_ms, expires_in_ms=opened.expires_in_ms),
            kind="session",
            name=opened.id,
            token=opened.token,
            owner=Owner(runner, self),
            clock=self.connection.clock,
            renew=_renewing(self),
            lost_codes=SESSION_ENDED,
            on_state=self._on_state,
        )
        self.connection.lose_with_cluster(self._own_renewer)
        self.connection.subscribe(self.id, self)
        self._keepalives.add(self._own_renewer)
        self._own_renewer.start()
        self.connection.close_at_end(self)

    async def close(self) -> None:
        """Close the session; see `AsyncSession.close`."""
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
        closing = self.connection.in_background(
            self._close(None if was_refused else limit_ms, caller())
        )
        await asyncio.wait({closing})

    async def close_when_unused(self) -> None:
        """Close a lost session when all holders have stopped; if they do not, it ends with its TTL."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self.ttl_ms / 1_000):
                while self.held.grants():  # noqa: ASYNC110 - also threads
                    await asyncio.sleep(STOP_CHECK_S)
            await self.close()

    async def _open(self) -> OpenedSession:
        if self._resume is not None:
            with contextlib.suppress(SessionExpired, SessionNotFound, Revoked):
                try:
                    if self._has_ttl:
                        change = operations.renew_session(
                            id_of(self._resume), session=self._resume, ttl_ms=self.ttl_ms
                        )
                        # With a key, a late copy cannot undo a later change.
                        await self.connection.call(msgspec.structs.replace(change, key=new_key()))
                    renewed = await renew_session(self.connection, self._resume)
                except Revoked:
                    # Otherwise the new session would wait for the grants of the old one.
                    await self._send_close(self._resume)
                    raise
                found = await self.read(id_of(self._resume))
                self._resumed = found.holds
                return OpenedSession(
                    session=self._resume,
                    id=found.session,
                    ttl_ms=found.ttl_ms,
                    token=found.token,
                    expires_in_ms=renewed.expires_in_ms,
                    sent_ms=renewed.sent_ms,
                )
        return await open_session(self.connection, self.ttl_ms, self._name, self._meta)

    async def _close_unused(self, opening: asyncio.Task[OpenedSession]) -> None:
        """Close a session whose opening was cancelled."""
        with contextlib.suppress(CoterieError):
            await self._send_close((await opening).session)

    async def _close(self, limit_ms: int | None, closer: object) -> None:
        await asyncio.gather(*self._background, return_exceptions=True)
        if limit_ms is None:
            return
        if self._closes_last and not await self._others_stop(closer, limit_ms):
            # The session ends with its TTL.
            return
        try:
            await self._send_close(self.secret, limit_ms)
        except Refused:
            return
        except CoterieError:
            self.connection.until_closed(self._close_late(self.connection.replacements))
        except RuntimeError:
            # The client is closed, or the program is ending and cannot start a thread to resolve a name.
            # The session ends with its TTL.
            return

    async def _close_late(self, replacements: int) -> None:
        """Close the session as soon as a node responds, unless the cluster is replaced.

        After an outage, other clients then do not have to wait for the end of its TTL.
        """
        while self.connection.replacements == replacements:
            try:
                await self._send_close(self.secret)
                return
            except (ClientClosed, Refused):
                return
            except CoterieError:
                await asyncio.sleep(CLOSE_PAUSE_S)

    async def _send_close(self, session: str, timeout_ms: int | None = None) -> None:
        await self.connection.call(
            operations.close_session(id_of(session), session=session), timeout_ms=timeout_ms
        )

    async def _others_stop(self, closer: object, within_ms: int) -> bool:
        """Return whether all other tasks and threads stop using the session's grants in time."""
        # By the time of the event loop: in tests, the client's clock may stand still.
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(within_ms / 1_000):
                while self.held.are_used_by_others(closer):  # noqa: ASYNC110 - also threads
                    await asyncio.sleep(STOP_CHECK_S)
                return True
        return False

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

    # For held objects.

    @property
    def renewer(self) -> LeaseRenewer:
        """The renewer of the open session."""
        if self._own_renewer is None:
            raise RuntimeError("the session is not open; use `async with` or `await open()`")
        return self._own_renewer

    def add_acquired(self, held: Held) -> None:
        """Add an object whose request has waited for its grant."""
        self.held.add(held)
        # A comparison before the response arrived may have missed the end of the grant.
        self._holds_revision = -1

    def take_resumed(
        self, kind: str, name: str, is_wanted: Callable[[str], bool] = lambda _: True
    ) -> SessionHold | None:
        """Return an object that the resumed session holds and that was not acquired again yet.

        Args:
            is_wanted: selects by the part of the object.
        """
        for found in self._resumed:
            if (found.kind, found.name) == (kind, name) and is_wanted(found.part):
                self._resumed.remove(found)
                return found
        return None

    def cancel_at_close(self, task: asyncio.Task[Any]) -> None:
        """Cancel this task when the session is closed."""
        self._background.add(task)
        task.add_done_callback(self._background.discard)

    async def read(self, session: str, timeout_ms: int | None = None) -> SessionView:
        """Return the view of a session with all pages. Its revision is that of the first page."""
        send = self.connection.send
        page = whole = await send(operations.get_session(session), timeout_ms=timeout_ms)
        while page.next is not None:
            page = await send(
                operations.get_session(session, after=page.next), timeout_ms=timeout_ms
            )
            whole.holds.extend(page.holds)
            whole.waits.extend(page.waits)
        return whole

    async def compare(self, timeout_ms: int) -> None:
        """Compare the held objects with the cluster. A renewal reports when this is necessary.

        Objects that were taken away are lost. If there is a grant whose response has not arrived, the
        request is sent again, and gets that grant.
        """
        earlier = self.held.grants()
        acquiring = dict(self.acquiring)
        try:
            found = await self.read(self.id, timeout_ms)
        except CoterieError:
            # The next renewal reports it again.
            return
        self._on_revoked(found.revoked)
        is_complete = self.held.compare(earlier, {hold.token: hold.units for hold in found.holds})
        waits = Counter(wait.name for wait in found.waits)
        for name, count in Counter(acquiring.values()).items():
            if waits[name] < count:
                for key in [key for key, wanted in acquiring.items() if wanted == name]:
                    self.connection.repeat(key)
        if is_complete:
            self._holds_revision = found.holds_revision

    def _on_revoked(self, revocations: Iterable[RevokedGrant]) -> None:
        """Stop the users of revoked grants. Each grant is released when its user has stopped."""
        revoked = {each.token: each for each in revocations}
        renewer = self.renewer
        self._closes_last |= bool(revoked)
        if (whole := revoked.get(self.token)) is not None and renewer.state != "lost":
            renewer.is_revoked = True
            renewer.lose(describe(whole, f"session {self.id}"))
        elif revoked:
            self.revoked |= revoked
            self.held.revoke(revoked)

    def on_refusal(self, error: Revoked, timeout_ms: int) -> None:
        """Handle a renewal that was refused because of a revocation."""
        grants = convert(error.grants, list[RevokedGrant])
        self._on_revoked(grants)
        # A renewal of several sessions does not list grants, and a grant's response may be stuck.
        if not grants or self.acquiring:
            self.compare_soon(timeout_ms)

    def _on_revision(self, revision: int, timeout_ms: int) -> None:
        """Compare in the background if other clients have changed what the session holds."""
        self.revoked.clear()
        if revision != self._holds_revision:
            self.compare_soon(timeout_ms)

    def compare_soon(self, timeout_ms: int) -> None:
        """Run `compare` in the background."""
        self.cancel_at_close(asyncio.get_running_loop().create_task(self.compare(timeout_ms)))

    def on_pushes(self, pushes: list[Push]) -> None:
        """React now to changes that the next renewal would report."""
        renewer = self.renewer
        if not renewer.is_exclusive:
            return
        granted, taken, revoked = set(), set(), []
        for name, data in pushes:
            if name in {"expired", "closed"}:
                renewer.was_refused = True
                renewer.lose(f"session {self.id} {'has' if name == 'expired' else 'was'} {name}")
                return
            if name == "expiring":
                renewer.renew_early()
            elif name == "granted":
                granted.add(data["name"])
            elif name == "revoked" and "force" in data:
                revoked.append(convert({"part": "", **data}, RevokedGrant))
            elif name in {"released", "revoked", "removed", "lost"}:
                taken.add(data["token"])
        self._on_revoked(revoked)
        if taken and self.held.has_any(taken):
            self.compare_soon(renewer.lease.interval_ms)
        if keys := {key for key, name in self.acquiring.items() if name in granted}:
            renewer.loop.call_later(RESPONSE_LAG_S, self._expect_responses, keys)

    def _expect_responses(self, keys: set[str]) -> None:
        """Compare if a request still waits although the session has got a grant of its object."""
        if keys & self.acquiring.keys() and self.renewer.state != "lost":
            self.compare_soon(self.renewer.lease.interval_ms)


def _renewing(session: SessionLease) -> Callable[[int], Awaitable[Renewal]]:
    """Return a function that renews a session, with a weak reference to it.

    The session has to be garbage-collected when the program does not refer to it any more.
    """
    batcher, secret, reference = session._keepalives, session.secret, weakref.ref(session)

    async def renew(timeout_ms: int) -> Renewal:
        try:
            renewed = await batcher.renew(secret, within_ms=timeout_ms)
        except Revoked as error:
            if (session := reference()) is not None:
                session.on_refusal(error, timeout_ms)
            raise
        if (session := reference()) is not None:
            session._on_revision(renewed.holds_revision, timeout_ms)
        return Renewal(renewed.expires_in_ms, renewed.sent_ms)

    return renew
