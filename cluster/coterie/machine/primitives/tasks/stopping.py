"""Sessions that may still work on a removed task.

If a task is removed while a session holds it, the session loses it immediately, but does not know this yet.
Until the session has stopped or ended, a new task with the same id is blocked. Otherwise, two workers
would do it at the same time.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from coterie.machine.kernel.sessions import Owned
from coterie.machine.primitives.tasks.pools import KIND

_MARK: Final = "stopping"


class PendingStop(NamedTuple):
    """A removed task that a session must stop.

    Attributes:
        token: token of the grant.
        own: the token under which this record is in `Session.owned`.
    """

    pool: str
    id: str
    session: str
    token: int
    own: int

    @property
    def owned_key(self) -> Owned:
        """The key of this record in `Session.owned`."""
        return KIND, self.pool, f"{self.id}#{self.token} {_MARK}"


def token_of(owned_key: Owned) -> int | None:
    """Return the token of the grant if an object of a session is a `PendingStop`, else None."""
    token, _, mark = owned_key[2].rpartition("#")[2].partition(" ")
    return int(token) if mark == _MARK else None


class PendingStops:
    """All records of tasks that sessions must stop."""

    def __init__(self) -> None:
        self._by_worker: dict[tuple[str, str], dict[int, PendingStop]] = {}
        self._by_task: dict[tuple[str, str], int] = {}

    def __iter__(self) -> Iterator[PendingStop]:
        """Yield all records by session."""
        return (stop for stops in self._by_worker.values() for stop in stops.values())

    def add(self, stop: PendingStop) -> None:
        """Add a record."""
        self._by_worker.setdefault((stop.pool, stop.session), {})[stop.token] = stop
        task = stop.pool, stop.id
        self._by_task[task] = self._by_task.get(task, 0) + 1

    def of(self, pool: str, session: str) -> list[PendingStop]:
        """Return the tasks of a pool that a session must stop."""
        return list(self._by_worker.get((pool, session), {}).values())

    def count(self, pool: str, session: str) -> int:
        """Return how many tasks of a pool a session must stop."""
        return len(self._by_worker.get((pool, session), ()))

    def pop(self, pool: str, session: str | None, token: int | None) -> PendingStop | None:
        """Remove and return the record with this token, or return None."""
        if session is None or token is None:
            return None
        stops = self._by_worker.get((pool, session), {})
        stop = stops.pop(token, None)
        if stop is None:
            return None
        if not stops:
            del self._by_worker[pool, session]
        self._by_task[pool, stop.id] -= 1
        if not self._by_task[pool, stop.id]:
            del self._by_task[pool, stop.id]
        return stop

    def has(self, pool: str, id: str) -> bool:
        """Return whether any session must stop a task with this id."""
        return (pool, id) in self._by_task
