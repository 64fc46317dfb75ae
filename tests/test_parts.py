"""`make test`, `make check` and the parts of `make long`: no test is left out, and a run without tests fails."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import pytest

from tests.parts import FLOODS, PATHS, part_of

ROOT = Path(__file__).parents[1]


def selection_of(target: str) -> list[str]:
    """Return the arguments with which a target selects among the short tests."""
    fakes = ["MAKE=true", "TESTING=", "DJANGO=", "ARGS=", "TESTS=echo"]
    printed = subprocess.check_output(["make", target, *fakes], cwd=ROOT, text=True)
    [arguments] = re.findall(r"^-m not long (.*)", printed, re.MULTILINE)
    return arguments.split()


def test_make_check_leaves_out_only_the_tests_of_make_test() -> None:
    paths = selection_of("test")
    left_out = [f"--{option}={path}" for option in ("ignore", "deselect") for path in paths]
    assert selection_of("check") == left_out
    # `--deselect` takes a prefix: "tests/cli" would also match "tests/client".
    assert all(path.endswith(("/", ".py", "]")) for path in paths)


@pytest.mark.parametrize(("target", "installs_django"), [("test", False), ("check", True)])
def test_only_make_check_installs_django(target: str, installs_django: bool) -> None:
    command = ["make", "--dry-run", "--always-make", target]
    printed = subprocess.check_output(command, cwd=ROOT, text=True)
    assert ("requirements/django.lock" in printed) is installs_django


@pytest.mark.parametrize("file", [".ci/run", ".github/workflows/test.yml"])
def test_ci_runs_both_targets(file: str) -> None:
    text = (ROOT / file).read_text(encoding="utf-8")
    assert re.findall(r"make (?:--\S+ )?(\w+) .*ARGS=", text) == ["test", "check"]


@pytest.mark.parametrize(
    ("file", "pattern"),
    [
        ("Makefile", r"\nPARTS = (.*)"),
        (".github/workflows/long.yml", r"part: \[(.*)\]"),
        ("CONTRIBUTING.md", r"\| `make long-(\w+)` \|"),
    ],
)
def test_all_parts_are_listed(file: str, pattern: str) -> None:
    listed = " ".join(re.findall(pattern, (ROOT / file).read_text(encoding="utf-8")))
    assert re.findall(r"\w+", listed) == [*PATHS, FLOODS]


def test_a_new_file_has_a_part() -> None:
    assert part_of("tests/storage/test_new.py") == "storage"
    assert part_of("tests/new/test_new.py") == "cluster"


@pytest.mark.parametrize(
    ("together", "alone", "passes"),
    [(0, 0, True), (0, 5, True), (5, 0, True), (5, 5, False), (1, 0, False), (0, 1, False)],
)
def test_the_result_of_a_part(together: int, alone: int, passes: bool) -> None:
    """For the exit codes of its two runs of pytest; 5 means that no test was selected."""
    fakes = [f"TESTS=sh -c 'exit {together}'", f"PYTEST=sh -c 'exit {alone}'"]
    command = ["make", "--old-file=toxiproxy", "--old-file=programs", "long-docs", *fakes]
    ran = subprocess.run(command, cwd=ROOT, capture_output=True, check=False)
    assert (ran.returncode == 0) is passes, ran.stderr
