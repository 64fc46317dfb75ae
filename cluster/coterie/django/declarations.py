"""The schedules, group limits and rates in the settings, as declarations for the cluster."""

from __future__ import annotations

from typing import Any

from coterie.api.schema.durations import optional_ms
from coterie.client.functions.declarations import Declarations
from coterie.client.functions.limits import checked_limits
from coterie.client.sync.client import Client
from coterie.django.calls import Call, job_for
from coterie.django.options import Config, QueueOptions, ScheduleOptions


class BackendDeclarations(Declarations):
    """The declarations of a backend, whose settings have passed the checks. A limit has the name of its queue."""

    def __init__(self, config: Config, client: Client) -> None:
        schedules = {name: schedule_for(config, each) for name, each in config.schedules.items()}
        # The settings list all limits, so a deployment removes any other limit of a queue.
        limits = {}
        for queue in config.known_queues:
            each = config.per_queue.get(queue, QueueOptions())
            limits[queue] = checked_limits(
                each.rate, each.per, each.group_limit, failed_blocks_group=False
            )
        owner, command = config.tube(config.alias), "manage.py coterie_apply"
        super().__init__(client, owner, schedules, limits, command, config.options.prefix)


def scheduled_task(config: Config, schedule: ScheduleOptions) -> Any:
    """Return the task of a schedule, with its queue."""
    return config.tasks[schedule.task].using(queue_name=schedule.queue, backend=config.alias)


def schedule_for(config: Config, schedule: ScheduleOptions, task: Any = None) -> dict[str, Any]:
    """Return a schedule with the members of a `ScheduleSummary`. By default, its task is the one that it names.

    Raises:
        TypeError, ValueError: an argument is not a JSON value.
    """
    task = task or scheduled_task(config, schedule)
    body, settings = job_for(config, task, Call(schedule.task, schedule.args, schedule.kwargs))
    cron, zone = schedule.cron_and_zone()
    return {
        "every_ms": optional_ms(schedule.every),
        "cron": cron,
        "timezone": zone,
        "overlap": schedule.overlap,
        "jitter_ms": optional_ms(schedule.jitter),
        "job": {"tube": config.tube(task.queue_name), "body": body, **settings},
    }
