"""The command line in a terminal: tables, names of holders and progress bars."""

from __future__ import annotations

import os
import pty
import re
import subprocess
import sys
import termios
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from coterie.cli import PRIMITIVES
from coterie.cli.support import rendering
from coterie.testing.local_node import LocalNode
from tests.cli.machine import Shell, serving
from tests.cli.test_examples import group_of
from tests.host.systems import needs_linux

WORKER = "invoice_worker.py@billing-7d9f8b6c5-x2x7k:4711"
LONG_NAMES = {
    "orders": "tenants/acme-corporation/orders/2026",
    "reports": "nightly-finance-reports",
    "mail": "transactional-mail-eu-west",
    "welcome": "welcome to our service, and thank you for your order of last week,",
}


@pytest.mark.long
@pytest.mark.parametrize("name", PRIMITIVES)
def test_all_tables_fit_100_columns(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The examples of all verbs, with long names; after each, all reads so far are repeated."""
    group = group_of(name)
    reads = {line for verb in group.verbs if verb.is_read for line in verb.examples}
    with serving(skips_waits=True) as endpoint:
        shell = Shell(endpoint, tmp_path, {"COLUMNS": "100"})
        for line in group.examples:
            for each in (line, *(read for read in reads if not re.search("[$|]| -o ", read))):
                long = re.sub("|".join(LONG_NAMES), lambda found: LONG_NAMES[found[0]], each)
                long = long.replace("open --ttl 10m -o", f"open --ttl 10m --name {WORKER} -o")
                with monkeypatch.context() as patch:
                    if long.startswith("coterie ") and not re.search(r"\|| -o ", long):
                        patch.setattr(rendering, "format_of", lambda _: "table")
                        shown = shell.line(long).out
                        assert max(map(len, shown.split("\n"))) <= 100, f"{long}\n{shown}"
                    else:
                        shell.line(long)


def test_holders_are_shown_by_name(shell: Shell) -> None:
    """A pool has one line for each task."""
    shell.line(f"export COTERIE_SESSION=$(coterie sessions open --name {WORKER} -o name)")
    for line in (
        "locks acquire orders",
        "semaphores set gpus --limit 1",
        "semaphores acquire gpus",
        "jobs put mail hello",
        "jobs reserve mail",
        "tasks put reports import-7",
        "tasks work reports",
        "tasks put reports changes --permanent",
    ):
        assert shell.line(f"coterie {line}").code == 0
    for line in (
        "locks list",
        "locks show orders",
        "semaphores show gpus",
        "jobs list mail --state reserved",
        "tasks show reports",
    ):
        assert WORKER in shell.line(f"coterie {line}").out, line
    tasks = shell.line("coterie tasks show reports -o table").out.partition("tasks:\n")[2]
    assert re.match(r"ID +STATE +PERMANENT +FAILURES +WORKER\nchanges +free +yes", tasks)


def test_a_session_is_named_after_the_caller(shell: Shell) -> None:
    """The command itself ends at once."""
    shell.line("S=$(coterie sessions open -o name)")
    assert re.search(
        f"name\tcoterie@.+:{os.getppid()}\n", shell.line("coterie sessions show $S").out
    )


def test_a_schedule_shows_its_next_runs(shell: Shell) -> None:
    """In its time zone."""
    ran = shell.line(
        'coterie schedules set a --tube b --cron "CRON_TZ=Asia/Tokyo 30 2 ? * SAT-SUN"'
    )
    assert len(set(re.findall(r"(?:Sat|Sun) \S+ 02:30:00 JST", ran.err))) == 3


@pytest.fixture
def shell_in_2026(tmp_path: Path) -> Iterator[Shell]:
    """Yield a shell whose cluster has a wall clock, without which no schedule has a next run."""
    with serving(LocalNode(wall_ms=1_767_225_600_000)) as endpoint:
        yield Shell(endpoint, tmp_path)


def test_schedules_are_shown_with_their_last_results(shell_in_2026: Shell) -> None:
    shell = shell_in_2026
    for line in (
        "schedules set backup --cron '0 3 1 1 *' --timezone Asia/Tokyo --tube cron",
        "schedules set backup --json --body '{\"limit_ms\": 5000}'",
        "schedules set refresh --every 90s --tube caches --paused",
        "schedules run backup",
        "jobs work cron --count 1 -- true",
    ):
        assert shell.line(f"coterie {line}").code == 0, line
    table = shell.line("coterie schedules list -o table").out
    assert [re.split("  +", line) for line in table.splitlines()] == [
        ["NAME", "WHEN", "TUBE", "STATE", "NEXT RUN", "LAST RESULT"],
        ["backup", "0 3 1 1 * Asia/Tokyo", "cron", "scheduled", "2026-12-31 18:00:00Z", "finished"],
        ["refresh", "every 90s", "caches", "paused", "-", "-"],
    ]
    shown = shell.line("coterie schedules show backup -o table").out
    assert re.search(r"history:\nRESULT +WORKER +ENDED AT +DURATION\nfinished", shown)
    assert re.search(r"job.body.limit_ms: +5000\n", shown), "a body is shown as it is"


def in_terminal(shell: Shell, script: str) -> str:
    """Run a script in a terminal, and return its output."""
    ours, theirs = pty.openpty()
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    environ = os.environ | {"COTERIE_ENDPOINTS": shell.endpoint, "PATH": path}
    settings, shown = termios.tcgetattr(ours), b""
    with subprocess.Popen(
        ["setsid", "--ctty", "--wait", "sh", "-ec", script],
        stdin=theirs,
        stdout=theirs,
        stderr=theirs,
        env=environ,
        cwd=shell.folder,
    ) as process:
        os.close(theirs)
        try:
            with suppress(OSError):
                while data := os.read(ours, 65_536):
                    shown += data
            assert termios.tcgetattr(ours) == settings
        finally:
            os.close(ours)
    assert process.returncode == 0, shown
    return shown.decode()


@pytest.mark.long
@needs_linux
def test_progress_bars(shell: Shell) -> None:
    """Only in a terminal."""
    assert re.search(
        r"put +\[#+\] +20/20", in_terminal(shell, "seq 20 | coterie jobs put a --lines")
    )
    assert shell.line("seq 20 | coterie jobs put a --lines").err == ""
