"""Semaphores: changing limits, queues with priorities, and clients that forget units.

The checker processes the events in order. Each event needs an outcome or the end of a session as its
reason. The checker also compares its semaphores with the state machine.
"""

from __future__ import annotations

from coterie.api.semaphores import (
    AcquireSemaphore,
    DeleteSemaphore,
    ReleaseSemaphore,
    SemaphoreNotFound,
    SemaphoreSet,
    SetSemaphore,
    UnitsGranted,
    UnitsReleased,
)
from coterie.machine.kernel.events import Event
from coterie.machine.machine import Machine
from jepsen.simulation.checker import Checker, Complain, Entry
from jepsen.simulation.clients import Client, Part, Pause, Session, Workload
from jepsen.simulation.network import MS

SEMAPHORES = ("sim-dock", "sim-pier")


class SemaphoreChecker(Checker):
    """Check the limit, and reasons for each loss of units."""

    def __init__(self, complain: Complain) -> None:
        super().__init__(complain)
        self._limits: dict[str, int] = {}
        self._held: dict[str, dict[int, tuple[str | None, int]]] = {}

    def applied(self, entry: Entry) -> None:
        granted = {
            f.outcome.token: f.outcome for f in entry.fresh if isinstance(f.outcome, UnitsGranted)
        }
        released = {
            f.command.token or 0: f.outcome.units
            for f in entry.fresh
            if isinstance(f.outcome, UnitsReleased) and isinstance(f.command, ReleaseSemaphore)
        }
        limits = {
            f.outcome.name: f.outcome.limit
            for f in entry.fresh
            if isinstance(f.outcome, SemaphoreSet)
        }
        for token, outcome in granted.items():
            entry.gave(token, outcome)
        for event in entry.events:
            if event.kind == "semaphore":
                self._on_outcome(entry, event, granted, released)
        for name, limit in limits.items():
            self.count("limits set")
            if self._limits.get(name) not in {limit, None}:
                self.complain(
                    "semaphores", f"{name} does not have the limit {limit} at {entry.index}"
                )
        for name, held in self._held.items():
            for token, (session, _) in held.items():
                if session in entry.gone:
                    self.complain(
                        "no orphaned grants",
                        f"{name} is held with token {token} by an ended session",
                    )
        self.check(entry.machine)

    def _on_outcome(
        self,
        entry: Entry,
        event: Event,
        granted: dict[int, UnitsGranted],
        released: dict[int, int],
    ) -> None:
        name, token, more = event.name, event.token, dict(event.more)
        held = self._held.setdefault(name, {})
        where = f"{event} at {entry.index}"
        if event.what in {"made", "resized"}:
            self._limits[name] = more["limit"]
        elif event.what == "deleted":
            del self._limits[name]
            if held:
                self.complain("semaphores", f"{where} while {held} are held")
        elif event.what == "granted":
            self.count("granted")
            held[token] = (event.session, more["units"])
            units = sum(units for _, units in held.values())
            if units > self._limits.get(name, 0):
                self.complain(
                    "capacity", f"{where}: {units} units exceed the limit {self._limits.get(name)}"
                )
            reported = granted.get(token)
            if reported is None or (reported.session, reported.units) != held[token]:
                self.complain("grants are told", f"{where}: {reported}")
        else:
            self.count(event.what)
            if held.pop(token, None) != (event.session, more["units"]):
                self.complain("semaphores", f"{where}, but there was no such grant")
            if event.what == "released" and released.get(token) != more["units"]:
                self.complain("semaphores", f"{where}, without a request")
            if event.what == "lost" and event.session not in entry.ending:
                self.complain("semaphores", f"{where}, but the session has not ended")

    def check(self, machine: Machine) -> None:
        """Compare the state machine with the checker."""
        for name in SEMAPHORES:
            view = machine.semaphores.view(name, machine.now_ms)
            limit = None if view is None else view.limit
            holders = () if view is None else view.holders
            found = {one.token: (one.session, one.units) for one in holders}
            if found != self._held.get(name, {}) or limit != self._limits.get(name):
                self.complain(
                    "semaphores",
                    f"{name}: found {limit} {found}; expected {self._limits} {self._held}",
                )


def turn(client: Client, session: Session) -> Part:
    """Sometimes set a limit; otherwise acquire units, perhaps after a wait, and release them."""
    rng, name = client.rng, client.rng.choice(SEMAPHORES)
    draw = rng.random()
    if draw < 0.08:
        yield from client.call(SetSemaphore(name, rng.choice((0, 1, 2, 3, 5))))
        return
    if draw < 0.1:
        yield from client.call(DeleteSemaphore(name))
        return
    command = AcquireSemaphore(
        session.id,
        name,
        units=rng.choice((1, 1, 2, 3)),
        priority=rng.choice((0, 0, 0, 5)),
        wait_ms=0 if rng.random() < 0.3 else rng.randrange(50, 2_500),
    )
    give_up_us = rng.randrange(10 * MS, 800 * MS) if rng.random() < 0.15 else None
    outcome = yield from client.call(command, give_up_us=give_up_us)
    session.note(outcome)
    if isinstance(outcome, SemaphoreNotFound):
        yield from client.call(SetSemaphore(name, rng.choice((1, 3, 4))))
    if not isinstance(outcome, UnitsGranted):
        return
    yield Pause(1 + int(rng.expovariate(1 / (60 * MS))))
    if rng.random() < 0.1:
        return  # Forget the units: the end of the session releases them.
    token = outcome.token if rng.random() < 0.95 else outcome.token - 1
    outcome = yield from client.call(ReleaseSemaphore(session.id, name, token))
    session.note(outcome)


WORKLOAD = Workload("semaphores", checker=SemaphoreChecker, turn=turn)
