"""Locks: exclusive and shared mode, the order of waiters, tokens and refusals."""

from __future__ import annotations

import pytest

from coterie.api import limits
from coterie.api.locks import (
    AcquireLock,
    LockGranted,
    LockHeld,
    LockHolder,
    LockReleased,
    LockView,
    LockWaiter,
    ReleaseLock,
)
from coterie.api.schema.base import (
    Abandon,
    Abandoned,
    Queued,
    QueueFull,
    SessionExpired,
    SessionNotFound,
    StaleToken,
    Withdrawn,
)
from tests.machine.drive import Drive


def exclusive(session: str, wait_ms: int = 0, priority: int = 0) -> AcquireLock:
    """Return a request for exclusive mode."""
    return AcquireLock(session, "door", priority=priority, wait_ms=wait_ms)


def shared(session: str, wait_ms: int = 0, priority: int = 0) -> AcquireLock:
    """Return a request for shared mode."""
    return AcquireLock(session, "door", shared=True, priority=priority, wait_ms=wait_ms)


class TestAcquire:
    def test_needs_a_living_session(self) -> None:
        """Expired and unknown sessions are refused."""
        drive = Drive()
        (session,) = drive.open(100, now_ms=0)
        assert drive.one(exclusive("ff-x")) == SessionNotFound("ff-x")
        assert drive.one(exclusive(session), now_ms=100) == SessionExpired(session)

    def test_refuses_more_locks_than_the_limit(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """The limit counts locks, not requests for them."""
        monkeypatch.setattr(limits, "LOCKS_MAX", 1)
        drive = Drive()
        first, second = drive.open(1000, 1000)
        drive.ask(exclusive(first))
        assert drive.one(AcquireLock(second, "gate")) == QueueFull("locks", 1)
        assert isinstance(drive.one(exclusive(second)), LockHeld)

    def test_refuses_a_session_that_owns_too_much(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """Grants and queue entries count together."""
        monkeypatch.setattr(limits, "OWNED_PER_SESSION_MAX", 2)
        drive = Drive()
        first, second = drive.open(1000, 1000)
        drive.ask(exclusive(first), AcquireLock(second, "gate"))
        drive.ask(exclusive(second, wait_ms=100))
        full = QueueFull("objects of a session", 2)
        assert drive.one(AcquireLock(second, "hatch")) == full
        assert "the limit of 2 objects of a session" in full.detail()


class TestShared:
    def test_sharers_hold_together_under_tokens_of_their_own(self) -> None:
        """Each holder has its own token; releasing one leaves the others."""
        drive = Drive()
        first, second = drive.open(1000, 1000)
        assert drive.one(shared(first)) == LockGranted("door", first, token=3, shared=True)
        assert drive.one(shared(second)) == LockGranted("door", second, token=4, shared=True)
        assert drive.one(ReleaseLock(first, "door", 3)) == LockReleased("door")
        assert drive.machine.locks.view("door", 0).holders == [
            LockHolder(second, token=4, mode="shared", held_for_ms=0)
        ]

    def test_a_shared_request_waits_behind_an_exclusive_one(self) -> None:
        """Readers cannot starve a writer, because they do not overtake it."""
        drive = Drive()
        first, writer, late = drive.open(1000, 1000, 1000)
        drive.ask(shared(first))
        drive.ask(exclusive(writer, wait_ms=500))
        assert drive.one(shared(late)) == LockHeld(
            "door", first, held_for_ms=0, holder_token=4, queue_length=1, position=2
        )
        assert drive.one(shared(late, wait_ms=500)) == Queued("door", 2)

    def test_a_more_urgent_sharer_is_granted_beside_sharers(self) -> None:
        """Its priority puts it ahead of the waiting writer."""
        drive = Drive()
        first, writer, urgent = drive.open(1000, 1000, 1000)
        drive.ask(shared(first))
        drive.ask(exclusive(writer, wait_ms=500))
        assert isinstance(drive.one(shared(urgent, priority=-1)), LockGranted)

    def test_a_row_of_sharers_is_granted_together(self) -> None:
        """All readers up to the next writer are granted."""
        drive = Drive()
        sessions = drive.open(*[1000] * 5)
        drive.ask(exclusive(sessions[0]))
        drive.ask(
            shared(sessions[1], 500),
            shared(sessions[2], 500),
            exclusive(sessions[3], 500),
            shared(sessions[4], 500),
        )
        assert drive.ask(ReleaseLock(sessions[0], "door", 6)) == [
            LockReleased("door"),
            LockGranted("door", sessions[1], token=7, shared=True),
            LockGranted("door", sessions[2], token=8, shared=True),
        ]
        assert [
            waiter.session for waiter in drive.machine.locks.view("door", 0).waiters
        ] == sessions[3:]

    def test_sharers_follow_when_the_writer_before_them_gives_up(self) -> None:
        """When a wait ends, the waiters after it may be granted."""
        drive = Drive()
        first, writer, second = drive.open(1000, 1000, 1000, now_ms=0)
        drive.ask(shared(first))
        drive.ask(exclusive(writer, wait_ms=50), shared(second, wait_ms=500))
        assert drive.at(50) == [
            LockHeld("door", first, held_for_ms=50, holder_token=4, queue_length=1, position=1),
            LockGranted("door", second, token=5, shared=True),
        ]


class TestQueue:
    def test_grants_in_order_of_priority_then_arrival(self) -> None:
        """Smaller numbers are first, equal ones in order of arrival."""
        drive = Drive()
        sessions = drive.open(*[10_000] * 5)
        drive.ask(exclusive(sessions[0]))
        for session, priority, position in zip(
            sessions[1:], (5, 0, 5, -1), (1, 1, 3, 1), strict=True
        ):
            assert drive.one(exclusive(session, 5000, priority)) == Queued("door", position)
        order = []
        holder, token = sessions[0], 6
        for _ in range(4):
            _, granted = drive.ask(ReleaseLock(holder, "door", token))
            assert isinstance(granted, LockGranted)
            holder, token = granted.session, granted.token
            order.append(holder)
        assert order == [sessions[4], sessions[2], sessions[1], sessions[3]]

    def test_the_end_of_a_holder_comes_before_the_end_of_a_wait_at_the_same_time(self) -> None:
        """A waiter whose deadline is the end of the holder's session gets the lock."""
        drive = Drive()
        first, second = drive.open(100, 1000, now_ms=0)
        drive.ask(exclusive(first))
        drive.ask(exclusive(second, wait_ms=100))
        assert drive.at(500) == [LockGranted("door", second, token=4, shared=False)]

    def test_refuses_more_waiters_than_the_limit(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """A full queue refuses new waiters."""
        monkeypatch.setattr(limits, "WAITERS_PER_LOCK_MAX", 1)
        drive = Drive()
        first, second, third = drive.open(*[1000] * 3)
        drive.ask(exclusive(first))
        drive.ask(exclusive(second, 100))
        assert drive.one(exclusive(third, 100)) == QueueFull("waiters of a lock", 1)
        assert isinstance(drive.one(exclusive(third)), LockHeld)

    def test_refuses_more_parked_requests_than_the_limit(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """No more requests can wait, but others are still executed."""
        monkeypatch.setattr(limits, "PARKED_MAX", 1)
        drive = Drive()
        first, second, third = drive.open(*[1000] * 3)
        drive.ask(exclusive(first))
        drive.ask(exclusive(second, 100))
        assert drive.one(exclusive(third, 100)) == QueueFull("parked requests", 1)
        assert isinstance(drive.one(AcquireLock(third, "gate", wait_ms=100)), LockGranted)

    def test_an_abandoned_request_leaves_the_queue(self) -> None:
        """It gets Withdrawn, and later waiters move up."""
        drive = Drive()
        first, writer, sharer = drive.open(*[1000] * 3)
        drive.ask(shared(first))
        drive.ask(exclusive(writer, 500), shared(sharer, 500))
        assert drive.ask(Abandon(5)) == [
            Withdrawn(),
            Abandoned(),
            LockGranted("door", sharer, token=5, shared=True),
        ]

    def test_an_abandoned_request_that_was_granted_keeps_the_grant(self) -> None:
        """If the lock was granted meanwhile, the session keeps it."""
        drive = Drive()
        (session,) = drive.open(1000)
        granted = drive.one(exclusive(session))
        assert drive.ask(Abandon(2)) == [Abandoned()]
        assert drive.machine.locks.check("door", granted.token) == (True, granted.token)


class TestRelease:
    def test_a_late_release_does_not_take_the_next_grant(self) -> None:
        """A repeated release of an earlier grant is stale (compare etcd#22082)."""
        drive = Drive()
        (session,) = drive.open(1000)
        drive.ask(exclusive(session))
        drive.ask(ReleaseLock(session, "door", 2))
        granted = drive.one(exclusive(session))
        assert drive.one(ReleaseLock(session, "door", 2)) == StaleToken(
            "door", token=2, current_token=4
        )
        assert drive.machine.locks.check("door", granted.token) == (True, granted.token)

    def test_checks_the_session_first(self) -> None:
        """An expired session gets SessionExpired for any release."""
        drive = Drive()
        (session,) = drive.open(100, now_ms=0)
        drive.ask(exclusive(session))
        assert drive.one(ReleaseLock(session, "door", 2), now_ms=100) == SessionExpired(session)
        assert drive.one(ReleaseLock("ff-x", "door", 2)) == SessionNotFound("ff-x")

    def test_a_waiter_cannot_release(self) -> None:
        """A waiter holds nothing, and token 0 is not valid."""
        drive = Drive()
        first, second = drive.open(1000, 1000)
        drive.ask(exclusive(first))
        drive.ask(exclusive(second, 100))
        assert drive.one(ReleaseLock(second, "door", 0)) == StaleToken(
            "door", token=0, current_token=3
        )

    def test_a_free_lock_leaves_no_trace(self) -> None:
        """A lock without holders and waiters is not stored."""
        drive = Drive()
        (session,) = drive.open(1000)
        drive.ask(exclusive(session))
        drive.ask(ReleaseLock(session, "door", 2))
        assert drive.machine.counts().locks == 0
        assert drive.machine.locks.view("door", 0) == LockView(
            "door", mode=None, holders=[], waiters=[], queue_length=0, current_token=None
        )


class TestReading:
    def test_shows_holders_and_waiters_in_order(self) -> None:
        """The view has times, tokens and positions."""
        drive = Drive()
        first, second, third = drive.open(*[10_000] * 3, now_ms=0)
        drive.ask(exclusive(first), now_ms=100)
        drive.ask(shared(second, 500), exclusive(third, 900, priority=-1), now_ms=200)
        assert drive.machine.locks.view("door", 300) == LockView(
            name="door",
            mode="exclusive",
            holders=[LockHolder(first, token=4, mode="exclusive", held_for_ms=200)],
            waiters=[
                LockWaiter(
                    third, "exclusive", priority=-1, position=1, waited_ms=100, expires_in_ms=800
                ),
                LockWaiter(
                    second, "shared", priority=0, position=2, waited_ms=100, expires_in_ms=400
                ),
            ],
            queue_length=2,
            current_token=4,
        )
