"""Semaphores: their limits, and the units that a session holds."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, ClassVar

from coterie.api.schema.durations import Length
from coterie.client.leases.grants import NOT_HELD, HeldBySession
from coterie.client.leases.held import Grant
from coterie.client.leases.managed import ManagedSession
from coterie.client.leases.renewer import OnState
from coterie.client.leases.session import SessionLease
from coterie.client.rpc import operations
from coterie.client.rpc.requests import ApiRequest, Request
from coterie.client.rpc.responses import SemaphoreSet, SemaphoreView
from coterie.errors import Refused, SemaphoreNotFound


class AsyncUnits(HeldBySession):
    """Units of a semaphore. Each grant has its own fencing token.

    Examples:
        >>> settings = await client.semaphore("gpus").set_limit(4)
        >>> async with session.semaphore("gpus", units=2) as gpus:
        ...     gpus.units
        2
    """

    kind: ClassVar[str] = "semaphore"
    _is_counter: ClassVar[bool] = True

    def __init__(
        self,
        session: SessionLease | ManagedSession,
        name: str,
        units: int = 1,
        *,
        limit: int | None = None,
        wait: Length = "30s",
        priority: int = 0,
        note: str | None = None,
        on_state: OnState | None = None,
    ):
        super().__init__(session, name, wait=wait, on_state=on_state)
        self._requested = self._left = units
        self._limit = limit
        self._priority = priority
        self._note = note

    @property
    def units(self) -> int:
        """Number of units that are held, or will be requested."""
        return self._own()._units

    @property
    def _units(self) -> int:
        return self._requested if self._grant is None else self._left

    async def release(self, units: int | None = None) -> None:
        """Release all units, or only some of them.

        Raises:
            LockLost: they were not held any more.

        Examples:
            >>> settings = await client.semaphore("gpus").set_limit(4)
            >>> async with session.semaphore("gpus", units=3) as gpus:
            ...     await gpus.release(1)
            ...     gpus.units
            2
        """
        await self._own(to_release=True)._release_units(units)

    async def _prepare(self, until_ms: int) -> None:
        """Create the semaphore. Never change its limit: programs that disagree would undo each other."""
        if self._limit is None:
            return
        send, timeout_until = self._connection.send, self._connection.timeout_until
        try:
            read = operations.get_semaphore(self.name)
            limit = (await send(read, timeout_ms=timeout_until(until_ms))).limit
        except SemaphoreNotFound:
            create = operations.set_semaphore(self.name, limit=self._limit, only_new=True)
            limit = (await send(create, timeout_ms=timeout_until(until_ms))).limit
        if limit != self._limit:
            raise ValueError(
                f'limit: {self._limit!r}, but semaphore "{self.name}" has the limit {limit}; omit the '
                f'argument, or call client.semaphore("{self.name}").set_limit({self._limit})'
            )

    async def _release_units(self, units: int | None) -> None:
        if units is None or units == self._left:
            await self._release()
            return
        if not 1 <= units < self._left:
            raise ValueError(f"units: {units}; use 1 or more, and at most {self._left}")
        request = self._release_request(self._current_grant(), units)
        # Before the request: if the cluster has fewer units than these, another client released them.
        self._left -= units
        try:
            await self._connection.call(request)
        except Refused as error:
            if error.code in NOT_HELD:
                self._lose(error.detail)
                raise self._loss() from error
            self._left += units
            raise

    def _compare(self, grant: Grant, units: Mapping[int, int]) -> None:
        super()._compare(grant, units)
        if grant is self._grant and 0 < units.get(grant.token, 0) < self._left:
            self._lose("some of its units were released")

    async def _resumed_grant(self) -> Grant | None:
        self._left = self._requested
        while (held := self._session.take_resumed("semaphore", self.name)) is not None:
            grant = Grant(held.token)
            if held.units == self._requested:
                return grant
            await self._send_release(grant)
        return None

    def _acquire_request(self) -> Callable[..., ApiRequest[Any]]:
        return partial(
            operations.acquire_semaphore,
            self.name,
            session=self._session.secret,
            units=self._requested,
            priority=self._priority,
            note=self._note,
        )

    def _release_request(self, grant: Grant, units: int | None = None) -> Request:
        return operations.release_semaphore(
            self.name, session=self._session.secret, token=grant.token, units=units
        )

    async def _is_valid(self, grant: Grant) -> bool:
        request = operations.check_semaphore(self.name, token=grant.token)
        return (await self._connection.send(request)).valid


class AsyncSemaphore(AsyncUnits):
    """A semaphore: its limit, holders and waiters, and units on the session that the client manages.

    Examples:
        >>> await client.semaphore("gpus").set_limit(4)
        SemaphoreSet(name='gpus', limit=4, ...)
    """

    async def set_limit(self, limit: int) -> SemaphoreSet:
        """Create the semaphore, or change its limit. Current holders keep their units.

        Examples:
            >>> await client.semaphore("gpus").set_limit(4)
            SemaphoreSet(name='gpus', limit=4, ...)
        """
        return await self._connection.send(operations.set_semaphore(self.name, limit=limit))

    async def show(self) -> SemaphoreView:
        """Return the limit, holders and waiters.

        Raises:
            SemaphoreNotFound: its limit was never set.

        Examples:
            >>> settings = await client.semaphore("gpus").set_limit(4)
            >>> await client.semaphore("gpus").show()
            SemaphoreView(name='gpus', limit=4, ...holders=[], ...)
        """
        return await self._connection.send(operations.get_semaphore(self.name))

    async def delete(self) -> None:
        """Delete the semaphore.

        Raises:
            SemaphoreInUse: it has holders or waiters.

        Examples:
            >>> settings = await client.semaphore("gpus").set_limit(4)
            >>> await client.semaphore("gpus").delete()
        """
        await self._connection.call(operations.delete_semaphore(self.name))
