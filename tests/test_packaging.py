"""Check that the lock files match pyproject.toml and have no local paths or indexes."""

from __future__ import annotations

import re
import tomllib
from pathlib import Path

import pytest

from coterie.host.floors import FLOORS, meets

ROOT = Path(__file__).parents[1]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
# Each is a part of requirements/dev.lock.
PARTS = (
    "requirements/build.lock",
    "requirements/run.lock",
    "requirements/deploy.lock",
    "requirements/test.lock",
    "requirements/django.lock",
    "requirements/docs.lock",
)
ALL_LOCKS = (
    *PARTS,
    "requirements/dev.lock",
    "requirements/oldest-pip.lock",
    "requirements/lowest.lock",
    "requirements/django6.lock",
    "requirements/mutants.lock",
)
PIN = re.compile(r"(?P<name>[a-z0-9-]+)==(?P<version>[^ ;]+)(?P<marker> ; [^\\]+)? \\")
HASH = re.compile(r" {4}--hash=sha256:[0-9a-f]{64}( \\)?")


@pytest.mark.parametrize("lock", ALL_LOCKS)
def test_locks_contain_only_pins_and_hashes(lock: str) -> None:
    """Without indexes, URLs and paths."""
    lines = (ROOT / lock).read_text(encoding="utf-8").splitlines()
    strange = [line for line in lines if not PIN.fullmatch(line) and not HASH.fullmatch(line)]
    assert strange == []


@pytest.mark.parametrize("lock", PARTS)
def test_the_locks_agree(lock: str) -> None:
    """The versions for building and running are those that are tested."""
    assert pins(lock).items() <= pins("requirements/dev.lock").items()


def test_the_runtime_lock_covers_the_project() -> None:
    """It has all dependencies of pyproject.toml, including extras. The lowest lock has their bounds."""
    extras = PROJECT["optional-dependencies"].values()
    wanted = [*PROJECT["dependencies"], *(line for extra in extras for line in extra)]
    assert {name_of(line) for line in wanted} <= pins("requirements/deploy.lock").keys()
    assert set(map(name_of, PROJECT["dependencies"])) <= pins("requirements/run.lock").keys()
    assert "pysyncobj==0.3.17" in wanted
    lowest = pins("requirements/lowest.lock")
    for line in wanted:
        bound = re.split("[=,;]+", line)[1]
        assert lowest[name_of(line)] in {bound, f"{bound}.0"}


@pytest.mark.parametrize("lock", ["requirements/run.lock", "requirements/deploy.lock"])
def test_the_locks_for_nodes_meet_the_security_floors(lock: str) -> None:
    versions = pins(lock)
    installed = FLOORS.keys() & versions.keys()
    assert (
        installed and [name for name in installed if not meets(versions[name], FLOORS[name])] == []
    )


def pins(lock: str) -> dict[str, str]:
    """Return the versions in a lock file by name."""
    text = (ROOT / lock).read_text(encoding="utf-8")
    return {pin["name"]: pin["version"] for pin in PIN.finditer(text)}


def name_of(requirement: str) -> str:
    """Return the name of the required distribution."""
    return re.split(r"[^A-Za-z0-9._-]", requirement, maxsplit=1)[0].lower()
