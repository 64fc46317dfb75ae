"""Bring the schedules and the limits that a program declares to the cluster, for an `App` and for Django.

A deployment makes the cluster match the declarations. A worker only creates missing items, because its
code may be that of an older version. For the same reason, a deployment records the removed items:
as the ids of the tasks in a pool that has no workers.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

import msgspec

from coterie.api.tasks import REMOVED_SUFFIX
from coterie.client.functions.limits import Limits, read_limits, write_limit
from coterie.client.rpc import operations
from coterie.client.rpc.connection import LOG
from coterie.client.rpc.requests import setting
from coterie.client.sync.client import Client
from coterie.errors import Forbidden, PoolNotFound, Refused

_DIFFERENCES = {
    "create": "missing in the cluster",
    "change": "changed in the code, but not in the cluster",
    "remove": "no longer in the code, but still in the cluster",
}


class Item(NamedTuple):
    """A schedule, or the rate or the group limit of a tube."""

    category: str
    name: str

    def __str__(self) -> str:
        return f'{self.category} "{self.name}"'


def schedule_prefix(owner: str) -> str:
    """Return the start of the names of an owner's schedules, by which a deployment recognizes them."""
    return f"{owner}.schedules/"


class Declarations:
    """The declarations of a program.

    Args:
        owner: the start of the names of its schedules, its lock and its pool.
        schedules: by name, each with the members of a `ScheduleSummary`.
        limits: by the name of their tube. None removes a limit, and one that is not listed is left alone.
        command: the step of a deployment that calls `apply`, for warnings.
        tube_prefix: the start of the names of the tubes, which `limits` and the messages leave out.

    Attributes:
        declared: the value of each item.
    """

    def __init__(
        self,
        client: Client,
        owner: str,
        schedules: Mapping[str, Any],
        limits: Mapping[str, Limits],
        command: str,
        tube_prefix: str = "",
    ) -> None:
        self._client, self._prefix, self._command = client, schedule_prefix(owner), command
        self._lock_name = f"{owner}.schedules"
        self._removed = client.pool(owner + REMOVED_SUFFIX)
        self.declared = {Item("schedule", name): _whole(value) for name, value in schedules.items()}
        self._limits, self._tube_prefix = limits, tube_prefix
        for name, each in limits.items():
            self.declared |= {Item(kind, name): value for kind, value in each.items() if value}

    def changes(self) -> dict[Item, str]:
        """Return the items that differ in the cluster, each with "create", "change" or "remove"."""
        declared, current = self.declared, self._read()
        return {
            item: "create" if item not in current else "change" if item in declared else "remove"
            for item in sorted(declared | current)
            if not _matches(declared.get(item), current.get(item))
        }

    def apply(self) -> dict[Item, str]:
        """Make the cluster match the declarations, and return the changes.

        The principal of the client then owns all declared schedules. A paused schedule stays paused.
        """
        with self._client.lock(self._lock_name):
            changes = self.changes()
            before = self._removed_items()
            removed = (before | set(map(str, changes))) - set(map(str, self.declared))
            if removed != before:
                self._removed.put(sorted(removed), replace=True)
            # A schedule with the right settings can still belong to a thief, whose memory limit would refuse its jobs.
            schedules = {item for item in self.declared if item.category == "schedule"}
            for item in sorted(changes.keys() | schedules):
                self._write(item)
            return changes

    def create_missing(self) -> None:
        """Create the items that do not exist, unless a deployment has removed them. Warn of the remaining differences.

        A refusal is only logged, because the token of a worker may lack the rights.

        Raises:
            CoterieError: the cluster cannot serve a request now. Call this again.
        """
        changes: dict[Item, str] = {}
        try:
            changes = self.changes()
            if "create" in changes.values():
                self._create_missing()
                changes = self.changes()
        except Refused as error:
            if error.retryable:
                raise
            # A program that declares nothing only looks for leftovers. Its token need not allow that.
            if self.declared:
                LOG.warning("cannot create the declared schedules and limits: %s", error)
        for item, change in changes.items():
            text = "%s is %s; if this code is the newest, run %s to %s it"
            LOG.warning(text, item, _DIFFERENCES[change], self._command, change)

    def _read(self) -> dict[Item, Any]:
        """Return the items that the cluster has."""
        found = {
            Item("schedule", each.name.removeprefix(self._prefix)): msgspec.to_builtins(each)
            for each in self._client.schedules(self._prefix)
        }
        for name, listed in self._limits.items():
            current = read_limits(self._client.tube(self._tube_prefix + name))
            found |= {Item(kind, name): current[kind] for kind in listed if current[kind]}
        return found

    def _write(self, item: Item) -> None:
        """Give an item its declared value, or remove it."""
        name = self._prefix + item.name
        if item.category != "schedule":
            tube = self._client.tube(self._tube_prefix + item.name)
            write_limit(tube, item.category, self.declared.get(item))
        elif item in self.declared:
            fields = as_request(self.declared[item]) | {"start": setting(None)}
            self._client.call(operations.set_schedule(name, **fields))
        else:
            self._client.schedule(name).delete()

    def _create_missing(self) -> None:
        with self._client.lock(self._lock_name):
            removed = self._removed_items()
            for item, change in self.changes().items():
                if change != "create" or str(item) in removed:
                    continue
                try:
                    self._write(item)
                except Forbidden as error:
                    # A limit needs more rights than the schedules after it.
                    LOG.warning("cannot create %s: %s", item, error)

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


def apply_and_describe(declarations: Declarations, *, dry_run: bool) -> Iterator[str]:
    """Run the step of a deployment, and yield the lines of its output."""
    changes = declarations.changes() if dry_run else declarations.apply()
    for item, verb in changes.items():
        yield f"Would {verb} {item}" if dry_run else f"{verb.capitalize()}d {item}"
    if not changes:
        yield "No changes"


def as_request(members: dict[str, Any]) -> dict[str, Any]:
    """Return members of a view as those of a request, which has the duration `x` for `x_ms`."""
    request: dict[str, Any] = {}
    for name, value in members.items():
        if name.endswith("_ms"):
            request[name.removesuffix("_ms")] = None if value is None else f"{value}ms"
        else:
            is_nested = isinstance(value, dict) and name != "body"
            request[name] = as_request(value) if is_nested else value
    return request


def _whole(schedule: dict[str, Any]) -> dict[str, Any]:
    """Add the defaults of the settings that a program does not declare.

    If one was set by hand, it can stop the schedule for years: a late start, or a key that another job has.
    Only `paused` and `catchup_window` are left to operators.
    """
    return schedule | {"start_ms": None, "job": {"key": None, "group": None} | schedule["job"]}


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
