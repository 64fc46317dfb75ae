"""Locks: one, several in one step, and the lock behind an election."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, ClassVar

from coterie.api.locks import ELECTION
from coterie.api.schema.durations import Length
from coterie.client.leases.grants import HeldBySession
from coterie.client.leases.held import Grant
from coterie.client.leases.managed import ManagedSession
from coterie.client.leases.renewer import OnState
from coterie.client.leases.session import SessionLease
from coterie.client.rpc import operations
from coterie.client.rpc.requests import ApiRequest, Request, text_of
from coterie.client.rpc.responses import LocksGranted, LockView
from coterie.errors import CoterieError, GrantEnded, LockHeld, Refused

# How long a refusal may be delayed to find the holder.
HOLDER_TIMEOUT_MS = 1_000


class AsyncLock(HeldBySession):
    """A lock, held exclusively or shared with other readers.

    Tasks and threads of one session exclude each other like different sessions. Those that share the lock
    have the same fencing token. A lock is not reentrant: its holder gets a `RuntimeError` if it acquires it
    again.

    Examples:
        >>> async with session.lock("prices", shared=True) as lock:
        ...     print(lock.name, lock.state)
        prices held
    """

    kind: ClassVar[str] = "lock"

    def __init__(
        self,
        session: SessionLease | ManagedSession,
        name: str,
        wait: Length = "30s",
        is_shared: bool = False,
        priority: int = 0,
        note: str | None = None,
        on_state: OnState | None = None,
    ):
        super().__init__(session, name, wait=wait, on_state=on_state)
        self._is_shared = is_shared
        self._priority = priority
        self._note = note

    @property
    def is_shared(self) -> bool:
        """Whether other readers can hold it at the same time."""
        return self._is_shared

    async def show(self, *, timeout_ms: int | None = None) -> LockView:
        """Return the holders and waiters.

        Examples:
            >>> await client.lock("orders").show()
            LockView(name='orders', mode=None, holders=[], waiters=[], ...)
        """
        return await self._connection.send(operations.get_lock(self.name), timeout_ms=timeout_ms)

    def _acquire_request(self) -> Callable[..., ApiRequest[Any]]:
        mode = "shared" if self._is_shared else None
        return partial(
            operations.acquire_lock,
            self.name,
            session=self._session.secret,
            mode=mode,
            priority=self._priority or None,
            note=self._note,
        )

    def _release_request(self, grant: Grant) -> Request:
        return operations.release_lock(self.name, session=self._session.secret, token=grant.token)

    async def _is_valid(self, grant: Grant) -> bool:
        return (
            await self._connection.send(operations.check_lock(self.name, token=grant.token))
        ).valid

    def _exclusive_names(self) -> tuple[str, ...]:
        return (self.name,)

    @property
    def _is_reader(self) -> bool:
        return self._is_shared

    async def _may_join(self, grant: Grant) -> bool:
        # Beside a shared grant, the first waiter is a writer. Readers that always overlap would starve it.
        try:
            view = await self.show()
        except CoterieError:
            return False
        is_held = view.more_holders > 0 or any(one.token == grant.token for one in view.holders)
        return is_held and not view.queue_length

    async def _local_refusal(self) -> LockHeld:
        holders = []
        # The other task may only be waiting as well.
        if self.name in self._session.acquiring.values():
            with contextlib.suppress(CoterieError):
                holders = (await self.show(timeout_ms=HOLDER_TIMEOUT_MS)).holders
        if not holders or (holder := holders[0]).session == self._session.id:
            return await super()._local_refusal()
        return LockHeld(
            f'lock "{self.name}" is held by session {holder.session}, and another task of session '
            f"{self._session.id} waits for it",
            reason={
                "name": self.name,
                "holder": holder.session,
                "held_for_ms": holder.held_for_ms,
                "holder_token": holder.token,
                "holder_note": holder.note,
            },
        )


class AsyncLocks(HeldBySession):
    """Several locks, acquired in one step. `token` is the newest of their `tokens`.

    Its shared locks are shared only with other sessions.

    Examples:
        >>> async with session.locks("account/1", "account/2", shared=("rates",)) as locks:
        ...     sorted(locks.tokens)
        ['account/1', 'account/2', 'rates']
    """

    kind: ClassVar[str] = "lock"

    def __init__(
        self,
        session: SessionLease | ManagedSession,
        names: tuple[str, ...],
        shared: tuple[str, ...] = (),
        *,
        wait: Length = "30s",
        priority: int = 0,
        on_state: OnState | None = None,
    ):
        if isinstance(shared, str | bool):
            raise TypeError(f'shared: {shared!r}; pass the names of locks, such as ("rates",)')
        names, shared = tuple(map(text_of, names)), tuple(map(text_of, shared))
        self._modes = dict.fromkeys(names, "exclusive") | dict.fromkeys(shared, "shared")
        if not self._modes or len(self._modes) < len(names) + len(shared):
            raise ValueError("name at least one lock, and each lock only once")
        super().__init__(session, ", ".join(self._modes), wait=wait, on_state=on_state)
        self._priority = priority

    @property
    def tokens(self) -> Mapping[str, int]:
        """The fencing token of each lock.

        Raises:
            LockLost: the locks are not held, or may be held by another client.
        """
        return dict(self._current_grant().details)

    def _acquire_request(self) -> Callable[..., ApiRequest[Any]]:
        locks = [{"name": name, "mode": mode} for name, mode in self._modes.items()]
        return partial(
            operations.acquire_locks,
            session=self._session.secret,
            locks=locks,
            priority=self._priority,
        )

    def _grant_in(self, granted: LocksGranted) -> Grant:
        tokens = {lock.name: lock.token for lock in granted.locks}
        return Grant(max(tokens.values()), tokens)

    def _tokens(self, grant: Grant) -> set[int]:
        return set(grant.details.values())

    @property
    def _queue_name(self) -> str:
        return next(iter(self._modes))

    def _release_request(self, grant: Grant) -> Request:
        locks = [{"name": name, "token": token} for name, token in grant.details.items()]
        return operations.release_locks(session=self._session.secret, locks=locks)

    async def _send_release(self, grant: Grant) -> Refused | None:
        refusal = await super()._send_release(grant)
        if refusal is not None:
            # The cluster releases all or none. Release those that are still held one by one.
            for name, token in grant.details.items():
                await super()._send_release(Grant(token, {name: token}))
        return refusal

    async def _release_rest(self, ended: GrantEnded) -> None:
        # The refusal names only one lock, and the session may still hold the others.
        for lock in await self._grants_of_session():
            if lock.kind == "lock" and lock.name in self._modes:
                await super()._send_release(Grant(lock.token, {lock.name: lock.token}))

    async def _is_valid(self, grant: Grant) -> bool:
        for name, token in grant.details.items():
            if not (await self._connection.send(operations.check_lock(name, token=token))).valid:
                return False
        return True

    def _exclusive_names(self) -> tuple[str, ...]:
        return tuple(sorted(self._modes))


class AsyncCandidacy(AsyncLock):
    """A candidate for the leadership of a group; it is the leader once `acquire` returns.

    Attributes:
        group: name of the group.

    Examples:
        >>> async with session.candidate("scheduler") as leadership:
        ...     print("leading", leadership.group)
        leading scheduler
    """

    kind: ClassVar[str] = "leadership"

    def __init__(
        self, session: SessionLease, group: str, *, wait: Length = "1h", value: str | None = None
    ):
        super().__init__(session, ELECTION + group, wait=wait, note=value)
        self.group = group

    async def resign(self) -> None:
        """End the leadership. The next candidate is elected.

        Examples:
            >>> leadership = session.candidate("scheduler")
            >>> token = await leadership.acquire()
            >>> await leadership.resign()
        """
        await self.release()
