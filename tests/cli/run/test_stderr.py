"""The standard error of the commands of `coterie jobs work` and `coterie tasks work`."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
from pathlib import Path
from typing import Any

import pytest

from coterie.client.rpc.credentials import credentials_in, masked
from tests.cli.machine import Shell
from tests.cli.run.test_work import run, work_once
from tests.cli.running import clean_environ, coterie, finish, line_of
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


ACCESS_TOKEN = f"ct_0a748483_{'5e' * 32}"
JWT = "eyJhbGciOiJFUzI1NiJ9.eyJzdWIiOiJhbm4ifQ.c2lnbmF0dXJl-_"
# A cluster accepts any secret whose digest it has.
UNUSUAL = "ct_ann_chosen-by-ann"


def stored_after(
    shell: Shell, script: str, *, kind: str = "jobs", options: tuple[str, ...] = (), **environ: str
) -> str:
    """Run a script that fails, and return all that the cluster has stored."""
    words = (*options, *work_once(shell, kind, f"{script}; exit 3"))
    asyncio.run(finish(*words, environ=clean_environ(**environ)))
    return json.dumps(shown(shell, kind))


@pytest.mark.parametrize("kind", ["jobs", "tasks"])
@pytest.mark.parametrize("token", [ACCESS_TOKEN, JWT, UNUSUAL], ids=["token", "JWT", "unusual"])
def test_the_token_of_the_worker_is_masked(shell: Shell, kind: str, token: str) -> None:
    script = "set -x; : Bearer $COTERIE_ACCESS_TOKEN"
    stored = stored_after(shell, script, kind=kind, COTERIE_ACCESS_TOKEN=token)
    assert ("Bearer ***" in stored, token[-8:] in stored) == (True, False)


def test_all_tokens_of_a_rotated_file_are_masked(shell: Shell) -> None:
    (file := shell.folder / "token").write_text(f"{UNUSUAL}\n")
    rotations = (
        f"cat {file} >&2; echo {each} > {file}" for each in (ACCESS_TOKEN, JWT, "ct_ann_the-last")
    )
    script = f"{'; '.join(rotations)}; cat {file} >&2"
    stored = stored_after(shell, script, options=("--token-file", str(file)))
    assert json.loads(stored)["traceback"] == "***\n" * 4


def test_the_secret_of_a_node_and_its_root_token_are_masked(shell: Shell) -> None:
    """In the container of a node, commands derive their token from the secret."""
    environ = {"COTERIE_DATA": "data", "COTERIE_SECRET": f"{'new' * 11}, {'old' * 11}"}
    script = "echo $COTERIE_ACCESS_TOKEN $COTERIE_SECRET >&2"
    assert f'{FAILED}: *** ***, ***"' in stored_after(shell, script, **environ)  # type: ignore[arg-type]


@pytest.mark.parametrize("variable", ["COTERIE_CERT_KEY", "COTERIE_CERT"])
def test_the_key_of_a_certificate_is_masked(tmp_path: Path, variable: str) -> None:
    key = "-----BEGIN PRIVATE KEY-----\nMIGHAgEAMBMG+yqGSM49/gEGCCqG\n-----END PRIVATE KEY-----\n"
    (tmp_path / "key").write_text(key)
    credentials = credentials_in({variable: str(tmp_path / "key")})
    assert masked(f"+ KEY={key!r}", credentials) == r"+ KEY='***\n***\n***\n'"


def test_other_text_is_not_masked(tmp_path: Path) -> None:
    environ = {"COTERIE_ACCESS_TOKEN": "", "COTERIE_ACCESS_TOKEN_FILE": str(tmp_path / "missing")}
    text = f"cannot read ct_scan_of_the_left_knee.png, artifact_linux_{'5e' * 20}"
    assert masked(text, credentials_in(environ)) == text


@pytest.mark.parametrize(
    "script",
    [
        # The last line, the traceback, and the output that the guard keeps each end within the token.
        "printf '%170s%s' . $T | tr ' ' .",
        "printf '%s\\n%3970s' $T .",
        "printf '%s\\n%8160s\\rend' $T .",
        "printf 'ct_0a748483_\\033[31m%s' ${T##*_}",
    ],
    ids=["message", "traceback", "tail", "colour"],
)
def test_no_part_of_a_token_is_stored(shell: Shell, script: str) -> None:
    script = f"T=$COTERIE_ACCESS_TOKEN; {script} >&2"
    stored = stored_after(shell, script, COTERIE_ACCESS_TOKEN=ACCESS_TOKEN)
    assert (FAILED in stored, "5e5e5e5e" in stored) == (True, False)


def test_the_end_of_a_very_long_word_is_stored(shell: Shell) -> None:
    assert "x" * 3_000 in stored_after(shell, "printf '%9000s' x | tr ' ' x >&2")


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
