"""Locks: one, several in one step, and the lock behind an election."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, ClassVar

from coterie.api.locks import ELECTION
from coterie.api.schema.durations import Length, ms_of
from coterie.api.schema.fields import TTL_MS_MAX
from coterie.client.leases.grants import HeldBySession
from coterie.client.leases.holds import Grant
from coterie.client.leases.managed import ManagedSession
from coterie.client.leases.renewer import OnState
from coterie.client.leases.session import SessionLease
from coterie.client.rpc import operations
from coterie.client.rpc.requests import ApiRequest, text_of
from coterie.client.rpc.responses import LockGranted, LocksGranted, LockView


class AsyncLock(HeldBySession):
    """A lock, held exclusively or shared with other readers.

    Tasks and threads of one session exclude each other like different sessions. A lock is not reentrant: its
    holder gets `NotReentrant` if it waits for it again. Only a reader can nest, and keeps its token.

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
        self._modes = {self.name: "shared" if is_shared else "exclusive"}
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

    async def release(self, *, after: Length | None = None) -> None:
        """Release it. If the cluster cannot be reached in time, this continues in the background.

        Args:
            after: other clients get the lock only after this time, even if this process ends. For nested
                readers, it is sent with the last release.

        Raises:
            LockLost: it was not held any more.
            Timeout: the cluster has not confirmed `after` within the timeout of the client.

        Examples:
            >>> async with client.lock("nightly-report") as lock:
            ...     await lock.release(after="1m")
            >>> await client.lock("nightly-report").acquire(blocking=False)
            False
        """
        after_ms = 0 if after is None else ms_of(after, "after", most_ms=TTL_MS_MAX)
        await self._numbered().release(after_ms=after_ms)

    def _acquire_request(self, **fields: object) -> ApiRequest[Any]:
        mode = "shared" if self._is_shared else None
        return operations.acquire_lock(
            self.name, mode=mode, priority=self._priority or None, note=self._note, **fields
        )

    def _release_request(self, **fields: object) -> ApiRequest[Any]:
        return operations.release_lock(self.name, **fields)

    def _grant_in(self, granted: LockGranted) -> Grant:
        return Grant(granted.token, {self.name: granted.token})

    async def _is_valid(self, grant: Grant) -> bool:
        return (
            await self._connection.send(operations.check_lock(self.name, token=grant.token))
        ).valid


class AsyncLocks(HeldBySession):
    """Several locks, acquired in one step. `token` is the newest of their `tokens`.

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

    @property
    def _names(self) -> Collection[str]:
        return self._modes

    def _acquire_request(self, **fields: object) -> ApiRequest[Any]:
        locks = [{"name": name, "mode": mode} for name, mode in self._modes.items()]
        return operations.acquire_locks(locks=locks, priority=self._priority, **fields)

    def _release_request(self, **fields: object) -> ApiRequest[Any]:
        return operations.release_locks(**fields)

    def _grant_in(self, granted: LocksGranted) -> Grant:
        tokens = {lock.name: lock.token for lock in granted.locks}
        return Grant(max(tokens.values()), tokens, tuple(tokens.values()))

    async def _is_valid(self, grant: Grant) -> bool:
        for name, token in grant.details.items():
            if not (await self._connection.send(operations.check_lock(name, token=token))).valid:
                return False
        return True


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
    # If its loop hangs, another candidate must take over.
    _has_standby: ClassVar[bool] = False

    def __init__(
        self, session: SessionLease, group: str, *, wait: Length = "1h", value: str | None = None
    ):
        super().__init__(session, ELECTION + group, wait=wait, note=value)
        self.group = group

    async def resign(self) -> None:
        """End the leadership. The next candidate is elected.

        Examples:
            >>> leadership = await session.candidate("scheduler").acquire()
            >>> await leadership.resign()
        """
        await self.release()
