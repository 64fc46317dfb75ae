"""All primitives together, with the same sessions.

To repeat a random walk: pytest "tests/machine/test_all.py::…[number]" --seed N
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Any

import msgspec
import pytest

from coterie.api import limits
from coterie.api.batch import Batch, Batched, BatchRefused, BatchUnfit
from coterie.api.schema.base import GrantEnded, Queued, QueueFull, Refusal, Void, Withdrawn
from coterie.api.watch import WatchEvent
from coterie.gateway.events.matching import event_fields
from coterie.machine.kernel.core import TEMPORARY
from coterie.machine.kernel.entry import LogEntry, RequestOutcome
from coterie.machine.machine import Machine
from coterie.wire import cbor
from tests.machine.all_walk import AllWalk
from tests.machine.live_state import differences
from tests.machine.snapshots import encoded_state, load_checked
from tests.walks import mostly_long, scaled, walk_rng

ENTRIES = 150
WALKS = scaled(12)
MEMORY = frozenset(
    (
        "machine",
        "outages",
        "asked",
        "origins",
        "answers",
        "keys",
        "receivers",
        "pending",
        "turn",
        "backlog",
        "releases",
        "blocked",
        "revocation waits",
        "end",
    )
)
"""Records of requests. Their outcomes can refer to objects that have ended."""

Tables = dict[str, list[Any]]


def walk_of(seed: int, number: int) -> AllWalk:
    """Return a random walk."""
    return AllWalk(walk_rng(seed, number))


def tables(machine: Machine) -> Tables:
    """Return the records of a state machine by kind."""
    found: Tables = {}
    for kind, *rest in machine.dump():
        if kind not in ("machine", "end"):
            found.setdefault(kind, []).extend(rest[0])
    return found


def objects(machine: Machine) -> dict[str, bytes]:
    """Return all records except for those of requests."""
    return {
        kind: cbor.encode(records)
        for kind, records in tables(machine).items()
        if kind not in MEMORY
    }


def texts(value: Any) -> Iterator[str]:
    """Yield all texts in a value."""
    if isinstance(value, str):
        yield value
    elif isinstance(value, (list, tuple)):
        for item in value:
            yield from texts(item)
    elif isinstance(value, dict):
        for item in value.values():
            yield from texts(item)


class Invariants:
    """Checks a state machine after every entry."""

    def __init__(self) -> None:
        self.opened: set[str] = set()
        self.waiting: set[Any] = set()
        self.held: dict[str, tuple[int, list[Any]]] = {}
        self.last_token = 0
        self.ending: dict[str, int] = {}
        self.revoked: dict[int, int] = {}

    def look(self, machine: Machine, answers: list[RequestOutcome]) -> None:
        """Run all checks."""
        self.of_time(machine)
        self.of_answers(answers)
        records = tables(machine)
        for kind in records.keys() & {"jobs", "tasks"}:
            records[kind] = [row[:-1] for row in records[kind]]  # Without the principal.
        if "tickets" in records:
            # Up to `is_orphan`. The previous issuers follow, which can have ended.
            records["tickets"] = [row[:9] for row in records["tickets"]]
        live = {session.id for session in machine.sessions}
        self.opened |= live
        self.of_ended_sessions(records, self.opened - live)
        self.of_sessions(machine, records, live)
        self.of_ending_sessions(machine)
        self.of_revocations(machine)
        self.of_temporary_sessions(machine)
        self.of_events(machine)
        self.of_revisions(machine)
        self.of_counts(machine, records)

    def of_time(self, machine: Machine) -> None:
        """Check that no due deadline was missed, except for those of the current time, unless no steps were left."""
        deadline_ms, now_ms = machine.core.deadlines.next_ms(), machine.now_ms
        assert deadline_ms is None or deadline_ms >= now_ms or machine.core.turn
        deadline_ms = machine.next_deadline_ms()
        if deadline_ms is not None and deadline_ms <= now_ms:
            machine = load_checked(machine.dump())
            for _ in range(1_000):
                if (machine.next_deadline_ms() or now_ms + 1) > now_ms and not machine.is_behind:
                    break
                machine.apply(machine.index + 1, LogEntry(now_ms, machine.core.wall_ms))
            deadline_ms = machine.next_deadline_ms()
            assert deadline_ms is None or deadline_ms > now_ms

    def of_answers(self, answers: list[RequestOutcome]) -> None:
        """Check that each waiting request gets exactly one outcome."""
        for answer in answers:
            if isinstance(answer.outcome, Queued):
                self.waiting.add(answer.request)
            else:
                self.waiting.discard(answer.request)

    def of_ended_sessions(self, records: Tables, ended: set[str]) -> None:
        """Check that ended sessions have no objects, except for those that the next sweep removes."""
        for kind, rows in records.items():
            if kind == "tickets":
                is_orphan = -1
                rows = [row for row in rows if not row[is_orphan]]
            elif kind in {"jobs", "finished jobs", "tasks"}:
                # The last error, and the last run of a task, can have the session id.
                rows = [[one for one in row if not isinstance(one, list | tuple)] for row in rows]
            elif kind == "holds":
                # The stored response of a claim has the issuer of that time.
                rows = [row[:5] for row in rows]
            if kind not in MEMORY:
                left = ended.intersection(texts(rows))
                assert not left, f"{kind} still know of {left}"

    def of_ending_sessions(self, machine: Machine) -> None:
        """Check that ending sessions are granted nothing, and never live again."""
        before, self.ending = (
            self.ending,
            {s.id: len(s.owned) for s in machine.sessions.ending.values()},
        )
        assert set(self.ending) == {s.id for s in machine.sessions if s.is_ending}
        for id, held in before.items():
            assert machine.sessions.get(id) is None
            assert self.ending.get(id, 0) <= held
        for event in machine.core.events:
            assert event.session not in before or event.what not in {"granted", "reserved"}

    def of_revocations(self, machine: Machine) -> None:
        """Check that no command extends a revoked grant or session."""
        before, self.revoked = (
            self.revoked,
            {
                token: (session if token == session.token else revocation).deadline_ms
                for session in machine.sessions
                for token, revocation in (session.revoked or {}).items()
            },
        )
        for token in before.keys() & self.revoked.keys():
            assert self.revoked[token] <= before[token]

    def of_temporary_sessions(self, machine: Machine) -> None:
        """Check that none is left without a use, and that only a waiting one has the deadline of its wait."""
        for session in machine.sessions:
            if session.is_temporary and not session.is_ending:
                is_closed_next = (TEMPORARY, session.id) in machine.core.pending
                assert session.size or session.revoked or is_closed_next
                assert (
                    not session.is_opening or session.entries or session.revoked or is_closed_next
                )

    def of_events(self, machine: Machine) -> None:
        """Check that the API declares all members of events."""
        for event in machine.core.events:
            fields = event_fields(machine.index, 0, event)
            assert fields.keys() <= set(WatchEvent.__struct_fields__)
            msgspec.convert(fields, WatchEvent)

    def of_sessions(self, machine: Machine, records: Tables, live: set[str]) -> None:
        """Check that sessions and primitives agree on holds and waits."""
        held: Counter[str] = Counter()
        for session in machine.sessions:
            held.update(target[0] for target in session.owned)
            tokens = list(session.owned.values())
            assert all(token > session.token for token in tokens)

        def with_session(kind: str) -> int:
            return sum(bool(live.intersection(texts(row))) for row in records.get(kind, []))

        assert held["lock"] == with_session("lock grants") == len(records.get("lock grants", []))
        assert held["semaphore"] == with_session("semaphore grants")
        issued = sum(bool(row[3]) and not row[-1] for row in records.get("tickets", []))
        assert held["ticket"] == issued + with_session("ticket claims")
        assert held["tube"] == with_session("reservations") + with_session("kept tubes")
        at_tasks = ("pool workers", "tasks", "tasks to stop")
        assert held["task"] == sum(with_session(kind) for kind in at_tasks)
        assert set(held) <= {"lock", "semaphore", "ticket", "tube", "task"}

        mine = [place for s in machine.sessions for place in (s.entries or {}).values()]
        theirs = [place for primitive in machine.primitives for place in primitive.entries()]
        owned = [place for place in theirs if place.session is not None]
        assert sorted(map(id, mine)) == sorted(map(id, owned))
        assert machine.core.parked == sum(len(place.waits) for place in theirs)
        for place in theirs:
            assert place.waits
            assert machine.core.position(place) >= 0

    def of_revisions(self, machine: Machine) -> None:
        """Check that the revision of a session changes exactly if its grants have changed.

        A grant that began and ended in the same entry also counts.
        """
        before, self.held = self.held, {}
        may_have_passed = machine.tokens.last != self.last_token
        self.last_token = machine.tokens.last
        for session in machine.sessions:
            held = [
                (
                    target,
                    token,
                    target[0] == "semaphore" and machine.semaphores.units(target[1], token),
                )
                for target, token in session.owned.items()
            ]
            self.held[session.id] = session.holds_revision, held
            revision, known = before.get(session.id, (0, []))
            assert session.holds_revision >= revision
            assert held == known or session.holds_revision > revision
            assert held != known or may_have_passed or session.holds_revision == revision

    def of_counts(self, machine: Machine, records: Tables) -> None:
        """Check that the counters agree with the snapshot."""
        counts = machine.counts()

        def number(kind: str) -> int:
            return len(records.get(kind, []))

        assert counts.sessions == number("sessions")
        assert counts.semaphores == number("semaphores")
        assert counts.semaphore_grants == number("semaphore grants")
        assert counts.tickets == number("tickets")
        assert counts.ticket_claims == number("ticket claims")
        assert counts.fifos == number("fifos")
        assert counts.fifo_tickets == number("fifo tickets")
        assert counts.rooms == number("rooms")
        # A row of packed jobs begins with their ids, of 8 bytes each.
        packed = sum(len(row[0]) // 8 for row in records.get("packed jobs", []))
        assert counts.jobs == number("jobs") + packed
        assert counts.jobs_reserved == number("reservations")
        assert counts.pools == number("pools")
        assert counts.tasks == number("tasks")
        assert counts.pool_workers == number("pool workers")
        assert counts.parked == number("waits")
        assert counts.keys + counts.slots == number("keys")
        assert counts.answers == number("answers")


@pytest.mark.parametrize("number", mostly_long(range(WALKS)))
def test_invariants(number: int, seed: int) -> None:
    walk, machine, invariants = walk_of(seed, number), Machine(), Invariants()
    for index in range(1, ENTRIES + 1):
        walk.pass_time(machine)
        answers = machine.apply(index, walk.batch(machine))
        walk.read(answers)
        invariants.look(machine, answers)


@pytest.mark.parametrize("number", mostly_long(range(WALKS // 2)))
def test_a_machine_loaded_from_a_snapshot_behaves_like_the_original(number: int, seed: int) -> None:
    """With the same outcomes, events, digests and final state."""
    walk, machine = walk_of(seed, number), Machine()
    copy: Machine | None = None
    for index in range(1, ENTRIES + 1):
        walk.pass_time(machine)
        entry = walk.batch(machine)
        if copy is None or walk.rng.random() < 0.05:
            copy = load_checked(machine.dump())
            assert [*differences(machine, copy)] == []
            assert encoded_state(copy) == encoded_state(machine)
        answers = machine.apply(index, entry)
        assert copy.apply(index, entry) == answers
        assert copy.digest == machine.digest
        assert list(copy.history.after(index - 1)) == list(machine.history.after(index - 1))
        assert copy.next_deadline_ms() == machine.next_deadline_ms()
        assert copy.next_wall_ms() == machine.next_wall_ms()
        assert copy.counts() == machine.counts()
        walk.read(answers)
    assert copy is not None
    assert encoded_state(copy) == encoded_state(machine)


LOW_LIMITS = {
    "SESSIONS_MAX": 6,
    "LOCKS_MAX": 3,
    "OWNED_PER_SESSION_MAX": 5,
    "WAITERS_PER_LOCK_MAX": 2,
    "MULTI_WAITS_PER_SESSION_MAX": 1,
    "SEMAPHORES_MAX": 2,
    "GRANTS_PER_SEMAPHORE_MAX": 2,
    "WAITERS_PER_SEMAPHORE_MAX": 2,
    "RESOURCES_MAX": 2,
    "TICKETS_PER_RESOURCE_MAX": 2,
    "WAITERS_PER_RESOURCE_MAX": 2,
    "FIFOS_MAX": 2,
    "TICKETS_PER_FIFO_MAX": 3,
    "FIFO_TICKETS_MAX": 5,
    "HOLDS_KEPT_MAX": 3,
    "ROOMS_MAX": 1,
    "JOBS_MAX": 8,
    "UNPACKED_JOBS_MAX": 3,
    "TUBES_MAX": 3,
    "WAITERS_PER_TUBE_MAX": 2,
    "RESERVED_BYTES_MAX": 3,
    "POOLS_MAX": 2,
    "TASKS_MAX": 6,
    "TASKS_PER_POOL_MAX": 4,
    "TASKS_PER_WORKER_MAX": 2,
    "WORKERS_PER_POOL_MAX": 2,
    "PARKED_MAX": 6,
    "REPEATED_GRANTS_MAX": 2,
    "HOLD_RANGES_MAX": 3,
    "EVENTS_KEPT_MAX": 20,
    "KEYS_MEMORY_MAX": 4_000,
    "IDEMPOTENCY_KEY_MS": 50,
    "RECORDS_PER_ROW_MAX": 3,
}


@pytest.mark.parametrize("low", [LOW_LIMITS, {"STEPS_PER_ENTRY": 150}], ids=["all", "budget"])
@pytest.mark.parametrize("number", mostly_long(range(WALKS // 3)))
def test_invariants_at_the_limits(
    number: int, low: dict[str, Any], seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also for atomic batches and loaded snapshots."""
    for limit, most in low.items():
        assert hasattr(limits, limit)
        monkeypatch.setattr(limits, limit, most)
    walk, machine, invariants = walk_of(seed, number), Machine(), Invariants()
    copy = Machine()
    for index in range(1, ENTRIES + 1):
        walk.pass_time(machine)
        entry = walk.batch(machine)
        if walk.rng.random() < 0.1:
            copy = load_checked(machine.dump())
            assert [*differences(machine, copy)] == []
        answers = machine.apply(index, entry)
        assert copy.apply(index, entry) == answers
        assert list(copy.history.after(index - 1)) == list(machine.history.after(index - 1))
        assert copy.digest == machine.digest
        asked = {r.seq: r.command for group in entry.groups for r in group.requests}
        for answer in answers:
            command, outcome = asked.get(answer.request.seq), answer.outcome
            if isinstance(command, Batch) and command.atomic and isinstance(outcome, Batched):
                # Except in a repeat.
                refusals = [single for single in outcome.outcomes if isinstance(single, Refusal)]
                assert all(isinstance(single, GrantEnded) for single in refusals), command
        walk.read(answers)
        invariants.look(machine, answers)
    assert encoded_state(copy) == encoded_state(machine)


@pytest.mark.parametrize("number", mostly_long(range(WALKS)))
def test_checks_predict_refusals(number: int, seed: int) -> None:
    """They do not change the state."""
    walk, machine = walk_of(seed, number), Machine()
    for _ in range(ENTRIES):
        walk.pass_time(machine)
        walk.read(machine.apply(machine.index + 1, walk.of([])))
        command = walk.any_command(machine)
        is_unfit = command.opens_session or getattr(command, "hold", None)
        check = None if is_unfit else machine.checks.get(type(command))
        foretold = None
        if check is not None:
            before = encoded_state(machine)
            foretold = check.refusal(command)
            assert isinstance(check.target(command), tuple)
            assert encoded_state(machine) == before
        before_things = objects(machine)
        request = walk.request(machine, command)
        answers = machine.apply(machine.index + 1, walk.of([request]))
        walk.read(answers)
        outcome = next(a.outcome for a in answers if a.request.seq == request.seq)
        if check is not None and not isinstance(outcome, (Void, Withdrawn)):
            # Outside of an atomic batch, these commands can succeed partly.
            is_cancelled = getattr(outcome, "cancelled", True) or outcome.cancel_requested
            is_whole = is_cancelled and not getattr(outcome, "refused", ())
            if foretold is None:
                assert is_whole, (command, outcome)
                assert not isinstance(outcome, (Refusal, Queued)), (command, outcome)
            elif is_whole:
                # A wait has further limits, and an atomic batch never waits.
                waits = getattr(command, "wait_ms", 0) and isinstance(outcome, Queued | QueueFull)
                assert outcome == foretold or waits, (command, outcome)
        if isinstance(outcome, (BatchRefused, BatchUnfit)):
            assert objects(machine) == before_things


def test_the_walks_cover_all_primitives(seed: int) -> None:
    """With refusals, waits, and sessions that end while they hold objects."""
    met: Counter[str] = Counter()
    full = 0
    wanted = (
        "LockGranted LocksGranted UnitsGranted TicketClaimed TicketIssued TurnAccepted RoomJoined "
        "Reserved JobPut Worked Batched BatchRefused BatchUnfit Queued LockHeld"
    )
    # A turn of a FIFO queue needs several matching commands, so a few walks can lack it.
    for number in range(4 * WALKS):
        if number >= WALKS and met.keys() >= set(wanted.split()):
            break
        walk, machine = walk_of(seed, number), Machine()
        for index in range(1, ENTRIES + 1):
            walk.pass_time(machine)
            before = {s.id: s.size for s in machine.sessions}
            answers = machine.apply(index, walk.batch(machine))
            walk.read(answers)
            met.update(type(answer.outcome).__name__ for answer in answers)
            full += sum(
                count > 3 for id, count in before.items() if machine.sessions.get(id) is None
            )
    missing = set(wanted.split()) - set(met)
    assert not missing
    assert full > WALKS // 2
