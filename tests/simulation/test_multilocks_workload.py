"""The checkers of several locks and of batches must detect planted bugs within a few seeds."""

from __future__ import annotations

import pytest

from coterie.api.batch import Batch
from coterie.api.locks import GrantedLock, LocksGranted
from coterie.machine import batch
from coterie.machine.kernel.sessions import Session
from coterie.machine.primitives.locks import locks, multilocks
from coterie.machine.primitives.locks import records as lockbook
from coterie.machine.primitives.locks.multilocks import MultiLocks
from coterie.machine.primitives.locks.records import Lock, LockTable, MultiLockWait, Wants
from jepsen.simulation.report import Job, run_job
from tests.simulation.planted import SEEDS, Plant

pytestmark = pytest.mark.usefixtures("quiet")


def several_locks_are_overtaken(monkeypatch: pytest.MonkeyPatch) -> None:
    """A free lock is granted to later requests."""

    def blind(lock: Lock, priority: int, arrival: int) -> int:
        queue = [place for place in lock.queue if not isinstance(place[2], MultiLockWait)]
        return sum(place[:2] < (priority, arrival) for place in queue)

    rank_of = lockbook.rank_of
    monkeypatch.setattr(locks, "rank_of", lambda *of: min(blind(*of), rank_of(*of)))


def a_held_lock_is_granted(monkeypatch: pytest.MonkeyPatch) -> None:
    """Several locks are granted to the first request in all queues."""
    monkeypatch.setattr(multilocks, "_fits", lambda lock, session, shared: True)


def the_last_lock_is_missing(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only the other locks are granted."""
    grant = MultiLocks._grant

    def most(self: MultiLocks, session: Session, wants: Wants) -> LocksGranted:
        given = grant(self, session, wants[:-1] or wants)
        last = given.locks[-1]
        rest = tuple(
            GrantedLock(other, last.token, last.shared) for other, _ in wants[len(given.locks) :]
        )
        return LocksGranted((*given.locks, *rest), session.id)

    monkeypatch.setattr(MultiLocks, "_grant", most)


def locks_remain_with_ended_sessions(monkeypatch: pytest.MonkeyPatch) -> None:
    """The end of a session releases only one lock."""
    take = LockTable.take

    def forgetful(self: LockTable, name: str, *grant: object) -> None:
        if name != "sim-west":
            take(self, name, *grant)

    monkeypatch.setattr(LockTable, "take", forgetful)


def no_command_is_checked_first(monkeypatch: pytest.MonkeyPatch) -> None:
    """Atomic batches are executed like other ones."""
    monkeypatch.setattr(batch.Batches, "_refused", lambda self, command: None)


def only_the_first_command_is_checked(monkeypatch: pytest.MonkeyPatch) -> None:
    """Later commands can still be refused."""
    refused = batch.Batches._refused

    def hasty(self: batch.Batches, command: Batch) -> object:
        return refused(self, Batch(command.commands[:1], atomic=True))

    monkeypatch.setattr(batch.Batches, "_refused", hasty)


@pytest.mark.parametrize(
    ("plant", "workload", "laws"),
    [
        (several_locks_are_overtaken, "multilocks", {"no barging"}),
        (a_held_lock_is_granted, "multilocks", {"mutual exclusion"}),
        (the_last_lock_is_missing, "multilocks", {"all or none"}),
        (locks_remain_with_ended_sessions, "multilocks", {"no orphaned grants", "locks"}),
        (no_command_is_checked_first, "batch", {"all or none"}),
        (only_the_first_command_is_checked, "batch", {"all or none"}),
    ],
)
def test_a_planted_bug_is_detected(
    plant: Plant, workload: str, laws: set[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    found = set()
    for seed in SEEDS:
        result = run_job(Job(seed, seconds=12.0, workload=workload))
        if result.invariant is not None:
            found.add(result.invariant)
            if found & laws:
                return
    pytest.fail(f"found {found or 'nothing'} in seeds {SEEDS}")


def test_two_queue_entries_of_a_session_are_valid() -> None:
    """One request is for several locks, and one for a single lock. Both get an outcome."""
    result = run_job(Job(30110, workload="multilocks"))
    assert result.invariant is None, result.detail
    assert result.counts["multilocks: granted several"] > 0
