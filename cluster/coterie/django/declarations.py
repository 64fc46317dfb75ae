"""The schedules, group limits and rates in the settings, as declarations for the cluster."""

from __future__ import annotations

from typing import Any

from coterie.api.schema.durations import ms_of, optional_ms
from coterie.client.functions.declarations import Declarations, Item
from coterie.client.sync.client import Client
from coterie.django.calls import Call, job_for
from coterie.django.options import Config, ScheduleOptions


class BackendDeclarations(Declarations):
    """The declarations of a backend, whose settings have passed the checks. A limit has the name of its queue."""

    def __init__(self, config: Config, client: Client) -> None:
        schedules = {name: schedule_for(config, each) for name, each in config.schedules.items()}
        super().__init__(client, config.tube(config.alias), schedules, "manage.py coterie_apply")
        self._config = config
        for queue, options in config.per_queue.items():
            if options.group_limit is not None:
                self.declared[Item("group limit", queue)] = _group_limit(
                    options.group_limit, blocks=False
                )
            if options.rate is not None:
                self.declared[Item("rate", queue)] = _rate(options.rate, ms_of(options.per or "1s"))

    def read(self) -> dict[Item, Any]:
        """Return the schedules and the limits that the cluster has."""
        found = super().read()
        for queue in self._config.known_queues:
            tube = self._client.tube(self._config.tube(queue)).show()
            if tube.group_limit is not None:
                found[Item("group limit", queue)] = _group_limit(
                    tube.group_limit, blocks=tube.failed_blocks_group
                )
            if tube.rate is not None:
                found[Item("rate", queue)] = _rate(tube.rate.limit, tube.rate.per_ms)
        return found

    def write(self, item: Item) -> None:
        """Give a schedule or a limit its declared value, or remove it."""
        value, tube = self.declared.get(item), self._client.tube(self._config.tube(item.name))
        if item.category == "group limit":
            tube.configure(**value or _group_limit(None, blocks=None))
        elif item.category == "rate":
            tube.configure(**value or {"rate": None})
        else:
            super().write(item)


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


def _group_limit(limit: int | None, *, blocks: bool | None) -> dict[str, Any]:
    return {"group_limit": limit, "failed_blocks_group": blocks}


def _rate(limit: int, per_ms: int) -> dict[str, object]:
    return {"rate": limit, "per": f"{per_ms}ms"}
