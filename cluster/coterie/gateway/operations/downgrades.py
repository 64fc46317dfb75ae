"""Commands that are downgraded, instead of refused, until an upgrade is finished."""

from __future__ import annotations

from msgspec.structs import replace

from coterie.api.batch import Batch
from coterie.api.jobs import BuryJob, DeleteJob, ReleaseJob
from coterie.api.schema.base import Command
from coterie.api.tasks import NewTask, PutTasks
from coterie.node.schedules import default_catchup_ms


def downgraded(command: Command) -> Command:
    """Return the command that release 0.2.0 would submit; for most, the same one.

    At level 1, a job must still end or fail, although its result or traceback cannot be stored.
    """
    # `isinstance` is slow for Structs, and this runs for each write at level 1.
    if type(command) is DeleteJob:
        return DeleteJob(command.job, command.token)
    if type(command) is ReleaseJob or type(command) is BuryJob:
        return replace(command, traceback=None)
    if type(command) is PutTasks:
        return replace(command, tasks=tuple(map(_with_one_window, command.tasks)))
    if type(command) is Batch:
        return replace(command, commands=tuple(map(downgraded, command.commands)))
    return command


def _with_one_window(task: NewTask) -> NewTask:
    if (schedule := task.schedule) is None or schedule.catchup_ms:
        return task
    return task._replace(schedule=schedule._replace(catchup_ms=default_catchup_ms(schedule)))
