"""Barriers: sessions enter together when all are there, and leave together."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, ClassVar, cast

from coterie.api.schema.durations import Length, ms_of
from coterie.client.holdings import NOT_HELD, HeldBySession
from coterie.client.leases.held import Grant
from coterie.client.leases.renewer import OnState
from coterie.client.leases.session import BaseSession
from coterie.client.rpc.retry import POLL_MS_MOST, Request, new_key, path_of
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
        session: BaseSession,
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
        own, client = self._own(), self.session.client
        grant = own._current_grant()
        request = own._release_request(grant)
        until_ms = client.clock() + ms_of(wait, "wait")
        remaining = None
        while remaining != 0:
            left_ms = max(0, until_ms - client.clock())
            wait_ms = min(left_ms, POLL_MS_MOST)
            body = {**cast(dict[str, Any], request.body), "wait": f"{wait_ms}ms"}
            asking = Request("POST", request.path, body, key=new_key(), wait_ms=wait_ms)
            own._is_finishing = True
            try:
                remaining = (await client.call(asking)).body["remaining"]
            except Refused as error:
                if remaining is None and error.code in NOT_HELD:
                    own._lose(error.detail)
                    raise own._loss() from error
                if error.code != "not_holder":
                    raise
                # All have left since the last request.
                remaining = 0
            finally:
                own._is_finishing = False
            own._finished = grant
            if left_ms <= wait_ms:
                break
        await own._release()
        return int(remaining or 0)

    def _compare(self, grant: Grant, units: Mapping[int, int]) -> None:
        # The grant ends with the round, and a read can show this before `finish` has its response.
        if not self._is_finishing:
            super()._compare(grant, units)

    def _acquire_request(self) -> tuple[str, dict[str, object]]:
        return path_of("barriers", self.name, "enter"), {"size": self._size}

    def _release_request(self, grant: Grant) -> Request:
        return self._request(path_of("barriers", self.name, "leave"), token=grant.token)

    async def _send_release(self, grant: Grant) -> Refused | None:
        if grant is self._finished:
            return None
        refusal = await super()._send_release(grant)
        # If all have left, there is nothing more to leave.
        return None if refusal is not None and refusal.code == "not_holder" else refusal

    async def _is_valid(self, grant: Grant) -> bool:
        shown = await self.session.client.call(Request("GET", path_of("barriers", self.name)))
        return any(member["token"] == grant.token for member in shown.body["members"])

    def _exclusive_names(self) -> tuple[str, ...]:
        return (f"barrier\0{self.name}",)
