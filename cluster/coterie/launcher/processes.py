"""Run a user's command so that it ends before a deadline."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import IO, Self, TypeAlias

from coterie.launcher import guard

dies_with_parent = guard.dies_with_parent

Deadlines: TypeAlias = tuple[int, int]
"""When a command gets SIGTERM and SIGKILL, in ms of the client's clock."""

# How often the guard is informed of new deadlines.
UPDATE_EVERY_S = 0.1
# After this time, report which processes the command has left running.
REPORT_AFTER_S = 1.0


class Stopped(Exception):
    """A command was stopped because its deadline had passed."""


class Guarded:
    """Runs a command that ends before its deadline, with all processes that it started.

    A separate process (`guard.py`) ensures this, even if this process is killed. It is started
    here, so that it is ready when the command has to run. Use this object as a context manager.

    Args:
        stdin: standard input of a background command. None: the command inherits ours, and in a
            terminal it belongs to our process group.
        keep_stderr: the command's standard error is a pipe, which the guard copies to ours.
        folder: the command's working directory; by default, ours.

    Attributes:
        pid: the process id of the command; None until it has started.
        was_interrupted: the guard got a terminating signal; set at the end of the `with` block. Then the
            command has probably got it too, because systemd sends it to all processes of a service.
        stopped_processes: the names of the processes that were stopped at a deadline, for messages.
        stderr: with `keep_stderr`, the end of the command's standard error; set at the end of `run`.
    """

    def __init__(
        self,
        stdin: IO[bytes] | None = None,
        *,
        keep_stderr: bool = False,
        folder: Path | None = None,
    ) -> None:
        self.stderr = ""
        self._keep_stderr = keep_stderr
        self.was_interrupted = False
        self.stopped_processes = ""
        self._is_background = stdin is not None
        self.pid: int | None = None
        self._socket, theirs = socket.socketpair()
        with theirs:
            theirs.set_inheritable(True)
            # Blocked until the guard can handle them.
            before = signal.pthread_sigmask(signal.SIG_BLOCK, guard.TERMINATING_SIGNALS)
            self._guard = subprocess.Popen(  # noqa: S603 - our own program
                (sys.executable, "-S", "-P", guard.__file__, str(theirs.fileno())),
                # The command inherits descriptors that a shell has opened for it.
                close_fds=False,
                stdin=stdin,
                cwd=folder,
            )
            signal.pthread_sigmask(signal.SIG_SETMASK, before)
        self._writer: asyncio.StreamWriter | None = None
        # At a terminal, the command gets input, Ctrl-C and Ctrl-Z as if the shell had started it.
        self._is_in_our_group = stdin is None and _has_terminal()
        self._deadlines: Callable[[], Deadlines] = lambda: (0, 0)
        self._sent_deadlines: Deadlines | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self._writer is None:
            self._guard.kill()
        self._socket.close()
        returncode = self._guard.wait()
        self.was_interrupted = returncode != 0
        if returncode == -signal.SIGKILL and self._is_background and self.pid is not None:
            # Processes that have outlived the command must not continue without a guard.
            signal_group(self.pid, signal.SIGKILL)

    async def run(
        self,
        words: Sequence[str],
        environ: Mapping[str, str],
        *,
        deadlines: Callable[[], Deadlines],
        log: Callable[[str], None],
        linger_s: Callable[[], float] = lambda: 0,
        interruption: tuple[int, int] | None = None,
    ) -> int:
        """Run the command, and return its return code when all processes it started have ended.

        Processes that outlive the command are stopped at the deadlines that were valid when it
        ended. Daemons are not waited for; see `guard.py`.

        Args:
            deadlines: returns the current deadlines; called repeatedly.
            log: prints a message.
            linger_s: returns how long the guard waits for a signal after an exit with 0.
            interruption: for the child of a worker: its signal, and the ms until SIGKILL; see `guard.py`.

        Raises:
            OSError: the command could not be started.
            Stopped: its deadline passed.
            CancelledError: this task was cancelled, and the command killed.
        """
        reader, self._writer = await asyncio.open_unix_connection(sock=self._socket)
        group = os.getpgrp() if self._is_in_our_group else 0
        self._deadlines, self._sent_deadlines = deadlines, deadlines()
        self._send(
            run=words,
            environ=dict(environ),
            group=group,
            keep_stderr=self._keep_stderr,
            until=self._sent_deadlines,
            interruption=interruption,
        )
        returncode = report = None
        is_stopped = False
        try:
            while line := await self._next_line(reader):
                match json.loads(line):
                    case {"failed": number}:
                        raise OSError(number, os.strerror(number))
                    case {"started": pid}:
                        self.pid = pid
                    case {"ended": returncode, "processes": names}:
                        text = f"{words[0]} has ended; waiting for {_listed(names)}, started by it"
                        if names:
                            loop = asyncio.get_running_loop()
                            report = loop.call_later(REPORT_AFTER_S, log, text)
                    case {"sent": number, "processes": names}:
                        is_stopped |= returncode is None
                        self.stopped_processes = self.stopped_processes or _listed(names)
                        log(f"sent {signal.Signals(number).name} to {_listed(names)}")
                    case {"denied": names}:
                        log(f"no permission to stop {_listed(names)}; waiting until it ends")
                    case {"stderr": text}:
                        self.stderr = text
            if returncode == 0 and not is_stopped:
                await asyncio.sleep(linger_s())
        except asyncio.CancelledError:
            self._send(until=(0, 0))
            raise
        finally:
            if report is not None:
                report.cancel()
            self._writer.close()
            with contextlib.suppress(OSError):
                await self._writer.wait_closed()
        if returncode is None:
            log("the command's guard process was killed; killing the command")
            if self.pid is not None:
                signal_group(self.pid, signal.SIGKILL)
        if is_stopped or returncode is None:
            raise Stopped
        return int(returncode)

    async def _next_line(self, reader: asyncio.StreamReader) -> bytes:
        """Return the next message of the guard, or b"" if it has ended; update the deadlines."""
        while True:
            self.send_deadlines()
            try:
                async with asyncio.timeout(UPDATE_EVERY_S):
                    return await reader.readline()
            except TimeoutError:
                continue
            except ConnectionError:
                return b""

    def update_deadlines(self) -> None:
        """Send the deadlines to the guard if one has become earlier. Later ones are sent at the next regular update."""
        deadlines, sent = self._deadlines(), self._sent_deadlines
        if sent is not None and (deadlines[0] < sent[0] or deadlines[1] < sent[1]):
            self.send_deadlines()

    def send_deadlines(self) -> None:
        """Send the deadlines to the guard now, if they have changed."""
        if (deadlines := self._deadlines()) != self._sent_deadlines:
            self._sent_deadlines = deadlines
            self._send(until=deadlines)

    def signal(self, number: int) -> None:
        """Forward a signal to the command and all processes it started."""
        # The terminal sends these to the whole process group.
        if not (self._is_in_our_group and number in {signal.SIGINT, signal.SIGQUIT}):
            self._send(signal=number)

    def _send(self, **message: object) -> None:
        if self._writer is not None and not self._writer.is_closing():
            self._writer.write(json.dumps(message).encode() + b"\n")


async def until_readable(source: socket.socket | IO[str]) -> None:
    """Wait until a socket or a terminal has input, without reading it."""
    loop, readable = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(source, readable.set)
    try:
        await readable.wait()
    finally:
        loop.remove_reader(source)


def signal_group(group: int, number: int) -> None:
    """Send a signal to a process group, unless it has ended."""
    with contextlib.suppress(ProcessLookupError):
        os.killpg(group, number)


def exit_code_of(returncode: int) -> int:
    """Return the exit code as shells report it: 128 + N for a process killed by signal N."""
    return 128 - returncode if returncode < 0 else returncode


def ending_of(returncode: int) -> str:
    """Describe how a process ended."""
    if returncode >= 0:
        return f"ended with exit code {returncode}"
    try:
        return f"was killed by {signal.Signals(-returncode).name}"
    except ValueError:
        return f"was killed by signal {-returncode}"


def _listed(names: Sequence[str]) -> str:
    """Return the first five different names."""
    unique = list(dict.fromkeys(names))
    more = f" and {len(unique) - 5} others" if len(unique) > 5 else ""
    return ", ".join(unique[:5]) + more


def _has_terminal() -> bool:
    try:
        os.close(os.open("/dev/tty", os.O_RDWR))
    except OSError:
        return False
    return True
