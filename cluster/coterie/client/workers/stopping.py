"""The wait of a stopped worker for its jobs.

An interrupted job starts again from its beginning, and repeats what it has done. So by default, there is no time limit
for the functions. The wait for the cluster has one, because an outage can be of any length.
"""

from __future__ import annotations

import os

from coterie.api.schema.durations import Length, ms_of
from coterie.client.rpc.connection import LOG
from coterie.client.rpc.log_lines import first_few
from coterie.client.workers.job_lines import time_of
from coterie.client.workers.reloading import is_reloaded
from coterie.client.workers.supervisor import Phase, Supervisor

# Kubernetes kills a container 30 s after SIGTERM.
GRACE = "25s"

CHECK_S = 1.0
FIRST_LINE_S = 3.0
NEXT_LINE_S = 60.0


def default_grace() -> Length | None:
    """Return the time that jobs have after a signal; None for no limit."""
    return GRACE if os.environ.get("KUBERNETES_SERVICE_HOST") or is_reloaded() else None


class StopMonitor:
    """Logs the jobs for which a stopped worker waits, and ends its wait `GRACE` after the last function."""

    def __init__(self, supervisor: Supervisor, name: str):
        self._supervisor, self._name = supervisor, name
        self._worked_at_s = supervisor.loop.time()
        self._line_at_s = self._worked_at_s + FIRST_LINE_S

    def start(self) -> None:
        """Check the worker regularly, until its functions are interrupted or it has ended."""
        self._supervisor.loop.call_later(CHECK_S, self._check)

    def _check(self) -> None:
        supervisor, now_s = self._supervisor, self._supervisor.loop.time()
        if supervisor.phase >= Phase.INTERRUPTING:
            return
        if calls := [each for each in supervisor.calls if each.is_working]:
            self._worked_at_s = now_s
            if now_s >= self._line_at_s:
                self._line_at_s = now_s + NEXT_LINE_S
                calls.sort(key=lambda each: -each.duration_ms)
                jobs = [f"{each.held}, which has run for {time_of(each)}" for each in calls]
                text = "%s: waiting for %s; a second signal interrupts the jobs"
                LOG.warning(text, self._name, first_few(jobs, 10))
        elif now_s - self._worked_at_s >= ms_of(GRACE) / 1_000:
            supervisor.drain(0)
        self.start()
