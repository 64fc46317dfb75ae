"""The intake of a worker: decide when to reserve jobs, and when each of them starts.

A job occupies one of `concurrency` *slots* until its handler has returned. So its delete and the next reserve can be in
the same log entry. Until the cluster has confirmed that delete, a crash would repeat the job. A worker therefore has a
limit for the jobs that have started and are unconfirmed: twice its slots.

A worker of short jobs also reserves some ahead (`prefetch.py`). While the cluster has all the jobs that it asks for, it
has a *backlog*. Its deletes then wait for each other (`rpc/outcomes.py`), and the limit is four times such a batch.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence, Sized
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from typing import NamedTuple

from coterie.api.limits import JOBS_AHEAD_MAX, JOBS_PER_RESERVE_MAX
from coterie.client.jobs import RELEASE_TIMEOUT_MS, AsyncJob
from coterie.client.reserving import Ahead, late_jobs, reserve
from coterie.client.rpc import operations
from coterie.client.rpc.connection import Connection
from coterie.client.rpc.outcomes import OutcomeSender
from coterie.client.rpc.requests import ApiRequest
from coterie.client.rpc.responses import Reserved, TubeView
from coterie.client.workers.prefetch import Prefetch
from coterie.client.workers.setup import Setup
from coterie.client.workers.supervisor import Phase, Supervisor
from coterie.errors import BadRequest, CoterieError, UpgradeNotFinished

# How long one request of a worker waits for jobs. The next one may go to another node.
RESERVE_WAIT_MS = 10_000
PAUSE_MS = 500
# How long a busy worker waits for the jobs that it has just started, before it reserves more.
SHORT_JOB_S = 0.001
# How long a burst waits while the cluster works on the end of a large step.
STEP_PAUSE_S = 0.01
# With a backlog, this many deletes are sent together, or one for each slot if that is more.
BATCH_MIN = 16
BATCHES_UNCONFIRMED_MAX = 4


class Host(NamedTuple):
    """The worker, as its intake sees it.

    Attributes:
        undecided: the attempts whose errors wait for a stop. They occupy no slot.
        start: starts the attempt at a job. The worker calls `Intake.on_ended` at its end.
    """

    connection: Connection
    supervisor: Supervisor
    outcomes: OutcomeSender
    undecided: Sized
    start: Callable[[AsyncJob], None]
    log_outage: Callable[[CoterieError], None]
    log_recovery: Callable[[], None]


class Intake:
    """Reserves and starts the jobs of one `run` of a worker."""

    def __init__(self, host: Host, tubes: tuple[str, ...], concurrency: int, setup: Setup) -> None:
        self._host, self._tubes, self._concurrency, self._setup = host, tubes, concurrency, setup
        most = 0 if setup.is_burst or host.connection.is_virtual else setup.prefetch
        self._prefetch = Prefetch(host.connection, most, host.log_outage)
        # The attempts in progress, before and after their handlers have succeeded. The first have the times of their starts.
        self._handling: dict[AsyncJob, int] = {}
        self._deleting: set[AsyncJob] = set()
        # Those that are not the first of their job. Such a job may kill this process.
        self._repeated: set[AsyncJob] = set()
        self._jobs_left = setup.max_jobs
        # What the last reserve has asked for ahead, and whether it has got all of that.
        self._ahead: Ahead | None = None
        self._has_backlog = self._has_sent_batch = False
        self._changed = asyncio.Event()
        self._awaiting_late = asyncio.Lock()
        self._will_start = False
        # An attempt must not inherit the context variables of the one that has freed its slot.
        self._context = copy_context()
        # As in an attempt, because these variables decide whether a thread renews a job beside a blocked loop.
        self._renewing = setup.new_context()

    async def run(self) -> None:
        """Reserve jobs whenever there is room, until this is cancelled. Then return those that have not started."""
        try:
            await self._take_jobs()
        finally:
            self._has_backlog = False
            self._host.outcomes.flush()
            self._prefetch.return_all()
            if self._ahead is not None:
                self._host.supervisor.start_task(self._await_last_returns())

    # Changes of the room.

    def set_concurrency(self, concurrency: int) -> None:
        """Change the number of slots; it can be 0."""
        if concurrency != self._concurrency:
            self._concurrency = concurrency
            self.wake()

    def on_succeeded(self, job: AsyncJob) -> None:
        """Free the slot of a job whose delete follows now."""
        self._deleting.add(job)
        self._prefetch.count_end(self._handling.pop(job))
        # The next job of a group waits for this delete.
        if self._has_backlog and job.group is None and not self._repeated:
            self._host.outcomes.gather(self._batch, self._send_batch)
        else:
            self._host.outcomes.flush()
        self.wake()

    def on_confirmed(self, job: AsyncJob) -> None:
        """Note that the delete of a job has ended."""
        self._deleting.discard(job)

    def on_ended(self, job: AsyncJob) -> None:
        """Note that an attempt has ended."""
        self._handling.pop(job, None)
        self._repeated.discard(job)
        self.wake()

    def wake(self) -> None:
        """Use any new room, in the next iteration of the event loop."""
        if self._prefetch and not self._will_start:
            self._will_start = True
            self._host.supervisor.loop.call_soon(self._start_waiting, context=self._context)
        self._changed.set()

    def _send_batch(self) -> None:
        """Send the deletes that wait. Unless a reserve is in progress, the next one shares their log entry."""
        self._host.outcomes.flush()
        self._has_sent_batch = True
        self._changed.set()

    @property
    def _batch(self) -> int:
        return max(BATCH_MIN, self._concurrency)

    def _free_slots(self) -> int:
        slots, handling = self._concurrency, len(self._handling) - len(self._host.undecided)
        is_batching = self._has_backlog or self._prefetch
        most = BATCHES_UNCONFIRMED_MAX * self._batch if is_batching else 2 * slots
        return min(slots, most - len(self._deleting)) - handling

    def _room(self) -> int:
        """Return how many jobs may start now."""
        if self._host.supervisor.phase is not Phase.RUNNING:
            return 0
        return max(0, min(self._free_slots(), self._jobs_left))

    async def _until_changed(self) -> None:
        self._changed.clear()
        await self._changed.wait()

    # Starting.

    def _start(self, job: AsyncJob) -> None:
        self._jobs_left -= 1
        self._handling[job] = self._host.connection.clock()
        if job.attempt > 1:
            self._repeated.add(job)
        self._host.start(job)

    def _start_waiting(self) -> None:
        self._will_start = False
        for _ in range(self._room()):
            if (job := self._prefetch.take()) is None:
                return
            self._start(job)

    async def _start_late(
        self, limit: int, ahead: Ahead | None, request: ApiRequest[Reserved]
    ) -> None:
        """Start the jobs of a reserve that had no response, when the outage is over.

        They count for the rate of their tube. After a release, they might wait for a whole period.
        """
        async with self._awaiting_late:
            room = lambda: min(limit, self._room())  # noqa: E731
            for job in await late_jobs(self._host.connection, request, room, ahead):
                self._renewing.run(job.keep)
                self._start(job)

    # Reserving.

    async def _take_jobs(self) -> None:
        setup, host = self._setup, self._host
        preparations = [*setup.preparations]
        while host.supervisor.phase is Phase.RUNNING:
            try:
                if preparations:
                    await host.supervisor.threads.call(preparations[0])
                    del preparations[0]
                elif self._jobs_left <= 0:
                    host.supervisor.drain()
                else:
                    await self._reserve_or_wait()
            except CoterieError as error:
                if host.connection.is_refused_for_good(error):
                    raise
                if setup.is_burst:
                    # With a wrong endpoint, a script would hang.
                    host.connection.raise_if_never_reached(error)
                host.log_outage(error)
                await asyncio.sleep(PAUSE_MS / 1_000)
                # So an outage leaves at most one request with an unknown outcome.
                await self._await_returns()

    async def _reserve_or_wait(self) -> None:
        self._start_waiting()
        if self._prefetch.returns:
            await self._await_returns()
            return
        limit = min(self._room(), JOBS_PER_RESERVE_MAX)
        ahead = min(self._wanted_ahead(), JOBS_PER_RESERVE_MAX - limit)
        # Without a backlog, a request only for jobs ahead would most often be an empty log entry.
        tops_up = self._has_backlog and (self._has_sent_batch or not self._prefetch)
        if not limit and not (ahead and tops_up):
            self._has_sent_batch = False
            await self._until_changed()
        elif self._setup.is_burst:
            await self._reserve_or_drain(limit)
        else:
            try:
                await self._reserve(limit, RESERVE_WAIT_MS if limit else 0, ahead)
            except (BadRequest, UpgradeNotFinished):
                if not ahead:
                    raise
                self._prefetch.on_refusal()

    def _wanted_ahead(self) -> int:
        is_near_end = self._jobs_left <= self._concurrency + 2 * JOBS_AHEAD_MAX
        return 0 if is_near_end or self._repeated else self._prefetch.wanted()

    async def _reserve(self, limit: int, wait_ms: int, more: int = 0) -> bool:
        """Wait for jobs, and start up to `limit` of them; return whether there were any."""
        prefetch = self._prefetch
        prefetch.on_request()
        ahead = self._ahead = Ahead(more, prefetch.give_back) if more else None
        if self._host.outcomes.flush():
            # So the deletes are in the same message.
            await asyncio.sleep(0)
        jobs: list[AsyncJob] = []
        try:
            jobs = await reserve(
                self._host.connection,
                self._tubes,
                wait=wait_ms / 1_000,
                limit=limit,
                ahead=ahead,
                undo=partial(self._start_late, limit, ahead),
            )
        finally:
            self._has_backlog = more > 0 and len(jobs) == limit + more
            self._has_sent_batch = False
        self._host.log_recovery()
        for job in jobs:
            # A coroutine may block the event loop before this job starts.
            self._renewing.run(job.keep)
        for job in jobs[:limit]:
            self._start(job)
        prefetch.add(jobs[limit:])
        if len(jobs) == limit > 0 and (free := self._free_slots()) > 0:
            # Other handlers returned during the request. Wait briefly for the new ones too, so that one request
            # can reserve for all. Otherwise, the two groups would take turns, each with its own requests.
            with suppress(TimeoutError):
                async with asyncio.timeout(SHORT_JOB_S):
                    while self._free_slots() < free + limit:
                        await self._until_changed()
        return bool(jobs)

    async def _reserve_or_drain(self, limit: int) -> None:
        """Start the jobs that are ready. If there are none, and none will follow, end the run."""
        if await self._reserve(limit, 0):
            return
        if self._host.supervisor.attempts:
            # They may put further jobs, or hold up their groups.
            with suppress(TimeoutError):
                async with asyncio.timeout(PAUSE_MS / 1_000):
                    await self._until_changed()
            return
        send = self._host.connection.send
        views = [await send(operations.get_tube(each)) for each in self._tubes]
        if throttled_ms := _throttled_ms(views):
            await asyncio.sleep(min(throttled_ms, PAUSE_MS) / 1_000)
        elif any(view.starting_parts for view in views):
            await asyncio.sleep(STEP_PAUSE_S)
        # Again, because an attempt or the wait for a rate may have ended since the first request.
        elif not await self._reserve(limit, 0):
            self._host.supervisor.drain()

    async def _await_returns(self) -> None:
        """Wait until the jobs of a reserve without a response are found, and each return is confirmed."""
        async with self._awaiting_late:
            pass
        while self._prefetch.returns:
            await asyncio.wait(self._prefetch.returns)

    async def _await_last_returns(self) -> None:
        """Do the same at a stop, because the process may exit as soon as `run` has returned."""
        with suppress(TimeoutError):
            async with asyncio.timeout(RELEASE_TIMEOUT_MS / 1_000):
                await self._await_returns()


def _throttled_ms(tubes: Sequence[TubeView]) -> int:
    """Return how long ready jobs still wait for the rate of their tube; 0 if none do."""
    waits_ms = [each.throttled_for_ms for each in tubes if each.ready and not each.paused]
    return min(filter(None, waits_ms), default=0)
