"""The checkers for mistakes of operators: one cluster, and a leader for each majority."""

from __future__ import annotations

import pytest

from jepsen.checkers.operators import Elections, OneCluster
from jepsen.history import Recorder, Type
from jepsen.nemeses.base import FACTS, NEMESIS
from tests.jepsen.builder import HistoryBuilder


@pytest.mark.parametrize(
    ("steps", "is_valid"),
    [
        (["a", None, "init.refused", "a"], True),
        (["a", "init.asked", None, "b", "a"], True),
        (["a", "b"], False),
        (["a", "init.asked", "b", "c"], False),
        (["a", "init.accepted"], False),
    ],
)
def test_each_cluster_needs_its_own_init(steps: list[str | None], is_valid: bool) -> None:
    """The steps are facts about `init`, and reported cluster ids."""
    history = HistoryBuilder()
    for step in steps:
        if step is not None and step.startswith("init."):
            history.fact(step, "n1")
        else:
            history.fact("node.view", "n1", cluster_id=step)
    assert OneCluster().check(history.lines).valid is is_valid


@pytest.mark.parametrize(
    ("steps", "is_valid"),
    [
        ("kill elected", True),
        ("kill none", False),
        ("bridge.begin bridge.end kill none", False),
        ("moved.begin kill none", False),
        ("bridge.begin kill none", True),
        ("bridge.begin kill bridge.end none", True),
    ],
)
def test_only_another_fault_excuses_a_missing_leader(steps: str, is_valid: bool) -> None:
    """The election begins with the kill."""
    recorder, since_ns = Recorder(), 0
    for step in steps.split():
        fault, _, phase = step.partition(".")
        if phase:
            recorder.note(NEMESIS, Type.INFO, fault, "", {"phase": phase})
        elif step == "kill":
            since_ns = recorder.lines[-1].time_ns if recorder.lines else 0
        else:
            value = {"since_ns": since_ns, "leader": "n1" if step == "elected" else None}
            recorder.note(FACTS, Type.INFO, "majority.left", "n1", value)
    assert Elections().check(recorder.lines).valid is is_valid
