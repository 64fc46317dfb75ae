"""Search for a planted bug with the simulator."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from jepsen.simulation.report import Job, run_job

SEEDS = range(12)
Plant = Callable[[pytest.MonkeyPatch], None]


def assert_detected(workload: str, laws: set[str]) -> None:
    """Check that a seed violates an invariant, and that the first one is among `laws`."""
    for seed in SEEDS:
        result = run_job(Job(seed, "mixed", None, 15.0, workload=workload))
        if result.invariant is not None:
            assert result.invariant in laws, result.detail
            return
    pytest.fail(f"no seed of {SEEDS} detects the bug")
