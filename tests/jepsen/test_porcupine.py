"""This search and Porcupine have the same result for random histories."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from jepsen.crosscheck import Made, NoTool, compare, make, ours, theirs, tool


@pytest.fixture(scope="module")
def program() -> Path:
    """Return Porcupine, built by the installed Go; without Go, the tests are skipped.

    With CI=true, they fail instead, because a missing check must not look like a successful one.
    """
    try:
        return tool()
    except NoTool as why:
        if os.environ.get("CI") == "true":
            pytest.fail(f"no Porcupine to compare with: {why}")
        print("!" * 80)
        print(f"NOT COMPARED WITH PORCUPINE: {why}; put a Go of 1.23 or newer on PATH")
        print("!" * 80)
        pytest.skip(f"NOT COMPARED WITH PORCUPINE: {why}")


def test_both_checkers_agree_on_random_histories(program: Path) -> None:
    """Hundreds of histories of registers and locks, many of them corrupted. The command uses ten
    thousand.
    """
    result = compare(program, range(100_000, 100_600))
    print(result)
    print("replay: python -m jepsen.crosscheck --histories 600 --seed 100000")
    assert result.differing == []
    assert result.wronged == []
    assert result.illegal > 30
    assert set(result.by_model) == {"lock", "register"}


def test_porcupine_detects_an_invalid_history(program: Path) -> None:
    """Porcupine detects an invalid history independently."""
    bad = next(
        made for made in map(make, range(1_000)) if made.is_corrupted and ours(made) is False
    )
    good = make(next(seed for seed in range(1_000) if not make(seed).is_corrupted))
    swapped = Made(bad.model, bad.operations, is_corrupted=False)
    assert theirs(program, [bad, good, swapped]) == [False, True, False]
