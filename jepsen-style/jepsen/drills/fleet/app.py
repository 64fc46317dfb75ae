"""The app of the fleet, for `coterie worker`."""

from __future__ import annotations

import coterie
from jepsen.drills.fleet import jobs

app = coterie.App("app", max_failures=25)


@app.job(max_run_time=jobs.TIME_LIMIT_S)
def work(label: str, kind: str, seconds: float) -> None:
    """Run a job that a producer has put."""
    job = app.current_job()
    assert job is not None
    jobs.work(label, kind, seconds, job.attempt)


@app.job(every="10s")
def poll() -> None:
    """Run a short job on an interval."""
    _run_scheduled(seconds=1)


@app.job(cron="* * * * *")
def report() -> None:
    """Run a job that lasts longer than the grace time of a deployment."""
    _run_scheduled(seconds=30)


def _run_scheduled(seconds: float) -> None:
    job = app.current_job()
    assert job is not None
    jobs.work(f"{job.name}@{job.due_at.timestamp():.0f}", "plain", seconds, job.attempt)
