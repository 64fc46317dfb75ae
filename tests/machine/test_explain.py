"""Explanations: sessions that block others, and deadlocks that are likely or only possible."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Mapping

import pytest

from coterie.api.fifos import FifoJoined, JoinFifo
from coterie.api.jobs import ReserveJobs
from coterie.api.locks import AcquireLock, AcquireLocks, LockHeld
from coterie.api.rooms import JoinRoom
from coterie.api.schema.base import Command, Refusal
from coterie.api.semaphores import AcquireSemaphore, SetSemaphore
from coterie.api.tasks import Work, Worked
from coterie.api.tickets import ClaimTicket, TicketClaimed
from coterie.machine import explain as module
from coterie.machine.explain import Edge, Explanation, WaitCycle, explain
from coterie.machine.kernel.entry import Group, LogEntry, LogRequest, Origin
from coterie.machine.machine import Machine
from coterie.wire import cbor
from tests.machine.all_walk import AllWalk
from tests.machine.drive import Drive
from tests.machine.snapshots import load_checked
from tests.walks import mostly_long, scaled


def explained(drive: Drive, session: str, about: tuple[str, str] | None = None) -> Explanation:
    """Return the explanation for a session."""
    found = explain(drive.machine.core, session, drive.machine.now_ms, about)
    assert found is not None
    return found


def hold_and_wait(drive: Drive, *steps: tuple[str, str, str]) -> None:
    """Let sessions hold a lock and wait for another: (session, held lock, wanted lock)."""
    for session, held, _ in steps:
        drive.one(AcquireLock(session, held))
    for session, _, wanted in steps:
        drive.one(AcquireLock(session, wanted, wait_ms=9000))


def test_a_session_that_is_not_there_has_no_explanation() -> None:
    """A session that does not wait has an empty explanation."""
    drive = Drive()
    (ann,) = drive.open(9000)
    assert explain(drive.machine.core, "9-no", 0) is None
    assert explained(drive, ann) == Explanation((), None, 1, True)


def test_a_circle_of_locks_is_likely() -> None:
    """It is found for all its sessions, and for one that waits for them."""
    drive = Drive()
    ann, bob, cid, dan = drive.open(9999, 9999, 9999, 9999)
    hold_and_wait(drive, (ann, "a", "b"), (bob, "b", "c"), (cid, "c", "a"))
    circle = explained(drive, bob).cycle
    assert circle == WaitCycle(
        True,
        (
            Edge(bob, "lock", "c", cid),
            Edge(cid, "lock", "a", ann),
            Edge(ann, "lock", "b", bob),
        ),
    )
    drive.one(AcquireLock(dan, "a", wait_ms=9000))
    found = explained(drive, dan).cycle
    assert found is not None
    assert found.is_likely
    assert dan not in [edge.session for edge in found.edges]


def test_a_chain_is_not_a_cycle() -> None:
    """The last session can continue."""
    drive = Drive()
    ann, bob, cid = drive.open(9999, 9999, 9999)
    hold_and_wait(drive, (ann, "a", "b"), (bob, "b", "c"))
    drive.one(AcquireLock(cid, "d"))
    assert explained(drive, ann).cycle is None


def test_one_of_two_sharers_in_the_circle_is_enough() -> None:
    """A request for exclusive mode needs both holders to release the lock."""
    drive = Drive()
    ann, bob, cid = drive.open(9999, 9999, 9999)
    drive.one(AcquireLock(ann, "a"))
    drive.one(AcquireLock(bob, "s", shared=True))
    drive.one(AcquireLock(cid, "s", shared=True))
    drive.one(AcquireLock(ann, "s", wait_ms=9000))
    assert explained(drive, ann).cycle is None
    drive.one(AcquireLock(bob, "a", wait_ms=9000))
    circle = explained(drive, ann).cycle
    assert circle is not None
    assert circle.is_likely


def test_only_real_waits_are_a_deadlock() -> None:
    """The session itself does not wait for the lock, but its blockers may be in a deadlock."""
    drive = Drive()
    ann, bob, cid, dan = drive.open(9999, 9999, 9999, 9999)
    drive.one(AcquireLock(ann, "s", shared=True))
    drive.one(AcquireLock(bob, "b"))
    drive.one(AcquireLock(bob, "s", wait_ms=9000))
    assert explained(drive, ann, ("lock", "s")).cycle is None
    assert explained(drive, ann, ("lock", "b")).cycle is None
    drive.one(AcquireLock(ann, "b", wait_ms=9000))
    for session, name in ((ann, "s"), (ann, "b"), (cid, "s"), (cid, "b")):
        circle = explained(drive, session, ("lock", name)).cycle
        assert circle is not None
        assert circle.is_likely
        assert {edge.session for edge in circle.edges} == {ann, bob}
    assert explained(drive, dan, ("lock", "free")).cycle is None


def test_units_may_come_from_any_holder() -> None:
    """A cycle with a semaphore is a likely deadlock only if all its holders are in it."""
    drive = Drive()
    ann, bob, cid = drive.open(9999, 9999, 9999)
    drive.one(SetSemaphore("s", 2))
    drive.ask(AcquireSemaphore(bob, "s"), AcquireSemaphore(cid, "s"), AcquireLock(ann, "a"))
    drive.one(AcquireSemaphore(ann, "s", wait_ms=9000))
    drive.one(AcquireLock(bob, "a", wait_ms=9000))
    circle = explained(drive, ann).cycle
    assert circle is not None
    assert not circle.is_likely
    drive.one(AcquireLock(cid, "a", wait_ms=9000))
    circle = explained(drive, ann).cycle
    assert circle is not None
    assert circle.is_likely


def test_a_waiter_for_several_locks_needs_all_of_them() -> None:
    """One of the locks in the cycle is enough, even if the other one will be released."""
    drive = Drive()
    ann, bob, cid = drive.open(9999, 9999, 9999)
    drive.one(AcquireLock(ann, "a"))
    drive.one(AcquireLock(bob, "b"))
    drive.one(AcquireLock(cid, "c"))
    drive.one(AcquireLocks(ann, (("b", False), ("c", False)), wait_ms=9000))
    assert explained(drive, ann).cycle is None
    assert [want.name for want in explained(drive, ann).wants] == ["b", "c"]
    drive.one(AcquireLock(bob, "a", wait_ms=9000))
    circle = explained(drive, ann).cycle
    assert circle == WaitCycle(True, (Edge(ann, "lock", "b", bob), Edge(bob, "lock", "a", ann)))


def test_a_session_with_two_separate_waits_may_continue_with_either() -> None:
    """Another thread of the session may release the object, so a deadlock is not likely."""
    drive = Drive()
    ann, bob, cid = drive.open(9999, 9999, 9999)
    hold_and_wait(drive, (ann, "a", "b"), (bob, "b", "a"))
    drive.one(AcquireLock(cid, "c"))
    drive.one(AcquireLock(ann, "c", wait_ms=9000))
    circle = explained(drive, ann).cycle
    assert circle is not None
    assert not circle.is_likely


def test_shared_holders_do_not_block_a_shared_request() -> None:
    """Readers do not block each other, so they do not complete a cycle."""
    drive = Drive()
    ann, bob, cid = drive.open(9999, 9999, 9999)
    drive.one(AcquireLock(ann, "a", shared=True))
    drive.one(AcquireLock(bob, "a", wait_ms=9000))
    drive.one(AcquireLock(cid, "a", shared=True, wait_ms=9000))
    (want,) = explained(drive, cid).wants
    assert [each.blocker.session for each in want.obstacles] == [bob]


def test_the_expiry_of_the_blocking_holders_is_reported() -> None:
    """This is when the last holder expires if none is renewed."""
    drive = Drive()
    ann, bob, cid = drive.open(500, 800, 9999)
    drive.ask(AcquireLock(ann, "a", shared=True), AcquireLock(bob, "a", shared=True))
    drive.one(AcquireLock(cid, "a", wait_ms=300), now_ms=100)
    (want,) = explained(drive, cid).wants
    assert (want.free_in_ms, want.ends_in_ms, want.position) == (700, 300, 1)
    assert [each.expires_in_ms for each in want.obstacles] == [400, 700]


def test_a_long_queue_is_counted_to_its_end() -> None:
    """The position is that of a refusal, even if not all waiters ahead are shown."""
    drive = Drive()
    ann, bob, *others = drive.open(*[9999] * 152)
    drive.ask(AcquireLock(ann, "a"), AcquireLock(bob, "a", priority=1, wait_ms=9000))
    drive.ask(*(AcquireLock(other, "a", wait_ms=9000) for other in others[1:]))
    refusal = drive.one(AcquireLock(others[0], "a"))
    (want,) = explained(drive, others[0], ("lock", "a")).wants
    assert isinstance(refusal, LockHeld)
    assert want.position == refusal.position == 150
    assert (len(want.obstacles), want.shown_all, want.free_in_ms) == (100, False, 9999)


def test_the_expiry_is_omitted_if_not_all_holders_are_shown() -> None:
    """The time is unknown then."""
    drive = Drive()
    sessions = drive.open(*[9999] * 102)
    drive.ask(*(AcquireLock(session, "a", shared=True) for session in sessions[1:]))
    (want,) = explained(drive, sessions[0], ("lock", "a")).wants
    assert (want.position, want.shown_all, want.free_in_ms) == (1, False, None)


ASKS: Mapping[str, Callable[[str, str], Command]] = {
    "lock": AcquireLock,
    "semaphore": AcquireSemaphore,
    "ticket": ClaimTicket,
    "tube": lambda session, name: ReserveJobs((name,), session=session),
    "task": Work,
    "fifo": lambda _, name: JoinFifo(name, "new"),
    "room": lambda _, name: JoinRoom(name),
}
"""Requests without a wait, by kind."""


@pytest.mark.parametrize("number", mostly_long(range(8)))
def test_a_prediction_equals_the_outcome(number: int, seed: int) -> None:
    """This is checked for all sessions and kinds, and for objects that do not exist."""
    rng = random.Random(seed * 1000 + number)
    walk, machine = AllWalk(rng), Machine()
    seen: Counter[tuple[str, bool]] = Counter()
    for index in range(1, 161):
        walk.pass_time(machine)
        walk.read(machine.apply(index, walk.batch(machine)))
        session_size = [(kind, "none") for kind in ASKS]
        session_size += [("lock", name) for name, _ in machine.locks]
        session_size += [("semaphore", name) for name in machine.semaphores.names]
        session_size += [("ticket", name) for name in machine.tickets.names]
        session_size += [("tube", name) for name in machine.jobs.store.tubes]
        session_size += [("task", name) for name in machine.tasks.names]
        session_size += [("fifo", fifo.name) for fifo in machine.fifos]
        sessions = [session.id for session in machine.sessions]
        if index % 4 or not sessions:
            continue
        session, (kind, name) = rng.choice(sessions), rng.choice(session_size)
        waits = machine.sessions.view(session, machine.now_ms).waits
        if (kind, name) in {(wait.kind, wait.name) for wait in waits}:
            continue
        found = explain(machine.core, session, machine.now_ms, (kind, name))
        assert found is not None
        (want,) = found.wants
        copy = load_checked(machine.dump())
        request = LogRequest(1, ASKS[kind](session, name))
        group = Group(Origin("asks", 1), 0, (request,))
        answers = copy.apply(index + 1, LogEntry(machine.now_ms, machine.core.wall_ms, (group,)))
        (answer,) = (each.outcome for each in answers if each.request.node == "asks")
        seen[kind, want.refusal is None] += 1
        if want.refusal is None:
            assert want.obstacles == ()
            assert not isinstance(answer, Refusal)
            assert getattr(answer, "jobs", True)
            assert getattr(answer, "tasks", True)
        elif kind == "fifo" and isinstance(answer, FifoJoined):
            assert answer.position == want.position > 1
        elif kind == "task" and isinstance(answer, Worked):
            assert not answer.tasks
        elif isinstance(answer, TicketClaimed) and machine.sessions.get(session).sweep_ms:
            # As in ticketd, its next claim returns the ticket that it has, and no further one.
            assert answer.token in machine.sessions.get(session).owned.values()
        else:
            assert answer == want.refusal
            assert want.position == getattr(answer, "position", want.position)
    assert len(seen) > 5


@pytest.mark.parametrize(("bound", "most"), [("SESSIONS_MAX", 2), ("STEPS_MAX", 3)])
def test_an_explanation_beyond_a_limit_is_marked_as_incomplete(
    bound: str, most: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A cycle beyond a limit is not found, and the explanation is marked as incomplete."""
    drive = Drive()
    ann, bob, cid = drive.open(9999, 9999, 9999)
    hold_and_wait(drive, (ann, "a", "b"), (bob, "b", "c"), (cid, "c", "a"))
    monkeypatch.setattr(module, bound, most)
    found = explained(drive, ann)
    assert not found.is_complete
    assert found.cycle is None or not found.cycle.is_likely


@pytest.mark.parametrize("number", mostly_long(range(scaled(6))))
def test_every_state_can_be_explained_without_changing_it(number: int, seed: int) -> None:
    """Check the explanation of every session during a random walk of all primitives.

    A likely deadlock is a real cycle: each of its sessions waits, and is blocked by the next one.
    """
    walk, machine = AllWalk(random.Random(seed * 1000 + number)), Machine()
    for index in range(1, 121):
        walk.pass_time(machine)
        walk.read(machine.apply(index, walk.batch(machine)))
        if index % 10:
            continue
        before = machine.full_digest(cbor.encode)
        for info in machine.sessions.list(machine.now_ms):
            for about in (None, ("lock", "door"), ("ticket", "r"), ("tube", "mail"), ("fifo", "f")):
                found = explain(machine.core, info.session, machine.now_ms, about)
                assert found is not None
                assert found.is_complete
            found = explain(machine.core, info.session, machine.now_ms)
            assert found is not None
            waits = {(wait.kind, wait.name): wait.position for wait in info.waits}
            assert {(want.kind, want.name): want.position for want in found.wants} == waits
            if found.cycle is not None and found.cycle.is_likely:
                edges = found.cycle.edges
                for edge, following in zip(edges, (*edges[1:], edges[0]), strict=True):
                    assert edge.blocked_by == following.session
                    owner = machine.sessions.view(edge.session, machine.now_ms)
                    assert owner is not None
                    assert (edge.kind, edge.name) in {(one.kind, one.name) for one in owner.waits}
        assert machine.full_digest(cbor.encode) == before
