"""Barriers: sessions enter together when all are there, and leave together."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, ClassVar

from coterie.api.schema.durations import Length, wait_ms_of
from coterie.client.leases.grants import NOT_HELD, HeldBySession
from coterie.client.leases.held import Grant
from coterie.client.leases.renewer import OnState
from coterie.client.leases.session import SessionLease
from coterie.client.rpc import operations
from coterie.client.rpc.requests import ApiRequest
from coterie.client.rpc.responses import BarrierLeft
from coterie.errors import Refused


class Barrier(HeldBySession):
    """A barrier: `async with` enters when `size` sessions are there, and leaves.

    Use one session for each participant: to the cluster, the tasks of a session are one.

    Examples:
        >>> async with session.barrier("load-test", size=1):
        ...     print("all are here")
        all are here
    """

    kind: ClassVar[str] = "barrier"

    def __init__(
        self,
        session: SessionLease,
        name: str,
        size: int,
        *,
        wait: Length = "1h",
        on_state: OnState | None = None,
    ):
        super().__init__(session, name, wait=wait, on_state=on_state)
        self._size = size

    def _clear(self) -> None:
        super()._clear()
        # The grant that `finish` has released.
        self._finished: Grant | None = None
        self._is_finishing = False

    async def finish(self, wait: Length = "1h") -> int:
        """Leave, and wait until all have left; return how many remain after `wait`.

        Raises:
            LockLost: the session ended, so that the others may have gone on without this one.

        Examples:
            >>> async with session.barrier("load-test", size=1) as barrier:
            ...     await barrier.finish(wait="10m")
            0
        """
        return await self._own()._finish(wait)

    async def _finish(self, wait: Length) -> int:
        grant = self._current_grant()
        request = self._release_request(grant, wait_ms_of(wait))
        self._is_finishing = True
        try:
            remaining = (await self._connection.send(request)).remaining
        except Refused as error:
            if error.code not in NOT_HELD:
                raise
            self._lose(error.detail)
            raise self._loss() from error
        finally:
            self._is_finishing = False
        self._finished = grant
        await self._release()
        return remaining

    def _compare(self, grant: Grant, units: Mapping[int, int]) -> None:
        # The grant ends with the round, and a read can show this before `finish` has its response.
        if not self._is_finishing:
            super()._compare(grant, units)

    def _acquire_request(self) -> Callable[..., ApiRequest[Any]]:
        return partial(
            operations.enter_barrier, self.name, session=self._session.id, size=self._size
        )

    def _release_request(self, grant: Grant, wait_ms: int | None = None) -> ApiRequest[BarrierLeft]:
        return operations.leave_barrier(
            self.name, session=self._session.id, token=grant.token, wait_ms=wait_ms
        )

    async def _send_release(self, grant: Grant) -> Refused | None:
        if grant is self._finished:
            return None
        refusal = await super()._send_release(grant)
        # If all have left, there is nothing more to leave.
        return None if refusal is not None and refusal.code == "not_holder" else refusal

    async def _is_valid(self, grant: Grant) -> bool:
        view = await self._connection.send(operations.get_barrier(self.name))
        return any(member.token == grant.token for member in view.members)

    def _exclusive_names(self) -> tuple[str, ...]:
        return (f"barrier\0{self.name}",)
