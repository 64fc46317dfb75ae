"""Several locks in one step: all or none, with the same order in all queues."""

from __future__ import annotations

from typing import Any

import pytest

from coterie.api import limits
from coterie.api.locks import (
    AcquireLock,
    AcquireLocks,
    GrantedLock,
    LockGranted,
    LockHeld,
    LockReleased,
    LocksGranted,
    LocksHeld,
    LocksReleased,
    ReleaseLock,
    ReleaseLocks,
)
from coterie.api.schema.base import (
    SESSION_OBJECTS,
    Abandon,
    NotHolder,
    Outcome,
    Queued,
    QueueFull,
    SessionExpired,
    SessionNotFound,
    StaleToken,
    Withdrawn,
)
from coterie.api.sessions import CloseSession, SessionWait
from coterie.machine.kernel.primitive import Blocker
from coterie.wire import cbor, commands, snapshot
from coterie.wire.cbor import WireError
from tests.machine.drive import Drive
from tests.machine.snapshots import encoded_state, load_checked, load_exactly


def both(*names: str, shared: bool = False) -> tuple[tuple[str, bool], ...]:
    """Return (name, shared) for each lock."""
    return tuple((name, shared) for name in names)


def held(drive: Drive, name: str) -> list[str]:
    """Return the sessions that hold a lock."""
    return [one.session for one in drive.machine.locks.view(name, 0).holders]


def granted(session: str, *locks: tuple[str, int, bool]) -> LocksGranted:
    """Return the outcome for these locks: (name, token, shared)."""
    return LocksGranted(tuple(GrantedLock(*lock) for lock in locks), session)


def lined(drive: Drive, name: str) -> list[str]:
    """Return the sessions in its queue."""
    return [one.session for one in drive.machine.locks.view(name, 0).waiters]


def test_a_name_that_comes_twice_is_wanted_in_its_stronger_mode() -> None:
    """Exclusive mode is stronger than shared mode."""
    drive = Drive()
    (ann,) = drive.open(1000)
    outcome = drive.one(AcquireLocks(ann, (("a", True), ("a", False))))
    assert outcome == granted(ann, ("a", 2, False))


def test_a_waiter_holds_nothing_and_is_not_overtaken() -> None:
    """While `b` is held, `a` remains free, but later requests do not get it."""
    drive = Drive()
    ann, bob, cid = drive.open(1000, 1000, 1000)
    drive.one(AcquireLock(ann, "b"))
    assert drive.one(AcquireLocks(bob, both("a", "b"), wait_ms=500)) == Queued("a", 1)
    assert held(drive, "a") == []
    assert drive.one(AcquireLock(cid, "a")) == LockHeld(
        "a", holder=None, held_for_ms=0, holder_token=None, queue_length=1, position=2
    )
    assert drive.one(AcquireLock(cid, "a", wait_ms=500)) == Queued("a", 2)
    outcomes = drive.ask(ReleaseLock(ann, "b", 4))
    assert outcomes == [LockReleased("b"), granted(bob, ("a", 6, False), ("b", 7, False))]
    assert drive.ask(ReleaseLocks(bob, (("b", 7), ("a", 6)))) == [
        LocksReleased(("a", "b")),
        LockGranted("a", cid, token=8, shared=False),
    ]


def test_a_smaller_priority_overtakes_a_waiter_for_several_locks() -> None:
    """Waiters are ordered by (priority, arrival) in every queue."""
    drive = Drive()
    ann, bob, cid = drive.open(1000, 1000, 1000)
    drive.one(AcquireLock(ann, "b"))
    drive.one(AcquireLocks(bob, both("a", "b"), wait_ms=500))
    assert isinstance(drive.one(AcquireLock(cid, "a", priority=-1)), LockGranted)


def test_requests_in_opposite_orders_do_not_deadlock() -> None:
    """Deadlocks are impossible, because waiters hold none of the locks."""
    drive = Drive()
    ann, bob, cid = drive.open(1000, 1000, 1000)
    drive.one(AcquireLocks(ann, both("a", "b")))
    drive.one(AcquireLocks(bob, both("a", "b"), wait_ms=500))
    drive.one(AcquireLocks(cid, both("b", "a"), wait_ms=500))
    (_, first) = drive.ask(CloseSession(ann))
    assert isinstance(first, LocksGranted)
    assert first.session == bob
    (_, second) = drive.ask(CloseSession(bob))
    assert isinstance(second, LocksGranted)
    assert second.session == cid


def test_a_lock_released_during_the_wait_is_requested_again() -> None:
    """The request remains in the queue of a lock that the session held, and waits for it again."""
    drive = Drive()
    ann, bob, cid = drive.open(1000, 1000, 1000)
    drive.ask(AcquireLock(ann, "a"), AcquireLock(bob, "b"))
    drive.one(AcquireLocks(ann, both("a", "b"), wait_ms=500))
    drive.one(AcquireLock(cid, "a", wait_ms=500))
    assert drive.ask(ReleaseLock(ann, "a", 4)) == [LockReleased("a")]
    (_, outcome) = drive.ask(ReleaseLock(bob, "b", 5))
    assert isinstance(outcome, LocksGranted)
    assert [lock.name for lock in outcome.locks] == ["a", "b"]


def test_sharers_of_several_go_together() -> None:
    """Locks in shared mode are compatible."""
    drive = Drive()
    ann, bob = drive.open(1000, 1000)
    drive.one(AcquireLocks(ann, both("a", "b", shared=True)))
    assert isinstance(drive.one(AcquireLocks(bob, both("b", "a", shared=True))), LocksGranted)
    assert held(drive, "a") == [ann, bob]


def test_a_wait_that_times_out_reports_its_blockers() -> None:
    """Later waiters are granted then."""
    drive = Drive()
    ann, bob, cid = drive.open(9000, 9000, 9000)
    drive.one(AcquireLock(ann, "b"))
    drive.one(AcquireLocks(bob, both("a", "b"), wait_ms=500))
    drive.one(AcquireLock(cid, "a", wait_ms=900))
    assert drive.at(500) == [
        LocksHeld(
            LockHeld("b", ann, held_for_ms=500, holder_token=4, queue_length=0, position=1), ("b",)
        ),
        LockGranted("a", cid, token=5, shared=False),
    ]


def test_a_place_ends_with_its_session_and_with_its_request() -> None:
    """The entry leaves every queue."""
    drive = Drive()
    ann, bob, cid = drive.open(9000, 100, 9000)
    drive.one(AcquireLock(ann, "b"))
    drive.one(AcquireLocks(bob, both("a", "b"), wait_ms=500))
    assert drive.at(100) == [SessionExpired(bob)]
    assert lined(drive, "b") == []
    assert len(drive.machine.locks) == 1
    drive.one(AcquireLocks(cid, both("a", "b"), wait_ms=500), node="n2")
    drive.one(Abandon(1), node="n2")
    assert drive.resolved(node="n2", seq=1) == Withdrawn()
    assert lined(drive, "b") == lined(drive, "a") == []
    assert len(drive.machine.locks) == 1


def test_a_waiter_that_is_due_at_the_same_time_gets_nothing() -> None:
    """The sessions of the holder and of the first waiter end together, so the next one is granted."""
    drive = Drive()
    ann, bob, cid = drive.open(100, 100, 9000)
    drive.one(AcquireLocks(ann, both("a", "b")))
    drive.one(AcquireLocks(bob, both("a", "b"), wait_ms=500))
    drive.one(AcquireLocks(cid, both("a", "b"), wait_ms=500))
    outcomes = drive.at(100)
    assert outcomes[0] == SessionExpired(bob)
    assert isinstance(outcomes[1], LocksGranted)
    assert outcomes[1].session == cid


def test_a_session_shows_every_lock_it_waits_for_with_its_position_there() -> None:
    """The outcome of the request has the last of these positions."""
    drive = Drive()
    ann, bob, cid = drive.open(1000, 1000, 1000)
    drive.one(AcquireLocks(ann, both("a", "b")))
    drive.one(AcquireLock(bob, "b", wait_ms=500))
    assert drive.one(AcquireLocks(cid, both("a", "b"), wait_ms=500)) == Queued("a", 2)
    info = drive.machine.sessions.view(cid, 0)
    assert info is not None
    assert info.waits == [SessionWait("lock", "a", 1), SessionWait("lock", "b", 2)]


def test_all_locks_are_released_or_none() -> None:
    """If one token is wrong, no lock is released."""
    drive = Drive()
    ann, bob = drive.open(1000, 1000)
    drive.one(AcquireLocks(ann, both("a", "b")))
    assert drive.one(ReleaseLocks(ann, (("a", 3), ("b", 3)))) == StaleToken(
        "b", token=3, current_token=4
    )
    assert drive.one(ReleaseLocks(ann, (("a", 3), ("c", 4)))) == NotHolder("c", ann)
    assert drive.one(ReleaseLocks(bob, (("a", 3),))) == NotHolder("a", bob)
    assert drive.one(ReleaseLocks("9-no", (("a", 3),))) == SessionNotFound("9-no")
    assert held(drive, "a") == held(drive, "b") == [ann]
    assert drive.one(ReleaseLocks(ann, (("a", 3), ("b", 4)))) == LocksReleased(("a", "b"))
    assert len(drive.machine.locks) == 0


@pytest.mark.parametrize(
    ("limit", "most", "what"),
    [
        ("LOCKS_MAX", 2, "locks"),
        ("OWNED_PER_SESSION_MAX", 1, SESSION_OBJECTS),
        ("MULTI_WAITS_PER_SESSION_MAX", 0, "waits for several locks of a session"),
        ("WAITERS_PER_LOCK_MAX", 0, "waiters of a lock"),
        ("PARKED_MAX", 0, "parked requests"),
    ],
)
def test_limits_are_reported(
    limit: str, most: int, what: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A refused request changes nothing."""
    drive = Drive()
    ann, bob = drive.open(1000, 1000)
    drive.one(AcquireLock(ann, "a"))
    monkeypatch.setattr(limits, limit, most)
    wanted = both("a", "b", "c") if limit == "LOCKS_MAX" else both("a", "b")
    assert drive.one(AcquireLocks(bob, wanted, wait_ms=500)) == QueueFull(what, most)
    assert len(drive.machine.locks) == 1


def test_blockers_are_reported_for_each_lock() -> None:
    """Holders are first, then waiters ahead, also those of the same session."""
    drive = Drive()
    ann, bob, cid = drive.open(1000, 1000, 1000)
    drive.one(AcquireLock(ann, "b"), now_ms=1)
    drive.one(AcquireLocks(bob, both("a", "b"), wait_ms=500), now_ms=2)
    drive.one(AcquireLocks(cid, both("a", "b"), wait_ms=500), now_ms=3)
    session = drive.machine.sessions.get(cid)
    assert session is not None
    assert session.entries is not None
    (entry,) = session.entries.values()
    locks = drive.machine.locks
    assert list(locks.blockers("a", cid, entry)) == [Blocker(bob, None, 2, 1)]
    assert list(locks.blockers("b", cid, entry)) == [
        Blocker(ann, 4, 1, None),
        Blocker(bob, None, 2, 1),
    ]
    assert list(locks.blockers("b", bob, None)) == [
        Blocker(ann, 4, 1, None),
        Blocker(bob, None, 2, 1),
        Blocker(cid, None, 3, 2),
    ]


def waiting() -> Drive:
    """Return a machine in which a session waits for two locks, of which one is held."""
    drive = Drive()
    ann, bob = drive.open(1000, 1000)
    drive.one(AcquireLock(ann, "b"))
    drive.one(AcquireLocks(bob, (("a", True), ("b", False)), wait_ms=500))
    return drive


def test_a_machine_from_a_snapshot_has_the_places() -> None:
    """Its rows are equal, and the waiter is granted the locks later."""
    steady = waiting()
    rows = list(steady.machine.dump())
    moved = Drive(load_checked(snapshot.decode(snapshot.encode(rows))))
    moved.seqs = dict(steady.seqs)
    assert encoded_state(moved.machine) == list(map(cbor.encode, rows))
    outcomes: list[list[Outcome]] = [
        drive.ask(ReleaseLock("1-s", "b", 3)) for drive in (steady, moved)
    ]
    assert outcomes[0] == outcomes[1]
    assert isinstance(outcomes[0][1], LocksGranted)


@pytest.mark.parametrize(
    ("field", "value", "message"),
    [
        (0, "9-no", "9-no"),
        (1, [["b", False], ["a", False]], "name their locks in order"),
        (1, [["a", False], ["c", False]], "no waiter could be granted"),
        (4, 9, "which is missing"),
    ],
)
def test_a_snapshot_that_contradicts_itself_is_refused(
    field: int, value: Any, message: str
) -> None:
    """A node does not start with an impossible state."""
    rows = list(waiting().machine.dump())
    (row,) = (row for row in rows if row[0] == "lock places")
    row[1][0][field] = value
    with pytest.raises(ValueError, match=message):
        load_exactly(rows)


def test_names_inside_are_bounded_as_all_names_are() -> None:
    """They have no control characters, and a maximum number of bytes."""
    for name in ("a\n", "ä" * 101, ""):
        with pytest.raises(WireError):
            commands.decode(commands.encode(AcquireLocks("1-s", ((name, False),))))
        with pytest.raises(WireError):
            commands.decode(commands.encode(ReleaseLocks("1-s", ((name, 1),))))
    command = AcquireLocks("1-s", (("ä" * 100, False),), priority=3, wait_ms=4)
    assert commands.decode(commands.encode(command)) == command
