"""Report the outcomes of a worker's functions, through an outage of any length.

Cluster time stands still without a leader, so a reservation is still valid after an outage, although its lease has
ended long ago. Only the cluster can decide whether an outcome counts.

The jobs of a tube that are done in the same iteration of the event loop share a request. A delete never waits for an
earlier request. It waits for other jobs only while its worker *gathers* them, because a log entry costs the nodes more
than many short jobs.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from coterie.api.limits import JOBS_PER_DELETE_MAX
from coterie.client.rpc import operations
from coterie.client.rpc.connection import Connection
from coterie.client.rpc.requests import Request, Response
from coterie.errors import ClientClosed, CoterieError, Refused

# The longest time that a delete waits for others.
GATHER_S = 0.01


class _Delete(NamedTuple):
    """A job to delete. `outcome` gets the error of the delete, or None."""

    job: int
    token: int
    outcome: asyncio.Future[Exception | None]


@dataclass(slots=True)
class _Gathering:
    """The deletes that wait for each other."""

    timer: asyncio.TimerHandle
    ended: asyncio.Event
    deletes: int = 0


class OutcomeSender:
    """Sends the outcomes of one worker. `replacements` is that of `Connection.persist`.

    Args:
        on_outage: called with each error after which a request is repeated.
    """

    def __init__(self, connection: Connection, on_outage: Callable[[CoterieError], object]) -> None:
        self._connection = connection
        self._on_outage = on_outage
        self._unsent: dict[tuple[str, int], list[_Delete]] = {}
        self._gathering: _Gathering | None = None

    def gather(self, most: int, on_due: Callable[[], object]) -> None:
        """Let the next delete wait for `flush`. Call `on_due` to ask for that when `most` of them wait, or after `GATHER_S`."""
        if self._gathering is None:
            timer = asyncio.get_running_loop().call_later(GATHER_S, on_due)
            self._gathering = _Gathering(timer, asyncio.Event())
        self._gathering.deletes += 1
        if self._gathering.deletes >= most:
            on_due()

    def flush(self) -> bool:
        """Send the deletes that wait, in the next iteration of the event loop. Return whether there are any."""
        gathering, self._gathering = self._gathering, None
        if gathering is not None:
            gathering.timer.cancel()
            gathering.ended.set()
        return gathering is not None

    async def send(self, request: Request, replacements: int) -> Response:
        """Repeat a request until the cluster responds, or the client is closed."""
        if self._gathering is not None and request.operation == operations.delete_job.id:
            await self._gathering.ended.wait()
        return await self._connection.persist(request, replacements, on_error=self._on_outage)

    async def delete(self, tube: str, job: int, token: int, replacements: int) -> None:
        """Delete a reserved job, together with others. The request continues if the caller is cancelled.

        Raises:
            CoterieError: with the code that a request of its own would have.
        """
        delete = _Delete(job, token, asyncio.get_running_loop().create_future())
        unsent = self._unsent.get((tube, replacements))
        if unsent is None or len(unsent) == JOBS_PER_DELETE_MAX:
            unsent = self._unsent[tube, replacements] = []
            sending = self._delete_all(tube, replacements, unsent, self._gathering)
            self._connection.in_background(sending)
        unsent.append(delete)
        if (error := await delete.outcome) is not None:
            raise error

    async def _delete_all(
        self, tube: str, replacements: int, deletes: list[_Delete], gathering: _Gathering | None
    ) -> None:
        errors: dict[int, Exception] | None = None
        try:
            try:
                if gathering is not None:
                    await gathering.ended.wait()
            finally:
                if deletes is self._unsent.get((tube, replacements)):
                    del self._unsent[tube, replacements]
            errors = await self._refused(tube, replacements, deletes)
        except Exception as error:  # noqa: BLE001 - raised where the outcome is awaited
            errors = {each.job: error for each in deletes}
        finally:
            # If the close of the client has cancelled this task, no caller may wait forever.
            for each in deletes:
                if not each.outcome.done():
                    each.outcome.set_result(
                        ClientClosed() if errors is None else errors.get(each.job)
                    )

    async def _refused(
        self, tube: str, replacements: int, deletes: list[_Delete]
    ) -> dict[int, Exception]:
        """Send one request, and return the errors of the jobs that were refused."""
        jobs = [{"job": each.job, "token": each.token} for each in deletes]
        request = operations.delete_jobs(tube, jobs=jobs)
        return {
            each.job: Refused(
                f"its delete was refused with {each.code}", code=each.code, status=409, reason={}
            )
            for each in request.decode(await self.send(request, replacements)).refused
        }
