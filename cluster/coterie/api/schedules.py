"""Schedules: each one puts a job into a tube whenever it is due.

A *due time* is a time at which a schedule is due, such as 03:00 on Monday. The job that it puts then is a *run*.

Commands and outcomes have the numbers 210 to 219.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Annotated, ClassVar, Final, Literal, NamedTuple, TypeAlias, get_args

import msgspec
from msgspec import Meta

from coterie.api import limits
from coterie.api.failures import LastError
from coterie.api.jobs import (
    PUT_BODY_BYTES_MAX,
    GroupName,
    JobBody,
    JobId,
    JobLengthMs,
    JobName,
    JobState,
    Keep,
    PartCounts,
    Retry,
    RetrySettings,
    Ttr,
)
from coterie.api.schema.base import (
    Command,
    NotFound,
    Outcome,
    QueueFull,
    Refusal,
    Space,
    Value,
    Verb,
)
from coterie.api.schema.fields import (
    Count,
    Duration,
    LengthMs,
    Ms,
    Name,
    OptionalPayload,
    Owner,
    Priority,
    WallMs,
    WallTime,
)
from coterie.api.schema.operations import AFTER, LIMIT, PREFIX, Body, read, write
from coterie.api.schema.settings import ALL, KEEP, Named, Settings

# The ranges of the durations in a request.
EVERY_MS_MIN: Final = 1_000
CATCHUP_MS_MIN: Final = 1_000
JITTER_MS_MAX: Final = 24 * 3_600_000
YEAR_MS: Final = 366 * 24 * 3_600_000

CronText = Annotated[str, Meta(max_length=limits.CRON_TEXT_MAX)]

OverlapRule: TypeAlias = Literal["skip", "buffer", "allow"]
OVERLAP_RULES: Final[tuple[OverlapRule, ...]] = get_args(OverlapRule)
SKIP, BUFFER, ALLOW = range(3)
"""What happens if a schedule is due while a run is in progress. Indices of OVERLAP_RULES."""

CATCHUP_MS_LEAST: Final = 60_000
CATCHUP_MS_MOST: Final = 24 * 3_600_000

Overlap = Annotated[int, Meta(ge=SKIP, le=ALLOW)]


class Timing(Value, frozen=True):
    """When a schedule is due. Only nodes interpret the texts, not the state machine.

    Attributes:
        every_ms: 0 for cron.
        start_ms: first due time of an interval; 0: multiples of `every_ms` since 1970.
        cron: five fields, or six with seconds first; empty for an interval.
        timezone: the time zone of the cron expression, such as "Europe/Berlin".
        catchup_ms: a run that would start more than this late is missed; 0: see `default_window_ms`.
        jitter_ms: a run starts up to this long after its due time.
    """

    every_ms: LengthMs = 0
    start_ms: WallMs = 0
    cron: CronText = ""
    timezone: CronText = ""
    overlap: Overlap = SKIP
    catchup_ms: LengthMs = 0
    jitter_ms: LengthMs = 0

    @property
    def window_ms(self) -> int:
        """The catch-up window of all due times; 0 if each due time has its own."""
        return self.catchup_ms or (self.every_ms and default_window_ms(self.every_ms))


def default_window_ms(gap_ms: int) -> int:
    """Return the catch-up window of a due time from the time to the next one.

    After an outage, a nightly run is therefore caught up, but a run of every minute is not.
    """
    return min(max(gap_ms, CATCHUP_MS_LEAST), CATCHUP_MS_MOST)


class JobTemplate(Value, frozen=True):
    """The job that a schedule puts. A `body` or a `name` of null stands for the name of the schedule."""

    # Empty only in a command that keeps the tube.
    tube: Annotated[str, Meta(max_length=limits.NAME_BYTES_MAX)] = ""
    body: JobBody | None = None
    is_text: bool | None = False
    priority: Priority = 0
    ttr_ms: JobLengthMs = 60_000
    key: Name | None = None
    group: Name | None = None
    keep_ms: JobLengthMs | None = None
    name: Name | None = None
    retry: Retry | None = None


class SetSchedule(Command, frozen=True, tag=210):
    """Create a schedule, or change its settings."""

    adds: ClassVar[str] = "schedules"
    needs_space: ClassVar[Space] = Space.SNAPSHOT
    settings: ClassVar[Settings] = Settings(
        "paused",
        *(f"timing.{name}" for name in ("every_ms", "start_ms", "cron", "timezone", "overlap")),
        "timing.catchup_window=timing.catchup_ms",
        "timing.jitter_ms",
        "job.tube",
        "job.body=job.body,job.is_text",
        *(f"job.{name}" for name in ("priority", "ttr_ms", "key", "group", "keep_ms")),
        *(f"job.{name}" for name in ("name", "retry")),
        *(f"job.retry.{name}" for name in ("max_failures", "delay_ms", "delay_max_ms")),
    )

    name: Name
    timing: Timing = Timing()
    job: JobTemplate = JobTemplate()
    paused: bool = False
    named: Named = ALL

    @property
    def names_job(self) -> bool:
        """Whether it names a part of the job. Its principal is then the owner of the schedule and of its jobs."""
        return self.settings.names_part(self.named, "job")

    @property
    def only_pauses(self) -> bool:
        """Whether it pauses a schedule, and changes nothing else."""
        names_timing = self.settings.names_part(self.named, "timing")
        return self.paused and not (names_timing or self.names_job)

    def texts_inside(self) -> Iterable[str]:
        job = self.job
        return filter(None, (job.tube, job.key, job.group, job.name))

    def object_names(self) -> Sequence[str]:
        return (self.name,)


class DeleteSchedule(Command, frozen=True, tag=211):
    """Delete a schedule. The jobs that it has put stay in their tube."""

    verb: ClassVar[Verb] = "admin"

    name: Name


class RunSchedule(Command, frozen=True, tag=212):
    """Put the job of a schedule now, even if the schedule is paused. `overlap` applies.

    If its last job waits for a retry, that job becomes ready instead.
    """

    name: Name


class SetDueTime(Command, frozen=True, tag=213):
    """Set the next due time of a schedule, which a leader has computed.

    Attributes:
        revision: the revision of the DueTimeRequest; only the first answer to the latest request counts.
        due_at_ms: wall time; None: the schedule has ended.
        jitter_ms: how long after `due_at_ms` the run starts.
        missed: number of due times before this one that are too late to run.
        wall_ms: the leader's clock.
        catchup_ms: catch-up window of this due time, if the schedule has none.
    """

    name: Name
    revision: Count
    due_at_ms: WallMs | None
    jitter_ms: LengthMs = 0
    missed: Count = 0
    wall_ms: WallMs = 0
    catchup_ms: LengthMs = 0


class DueTimeRequest(NamedTuple):
    """A request to the leader for the first due time of a schedule after a wall time."""

    name: str
    revision: int
    timing: Timing
    after_ms: int
    principal: str = ""


# Request bodies that differ from their commands.

ZoneOrCron = Annotated[str, Meta(min_length=1, max_length=limits.CRON_TEXT_MAX)]


class ScheduleJob(Body, frozen=True):
    """The job that a schedule puts, with the options of a put. A new schedule requires `tube`.

    The default of `body` and of `name` is the name of the schedule. A run is skipped if its job is
    refused, because of its `key` or a limit.
    """

    tube: Name = KEEP
    body: OptionalPayload | None = KEEP
    priority: Priority | None = KEEP
    ttr: Ttr | None = KEEP
    key: Name | None = KEEP
    group: GroupName | None = KEEP
    keep: Keep | None = KEEP
    name: JobName | None = KEEP
    retry: RetrySettings | None = KEEP


class SetScheduleBody(Body, frozen=True):
    """Create a schedule, or change its settings. A new one requires `job`, and `every` or `cron`.

    With `every`, the schedule is due at each multiple of that interval, counted from `start` or from 1970. `cron` has five
    fields, or six with seconds first, and applies in `timezone`, by default UTC. `overlap`: if a run is
    still in progress, the next one is skipped (the default), waits for its end (at most one does), or runs
    at the same time. `jitter`: each run starts up to this long after its due time. The runs that a `paused` schedule
    leaves out are not caught up.

    A run that would start later than `catchup_window` after its due time, because of an outage, is missed.
    The default is the time to the next due time, at least a minute and at most a day.

    A setting that is left out stays as it is; null gives it its default. This also holds inside `job`.
    `every` replaces `cron` and `timezone`; `cron` replaces `every` and `start`.
    """

    every: Duration | None = KEEP
    start: WallTime | None = KEEP
    cron: ZoneOrCron | None = KEEP
    timezone: ZoneOrCron | None = KEEP
    overlap: OverlapRule | None = KEEP
    catchup_window: Duration | None = KEEP
    jitter: Duration | None = KEEP
    paused: bool | None = KEEP
    job: ScheduleJob = KEEP


class ScheduleSet(Outcome, frozen=True, tag=210):
    """The schedule was `created` or `changed`, or it is `unchanged` because it had these settings."""

    name: str
    result: Literal["created", "changed", "unchanged"]
    paused: bool


class ScheduleDeleted(Outcome, frozen=True, tag=211):
    """The schedule was deleted."""

    http_statuses: ClassVar[tuple[int, ...]] = (204,)

    name: str


class ScheduleRan(Outcome, frozen=True, tag=212):
    """The run was `started` as `job`, `buffered` until the current run ends, or `skipped`.

    `reason` of a skipped run: `overlap`, or the code with which its job was refused, such as `duplicate_key`.
    """

    name: str
    run: Literal["started", "buffered", "skipped"]
    job: JobId | None = None
    reason: str | None = None


class DueTimeSet(Outcome, frozen=True, tag=213):
    """The next due time of the schedule is known."""


class DueTimeOutdated(Refusal, frozen=True, tag=214):
    """The due time is outdated: the schedule was deleted or has requested another due time."""


class ScheduleNotFound(NotFound, frozen=True, tag=215):
    """No such schedule."""

    code: ClassVar[str] = "schedule_not_found"

    name: str

    def detail(self) -> str:
        return f'there is no schedule "{self.name}"'


ScheduleState: TypeAlias = Literal[
    "running", "ready", "retrying", "delayed", "failed", "paused", "scheduled", "over"
]


class RunView(msgspec.Struct, frozen=True):
    """A job of a schedule that is in progress. `due_at_ms` is its due time, in milliseconds since 1970.

    `reserved_for_ms` is null unless the job is reserved. `cancel_requested`: its worker is asked to stop.
    `parts`: the progress of its parts. A reserved job that has them waits for them, and has no worker.
    """

    newer: ClassVar[Mapping[str, int]] = {"cancel_requested": 1, "parts": 2}

    job: JobId
    state: JobState
    due_at_ms: Ms
    attempts: int
    failures: int
    reserved_for_ms: Ms | None
    cancel_requested: bool = False
    parts: PartCounts | None = None


class LastRun(Value, frozen=True):
    """An attempt at a job of a schedule that has ended, at `ended_at_ms` since 1970.

    `result`: `finished`, `failed`, or the event by which the worker lost the job, such as `released`.
    `worker`: the name of the worker, or the name or id of its session. A job that was removed while it waited
    is `cancelled`, with an empty `worker`.
    """

    result: str
    worker: str
    ended_at_ms: Ms
    duration_ms: Ms


class ScheduleSummary(msgspec.Struct, frozen=True, kw_only=True):
    """One schedule, with its settings and its `runs` that are in progress, oldest first.

    `state` is `running` while a worker has its job, and otherwise the state of that job. Without a job, it is
    `paused`; or `failed`, from the time when a job is given up or refused until the next due time; or `over` if there is no further due time.

    `next_due_at_ms` is the next due time, in milliseconds since 1970; null if there is none, or if it is not known yet.
    `next_run_at_ms` is that time plus the jitter. `buffered_due_at_ms` is the due time of a run that waits for the current run to end.

    The default `catchup_window_ms` of a cron expression is that of its next due time, or 0 without one. `fired`, `skipped` and
    `missed` count due times, and `failures` counts the failed attempts since the last success. `failing`: the
    schedule has a warning because of these, or because it is `failed`.
    """

    name: str
    state: ScheduleState
    every_ms: Ms | None
    start_ms: int | None
    cron: str | None
    timezone: str | None
    overlap: OverlapRule
    catchup_window_ms: Ms
    jitter_ms: Ms
    paused: bool
    job: JobTemplate
    next_due_at_ms: int | None
    next_run_at_ms: int | None
    buffered_due_at_ms: int | None
    runs: list[RunView]
    fired: int
    skipped: int
    missed: int
    failures: int
    failing: bool
    last_error: LastError | None
    last_run: LastRun | None
    principal: Owner = msgspec.UNSET


class ScheduleView(ScheduleSummary, frozen=True, kw_only=True):
    """One schedule, as in a list, and the `history` of its last attempts, newest first.

    A node keeps 20 attempts for each of the 1,000 schedules that ran last, in its memory. After a restart, it
    has those since its last snapshot, and at least the last one.
    """

    history: list[LastRun]


class SchedulePage(msgspec.Struct, frozen=True, omit_defaults=True):
    """Schedules by name; pass `next` as `after` to get the next page."""

    schedules: list[ScheduleSummary]
    next: str | None = None


OPERATIONS = (
    write(
        "PUT /v1/schedules/{name}",
        SetSchedule,
        ScheduleSet,
        ScheduleNotFound,
        QueueFull,
        body=SetScheduleBody,
        body_bytes_max=PUT_BODY_BYTES_MAX,
    ),
    write("DELETE /v1/schedules/{name}", DeleteSchedule, ScheduleDeleted, ScheduleNotFound),
    write("POST /v1/schedules/{name}/run", RunSchedule, ScheduleRan, ScheduleNotFound),
    read(
        "GET /v1/schedules/{name}",
        ScheduleView,
        ScheduleNotFound,
        summary="Show a schedule: its settings, when it is due next, and its last runs.",
    ),
    read(
        "GET /v1/schedules",
        SchedulePage,
        query=(PREFIX, AFTER, LIMIT),
        summary="List the schedules by name.",
    ),
)
