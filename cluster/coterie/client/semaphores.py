"""Semaphores: their limits, and the units that a session holds."""

from __future__ import annotations

from typing import Any, ClassVar

from coterie.api.schema.durations import Length
from coterie.client.leases.grants import HeldBySession
from coterie.client.leases.holds import Grant, ProcessHolder
from coterie.client.leases.managed import ManagedSession
from coterie.client.leases.renewer import OnState
from coterie.client.leases.session import SESSION_ENDED, SessionLease
from coterie.client.rpc import operations
from coterie.client.rpc.connection import Connection
from coterie.client.rpc.requests import ApiRequest
from coterie.client.rpc.responses import SemaphoreSet, SemaphoreView, UnitsGranted
from coterie.errors import Refused, SemaphoreNotFound

# Refusals that mean that the session does not hold the units any more.
NOT_HELD = SESSION_ENDED | {"not_holder", "stale_token"}


async def ensure_semaphore(connection: Connection, name: str, limit: int, until_ms: int) -> int:
    """Create a semaphore unless it exists, and return its limit.

    An existing limit is never changed, because programs that disagree would undo each other.
    """
    send, timeout_until = connection.send, connection.timeout_until
    try:
        read = operations.get_semaphore(name)
        return (await send(read, timeout_ms=timeout_until(until_ms))).limit
    except SemaphoreNotFound:
        create = operations.set_semaphore(name, limit=limit, only_new=True)
        return (await send(create, timeout_ms=timeout_until(until_ms))).limit


class AsyncUnits(HeldBySession):
    """Units of a semaphore. Each grant has its own fencing token.

    Examples:
        >>> settings = await client.semaphore("gpus").set_limit(4)
        >>> async with session.semaphore("gpus", units=2) as gpus:
        ...     gpus.units
        2
    """

    kind: ClassVar[str] = "semaphore"
    _is_counted: ClassVar[bool] = True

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
        self._requested = units
        self._limit = limit
        self._priority = priority
        self._note = note

    @property
    def units(self) -> int:
        """Number of units that are held, or will be requested."""
        hold = self._meant()
        grant = None if hold is None else hold.grant
        return self._requested if grant is None else int(grant.details)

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
        if units is None or units == self.units:
            await super().release()
        elif 1 <= units < self.units:
            await self._release_some(units)
        else:
            raise ValueError(f"units: {units}; use 1 or more, and at most {self.units}")

    async def _prepare(self, until_ms: int) -> None:
        if self._limit is None:
            return
        limit = await ensure_semaphore(self._connection, self.name, self._limit, until_ms)
        if limit != self._limit:
            raise ValueError(
                f'limit: {self._limit!r}, but semaphore "{self.name}" has the limit {limit}; omit the '
                f'argument, or call client.semaphore("{self.name}").set_limit({self._limit})'
            )

    async def _release_some(self, units: int) -> None:
        token, hold = self.token, self._numbered()

        def add(more: int) -> None:
            if hold.grant is not None:
                hold.grant = Grant(token, hold.grant.details + more)

        # First, because the request may take effect without a response.
        add(-units)
        try:
            await self._connection.call(
                self._release_request(session=hold.session.secret, token=token, units=units)
            )
        except Refused as error:
            if error.code in NOT_HELD:
                hold.lose(error.detail)
                raise hold.loss() from error
            add(units)
            raise

    def _acquire_request(self, **fields: object) -> ApiRequest[Any]:
        return operations.acquire_semaphore(
            self.name, units=self._requested, priority=self._priority, note=self._note, **fields
        )

    def _release_request(self, **fields: object) -> ApiRequest[Any]:
        return operations.release_semaphore(self.name, **fields)

    def _grant_in(self, granted: UnitsGranted) -> Grant:
        return Grant(granted.token, granted.units)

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
        await ProcessHolder.current.send_postponed([self.name])
        await self._connection.call(operations.delete_semaphore(self.name))
