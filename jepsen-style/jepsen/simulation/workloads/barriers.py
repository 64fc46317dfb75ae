"""Barriers: small rounds, and clients that die inside, leave without waiting, or come late.

The checker follows the events, and knows the members of each barrier.
"""

from __future__ import annotations

from coterie.api.barriers import BarrierEntered, BarrierLeft, EnterBarrier, LeaveBarrier
from coterie.machine.machine import Machine
from jepsen.simulation.checker import Checker, Complain, Entry
from jepsen.simulation.clients import Client, Part, Pause, Session, Workload
from jepsen.simulation.network import MS

# Each has one size: sessions must agree on it.
BARRIERS = {"sim-pair": 2, "sim-trio": 3}


class BarrierChecker(Checker):
    """Check that rounds begin complete and empty, and that ended sessions are not inside."""

    def __init__(self, complain: Complain) -> None:
        super().__init__(complain)
        self._inside: dict[str, dict[str, int]] = {name: {} for name in BARRIERS}

    def applied(self, entry: Entry) -> None:
        entered = {
            f.outcome.token: f.outcome for f in entry.fresh if isinstance(f.outcome, BarrierEntered)
        }
        for event in entry.events:
            if event.kind != "barrier":
                continue
            inside, where = self._inside[event.name], f"{event} at {entry.index}"
            assert event.session is not None
            if event.what == "granted":
                entry.gave(event.token, event)
                inside[event.session] = event.token
                if event.token not in entered:
                    self.complain("grants are told", where)
                if len(inside) > BARRIERS[event.name]:
                    self.complain("barriers", f"{where}: {inside} are inside")
            elif inside.pop(event.session, None) != event.token:
                self.complain("barriers", f"{where}: the session was not inside")
        began = [e.name for e in entry.events if e.kind == "barrier" and e.what == "granted"]
        for name in set(began):
            self.count("rounds")
            if began.count(name) % BARRIERS[name]:
                self.complain(
                    "barriers",
                    f"{name} began a round with {began.count(name)} members at {entry.index}",
                )
        for name, inside in self._inside.items():
            for session in inside.keys() & entry.gone:
                self.complain("no orphaned grants", f"{session} has ended, but is inside {name}")
        for f in entry.fresh:
            if isinstance(f.outcome, BarrierLeft) and f.outcome.remaining == 0:
                self.count("rounds left")
        self.check(entry.machine)

    def check(self, machine: Machine) -> None:
        """Compare the state machine with the checker, and check that no session waits unnecessarily."""
        for name, inside in self._inside.items():
            view = machine.barriers.view(name, machine.now_ms)
            members = [] if view is None else view.members
            found = {member.session: member.token for member in members if not member.has_left}
            if found != inside:
                self.complain("barriers", f"{name}: found {found}; expected {inside}")
            if view is not None and not found and (members or len(view.waiters) >= view.size):
                self.complain(
                    "barriers", f"{name}: no session is inside, but the next round has not begun"
                )


def turn(client: Client, session: Session) -> Part:
    """Enter, stay for a while, and leave, waiting for the others or not."""
    rng = client.rng
    name, size = rng.choice(list(BARRIERS.items()))
    command = EnterBarrier(session.id, name, size, rng.choice((0, 300, 2_000, 5_000)))
    give_up_us = rng.randrange(10 * MS, 800 * MS) if rng.random() < 0.1 else None
    outcome = yield from client.call(command, give_up_us=give_up_us)
    session.note(outcome)
    if not isinstance(outcome, BarrierEntered):
        return
    yield Pause(1 + int(rng.expovariate(1 / (60 * MS))))
    if rng.random() < 0.05:
        return  # The round ends with the session.
    outcome = yield from client.call(
        LeaveBarrier(session.id, name, outcome.token, rng.choice((0, 100, 3_000)))
    )
    session.note(outcome)


WORKLOAD = Workload("barriers", checker=BarrierChecker, turn=turn)
