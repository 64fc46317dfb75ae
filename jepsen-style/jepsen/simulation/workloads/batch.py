"""Batches: pairs of locks that are always acquired and released together.

Only atomic batches use the pairs. So at each log position, the same session must hold both locks or
none. Other batches use other locks.
"""

from __future__ import annotations

from coterie.api.batch import Batch, Batched, BatchRefused, BatchUnfit
from coterie.api.locks import AcquireLock, LockGranted, LockHeld, LockReleased, ReleaseLock
from coterie.api.schema.base import Command, Outcome, Refusal
from coterie.machine.machine import Machine
from jepsen.simulation.checker import Checker, Complain, Entry
from jepsen.simulation.clients import Client, Part, Pause, Session, Workload
from jepsen.simulation.network import MS

PAIRS = (("sim-left-1", "sim-right-1"), ("sim-left-2", "sim-right-2"))
OTHERS = ("sim-lone-1", "sim-lone-2")


class BatchChecker(Checker):
    """Check that batches are atomic, and that the locks have the holders that the outcomes report."""

    def __init__(self, complain: Complain) -> None:
        super().__init__(complain)
        self._holder: dict[str, tuple[str, int]] = {}

    def applied(self, entry: Entry) -> None:
        for name, (session, token) in list(self._holder.items()):
            if entry.has_lost(session, token):
                del self._holder[name]
        for f in entry.fresh:
            if isinstance(f.command, Batch):
                self._batch(entry, f.command, f.outcome)
        self.check(entry.machine)

    def _batch(self, entry: Entry, batch: Batch, outcome: Outcome) -> None:
        where = f"{batch} got {outcome} at {entry.index}"
        if isinstance(outcome, BatchRefused | BatchUnfit):
            self.count("refused")
            if not batch.atomic:
                self.complain("batches", f"{where}, but the batch is not atomic")
            return
        if not isinstance(outcome, Batched) or len(outcome.outcomes) != len(batch.commands):
            self.complain("batches", where)
            return
        self.count("atomic" if batch.atomic else "plain")
        if batch.atomic and any(isinstance(single, Refusal) for single in outcome.outcomes):
            self.complain("all or none", where)
        for command, single in zip(batch.commands, outcome.outcomes, strict=True):
            self._single(entry, command, single)

    def _single(self, entry: Entry, command: Command, outcome: Outcome) -> None:
        where = f"{command} got {outcome} at {entry.index}"
        if isinstance(outcome, LockGranted):
            held = self._holder.get(outcome.name)
            if held == (outcome.session, outcome.token):
                return
            if held is not None:
                self.complain("mutual exclusion", f"{where} while {held} holds the lock")
            entry.gave(outcome.token, outcome)
            if not entry.has_lost(outcome.session, outcome.token):
                self._holder[outcome.name] = (outcome.session, outcome.token)
        elif isinstance(outcome, LockReleased) and isinstance(command, ReleaseLock):
            held = self._holder.pop(outcome.name, None)
            if held != (command.session, command.token) and command.session not in entry.ending:
                self.complain("batches", f"{where}, but {held} held the lock")
        elif isinstance(outcome, LockHeld):
            is_free = outcome.name not in self._holder
            # The previous holder may have ended later in this entry.
            if is_free and not entry.ending:
                self.complain("batches", f"{where}, but the lock has no holder")

    def check(self, machine: Machine) -> None:
        """Compare the state machine with the checker, and check the pairs."""
        for name in (*OTHERS, *(name for pair in PAIRS for name in pair)):
            view = machine.locks.view(name, machine.now_ms)
            found = [(one.session, one.token) for one in view.holders]
            expected = [self._holder[name]] if name in self._holder else []
            if found != expected:
                self.complain("batches", f"{name}: found {found}; expected {expected}")
        for left, right in PAIRS:
            holders = [
                [one.session for one in machine.locks.view(name, machine.now_ms).holders]
                for name in (left, right)
            ]
            if holders[0] != holders[1] and not machine.sessions.ending.keys() >= {
                *holders[0],
                *holders[1],
            }:
                self.complain("all or none", f"{left} and {right} are held by {holders}")


def turn(client: Client, session: Session) -> Part:
    """Acquire and release a pair in one batch each, or use single locks."""
    rng = client.rng
    is_pair = rng.random() < 0.7
    names = list(rng.choice(PAIRS) if is_pair else OTHERS)
    rng.shuffle(names)
    commands: list[Command] = [AcquireLock(session.id, name) for name in names]
    if not is_pair:
        # A refusal does not affect the other commands.
        commands.insert(1, ReleaseLock(session.id, names[0], 0))
    outcome = yield from client.call(Batch(tuple(commands), atomic=is_pair))
    if not isinstance(outcome, Batched):
        return
    for single in outcome.outcomes:
        session.note(single)
    grants = [single for single in outcome.outcomes if isinstance(single, LockGranted)]
    yield Pause(1 + int(rng.expovariate(1 / (60 * MS))))
    if not grants or rng.random() < 0.1:
        return  # Forget the locks: the end of the session releases them.
    wrong = int(rng.random() < 0.1)
    releases = [ReleaseLock(session.id, grant.name, grant.token) for grant in grants]
    last = grants[-1]
    releases[-1] = ReleaseLock(last.session, last.name, last.token - wrong)
    outcome = yield from client.call(Batch(tuple(releases), atomic=is_pair))
    if isinstance(outcome, Batched):
        for single in outcome.outcomes:
            session.note(single)


WORKLOAD = Workload("batch", checker=BatchChecker, turn=turn)
