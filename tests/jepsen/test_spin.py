"""The models for Spin: they are correct with all guards, and need each of them."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import pytest

from jepsen.tools import debian_programs

MODELS = sorted((Path(__file__).parents[2] / "jepsen-style" / "spin").glob("*.pml"))


def guards(model: Path) -> list[str]:
    """Return the names in the `mtype` of a model."""
    declaration = model.read_text().partition("mtype = {")[2].partition("}")[0]
    names: list[str] = re.findall(r"^  (\w+)", declaration, re.MULTILINE)
    assert names, model
    return names


def search(model: Path, folder: Path, *options: str) -> str:
    """Build the verifier of a model, run it, and return its report."""
    for command in (
        [str(debian_programs.found("spin")), *options, "-a", str(model)],
        ["gcc", "-O1", "-w", "-DSAFETY", "-DNOREDUCE", "-o", "pan", "pan.c"],
        ["./pan", "-E", "-w22"],  # -E: a state without a further step is not an error
    ):
        ended = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
        assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended.stdout


@pytest.mark.parametrize("model", MODELS, ids=lambda model: model.stem)
def test_no_state_violates_an_assertion(model: Path, tmp_path: Path) -> None:
    report = search(model, tmp_path)
    assert "errors: 0" in report
    assert "Search not completed" not in report and "depth too small" not in report


@pytest.mark.parametrize(
    ("model", "guard"),
    [
        pytest.param(model, guard, id=f"{model.stem}-{guard}")
        for model in MODELS
        for guard in guards(model)
    ],
)
def test_each_guard_and_assumption_is_needed(model: Path, guard: str, tmp_path: Path) -> None:
    """The assertions of the models have names, unlike those of Spin itself, such as an invalid index."""
    report = search(model, tmp_path, f"-DWITHOUT={guard}")
    assert re.search(r"assertion violated \w+ \(at depth", report), report
