"""The checkers of several locks and of batches must detect planted bugs within a few seeds.

`jepsen/zoo/primitives.py` has more of them.
"""

from __future__ import annotations

import pytest

from coterie.api.batch import Batch
from coterie.machine import batch
from coterie.machine.primitives.locks.records import LockTable
from jepsen.simulation.report import Job, run_job
from tests.simulation.planted import SEEDS, Plant

pytestmark = pytest.mark.usefixtures("quiet")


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
