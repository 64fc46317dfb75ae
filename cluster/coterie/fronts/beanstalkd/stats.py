"""beanstalkd's statistics, in the original order."""

from __future__ import annotations

import os
import resource
from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

from coterie.api.jobs import JobState, JobView, TubeView
from coterie.fronts.beanstalkd.replies import quoted
from coterie.fronts.beanstalkd.tubes import DEFAULT, TubesInUse
from coterie.machine.machine import Machine

NATIVE_STATES: Final[Mapping[str, tuple[JobState, ...]]] = {
    "ready": ("ready",),
    "delayed": ("delayed", "retrying"),
    "reserved": ("reserved",),
    "buried": ("failed",),
}
"""The states of a job for each state of beanstalkd."""

# As in the original, without `reserve-job` and `kick-job`.
_OPS: Final = (
    "put",
    "peek",
    "peek-ready",
    "peek-delayed",
    "peek-buried",
    "reserve",
    "reserve-with-timeout",
    "delete",
    "release",
    "use",
    "watch",
    "ignore",
    "bury",
    "kick",
    "touch",
    "stats",
    "stats-job",
    "stats-tube",
    "list-tubes",
    "list-tube-used",
    "list-tubes-watched",
    "pause-tube",
)
_BINLOG_BYTES: Final = 10_485_760
"""The original's default, which it reports even without a binlog."""


@dataclass(slots=True, kw_only=True)
class BeanstalkdStats:
    """The figures of this node.

    Attributes:
        ops: number of requests by command.
        producers, workers: current connections that have put a job, or reserved one.
        total_connections: the number of connections since the start.
        is_draining: this node refuses puts.
        name: 16 random hex digits, different after each start.
        started_s: time of a monotonic clock.
    """

    version: str
    job_bytes_max: int
    name: str
    started_s: float
    ops: Counter[str] = field(default_factory=Counter)
    connections: int = 0
    producers: int = 0
    workers: int = 0
    total_connections: int = 0
    is_draining: bool = False

    def server(self, machine: Machine, now_s: float) -> Iterator[tuple[str, object]]:
        """Yield the figures of `stats`."""
        totals = machine.jobs.views.totals()
        yield "current-jobs-urgent", totals.urgent
        yield "current-jobs-ready", totals.ready
        yield "current-jobs-reserved", totals.reserved
        yield "current-jobs-delayed", totals.delayed + totals.retrying
        yield "current-jobs-buried", totals.failed
        for op in _OPS:
            yield f"cmd-{op}", self.ops[op]
        yield "job-timeouts", totals.timeouts
        yield "total-jobs", totals.put
        yield "max-job-size", self.job_bytes_max
        yield "current-tubes", totals.tubes
        yield "current-connections", self.connections
        yield "current-producers", self.producers
        yield "current-workers", self.workers
        yield "current-waiting", totals.waiting
        yield "total-connections", self.total_connections
        yield "pid", os.getpid()
        yield "version", quoted(self.version)
        used, system = resource.getrusage(resource.RUSAGE_SELF), os.uname()
        yield "rusage-utime", f"{used.ru_utime:.6f}"
        yield "rusage-stime", f"{used.ru_stime:.6f}"
        yield "uptime", int(now_s - self.started_s)
        yield "binlog-oldest-index", 0
        yield "binlog-current-index", 0
        yield "binlog-records-migrated", 0
        yield "binlog-records-written", 0
        yield "binlog-max-size", _BINLOG_BYTES
        yield "draining", "true" if self.is_draining else "false"
        yield "id", self.name
        yield "hostname", quoted(system.nodename)
        yield "os", quoted(system.version)
        yield "platform", quoted(system.machine)


def of_job(job: JobView) -> Iterator[tuple[str, object]]:
    """Yield the figures of `stats-job`; times are rounded down to seconds."""
    yield "id", job.job
    yield "tube", quoted(job.tube)
    yield "state", next(name for name, states in NATIVE_STATES.items() if job.state in states)
    yield "pri", max(0, job.priority)
    yield "age", job.age_ms // 1000
    yield "delay", job.delay_ms // 1000
    yield "ttr", job.ttr_ms // 1000
    yield "time-left", _whole_s_left(job.time_left_ms)
    yield "file", 0
    yield "reserves", job.attempts
    yield "timeouts", job.timeouts
    yield "releases", job.releases
    yield "buries", job.buries
    yield "kicks", job.manual_retries


def of_tube(tube: TubeView, in_use: TubesInUse) -> Iterator[tuple[str, object]]:
    """Yield the figures of `stats-tube`."""
    yield "name", quoted(tube.tube)
    yield "current-jobs-urgent", tube.urgent
    yield "current-jobs-ready", tube.ready
    yield "current-jobs-reserved", tube.reserved
    yield "current-jobs-delayed", tube.delayed + tube.retrying
    yield "current-jobs-buried", tube.failed
    yield "total-jobs", tube.total_jobs
    yield "current-using", in_use.using[tube.tube]
    yield "current-watching", in_use.watching[tube.tube]
    yield "current-waiting", tube.waiting
    yield "cmd-delete", tube.deletes
    yield "cmd-pause-tube", tube.pauses
    yield "pause", tube.paused_for_ms // 1000
    yield "pause-time-left", _whole_s_left(tube.resumes_in_ms)


def _whole_s_left(left_ms: int) -> int:
    """Round down; the original counts nanoseconds, so that a full second is never left."""
    return max(0, left_ms - 1) // 1000


def tube_names(machine: Machine, in_use: TubesInUse) -> list[str]:
    """Return all tubes: `default`, then the others in the order of their creation."""
    tubes = sorted(machine.jobs.store.tubes.values(), key=lambda tube: tube.number)
    names = (DEFAULT, *(tube.name for tube in tubes), *in_use.names())
    return list(dict.fromkeys(names))


def find_tube(machine: Machine, in_use: TubesInUse, name: str, now_ms: int) -> TubeView | None:
    """Return a tube; an empty one if it only exists because clients of this node use it."""
    tube = machine.jobs.views.tube(name, now_ms)
    if tube is None and in_use.contains(name):
        tube = TubeView(name)
    return tube
