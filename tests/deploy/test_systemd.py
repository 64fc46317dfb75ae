"""The systemd units: valid, secure, and consistent with the program."""

from __future__ import annotations

import configparser
import re
import shlex
import shutil
import subprocess
from pathlib import Path

import pytest

from coterie import app
from coterie.cli.admin import backup
from coterie.cli.admin.serve import command
from coterie.cli.run import worker
from coterie.config.settings import DEFAULTS
from tests.deploy.files import DEPLOY, example_node

UNIT = DEPLOY / "coterie.service"
EXPOSURE_MAX = 2.0


def service(unit: Path = UNIT) -> configparser.SectionProxy:
    """Return the section [Service]; the last value of a key counts."""
    parser = configparser.ConfigParser(strict=False, interpolation=None)
    parser.optionxform = str  # type: ignore[assignment, method-assign]
    parser.read_string(unit.read_text(encoding="utf-8"))
    return parser["Service"]


def analyze(*arguments: str, unit: Path) -> subprocess.CompletedProcess[str]:
    """Run systemd-analyze, if it is installed."""
    program = shutil.which("systemd-analyze")
    if program is None:
        pytest.skip("systemd-analyze is not on this machine")
    return subprocess.run(
        [program, *arguments, str(unit)], capture_output=True, text=True, check=False
    )


@pytest.fixture(params=sorted(file.name for file in DEPLOY.glob("*.service")))
def unit(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    """Return each unit, with a program that exists."""
    text = (DEPLOY / request.param).read_text(encoding="utf-8")
    changed = re.sub(
        r"^ExecStart=\S+", f"ExecStart={shutil.which('true')}", text, flags=re.MULTILINE
    )
    assert changed != text
    file = tmp_path / str(request.param)
    file.write_text(changed, encoding="utf-8")
    return file


def test_the_unit_is_valid(unit: Path) -> None:
    ended = analyze("verify", "--man=no", unit=unit)
    assert ended.returncode == 0 and unit.name not in ended.stderr, ended.stderr


@pytest.mark.parametrize("unit", ["coterie.service", "coterie-backup.service"], indirect=True)
def test_the_unit_has_a_low_exposure(unit: Path) -> None:
    """On the scale of systemd-analyze, from 0 to 10. What a worker needs depends on the user's code."""
    ended = analyze("security", "--offline=true", "--no-pager", unit=unit)
    if "unrecognized option" in ended.stderr:
        pytest.skip("this systemd-analyze cannot look at files")
    found = re.search(r"Overall exposure level for \S+: ([0-9.]+)", ended.stdout)
    assert found is not None, ended.stderr
    assert float(found[1]) <= EXPOSURE_MAX, ended.stdout


def test_the_command_is_valid() -> None:
    program, verb, *rest = shlex.split(service()["ExecStart"])
    assert Path(program).name == "coterie" and verb == "serve"
    found = command.make_context(verb, rest)
    assert found.params["file"] == Path("/etc/coterie/coterie.toml")


def test_the_command_of_the_backup_service_is_valid() -> None:
    """And it writes to the folder of its unit."""
    unit = service(DEPLOY / "coterie-backup.service")
    _, verb, *rest = shlex.split(unit["ExecStart"])
    assert verb == "backup"
    found = backup.create.make_context("create", rest)
    assert found.params["file"] == Path("/var/lib") / unit["StateDirectory"]


def test_the_data_folder_is_that_of_the_unit(tmp_path: Path) -> None:
    """Other users cannot read it."""
    node = example_node(tmp_path)
    assert str(node.data) == f"/var/lib/{service()['StateDirectory']}"
    assert service()["StateDirectoryMode"] == "0700"


def test_the_stop_timeout_is_long_enough() -> None:
    """And the signal is the one for a graceful stop."""
    assert service()["KillSignal"] == "SIGTERM"
    drain_ms = DEFAULTS["drain_timeout_ms"]
    assert int(service()["TimeoutStopSec"]) * 1000 > drain_ms + 2_000


def test_only_incurable_errors_prevent_restarts() -> None:
    """`on_systemd.py` tests this with a real systemd."""
    codes = service()["RestartPreventExitStatus"].split()
    assert list(map(int, codes)) == [app.EXIT_SETTINGS, app.EXIT_DATA]
    assert service()["Restart"] == "always"


def test_the_unit_of_a_worker_lets_its_jobs_finish() -> None:
    """`on_systemd.py` tests the stop with a real systemd."""
    unit = service(DEPLOY / "shop-worker.service")
    _, verb, *rest = shlex.split(unit["ExecStart"])
    assert verb == "worker"
    given = worker.command.make_context(verb, rest).params
    assert int(unit["TimeoutStopSec"]) * 1000 > given["grace_ms"] + 10_000
    assert (unit["KillMode"], unit["OOMPolicy"]) == ("mixed", "continue")
