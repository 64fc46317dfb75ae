"""Tasks: pools of work that sessions share, each task for one worker at a time.

Commands and outcomes have the numbers 120 to 149.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Annotated, Any, ClassVar, Final, Literal, NamedTuple, TypeAlias, get_args

import msgspec
from msgspec import Meta
from msgspec.structs import replace

from coterie.api import limits
from coterie.api.failures import AttemptError, Failure, LastError
from coterie.api.jobs import (
    GroupName,
    JobLengthMs,
    JobName,
    Keep,
    Retry,
    RetryRule,
    Ttr,
)
from coterie.api.revocations import Revoke, Revoked
from coterie.api.schema.base import (
    DATA_DISK_SHARE,
    Command,
    GrantId,
    InvalidSetting,
    NotFound,
    Outcome,
    QueueFull,
    Refusal,
    TooMuchWork,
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
    SessionId,
    Token,
    WaitMs,
    WallMs,
    WallTime,
    length_of,
)
from coterie.api.schema.operations import (
    AFTER,
    BODY_BYTES_LIMIT,
    LIMIT,
    PREFIX,
    Body,
    Nothing,
    read,
    revoke,
    write,
)
from coterie.api.schema.settings import ALL, KEEP, Named, Settings
from coterie.api.sessions import RevokedHolds

TaskData = Annotated[bytes, Meta(max_length=limits.TASK_DATA_BYTES_MAX)]
CronText = Annotated[str, Meta(max_length=limits.CRON_TEXT_MAX)]
TaskTokens = Annotated[
    tuple[tuple[Name, Count | None], ...], Meta(max_length=limits.TASKS_PER_WORKER_MAX)
]
"""Ids of tasks with the tokens of their grants; with None, any session may hold the task."""

OverlapRule: TypeAlias = Literal["skip", "buffer", "allow"]
OVERLAP_RULES: Final[tuple[OverlapRule, ...]] = get_args(OverlapRule)
SKIP, BUFFER, ALLOW = range(3)
"""What happens if a run is due while another one of the task is in progress. Indices of OVERLAP_RULES."""

CATCHUP_MS_LEAST: Final = 60_000
CATCHUP_MS_MOST: Final = 24 * 3_600_000

Overlap = Annotated[int, Meta(ge=SKIP, le=ALLOW)]


class Schedule(Value, frozen=True):
    """When a task runs. Only nodes interpret the texts, not the state machine.

    Attributes:
        every_ms: 0 for cron.
        start_ms: first slot of an interval; 0: multiples of `every_ms` since 1970.
        cron: five fields, or six with seconds first; empty for an interval.
        timezone: the time zone of the cron expression, such as "Europe/Berlin".
        catchup_ms: a slot that is later than this is missed; 0: see `default_window_ms`.
        jitter_ms: a slot is due up to this much later.
    """

    every_ms: LengthMs
    start_ms: WallMs
    cron: CronText
    timezone: CronText
    overlap: Overlap
    catchup_ms: LengthMs
    jitter_ms: LengthMs

    @property
    def window_ms(self) -> int:
        """The catch-up window of all slots; 0 if each slot has its own."""
        return self.catchup_ms or (self.every_ms and default_window_ms(self.every_ms))


def default_window_ms(gap_ms: int) -> int:
    """Return the catch-up window of a slot from the time to the next one.

    After an outage, a nightly run is therefore caught up, but a run of every minute is not.
    """
    return min(max(gap_ms, CATCHUP_MS_LEAST), CATCHUP_MS_MOST)


TASK_SETTINGS: Final = Settings(
    "data=data,is_text",
    "max_failures",
    "schedule",
    *(f"schedule.{name}" for name in ("every_ms", "start_ms", "cron", "timezone", "overlap")),
    "schedule.catchup_window=schedule.catchup_ms",
    "schedule.jitter_ms",
    "job",
    *(f"job.{name}" for name in ("priority", "ttr_ms", "key", "group", "keep_ms")),
    *(f"job.{name}" for name in ("tube", "name", "retry")),
)


class NewTask(Value, frozen=True):
    """A task to add or update.

    Attributes:
        is_text: the data is text; None: it is JSON.
        paused: whether the schedule is paused; None: as before.
        max_failures: failed attempts after which a run is given up; 0: no limit.
    """

    id: Name
    data: TaskData | None = None
    is_text: bool | None = True
    schedule: Schedule | None = None
    paused: bool | None = None
    max_failures: Count = 0
    named: Named = ALL


NewTasks = Annotated[tuple[NewTask, ...], Meta(max_length=limits.TASKS_PER_COMMAND_MAX)]


class JobTemplate(Value, frozen=True):
    """The job that each slot of a schedule puts. Its body is the data of the task, or else its id."""

    # Empty only in a command that keeps the tube.
    tube: Annotated[str, Meta(max_length=limits.NAME_BYTES_MAX)]
    priority: Priority = 0
    ttr_ms: JobLengthMs = 60_000
    key: Name | None = None
    group: Name | None = None
    keep_ms: JobLengthMs | None = None
    name: Name | None = None
    retry: Retry | None = None


def conflict_in(schedule: Schedule | None, job: JobTemplate | None) -> InvalidSetting | None:
    """Return the refusal of a field of a task that does not fit the others."""
    if schedule is None:
        return None if job is None else InvalidSetting("job", "needs_schedule")
    if bool(schedule.every_ms) == bool(schedule.cron):
        return InvalidSetting("schedule", "every_or_cron")
    if schedule.every_ms and schedule.timezone:
        return InvalidSetting("schedule.timezone", "needs_cron")
    if schedule.cron and schedule.start_ms:
        return InvalidSetting("schedule.start", "needs_every")
    if job and not job.tube:
        return InvalidSetting("job.tube", "new_job")
    return None


TaskJobs = Annotated[
    tuple[tuple[Name, JobTemplate], ...], Meta(max_length=limits.TASKS_PER_COMMAND_MAX)
]


class PutTasks(Command, frozen=True, tag=120):
    """Put tasks into a pool: add new ones, update existing ones.

    Attributes:
        replace: remove all other tasks of the pool.
        cap: maximum number of tasks per session; 0: its share; None: as before.
        give_back: take tasks away from sessions that are over their share; None: as before.
        jobs: job templates, by the id of a task with a schedule: each of its runs is such a job.
    """

    adds: ClassVar[str] = "tasks"
    disk_share_max: ClassVar[float] = DATA_DISK_SHARE

    pool: Name
    tasks: NewTasks
    replace: bool = False
    cap: Count | None = None
    give_back: bool | None = None
    jobs: TaskJobs | None = None

    def texts_inside(self) -> Iterable[str]:
        for _, job in self.jobs or ():
            yield from filter(None, (job.tube, job.key, job.group, job.name))

    def object_names(self) -> Sequence[str]:
        return (self.pool,)


class RemoveTask(Command, frozen=True, tag=121):
    """Remove a task from its pool; its worker loses it and is notified."""

    verb: ClassVar[Verb] = "admin"

    pool: Name
    task: Name


class RemovePool(Command, frozen=True, tag=122):
    """Delete a pool with all its tasks."""

    verb: ClassVar[Verb] = "admin"

    pool: Name


class Work(Command, frozen=True, tag=123):
    """Get the session's share of a pool's tasks, old and new. Also renews the session.

    The first request makes the session a worker of the pool. If it holds nothing and nothing is free,
    it waits at most `wait`.

    Other workers get the tasks in `given_back` when this worker has released them, or its session has
    ended.
    """

    renews: ClassVar[bool] = True
    internal: ClassVar[tuple[str, ...]] = ("stops_at_once",)

    session: SessionId
    pool: Name
    limit: (
        Annotated[
            int,
            Meta(ge=0, le=2**62, description="maximum number of tasks held; 0: get no new ones"),
        ]
        | None
    ) = None
    wait_ms: WaitMs = 0
    only: (
        Annotated[
            tuple[Name, ...],
            Meta(
                max_length=limits.TASKS_PER_ONLY_MAX,
                description="ids of the tasks that this worker can do; default: all",
            ),
        ]
        | None
    ) = None
    revoked: RevokedHolds | None = None
    # For clients of go-session-lock, which cannot release: a task that is taken from them is free at once.
    stops_at_once: bool = False


class FinishTasks(Command, frozen=True, tag=124):
    """Report finished tasks; each is accepted if its `token` is still valid.

    `session` is None, with tokens of None, if it does not matter who holds the tasks.
    """

    is_urgent: ClassVar[bool] = True
    frees_many: ClassVar[bool] = True

    session: SessionId | None
    pool: Name
    tasks: TaskTokens


class ReleaseTasks(Command, frozen=True, tag=125):
    """Return unfinished or failed tasks; they go to the end of the queue.

    Attributes:
        delay_ms: time until another worker can get the tasks.
        error: the attempt failed; None: it does not count.
        final: give the tasks up, as after `max_failures`.
    """

    is_urgent: ClassVar[bool] = True
    frees_many: ClassVar[bool] = True

    session: SessionId
    pool: Name
    tasks: TaskTokens
    delay_ms: LengthMs = 0
    error: Failure | None = None
    final: bool = False


class LeavePool(Command, frozen=True, tag=126):
    """Stop working in a pool, and release the session's tasks."""

    is_urgent: ClassVar[bool] = True
    frees_many: ClassVar[bool] = True

    session: SessionId
    pool: Name


class PauseTask(Command, frozen=True, tag=127):
    """Pause the schedule of a task; the runs of that time are not caught up."""

    verb: ClassVar[Verb] = "admin"

    pool: Name
    task: Name
    paused: bool


class RunTask(Command, frozen=True, tag=128):
    """Run a scheduled task now, or retry a failed one."""

    pool: Name
    task: Name


class SetSlot(Command, frozen=True, tag=129):
    """Set the next slot of a task, which a leader has computed.

    Attributes:
        revision: the revision of the SlotRequest; only the first answer to the latest request counts.
        slot_ms: wall time; None: the schedule has ended.
        jitter_ms: how much later than `slot_ms` the task is due.
        missed: number of slots before this one that are too late to run.
        wall_ms: the leader's clock.
        catchup_ms: catch-up window of this slot, if the schedule has none.
    """

    pool: Name
    task: Name
    revision: Count
    slot_ms: WallMs | None
    jitter_ms: LengthMs = 0
    missed: Count = 0
    wall_ms: WallMs = 0
    catchup_ms: LengthMs = 0


class SlotRequest(NamedTuple):
    """A request to the leader for the first slot of a task after a wall time."""

    pool: str
    task: str
    revision: int
    schedule: Schedule
    after_ms: int
    principal: str = ""


# Request bodies that differ from their commands.

ScheduleText = Annotated[
    str,
    Meta(
        min_length=1,
        max_length=limits.CRON_TEXT_MAX,
        description=(
            '"30s" or "@every 30s" for an interval, else a cron expression in UTC: "0 6 * * MON", '
            '"@daily"'
        ),
    ),
]
ZoneOrCron = Annotated[str, Meta(min_length=1, max_length=limits.CRON_TEXT_MAX)]


class TaskSchedule(Body, frozen=True):
    """When a task runs: at an interval (`every`), or by `cron` in a `timezone`.

    The slots of an interval are multiples since 1970, or counted from `start`. Cron has five fields, or
    six with seconds first, and may start with `CRON_TZ=Europe/Berlin`. `overlap`: if a run is still in progress, the next one is skipped (the default), waits
    for its end (at most one does), or runs at the same time. `jitter`: each run starts up to this much
    later.

    A run that would start later than `catchup_window` after its slot, because of an outage, is missed.
    The default is the time to the next slot, at least a minute and at most a day.
    """

    every: Duration | None = KEEP
    start: WallTime | None = KEEP
    cron: ZoneOrCron | None = KEEP
    timezone: ZoneOrCron | None = KEEP
    overlap: OverlapRule | None = KEEP
    catchup_window: Duration | None = KEEP
    jitter: Duration | None = KEEP
    paused: bool | None = KEEP


class TaskJob(Body, frozen=True):
    """Each slot puts one job into `tube`. The run lasts until this job is done, given up or deleted.

    The body of the job is the `data` of the task, or else its id. By default, its `name` is that id, and
    its `retry.max_failures` is `max_failures` of the task, or else that of the tube. A slot is skipped if
    its job is refused, because of its `key` or a limit. A task that has no job yet requires `tube`.
    """

    tube: Name = KEEP
    priority: Priority | None = KEEP
    ttr: Ttr | None = KEEP
    key: Name | None = KEEP
    group: GroupName | None = KEEP
    keep: Keep | None = KEEP
    name: JobName | None = KEEP
    retry: RetryRule | None = KEEP


class TaskToPut(Body, frozen=True):
    """A task to add or update. Without a `schedule`, it runs once.

    A schedule can also be a text: an interval or a cron expression. After `max_failures` failed
    attempts, the task is given up until it is run manually, put again, or its next slot is due; 0: no
    limit.

    A setting that is left out stays as it is; null gives it its default. This also holds
    inside `schedule` and `job`. `every` replaces `cron` and `timezone`; `cron` replaces `every` and `start`.
    """

    id: Name
    data: OptionalPayload | None = KEEP
    schedule: TaskSchedule | ScheduleText | None = KEEP
    max_failures: Annotated[int, Meta(ge=0, le=2**31)] | None = KEEP
    job: TaskJob | None = KEEP


class PutTasksBody(Body, frozen=True):
    """Add or update tasks.

    `cap` and `give_back` are settings of the pool.
    A setting that is left out stays as it is; null gives it its default.
    """

    tasks: Annotated[list[TaskToPut], Meta(max_length=limits.TASKS_PER_COMMAND_MAX)] = KEEP
    replace: Annotated[
        bool,
        Meta(description="remove all other tasks of the pool, and all other settings of these"),
    ] = False
    cap: (
        Annotated[
            int,
            Meta(
                ge=0, le=2**31, description="maximum number of tasks per session; 0: only its share"
            ),
        ]
        | None
    ) = KEEP
    give_back: (
        Annotated[bool, Meta(description="take tasks away from sessions that are over their share")]
        | None
    ) = KEEP


class HeldTask(Body, frozen=True):
    """A task and the token of its grant."""

    id: Name
    token: Token


class FinishTasksBody(Body, frozen=True):
    """Tasks that the session holds, each with its token."""

    session: SessionId
    tasks: Annotated[list[HeldTask], Meta(max_length=limits.TASKS_PER_WORKER_MAX)]


class ReleaseTasksBody(FinishTasksBody, frozen=True):
    """Tasks that the session holds and does not finish.

    The attempt counts as failed only if there is an `error`.
    """

    delay: Annotated[Any, length_of("time until other workers can get the tasks; default: 0s")] = (
        "0s"
    )
    error: AttemptError | None = None
    final: Annotated[
        bool, Meta(description="give the tasks up, as after too many failed attempts")
    ] = False


class RevokeTasks(Revoke, frozen=True, tag=184):
    """Take tasks of a pool away from their workers, without two workers at a time.

    The holder is asked to stop. The grant ends with its release, or at the current deadline of its session. The
    response comes when the grant has ended, or after `wait`.
    """

    kind: ClassVar[str] = "task"

    task: Annotated[Name, Meta(description="only this task")] | None = None

    @property
    def part(self) -> str | None:
        return self.task


class TasksPut(Outcome, frozen=True, tag=120):
    """The number of tasks by what changed; `total` is the number of tasks in the pool now."""

    pool: str
    added: int
    updated: int
    unchanged: int
    removed: int
    total: int


class TaskRemoved(Outcome, frozen=True, tag=121):
    """The task was removed; the sessions in `holders` have lost it."""

    internal: ClassVar[tuple[str, ...]] = ("pool", "task")
    removed: ClassVar[bool] = True

    pool: str
    task: str
    holders: tuple[str, ...]


class PoolRemoved(Outcome, frozen=True, tag=122):
    """The pool was deleted with this number of tasks."""

    internal: ClassVar[tuple[str, ...]] = ("pool",)
    removed: ClassVar[bool] = True

    pool: str
    tasks: int


class AssignedTask(Value, frozen=True):
    """A task that the session holds.

    `slot_ms`: time for which the run was scheduled, in milliseconds since 1970. `attempt` counts from
    1. `failures`: number of failed attempts before.
    """

    id: str
    data: bytes | None
    is_text: bool | None
    token: Token
    slot_ms: int | None
    attempt: int = 1
    failures: int = 0


class TaskToken(Value, frozen=True):
    """A task and the token under which it was held."""

    id: str
    token: Token


class Worked(Outcome, frozen=True, tag=123):
    """All tasks that the session holds in the pool, in order of grant.

    `share`: its fair share. The session must stop the tasks in `given_back`: they were removed, or
    are for other workers.
    """

    pool: str
    session: str
    share: int
    tasks: tuple[AssignedTask, ...]
    given_back: tuple[TaskToken, ...]

    def without_payloads(self) -> Worked:
        return replace(self, tasks=(), given_back=())  # A repeat is executed again.

    def granted(self) -> tuple[GrantId, ...]:
        return tuple(GrantId("task", self.pool, task.token) for task in self.tasks)


class RefusedTask(Value, frozen=True):
    """A task that was refused. `current_token` is that of its newest grant, or null."""

    id: str
    code: str
    current_token: Token | None


class TasksFinished(Outcome, frozen=True, tag=124):
    """The ids of the finished tasks, and the refused ones."""

    internal: ClassVar[tuple[str, ...]] = ("pool",)

    pool: str
    finished: tuple[str, ...]
    refused: tuple[RefusedTask, ...]

    @property
    def changed_nothing(self) -> bool:
        return not self.finished


class TasksReleased(Outcome, frozen=True, tag=125):
    """The ids of the released tasks, and the refused ones."""

    internal: ClassVar[tuple[str, ...]] = ("pool",)

    pool: str
    released: tuple[str, ...]
    refused: tuple[RefusedTask, ...]

    @property
    def changed_nothing(self) -> bool:
        return not self.released


class PoolLeft(Outcome, frozen=True, tag=126):
    """The session no longer works in the pool; `freed` tasks were released."""

    internal: ClassVar[tuple[str, ...]] = ("pool",)
    left: ClassVar[bool] = True

    pool: str
    freed: int


class TaskPaused(Outcome, frozen=True, tag=127):
    """Whether the schedule is paused."""

    internal: ClassVar[tuple[str, ...]] = ("pool", "task")

    pool: str
    task: str
    paused: bool


RunResult: TypeAlias = Literal["started", "buffered", "skipped"]


class TaskRan(Outcome, frozen=True, tag=128):
    """The run was started, buffered until the current one ends, or skipped."""

    internal: ClassVar[tuple[str, ...]] = ("pool", "task")

    pool: str
    task: str
    run: RunResult


class SlotSet(Outcome, frozen=True, tag=129):
    """The next slot of the task is known."""


class SlotVoid(Refusal, frozen=True, tag=130):
    """The slot is outdated: the task was removed or has requested another slot."""


class PoolNotFound(NotFound, frozen=True, tag=131):
    """No such pool."""

    code: ClassVar[str] = "pool_not_found"

    pool: str

    def detail(self) -> str:
        return f'there is no pool "{self.pool}"; create it by putting a task'


class TaskNotFound(NotFound, frozen=True, tag=132):
    """No such task."""

    code: ClassVar[str] = "task_not_found"

    pool: str
    task: str

    def detail(self) -> str:
        return f'there is no task "{self.task}" in pool "{self.pool}"; it may be finished'


class TaskNotScheduled(Refusal, frozen=True, tag=133):
    """The task has no schedule."""

    code: ClassVar[str] = "task_not_scheduled"

    pool: str
    task: str

    def detail(self) -> str:
        return (
            f'task "{self.task}" of pool "{self.pool}" has no schedule: it runs until it is finished; '
            "put it with a schedule first"
        )


RunState: TypeAlias = Literal["free", "held", "delayed", "failed", "blocked"]
FREE: Final = "free"
HELD: Final = "held"
DELAYED: Final = "delayed"
FAILED: Final = "failed"
BLOCKED: Final = "blocked"

TaskState: TypeAlias = Literal[
    "held", "free", "delayed", "blocked", "failed", "scheduled", "paused", "over"
]


class RunView(msgspec.Struct, frozen=True):
    """One run of a task, scheduled for `slot_ms`.

    A `delayed` run is offered again after `delayed_for_ms`, a `failed` one is not. `blocked`: the
    schedule is paused, or a worker has not yet stopped a removed task with the same id. `attempts`
    counts the grants, `failures` those that failed. `job`: the run is this job, and has no token.
    """

    state: RunState
    slot_ms: int | None
    holder: str | None
    token: Token | None
    held_for_ms: Ms | None
    delayed_for_ms: Ms | None
    attempts: int
    failures: int
    job: int | None = None


class ScheduleView(msgspec.Struct, frozen=True):
    """A schedule, with durations in milliseconds.

    The default `catchup_window_ms` of a cron expression is that of its next slot, or 0 without one.
    """

    every_ms: Ms | None
    start_ms: int | None
    cron: str | None
    timezone: str | None
    overlap: OverlapRule
    catchup_window_ms: Ms
    jitter_ms: Ms
    paused: bool


class LastRun(Value, frozen=True):
    """An attempt of a scheduled task that has ended, at `ended_at_ms` since 1970.

    `result`: `finished`, `failed`, or the event by which the worker lost it, such as `released`.
    `worker`: the name or id of the session.
    """

    result: str
    worker: str
    ended_at_ms: Ms
    duration_ms: Ms


class TaskView(msgspec.Struct, frozen=True):
    """One task with its runs, oldest first.

    `holder`, `token` and `held_for_ms` are those of the oldest run that is held, `attempts` and
    `failures` those of the oldest run. `next_slot_ms`, in milliseconds since 1970, is null if there is
    no next slot, or if it is not known yet; `next_due_ms` includes the jitter. `buffered_slot_ms` waits
    for the current run to end. `fired`, `skipped` and `missed` count slots. `worker_count`: sessions in
    the pool that can do the task. `job`: each run is such a job.
    """

    id: str
    state: TaskState
    data: bytes | None
    is_text: bool | None
    holder: str | None
    token: Token | None
    held_for_ms: Ms | None
    runs: list[RunView]
    schedule: ScheduleView | None
    next_slot_ms: int | None
    next_due_ms: int | None
    buffered_slot_ms: int | None
    fired: int
    skipped: int
    missed: int
    attempts: int
    failures: int
    max_failures: int
    last_error: LastError | None
    worker_count: int
    last_run: LastRun | None
    job: JobTemplate | None
    principal: Owner = msgspec.UNSET


class TaskHistory(msgspec.Struct, frozen=True):
    """The last attempts of a scheduled task, newest first.

    A node keeps 20 for each of the 1,000 tasks that ran last, in its memory. After a restart, it has those
    since its last snapshot, and at least the last one.
    """

    runs: list[LastRun]


class PoolSession(msgspec.Struct, frozen=True):
    """A session that works in the pool: the number of tasks that it holds, and its fair share."""

    session: str
    held: int
    share: int
    joined_for_ms: Ms
    waiting: bool


class PoolCounts(msgspec.Struct, frozen=True, kw_only=True):
    """Members that `PoolSummary` and `PoolView` have in common."""

    pool: str
    cap: int | None
    give_back: bool
    task_count: int
    run_count: int
    free_count: int
    delayed_count: int
    failed_count: int
    share: int
    principal: Owner = msgspec.UNSET


class PoolSummary(PoolCounts, frozen=True, kw_only=True):
    """One pool.

    Of its `run_count` runs, `free_count` can be assigned now and `delayed_count` later; `failed_count`
    were given up. Runs that are jobs in progress count in their tube instead. `share` is that of a worker that can do all tasks.
    """

    session_count: int


class PoolView(PoolCounts, frozen=True, kw_only=True, omit_defaults=True):
    """One pool with its sessions, in order of joining, and a page of its tasks, by id.

    `failing`: the ids of the first 20 schedules, of all pages, whose last three attempts have failed.
    """

    sessions: list[PoolSession]
    tasks: list[TaskView]
    failing: list[str]
    next: str | None = None


class PoolPage(msgspec.Struct, frozen=True, omit_defaults=True):
    """Pools by name; pass `next` as `after` to get the next page."""

    pools: list[PoolSummary]
    next: str | None = None


_SCHEDULED = (PoolNotFound, TaskNotFound, TaskNotScheduled)
OPERATIONS = (
    write(
        "PUT /v1/pools/{pool}/tasks",
        PutTasks,
        TasksPut,
        QueueFull,
        TooMuchWork,
        body=PutTasksBody,
        body_bytes_max=BODY_BYTES_LIMIT,
    ),
    write(
        "DELETE /v1/pools/{pool}/tasks/{task}", RemoveTask, TaskRemoved, PoolNotFound, TaskNotFound
    ),
    write("DELETE /v1/pools/{pool}", RemovePool, PoolRemoved, PoolNotFound),
    write("POST /v1/pools/{pool}/work", Work, Worked, PoolNotFound, QueueFull, Revoked),
    write(
        "POST /v1/pools/{pool}/finish",
        FinishTasks,
        TasksFinished,
        PoolNotFound,
        body=FinishTasksBody,
        body_bytes_max=BODY_BYTES_LIMIT,
    ),
    write(
        "POST /v1/pools/{pool}/release",
        ReleaseTasks,
        TasksReleased,
        PoolNotFound,
        body=ReleaseTasksBody,
        body_bytes_max=BODY_BYTES_LIMIT,
    ),
    revoke("POST /v1/pools/{name}/revoke", RevokeTasks),
    write("POST /v1/pools/{pool}/leave", LeavePool, PoolLeft, PoolNotFound),
    write(
        "POST /v1/pools/{pool}/tasks/{task}/pause",
        PauseTask,
        TaskPaused,
        *_SCHEDULED,
        body=Nothing,
    ),
    write(
        "POST /v1/pools/{pool}/tasks/{task}/resume",
        PauseTask,
        TaskPaused,
        *_SCHEDULED,
        body=Nothing,
        summary="Resume the schedule of a task, with the next slot.",
    ),
    write("POST /v1/pools/{pool}/tasks/{task}/run", RunTask, TaskRan, *_SCHEDULED),
    read(
        "GET /v1/pools/{pool}/tasks/{task}",
        TaskView,
        PoolNotFound,
        TaskNotFound,
        summary="Show a task: its workers, and when it is due next.",
    ),
    read(
        "GET /v1/pools/{pool}/tasks/{task}/history",
        TaskHistory,
        PoolNotFound,
        TaskNotFound,
        summary="List the last runs of a scheduled task that this node has, newest first.",
    ),
    read(
        "GET /v1/pools/{pool}",
        PoolView,
        PoolNotFound,
        query=(AFTER, LIMIT),
        summary="Show a pool: its workers with their shares, and a page of its tasks.",
    ),
    read(
        "GET /v1/pools",
        PoolPage,
        query=(PREFIX, AFTER, LIMIT),
        summary="List the pools by name.",
    ),
)
