"""Compare this version and a later one with the recorded files of each feature level; see `record_levels.py`."""

from __future__ import annotations

import ast
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import aiohttp
import msgspec
import pytest

import coterie.machine
from coterie.api.schema import levels
from coterie.gateway.server import Gateway, GatewaySettings
from coterie.machine.kernel import core
from coterie.machine.kernel.budget import Budget
from coterie.machine.machine import Machine
from coterie.testing.local_node import LocalNode
from jepsen.versions import LATER, OTHER_STEPS, Change, copy_with
from tests.gateway.conftest import Api
from tests.gateway.example_runner import run_examples
from tests.gateway.examples import ExampleRequest
from tests.wire import level_logs
from tests.wire.record_levels import content, file_of

each_level = pytest.mark.parametrize("level", range(levels.LEAST, levels.LEVEL + 1))


@each_level
def test_a_level_keeps_its_commands_fields_and_limits(level: int) -> None:
    """If this fails, a change needs a new level: see api/schema/levels.py. List a new constant in
    `record_levels.SINCE`. If no release has the level yet, record the change: `make generate`.
    """
    assert content(level) == file_of(level).read_text()


@each_level
def test_a_level_keeps_the_results_of_its_logs(level: int) -> None:
    """If this fails, a log entry has another effect or other steps than before, and so nodes of two versions
    would differ: keep the old behaviour below a new level, as above.
    """
    for difference in level_logs.differences(level_logs.read(file_of(level, "log"))):
        pytest.fail(difference)


@each_level
async def test_a_level_keeps_its_example_requests(level: int) -> None:
    """If this fails, clients of the earlier version get errors before `coterie upgrade finish`."""
    lines = file_of(level, "requests").read_bytes()
    examples = msgspec.json.Decoder(ExampleRequest).decode_lines(lines)
    examples = [one for one in examples if one.target != "/v1/cluster/upgrade/finish"]
    node = LocalNode()
    node.machine = Machine(level=level)
    gateway = Gateway(node, GatewaySettings(linger_ms=20))
    await gateway.start("127.0.0.1", 0)
    try:
        async with aiohttp.ClientSession() as session:
            assert [one async for one in run_examples(Api(gateway, node, session), examples)]
    finally:
        await gateway.stop(grace_s=0.1)
    assert node.machine.level == level


def run_in(changes: tuple[Change, ...], folder: Path, tests: str) -> str:
    """Run some of the tests above in another version, and return the output."""
    # Import the copy before pytest adds the checkout to the path.
    program = "import coterie, pytest; pytest.main()"
    options = "--assert=plain", "--tb=line", "-pno:cacheprovider", "-k", tests
    return subprocess.run(
        [sys.executable, "-c", program, *options, __file__],
        cwd=copy_with(folder, changes),
        stdout=subprocess.PIPE,
        text=True,
        check=False,
    ).stdout


@pytest.mark.long
def test_a_later_version_passes_these_tests(tmp_path: Path) -> None:
    """It has a new setting, and new fields in a command, an outcome, a record and a value."""
    output = run_in(LATER, tmp_path, "a_level_keeps")
    failed = re.findall(r"^FAILED \S+?(\d+)\]", output, re.MULTILINE)
    # Only those of its own level fail, which has no files.
    assert failed == [str(levels.LEVEL + 1)] * 3, output


@pytest.mark.timeout(600)
@pytest.mark.long
def test_a_changed_number_of_steps_is_found(tmp_path: Path) -> None:
    assert "but recorded Results(" in run_in(OTHER_STEPS, tmp_path, "results_of_its_logs")


def statements_that_count() -> Iterator[tuple[str, int]]:
    """Yield the file and line of each statement of the state machine that spends steps."""
    for file in Path(coterie.machine.__file__).parent.rglob("*.py"):
        for node in ast.walk(ast.parse(file.read_bytes())):
            match node:
                case ast.Call(ast.Attribute(attr="spend")) | ast.AugAssign(
                    ast.Attribute(attr="left")
                ):
                    yield str(file), node.lineno


@pytest.mark.timeout(600)
@pytest.mark.long
def test_the_logs_reach_every_count_of_steps_every_timer_and_every_backlog() -> None:
    """If this fails, add a unit test or a case in `rare_steps.py`, delete `level-N.log`, and run `make generate`."""
    missing: set[object] = {*statements_that_count(), *Machine()._timers}
    missing |= {"backlog", "releases", "blocked"}

    class ObservedBudget(Budget):
        def __setattr__(self, name: str, value: Any) -> None:
            if name == "left" and value != getattr(self, name, 0):
                for frame in sys._getframe(1), sys._getframe(2):
                    missing.discard((frame.f_code.co_filename, frame.f_lineno))
            super().__setattr__(name, value)

    class ObservedTimers(dict[int, Any]):
        def __getitem__(self, kind: int) -> Any:
            missing.discard(kind)
            return super().__getitem__(kind)

    class ObservedMachine(Machine):
        def skip(self, index: int) -> None:
            super().skip(index)
            for name in "backlog", "releases", "blocked":
                if getattr(self.core, name):
                    missing.discard(name)

    with mock.patch.object(core, "Budget", ObservedBudget):
        for log in level_logs.read(file_of(levels.LEVEL, "log")):
            machine = ObservedMachine(level=log.level)
            machine._timers = ObservedTimers(machine._timers)
            level_logs.replay(log, machine)
    assert not missing, "\n".join(map(str, missing))
