"""The order of the jobs of one priority: by the time for which they were put, then by id.

That time is wall time, because cluster time stands still without a leader, and would give equal dates different places.
But a wall clock can be set back, and new jobs would then overtake older ones. So the cluster adds up by how much that
has happened, and each job is ordered as if it were due later by the sum at its put. The sum never decreases, so jobs
with equal dates, and jobs without a delay, keep the order of their puts.

The sum applies to all later jobs alike. So even after a clock was a year ahead, they are in the right order among
themselves. The price: a job that was put before such a correction can come before one with an earlier date.
"""

from __future__ import annotations

from coterie.machine.kernel.core import Core
from coterie.machine.primitives.jobs.tubes import Job


class Order:
    """The corrections of the wall clock, for all tubes, because beanstalkd orders jobs across them.

    Attributes:
        seen_ms: the wall time at which the last job got its place.
        set_back_ms: the sum of the steps by which that time has decreased.
    """

    def __init__(self, core: Core) -> None:
        self._core = core
        self.seen_ms = 0
        self.set_back_ms = 0

    def shift_ms(self) -> int:
        """Return `Job.shift_ms` for a job that is put now."""
        wall_ms = self._core.wall_ms
        if wall_ms < self.seen_ms:
            self.set_back_ms += self.seen_ms - wall_ms
        self.seen_ms = wall_ms
        return self.set_back_ms

    def bring_forward(self, job: Job) -> None:
        """Give a job that a request starts before its time the place of a new one. It must be in no queue.

        Otherwise, a job for next month would wait behind all jobs that arrive until then.
        """
        if not job.counters.attempts:
            job.shift_ms = min(job.shift_ms, self._shift_to_now(job))

    def send_back(self, job: Job) -> None:
        """Give a job the place of a new one, unless its group is ordered. It must be in no queue."""
        if job.group is None or job.tube.settings.group_limit != 1:
            job.shift_ms = self._shift_to_now(job)

    def _shift_to_now(self, job: Job) -> int:
        return self.shift_ms() + self._core.wall_ms - job.due_at_ms
