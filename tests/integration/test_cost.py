"""Operations cost no more than `benchmarks/cost/budget.json` allows."""

from __future__ import annotations

import subprocess
import sys

import pytest

from benchmarks.contenders import REPOSITORY
from benchmarks.cost.__main__ import CASES, PYTHON, excesses


@pytest.mark.long
@pytest.mark.timeout(300)
@pytest.mark.skipif(sys.version_info[:2] != PYTHON, reason="the budget is for another Python")
@pytest.mark.parametrize("case", CASES)
def test_an_operation_stays_within_its_budget(case: str) -> None:
    command = [sys.executable, "-m", "benchmarks.cost", "--check", case]
    done = subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


def test_only_counts_above_the_tolerance_are_reported() -> None:
    budget = {"idle:1": {"leader": {"bytecodes": 1_000, "calls": 50, "syncs": 0.08}}}
    found = {"idle:1": {"leader": {"bytecodes": 1_020, "calls": 9, "syncs": 0.1}}}
    assert list(excesses(found, budget)) == ["idle:1, leader: 0.1 syncs; the budget is 0.08"]
    assert len(list(excesses(found, {}))) == 3
