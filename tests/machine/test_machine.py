"""The state machine: order within an entry, and indexes."""

from __future__ import annotations

import pytest

from coterie.api.locks import AcquireLock, LockGranted
from coterie.api.schema.base import Queued, SessionExpired
from coterie.api.sessions import (
    CloseSession,
    KeepAlive,
    OpenSession,
    SessionClosed,
    SessionOpened,
    SessionRenewed,
)
from coterie.machine.kernel.entry import (
    Group,
    LogEntry,
    LogRequest,
    Origin,
    RequestId,
    RequestOutcome,
)
from coterie.machine.machine import Machine
from tests.machine.drive import Drive


def test_deadlines_come_before_the_commands_of_the_same_entry() -> None:
    """A lock whose holder expires is free for the first command of the entry."""
    drive = Drive()
    first, second = drive.open(100, 1000, now_ms=0)
    drive.ask(AcquireLock(first, "door"))
    assert drive.one(AcquireLock(second, "door"), now_ms=100) == LockGranted(
        "door", second, token=4, shared=False
    )


def test_requests_are_applied_in_the_order_the_leader_received_them() -> None:
    """Groups and requests are executed in order."""
    drive = Drive()
    first, second = drive.open(1000, 1000)
    drive.entry(
        0,
        Group(Origin("n2", 1), 0, (LogRequest(1, AcquireLock(second, "door", wait_ms=50)),)),
        Group(Origin("n3", 1), 0, (LogRequest(1, AcquireLock(first, "door", wait_ms=50)),)),
    )
    assert drive.outcomes == [
        ("n2", 1, LockGranted("door", second, token=3, shared=False)),
        ("n3", 1, Queued("door", 1)),
    ]


def test_released_objects_are_granted_before_the_next_request() -> None:
    """No later request in the entry overtakes the waiter."""
    drive = Drive()
    first, second, third = drive.open(*[1000] * 3)
    drive.ask(AcquireLock(first, "door"))
    drive.ask(AcquireLock(second, "door", wait_ms=500))
    drive.ask(CloseSession(first), AcquireLock(third, "door", wait_ms=500))
    assert [outcome for _, _, outcome in drive.outcomes] == [
        SessionClosed(first),
        LockGranted("door", second, token=5, shared=False),
        Queued("door", 1),
    ]


def test_an_empty_batch_is_a_timer() -> None:
    """It only advances the time, and handles deadlines."""
    drive = Drive()
    (session,) = drive.open(100, now_ms=0)
    assert drive.at(99) == []
    assert drive.machine.counts().sessions == 1
    assert drive.at(100) == []
    assert drive.machine.counts().sessions == 0
    assert drive.one(KeepAlive(session)) == SessionExpired(session)


def test_next_deadline_is_never_too_early() -> None:
    """Renewed sessions need no entries for their old deadlines."""
    drive = Drive()
    (session,) = drive.open(100, now_ms=0)
    for now_ms in range(0, 1000, 50):
        assert drive.one(KeepAlive(session), now_ms=now_ms) == SessionRenewed(session, 100)
        assert drive.machine.next_deadline_ms() == now_ms + 100


def test_answers_name_their_requests() -> None:
    """The id has the node, the number of its start, and the number of the request."""
    machine = Machine()
    group = Group(Origin("n7", 3), 40, (LogRequest(41, OpenSession("x", 10)),))
    (answer,) = machine.apply(1, LogEntry(0, 0, (group,)))
    assert isinstance(answer, RequestOutcome)
    assert answer.request == RequestId("n7", 3, 41)
    assert answer.outcome == SessionOpened("1-x", ttl_ms=10, token=1)


def test_the_log_only_goes_forward() -> None:
    """Applying an entry twice is a bug, and raises an exception."""
    machine = Machine()
    machine.apply(3, LogEntry(0, 0))
    with pytest.raises(ValueError, match="invalid index"):
        machine.apply(3, LogEntry(0, 0))
    with pytest.raises(ValueError, match="invalid index"):
        machine.skip(2)
    machine.skip(9)
    assert machine.index == 9


def test_counts_all_objects() -> None:
    """There is a number for each kind of object."""
    drive = Drive()
    first, second = drive.open(1000, 1000)
    drive.ask(AcquireLock(first, "door"), AcquireLock(first, "gate"))
    drive.ask(AcquireLock(second, "door", wait_ms=50), AcquireLock(second, "door", wait_ms=50))
    drive.ask(AcquireLock(first, "gate"), key="k", fingerprint=b"f")
    counts = drive.machine.counts()
    assert (counts.sessions, counts.locks, counts.waiters, counts.parked) == (2, 2, 2, 2)
    assert (counts.answers, counts.keys) == (7, 1)
