"""`coterie jobs work` and `coterie tasks work` with real processes."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import re
import signal
import subprocess
import sys
from datetime import datetime
from pathlib import Path

import pytest

from coterie import Client
from coterie.cli.support import exits
from coterie.launcher.guard import TERMINATING_SIGNALS
from tests.cli.machine import Shell, serving
from tests.cli.running import coterie, finish, line_of, rest_of


def work(shell: Shell, *words: str) -> list[str]:
    """Return the arguments for working on the tube "mail"."""
    return ["jobs", "work", "mail", "--endpoints", shell.endpoint, *words]


def run(*words: str) -> tuple[int, str, str]:
    """Run `coterie` in a separate process; return its exit code, output and errors."""
    return asyncio.run(finish(*words))


def counts(shell: Shell) -> list[str]:
    """Return the numbers of ready, retrying, reserved and failed jobs of "mail"."""
    row = shell.line("coterie jobs tubes").out.split("\t")
    return [row[at] for at in (1, 4, 3, 5) if at < len(row)]


def without_jitter(text: str) -> str:
    """Replace the duration of an attempt, and the pause before its retry."""
    return re.sub(r"(after|retried in) [\w.]+", r"\1 TIME", text)


async def ended(pid: int) -> None:
    """Return when a process has ended, even if its parent has not collected it."""
    with contextlib.suppress(FileNotFoundError):
        while ") Z " not in Path(f"/proc/{pid}/stat").read_text(encoding="utf-8"):
            await asyncio.sleep(0.01)


def test_a_command_runs_for_each_job(shell: Shell) -> None:
    """The body is its input; exit code 0 deletes the job."""
    shell.run("jobs", "put", "mail", "one\n")
    shell.run("jobs", "put", "mail", stdin=b"\xff\n")
    script = 'echo "$COTERIE_JOB $COTERIE_TUBE $COTERIE_ATTEMPT $COTERIE_FAILURES"; od -An -tx1'
    code, out, err = run(*work(shell, "--count", "2", "--", "sh", "-c", script))
    assert (code, err) == (0, "")
    assert out.split("\n")[:4] == ["1 mail 1 0", " 6f 6e 65 0a", "2 mail 1 0", " ff 0a"]
    assert shell.line("coterie jobs peek mail").code == 1


def test_a_command_gets_the_times_of_its_job(shell: Shell) -> None:
    shell.run("jobs", "put", "mail", "one", "--at", "1970-01-01T00:00:00Z")
    script = 'echo "$COTERIE_CREATED_AT $COTERIE_DUE_AT"'
    created_at_ms = json.loads(shell.run("jobs", "show", "1", "-o", "json").out)["created_at_ms"]
    created_at, due_at = run(*work(shell, "--count", "1", "--", "sh", "-c", script))[1].split()
    assert round(datetime.fromisoformat(created_at).timestamp() * 1_000) == created_at_ms
    assert due_at == "1970-01-01T00:00:00.000Z"


def test_a_json_body_is_passed_as_json(shell: Shell) -> None:
    """Other bodies are passed unchanged."""
    body = '{"to": ["bö"], "sum":12345678901234567.89}'
    shell.run("jobs", "put", "mail", "--json", body)
    assert "12345678901234567.89" in shell.run("jobs", "peek", "mail", "-o", "json").out
    code, out, _ = run(*work(shell, "--count", "1", "--", "cat"))
    assert (code, out) == (0, body)


def test_payloads_can_be_given_as_json(shell: Shell) -> None:
    """For jobs, schedules, tasks and tickets. Invalid JSON puts no job."""
    assert shell.run("jobs", "put", "mail", "--json", "1", "{").code == 2
    shell.run("jobs", "put", "mail", "--json", "--lines", stdin=b'{"to": "ann"}\nfalse\n"1"\n')
    data = ("--json", "--data", "[1]")
    shell.run("tasks", "put", "reports", "once", *data)
    shell.line("coterie schedules set daily --every 1d --tube cron --json --body [1]")
    with Client(shell.endpoint) as client, client.session() as session:
        shell.run("resources", "issue", "gpus", "a", "--session", session.secret, *data)
        bodies = [job.body for job in client.tube("mail").reserve(limit=9)]
        assert bodies == [{"to": "ann"}, False, "1"]
        assert client.pool("reports").task("once").data == [1]
        assert client.schedule("daily").show().job.body == [1]
        with session.claim("gpus") as claim:
            assert claim.data == [1]


def test_after_a_failure_a_job_is_released_or_given_up(shell: Shell) -> None:
    """With a delay before the next attempt."""
    shell.run("jobs", "put", "mail", "one", "--retry-delay", "1h")
    code, _, err = run(*work(shell, "--count", "1", "--", "sh", "-c", "exit 3"))
    what = "job 1 of mail failed at attempt 1 after TIME; retried in TIME"
    assert (code, without_jitter(err)) == (0, f"{what}: the command ended with exit code 3\n")
    assert counts(shell) == ["0", "1", "0", "0"]
    shell.run("jobs", "retry", "mail")
    failing = ("--count", "1", "--on-error", "fail", "--", "false")
    assert (run(*work(shell, *failing)))[0] == 0
    assert counts(shell) == ["0", "0", "0", "1"]


def test_an_unknown_command_is_refused(shell: Shell) -> None:
    """Before a job is reserved."""
    shell.run("jobs", "put", "mail", "one")
    code, _, err = run(*work(shell, "--", "/nowhere/to/be/found"))
    assert (code, err) == (2, "coterie jobs work: /nowhere/to/be/found: command not found\n")
    code, _, err = run(*work(shell, "--", __file__))
    assert (code, ".py: not executable" in err) == (2, True)
    assert counts(shell) == ["1", "0", "0", "0"]


def test_a_command_that_takes_too_long_is_killed(shell: Shell) -> None:
    """With all processes that it started."""
    shell.run("jobs", "put", "mail", "one")
    os.mkfifo(shell.folder / "open")
    # Reading ends when all writers have closed the pipe.
    script = f"exec 9> {shell.folder}/open; sleep 600 & wait"
    shell.run("jobs", "set", "mail", "--retry-delay", "1h")
    limits = ("--count", "1", "--max-run-time", "500ms")

    async def killed() -> bytes:
        words = work(shell, *limits, "--", "sh", "-c", script)
        async with coterie(*words) as process:
            await asyncio.to_thread((shell.folder / "open").read_bytes)
            assert process.stderr is not None
            return await process.stderr.read()

    assert asyncio.run(killed()).decode().endswith(": not finished after 500ms\n")
    assert counts(shell) == ["0", "1", "0", "0"]


def test_a_command_is_killed_after_the_grace_period(shell: Shell) -> None:
    """Its job is ready again."""
    shell.run("jobs", "put", "mail", "one")

    async def interrupted() -> int:
        words = work(shell, "--grace", "10ms", "--", "sh", "-c", "echo begun; exec sleep 600")
        async with coterie(*words) as process:
            assert process.stdout is not None
            assert await process.stdout.readline() == b"begun\n"
            process.send_signal(signal.SIGTERM)
            return await process.wait()

    assert asyncio.run(interrupted()) == 0
    assert counts(shell) == ["1", "0", "0", "0"]


def test_after_the_first_signal_the_command_continues(shell: Shell) -> None:
    """No other job is reserved."""
    shell.run("jobs", "put", "mail", "one", "two")
    os.mkfifo(shell.folder / "go")

    async def interrupted() -> int:
        script = f"echo begun; read -r line < {shell.folder}/go"
        async with coterie(*work(shell, "--", "sh", "-c", script)) as process:
            assert process.stdout is not None
            assert await process.stdout.readline() == b"begun\n"
            process.send_signal(signal.SIGTERM)
            await asyncio.to_thread((shell.folder / "go").write_text, "on\n")
            return await process.wait()

    assert asyncio.run(interrupted()) == 0
    assert counts(shell) == ["1", "0", "0", "0"]


def work_once(
    shell: Shell, kind: str, script: str, *options: str, ttl: str = "1m"
) -> tuple[str, ...]:
    """Put a job or a task, and return the arguments that run a script for it."""
    if kind == "jobs":
        shell.run(kind, "put", "mail", "one", "--ttr", ttl)
    else:
        shell.run(kind, "put", "mail", "one")
        options += ("--ttl", ttl)
    options += ("--endpoints", shell.endpoint, "--count", "1")
    return (kind, "work", "mail", *options, "--", "sh", "-c", script)


def assert_released(shell: Shell, kind: str) -> None:
    """Check that the work of `work_once` is available again."""
    if kind == "jobs":
        assert counts(shell) == ["1", "0", "0", "0"]
    else:
        with Client(shell.endpoint) as client:
            task = client.pool("mail").task("one")
        assert (task.state, task.failures) == ("free", 0)


def default_signals() -> None:
    """Stop ignoring signals, as tests do under `nohup` or in the background of a script."""
    for number in TERMINATING_SIGNALS:
        signal.signal(number, signal.SIG_DFL)


@pytest.mark.parametrize("kind", ["jobs", "tasks"])
@pytest.mark.parametrize(
    ("name", "code"), [("TERM", 0), ("TERM", 143), ("INT", 0), ("HUP", 0), ("QUIT", 0)]
)
def test_work_is_released_if_all_processes_get_a_signal(
    shell: Shell, kind: str, name: str, code: int
) -> None:
    """By default, systemd stops a service in this way."""
    script = f"trap 'exit {code}' {name}; echo $PPID $$; while sleep 0.05; do :; done"
    words = work_once(shell, kind, script)

    async def interrupted() -> int:
        async with coterie(*words, preexec_fn=default_signals) as process:
            guard, command = map(int, (await line_of(process)).split())
            for pid in (process.pid, guard, command):
                os.kill(pid, signal.Signals[f"SIG{name}"])
            return await process.wait()

    assert asyncio.run(interrupted()) == 0
    assert_released(shell, kind)


@pytest.mark.parametrize("how", ["grace", "signals", "guard killed"])
def test_work_is_released_if_background_processes_are_interrupted(shell: Shell, how: str) -> None:
    """The command itself has already ended with exit code 0."""
    words = work_once(
        shell, "jobs", "sleep 600 & echo $PPID $!", "--grace=0" if how == "grace" else "--grace=1m"
    )

    async def interrupted() -> None:
        async with coterie(*words) as process:
            guard, background = map(int, (await line_of(process)).split())
            assert process.stderr is not None
            assert b"sh has ended" in await process.stderr.readline()
            if how == "grace":
                process.terminate()
            elif how == "guard killed":
                os.kill(guard, signal.SIGKILL)
            else:
                for pid in (process.pid, guard, background):
                    os.kill(pid, signal.SIGTERM)
            assert (await rest_of(process))[0] == 0

    asyncio.run(interrupted())
    assert_released(shell, "jobs")


@pytest.mark.long
@pytest.mark.parametrize("kind", ["jobs", "tasks"])
def test_work_is_released_if_the_guard_gets_its_signal_last(shell: Shell, kind: str) -> None:
    """The command has already ended with exit code 0."""
    words = work_once(
        shell, kind, "trap 'exit 0' TERM; echo $PPID $$; while sleep 0.05; do :; done"
    )

    async def interrupted() -> int:
        async with coterie(*words) as process:
            guard, command = map(int, (await line_of(process)).split())
            process.send_signal(signal.SIGTERM)
            os.kill(command, signal.SIGTERM)
            await ended(command)
            # The slow sender of the signals.
            await asyncio.sleep(0.2)
            with contextlib.suppress(ProcessLookupError):
                os.kill(guard, signal.SIGTERM)
            return await process.wait()

    assert asyncio.run(interrupted()) == 0
    assert_released(shell, kind)


def test_a_command_that_completes_after_ctrl_c_is_done(shell: Shell) -> None:
    """A terminal sends SIGINT to the process group of the worker."""
    os.mkfifo(shell.folder / "go")
    words = work_once(shell, "jobs", f"echo $PPID; read -r line < {shell.folder}/go")

    async def interrupted() -> int:
        async with coterie(*words, process_group=0, preexec_fn=default_signals) as process:
            guard = int(await line_of(process))
            while os.getpgid(guard) == process.pid:
                await asyncio.sleep(0.01)
            os.killpg(process.pid, signal.SIGINT)
            await asyncio.to_thread((shell.folder / "go").write_text, "on\n")
            return await process.wait()

    assert asyncio.run(interrupted()) == 0
    assert "there is no job 1" in shell.run("jobs", "show", "1").err


def state_of(shell: Shell, kind: str) -> str:
    """Return the state of the work of `work_once`."""
    with Client(shell.endpoint) as client:
        if kind == "jobs":
            return client.tube("mail").job(1).state
        return client.pool("mail").task("one").state


@pytest.mark.parametrize("kind", ["jobs", "tasks"])
@pytest.mark.parametrize("deadline", ["lease", "limit"])
def test_a_script_that_leaves_a_process_is_not_repeated(
    shell: Shell, kind: str, deadline: str
) -> None:
    """Its exit code is 0, but the process may have been a part of its work."""
    options = ("--max-run-time", "2s") if deadline == "limit" else ()
    ttl = "3s" if deadline == "lease" else "1m"
    _, _, err = run(*work_once(shell, kind, "sleep 600 &", *options, ttl=ttl))
    assert state_of(shell, kind) == "failed"
    assert 'end the script with "wait"' in err


# It reports SIGTERM, and continues.
STUBBORN = "trap 'echo TERM' TERM; echo $$; while :; do sleep 0.05; done"


@pytest.mark.parametrize("kind", ["jobs", "tasks"])
@pytest.mark.parametrize("option", ["--grace=0", "--max-run-time=1s"])
def test_an_interrupted_command_keeps_its_work_until_a_loss(
    tmp_path: Path, kind: str, option: str
) -> None:
    """The loss kills it, long before --kill-after."""

    async def interrupted(words: tuple[str, ...]) -> None:
        async with coterie(*words) as process:
            command = int(await line_of(process))
            if option == "--grace=0":
                process.send_signal(signal.SIGTERM)
            assert await line_of(process) == "TERM"
            # A slow clean-up, which outlasts the lease and the SDK's wait for threads.
            await asyncio.sleep(5)
            os.kill(command, 0)
            assert await asyncio.to_thread(state_of, shell, kind) in {"reserved", "held"}
            await asyncio.to_thread(stack.close)
            await asyncio.wait_for(ended(command), 30)
            if kind == "jobs" and option != "--grace=0":
                # Until a stop, the worker waits for the cluster, to report the failure.
                process.send_signal(signal.SIGTERM)
            assert await process.wait() == 0

    with contextlib.ExitStack() as stack:
        shell = Shell(stack.enter_context(serving()), tmp_path)
        words = work_once(
            shell, kind, STUBBORN, *{option, "--grace=0"}, "--kill-after=50s", ttl="3s"
        )
        asyncio.run(interrupted(words))


IMPATIENT = """
import runpy
from coterie.client.workers import supervisor
supervisor.CLEAN_UP_S = supervisor.BLOCKED_S = 0
runpy.run_module("coterie", run_name="__main__")
"""


def test_a_command_that_outlasts_the_wait_of_the_sdk_is_not_handed_over(shell: Shell) -> None:
    words = work_once(shell, "jobs", STUBBORN, "--grace=0", "--kill-after=2s")
    with subprocess.Popen(
        [sys.executable, "-c", IMPATIENT, *words], stdout=subprocess.PIPE
    ) as process:
        assert process.stdout is not None
        process.stdout.readline()
        process.terminate()
        process.communicate()
    assert (process.returncode, state_of(shell, "jobs")) == (0, "ready")


PATIENT = """
import runpy
from coterie.client.workers import attempts
attempts.STOP_WAIT_S = 3_600
runpy.run_module("coterie", run_name="__main__")
"""


@pytest.mark.parametrize(
    ("kind", "option"), [("jobs", "--on-error=fail"), ("tasks", "--max-failures=1")]
)
def test_work_is_released_if_the_command_is_killed_before_the_worker_gets_its_signal(
    shell: Shell, kind: str, option: str
) -> None:
    words = work_once(shell, kind, "echo $PPID $$; exec sleep 600", option)
    with subprocess.Popen(
        [sys.executable, "-c", PATIENT, *words], stdout=subprocess.PIPE
    ) as process:
        assert process.stdout is not None
        guard, command = map(int, process.stdout.readline().split())
        os.kill(command, signal.SIGTERM)
        asyncio.run(ended(guard))
        process.terminate()
    assert process.returncode == 0
    assert_released(shell, kind)


def test_kill_after_must_end_a_command_before_it_counts_as_blocked(shell: Shell) -> None:
    code, _, err = run(*work_once(shell, "jobs", "true", "--max-run-time=1h", "--kill-after=1m"))
    assert (code, "use less than 60s" in err) == (exits.USAGE, True)


def test_background_processes_may_end_after_the_command(shell: Shell) -> None:
    """The job is done if they end by themselves."""
    script = "(while kill -0 $$; do sleep 0.02; done; echo complete) &"
    assert run(*work_once(shell, "jobs", script))[:2] == (0, "complete\n")
    assert "there is no job 1" in shell.run("jobs", "show", "1").err


def test_a_second_signal_kills_the_command(shell: Shell) -> None:
    """Its job is ready again."""
    shell.run("jobs", "put", "mail", "one")

    async def interrupted() -> int:
        script = "trap '' TERM INT; echo begun; exec sleep 600"
        async with coterie(
            *work(shell, "--kill-after", "10ms", "--", "sh", "-c", script)
        ) as process:
            assert process.stdout is not None
            assert await process.stdout.readline() == b"begun\n"
            process.send_signal(signal.SIGTERM)
            # Another signal, because two equal ones may be merged.
            process.send_signal(signal.SIGINT)
            return await process.wait()

    assert asyncio.run(interrupted()) == 130
    assert counts(shell) == ["1", "0", "0", "0"]


def test_an_unreachable_cluster_ends_with_4(tmp_path: Path) -> None:
    """With --timeout, before a job is reserved."""
    with serving() as endpoint:
        pass
    words = work(Shell(endpoint, tmp_path), "--timeout", "1s", "--", "true")
    assert (run(*words))[0] == 4


def test_a_command_ends_with_its_reservation(tmp_path: Path) -> None:
    """It cannot be renewed, because the cluster is down."""

    async def lost(endpoint: str, stop: contextlib.ExitStack) -> None:
        words = ("jobs", "work", "mail", "--endpoints", endpoint, "--", "sh", "-c")
        async with coterie(*words, "echo $$; exec sleep 600") as process:
            assert process.stdout is not None
            assert process.stderr is not None
            command = int(await process.stdout.readline())
            await asyncio.to_thread(stop.close)
            while b" not renewed " not in (told := await process.stderr.readline()):
                assert told
            await ended(command)

    with contextlib.ExitStack() as stack:
        endpoint = stack.enter_context(serving())
        Shell(endpoint, tmp_path).run("jobs", "put", "mail", "one", "--ttr", "1s")
        asyncio.run(lost(endpoint, stack))


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP], ids=lambda each: each.name)
def test_the_processes_of_a_command_end_with_coterie(shell: Shell, number: signal.Signals) -> None:
    """When it is killed, or when the reservation may expire."""
    shell.run("jobs", "put", "mail", "one", "--ttr", "1s")

    async def killed() -> None:
        async with coterie(*work(shell, "--", "sh", "-c", "sleep 600 & echo $!; wait")) as process:
            assert process.stdout is not None
            started = int(await process.stdout.readline())
            process.send_signal(number)
            await ended(started)

    asyncio.run(killed())


def work_tasks(shell: Shell, *words: str) -> list[str]:
    """Return the arguments for working on the pool "reports"."""
    return ["tasks", "work", "reports", "--endpoints", shell.endpoint, *words]


def test_a_command_runs_for_each_task(shell: Shell) -> None:
    """With the task's data as input."""
    shell.run("tasks", "put", "reports", "one", "two", "--data", "s3://in")
    script = 'echo "$COTERIE_TASK $COTERIE_POOL $COTERIE_ATTEMPT $(cat)"'
    code, out, err = run(*work_tasks(shell, "--count", "2", "--", "sh", "-c", script))
    assert (code, out, err) == (0, "one reports 1 s3://in\ntwo reports 1 s3://in\n", "")
    assert shell.line("coterie tasks list").out.split("\t")[1] == "0"


def test_a_failed_task_is_retried_later(shell: Shell) -> None:
    """Its error is shown; other tasks run in the meantime."""
    shell.run("tasks", "put", "reports", "bad", "good")
    script = '[ "$COTERIE_TASK" = good ]'
    code, _, err = run(*work_tasks(shell, "--count", "2", "--", "sh", "-c", script))
    what = "task bad of reports failed at attempt 1; retried in TIME or later"
    assert (code, without_jitter(err)) == (0, f"{what}: the command ended with exit code 1\n")
    shown = shell.run("tasks", "task", "reports", "bad", "-o", "json")
    assert '"type": "CommandFailed"' in shown.out


@pytest.mark.parametrize("script", ["true", "false", "sleep 600 > /dev/null 2>&1 &"])
@pytest.mark.long
def test_a_permanent_task_starts_again_after_any_end(shell: Shell, script: str) -> None:
    """The last script leaves a process behind, for which another task is given up."""
    shell.run("tasks", "put", "reports", "one", "--permanent")
    words = ("--count", "1", "--max-failures", "1", "--retry", "1h", "--max-run-time", "2s")
    with Client(shell.endpoint) as client:
        pool = client.pool("reports")
        for backoff_ms in (1_000, 2_000):
            code, out, err = run(*work_tasks(shell, *words, "--", "sh", "-c", f"echo go; {script}"))
            assert (code, out, "given up" in err) == (0, "go\n", False)
            assert (pool.task("one").delayed_for_ms, pool.run("one").run) == (backoff_ms, "started")


def test_without_a_command_it_requests_tasks_once(shell: Shell) -> None:
    """For an existing session."""
    shell.run("tasks", "put", "reports", "one")
    shell.line("export COTERIE_SESSION=$(coterie sessions open -o name)")
    assert shell.line("coterie tasks work reports -o name").out == "one\n"


# It needs time to end, and its exit code is 0.
CLEANS_UP = "trap 'sleep 0.1; echo cleaned; exit' TERM; sleep 600 & echo begun; wait"


@pytest.mark.parametrize("why", ["grace", "max-run-time", "revoked"])
def test_a_command_gets_sigterm_first(shell: Shell, why: str) -> None:
    """Its work is not done."""
    shell.run("jobs", "put", "mail", "one")
    shell.run("tasks", "put", "reports", "one")
    limit = {"grace": ("--grace", "0"), "max-run-time": ("--max-run-time", "1s")}.get(why, ())
    shell.run("jobs", "set", "mail", "--retry-delay", "1h")
    words = (work if limit else work_tasks)(
        shell, *(limit or ("--retry", "1h")), "--kill-after", "50s"
    )

    async def stopped() -> None:
        async with coterie(*words, "--", "sh", "-c", CLEANS_UP) as process:
            assert await line_of(process) == "begun"
            if why == "grace":
                process.send_signal(signal.SIGTERM)
            elif why == "revoked":
                await asyncio.to_thread(shell.run, "tasks", "revoke", "reports")
            assert await line_of(process) == "cleaned"
            if why == "revoked":
                assert await line_of(process) == "begun"
            else:
                if why != "grace":
                    process.send_signal(signal.SIGTERM)
                assert await process.wait() == 0
                assert sorted(await asyncio.to_thread(counts, shell)) == ["0", "0", "0", "1"]

    asyncio.run(stopped())


@pytest.mark.long
@pytest.mark.parametrize("kind", ["jobs", "tasks"])
def test_it_waits_for_a_cluster_that_is_down(kind: str) -> None:
    """It says so at once, and again when its first request for work has failed."""
    with serving() as endpoint:
        pass

    async def waiting() -> int:
        async with coterie(kind, "work", "x", "--endpoints", endpoint, "--", "true") as process:
            assert process.stderr is not None
            assert b"waiting for the cluster" in await process.stderr.readline()
            assert b"cannot reach the cluster, retrying" in await process.stderr.readline()
            process.send_signal(signal.SIGTERM)
            return await process.wait()

    assert asyncio.run(waiting()) == 0


MODULE = """
import os, signal, threading
from concurrent.futures import ThreadPoolExecutor
from coterie import AsyncClient, Client

def double(job):
    os.kill(os.getpid(), signal.SIGTERM)
    return 2 * job.body

async def async_double(job):
    return double(job)

def hang(job):
    double(job)
    # At its exit, Python waits for the threads of executors.
    ThreadPoolExecutor().submit(threading.Event().wait).result()

hanging = Client().worker("mail", handle=hang)
async_hanging = AsyncClient().worker("mail", handle=hang)
worker = Client().worker("mail", handle=double)
async_worker = AsyncClient().worker("mail", handle=async_double)
"""


@pytest.mark.parametrize(
    "target", ["worker", "async_worker", "double --tube mail", "async_double --tube mail"]
)
def test_a_worker_of_a_module(
    shell: Shell, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, target: str
) -> None:
    """It finishes its job after SIGTERM."""
    (tmp_path / "shop.py").write_text(MODULE)
    monkeypatch.chdir(tmp_path)
    shell.run("jobs", "put", "mail", "ab", "--keep", "1h")
    code, _, errors = run("worker", *f"shop:{target}".split(), "--endpoints", shell.endpoint)
    assert (code, "Traceback" in errors, "Unclosed" in errors) == (0, False, False), errors
    assert '"abab"' in shell.run("jobs", "show", "1", "--wait", "1m", "-o", "json").out


@pytest.mark.parametrize("target", ["shop:hanging", "shop:async_hanging"])
def test_a_worker_of_a_module_hands_over_the_job_of_a_thread_that_hangs(
    shell: Shell, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, target: str
) -> None:
    (tmp_path / "shop.py").write_text(MODULE)
    monkeypatch.chdir(tmp_path)
    shell.run("jobs", "put", "mail", "ab")
    code, _, errors = run("worker", target, "--grace=0", "--endpoints", shell.endpoint)
    assert (code, "Traceback" in errors, state_of(shell, "jobs")) == (0, False, "delayed"), errors


@pytest.mark.parametrize(
    ("target", "text"),
    [
        ("json", "invalid name"),
        ("no.such:worker", "there is no module"),
        ("json:worker", "has no attribute"),
        ("json:loads", "together with --tube"),
    ],
)
def test_a_wrong_name_of_a_worker(target: str, text: str) -> None:
    code, _, errors = run("worker", target)
    assert (code, text in errors) == (2, True), errors
