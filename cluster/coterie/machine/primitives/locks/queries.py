"""Queries across locks, for people who look for a holder. None of them visits all locks at once."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from operator import itemgetter

from coterie.api.limits import WALL_MS_MAX
from coterie.api.locks import GrantPeriod, LockHistory, mode_of
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.names import with_prefix
from coterie.machine.primitives.locks.history import Row
from coterie.machine.primitives.locks.records import Lock, LockTable

_CURRENT_MAX = 5_000


class LockQueries:
    """Read-only access to the locks and their history."""

    def __init__(self, core: Core, table: LockTable) -> None:
        self._core = core
        self._table = table

    def named(self, name: str) -> Lock | None:
        """Return a lock if it has holders or waiters."""
        return self._table.by_name.get(name)

    def by_name(self, prefixes: tuple[str, ...], after: str | None) -> Iterator[Lock]:
        """Iterate over the locks with one of these sorted prefixes, starting after a name."""
        locks = self._table.by_name
        for prefix in prefixes:
            yield from map(locks.__getitem__, with_prefix(self._table.names, prefix, after))

    def by_queue(self, prefixes: tuple[str, ...], length: int, after: str) -> Iterator[Lock]:
        """Iterate over the locks with waiters, longest queue first, starting after a length and name.

        Names without one of the sorted prefixes are skipped by a binary search for each length.
        """
        table = self._table
        while length:
            for prefix in prefixes:
                start = (-length, max(prefix, after))
                for key, name in table.contended.irange(start, inclusive=(prefix > after, True)):
                    if key != -length or not name.startswith(prefix):
                        break
                    yield table.by_name[name]
            key, _ = next(table.contended.irange((1 - length, "")), (0, ""))
            length, after = -key, ""

    def grants(
        self, names: str | tuple[str, ...], from_ms: int, to_ms: int, below: int, limit: int
    ) -> LockHistory:
        """Return a page of the grants that overlap a period of wall time, newest first.

        Args:
            names: one name, or prefixes.
            below: only smaller tokens.
        """
        # A row starts with token, name, start and end.
        history = self._table.history
        if isinstance(names, str):
            rows = [row for row in history if row[1] == names]
            locks: Iterator[Lock] = filter(None, [self._table.by_name.get(names)])
        else:
            rows = [row for row in history if row[1].startswith(names)]
            locks = self.by_name(names, None)
        current = self._current(locks)
        rows += islice(current, _CURRENT_MAX)
        rows = [row for row in rows if row[0] < below and row[2] <= to_ms and row[3] >= from_ms]
        rows.sort(key=itemgetter(0), reverse=True)
        return LockHistory(
            grants=[_period(row) for row in rows[:limit]],
            complete=history.coverage(),
            next=str(rows[limit - 1][0]) if len(rows) > limit else None,
            more_held=next(current, None) is not None,
        )

    def _current(self, locks: Iterator[Lock]) -> Iterator[Row]:
        for lock in locks:
            for grant in lock.holders.values():
                session = self._core.holder(grant.session)
                yield self._table.row(lock.name, grant, session, WALL_MS_MAX, None)


def _period(row: Row) -> GrantPeriod:
    token, name, from_ms, to_ms, session, session_name, shared, note, end = row
    return GrantPeriod(
        name=name,
        token=token,
        mode=mode_of(shared),
        session=session,
        session_name=session_name,
        note=note,
        granted_at_ms=from_ms,
        ended_at_ms=None if end is None else to_ms,
        end=end,
    )
