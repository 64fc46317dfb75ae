"""Delete several finished jobs with one request.

The jobs of a tube that finish in the same iteration of the event loop share a request. A delete never waits for
other jobs, for an earlier request, or for a timer.
"""

from __future__ import annotations

import asyncio
from typing import NamedTuple

from coterie.api.limits import JOBS_PER_DELETE_MAX
from coterie.client.rpc import operations
from coterie.client.rpc.connection import Connection
from coterie.errors import Refused


class _Delete(NamedTuple):
    """A job to delete. `outcome` gets the error of the delete, or None."""

    job: int
    token: int
    timeout_ms: int
    outcome: asyncio.Future[Exception | None]


class DeleteBatcher:
    """Collects the deletes of one worker."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._unsent: dict[str, list[_Delete]] = {}

    async def delete(self, tube: str, job: int, token: int, timeout_ms: int) -> None:
        """Delete a reserved job. The request continues if the caller is cancelled.

        Raises:
            CoterieError: with the code that a request of its own would have.
        """
        delete = _Delete(job, token, timeout_ms, asyncio.get_running_loop().create_future())
        unsent = self._unsent.get(tube)
        if unsent is None or len(unsent) == JOBS_PER_DELETE_MAX:
            unsent = self._unsent[tube] = []
            self._connection.in_background(self._send(tube, unsent))
        unsent.append(delete)
        if (error := await delete.outcome) is not None:
            raise error

    async def _send(self, tube: str, deletes: list[_Delete]) -> None:
        if deletes is self._unsent.get(tube):
            del self._unsent[tube]
        try:
            errors = await self._request(tube, deletes)
        except Exception as error:  # noqa: BLE001 - raised where the outcome is awaited
            errors = {each.job: error for each in deletes}
        except asyncio.CancelledError:
            # If the client is closed, no caller may wait forever.
            for each in deletes:
                each.outcome.cancel()
            raise
        for each in deletes:
            if not each.outcome.done():
                each.outcome.set_result(errors.get(each.job))

    async def _request(self, tube: str, deletes: list[_Delete]) -> dict[int, Exception]:
        """Send one request, and return the errors of the jobs that were refused."""
        jobs = [{"job": each.job, "token": each.token} for each in deletes]
        request = operations.delete_jobs(tube, jobs=jobs)
        timeout_ms = max(each.timeout_ms for each in deletes)
        response = await self._connection.call(request, timeout_ms=timeout_ms)
        return {
            each.job: Refused(
                f"its delete was refused with {each.code}", code=each.code, status=409, reason={}
            )
            for each in request.decode(response).refused
        }
