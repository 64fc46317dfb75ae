"""The selection of runs on the command line. The smoke test itself is `python jepsen-style
--smoke`.
"""

from __future__ import annotations

import importlib.util
import subprocess
import sys
from collections.abc import Container
from pathlib import Path
from types import ModuleType
from typing import Any
from unittest import mock

import pytest

from jepsen import nemeses, workloads

ROOT = Path(__file__).resolve().parents[2]


@pytest.fixture(scope="module")
def line() -> ModuleType:
    """Return the module of `python jepsen-style`."""
    spec = importlib.util.spec_from_file_location("line", ROOT / "jepsen-style" / "__main__.py")
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def plans(
    line: ModuleType, monkeypatch: pytest.MonkeyPatch, *arguments: str
) -> list[tuple[str, str, int, float]]:
    """Return the plans for these arguments."""
    monkeypatch.setattr(sys, "argv", ["jepsen-style", *arguments])
    return [
        (plan.workload, plan.nemesis, plan.seed, plan.minutes)
        for plan in line._plans(line._options())
    ]


def test_the_smoke_is_a_fixed_choice(line: ModuleType, monkeypatch: pytest.MonkeyPatch) -> None:
    """The pairs are always the same, valid, and short."""
    chosen = plans(line, monkeypatch, "--smoke")
    assert chosen == plans(line, monkeypatch, "--smoke")
    assert ("mixed", "mixed") in {(workload, nemesis) for workload, nemesis, _, _ in chosen}
    for workload, nemesis, _, minutes in chosen:
        assert workload in workloads.WORKLOADS
        assert nemesis in nemeses.names()
        assert minutes <= 0.2
        # The smoke test also works without a compiler and libfaketime.
        nemeses.make(nemesis, equipment=())


def test_minutes_are_shared_by_all_runs(line: ModuleType, monkeypatch: pytest.MonkeyPatch) -> None:
    """Every workload with every nemesis and every seed."""
    arguments = (
        "--workload",
        "all",
        "--nemesis",
        "none,mixed",
        "--seeds",
        "3:5",
        "--minutes",
        "15",
    )
    chosen = plans(line, monkeypatch, *arguments)
    assert len(chosen) == 2 * 2 * len(workloads.WORKLOADS)
    assert {seed for _, _, seed, _ in chosen} == {3, 4}
    assert sum(minutes for *_, minutes in chosen) == pytest.approx(15, abs=0.01)


def test_each_workload_gets_other_faults(line: ModuleType, monkeypatch: pytest.MonkeyPatch) -> None:
    chosen = plans(line, monkeypatch, "--workload", "all", "--seed", "7")
    assert [seed for _, _, seed, _ in chosen] == list(range(7, 7 + len(workloads.WORKLOADS)))
    workload, _, seed, _ = chosen[-1]
    (replay,) = plans(line, monkeypatch, "--workload", workload, "--seed", str(seed))
    assert replay[:3] == chosen[-1][:3]


@pytest.mark.parametrize("arguments", [("--workload", "gardening"), ("--nemesis", "mixed,hail")])
def test_an_invalid_name_is_refused(arguments: tuple[str, str]) -> None:
    """Before anything starts, with a hint where to find the names."""
    command = [sys.executable, str(ROOT / "jepsen-style"), *arguments]
    ended = subprocess.run(command, capture_output=True, text=True, check=False)
    assert ended.returncode == 2
    assert "--list" in ended.stderr


@pytest.mark.parametrize(
    ("arguments", "fault", "workload"),
    [
        ("--workload jobs --nemesis restore-twice", "restore-twice", "jobs"),
        ("--workload mixed --nemesis disasters", "restore", "mixed"),
        ("--workload all --nemesis survivor", "survivor", "locks"),
        ("--workload fenced,libraries --nemesis network,restore", "restore", "libraries"),
        ("--workload jobs --nemesis restore --soak 1", "restore", "jobs"),
    ],
)
def test_a_fault_that_loses_writes_is_refused_if_the_workload_forbids_that(
    line: ModuleType,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    arguments: str,
    fault: str,
    workload: str,
) -> None:
    monkeypatch.setattr(sys, "argv", ["jepsen-style", *arguments.split()])
    monkeypatch.setattr(line.toxiproxy_server, "prepare", lambda: pytest.fail("a run has started"))
    assert line.main() == 2
    assert capsys.readouterr().err == (
        f'fault "{fault}" loses acknowledged writes, which workload "{workload}" forbids; '
        "workloads that can be used: fenced,unfenced\n"
    )


def test_a_soak_cannot_be_a_smoke_test(line: ModuleType, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise, the pairs of the smoke test would be validated, and those of the soak would run."""
    with pytest.raises(SystemExit):
        plans(line, monkeypatch, "--smoke", "--soak", "1", "--nemesis", "restore")


def test_all_faults_can_run_with_the_fenced_workloads(
    line: ModuleType, monkeypatch: pytest.MonkeyPatch
) -> None:
    names = nemeses.names()
    chosen = plans(line, monkeypatch, "--workload", "fenced,unfenced", "--nemesis", ",".join(names))
    assert len(chosen) == 2 * len(names)


def test_only_the_disasters_lose_writes() -> None:
    """So `mixed`, which has no disasters, can run with every workload."""
    for fault in nemeses.FAULTS.values():
        assert fault.loses_writes == (fault.family == "disasters"), fault.name


def test_the_faults_that_did_not_occur_can_be_run_as_printed(
    line: ModuleType, capsys: pytest.CaptureFixture[str]
) -> None:
    line._print_absent({"kill-leader", "survivor", "restore"})
    assert capsys.readouterr().out.splitlines() == [
        "  faults that did not occur: kill-leader",
        "  faults that did not occur, and need WORKLOAD=fenced,unfenced: restore,survivor",
    ]


async def test_a_soak_takes_the_nemeses_of_a_list_in_turn(
    line: ModuleType, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    arguments = "--soak 1 --workload locks,libraries --nemesis network,processes --seed 0 --out"
    monkeypatch.setattr(sys, "argv", ["jepsen-style", *arguments.split(), str(tmp_path)])
    started = []

    async def run(plan: Any, *_: object, makers: Container[str], **__: object) -> object:
        assert plan.workload in makers
        started.append(f"{plan.workload} {plan.nemesis}")
        if len(started) == 4:
            raise InterruptedError
        return mock.Mock(outages_ms=[], folder=tmp_path / "run")

    monkeypatch.setattr(line.runner, "run", run)
    with pytest.raises(InterruptedError):
        await line._soak(line._options(), None)
    assert started == [
        "locks network",
        "libraries network",
        "locks processes",
        "libraries processes",
    ]
