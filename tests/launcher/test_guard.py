"""`coterie lock` with real processes: none continues without the lock."""

from __future__ import annotations

import asyncio
import os
import pty
import signal
import socket
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from coterie.launcher import guard
from tests.cli.running import (
    COMMAND,
    MARK,
    clean_environ,
    coterie,
    kill_all,
    line_of,
    locked,
    reading,
    rest_of,
    seen_at,
)
from tests.client.proxied_node import ProxiedNode

# A program that only ends after SIGKILL.
STUBBORN = "sh -c 'trap \"\" TERM; echo ready; while :; do sleep 0.02; done'"


class TestEnd:
    """The lock is released when all processes of the command have ended."""

    @pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGQUIT])
    async def test_the_lock_is_held_until_children_end(
        self, number: signal.Signals, tmp_path: Path
    ) -> None:
        """The shell ends immediately after the signal, its child later."""
        tidy = f"until test -e {tmp_path}/go; do sleep 0.02; done; echo tidy"
        (tmp_path / "program").write_text(
            f"trap '{tidy}; exit' {number.name[3:]}\necho ready; while :; do sleep 0.02; done\n"
        )
        script = f"sh {tmp_path}/program; true"
        async with ProxiedNode() as server, coterie(*locked(server, script, ttl="1m")) as process:
            assert await line_of(process) == "ready"
            process.send_signal(number)
            assert process.stderr is not None
            while b"sh has ended; waiting for sh" not in await process.stderr.readline():
                assert not process.stderr.at_eof()
            assert server.holder("a/b") is not None
            (tmp_path / "go").touch()
            assert (await rest_of(process))[:2] == (128 + number, "tidy\n")
            assert server.holder("a/b") is None

    async def test_children_are_stopped_after_the_command(self) -> None:
        """At the deadlines of its last lease; the exit code does not change."""
        async with ProxiedNode() as server:
            async with coterie(
                *locked(server, f"{STUBBORN} & sleep 0.5; exit 3", ttl="1s")
            ) as process:
                assert await line_of(process) == "ready"
                code, _, err = await rest_of(process)
            assert server.count("POST", "/release") == 1
        assert code == 3
        assert "sent SIGKILL to sh" in err

    async def test_a_daemon_continues(self, tmp_path: Path) -> None:
        """It has left the process session."""
        daemon = f"setsid sh -c 'echo $$ > {tmp_path}/pid; exec sleep 600' > /dev/null 2>&1 &"
        script = f"{daemon} until test -s {tmp_path}/pid; do sleep 0.02; done"
        async with ProxiedNode() as server, coterie(*locked(server, script)) as process:
            assert await rest_of(process) == (0, "", "")
            os.kill(int((tmp_path / "pid").read_text()), signal.SIGKILL)


class TestForce:
    """All processes are stopped when the lock is lost, or when `coterie` is killed."""

    @pytest.mark.parametrize(
        "script",
        [f"{STUBBORN}; true", f"setsid {STUBBORN} & wait", f"(setsid {STUBBORN} &); sleep 600"],
        ids=["child", "session", "daemon"],
    )
    @pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP])
    async def test_all_processes_end_with_coterie(
        self, script: str, number: signal.Signals, tmp_path: Path
    ) -> None:
        """Even those that left the group or lost their parent."""
        # Only the command and its processes have it open.
        pipe = tmp_path / "pipe"
        os.mkfifo(pipe)
        async with (
            ProxiedNode() as server,
            coterie(*locked(server, f"exec >{pipe}; {script}", ttl="1s")) as process,
            reading(pipe) as written,
        ):
            assert await written.readline() == b"ready\n"
            process.send_signal(number)
            assert await written.read() == b""
            process.send_signal(signal.SIGCONT)
            assert await process.wait() == (76 if number == signal.SIGSTOP else -number)

    async def test_the_command_ends_with_its_guard(self) -> None:
        """The lock then counts as lost."""
        async with ProxiedNode() as server:
            script = f"{STUBBORN} & echo $PPID; wait"
            async with coterie(*locked(server, script)) as process:
                told = {await line_of(process), await line_of(process)}
                os.kill(int((told - {"ready"}).pop()), signal.SIGKILL)
                code, _, err = await rest_of(process)
        assert code == 76
        assert "guard process was killed" in err

    def test_the_guard_wakes_up_at_its_deadlines(self) -> None:
        """With a short TTL, the whole margin is as long as the time between regular checks."""
        ours, theirs = socket.socketpair()
        with ours, theirs:
            guarding = guard.CommandGuard(theirs)
            with subprocess.Popen(["true"]) as command:
                guarding._command = command
            guarding._handle({"until": [1_000, 1_100]})
            assert [guarding._pause_s(ms) for ms in (0, 950, 1_010)] == [0.2, 0.05, 0]
            guarding._sent_signal = signal.SIGTERM
            assert guarding._pause_s(1_010) == 0.09
            guarding._sent_signal = signal.SIGKILL
            assert guarding._pause_s(1_110) == 0.2

    def test_the_parent_knows_the_command_before_it_runs(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """It has to stop the command's processes even if the guard is killed right after the start."""
        start, pids = subprocess.Popen, []

        def start_and_die(*arguments: Any, **options: Any) -> None:
            with start(*arguments, **options) as command:
                pids.append(command.pid)
            raise SystemExit

        monkeypatch.setattr(subprocess, "Popen", start_and_die)
        ours, theirs = socket.socketpair()
        with ours:
            with theirs, pytest.raises(SystemExit):
                guard.CommandGuard(theirs)._start(["true"], dict(os.environ), 0, keep_stderr=False)
            assert ours.recv(100) == b'{"started": %d}\n' % pids[0]

    async def test_these_tests_stop_all_processes(self) -> None:
        """Even if they fail, or the guard was killed."""
        async with ProxiedNode() as server:
            script = f"setsid {STUBBORN} & echo $PPID; wait"
            async with coterie(*locked(server, script, ttl="1h")) as process:
                told = {await line_of(process), await line_of(process)}
                os.kill(int((told - {"ready"}).pop()), signal.SIGKILL)
        # The program had it open.
        assert process.stdout is not None
        assert process.stdout.at_eof()


class TestEnvironment:
    """The command has the same environment as without `coterie`."""

    async def test_a_job_can_be_stopped_and_continued(self, tmp_path: Path) -> None:
        """With Ctrl-Z and fg in a terminal."""
        ours, theirs = pty.openpty()
        async with ProxiedNode() as server:
            words = " ".join((*COMMAND, *locked(server, "", ttl="1m")[:-1]))
            script = "echo ready; read -r line; echo got $line"
            job = f"set -m; {words} '{script}'; echo stopped; fg; echo over"
            mark = str(tmp_path)
            process = await asyncio.create_subprocess_exec(
                *("setsid", "--ctty", "--wait", "bash", "-c", job),
                stdin=theirs,
                stdout=theirs,
                stderr=theirs,
                env=clean_environ(**{MARK: mark}),
            )
            os.close(theirs)
            try:
                await seen_at(ours, b"ready")
                os.write(ours, b"\x1a")
                await seen_at(ours, b"stopped")
                os.write(ours, b"word\n")
                await seen_at(ours, b"got word")
                await seen_at(ours, b"over")
                assert await process.wait() == 0
            finally:
                os.close(ours)
                kill_all(mark)
                await process.wait()

    async def test_ignored_signals_stay_ignored(self) -> None:
        """As with nohup."""
        script = "trap 'exit 9' TERM; echo ready; while :; do sleep 0.02; done"
        async with (
            ProxiedNode() as server,
            coterie(
                *locked(server, script),
                preexec_fn=lambda: signal.signal(signal.SIGHUP, signal.SIG_IGN),
            ) as process,
        ):
            assert await line_of(process) == "ready"
            process.send_signal(signal.SIGHUP)
            process.send_signal(signal.SIGTERM)
            assert (await rest_of(process))[0] == 9

    async def test_the_command_inherits_descriptors(self, tmp_path: Path) -> None:
        """As for `make -j` or `3>log`."""
        with (tmp_path / "log").open("wb") as log:
            async with (
                ProxiedNode() as server,
                coterie(
                    *locked(server, f"echo word > /dev/fd/{log.fileno()}"), pass_fds=(log.fileno(),)
                ) as process,
            ):
                assert await rest_of(process) == (0, "", "")
        assert (tmp_path / "log").read_text() == "word\n"


def test_processes_are_listed_without_proc(monkeypatch: pytest.MonkeyPatch) -> None:
    """With `ps`, as on macOS."""
    # It ends when its standard input is closed, even if this test fails.
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        [expected] = [each for each in guard.processes() if each.pid == process.pid]
        assert expected == guard.Process(process.pid, os.getpid(), os.getpgrp(), "cat")
        monkeypatch.setattr(sys, "platform", "darwin")
        assert expected in list(guard.processes())


@pytest.mark.parametrize("has_wrapped", [False, True])
def test_a_script_is_signalled_before_its_children(
    has_wrapped: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise it sees its child end, and starts its next step without the lock.

    Processes are listed by id, and children have the smaller ids after the ids wrap around.
    """
    with socket.socket() as parent, subprocess.Popen(["cat"], stdin=subprocess.PIPE) as command:
        script = guard.Process(command.pid, os.getpid(), command.pid, "script")
        step = guard.Process(command.pid + 1, script.pid, command.pid, "step")
        helper = guard.Process(command.pid + 2, step.pid, command.pid, "helper")
        family = [script, step, helper]
        monkeypatch.setattr(guard, "processes", lambda: sorted(family, reverse=has_wrapped))
        running = guard.CommandGuard(parent)
        running._command, running._is_group_leader, running._is_ending = command, True, True
        assert running._members() == family
