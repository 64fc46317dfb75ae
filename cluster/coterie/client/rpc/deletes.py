"""Delete several finished jobs with one request.

Jobs that finish in the same iteration of the event loop share a batch. A delete never waits for other jobs,
for an earlier request, or for a timer.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import NamedTuple

from coterie.client.rpc import batches, operations
from coterie.client.rpc.connection import Connection
from coterie.errors import CoterieError

# With less time than this, a job is deleted alone: an overloaded node prefers single deletes to batches.
TIMEOUT_MS_MIN = 10_000


class _Delete(NamedTuple):
    """A job to delete. `outcome` gets the error of the delete; any other result means success."""

    job: int
    token: int
    timeout_ms: int
    outcome: asyncio.Future[object]


class DeleteBatcher:
    """Collects the deletes of one worker."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._unsent: list[_Delete] = []

    async def delete(self, job: int, token: int, timeout_ms: int) -> None:
        """Delete a reserved job, and raise the errors that a request of its own would raise.

        The request continues if the caller is cancelled.
        """
        delete = _Delete(job, token, timeout_ms, asyncio.get_running_loop().create_future())
        if timeout_ms < TIMEOUT_MS_MIN:
            self._connection.in_background(self._send([delete]))
        elif 0 < len(self._unsent) < batches.COMMANDS_MAX:
            self._unsent.append(delete)
        else:
            self._unsent = [delete]
            self._connection.in_background(self._send(self._unsent))
        if isinstance(outcome := await delete.outcome, Exception):
            raise outcome

    async def _send(self, deletes: list[_Delete]) -> None:
        if deletes is self._unsent:
            self._unsent = []
        try:
            _resolve(deletes, await self._request(deletes))
        except Exception as error:  # noqa: BLE001 - raised where the outcome is awaited
            if len(deletes) > 1 and isinstance(error, CoterieError) and error.definite:
                # One command can be the cause, such as that of a tube without the right to use it.
                waiting = [each for each in deletes if not each.outcome.done()]
                await asyncio.gather(*(self._send([each]) for each in waiting))
            else:
                _resolve(deletes, [error] * len(deletes))
        finally:
            # If the client is closed, no caller may wait forever.
            for each in deletes:
                each.outcome.cancel()

    async def _request(self, deletes: list[_Delete]) -> Sequence[object]:
        """Send one request, and return the outcome of each delete."""
        timeout_ms = max(each.timeout_ms for each in deletes)
        if len(deletes) == 1:
            request = operations.delete_job(deletes[0].job, token=deletes[0].token)
            return [await self._connection.call(request, timeout_ms=timeout_ms)]
        # Not with `command_in_batch`: it is slow to make a request with a key for each job.
        call = operations.delete_job.id
        batch = operations.run_batch(
            commands=[{"call": call, "job": each.job, "token": each.token} for each in deletes]
        )
        response = await self._connection.call(batch.without_place(), timeout_ms=timeout_ms)
        return batches.results_of(response, len(deletes))


def _resolve(deletes: list[_Delete], outcomes: Sequence[object]) -> None:
    for delete, outcome in zip(deletes, outcomes, strict=True):
        if not delete.outcome.done():
            delete.outcome.set_result(outcome)
