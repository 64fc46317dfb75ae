"""Acquires with a TTL of their own, and changes of the TTL."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import pytest

from coterie.api import limits
from coterie.api.batch import Batch, Batched, BatchUnfit
from coterie.api.indirect import Undo
from coterie.api.locks import AcquireLock, LockGranted, ReleaseLock, RevokeLock
from coterie.api.revocations import Revoked
from coterie.api.schema.base import (
    Abandon,
    Command,
    Occupied,
    Queued,
    QueueFull,
    SessionExpired,
)
from coterie.api.semaphores import AcquireSemaphore, ReleaseSemaphore, RevokeUnits, SetSemaphore
from coterie.api.sessions import KeepAlive, RevokeSession, SessionRenewed
from coterie.api.tickets import ClaimTicket, IssueTicket, RevokeClaim
from coterie.machine.holds import Granted
from coterie.machine.undo import undo
from tests.machine.drive import Drive
from tests.machine.snapshots import reloaded

TTL_MS = 1_000


@dataclass
class Case:
    """An object with room for one holder."""

    drive: Drive
    acquire: Any
    revoke: Any

    def ask(self, wait_ms: int = 0, **options: Any) -> Any:
        command = self.acquire("nonce", "x", wait_ms=wait_ms, ttl_ms=TTL_MS)
        return self.drive.one(command, **options)

    def hold(self) -> Granted:
        """Acquire the object for a long time."""
        grant = self.drive.one(self.acquire("nonce", "x", ttl_ms=1_000_000))
        assert isinstance(grant, Granted)
        return grant

    def release(self, grant: Granted, **options: Any) -> None:
        self.drive.one(release_of(grant), **options)

    def deadlines(self) -> list[int]:
        """Return those of the temporary sessions."""
        return [one.deadline_ms for one in self.drive.machine.sessions if one.is_temporary]


def release_of(grant: Granted) -> Command:
    (command,) = undo(grant)
    assert isinstance(command, Undo)
    return command.command


@pytest.fixture
def drive() -> Drive:
    return Drive()


@pytest.fixture(params=["lock", "semaphore", "ticket"])
def case(request: pytest.FixtureRequest, drive: Drive) -> Case:
    (issuer,) = drive.open(10_000_000)
    drive.ask(SetSemaphore("x", 1), IssueTicket(issuer, "x", "t"))
    commands = {
        "lock": (AcquireLock, RevokeLock),
        "semaphore": (AcquireSemaphore, RevokeUnits),
        "ticket": (ClaimTicket, RevokeClaim),
    }
    return Case(drive, *commands[request.param])


def test_the_session_ends_with_the_release(case: Case) -> None:
    grant = case.ask()
    assert [event.what for event in case.drive.machine.core.events] == ["opened", "granted"]
    assert case.drive.one(KeepAlive(grant.session), now_ms=400) == SessionRenewed(
        grant.session, TTL_MS, 1
    )
    case.drive.machine = reloaded(case.drive.machine)
    case.release(grant)
    assert [event.what for event in case.drive.machine.core.events] == ["released", "closed"]
    assert case.drive.one(KeepAlive(grant.session)) == SessionExpired(grant.session)


def test_the_grant_ends_with_the_ttl(case: Case) -> None:
    case.ask()
    assert isinstance(case.ask(now_ms=TTL_MS - 1), Occupied)
    assert isinstance(case.ask(now_ms=TTL_MS), Granted)


def test_a_refusal_leaves_nothing_behind(case: Case) -> None:
    case.hold()
    machine = case.drive.machine
    before = len(machine.sessions), len(machine.core.expiries)
    case.drive.principal = "ann"
    assert isinstance(case.ask(), Occupied)
    assert machine.core.events == []
    assert isinstance(case.ask(50), Queued)
    assert isinstance(case.drive.at(50)[0], Occupied)
    assert isinstance(case.ask(50), Queued)
    case.drive.one(Abandon(case.drive.seqs["n1", 1]))
    assert (len(machine.sessions), len(machine.core.expiries)) == before
    assert machine.core.accounts.of("ann").total == 0


@pytest.mark.parametrize("granted_ms", [1, 5 * TTL_MS, 60 * TTL_MS - 1])
def test_the_ttl_counts_from_the_grant(case: Case, granted_ms: int) -> None:
    holder = case.hold()
    case.ask(60 * TTL_MS)
    waiter = list(case.drive.machine.sessions)[-1].id
    case.drive.one(KeepAlive(waiter))  # By a client that has found it in the list.
    case.drive.machine = reloaded(case.drive.machine)
    case.release(holder, now_ms=granted_ms)
    assert case.deadlines() == [granted_ms + TTL_MS]
    assert case.drive.machine.next_deadline_ms() == granted_ms + TTL_MS


def test_an_undone_grant_takes_its_session_with_it(case: Case) -> None:
    case.drive.ask(*undo(case.ask()))
    assert case.deadlines() == []


def test_the_holder_of_a_grant_that_was_taken_by_force_cannot_renew(case: Case) -> None:
    grant = case.ask()
    case.drive.one(case.revoke("x", force=True))
    assert isinstance(case.drive.one(KeepAlive(grant.session)), Revoked)
    case.release(grant)
    assert case.deadlines() == []


def test_the_limit_of_sessions_applies(case: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SESSIONS_MAX", 1)
    assert case.ask() == QueueFull("sessions", 1)


def test_the_session_lasts_until_its_last_unit_is_released(drive: Drive) -> None:
    drive.one(SetSemaphore("x", 2))
    grant: Any = drive.one(AcquireSemaphore("nonce", "x", 2, ttl_ms=TTL_MS))
    for sessions in (1, 0):
        drive.one(ReleaseSemaphore(grant.session, "x", grant.token, units=1))
        assert len(drive.machine.sessions) == sessions


def test_an_atomic_batch_can_exchange_the_lock_of_a_temporary_session(drive: Drive) -> None:
    acquire = AcquireLock("nonce", "a", ttl_ms=TTL_MS)
    assert drive.one(Batch((acquire,), atomic=True)) == BatchUnfit(at=0, other=None)
    grant: Any = drive.one(acquire)
    commands = ReleaseLock(grant.session, "a", grant.token), AcquireLock(grant.session, "b")
    done = drive.one(Batch(commands, atomic=True))
    assert isinstance(done, Batched)
    assert isinstance(done.outcomes[1], LockGranted)
    assert drive.machine.sessions.get(grant.session) is not None


def test_a_renewal_never_shortens_the_deadline_or_changes_the_ttl(drive: Drive) -> None:
    (session,) = drive.open(10_000)
    assert drive.one(KeepAlive(session, 200), now_ms=100) == SessionRenewed(session, 10_000)
    assert drive.one(KeepAlive(session, 50_000), now_ms=1_000) == SessionRenewed(session, 50_000)
    assert drive.one(KeepAlive(session, 200), now_ms=2_000) == SessionRenewed(session, 49_000)
    assert drive.one(KeepAlive(session), now_ms=50_999) == SessionRenewed(session, 10_000)
    assert drive.one(KeepAlive(session), now_ms=60_999) == SessionExpired(session)


@pytest.mark.parametrize("ttl_ms", [200, 50_000])
def test_a_revoked_session_keeps_its_deadline(drive: Drive, ttl_ms: int) -> None:
    (session,) = drive.open(10_000)
    drive.one(RevokeSession(session))
    assert isinstance(drive.one(KeepAlive(session, ttl_ms)), Revoked)
    assert drive.machine.next_deadline_ms() == 10_000


def test_a_later_grant_does_not_shorten_a_temporary_session(drive: Drive) -> None:
    drive.one(AcquireLock("nonce", "y", ttl_ms=500))
    session = drive.one(AcquireLock("nonce", "x", ttl_ms=1_000)).session
    drive.ask(KeepAlive(session, 60_000), AcquireLock(session, "y", wait_ms=5_000))
    assert drive.at(500)[0].granted()
    assert drive.machine.next_deadline_ms() == 60_000
