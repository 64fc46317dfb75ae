"""Every planted bug still fits the production code that it patches.

These tests are fast. They do not show that a bug is found: `python -m jepsen.zoo` does that.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import replace
from typing import Any
from unittest import mock

import pytest

from coterie.machine.kernel.sessions import Session
from coterie.replication.engine import Engine
from jepsen import nemeses, workloads
from jepsen.simulation import workloads as simulated_workloads
from jepsen.simulation.plan import PROFILES
from jepsen.simulation.run import FAULTS
from jepsen.tools.go_programs import ROOT
from jepsen.zoo import hunt
from jepsen.zoo.bug import Plant, edited, planted, replaced
from jepsen.zoo.registry import ZOO

SIMULATOR_SOURCE = "".join(
    file.read_text(encoding="utf-8")
    for file in (ROOT / "jepsen-style/jepsen/simulation").rglob("*.py")
    if not file.name.startswith("test_")
)

KNOWN_CHECKS = {
    checker.name for make in workloads.WORKLOADS.values() for checker in make().checkers()
} | {
    "K12 backups",
    "K11 equal replicas",
    "K13 progress",
    "K14 election safety",
    "K15 hygiene",
    "K15 status",
}


NEVER_CALLED = {
    # The simulator has its own disk.
    "OsDisk.sync_directory",
    "_OsFile.sync",
    # Only a damaged journal is refused.
    "_Replay._refuse",
    # These are called through a table, which their bug also patches.
    "Elections._on_prevote_request",
    "Elections._on_vote_request",
}
"""Patched functions that a simulation without a bug does not call by their name."""


def test_the_zoo_is_large_enough() -> None:
    """At least twenty-five, some of them with real processes."""
    assert len(ZOO) >= 25
    assert sum(plant.real is not None for plant in ZOO.values()) >= 6


@pytest.mark.parametrize("plant", ZOO.values(), ids=lambda plant: plant.name)
def test_the_searches_of_a_plant_are_valid(plant: Plant) -> None:
    """All names of invariants, profiles, faults, workloads, nemeses and checks exist."""
    assert plant.simulated or plant.real or plant.tested
    assert plant.tested is None or (ROOT / plant.tested).is_file()
    if plant.simulated is not None:
        one = plant.simulated
        assert one.laws
        assert not [law for law in one.laws if f'"{law}"' not in SIMULATOR_SOURCE]
        assert one.profile in PROFILES
        assert set(one.faults) | set(one.settings.get("faults", ())) <= FAULTS.keys()
        assert one.workload == simulated_workloads.HANDLES or simulated_workloads.find(one.workload)
    if plant.real is not None:
        assert plant.real.checks
        assert plant.real.checks <= KNOWN_CHECKS
        assert plant.real.workload in workloads.WORKLOADS
        assert plant.real.nemesis in nemeses.names()
        # Otherwise, the search would also fail without the bug.
        assert workloads.make(plant.real.workload).allows_lost_writes or not any(
            fault.loses_writes and plant.real.nemesis in (fault.name, fault.family)
            for fault in nemeses.FAULTS.values()
        )


@pytest.mark.parametrize("plant", ZOO.values(), ids=lambda plant: plant.name)
def test_a_plant_can_be_applied(plant: Plant) -> None:
    """If production code changes, the patch must be adapted."""
    with planted(plant):
        pass


@pytest.mark.parametrize("name", [name for name, plant in ZOO.items() if plant.simulated])
@pytest.mark.long
def test_a_plant_runs_without_programming_errors(name: str) -> None:
    """A short simulation shows whether the patch uses fields or arguments that have changed."""
    plant = ZOO[name]
    assert plant.simulated is not None
    result = hunt.simulated(replace(plant.simulated, seconds=2.0), 0, plant)
    # Equal tokens cause a real TypeError: the heap of deadlines then compares sessions.
    if "not supported between instances" not in result.detail:
        assert not re.search("AttributeError|NameError|TypeError", result.detail), result.detail


def patched_functions(plant: Plant) -> list[tuple[Any, str]]:
    """Return the owner and the name of every function that a bug replaces."""
    with mock.patch.object(mock.patch, "object", wraps=mock.patch.object) as patch, planted(plant):
        targets = [call.args[:2] for call in patch.call_args_list]
    return [
        (owner, name)
        for owner, name in targets
        if inspect.isfunction(inspect.getattr_static(owner, name))
        and f"{owner.__name__}.{name}" not in NEVER_CALLED
    ]


@pytest.mark.long
def test_the_patched_functions_are_called() -> None:
    """A patch has no effect if its function was inlined, or is called by another name."""
    targets = {name: patched_functions(plant) for name, plant in ZOO.items() if plant.simulated}
    uncalled = {target for some in targets.values() for target in some}

    def watched(owner: Any, name: str) -> Callable[..., Any]:
        original = getattr(owner, name)

        def call(*arguments: Any, **keywords: Any) -> Any:
            uncalled.discard((owner, name))
            return original(*arguments, **keywords)

        return call

    with ExitStack() as stack:
        for owner, name in list(uncalled):
            stack.enter_context(mock.patch.object(owner, name, watched(owner, name)))
        # One simulation calls the functions of many bugs, so most bugs need none of their own.
        for name, some in targets.items():
            search = ZOO[name].simulated
            assert search is not None
            for seed in range(10):
                if uncalled.isdisjoint(some):
                    break
                hunt.simulated(replace(search, seconds=6.0), seed, None)
            unused = [function for _, function in uncalled.intersection(some)]
            assert not unused, f"the bug {name} patches functions that are not called: {unused}"


def test_a_replacement_must_accept_the_arguments_of_the_original() -> None:
    """Otherwise, the node would crash, and a check would report this as the planted bug."""
    with pytest.raises(TypeError, match=r"Session\.extend has other parameters"):
        replaced(Session, extend=lambda self: None).__enter__()
    with pytest.raises(TypeError, match=r"Session\.size is not a function"):
        replaced(Session, size=lambda self: 0).__enter__()


def test_a_patch_ends_with_its_block() -> None:
    """Also after an exception; a patch without a target is an error."""
    tick = Engine.tick
    patch = replaced(Engine, tick=None)
    patch.__enter__()
    assert Engine.tick is None
    patch.__exit__(ZeroDivisionError, ZeroDivisionError(), None)
    assert Engine.tick is tick
    with pytest.raises(AttributeError), replaced(Engine, no_such_thing=None):
        pass


def test_an_edit_changes_a_line_and_must_fit() -> None:
    """A change of the code is noticed."""
    with edited(Session, "size", ("len(self.owned)", "7 + len(self.owned)")):
        assert Session("1-a", 1, 1, 1, None, None).size == 7
    assert Session("1-a", 1, 1, 1, None, None).size == 0
    with pytest.raises(LookupError, match="0 times 'no such text'"):
        edited(Engine, "tick", ("no such text", "")).__enter__()
