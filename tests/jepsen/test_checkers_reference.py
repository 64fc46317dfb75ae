"""All checkers with the reference cluster, correct and with one defect."""

from __future__ import annotations

import msgspec
import pytest

from jepsen.checkers.durability import Durability
from jepsen.checkers.exactly_once import ExactlyOnce
from jepsen.checkers.hygiene import Hygiene
from jepsen.checkers.jobs import Jobs
from jepsen.checkers.linear import LinearJobs, LinearLocks, LinearSemaphores
from jepsen.checkers.locks import MutualExclusion, Tokens
from jepsen.checkers.order import Turns
from jepsen.checkers.progress import Progress
from jepsen.checkers.replicas import Replicas
from jepsen.checkers.semaphores import Capacity
from jepsen.checkers.sessions import Sessions
from jepsen.checkers.streams import Streams
from jepsen.history import operations
from jepsen.verdicts import Checker
from tests.jepsen.reference import DEFECTS, Reference

CHECKERS: list[Checker] = [
    LinearLocks(),
    LinearSemaphores(),
    LinearJobs(),
    MutualExclusion(),
    Tokens(),
    Capacity(),
    Turns(),
    Sessions(),
    Jobs(),
    ExactlyOnce(),
    Streams(),
    Replicas(),
    Durability(),
    Progress(),
    Hygiene(),
]

SEEDS = range(25)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_correct_system_passes_every_check(seed: int) -> None:
    """Responses are lost, requests are repeated and sessions end, all without a violation."""
    lines = Reference(seed).run()
    print(f"replay: Reference({seed}).run(), {len(lines)} lines")
    assert len(operations(lines)) > 300
    for checker in CHECKERS:
        verdict = checker.check(lines)
        assert verdict.passed, verdict


@pytest.mark.parametrize("defect", list(DEFECTS))
def test_every_defect_is_found_by_its_check(defect: str) -> None:
    """A few seeds are sufficient, and the counterexample is small."""
    wanted = next(checker for checker in CHECKERS if checker.name == DEFECTS[defect])
    found = []
    for seed in range(10):
        verdict = wanted.check(Reference(seed, defect).run())
        if verdict.valid is False:
            found.append((seed, verdict))
    print(f"{defect}: {wanted.name} in seeds {[seed for seed, _ in found]}")
    assert len(found) >= 5
    assert min(len(verdict.counterexample) for _, verdict in found) <= 8


@pytest.mark.parametrize("defect", ["two holders", "stale reads"])
def test_a_broken_lock_is_not_linearizable(defect: str) -> None:
    """The search finds the violations without special knowledge about locks."""
    verdicts = [LinearLocks().check(Reference(seed, defect).run()) for seed in range(10)]
    wrong = [verdict for verdict in verdicts if verdict.valid is False]
    assert len(wrong) >= 5
    assert min(len(verdict.counterexample) for verdict in wrong) <= 8


def test_a_semaphore_that_exceeds_its_limit_is_not_linearizable() -> None:
    """Also a semaphore that grants units before it exists."""
    verdicts = [LinearSemaphores().check(Reference(seed, "one unit more").run()) for seed in SEEDS]
    assert sum(verdict.valid is False for verdict in verdicts) >= 5
    unmade = [line for line in Reference(3).run() if line.f != "semaphore.set"]
    lines = [msgspec.structs.replace(line, index=index) for index, line in enumerate(unmade)]
    assert LinearSemaphores().check(lines).valid is False
    assert Capacity().check(lines).valid is None
