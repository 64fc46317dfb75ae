"""The search for planted bugs: some are found at fixed seeds, and the results are reported."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from coterie.replication.engine import Engine
from jepsen.runner import Plan
from jepsen.tools.go_programs import ROOT
from jepsen.zoo import hunt, serve, table
from jepsen.zoo.bug import Plant, Simulated, replaced
from jepsen.zoo.hunt import Found
from jepsen.zoo.registry import ZOO, chosen

# They are found within a few seconds of virtual time; `python -m jepsen.zoo` tests all.
FOUND = (
    "g2-no-sync",
    "plant-barge",
    "semaphores-capacity",
    "jobs-at-once",
    "rooms-window",
    "slip-late",
)


@pytest.mark.parametrize("name", FOUND)
def test_a_bug_is_found(name: str) -> None:
    """At one of the first seeds, by the expected check, and not without the bug."""
    found = hunt.in_simulator(name, budget=3)
    assert found.right, found
    assert not found.false_alarm
    assert f"--ablate {name}" in found.replay


def test_a_bug_of_the_client_is_found_by_its_tests() -> None:
    """Without the bug, they run as usual."""
    found = hunt.by_tests("lease-response", control=False)
    assert found.passed, found


@pytest.fixture
def blind() -> Iterator[str]:
    """Register a bug without an effect, with its own name."""
    harmless = Plant(
        "harmless",
        "nothing at all",
        "none",
        lambda: replaced(Engine),
        Simulated(frozenset({"durability"}), "calm", seconds=2.0, budget=2),
    )
    zoo = dict(ZOO)
    zoo["harmless"] = harmless
    with replaced(hunt, ZOO=zoo), replaced(table, ZOO=zoo):
        yield "harmless"


def test_a_bug_that_nothing_finds_is_reported(blind: str) -> None:
    """After the maximum number of seeds; the page shows this."""
    found = hunt.in_simulator(blind)
    assert (found.by, found.after, found.passed) == ("", 2, False)
    assert "NOT FOUND" in table.line(found)
    page = table.page({table.key_of(found): found})
    assert "Unexpected results: harmless" in page
    assert "nothing **(!)**" in page


def test_a_bug_that_is_found_by_another_check_is_reported() -> None:
    """Also if a check fails without the bug."""
    found = Found("g4", "simulator", "no such law", False, 1, "detail", "again", "", 1.0)
    assert "OTHER CHECK" in table.line(found)
    alarm = Found("g4", "simulator", "durability", True, 1, "", "again", "seed 0: durability", 1.0)
    assert not alarm.passed
    assert "FALSE ALARM" in table.line(alarm)


def test_findings_are_kept(tmp_path: Path) -> None:
    """Between two searches."""
    folder = tmp_path / "new" / "results"
    assert table.load(folder) == {}
    found = Found("g4", "simulator", "durability", True, 1, "", "again", "", 1.0)
    table.save(folder, found)
    assert table.load(folder) == {"g4 @ simulator": found}


def test_a_bug_counts_as_found_when_all_its_searches_have_passed() -> None:
    """The stored result of a search that was replaced by another one does not count."""

    def page(*places: str) -> str:
        results = [Found("g12", where, "check", True, 1, "", "", "", 1.0) for where in places]
        return table.page({table.key_of(found): found for found in results})

    assert "**0 of" in page("simulator", "locks, an earlier nemesis")
    assert "**1 of" in page(*hunt.searches_of(ZOO["g12"]))


def test_plants_are_chosen_by_the_beginnings_of_their_names() -> None:
    """An unknown beginning is an error."""
    assert [plant.name for plant in chosen("g12,journal")] == ["g12", "journal-crc", "journal-rot"]
    assert len(chosen(None)) == len(ZOO)
    with pytest.raises(KeyError, match="nosuch"):
        chosen("g12,nosuch")


def node(*arguments: str, permit: str | None) -> subprocess.CompletedProcess[str]:
    """Run the launcher."""
    environ = {key: value for key, value in os.environ.items() if not key.startswith("COTERIE_")}
    environ["PYTHONPATH"] = os.pathsep.join([str(ROOT / "cluster"), str(ROOT / "jepsen-style")])
    if permit is not None:
        environ[serve.PERMIT] = permit
    return subprocess.run(
        [sys.executable, "-P", "-m", "jepsen.zoo.serve", *arguments],
        env=environ,
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )


def test_the_launcher_refuses_without_permission() -> None:
    """A node with a bug is never started by mistake."""
    refused = node("--plant", "g4", "--", "serve", "--help", permit=None)
    assert refused.returncode == 2
    assert "COTERIE_ZOO=1" in refused.stderr


def test_the_launcher_is_the_real_command_with_a_bug_in_it() -> None:
    """It accepts the arguments of `coterie serve`; the bug must be given."""
    helped = node("--plant", "g4", "--", "serve", "--help", permit="1")
    assert helped.returncode == 0
    assert "Usage: coterie serve" in helped.stdout
    assert node("--plant", "nosuch", "--", "serve", permit="1").returncode == 2


def test_a_planted_bug_is_in_the_name_and_the_command_of_a_run(tmp_path: Path) -> None:
    """So it is not mistaken for a run of Coterie itself."""
    real = ZOO["plant-barge"].real
    assert real is not None
    plan: Plan = hunt.plan_of(real, 3, tmp_path, serve.system_of("plant-barge"))
    assert plan.name == "locks-none-3-plant-barge"
    assert plan.replay.endswith("--seed 3 --minutes 0.1333 --plant plant-barge")
