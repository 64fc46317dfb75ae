"""A schedule in memory, and its record in a snapshot."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, Final

from msgspec.structs import replace

from coterie.api.failures import LastError
from coterie.api.schedules import DueTimeRequest, JobTemplate, LastRun, Timing
from coterie.machine.kernel.primitive import Layout, Record
from coterie.machine.kernel.sizes import error_bytes, text_bytes

KIND: Final = "schedule"

FAILING_FROM: Final = 3
"""Failed attempts in a row after which a schedule is reported."""


def template_bytes(job: JobTemplate) -> int:
    """Return the memory of the body and the texts of a job template."""
    return len(job.body or b"") + text_bytes(job.tube, job.key, job.group, job.name)


@dataclass(slots=True, eq=False)
class DueTime:
    """The next due time of a schedule: a timer in wall time.

    Attributes:
        run_at_ms: when its run starts: `due_at_ms` plus the jitter.
        deadline_ms: `run_at_ms` while the timer is set.
        catchup_ms: its catch-up window, if the schedule has none.
    """

    schedule: Schedule
    due_at_ms: int
    run_at_ms: int
    deadline_ms: int
    catchup_ms: int


@dataclass(slots=True, eq=False)
class Schedule:
    """One schedule: its settings and its progress.

    Attributes:
        principal: the principal that has set its job last. The jobs count for this principal.
        revision: unique number of the request for the next due time.
        after_ms: the next due time is after this wall time.
        seen_ms: wall time at which the next due time was requested or set.
        ran_ms: the last due time that was not missed.
        due_time: None while it is requested, while paused, and after the last one.
        is_over: there are no more due times.
        buffered_ms: the due time of a run that waits for the current run to end.
        fired, skipped, missed: numbers of due times with this result; a manual run counts too.
        missed_ms: the cluster time at which it last missed a due time; 0 if that is not known. A wall time could lie
            in the future after a wrong clock was corrected.
        is_blocked: its last due time put no job because of an earlier run, and it has put none since.
        failures: failed attempts since the last success, pause or change of the timing.
        has_failed: a job was given up or refused since the last due time, and none has succeeded afterwards.
        last_error: error of the last failed attempt, or the refusal of a job.
        last_run: the last attempt that has ended.
    """

    counts_as: ClassVar[str] = "schedules"

    name: str
    timing: Timing
    job: JobTemplate
    paused: bool
    principal: str = ""
    revision: int = 0
    after_ms: int = 0
    seen_ms: int = 0
    ran_ms: int = 0
    due_time: DueTime | None = None
    is_over: bool = False
    buffered_ms: int | None = None
    fired: int = 0
    skipped: int = 0
    missed: int = 0
    failures: int = 0
    has_failed: bool = False
    last_error: LastError | None = None
    last_run: LastRun | None = None
    missed_ms: int = 0
    is_blocked: bool = False

    @property
    def data_bytes(self) -> int:
        return text_bytes(self.name) + template_bytes(self.job)

    @property
    def error_bytes(self) -> int:
        """Memory of the texts of its last error."""
        return error_bytes(self.last_error)

    @property
    def next_job(self) -> JobTemplate:
        """The job that a run gets now, with the name of the schedule as the default of its body and name."""
        job = replace(self.job, name=self.job.name or self.name)
        return replace(job, body=self.name.encode(), is_text=True) if job.body is None else job

    @property
    def needs_due_time(self) -> bool:
        """Whether the next due time is requested from the leader."""
        return not self.paused and self.due_time is None and not self.is_over

    @property
    def request(self) -> DueTimeRequest:
        """The request for the next due time."""
        return DueTimeRequest(self.name, self.revision, self.timing, self.after_ms, self.principal)

    @property
    def is_failing(self) -> bool:
        """Whether it needs attention. An operator who pauses it has seen that."""
        return not self.paused and (self.has_failed or self.failures >= FAILING_FROM)


class ScheduleRecord(Record):
    """`due_time`: the `due_at_ms`, `run_at_ms` and `catchup_ms` of the next due time."""

    name: str
    timing: Timing
    job: JobTemplate
    paused: bool
    principal: str
    revision: int
    after_ms: int
    seen_ms: int
    ran_ms: int
    due_time: tuple[int, int, int] | None
    is_over: bool
    buffered_ms: int | None
    fired: int
    skipped: int
    missed: int
    failures: int
    has_failed: bool
    last_error: LastError | None
    last_run: LastRun | None
    missed_ms: int
    is_blocked: bool


LAYOUT: Final = Layout(ScheduleRecord, Schedule)
