"""Compare the state machine with the model, and check invariants, on random entries.

A failing test prints its number. `--seed N` selects other entries.
"""

from __future__ import annotations

import pytest

from coterie.api import limits
from coterie.api.locks import AcquireLock, AcquireLocks, LockGranted, LocksGranted
from coterie.api.schema.base import Outcome, Queued, Void
from coterie.api.sessions import (
    SessionClosed,
    SessionHold,
    SessionOpened,
    SessionRenewed,
    SessionsRenewed,
    SessionWait,
)
from coterie.machine.kernel.entry import LogEntry, RequestId, RequestOutcome
from coterie.machine.machine import Machine
from coterie.wire import cbor
from tests.machine.model import Model
from tests.machine.snapshots import reloaded
from tests.machine.walk import LOCKS, Walk
from tests.walks import mostly_long, walk_rng

WALKS = range(100)
ENTRIES = 100


@pytest.mark.parametrize("number", mostly_long(WALKS))
def test_the_machine_behaves_like_the_model(number: int, seed: int) -> None:
    """All outcomes are those of the model, in the same order."""
    walk, machine, model = Walk(walk_rng(seed, number)), Machine(), Model()
    index = 0
    for _ in range(ENTRIES):
        index += walk.rng.choice((1, 1, 1, 7))
        batch = walk.batch(machine.next_deadline_ms())
        answers = machine.apply(index, batch)
        assert answers == model.apply(index, batch)
        walk.read(answers)
        deadlines = [s.ends_ms for s in model.sessions] + [w.until_ms for w in model.waits]
        assert machine.next_deadline_ms() == min(deadlines, default=None)


@pytest.mark.parametrize("number", mostly_long(range(60)))
def test_the_machine_behaves_like_the_model_where_many_locks_are_asked_for_at_once(
    number: int, seed: int
) -> None:
    """A few sessions acquire several locks and single ones, in random order."""
    walk, machine, model = (
        Walk(walk_rng(seed, 2000 + number), several=0.6),
        Machine(),
        Model(),
    )
    for index in range(1, 2 * ENTRIES + 1):
        batch = walk.batch(machine.next_deadline_ms())
        answers = machine.apply(index, batch)
        assert answers == model.apply(index, batch)
        walk.read(answers)
        if index % 20 == 0:
            machine = reloaded(machine)


@pytest.mark.parametrize("number", mostly_long(range(20)))
def test_the_machine_keeps_its_limits_as_the_model_does(
    number: int, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This is also true at low limits."""
    monkeypatch.setattr(limits, "SESSIONS_MAX", 5)
    monkeypatch.setattr(limits, "LOCKS_MAX", 2)
    monkeypatch.setattr(limits, "OWNED_PER_SESSION_MAX", 2)
    monkeypatch.setattr(limits, "WAITERS_PER_LOCK_MAX", 2)
    monkeypatch.setattr(limits, "MULTI_WAITS_PER_SESSION_MAX", 1)
    monkeypatch.setattr(limits, "PARKED_MAX", 3)
    monkeypatch.setattr(limits, "IDEMPOTENCY_KEY_MS", 60)
    monkeypatch.setattr(limits, "RECORDS_PER_ROW_MAX", 3)
    walk, machine, model = Walk(walk_rng(seed, 1000 + number)), Machine(), Model()
    for index in range(1, ENTRIES + 1):
        batch = walk.batch(machine.next_deadline_ms())
        answers = machine.apply(index, batch)
        assert answers == model.apply(index, batch)
        walk.read(answers)
        machine = reloaded(machine)


@pytest.mark.parametrize("number", mostly_long(WALKS))
def test_a_loaded_machine_behaves_like_the_original(number: int, seed: int) -> None:
    """Two machines with the same log have equal outcomes, digests and dumps, even if one was loaded."""
    walk, steady, moved = Walk(walk_rng(seed, number)), Machine(), Machine()
    moves = set(walk.rng.sample(range(ENTRIES), 5))
    for index in range(1, ENTRIES + 1):
        batch = walk.batch(steady.next_deadline_ms())
        answers = steady.apply(index, batch)
        assert moved.apply(index, batch) == answers
        assert moved.digest == steady.digest
        walk.read(answers)
        if index in moves:
            moved = reloaded(moved)
    assert moved.full_digest(cbor.encode) == steady.full_digest(cbor.encode)


@pytest.mark.parametrize("number", mostly_long(WALKS))
def test_the_invariants_hold_on_every_walk(number: int, seed: int) -> None:
    """Check mutual exclusion, tokens, TTLs, the end of sessions, and exactly-once execution."""
    walk, machine, invariants = Walk(walk_rng(seed, number)), Machine(), Invariants()
    for index in range(1, ENTRIES + 1):
        batch = walk.batch(machine.next_deadline_ms())
        answers = machine.apply(index, batch)
        invariants.look(machine, batch, answers)
        walk.read(answers)


class Invariants:
    """Invariants, checked from outcomes and views."""

    def __init__(self) -> None:
        self.newest_token = 0
        self.tokens: dict[int, tuple[str, str]] = {}
        self.ends_ms: dict[str, int] = {}
        self.final: dict[RequestId, Outcome] = {}
        self.lines: dict[str, list[tuple[str, int]]] = {name: [] for name in LOCKS}

    def look(self, machine: Machine, batch: LogEntry, answers: list[RequestOutcome]) -> None:
        """Check the state after an entry."""
        self.leases(machine, batch, answers)
        self.fencing(machine, answers)
        self.locks(machine, batch)
        self.exactly_once(machine, answers)

    def exactly_once(self, machine: Machine, answers: list[RequestOutcome]) -> None:
        """Each request has one final outcome, which is stored until it is acknowledged."""
        for answer in answers:
            if isinstance(answer.outcome, (Queued, Void)):
                continue
            assert self.final.setdefault(answer.request, answer.outcome) == answer.outcome
            assert machine.answer(answer.request) in {None, answer.outcome}

    def fencing(self, machine: Machine, answers: list[RequestOutcome]) -> None:
        """Each token is larger than all earlier ones."""
        before = self.newest_token
        for answer in answers:
            for token, whose in _given(answer.outcome):
                if token not in self.tokens:
                    assert token > before
                    assert token >= machine.index
                assert self.tokens.setdefault(token, whose) == whose
                self.newest_token = max(self.newest_token, token)
        assert self.newest_token <= machine.tokens.last

    def leases(self, machine: Machine, batch: LogEntry, answers: list[RequestOutcome]) -> None:
        """A session ends after its TTL, not earlier unless it is closed."""
        now_ms = machine.now_ms
        fresh = [a.outcome for a in answers if a.request not in self.final]
        closed = {outcome.session for outcome in fresh if isinstance(outcome, SessionClosed)}
        renewed = {id for outcome in fresh for id in _renewed(outcome)}
        live = {info.session: info for info in machine.sessions.list(now_ms, limit=10**6)}
        for id, ends_ms in self.ends_ms.items():
            if ends_ms <= now_ms:
                assert id not in live, f"{id} should have ended at {ends_ms}, it is {now_ms}"
            elif id not in closed:
                assert id in live, f"{id} ended at {now_ms}, before {ends_ms}"
        for id, info in live.items():
            ends_ms = now_ms + info.expires_in_ms
            is_renewed = ends_ms == now_ms + info.ttl_ms
            assert is_renewed or self.ends_ms[id] == ends_ms
            assert not is_renewed or id in renewed or self.ends_ms.get(id, ends_ms) == ends_ms
            self.ends_ms[id] = ends_ms
        self.ends_ms = {id: self.ends_ms[id] for id in live}

    def locks(self, machine: Machine, batch: LogEntry) -> None:
        """Holders are compatible and live, waiters are in order, and none waits without need."""
        now_ms = machine.now_ms
        for name in LOCKS:
            view = machine.locks.view(name, now_ms)
            assert len(view.holders) <= 1 or all(one.mode == "shared" for one in view.holders)
            tokens = [holder.token for holder in view.holders]
            assert tokens == sorted(set(tokens))
            for holder in view.holders:
                owner = machine.sessions.view(holder.session, now_ms)
                assert owner is not None, "a lock outlived the session that held it"
                assert SessionHold("lock", name, holder.token) in owner.holds
            for waiter in view.waiters:
                owner = machine.sessions.view(waiter.session, now_ms)
                assert owner is not None, "a waiter outlived its session"
                assert SessionWait("lock", name, waiter.position) in owner.waits
            if view.waiters:
                head = view.waiters[0]
                is_open = view.mode is None or view.mode == head.mode == "shared"
                assert not is_open or _waits_for_others(machine, head.session, name), (
                    f"the first in the queue of {name} waits needlessly"
                )
            line = [(waiter.session, waiter.priority) for waiter in view.waiters]
            # A session can have several entries in a queue.
            line = [entry for entry in line if line.count(entry) == 1]
            assert [p for _, p in line] == sorted(p for _, p in line)
            # Remaining entries are in the same order as before.
            stayed = [entry for entry in self.lines[name] if entry in line]
            if not _may_queue_again(batch):
                assert stayed == [entry for entry in line if entry in stayed]
            self.lines[name] = line


def _given(outcome: Outcome) -> list[tuple[int, tuple[str, str]]]:
    """Return the tokens of an outcome, with their object and session."""
    if isinstance(outcome, LockGranted):
        return [(outcome.token, (outcome.name, outcome.session))]
    if isinstance(outcome, SessionOpened):
        return [(outcome.token, ("session", outcome.session))]
    if isinstance(outcome, LocksGranted):
        return [(lock.token, (lock.name, outcome.session)) for lock in outcome.locks]
    return []


def _waits_for_others(machine: Machine, session: str, name: str) -> bool:
    """Return whether a session that waits for a lock also waits for another one."""
    owner = machine.sessions.view(session, machine.now_ms)
    assert owner is not None
    return any(wait.kind == "lock" and wait.name != name for wait in owner.waits)


def _renewed(outcome: Outcome) -> list[str]:
    if isinstance(outcome, (SessionOpened, SessionRenewed)):
        return [outcome.session]
    return [id for id, _, _ in outcome.renewed] if isinstance(outcome, SessionsRenewed) else []


def _may_queue_again(batch: LogEntry) -> bool:
    """Return whether a session may leave a queue and join it again within the entry."""
    return any(
        isinstance(request.command, (AcquireLock, AcquireLocks))
        for group in batch.groups
        for request in group.requests
    )


def test_the_walks_cover_every_outcome() -> None:
    """All types of outcomes occur."""
    met: set[str] = set()
    for number in WALKS:
        walk, machine = Walk(walk_rng(0, number)), Machine()
        for index in range(1, ENTRIES + 1):
            batch = walk.batch(machine.next_deadline_ms())
            answers = machine.apply(index, batch)
            met.update(type(answer.outcome).__name__ for answer in answers)
            walk.read(answers)
    assert met == {
        "Abandoned",
        "SessionClosed",
        "LockGranted",
        "LocksGranted",
        "GrantEnded",
        "KeyReused",
        "LockHeld",
        "LocksHeld",
        "NotHolder",
        "SessionOpened",
        "Queued",
        "LockReleased",
        "LocksReleased",
        "SessionRenewed",
        "SessionsRenewed",
        "SessionExpired",
        "SessionNotFound",
        "StaleToken",
        "Undecodable",
        "Void",
        "Withdrawn",
    }
