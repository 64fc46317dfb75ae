"""Complete the tasks of a put with the settings that they keep; see `api/schema/settings.py`."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from msgspec import Struct
from msgspec.structs import replace

from coterie.api.schema.base import InvalidSetting
from coterie.api.schema.settings import ALL
from coterie.api.tasks import (
    TASK_SETTINGS,
    JobTemplate,
    NewTask,
    PutTasks,
    Schedule,
    conflict_in,
)
from coterie.machine.kernel.accounts import OBJECT_BYTES, own_bytes
from coterie.machine.kernel.sizes import text_bytes
from coterie.machine.primitives.tasks.pools import Task, TaskPool, settings_bytes
from coterie.shares import ROOT


class TaskSettings(Struct, frozen=True, gc=False):
    """The values of `TASK_SETTINGS`."""

    data: bytes | None
    is_text: bool | None
    schedule: Schedule | None
    max_failures: int
    job: JobTemplate | None


def settings_after(new: NewTask, job: JobTemplate | None, task: Task | None) -> TaskSettings:
    """Return the settings that a task has after a put."""
    after = TaskSettings(new.data, new.is_text, new.schedule, new.max_failures, job)
    if task is None or new.named == ALL:
        return after
    schedule = None if task.timing is None else task.timing.schedule
    before = TaskSettings(task.data, task.is_text, schedule, task.max_failures, task.job)
    after = TASK_SETTINGS.merge(after, new.named, before)
    if after.schedule and after.schedule.cron and not after.schedule.timezone:
        return replace(after, schedule=replace(after.schedule, timezone="UTC"))
    return after


def takes_over(new: NewTask, task: Task) -> bool:
    """Return whether a put makes its principal the owner: it names the data or the job, or adds a schedule.

    No other change enlarges a task, so only its owner can.
    """
    if new.schedule is not None and task.timing is None:
        return True
    return not (TASK_SETTINGS.keeps(new.named, "data") and TASK_SETTINGS.keeps(new.named, "job"))


def is_same(new: NewTask, job: JobTemplate | None, task: Task) -> bool:
    """Return whether a put repeats all settings of a task, as most do. This is faster than a merge."""
    return (
        new.schedule == (task.timing and task.timing.schedule)
        and job == task.job
        and (new.data, new.is_text, new.max_failures)
        == (task.data, task.is_text, task.max_failures)
    )


def steps_to_put(command: PutTasks, pool: TaskPool | None) -> Iterator[int]:
    """Yield the most steps that each task of a put takes; see `kernel/budget.py`."""
    jobs = dict(command.jobs or ())
    for new in command.tasks:
        task = None if pool is None else pool.tasks.get(new.id)
        if task is None:
            yield 20 if new.schedule else 10
        elif is_same(new, jobs.get(new.id), task) and not new.paused:
            yield 8 + 4 * len(task.runs)
        else:
            # A slot that waits for its jitter may run now.
            yield 20 + 4 * len(task.runs) + (0 if task.timing is None else 20)


def growth(command: PutTasks, pool: TaskPool | None, principal: str) -> int:
    """Return the bytes that the tasks of a put would add to the account of its principal."""
    return sum(size for size in _changes(command, pool, principal) if size > 0)


def saving(command: PutTasks, pool: TaskPool | None, principal: str) -> int:
    """Return the bytes that a put would free at least, by tasks that shrink or are removed."""
    total = -sum(size for size in _changes(command, pool, principal) if size < 0)
    if command.replace and pool is not None:
        named = {new.id: new for new in command.tasks}
        # Examine tasks in proportion to the request, so that a small request cannot take long.
        enough = sum(2 + len(new.data or b"") // OBJECT_BYTES["tasks"] for new in command.tasks)
        # By id: the order of `pool.tasks` differs on a node that has loaded a snapshot.
        removed = (pool.tasks[id] for id in pool.ids if id not in named)
        for old in islice(removed, enough):
            total += own_bytes(principal, old, *old.runs[:1])
    return total


def _changes(command: PutTasks, pool: TaskPool | None, principal: str) -> Iterator[int]:
    """Yield by how many bytes each named task would change the account of a principal."""
    jobs, named = dict(command.jobs or ()), {new.id: new for new in command.tasks}
    for new in named.values():
        task, given = None if pool is None else pool.tasks.get(new.id), jobs.get(new.id)
        if task is not None and task.principal == principal and is_same(new, given, task):
            continue
        after = settings_after(new, given, task)
        size = settings_bytes(after.data, after.job, is_scheduled=after.schedule is not None)
        if task is None:
            runs = 0 if after.schedule else 1
            size += OBJECT_BYTES["tasks"] + runs * OBJECT_BYTES["runs"] + text_bytes(new.id)
        else:
            size -= settings_bytes(task.data, task.job, is_scheduled=task.timing is not None)
            if after.schedule is None and not task.runs:
                size += OBJECT_BYTES["runs"]
            if task.principal != principal and takes_over(new, task):
                runs = len(task.runs)
                size += OBJECT_BYTES["tasks"] + runs * OBJECT_BYTES["runs"] + task.data_bytes
        yield size if task is None or task.principal == principal else max(0, size)


def merged(command: PutTasks, pool: TaskPool | None, principal: str) -> PutTasks | InvalidSetting:
    """Return a command that names all settings of its tasks."""
    tasks, jobs = list(command.tasks), dict(command.jobs or ())
    for at, new in enumerate(tasks):
        task, given = None if pool is None else pool.tasks.get(new.id), jobs.get(new.id)
        is_complete = new.named == ALL and (given is None or given.tube)
        if is_complete or not (task or given or new.schedule):
            continue
        if task is not None and is_same(new, given, task):
            continue
        after = settings_after(new, given, task)
        schedule, job = after.schedule, after.job
        if conflict := conflict_in(schedule, job):
            return replace(conflict, field=f"tasks[{at}].{conflict.field}")
        # The node that checked the rights for the tube may not have known this job yet.
        if (
            task is not None
            and principal not in {task.principal, ROOT, ""}
            and job
            and takes_over(new, task)
            and not (given and given.tube == job.tube)
        ):
            return InvalidSetting(f"tasks[{at}].job", "job_of_other_principal")
        tasks[at] = replace(
            new,
            data=after.data,
            is_text=after.is_text,
            schedule=schedule,
            max_failures=after.max_failures,
        )
        if job is not None:
            jobs[new.id] = job
    return replace(command, tasks=tuple(tasks), jobs=tuple(jobs.items()))
