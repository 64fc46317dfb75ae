"""The unit tests of the Go and TypeScript clients that need no cluster, and pass on a machine of any speed.

`make long-clients` runs all their tests; see `tests/integration/clients/`.
"""

from __future__ import annotations

import re
import shutil
import subprocess
from collections.abc import Iterable
from pathlib import Path

import pytest

from jepsen.tools import go_programs, node_programs

# In a new clone, each test first downloads its locked dependencies, and compiles.
pytestmark = pytest.mark.timeout(1_200)

# These tests depend on short timeouts in real time.
LONG_IN_GO = {
    "TestALookupOutlivesItsAttemptAndItsResultOutlivesDNS",
    "TestANewClientConnectsOnceToEachEndpoint",
    "TestASlowChannelIsKeptUntilAnotherIsOpen",
    "TestErrorsNameTheMistake",
    "TestMaxWaitIncludesTheWaitForASession",
}
LONG_IN_TYPESCRIPT = {
    "a delay that is not confirmed is an error",
    "a new client connects once to each endpoint, and keeps one connection",
    "a refused connection is definite over HTTP too",
    "callers that give up before an attempt times out still leave a silent node",
    "without a cluster, the error names all endpoints and what to do",
}


def require(command: list[str], oldest: tuple[int, int]) -> None:
    """Skip the test unless the command exists, and prints this version or a newer one."""
    advice = f"put {command[0]} {oldest[0]}.{oldest[1]} or newer on PATH"
    if shutil.which(command[0]) is None:
        pytest.skip(f"{command[0]} is not installed; {advice}")
    printed = subprocess.check_output(command, env=go_programs.build_environment(), text=True)
    if tuple(map(int, re.findall(r"\d+", printed)[:2])) < oldest:
        pytest.skip(f"{command[0]} is too old: {printed.strip()}; {advice}")


def any_of(names: Iterable[str]) -> str:
    return f"^({'|'.join(sorted(names))})$"


def text_of(files: Iterable[Path]) -> str:
    return "\n".join(file.read_text(encoding="utf-8") for file in files)


@pytest.mark.usefixtures("go_lock")
def test_go() -> None:
    """The tests in the package `coterie_test` need a cluster."""
    require(["go", "version"], (1, 26))
    files = go_programs.CLIENT.rglob("*_test.go")
    units = text_of(file for file in files if "package coterie_test\n" not in text_of([file]))
    names = set(re.findall(r"^func (Test\w+)", units, re.MULTILINE))
    assert names > LONG_IN_GO
    options = ["-count=1", "-vet=off", "-mod=readonly", "-trimpath", "-timeout=0"]
    command = ["go", "test", *options, "-run", any_of(names - LONG_IN_GO), ".", "./api"]
    environment = go_programs.build_environment()
    assert subprocess.call(command, cwd=go_programs.CLIENT, env=environment) == 0


def test_typescript() -> None:
    """The build also checks the types."""
    require(["node", "--version"], (20, 0))
    require(["npm", "--version"], (9, 0))
    files = set(node_programs.CLIENT.glob("test/*.test.ts"))
    files -= {node_programs.CLIENT / f"test/{name}.test.ts" for name in ("cluster", "blocking")}
    assert set(re.findall(r'^test\("(.*?)"', text_of(files), re.MULTILINE)) > LONG_IN_TYPESCRIPT
    # Node.js 20 has no option to skip tests. Later versions run all tests if their parent "<root>" matches.
    pattern = f"^(?!{any_of({*LONG_IN_TYPESCRIPT, '<root>'})})"
    built = sorted(f"dist/test/{file.stem}.js" for file in files)
    command = ["node", "--test", f"--test-name-pattern={pattern}", *built]
    assert subprocess.call(command, cwd=node_programs.client()) == 0
