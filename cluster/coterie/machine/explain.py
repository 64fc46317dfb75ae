"""Explanations: which sessions block a session, and deadlocks.

They only read the state, through `Primitive.refusal` and `Primitive.blockers`.

A deadlock is never certain: another thread of a waiting session may release what the session holds.
It is likely if every session that could release the wanted object is waiting, too. A waiter for a
lock needs all sessions ahead of it to release or leave; a waiter for units or a ticket needs some
of the holders to. The search starts with all waiting sessions, up to a bound, and repeatedly removes
each session whose wait could end without the others. The remaining sessions are stuck until a wait
times out, a session ends, a limit is raised, or a holder releases something while it waits. Sessions
beyond the bound count as able to continue: a small bound can hide a deadlock, but not invent one.

A command such as `coterie lock` waits for the commands that its script starts. So the waits of a session
also count for the outer session that it names.

Source: Holt (1972): knots; Chandy, Misra & Haas (1983): the AND and the OR model.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterator
from itertools import chain, islice
from typing import NamedTuple

from coterie.api.primitives import BLOCKED_BY_ALL, HELD_KINDS
from coterie.api.schema.base import Outcome
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.primitive import Blocker
from coterie.machine.kernel.sessions import Session
from coterie.machine.kernel.waits import QueueEntry

SESSIONS_MAX = 1_000
"""Maximum number of sessions to examine for one explanation."""

STEPS_MAX = 10_000
"""Maximum number of blockers to examine for one explanation; takes about ten milliseconds."""

_SCANNED_MAX = 200_000
_SESSIONS_PER_START_MAX = 100
"""Limits of the search for all deadlocks: sessions that are checked for waits, and size of one graph."""

_NESTED_MAX = 32
"""Maximum number of sessions to examine within one session."""

BLOCKERS_SHOWN_MAX = 100
"""Maximum number for one object, and of the objects in one explanation."""


class Obstacle(NamedTuple):
    """A blocker, and when its session expires unless it is renewed; None without a session."""

    blocker: Blocker
    expires_in_ms: int | None


class WantedObject(NamedTuple):
    """An object that a session waits for, or that the client asked about.

    Attributes:
        waits: the session is in the queue.
        holds: the session already holds the object, or a part of it.
        position: the position in the queue, or the one that a request would get, from 1.
        waited_ms, ends_in_ms: time since the start of the wait, and until it times out.
        refusal: outcome of a request without a wait; None if it would be granted.
        obstacles: holders, then waiters ahead.
        shown_all: the list of obstacles is complete.
        free_in_ms: time until all holders have expired if none is renewed; None if one has no
            session, or there are too many.
    """

    kind: str
    name: str
    waits: bool
    holds: bool
    position: int
    waited_ms: int | None
    ends_in_ms: int | None
    refusal: Outcome | None
    obstacles: tuple[Obstacle, ...]
    shown_all: bool
    free_in_ms: int | None


class Edge(NamedTuple):
    """A session waits for an object, and another session blocks it."""

    session: str
    kind: str
    name: str
    blocked_by: str


class WaitCycle(NamedTuple):
    """Sessions that wait for each other.

    Attributes:
        is_likely: all sessions that could release the objects are waiting, too.
    """

    is_likely: bool
    edges: tuple[Edge, ...]


class Explanation(NamedTuple):
    """Why a session waits.

    Attributes:
        wants: the objects that it waits for, or the one that the client asked about.
        cycle: a cycle that blocks the session; None if none was found.
        looked_at: number of sessions that were examined.
        is_complete: no limit was reached.
    """

    wants: tuple[WantedObject, ...]
    cycle: WaitCycle | None
    looked_at: int
    is_complete: bool


def explain(
    core: Core, session_id: str, now_ms: int, about: tuple[str, str] | None = None
) -> Explanation | None:
    """Explain why a session waits; None if it does not exist.

    Args:
        now_ms: estimate of the cluster time.
        about: (kind, name) of the only object to explain, even if the session does not wait for it.
    """
    session = core.sessions.get(session_id)
    if session is None:
        return None
    entries = _entries(session)
    is_complete = True
    if about is None:
        places = ((entry, *one) for entry in entries for one in entry.positions(core.position))
        wants = [
            _want(core, entry.kind, name, session, entry, position, now_ms)
            for entry, name, position in islice(places, BLOCKERS_SHOWN_MAX)
        ]
        is_complete = next(places, None) is None
    else:
        wants = [want_of(core, session, *about, now_ms)]
    graph = _Graph(core, SESSIONS_MAX)
    graph.look(session_id, about)
    is_complete &= graph.is_complete
    return Explanation(tuple(wants), graph.cycle(session_id), len(graph.waits), is_complete)


def want_of(core: Core, session: Session, kind: str, name: str, now_ms: int) -> WantedObject:
    """Explain one object for a session, without a search for deadlocks."""
    for entry in _entries(session):
        if entry.kind == kind and name in entry.names:
            position = dict(entry.positions(core.position))[name]
            return _want(core, kind, name, session, entry, position, now_ms)
    return _want(core, kind, name, session, None, None, now_ms)


def deadlocks(core: Core) -> tuple[list[WaitCycle], bool]:
    """Return cycles without common sessions, and whether the search reached no limit."""
    starts, is_complete = _waiting_holders(core)
    cycles: list[WaitCycle] = []
    in_cycles: set[str] = set()
    steps = STEPS_MAX
    for start in starts:
        if start in in_cycles:
            continue
        if steps <= 0:
            return cycles, False
        graph = _Graph(core, _SESSIONS_PER_START_MAX)
        graph.look(start, None)
        is_complete &= graph.is_complete
        steps -= graph.work
        cycle = graph.cycle(start)
        if cycle is not None and in_cycles.isdisjoint(edge.session for edge in cycle.edges):
            cycles.append(cycle)
            in_cycles.update(edge.session for edge in cycle.edges)
    return cycles, is_complete


def _waiting_holders(core: Core) -> tuple[list[str], bool]:
    """Return the waiting sessions that hold an object with waiters, and whether these are all.

    Every deadlock contains one, while an ordinary queue has none, however long it is.
    """
    if not core.parked:
        return [], True
    waiting = {one.id: one.entries for one in islice(core.sessions, _SCANNED_MAX) if one.entries}
    wanted = (
        (id, entry, name)
        for id, entries in waiting.items()
        for entry in entries.values()
        if entry.kind in HELD_KINDS
        for name in entry.names
    )
    found: dict[str, None] = {}
    seen: set[tuple[str, str]] = set()
    steps = 2 * STEPS_MAX
    for id, entry, name in wanted:
        steps -= 1
        if steps <= 0:
            return list(found), False
        if (entry.kind, name) in seen:
            continue
        for blocker in core.primitives[entry.kind].blockers(name, id, entry):
            steps -= 4
            if blocker.position is not None or steps <= 0:
                break
            seen.add((entry.kind, name))
            if blocker.session is not None and next(_with_nested(core, blocker.session), None):
                found[blocker.session] = None
    return list(found), steps > 0 and len(core.sessions) <= _SCANNED_MAX


def _want(
    core: Core,
    kind: str,
    name: str,
    session: Session,
    entry: QueueEntry | None,
    position: int | None,
    now_ms: int,
) -> WantedObject:
    refusal, blockers = _refusal_and_blockers(core, kind, name, session.id, entry)
    found = list(islice(blockers, BLOCKERS_SHOWN_MAX + 1))
    obstacles = tuple(_obstacle(core, blocker, now_ms) for blocker in found[:BLOCKERS_SHOWN_MAX])
    ends = [each.expires_in_ms for each in obstacles if each.blocker.position is None]
    shown_all = len(found) <= BLOCKERS_SHOWN_MAX
    if not shown_all and found[-1].position is None:
        ends.append(None)
    if position is None:
        position = getattr(refusal, "position", None)
    if position is None:
        # After the last waiter, which may not be among those shown.
        last = deque(chain(found, blockers), maxlen=1)
        position = 1 + (last[0].position or 0 if last else 0)
    holds = any(owned_key[:2] == (kind, name) for owned_key in islice(session.owned, STEPS_MAX))
    return WantedObject(
        kind=kind,
        name=name,
        waits=entry is not None,
        holds=holds,
        position=position,
        waited_ms=None if entry is None else core.outages.age_ms(entry.since_ms, now_ms),
        ends_in_ms=None if entry is None else entry.expires_in_ms(now_ms),
        refusal=refusal,
        obstacles=obstacles,
        shown_all=shown_all,
        free_in_ms=None if None in ends else max((end or 0 for end in ends), default=0),
    )


def _refusal_and_blockers(
    core: Core, kind: str, name: str, session_id: str, entry: QueueEntry | None
) -> tuple[Outcome | None, Iterator[Blocker]]:
    primitive = core.primitives[kind]
    refusal = primitive.refusal(name, session_id) if entry is None else primitive.on_timeout(entry)
    return refusal, iter(()) if refusal is None else primitive.blockers(name, session_id, entry)


def _entries(session: Session | None) -> Collection[QueueEntry]:
    return () if session is None or session.entries is None else session.entries.values()


def _with_nested(core: Core, id: str) -> Iterator[tuple[str, QueueEntry]]:
    """Yield the waits of a session and of those within it, each with the id of the session that waits."""
    sessions = [] if (first := core.sessions.get(id)) is None else [first]
    for session in islice(sessions, _NESTED_MAX):
        yield from ((session.id, entry) for entry in _entries(session))
        inner = islice(core.sessions.nested.get(session.id, {}).values(), _NESTED_MAX)
        # A client can name any session as its outer one, and must not make that of another principal look deadlocked.
        sessions += (one for one in inner if one.principal == session.principal)


def _obstacle(core: Core, blocker: Blocker, now_ms: int) -> Obstacle:
    session = None if blocker.session is None else core.sessions.owner(blocker.session)
    return Obstacle(blocker, None if session is None else max(0, session.deadline_ms - now_ms))


class _Wait(NamedTuple):
    """One wait of a session in the graph.

    Attributes:
        needs_all: all holders must release the object; otherwise one of them is enough.
        holders, before: holders and waiters ahead, as (name of the object, session).
    """

    kind: str
    needs_all: bool
    holders: tuple[tuple[str, str | None], ...]
    before: tuple[tuple[str, str | None], ...]

    def may_end(self, stuck: dict[str, None]) -> bool:
        """Return whether it can end although the sessions in `stuck` never continue."""
        if any(session in stuck for _, session in self.before):
            return False
        if self.needs_all or not self.holders:
            return not any(session in stuck for _, session in self.holders)
        return not all(session in stuck for _, session in self.holders)

    def edges(self, session: str) -> Iterator[Edge]:
        """Iterate over the sessions that block it, holders first."""
        for name, other in (*self.holders, *self.before):
            if other is not None:
                yield Edge(session, self.kind, name, other)


class _Graph:
    """The wait-for graph around one session.

    Attributes:
        waits: the waits by session, for all that were examined. A session without waits can continue.
        waiting: the wait of the first session if it requested the object now; not part of any cycle.
        is_complete: no limit was reached.
    """

    def __init__(self, core: Core, sessions_max: int) -> None:
        self._sessions_max = sessions_max
        self._core = core
        self._steps = STEPS_MAX
        self.waits: dict[str, list[_Wait]] = {}
        self.waiting: _Wait | None = None
        self.is_complete = True

    @property
    def work(self) -> int:
        """Steps of `look` so far, and those that `cycle` can take."""
        return STEPS_MAX - self._steps + len(self.waits) * (10 + len(self.waits) // 2)

    def look(self, start: str, about: tuple[str, str] | None) -> None:
        """Examine a session, then those that block it, and so on, breadth first."""
        ahead, seen = deque([start]), {start}

        def follow(wait: _Wait, session: str) -> None:
            for edge in wait.edges(session):
                if edge.blocked_by not in seen:
                    seen.add(edge.blocked_by)
                    ahead.append(edge.blocked_by)

        entries = _entries(self._core.sessions.get(start))
        if about is not None and all(
            entry.kind != about[0] or about[1] not in entry.names for entry in entries
        ):
            self.waiting = self._wait(start, about[0], (about[1],), None)
            follow(self.waiting, start)
        while ahead:
            if len(self.waits) >= self._sessions_max or self._steps <= 0:
                self.is_complete = False
                return
            session = ahead.popleft()
            waits = [
                self._wait(waiter, entry.kind, entry.names, entry)
                for waiter, entry in _with_nested(self._core, session)
                if self._steps > 0
            ]
            if self._steps <= 0:
                # Incomplete blockers could make a wait look shorter than it is.
                self.is_complete = False
                return
            self.waits[session] = waits
            for wait in waits:
                follow(wait, session)

    def cycle(self, start: str) -> WaitCycle | None:
        """Return a cycle that blocks a session, preferably a likely deadlock."""
        stuck = dict.fromkeys(session for session, waits in self.waits.items() if waits)
        # The limits on sessions and blockers also limit the cost of this loop.
        while free := [one for one in stuck if any(w.may_end(stuck) for w in self.waits[one])]:
            for session in free:
                del stuck[session]
        if start in stuck:
            return WaitCycle(True, self._walk(start, stuck))
        if self.waiting is not None and not self.waiting.may_end(stuck):
            first = next(e.blocked_by for e in self.waiting.edges(start) if e.blocked_by in stuck)
            return WaitCycle(True, self._walk(first, stuck))
        edges = self._back(start)
        return None if edges is None else WaitCycle(False, edges)

    def _wait(
        self, session_id: str, kind: str, names: tuple[str, ...], entry: QueueEntry | None
    ) -> _Wait:
        holders: list[tuple[str, str | None]] = []
        before: list[tuple[str, str | None]] = []
        for name in names if kind in HELD_KINDS else ():
            if entry is None:
                _, blockers = _refusal_and_blockers(self._core, kind, name, session_id, None)
            else:
                blockers = self._core.primitives[kind].blockers(name, session_id, entry)
            found = list(islice(blockers, max(0, self._steps)))
            self._steps -= max(1, len(found))
            others = [one for one in found if one.session != session_id]
            holders += [(name, one.session) for one in others if one.position is None]
            # Behind another hold of its own session, the waiters between the two are an ordinary queue.
            if len(others) == len(found):
                before += [(name, one.session) for one in others if one.position is not None]
        # Without blockers, a wait does not count as stuck.
        return _Wait(kind, kind in BLOCKED_BY_ALL, tuple(holders), tuple(before))

    def _walk(self, start: str, stuck: dict[str, None]) -> tuple[Edge, ...]:
        """Follow blocked sessions until one is repeated, and return this cycle."""
        path: list[Edge] = []
        at: dict[str, int] = {}
        session = start
        while session not in at:
            at[session] = len(path)
            edge = next(
                edge
                for wait in self.waits[session]
                for edge in wait.edges(session)
                if edge.blocked_by in stuck
            )
            path.append(edge)
            session = edge.blocked_by
        return tuple(path[at[session] :])

    def _back(self, start: str) -> tuple[Edge, ...] | None:
        """Return the shortest path from a session to itself."""
        came: dict[str, Edge] = {}
        ahead = deque([start])
        while ahead:
            session = ahead.popleft()
            for wait in self.waits.get(session, ()):
                for edge in wait.edges(session):
                    if edge.blocked_by in came:
                        continue
                    came[edge.blocked_by] = edge
                    ahead.append(edge.blocked_by)
                    if edge.blocked_by == start:
                        return self._path(start, came)
        return None

    def _path(self, start: str, came: dict[str, Edge]) -> tuple[Edge, ...]:
        path = [came[start]]
        while path[-1].session != start:
            path.append(came[path[-1].session])
        return tuple(reversed(path))
