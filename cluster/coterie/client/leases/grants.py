"""The protocol of the grants that a session holds: locks, units of semaphores and claims.

Acquire with retries, keep the grant while the session is renewed, and release. Subclasses define the requests.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar, cast

from coterie.api.schema.durations import Length, wait_ms_of
from coterie.client.leases.held import Acquirable, Grant
from coterie.client.leases.local_locks import LocalHold
from coterie.client.leases.managed import ManagedSession
from coterie.client.leases.renewer import CancelScope, LeaseRenewer, OnState
from coterie.client.leases.session import SESSION_ENDED, SessionLease
from coterie.client.rpc.backoff import Backoff
from coterie.client.rpc.requests import ApiRequest, Request, text_of
from coterie.client.rpc.responses import RevokedGrant, SessionHold
from coterie.errors import (
    ClientClosed,
    CoterieError,
    GrantEnded,
    Indefinite,
    LockHeld,
    LockLost,
    Refused,
)

T = TypeVar("T")

# Refusals that mean that the session does not hold the grant any more.
NOT_HELD = SESSION_ENDED | {"not_holder", "stale_token", "ticket_not_found"}
# How long a release may delay the caller; it continues in the background.
RELEASE_TIMEOUT_MS = 3_000
# Time for the replacement of a lost session, even after a pause of the process beyond its deadline.
REOPEN_MS_MIN = 1_000
RETRY_PAUSE_MS = 100
RETRY_PAUSE_MS_MAX = 1_000


class HeldBySession(Acquirable):
    """Something held under a session.

    The cluster does not distinguish the tasks and threads of a session: it grants a lock again to the
    session that holds it. They therefore take turns, and the next one has to wait until the outcome of the
    previous request is known. Readers of a shared lock use one grant, which the last of them releases.
    """

    def __init__(
        self,
        session: SessionLease | ManagedSession,
        name: str,
        *,
        wait: Length,
        on_state: OnState | None,
    ):
        super().__init__(text_of(name), on_state=on_state)
        self._managed = session if isinstance(session, ManagedSession) else None
        self._session = session.lease if isinstance(session, ManagedSession) else session
        self._connection = self._session.connection
        self._wait_ms = wait_ms_of(wait)

    def _clear(self) -> None:
        super()._clear()
        # Held together with the present grant.
        self._local_locks: list[LocalHold] = []
        # Of an acquire that has its grant, and waits for a renewal.
        self._acquire_scope: CancelScope | None = None

    @property
    def _renewer(self) -> LeaseRenewer:
        return self._session.renewer

    async def check(self) -> bool:
        """Ask the cluster whether it is still held. If it is not, the state changes to `lost`.

        A revoked grant is held until it is released; the result is False once the client knows of it.

        Examples:
            >>> async with session.lock("orders") as lock:
            ...     await lock.check()
            True
        """
        return await self._own()._check(self._current_grant())

    async def _check(self, grant: Grant) -> bool:
        is_valid = await self._is_valid(grant)
        if not is_valid and grant is self._grant:
            self._session.held.lose(grant, f"token {grant.token} is not valid any more")
        return is_valid and self._why_lost is None

    # What subclasses define.

    async def _prepare(self, until_ms: int) -> None:
        """Send the requests that must precede an acquire with this deadline."""

    def _acquire_request(self) -> Callable[..., ApiRequest[Any]]:
        """Return a function that makes the request, given `wait_ms`."""
        raise NotImplementedError

    def _release_request(self, grant: Grant) -> Request:
        raise NotImplementedError

    def _parts(self, grant: Grant) -> list[Grant]:
        """Return the parts of a grant that need a release of their own."""
        return [grant]

    async def _is_valid(self, grant: Grant) -> bool:
        """Return whether the cluster still has this grant."""
        raise NotImplementedError

    def _grant_in(self, granted: Any) -> Grant:
        return Grant(granted.token, granted)

    async def _resumed_grant(self) -> Grant | None:
        """Return a grant of the resumed session, if another request would get a second grant."""
        return None

    @property
    def _queue_name(self) -> str:
        """The name that the cluster shows while the session waits."""
        return self.name

    def _exclusive_names(self) -> tuple[str, ...]:
        """Return the names that a session can hold only once, in an order that avoids deadlocks."""
        return ()

    @property
    def _is_reader(self) -> bool:
        """Whether the tasks of a session can use one grant together."""
        return False

    async def _may_join(self, grant: Grant) -> bool:
        """Return whether the cluster would admit another reader beside this grant."""
        raise NotImplementedError

    # Acquire.

    async def _acquire(self, wait: Length | None) -> int:
        clock = self._connection.clock
        until_ms = clock() + (self._wait_ms if wait is None else wait_ms_of(wait))
        if self._managed is None:
            return await self._acquire_until(until_ms)
        is_first, backoff = True, Backoff(RETRY_PAUSE_MS, RETRY_PAUSE_MS_MAX)
        while True:
            # A lost session does not restart the timeout.
            left_ms = max(REOPEN_MS_MIN, until_ms + self._connection.timeout_ms - clock())
            try:
                session = await self._managed.current(None if is_first else left_ms / 1_000)
            except CoterieError as error:
                # An outage may last longer than one call.
                repeats = self._connection.needs_more_time(error) if is_first else error.retryable
                if not repeats or clock() >= until_ms:
                    raise
                await asyncio.sleep(backoff.next_ms() / 1_000)
                continue
            if session is not self._session:
                self._session.held.discard(self)
                self._session = session
            try:
                return await self._acquire_until(until_ms)
            except LockLost:
                # Nothing was used under the lost session, so the wait continues with the next one.
                if session.state in {"held", "grace"} or not (is_first or clock() < until_ms):
                    raise
            is_first = False

    async def _acquire_until(self, until_ms: int) -> int:
        renewer = self._renewer
        if renewer.state == "lost":
            # Let the loop run: a program that retries in a loop could otherwise never be cancelled.
            await asyncio.sleep(0)
            renewer.ensure_held()
        with CancelScope(renewer) as scope:
            await self._prepare(until_ms)
            grant = None
            while grant is None:
                local_locks = await self._acquire_locally(until_ms)
                grant = (
                    (local_locks[0].joined if self._is_reader else None)
                    or await self._resumed_grant()
                    or await self._request_grant(until_ms, local_locks)
                )
            self._grant, self._local_locks, self._why_lost = grant, local_locks, None
            self._is_revoked = False
            self._session.add_acquired(self)
            self._acquire_scope = scope
            try:
                self._revoke(self._session.revoked)
                if self._why_lost is not None:
                    raise self._loss()
                for lock in local_locks:
                    lock.share(grant)
                # Renewals may have failed during the wait: do not start work in the grace time.
                await renewer.until_held()
            except (asyncio.CancelledError, LockLost):
                if self._grant is grant:
                    self._release_in_background(grant)
                raise
            finally:
                self._acquire_scope = None
        if self._on_state is not None:
            renewer.listen(self._key, self._on_state)
        return grant.token

    def _lose(self, reason: str) -> None:
        for lock in self._local_locks:
            lock.stop_sharing()
        super()._lose(reason)
        if self._acquire_scope is not None:
            self._acquire_scope.cancel(self._loss())

    async def _acquire_locally(self, until_ms: int) -> list[LocalHold]:
        """Wait for other tasks of this session."""
        session, subject = self._session, f'{self.kind} "{self.name}"'
        acquired: list[LocalHold] = []
        try:
            for name in self._exclusive_names():
                lock = LocalHold(session.local_locks, name, subject, is_reader=self._is_reader)
                acquired.append(lock)
                if not await lock.acquire(until_ms, self._connection.clock, self._may_join):
                    raise await self._local_refusal()
        except BaseException:
            _release_locally(acquired)
            raise
        return acquired

    async def _local_refusal(self) -> LockHeld:
        """Return the error of a wait that has ended behind another task of this session."""
        why = ", or a writer waits for it" if self._is_reader else ""
        return LockHeld(
            f'{self.kind} "{self.name}" is held by another task of session {self._session.id}{why}',
            reason={"name": self.name, "holder": self._session.id},
        )

    async def _request_grant(self, until_ms: int, local_locks: list[LocalHold]) -> Grant | None:
        """Wait for the grant; return None if it ended before its response.

        Without a grant, the local locks are released.
        """
        acquiring = self._session.acquiring
        request = self._acquire_request()(wait_ms=max(0, until_ms - self._connection.clock()))

        def on_poll(poll: ApiRequest[Any]) -> None:
            nonlocal request
            acquiring.pop(cast(str, request.key), None)
            request = poll
            acquiring[cast(str, poll.key)] = self._queue_name

        try:
            response = await self._connection.long_poll(request, on_poll=on_poll)
            return self._grant_in(request.decode(response))
        except (asyncio.CancelledError, Indefinite):
            if self._renewer.is_stopped or self._renewer.was_refused:
                # The session has ended, and a possible grant ends with it.
                _release_locally(local_locks)
            else:
                # Other tasks wait until the outcome of the request is known.
                self._in_background(self._release_unused(request), local_locks)
            raise
        except GrantEnded as error:
            await asyncio.wait({self._in_background(self._release_rest(error), local_locks)})
            return None
        except BaseException as error:
            _release_locally(local_locks)
            if isinstance(error, Refused) and error.code in SESSION_ENDED:
                # Do not wait until the next renewal reports it.
                self._renewer.lose(error.detail)
                self._renewer.ensure_held()
            raise
        finally:
            acquiring.pop(cast(str, request.key), None)

    async def _release_rest(self, ended: GrantEnded) -> None:
        """Release the rest of a grant that ended before its response arrived.

        If it was taken by force, the session cannot be renewed without this release.
        """
        await self._send_release(Grant(ended.token))

    async def _grants_of_session(self) -> list[SessionHold | RevokedGrant]:
        """Read what the session holds, including revoked grants. Retry until its lease ends."""
        while self._renewer.left_ms:
            try:
                view = await self._session.read(self._session.id)
            except CoterieError:
                await asyncio.sleep(RETRY_PAUSE_MS / 1_000)
            else:
                return [*view.holds, *view.revoked]
        return []

    async def _release_unused(self, request: ApiRequest[Any]) -> None:
        """Release what an abandoned request may have been granted.

        It would be held until the end of the session otherwise.
        """
        # After these errors, the response is invalid, or everything ends with the session.
        with contextlib.suppress(CoterieError, ClientClosed):
            try:
                response = await self._connection.outcome(request)
            except GrantEnded as error:
                await self._release_rest(error)
                return
            if response is None:
                return
            grant = self._grant_in(request.decode(response))
            if self._renewer.left_ms:
                await self._send_release(grant)
            else:
                # The session was lost in an outage, but the cluster may keep it for a whole TTL.
                for part in self._parts(grant):
                    await self._connection.call(self._release_request(part))

    # Release.

    async def _release(self) -> None:
        grant = self._grant
        if grant is None:
            raise RuntimeError(f'{self.kind} "{self.name}" is not held')
        self._raise_if_lost()
        self._renewer.unlisten(self._key)
        if self._scope is not None:
            self._scope.disarm()
        if (releasing := self._release_in_background(grant)) is None:
            return
        await self._connection.wait(releasing, RELEASE_TIMEOUT_MS / 1_000)
        if releasing.done() and not releasing.cancelled() and (refusal := releasing.result()):
            detail = f'{self.kind} "{self.name}" (token {grant.token}) was lost: {refusal.detail}'
            raise LockLost(detail, kind=self.kind, name=self.name, token=grant.token)

    def _release_in_background(self, grant: Grant) -> asyncio.Task[Refused | None] | None:
        """Stop using a grant, and release it unless other readers still use it."""
        local_locks, self._local_locks = self._local_locks, []
        self._grant = None
        if self._is_reader and local_locks[0].leave_to_others():
            return None
        return self._in_background(self._send_release(grant), local_locks)

    async def _send_release(self, grant: Grant) -> Refused | None:
        """Release a grant, and retry until the session ends. Return a refusal that means a loss."""
        renewer = self._renewer
        request = self._release_request(grant)
        while left_ms := renewer.left_ms:
            try:
                await self._connection.call(request, timeout_ms=max(1_000, left_ms))
            except Refused as error:
                return error if error.code in NOT_HELD else None
            except CoterieError:
                await asyncio.sleep(RETRY_PAUSE_MS / 1_000)
                continue
            return None
        return None

    def _in_background(
        self, coroutine: Coroutine[Any, Any, T], local_locks: list[LocalHold]
    ) -> asyncio.Task[T]:
        """Run a coroutine in a task, and release the local locks when it ends."""
        for lock in local_locks:
            lock.disown()
        task = asyncio.get_running_loop().create_task(coroutine)
        # Not in a `finally` of the coroutine: a task that is cancelled early never starts it.
        task.add_done_callback(lambda _: _release_locally(local_locks))
        self._session.cancel_at_close(task)
        return task

    def _forget(self) -> None:
        """Release the rest of a lost grant, now that its holder has stopped."""
        grant = self._grant
        super()._forget()
        if grant is not None:
            self._release_in_background(grant)


def _release_locally(locks: list[LocalHold]) -> None:
    while locks:
        locks.pop().release()
