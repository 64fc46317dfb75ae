"""Locks: exclusive and shared holders, queues with priorities, and clients that forget locks.

The checker tracks grants by the outcomes, and compares them with the state machine.
"""

from __future__ import annotations

from dataclasses import dataclass

from coterie.api.locks import AcquireLock, LockGranted, LockReleased, ReleaseLock
from coterie.machine.machine import Machine
from jepsen.simulation.checker import Checker, Complain, Entry
from jepsen.simulation.clients import Client, Part, Pause, Session, Workload
from jepsen.simulation.network import MS

LOCKS = ("orders", "mail", "cron")


@dataclass(slots=True)
class Grant:
    """The holder of a lock in the checker."""

    session: str
    shared: bool


class LockChecker(Checker):
    """Check mutual exclusion, and that each loss of a lock has a reason."""

    def __init__(self, complain: Complain) -> None:
        super().__init__(complain)
        self._holders: dict[str, dict[int, Grant]] = {}

    def applied(self, entry: Entry) -> None:
        """Process the grants that ended in this entry, then the new ones in order of their tokens."""
        granted = [
            f.outcome
            for f in entry.fresh
            if isinstance(f.outcome, LockGranted) and f.outcome.name in LOCKS
        ]
        released = {
            (f.outcome.name, f.command.token or 0)
            for f in entry.fresh
            if isinstance(f.outcome, LockReleased)
            and isinstance(f.command, ReleaseLock)
            and f.command.name in LOCKS
        }
        before = {name: dict(holders) for name, holders in self._holders.items()}
        for holders in self._holders.values():
            for token in [t for t, grant in holders.items() if entry.has_lost(grant.session, t)]:
                del holders[token]
        passing = set(released)
        for name, token in released:
            if token in before.get(name, {}):
                passing.discard((name, token))
                self._holders[name].pop(token, None)  # already removed if its session has ended
        for grant in sorted(granted, key=lambda grant: grant.token):
            self._grant(entry, grant, before.get(grant.name, {}), passing)
        for name, token in passing:
            self.complain(
                "locks", f"{name} released at {entry.index} with token {token}, which has no holder"
            )
        self.count("granted", len(granted))
        self.count("released", len(released))
        self._compare(entry.index, entry.machine)

    def _grant(
        self,
        entry: Entry,
        grant: LockGranted,
        before: dict[int, Grant],
        passing: set[tuple[str, int]],
    ) -> None:
        holders = self._holders.setdefault(grant.name, {})
        held = before.get(grant.token)
        if held is not None:
            self.complain("tokens rise", f"{grant} at {entry.index}: the token belonged to {held}")
            return
        entry.gave(grant.token, grant)
        if (grant.name, grant.token) in passing or entry.has_lost(grant.session, grant.token):
            # Granted and released in the same entry.
            passing.discard((grant.name, grant.token))
            return
        if holders and not (grant.shared and all(h.shared for h in holders.values())):
            self.complain(
                "mutual exclusion", f"{grant} at {entry.index} while {holders} hold the lock"
            )
        holders[grant.token] = Grant(grant.session, grant.shared)

    def _compare(self, index: int, machine: Machine) -> None:
        """Compare the state machine with the checker."""
        for name, holders in self._holders.items():
            view = machine.locks.view(name, machine.now_ms)
            found = {one.token: (one.session, one.mode == "shared") for one in view.holders}
            expected = {token: (grant.session, grant.shared) for token, grant in holders.items()}
            if found != expected:
                self.complain("locks", f"{name} after {index}: found {found}; expected {expected}")


def turn(client: Client, session: Session) -> Part:
    """Request a lock, perhaps wait, hold it for a while, and release or forget it."""
    rng = client.rng
    wait_ms = 0 if rng.random() < 0.3 else rng.randrange(50, 2_500)
    give_up_us = rng.randrange(10 * MS, 800 * MS) if rng.random() < 0.15 else None
    command = AcquireLock(
        session.id,
        rng.choice(LOCKS),
        shared=rng.random() < 0.25,
        priority=rng.choice((0, 0, 0, 5)),
        wait_ms=wait_ms,
        # Refused until an upgrade is finished.
        note=rng.choice((None, None, None, "deploy 812")),
    )
    outcome = yield from client.call(command, give_up_us=give_up_us)
    session.note(outcome)
    if not isinstance(outcome, LockGranted):
        return
    yield Pause(1 + int(rng.expovariate(1 / (60 * MS))))
    if rng.random() < 0.1:
        return  # Forget the lock: the end of the session releases it.
    token = outcome.token if rng.random() < 0.95 else outcome.token - 1
    outcome = yield from client.call(ReleaseLock(session.id, command.name, token))
    session.note(outcome)


WORKLOAD = Workload("locks", checker=LockChecker, turn=turn)
