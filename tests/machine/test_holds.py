"""Numbered holds, for each primitive. After each command, the state is loaded from a snapshot."""

from __future__ import annotations

import random
from typing import Any

import pytest
from msgspec.structs import replace

from coterie.api import limits
from coterie.api.batch import Batch, Batched, BatchUnfit
from coterie.api.holds import HoldEnded, HoldMismatch, HoldWaiting
from coterie.api.locks import AcquireLock, AcquireLocks, LockHeld, ReleaseLock, RevokeLock
from coterie.api.revocations import Revoked
from coterie.api.schema.base import Command, MemoryUsed, Occupied, Queued, QueueFull
from coterie.api.semaphores import AcquireSemaphore, RevokeUnits, SetSemaphore
from coterie.api.sessions import CloseSession, KeepAlive, RevokeSession, SessionRenewed
from coterie.api.tasks import NewTask, PutTasks, Work
from coterie.api.tickets import ClaimTicket, IssuePermanentTicket, RevokeClaim
from coterie.machine.explain import deadlocks, explain
from coterie.machine.holds import Acquire, releases_by_token
from coterie.machine.invariants import broken_rules
from coterie.machine.kernel.holds import SessionHolds
from coterie.machine.machine import Machine
from tests.machine.drive import Drive
from tests.machine.holds import release_by_number

TTL_MS, LONG_MS = 10_000, 1_000_000

# An acquire of all of an object, one of a part, and the revocation.
KINDS: dict[str, tuple[Acquire, Acquire, Any]] = {
    "lock": (AcquireLock("", "x"), AcquireLock("", "x", shared=True), RevokeLock),
    "several locks": (
        AcquireLocks("", (("x", False), ("y", False))),
        AcquireLocks("", (("x", True),)),
        RevokeLock,
    ),
    "semaphore": (AcquireSemaphore("", "x", 2), AcquireSemaphore("", "x"), RevokeUnits),
    "claim": (ClaimTicket("", "x", count=2), ClaimTicket("", "x"), RevokeClaim),
}


class Case:
    """One object, and the sessions `a` (with a short TTL), `b` and `c`."""

    def __init__(self, kind: str) -> None:
        self.whole, self.part, self.revocation = KINDS[kind]
        self.drive = Drive()
        self.drive.principal = "ann"
        self.drive.ask(SetSemaphore("x", 2), *(IssuePermanentTicket("x", one) for one in "12"))
        self.a, self.b, self.c = self.drive.open(TTL_MS, LONG_MS, LONG_MS)

    def do(self, command: Command, **options: Any) -> Any:
        outcome, before = self.drive.one(command, **options), self.drive.machine
        self.drive.machine = after = Machine.load(before.dump())
        assert list(broken_rules(after)) == []
        assert after.core.accounts.total == before.core.accounts.total
        return outcome

    def acquire(self, session: str, hold: int | None, wait_ms: int = 0, **options: Any) -> Any:
        return self.do(replace(self.whole, session=session, hold=hold, wait_ms=wait_ms), **options)

    def acquire_part(self, session: str, hold: int, wait_ms: int = 0, **options: Any) -> Any:
        return self.do(replace(self.part, session=session, hold=hold, wait_ms=wait_ms), **options)

    def release(self, session: str, hold: int) -> Any:
        outcome = self.do(release_by_number(replace(self.whole, session=session, hold=hold)))
        assert outcome.released
        return outcome


@pytest.fixture(params=KINDS)
def case(request: pytest.FixtureRequest) -> Case:
    return Case(request.param)


def test_a_repeated_acquire_gets_the_same_grant(case: Case) -> None:
    grant = case.acquire(case.a, 1)
    assert grant.hold == 1
    assert case.acquire(case.a, 1, node="n2") == grant


@pytest.mark.parametrize("numbers", [(1, 2), (None, None), (1, None), (None, 1)])
def test_two_acquires_of_a_session_exclude_each_other(case: Case, numbers: Any) -> None:
    assert case.acquire(case.a, numbers[0]).granted()
    assert isinstance(case.acquire(case.a, numbers[1]), Occupied)


def test_two_parts_of_a_session_end_separately(case: Case) -> None:
    first, second = case.acquire_part(case.a, 1), case.acquire_part(case.a, 2)
    assert first.granted() != second.granted()
    case.release(case.a, 1)
    assert case.acquire_part(case.a, 2) == second
    assert isinstance(case.acquire(case.b, 1), Occupied)


def test_an_acquire_does_not_get_the_smaller_grant_of_its_session(case: Case) -> None:
    case.acquire(case.b, 1)
    case.acquire_part(case.a, 1, LONG_MS)
    case.acquire(case.a, 2, LONG_MS)
    case.release(case.b, 1)
    assert case.acquire_part(case.a, 1).granted()
    assert case.acquire(case.a, 2) == HoldWaiting(hold=2, position=1, ends_in_ms=LONG_MS)


def test_a_late_release_does_not_end_the_next_hold(case: Case) -> None:
    first = case.acquire(case.a, 1)
    case.release(case.a, 1)
    second = case.acquire(case.a, 2)
    case.release(case.a, 1)
    for release in releases_by_token(first):
        case.do(release)
    assert case.acquire(case.a, 2) == second


@pytest.mark.parametrize("end", ["overtaken", "refused", "cancelled", "timed out", "released"])
def test_a_late_acquire_gets_nothing(case: Case, end: str) -> None:
    if end != "released":
        case.acquire(case.b, 1)
    if end != "overtaken":
        case.acquire(case.a, 1, 0 if end == "refused" else 100)
    if end == "timed out":
        case.drive.at(100)
    elif end != "refused":
        case.release(case.a, 1)
    case.release(case.b, 1)
    assert case.acquire(case.a, 1, 100) == HoldEnded(1)
    assert case.acquire(case.c, 1).granted()


def test_releases_by_token_end_a_hold(case: Case) -> None:
    for release in releases_by_token(case.acquire(case.a, 1)):
        case.do(release)
        assert case.acquire(case.a, 1) == HoldEnded(1)
    assert not case.drive.machine.core.holder(case.a).ensure_holds().by_number


def test_a_number_is_for_one_request(case: Case) -> None:
    grant = case.acquire(case.a, 1)
    assert case.acquire_part(case.a, 1) == HoldMismatch(1)
    assert case.do(AcquireLock(case.a, "other", hold=1)) == HoldMismatch(1)
    assert case.do(ReleaseLock(case.a, "other", hold=1)) == HoldMismatch(1)
    assert case.acquire(case.a, 1) == grant


def test_a_large_hold_keeps_its_position_without_requests_and_nodes(case: Case) -> None:
    case.acquire_part(case.b, 1)
    assert case.acquire(case.c, 1, 600_000) == HoldWaiting(hold=1, position=1, ends_in_ms=600_000)
    assert isinstance(case.acquire_part(case.b, 2, boot=2, now_ms=500_000), Occupied)
    assert case.acquire(case.c, 1, 600_000, node="n2") == HoldWaiting(
        hold=1, position=1, ends_in_ms=100_000
    )
    case.do(CloseSession(case.b), node="n2")
    assert case.acquire(case.c, 1, node="n3").granted()


def test_a_wait_without_a_number_ends_with_its_node(case: Case) -> None:
    case.acquire_part(case.b, 1)
    assert isinstance(case.acquire(case.c, None, LONG_MS), Queued)
    assert case.acquire_part(case.b, 2, boot=2).granted()


def test_holds_of_one_session_in_a_queue_are_no_deadlock(case: Case) -> None:
    for hold in 1, 2:
        for session in case.a, case.b:
            case.acquire(session, hold, LONG_MS)
    assert deadlocks(case.drive.machine.core) == ([], True)


def test_a_revoked_hold_ends_at_its_deadline_and_the_others_stay(case: Case) -> None:
    other = case.do(AcquireLock(case.a, "other", hold=1))
    case.acquire(case.a, 2)
    case.acquire_part(case.b, 1, LONG_MS)
    case.do(case.revocation("x"), now_ms=1_000)
    assert isinstance(case.acquire(case.a, 2), Revoked)
    assert {one.hold for one in case.do(KeepAlive(case.a, revoked=(1,))).grants} == {2}
    assert case.do(KeepAlive(case.a, revoked=(2,)), now_ms=9_000).expires_in_ms == TTL_MS
    assert case.do(case.revocation("x")).ends_within_ms == 1_000
    assert isinstance(case.acquire_part(case.b, 1, now_ms=TTL_MS - 1), HoldWaiting)
    assert case.acquire_part(case.b, 1, now_ms=TTL_MS).granted()
    assert case.do(AcquireLock(case.a, "other", hold=1)) == other


@pytest.mark.parametrize("force", [False, True])
def test_renewals_must_name_a_revoked_hold_until_its_release(case: Case, force: bool) -> None:
    case.acquire(case.a, 1)
    case.do(case.revocation("x", force=force))
    case.do(KeepAlive(case.a, revoked=(1,)), now_ms=9_000)
    assert isinstance(case.do(KeepAlive(case.a), now_ms=15_000), Revoked)
    assert case.release(case.a, 1).revoked
    assert isinstance(case.do(KeepAlive(case.a)), SessionRenewed)
    assert case.acquire(case.b, 1).granted()


def test_a_revoked_session_loses_its_waits_and_acquires_nothing(
    case: Case, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "STEPS_PER_REQUEST", 8)
    case.acquire(case.b, 1)
    for hold in 1, 2:
        case.acquire(case.a, hold, LONG_MS)
    case.do(RevokeSession(case.a))
    assert case.acquire(case.c, 1, LONG_MS).position == 2
    case.release(case.b, 1)
    assert case.acquire(case.c, 1).granted()
    refusal = case.acquire(case.a, 3, LONG_MS)
    assert isinstance(refusal, Revoked)
    assert case.do(KeepAlive(case.a, revoked=(refusal.grants[0].hold,))) == refusal


def test_a_full_memory_refuses_neither_repeats_nor_releases(case: Case) -> None:
    grant = case.acquire(case.a, 1)
    case.drive.memory_quota = 1
    assert isinstance(case.acquire(case.a, 2), MemoryUsed)
    assert case.acquire(case.a, 1) == grant
    case.release(case.a, 1)


def test_batches_get_the_current_state_of_a_hold(case: Case) -> None:
    acquire = replace(case.whole, session=case.a, hold=1)
    assert case.do(Batch((acquire,), atomic=True)) == BatchUnfit(at=0, other=None)
    assert case.do(Batch((acquire,)), key="k").granted()
    case.release(case.a, 1)
    assert case.do(Batch((acquire,)), key="k") == Batched((HoldEnded(1),))


def test_a_release_with_after_outlasts_its_session() -> None:
    case = Case("lock")
    case.acquire(case.a, 1)
    case.acquire(case.b, 1, LONG_MS)
    release = ReleaseLock(case.a, "x", hold=1, after_ms=60_000)
    case.do(release)
    case.do(release, now_ms=5_000)
    case.do(CloseSession(case.a))
    assert isinstance(case.acquire(case.b, 1, now_ms=59_999), HoldWaiting)
    assert case.acquire(case.b, 1, now_ms=60_000).granted()


def test_after_does_not_outlast_a_revocation() -> None:
    case = Case("lock")
    case.acquire(case.a, 1)
    case.do(RevokeLock("x"))
    case.do(ReleaseLock(case.a, "x", hold=1, after_ms=60_000))
    assert case.acquire(case.b, 1).granted()


def test_a_lock_stays_held_if_after_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    case = Case("lock")
    case.acquire(case.a, 1)
    monkeypatch.setattr(limits, "SESSIONS_MAX", 3)
    assert isinstance(case.do(ReleaseLock(case.a, "x", hold=1, after_ms=60_000)), QueueFull)
    assert isinstance(case.acquire(case.b, 1), LockHeld)


def test_too_many_gaps_end_no_hold(case: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "HOLD_RANGES_MAX", 2)
    grant = case.acquire(case.a, 3)
    for hold in 1, 5, 7:
        case.release(case.a, hold)
    assert case.acquire(case.a, 3) == grant
    assert case.acquire(case.a, 4) == HoldEnded(4)
    assert isinstance(case.acquire(case.a, 6), Occupied)


def test_ranges_contain_exactly_the_used_numbers(seed: int) -> None:
    numbers, holds = random.Random(seed).sample(range(1, 60), 59), SessionHolds(lambda _: None)
    for count, number in enumerate(numbers, 1):
        holds.use(number)
        assert set(filter(holds.is_used, range(62))) == set(numbers[:count])
    assert holds.used == [1, 60]


def test_work_that_names_a_revoked_hold_renews_the_session() -> None:
    case = Case("lock")
    case.acquire(case.a, 1)
    case.drive.ask(RevokeLock("x"), PutTasks("pool", (NewTask("t"),)))
    assert case.do(Work(case.a, "pool", revoked=(1,)), now_ms=9_000).tasks
    assert case.drive.machine.core.holder(case.a).deadline_ms == 9_000 + TTL_MS


def test_all_waits_of_a_revoked_session_end_in_steps(
    case: Case, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "STEPS_PER_REQUEST", 8)
    case.acquire(case.b, 1)
    for hold in range(1, 6):
        case.acquire(case.a, hold, LONG_MS)
    case.do(RevokeSession(case.a))
    for now_ms, left in enumerate((4, 3, 2, 1, 0)):
        case.do(KeepAlive(case.b), now_ms=now_ms)
        assert case.drive.machine.counts().parked == left


def test_the_explanation_of_many_large_waits_is_limited() -> None:
    drive, locks = Drive(), tuple((str(number), False) for number in range(100))
    (session,) = drive.open(TTL_MS)
    drive.ask(*(AcquireLocks(session, locks, wait_ms=100, hold=hold) for hold in range(1, 6)))
    found = explain(drive.machine.core, session, 0)
    assert (len(found.wants), found.is_complete) == (100, False)
