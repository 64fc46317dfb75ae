"""Sessions with many objects end in several steps. `test_all.py` has random walks with such ends."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from coterie.api.jobs import PutJob, ReserveJobs
from coterie.api.locks import AcquireLock, LockGranted, ReleaseLock
from coterie.api.schema.base import Command, SessionExpired
from coterie.api.semaphores import AcquireSemaphore, SetSemaphore
from coterie.api.sessions import CloseSession, KeepAlive
from coterie.api.tasks import NewTask, PutTasks, Work
from coterie.api.tickets import ClaimTicket, IssueTicket
from tests.machine.drive import Drive, set_steps
from tests.machine.snapshots import load_checked
from tests.machine.test_all import objects

ACQUIRE: dict[str, Callable[[str, str], list[Command]]] = {
    "locks": lambda session, name: [AcquireLock(session, name)],
    "units": lambda session, name: [SetSemaphore("s", 99), AcquireSemaphore(session, "s")],
    "waits": lambda session, name: [
        SetSemaphore("s", 0),
        AcquireSemaphore(session, "s", wait_ms=9_000),
    ],
    "tickets": lambda session, name: [
        IssueTicket(session, name, "t", b""),
        ClaimTicket(session, name),
    ],
    "jobs": lambda session, name: [PutJob("t", b""), ReserveJobs(("t",), session=session)],
    "tasks": lambda session, name: [
        PutTasks("p", (NewTask(name),)),
        Work(session=session, pool="p"),
    ],
}


def holder(drive: Drive, number: int, kind: str = "locks") -> str:
    """Open a session that acquires objects."""
    (session,) = drive.open(1_000)
    for at in range(number):
        drive.ask(*ACQUIRE[kind](session, f"{session}.{at}"))
    return session


def size(drive: Drive, session: str) -> int:
    """Return the number of grants and waits that other clients see."""
    view = drive.machine.sessions.view(session, 0)
    return 0 if view is None else len(view.holds) + len(view.waits)


@pytest.mark.parametrize("why", ["closed", "expired"])
@pytest.mark.parametrize("kind", ACQUIRE)
def test_the_steps_have_the_result_of_one_step(
    kind: str, why: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A snapshot is loaded before each step, and the last step has the event."""
    model, drive = Drive(), Drive()
    for each, step in ((model, 1_000), (drive, 1)):
        session = holder(each, 10, kind)
        set_steps(monkeypatch, step)
        each.ask(CloseSession(session), now_ms=1_000 if why == "expired" else 0)
    assert size(model, session) == 0
    assert size(drive, session) >= 10
    while before := size(drive, session):
        assert why not in [event.what for event in drive.machine.core.events]
        drive.machine = load_checked(drive.machine.dump())
        assert drive.machine.next_deadline_ms() == drive.machine.now_ms
        assert drive.one(KeepAlive(session)) == SessionExpired(session)
        assert size(drive, session) >= before - 1
    assert drive.machine.core.events[-1].what == why
    assert objects(drive.machine) == objects(model.machine)


def test_an_ending_session_is_skipped_in_a_queue(monkeypatch: pytest.MonkeyPatch) -> None:
    drive = Drive()
    large, (first, last) = holder(drive, 10), drive.open(1_000, 1_000)
    grant = drive.one(AcquireLock(first, "door"))
    assert isinstance(grant, LockGranted)
    drive.ask(*(AcquireLock(session, "door", wait_ms=500) for session in (large, last)))
    set_steps(monkeypatch, 100)
    *_, refused, granted = drive.ask(CloseSession(large), ReleaseLock(first, "door", grant.token))
    assert refused == SessionExpired(large)
    assert granted == LockGranted("door", last, drive.machine.tokens.last, False)


def test_many_closes_are_spread_over_entries(monkeypatch: pytest.MonkeyPatch) -> None:
    """A small session still ends in one action, and does not wait for the end of a large one."""
    drive = Drive()
    sessions = [holder(drive, number) for number in (10, 2, 2, 2)]
    set_steps(monkeypatch, 40)
    drive.ask(*map(CloseSession, sessions))
    for expected in ([10, 0, 0, 0], [2, 0, 0, 0], [0, 0, 0, 0]):
        assert [size(drive, session) for session in sessions] == expected
        drive.at(0)
