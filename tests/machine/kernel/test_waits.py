"""Clients that return to a queue soon get their old position."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from coterie.api import limits
from coterie.api.jobs import PutJob, ReserveJobs
from coterie.api.locks import AcquireLock, AcquireLocks, LockGranted, LockHeld, ReleaseLock
from coterie.api.schema.base import Abandon, Command, Queued, Withdrawn
from coterie.api.semaphores import AcquireSemaphore, SetSemaphore
from coterie.api.tasks import PutTasks, Work
from coterie.api.tickets import ClaimTicket
from tests.machine.drive import Drive
from tests.machine.snapshots import load_checked

WAIT_MS = 5_000

Ask = Callable[[str], Command]
QUEUES: dict[str, Ask] = {
    "lock": lambda session: AcquireLock(session, "door", wait_ms=WAIT_MS),
    "locks": lambda session: AcquireLocks(session, (("door", False), ("x", True)), wait_ms=WAIT_MS),
    "semaphore": lambda session: AcquireSemaphore(session, "slots", 2, wait_ms=WAIT_MS),
    "ticket": lambda session: ClaimTicket(session, "seats", wait_ms=WAIT_MS),
    "tube": lambda session: ReserveJobs(("mail",), session=session, wait_ms=WAIT_MS),
    "task": lambda session: Work(session, "pool", wait_ms=WAIT_MS),
}


def busy() -> tuple[Drive, list[str]]:
    """Return sessions, one of which holds an object of each kind."""
    drive = Drive()
    holder, *others = drive.open(*[60_000] * 4, now_ms=0)
    drive.ask(AcquireLock(holder, "door"), SetSemaphore("slots", 2), PutTasks("pool", ()))
    drive.ask(AcquireSemaphore(holder, "slots", 2))
    return drive, others


@pytest.fixture(params=QUEUES)
def ask(request: pytest.FixtureRequest) -> Ask:
    """A request that waits in one of the queues."""
    return QUEUES[request.param]


def test_a_waiter_keeps_its_position_after_a_lost_connection(ask: Ask) -> None:
    """After a lost connection, the repeated request is ahead of later ones."""
    drive, (first, second, third) = busy()
    for position, session in enumerate((first, second), 1):
        assert position_of(drive.one(ask(session))) == position
    drive.ask(Abandon(drive.seqs["n1", 1] - 1))
    assert position_of(drive.one(ask(third))) == 2
    drive = Drive(load_checked(drive.machine.dump()))
    assert position_of(drive.one(ask(first), node="n2", now_ms=limits.POSITION_KEPT_MS - 1)) == 1


def test_successive_requests_keep_their_position(ask: Ask) -> None:
    """Each short request continues the wait of the previous one."""
    drive, (first, second, _) = busy()
    drive.one(ask(first))
    drive.one(ask(second), now_ms=1)
    drive.at(WAIT_MS)
    assert position_of(drive.one(ask(first))) == 1


def test_a_waiter_that_returns_late_goes_to_the_end(ask: Ask) -> None:
    """After this time, the position is dropped."""
    drive, (first, second, third) = busy()
    drive.one(ask(first))
    drive.ask(Abandon(drive.seqs["n1", 1]))
    assert len(list(drive.machine.core.kept_positions)) == 1
    for session in (second, third):
        drive.one(ask(session), now_ms=limits.POSITION_KEPT_MS)
    assert list(drive.machine.core.kept_positions) == []
    assert position_of(drive.one(ask(first))) == 3


@pytest.mark.parametrize(
    ("alone", "several"),
    [
        (
            lambda session: AcquireLocks(session, (("door", False),), wait_ms=WAIT_MS),
            lambda session: AcquireLocks(
                session, (("door", False), ("gate", False)), wait_ms=WAIT_MS
            ),
        ),
        (
            lambda session: ReserveJobs(("mail",), session=session, wait_ms=WAIT_MS),
            lambda session: ReserveJobs(("mail", "post"), session=session, wait_ms=WAIT_MS),
        ),
    ],
    ids=["locks", "tubes"],
)
def test_a_position_for_one_lock_does_not_apply_to_several(alone: Ask, several: Ask) -> None:
    """The client was not in the other queues, so it is not ahead of their waiters."""
    drive, (first, second, _) = busy()
    drive.one(alone(first))
    drive.ask(Abandon(drive.seqs["n1", 1]))
    assert position_of(drive.one(several(second))) == 1
    assert position_of(drive.one(several(first))) == 2


def test_a_disconnected_client_blocks_no_waiter() -> None:
    """The next waiter is served instead."""
    drive, (first, second, _) = busy()
    (holder,) = drive.machine.locks.view("door", 0).holders
    drive.one(AcquireLock(first, "door", wait_ms=WAIT_MS))
    gone = drive.seqs["n1", 1]
    drive.one(AcquireLock(second, "door", wait_ms=WAIT_MS))
    assert Withdrawn() in drive.ask(Abandon(gone))
    assert any(
        isinstance(o, LockGranted)
        for o in drive.ask(ReleaseLock(holder.session, "door", holder.token))
    )
    assert [one.session for one in drive.machine.locks.view("door", 0).holders] == [second]
    refusal = drive.one(AcquireLock(first, "door"))
    assert isinstance(refusal, LockHeld)


def test_a_place_is_good_for_one_return() -> None:
    """A client that was served at once has no advantage with its next request."""
    drive = Drive()
    first, second, third = drive.open(*[60_000] * 3, now_ms=0)
    held = drive.one(AcquireLock(second, "door"))
    assert isinstance(held, LockGranted)
    drive.one(AcquireLock(first, "door", wait_ms=WAIT_MS))
    drive.ask(Abandon(drive.seqs["n1", 1]))
    drive.ask(ReleaseLock(second, "door", held.token))
    again = drive.one(AcquireLock(first, "door"))
    assert isinstance(again, LockGranted)
    drive.one(AcquireLock(third, "door", wait_ms=WAIT_MS))
    drive.ask(ReleaseLock(first, "door", again.token))
    assert drive.one(AcquireLock(second, "door", wait_ms=WAIT_MS)) == Queued("door", 1)
    assert drive.one(AcquireLock(first, "door", wait_ms=WAIT_MS)) == Queued("door", 2)


def test_all_places_of_one_session_in_a_semaphore_are_kept() -> None:
    """A program waits for a semaphore in many tasks, which lose their connections together."""
    drive, (first, second, _) = busy()
    mine = [AcquireSemaphore(first, "slots", 1, wait_ms=WAIT_MS) for _ in range(3)]
    drive.ask(*mine, AcquireSemaphore(second, "slots", 1, wait_ms=WAIT_MS))
    last = drive.seqs["n1", 1]
    drive.ask(*(Abandon(last - back) for back in (3, 2, 1)))
    assert [position_of(outcome) for outcome in drive.ask(*mine)] == [1, 2, 3]


def test_a_worker_without_a_session_is_known_by_its_key() -> None:
    """Without a session, the Idempotency-Key identifies the worker."""
    drive, _ = busy()
    reserve = ReserveJobs(("mail",), wait_ms=WAIT_MS)
    drive.ask(reserve, key="worker 1", fingerprint=b"f")
    gone = drive.seqs["n1", 1]
    drive.ask(reserve)
    drive.ask(Abandon(gone))
    drive.ask(reserve, key="worker 1", fingerprint=b"f")
    known = drive.seqs["n1", 1]
    drive.ask(PutJob("mail", b"x"))
    assert drive.resolved(seq=known) != drive.resolved(seq=known - 2)


def position_of(outcome: object) -> int:
    """Return the position of a request that waits."""
    assert isinstance(outcome, Queued), outcome
    return outcome.position
