"""Tasks over HTTP: requests that differ from their commands, and reads."""

from __future__ import annotations

import re
from typing import Final, cast

from msgspec.structs import replace

from coterie.api.limits import TASK_DATA_BYTES_MAX
from coterie.api.schema import durations
from coterie.api.schema.base import Refusal
from coterie.api.schema.settings import ALL, KEEP, if_named
from coterie.api.tasks import (
    OPERATIONS,
    OVERLAP_RULES,
    TASK_SETTINGS,
    FinishTasks,
    FinishTasksBody,
    JobTemplate,
    NewTask,
    PauseTask,
    PoolNotFound,
    PoolPage,
    PoolView,
    PutTasks,
    PutTasksBody,
    ReleaseTasks,
    ReleaseTasksBody,
    Schedule,
    TaskHistory,
    TaskSchedule,
    TaskToPut,
    TaskView,
    Work,
    conflict_in,
)
from coterie.gateway.operations.derived import command_maker, routes
from coterie.gateway.operations.paging import page, requested
from coterie.gateway.operations.parsing import (
    ParsedRequest,
    bad_request,
    check_name,
    check_session,
    length_ms,
    wall_ms,
)
from coterie.gateway.operations.payloads import to_optional_bytes
from coterie.gateway.operations.route import ReadContext
from coterie.gateway.operations.views import name_in
from coterie.gateway.replies import Problem
from coterie.gateway.replies.base import encode_json
from coterie.gateway.replies.derived import problem_of
from coterie.gateway.routes.jobs import job_options
from coterie.node import schedules

EVERY_MS_MIN: Final = 1_000
CATCHUP_MS_MIN: Final = 1_000
JITTER_MS_MAX: Final = 24 * 3_600_000
YEAR_MS: Final = 366 * 24 * 3_600_000

CRON_LENGTH_MAX: Final = 4 * 1024
"""Of all different cron expressions in one request, because a node parses them in one step."""

DATA_JSON_BYTES_MAX: Final = 2 * TASK_DATA_BYTES_MAX + 2
"""Of the data of a task as a JSON string, because a worker gets all its tasks in one response. Only
control characters need more."""


def put(request: ParsedRequest) -> PutTasks:
    """Return the command that puts tasks."""
    body: PutTasksBody = request.body
    if body.tasks is KEEP and body.replace:
        raise bad_request("tasks", "is missing, and required with replace; [] removes all tasks")
    ids: set[str] = set()
    tasks, jobs = [], []
    given = (task.schedule for task in body.tasks or () if task.schedule)
    check_cron_length({one if isinstance(one, str) else one.cron or "" for one in given}, "tasks")
    for index, task in enumerate(body.tasks or ()):
        field = f"tasks[{index}]"
        if task.id in ids:
            raise bad_request(f"{field}.id", f'"{task.id[:80]}" is given twice')
        ids.add(task.id)
        new, job = _new_task(task, field, keeps=not body.replace)
        tasks.append(new)
        if job is not None:
            jobs.append((task.id, job))
    return PutTasks(
        name_in(request, "pool"),
        tuple(tasks),
        body.replace,
        if_named(body.cap, 0),
        if_named(body.give_back, False),
        tuple(jobs) or None,
    )


def check_cron_length(crons: set[str], field: str) -> None:
    """Refuse a request whose cron expressions together have more than `CRON_LENGTH_MAX` characters."""
    if sum(map(len, crons)) > CRON_LENGTH_MAX:
        raise bad_request(
            field,
            f"have more than {CRON_LENGTH_MAX:,} characters of cron; divide them into several requests, "
            "without `replace`: each part would remove the others",
        )


def _new_task(task: TaskToPut, field: str, *, keeps: bool) -> tuple[NewTask, JobTemplate | None]:
    """Return a task and its job. Unless it `keeps` the settings that are left out, they get defaults."""
    is_short = isinstance(task.schedule, str)
    if isinstance(task.schedule, str | TaskSchedule):
        task = replace(task, schedule=_with_implied(task.schedule))
    task, named = TASK_SETTINGS.split(task)
    data, is_text = to_optional_bytes(task.data, f"{field}.data", TASK_DATA_BYTES_MAX)
    if is_text and (size := len(encode_json(task.data))) > DATA_JSON_BYTES_MAX:
        raise Problem(
            "too_large",
            f"{field}.data has {size} bytes as JSON; at most {DATA_JSON_BYTES_MAX}; send it as bytes",
        )
    schedule = paused = job = None
    if isinstance(task.schedule, TaskSchedule):
        try:
            schedule = _schedule(task.schedule, f"{field}.schedule")
        except Problem as problem:
            if not is_short:
                raise
            # The client did not send the part that the problem names.
            raise bad_request(f"{field}.schedule", problem.detail.partition(": ")[2]) from None
        paused = if_named(task.schedule.paused, False)
    if task.job is not None:
        tube = check_name(task.job.tube, f"{field}.job.tube") if task.job.tube else ""
        job = JobTemplate(tube, **job_options(task.job, f"{field}.job."))
    # With kept settings, the state machine checks this.
    if not keeps and (conflict := conflict_in(schedule, job)):
        raise bad_request(f"{field}.{conflict.field}", conflict.explanation())
    id = check_name(task.id, f"{field}.id")
    named = named if keeps else ALL
    return NewTask(id, data, is_text, schedule, paused, task.max_failures or 0, named), job


def work(request: ParsedRequest) -> Work:
    """Return the command."""
    for index, id in enumerate(request.body.only or ()):
        check_name(id, f"only[{index}]")
    return cast(Work, _work_of(request))


_work_of = command_maker(Work, "/v1/pools/{pool}/work")


def finish(request: ParsedRequest) -> FinishTasks:
    """Return the command that finishes tasks."""
    body: FinishTasksBody = request.body
    return FinishTasks(check_session(body.session), name_in(request, "pool"), _held(body))


def release(request: ParsedRequest) -> ReleaseTasks:
    """Return the command that releases tasks."""
    body: ReleaseTasksBody = request.body
    if body.final and body.error is None:
        raise bad_request("final", "requires an error: only a failed attempt can be the last one")
    return ReleaseTasks(
        session=check_session(body.session),
        pool=name_in(request, "pool"),
        tasks=_held(body),
        delay_ms=length_ms(body.delay, "delay", 0, YEAR_MS),
        error=None if body.error is None else body.error.failure(),
        final=body.final,
    )


def pause(request: ParsedRequest) -> PauseTask:
    """Return the command that pauses a schedule."""
    return PauseTask(name_in(request, "pool"), name_in(request, "task"), True)


def resume(request: ParsedRequest) -> PauseTask:
    """Return the command that resumes a schedule."""
    return PauseTask(name_in(request, "pool"), name_in(request, "task"), False)


def _held(body: FinishTasksBody) -> tuple[tuple[str, int | None], ...]:
    return tuple(
        (check_name(task.id, f"tasks[{index}].id"), task.token)
        for index, task in enumerate(body.tasks)
    )


def _with_implied(body: TaskSchedule | str) -> TaskSchedule:
    """Return a schedule as an object, with null for the settings that its `every` or `cron` replaces."""
    if isinstance(body, str):
        every = body.removeprefix("@every ")
        is_interval = re.fullmatch(durations.PATTERN, every) is not None
        body = TaskSchedule(every=every) if is_interval else TaskSchedule(cron=body)
    names = ["cron", "timezone"] if body.every else ["every", "start"] if body.cron else []
    if body.cron and "TZ=" in body.cron:
        names.append("timezone")
    return replace(body, **{name: None for name in names if getattr(body, name) is KEEP})


def _schedule(body: TaskSchedule, field: str) -> Schedule:
    """Check each setting by itself; `conflict_in` checks their combination."""

    def ms(name: str, least_ms: int, most_ms: int) -> int:
        value = getattr(body, name)
        return 0 if value is None else length_ms(value, f"{field}.{name}", least_ms, most_ms)

    cron = timezone = ""
    if body.cron or body.timezone:
        try:
            parsed = schedules.parse_cron(body.cron or "@daily", body.timezone)
        except ValueError as error:
            part, _, detail = str(error).partition(": ")
            raise bad_request(f"{field}.{part}", detail) from None
        cron, timezone = parsed.cron if body.cron else "", parsed.timezone
    return Schedule(
        every_ms=ms("every", EVERY_MS_MIN, YEAR_MS),
        start_ms=0 if body.start is None else wall_ms(body.start, f"{field}.start"),
        cron=cron,
        timezone=timezone,
        overlap=OVERLAP_RULES.index(body.overlap or "skip"),
        catchup_ms=ms("catchup_window", CATCHUP_MS_MIN, YEAR_MS),
        jitter_ms=ms("jitter", 0, JITTER_MS_MAX),
    )


def show(context: ReadContext, request: ParsedRequest) -> PoolView:
    """Return one pool with a page of its tasks."""
    name, tasks = name_in(request, "pool"), context.machine.tasks
    pool = tasks.view(name, context.now_ms)
    if pool is None:
        raise problem_of(PoolNotFound(name))
    views = tasks.tasks_of(name, context.now_ms, request.query["after"])
    found, following = page(
        ((task.id, task) for task in views),
        request.query["limit"],
        lambda task: 1 + len(task.runs),
    )
    return replace(pool, tasks=found, next=following)


def show_all(context: ReadContext, request: ParsedRequest) -> PoolPage:
    """Return a page of pools."""
    tasks, query = context.machine.tasks, request.query
    pools = ((name, tasks.summary(name)) for name in requested(tasks.names, query))
    return PoolPage(*page(pools, query["limit"]))


def show_task(context: ReadContext, request: ParsedRequest) -> TaskView:
    """Return one task."""
    tasks = context.machine.tasks
    found = tasks.task_view(name_in(request, "pool"), name_in(request, "task"), context.now_ms)
    if isinstance(found, Refusal):
        raise problem_of(found)
    return found


def show_history(context: ReadContext, request: ParsedRequest) -> TaskHistory:
    """Return the last runs of a task."""
    task = show_task(context, request)
    kept = context.machine.core.tallies.runs.get((name_in(request, "pool"), task.id))
    return TaskHistory(kept or ([] if task.last_run is None else [task.last_run]))


ROUTES = routes(
    "tasks",
    OPERATIONS,
    views={
        "GET /v1/pools/{pool}/tasks/{task}": show_task,
        "GET /v1/pools/{pool}/tasks/{task}/history": show_history,
        "GET /v1/pools/{pool}": show,
        "GET /v1/pools": show_all,
    },
    makers={
        "PUT /v1/pools/{pool}/tasks": put,
        "POST /v1/pools/{pool}/work": work,
        "POST /v1/pools/{pool}/finish": finish,
        "POST /v1/pools/{pool}/release": release,
        "POST /v1/pools/{pool}/tasks/{task}/pause": pause,
        "POST /v1/pools/{pool}/tasks/{task}/resume": resume,
    },
)
