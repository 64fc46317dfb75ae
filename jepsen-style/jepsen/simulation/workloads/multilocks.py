"""Requests for several locks: overlapping sets, single locks, and clients that forget locks.

The checker processes the events in order. Each event needs an outcome or the end of a session as its
reason. The checker also compares its locks with the state machine.
"""

from __future__ import annotations

from coterie.api.locks import (
    AcquireLock,
    AcquireLocks,
    LockGranted,
    LockReleased,
    LocksGranted,
    LocksReleased,
    ReleaseLock,
    ReleaseLocks,
)
from coterie.api.schema.base import Outcome
from coterie.machine.kernel.events import Event
from coterie.machine.machine import Machine
from jepsen.simulation.checker import Checker, Complain, Entry
from jepsen.simulation.clients import Client, Part, Pause, Session, Workload
from jepsen.simulation.network import MS

LOCKS = ("sim-east", "sim-north", "sim-south", "sim-west")


class MultiLockChecker(Checker):
    """Check that requests are atomic, mutual exclusion, and reasons for each loss."""

    def __init__(self, complain: Complain) -> None:
        super().__init__(complain)
        self._held: dict[str, dict[int, str]] = {name: {} for name in LOCKS}

    def applied(self, entry: Entry) -> None:
        reported: dict[tuple[str, int], str] = {}
        released: set[tuple[str, int]] = set()
        for f in entry.fresh:
            reported.update(_given(f.outcome))
            if isinstance(f.outcome, LocksReleased) and isinstance(f.command, ReleaseLocks):
                released.update(f.command.locks)
            elif isinstance(f.outcome, LockReleased) and isinstance(f.command, ReleaseLock):
                released.add((f.command.name, f.command.token or 0))
        granted = []
        for event in entry.events:
            if event.kind == "lock" and event.name in self._held:
                self._on_outcome(entry, event, reported, released)
                if event.what == "granted":
                    granted.append(event)
        for f in entry.fresh:
            if isinstance(f.outcome, LocksGranted) and isinstance(f.command, AcquireLocks):
                self._all(entry, f.outcome, f.command, granted)
        for name, held in self._held.items():
            for session in held.values():
                if session in entry.gone:
                    self.complain(
                        "no orphaned grants", f"{name} is held by an ended session at {entry.index}"
                    )
        self.check(entry.machine)

    def _on_outcome(
        self,
        entry: Entry,
        event: Event,
        reported: dict[tuple[str, int], str],
        released: set[tuple[str, int]],
    ) -> None:
        name, token, held = event.name, event.token, self._held[event.name]
        where = f"{event} at {entry.index}"
        if event.what == "granted":
            self.count("granted")
            entry.gave(token, event.name)
            if held:
                self.complain("mutual exclusion", f"{where} while {held} hold it")
            held[token] = event.session or ""
            if reported.get((name, token)) != event.session:
                self.complain("grants are told", where)
            return
        self.count(event.what)
        if held.pop(token, None) != event.session:
            self.complain("locks", f"{where}, but there was no such grant")
        if event.what == "released" and (name, token) not in released:
            self.complain("locks", f"{where}, without a request")
        if event.what == "lost" and event.session not in entry.ending:
            self.complain("locks", f"{where}, but the session has not ended")

    def _all(
        self, entry: Entry, outcome: LocksGranted, command: AcquireLocks, granted: list[Event]
    ) -> None:
        """Check that a request for several locks gets all of them, in this entry or earlier ones."""
        self.count("granted several")
        new = {(event.name, event.token) for event in granted}
        gone = {
            (event.name, event.token)
            for event in entry.events
            if event.what in {"released", "lost"} and event.kind == "lock"
        }
        if [lock.name for lock in outcome.locks] != sorted({name for name, _ in command.locks}):
            self.complain("all or none", f"{command} got {outcome} at {entry.index}")
        for lock in outcome.locks:
            has = self._held[lock.name].get(lock.token) == outcome.session
            if not has and (lock.name, lock.token) not in new | gone:
                self.complain("all or none", f"{outcome} at {entry.index} without {lock.name}")

    def check(self, machine: Machine) -> None:
        """Compare the state machine with the checker."""
        for name, held in self._held.items():
            view = machine.locks.view(name, machine.now_ms)
            found = {one.token: one.session for one in view.holders}
            if found != held:
                self.complain("locks", f"{name}: found {found}; expected {held}")


def _given(outcome: Outcome) -> dict[tuple[str, int], str]:
    """Return name and token of each lock in an outcome, with its session."""
    if isinstance(outcome, LockGranted):
        return {(outcome.name, outcome.token): outcome.session}
    if isinstance(outcome, LocksGranted):
        return {(lock.name, lock.token): outcome.session for lock in outcome.locks}
    return {}


def turn(client: Client, session: Session) -> Part:
    """Request one or several locks, perhaps wait, hold them for a while, and release or forget them."""
    rng = client.rng
    wait_ms = 0 if rng.random() < 0.3 else rng.randrange(50, 2_500)
    priority = rng.choice((0, 0, 0, 5))
    give_up_us = rng.randrange(10 * MS, 800 * MS) if rng.random() < 0.15 else None
    names = rng.sample(LOCKS, rng.choice((1, 2, 2, 3)))
    command: AcquireLock | AcquireLocks
    if rng.random() < 0.25:
        command = AcquireLock(session.id, names[0], False, priority, wait_ms)
    else:
        command = AcquireLocks(
            session.id, tuple((name, False) for name in names), priority, wait_ms
        )
    outcome = yield from client.call(command, give_up_us=give_up_us)
    session.note(outcome)
    given = _given(outcome)
    if not given:
        return
    yield Pause(1 + int(rng.expovariate(1 / (60 * MS))))
    if rng.random() < 0.1:
        return  # Forget the locks: the end of the session releases them.
    wrong = int(rng.random() < 0.05)
    tokens = tuple((name, token - wrong) for name, token in given)
    outcome = yield from client.call(ReleaseLocks(session.id, tokens))
    session.note(outcome)


WORKLOAD = Workload("multilocks", checker=MultiLockChecker, turn=turn)
