"""The standard error of the commands of `coterie jobs work` and `coterie tasks work`."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
from typing import Any

import pytest

from tests.cli.machine import Shell
from tests.cli.run.test_work import run, work_once
from tests.cli.running import coterie, line_of
from tests.host.systems import needs_linux
from tests.polling import until

DISK_FULL = "echo 'pg_dump: dumping orders' >&2; echo 'pg_dump: error: disk full' >&2"
PRINTED = "pg_dump: dumping orders\npg_dump: error: disk full\n"
FAILED = "the command ended with exit code 3"


def shown(shell: Shell, kind: str = "jobs") -> Any:
    """Return the job or task of `work_once`."""
    words = ("show", "1") if kind == "jobs" else ("task", "mail", "one")
    return json.loads(shell.run(kind, *words, "-o", "json").out)


def message_of(shell: Shell, kind: str = "jobs") -> str:
    return str(shown(shell, kind)["last_error"]["message"])


def test_a_job_has_the_last_line_in_its_error_and_more_as_its_traceback(shell: Shell) -> None:
    _, _, err = run(*work_once(shell, "jobs", f"{DISK_FULL}; exit 3"))
    assert (err.startswith(PRINTED), err.count("disk full")) == (True, 1)
    assert message_of(shell) == f"{FAILED}: pg_dump: error: disk full"
    assert shown(shell)["traceback"] == PRINTED
    assert "\tCommandFailed\t" in shell.line("coterie jobs failures mail").out


def test_a_task_has_both_in_its_error(shell: Shell) -> None:
    """Tasks have no traceback."""
    run(*work_once(shell, "tasks", f"seq 9999 >&2; {DISK_FULL}; exit 3"))
    message = message_of(shell, "tasks")
    assert message.startswith(f"{FAILED}: pg_dump: error: disk full\n\n")
    assert message.endswith(f"9999\n{PRINTED.strip()}")


@pytest.mark.parametrize("kind", ["jobs", "tasks"])
@pytest.mark.parametrize(
    ("rest", "option", "error_type", "text"),
    [
        ("kill -KILL $$", "--grace=1m", "CommandFailed", "was killed by SIGKILL"),
        pytest.param(
            "sleep 600", "--max-run-time=3s", "TimeoutError", "after 3s", marks=pytest.mark.long
        ),
        pytest.param(
            "sleep 600 &", "--max-run-time=3s", "CommandFailed", '"wait"', marks=pytest.mark.long
        ),
    ],
)
def test_other_failures_have_the_text_too(
    shell: Shell, kind: str, rest: str, option: str, error_type: str, text: str
) -> None:
    run(*work_once(shell, kind, f"{DISK_FULL}; {rest}", option))
    error = shown(shell, kind)["last_error"]
    assert error["type"] == error_type
    assert f"{text}: pg_dump: error: disk full" in error["message"]


@pytest.mark.parametrize("kind", ["jobs", "tasks"])
def test_an_option_keeps_secrets_out_of_the_cluster(shell: Shell, kind: str) -> None:
    _, _, err = run(*work_once(shell, kind, f"{DISK_FULL}; exit 3", "--no-store-stderr"))
    assert err.startswith(PRINTED)
    assert "pg_dump" not in str(shown(shell, kind))


async def test_any_bytes_are_passed_on_unchanged_and_stored_as_plain_text(shell: Shell) -> None:
    data = "😀".encode() * 300_000 + b"\n 1%\r99%\r\n\x1b[1;31mbad\x1b[0m \xff\x00\xe2\x80\xae\n \n"
    (shell.folder / "data").write_bytes(data)
    async with coterie(*work_once(shell, "jobs", f"cat {shell.folder}/data >&2; exit 3")) as worker:
        _, err = await worker.communicate()
    assert err.startswith(data)
    assert message_of(shell) == f"{FAILED}: bad �\\x00\\u202e"
    assert shown(shell)["traceback"].endswith("😀\n99%\nbad �\\x00\\u202e\n")


async def test_the_text_is_passed_on_at_once_and_after_the_worker_was_killed(shell: Shell) -> None:
    script = "trap 'echo cleaned >&2; exit' TERM; sleep 600 & printf begun >&2; wait"
    async with coterie(*work_once(shell, "jobs", script)) as worker:
        assert worker.stderr is not None
        await worker.stderr.readuntil(b"begun")
        worker.kill()
        assert await worker.stderr.read() == b"cleaned\n"


@needs_linux
async def test_a_daemon_can_write_after_the_worker_has_ended(shell: Shell) -> None:
    os.mkfifo(go := shell.folder / "go")
    daemon = f"read -r line < {go}; head -c 1000000 /dev/zero >&2 && echo alive"
    script = f"setsid -f sh -c '{daemon}'; {DISK_FULL}; exit 3"
    async with coterie(*work_once(shell, "jobs", script)) as worker:
        await until(lambda: worker.returncode is not None)
        assert message_of(shell).endswith("disk full")
        await asyncio.to_thread(go.write_text, "on\n")
        out, err = await worker.communicate()
    assert (out, err.count(b"\0")) == (b"alive\n", 1_000_000)


@pytest.mark.parametrize("how", ["no reader", "no descriptor"])
async def test_the_standard_error_of_the_worker_may_be_closed(shell: Shell, how: str) -> None:
    words = work_once(shell, "jobs", f"seq 99999 >&2 && {DISK_FULL}; exit 3")
    reading, writing = os.pipe()
    os.close(reading)
    close = (lambda: os.close(2)) if how == "no descriptor" else None
    async with coterie(*words, stderr=writing, preexec_fn=close) as worker:
        os.close(writing)
        assert await worker.wait() == 0
    assert message_of(shell) == f"{FAILED}: pg_dump: error: disk full"


@pytest.mark.long
async def test_a_full_standard_error_blocks_only_the_command(shell: Shell) -> None:
    """The worker still renews the reservation, stops the command, and reports the failure."""
    words = work_once(shell, "jobs", "echo begun; yes >&2", "--max-run-time=4s", ttl="3s")
    reading, writing = os.pipe()
    async with coterie(*words, stdin=subprocess.DEVNULL, stderr=writing) as worker:
        assert await line_of(worker) == "begun"
        assert await worker.wait() == 0
    os.close(reading)
    os.close(writing)
    assert message_of(shell) == "not finished after 4s: y"
