"""Bring the declared schedules, group limits and rates to the cluster.

A deployment makes the cluster match the settings. A worker only creates missing items, because its
settings may be those of an older version. For the same reason, a deployment records the removed items:
as the ids of the tasks in a pool that has no workers.
"""

from __future__ import annotations

import time
from typing import Any, Literal, NamedTuple

import msgspec

from coterie.api.schema.durations import ms_of
from coterie.client.rpc import operations
from coterie.client.rpc.connection import LOG
from coterie.client.sync.client import Client
from coterie.django.calls import Call, as_request, job_for, optional_ms
from coterie.django.options import Config, ScheduleOptions
from coterie.errors import CoterieError, Forbidden, PoolNotFound, Refused

RETRY_S = 1.0


class Item(NamedTuple):
    """A schedule, or a setting of the queue `name`."""

    kind: Literal["schedule", "group limit", "rate"]
    name: str

    def __str__(self) -> str:
        return f'{self.kind} "{self.name}"'


class Declarations:
    """The declarations of a backend, whose settings have passed the checks."""

    def __init__(self, config: Config, client: Client) -> None:
        self._config, self._client = config, client
        self._lock_name = config.tube(f"{config.alias}.schedules")
        self._removed = client.pool(config.tube(f"{config.alias}.removed"))
        self._declared: dict[Item, Any] = {
            Item("schedule", name): schedule_for(config, schedule)
            for name, schedule in config.schedules.items()
        }
        for queue, options in config.per_queue.items():
            if options.group_limit is not None:
                self._declared[Item("group limit", queue)] = _group_limit(
                    options.group_limit, blocks=False
                )
            if options.rate is not None:
                self._declared[Item("rate", queue)] = _rate(
                    options.rate, ms_of(options.per or "1s")
                )

    def changes(self) -> dict[Item, str]:
        """Return the items that differ in the cluster, each with "create", "change" or "remove"."""
        declared, current = self._declared, self._current()
        return {
            item: "create" if item not in current else "change" if item in declared else "remove"
            for item in sorted(declared | current)
            if not _matches(declared.get(item), current.get(item))
        }

    def apply(self) -> dict[Item, str]:
        """Make the cluster match the declarations, and return the changes. A paused schedule stays paused."""
        with self._client.lock(self._lock_name):
            changes = self.changes()
            before = self._removed_items()
            removed = (before | set(map(str, changes))) - set(map(str, self._declared))
            if removed != before:
                self._removed.put(sorted(removed), replace=True)
            for item in changes:
                self._set(item)
            return changes

    def create_missing(self) -> None:
        """Create the items that do not exist, unless a deployment has removed them.

        This waits for a cluster that cannot be reached. A refusal is only logged, because the token of a
        worker may lack the rights.
        """
        while self._declared:
            try:
                if self.changes():
                    self._create_missing()
                return
            except CoterieError as error:
                LOG.warning("cannot create the declared schedules and limits: %s", error)
                if isinstance(error, Refused) and not error.retryable:
                    return
            time.sleep(RETRY_S)

    def _create_missing(self) -> None:
        with self._client.lock(self._lock_name):
            removed = self._removed_items()
            for item, change in self.changes().items():
                if change != "create" or str(item) in removed:
                    LOG.warning("%s differs from the settings; see manage.py coterie_apply", item)
                    continue
                try:
                    self._set(item)
                except Forbidden as error:
                    # A limit needs more rights than the schedules after it.
                    LOG.warning("cannot create %s: %s", item, error)

    def _set(self, item: Item) -> None:
        """Give an item its declared value, or remove it."""
        value, tube = self._declared.get(item), self._client.tube(self._config.tube(item.name))
        if item.kind == "group limit":
            tube.configure(**value or _group_limit(None, blocks=None))
        elif item.kind == "rate":
            tube.configure(**value or {"rate": None})
        else:
            name = self._config.schedule_prefix + item.name
            if value is None:
                self._client.schedule(name).delete()
            else:
                self._client.call(operations.set_schedule(name, **as_request(value)))

    def _current(self) -> dict[Item, Any]:
        prefix = self._config.schedule_prefix
        found: dict[Item, Any] = {
            Item("schedule", schedule.name.removeprefix(prefix)): msgspec.to_builtins(schedule)
            for schedule in self._client.schedules(prefix)
        }
        for queue in self._config.known_queues:
            tube = self._client.tube(self._config.tube(queue)).show()
            if tube.group_limit is not None:
                found[Item("group limit", queue)] = _group_limit(
                    tube.group_limit, blocks=tube.failed_blocks_group
                )
            if tube.rate is not None:
                found[Item("rate", queue)] = _rate(tube.rate.limit, tube.rate.per_ms)
        return found

    def _removed_items(self) -> set[str]:
        items: set[str] = set()
        after = None
        while True:
            request = operations.get_pool(self._removed.name, after=after)
            try:
                page = request.decode(self._client.call(request))
            except PoolNotFound:
                return set()
            items.update(task.id for task in page.tasks)
            if (after := page.next) is None:
                return items


def scheduled_task(config: Config, schedule: ScheduleOptions) -> Any:
    """Return the task of a schedule, with its queue."""
    return config.tasks[schedule.task].using(queue_name=schedule.queue, backend=config.alias)


def schedule_for(config: Config, schedule: ScheduleOptions) -> dict[str, Any]:
    """Return a declared schedule with the members of a `ScheduleSummary`.

    Raises:
        TypeError, ValueError: an argument is not a JSON value.
    """
    task = scheduled_task(config, schedule)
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


def _matches(declared: Any, current: Any) -> bool:
    """Return whether a view has the declared values. Its other members, such as `paused`, do not count."""
    if isinstance(declared, dict) and isinstance(current, dict):
        return all(
            # Not `==`, for which 1, 1.0 and True are equal.
            repr(value) == repr(current.get(name))
            if name == "body"
            else _matches(value, current.get(name))
            for name, value in declared.items()
        )
    return bool(declared == current)
