"""The jobs that a worker has reserved *ahead*, so that no slot is idle during a commit.

One rule sets their number: as many as the short jobs that the worker has finished in the last `WINDOW_MS`. So a worker of
slow jobs has none. The cluster decides which jobs may wait; see `ReserveJobsBody`.

Suppose a slow job follows the short ones. After `WAIT_MS`, the jobs behind it are returned, and other workers can get
them. A return is not an attempt, and the jobs keep their places.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable

from coterie.api.limits import JOBS_PER_DELETE_MAX
from coterie.client.jobs import AsyncJob, unstarted
from coterie.client.rpc import operations
from coterie.client.rpc.connection import LOG, Connection
from coterie.client.rpc.responses import Reservation
from coterie.errors import ClientClosed, CoterieError

WINDOW_MS = 25
WAIT_MS = 50
# How long a worker asks for no jobs ahead, after a cluster of an earlier version has refused that.
REFUSED_MS = 60_000


class Prefetch:
    """The jobs that wait in one worker, in the order of their reservations.

    Args:
        most: the highest number of them.
        on_outage: called with each error after which a return is repeated.

    Attributes:
        returns: the requests that the cluster has not confirmed. Until it has, a new job could overtake their jobs.
    """

    def __init__(
        self, connection: Connection, most: int, on_outage: Callable[[CoterieError], object]
    ) -> None:
        self._connection, self._clock, self._on_outage = connection, connection.clock, on_outage
        self.returns: set[asyncio.Task[None]] = set()
        # Each job with the time until which it may start.
        self._waiting: deque[tuple[int, AsyncJob]] = deque()
        self._ends_ms: deque[int] = deque(maxlen=most)
        self._timer: asyncio.TimerHandle | None = None
        self._refused_until_ms = 0
        # Whether jobs were returned since the last reserve was sent.
        self._is_overtaken = False

    def __len__(self) -> int:
        return len(self._waiting)

    def count_end(self, started_ms: int) -> None:
        """Note that an attempt that began at this time has succeeded."""
        if (now_ms := self._clock()) - started_ms < WINDOW_MS:
            self._ends_ms.append(now_ms)

    def wanted(self) -> int:
        """Return how many more jobs to reserve ahead."""
        ends, at_ms = self._ends_ms, self._clock()
        while ends and ends[0] < at_ms - WINDOW_MS:
            ends.popleft()
        return 0 if at_ms < self._refused_until_ms else max(0, len(ends) - len(self))

    def on_request(self) -> None:
        """Note that a reserve is sent."""
        self._is_overtaken = False

    def on_refusal(self) -> None:
        """Note that the cluster does not give jobs ahead."""
        self._refused_until_ms = self._clock() + REFUSED_MS

    def add(self, jobs: list[AsyncJob]) -> None:
        """Let jobs of the last reserve wait. If earlier ones were returned in the meantime, return these too."""
        until_ms = self._clock() + WAIT_MS
        self._waiting += [(until_ms, job) for job in jobs]
        if self._is_overtaken:
            self.return_all()
        elif self._timer is None:
            self._check()

    def take(self) -> AsyncJob | None:
        """Return the next job. None starts late, not even after a function has blocked the event loop."""
        self._return_if_late()
        return self._waiting.popleft()[1] if self._waiting else None

    def return_all(self) -> None:
        """Return all jobs that wait, so that none overtakes another."""
        waiting, self._waiting = self._waiting, deque()
        self.give_back([one for _, job in waiting if (one := unstarted(job))])

    def give_back(self, jobs: list[Reservation]) -> None:
        """Return jobs to their tubes, however long an outage lasts."""
        if jobs:
            self._ends_ms.clear()
            self._is_overtaken = True
        replacements = self._connection.replacements
        for tube in dict.fromkeys(job.tube for job in jobs):
            held = [{"job": job.job, "token": job.token} for job in jobs if job.tube == tube]
            for at in range(0, len(held), JOBS_PER_DELETE_MAX):
                sending = self._send(tube, held[at : at + JOBS_PER_DELETE_MAX], replacements)
                self.returns.add(task := self._connection.in_background(sending))
                task.add_done_callback(self.returns.discard)

    async def _send(self, tube: str, jobs: list[dict[str, int]], replacements: int) -> None:
        request = operations.return_jobs(tube, jobs=jobs)
        try:
            await self._connection.persist(request, replacements, on_error=self._on_outage)
        except (CoterieError, ClientClosed) as error:
            text = "%d jobs of %s have not started, and cannot be returned; they wait for their TTR: %s"
            LOG.warning(text, len(jobs), tube, error)

    def _return_if_late(self) -> None:
        if self._waiting and self._clock() >= self._waiting[0][0]:
            self.return_all()

    def _check(self) -> None:
        self._timer = None
        self._return_if_late()
        if self._waiting:
            left_s = max(1, self._waiting[0][0] - self._clock()) / 1_000
            self._timer = asyncio.get_running_loop().call_later(left_s, self._check)
