"""A program that runs one command, and stops it and all processes it started before a deadline.

`processes.Guarded` starts it as a separate process (`python guard.py FD`), so that it continues if
its parent is killed or stopped. It imports only the standard library, so that it starts quickly.

On Linux, it adopts processes whose parent has ended, so that none can escape by leaving the process
group. On other systems, it finds only those whose parent is running or that stayed in the group.

The guard can also copy the command's standard error, and keep its end. The parent cannot do that: if it
were killed, the command would get SIGPIPE during its clean-up.

FD is a socket to the parent. Messages are JSON objects, one per line. The parent sends

    {"run": ["make", "deploy"], "environ": {…}, "group": 0, "keep_stderr": false, "until": [TERM_AT, KILL_AT]}
        with "interruption": [12, 3000] the command is the child of a worker; see below
    {"until": [TERM_AT, KILL_AT]}       when to send SIGTERM and SIGKILL, in ms of CLOCK
    {"signal": 10}                      forward a signal to the command and its processes

and the guard responds

    {"started": 4711}                           process id, before the program is loaded
    {"failed": 2}                               errno: the command could not be started
    {"ended": 0, "processes": ["gunicorn"]}     return code, and processes that are still running
    {"sent": 15, "processes": ["make", "cc"]}   a deadline passed: signal and receivers
    {"denied": ["sudo"]}                        no permission to signal these processes
    {"stderr": "disk full"}                     with keep_stderr: its end, after all processes have ended

and closes its side of the socket when all processes have ended. It exits when the parent has closed
the other side: with 1 if it has received a terminating signal since the command started, otherwise with 0.

The child of a worker gets the signal of its "interruption" instead of SIGTERM, and SIGKILL follows after the
given ms at the latest. None of its processes outlives it, not even a daemon: they are stopped when it ends.
"""

from __future__ import annotations

import contextlib
import ctypes
import json
import os
import re
import select
import signal
import socket
import subprocess
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

# The clock of the client's leases. On Linux, it includes the time in which the machine is suspended.
CLOCK = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
# Timers do not include that time, so the clock has to be checked regularly.
CHECK_EVERY_S = 0.2

STDERR = 2
# How much of standard error is kept. In JSON, one byte can become six, and the parent reads lines of up to 64 KiB.
TAIL_BYTES = 8 << 10
# The largest pipe of Linux, so that one read empties it.
PIPE_BYTES_MAX = 1 << 20
# How long the last output of a stopped command waits for a slow reader.
FLUSH_MS = 1_000

TERMINATING_SIGNALS = (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM)
PR_SET_PDEATHSIG = 1
PR_SET_CHILD_SUBREAPER = 36


class CommandGuard:
    """Runs one command for the parent at the other end of a socket."""

    def __init__(self, parent: socket.socket):
        self._parent = parent
        self._is_parent_gone = False
        self._unread = b""
        self._session = os.getsid(0)
        self._command: subprocess.Popen[bytes] | None = None
        self._stderr: StderrCopier | None = None
        self._is_group_leader = False
        self._has_ended = False
        self._term_at = self._kill_at = sys.maxsize
        # The last signal sent because of a deadline.
        self._sent_signal = 0
        # For the child of a worker: its first signal, and the time until SIGKILL.
        self._interruption: tuple[int, int] | None = None
        # Stop all processes, even daemons.
        self._is_ending = False
        self._is_finished = False
        self._received_signals: set[int] = set()

    def run(self) -> int:
        """Return the exit code of the guard when the command and its processes have ended."""
        signals = _handle_signals(self._received_signals.add)
        while not self._is_finished:
            sources = [signals] if self._is_parent_gone else [signals, self._parent.fileno()]
            ready, _, _ = select.select(sources, [], [], self._pause_s(_now_ms()))
            if signals in ready:
                os.read(signals, 4_096)
            if self._parent.fileno() in ready:
                self._receive()
            if self._command is not None:
                self._check(self._command)
        if self._stderr is not None:
            self._send(stderr=self._stderr.finish(self._is_overdue))
        # Closing a socket with unread data would discard our last messages.
        with contextlib.suppress(OSError):
            self._parent.shutdown(socket.SHUT_WR)
            while self._parent.recv(65_536):
                pass
        return 0 if self._received_signals.isdisjoint(TERMINATING_SIGNALS) else 1

    def _is_overdue(self) -> bool:
        """Return whether the command would have been stopped by now."""
        if not self._is_parent_gone and select.select([self._parent], [], [], 0)[0]:
            self._receive()
        return _now_ms() >= min(self._term_at, self._kill_at)

    def _pause_s(self, now_ms: int) -> float:
        """Return the time until the next check. A deadline must not wait for a regular one."""
        if self._command is None or self._sent_signal == signal.SIGKILL:
            return CHECK_EVERY_S
        due_ms = self._kill_at if self._sent_signal else min(self._term_at, self._kill_at)
        return min(CHECK_EVERY_S, max(0, due_ms - now_ms) / 1_000)

    def _receive(self) -> None:
        try:
            data = self._parent.recv(65_536)
        except ConnectionError:
            data = b""
        if not data:
            # Without the parent, the lease is not renewed.
            self._is_parent_gone = True
            self._is_finished = self._command is None
            self._term_at = 0
            return
        *lines, self._unread = (self._unread + data).split(b"\n")
        for line in lines:
            self._handle(json.loads(line))

    def _handle(self, message: dict[str, Any]) -> None:
        if "until" in message:
            term_at, kill_at = message["until"]
            is_interrupted = self._interruption is not None and self._sent_signal
            if is_interrupted or (self._has_ended and not self._is_finished):
                # The lock or job is being released: its deadlines must not be extended any more.
                term_at, kill_at = min(term_at, self._term_at), min(kill_at, self._kill_at)
            self._term_at, self._kill_at = term_at, kill_at
        if "run" in message:
            self._interruption = message.get("interruption")
            self._is_ending |= self._interruption is not None
            self._start(
                message["run"], message["environ"], message["group"], message["keep_stderr"]
            )
        if "signal" in message:
            self._is_ending |= message["signal"] in TERMINATING_SIGNALS
            self._signal(message["signal"])

    def _start(
        self, words: list[str], environ: dict[str, str], group: int, keep_stderr: bool
    ) -> None:
        self._is_group_leader = group == 0
        self._received_signals.clear()
        die_with_guard = dies_with_parent()

        def prepare() -> None:
            die_with_guard()
            # Sent by the child, because the guard may be killed as soon as the command runs.
            self._send(started=os.getpid())

        reading, writing = os.pipe() if keep_stderr else (None, None)
        try:
            self._command = subprocess.Popen(  # noqa: S603 - the user's own command
                words,
                env=environ,
                stderr=writing,
                # The command inherits descriptors that a shell has opened for it.
                close_fds=False,
                process_group=group,
                preexec_fn=prepare,  # noqa: PLW1509 - there are no threads yet
            )
        except OSError as error:
            self._send(failed=error.errno)
            self._is_finished = True
        else:
            # Leave the session, so that Ctrl-Z does not stop the guard. There is a second reason: the kernel
            # ignores Ctrl-Z for a job that no shell could continue, but only if its parent is in another session.
            os.setsid()
            if reading is not None and writing is not None:
                os.close(writing)
                self._stderr = StderrCopier(reading)
                self._stderr.start()

    def _check(self, command: subprocess.Popen[bytes]) -> None:
        """Collect ended processes, and enforce the deadlines."""
        has_children = self._reap(command)
        had_ended = self._has_ended
        if command.returncode is not None:
            self._has_ended = True
            self._is_ending |= command.returncode < 0
            left = self._members() if has_children else []
            if not had_ended:
                self._send(ended=command.returncode, processes=_names(left))
            if not left:
                self._is_finished = True
                return
            if self._interruption is not None:
                self._term_at = 0
        now = _now_ms()
        if now >= self._kill_at:
            # Repeatedly, because they may start new processes in the meantime.
            self._terminate(signal.SIGKILL)
        elif now >= self._term_at and not self._sent_signal:
            if self._interruption is not None:
                self._kill_at = min(self._kill_at, now + self._interruption[1])
            self._terminate(signal.SIGTERM)
            # A stopped process does not handle SIGTERM.
            self._signal(signal.SIGCONT)

    @staticmethod
    def _reap(command: subprocess.Popen[bytes]) -> bool:
        """Collect the children that have ended; return whether there may be others."""
        while True:
            try:
                pid, status = os.waitpid(-1, os.WNOHANG)
            except ChildProcessError:
                # Orphaned processes become our children only on Linux.
                return sys.platform != "linux"
            if pid == 0:
                return True
            if pid == command.pid:
                command.returncode = os.waitstatus_to_exitcode(status)

    def _terminate(self, number: int) -> None:
        self._is_ending = True
        members = self._members()
        denied = self._signal(number)
        if self._sent_signal != number:
            self._sent_signal = number
            self._send(sent=number, processes=_names(members))
            if denied:
                self._send(denied=_names(denied))

    def _signal(self, number: int) -> list[Process]:
        """Signal the command and its processes; return those that we have no permission for."""
        denied = []
        for member in self._members():
            try:
                os.kill(member.pid, self._signal_for(member, number))
            except ProcessLookupError:
                continue
            except PermissionError:
                denied.append(member)
        return denied

    def _signal_for(self, member: Process, number: int) -> int:
        is_command = self._command is not None and member.pid == self._command.pid
        if is_command and number == signal.SIGTERM and self._interruption is not None:
            return self._interruption[0]
        return number

    def _members(self) -> list[Process]:
        """Return the command and the processes that it started, directly or indirectly.

        Daemons, which have left the session and whose parent has ended, are included only if all
        processes have to stop.

        Parents come first. If a child got its signal first, its script could start the next step.
        """
        command = self._command
        if command is None:
            return []
        visible = list(processes())
        group = {one.pid for one in visible if self._is_group_leader and one.group == command.pid}
        children = defaultdict(list)
        for each in visible:
            # Except on Linux, only the group shows that an orphaned process belongs to the command.
            is_root = each.pid in group and each.parent not in group
            children[os.getpid() if is_root else each.parent].append(each)
        members = [
            each
            for each in children[os.getpid()]
            if self._is_ending or _session_of(each) == self._session
        ]
        for each in members:
            members += children.pop(each.pid, ())
        if not members and command.returncode is None:
            # /proc is not readable.
            members.append(Process(command.pid, os.getpid(), 0, "the command"))
        return members

    def _send(self, **event: object) -> None:
        with contextlib.suppress(OSError):
            self._parent.sendall(json.dumps(event).encode() + b"\n")


class StderrCopier:
    """Copies a pipe to standard error, and keeps the end of the data.

    A slow reader blocks the copy, and so the command. It must not delay a deadline, so the copy has a thread.
    """

    def __init__(self, pipe: int):
        self._pipe = pipe
        self._tail = b""
        self._has_writers = True
        self._finishing, self._request_finish = os.pipe()
        os.set_blocking(pipe, False)
        self._thread = threading.Thread(target=self.copy, daemon=True)

    def start(self) -> None:
        """Copy in the background."""
        self._thread.start()

    def copy(self) -> None:
        """Copy until all writers have closed the pipe, or `finish` is called."""
        while self._has_writers:
            ready, _, _ = select.select([self._pipe, self._finishing], [], [])
            _write_stderr(self._read())
            if self._finishing in ready:
                # Only a read of the empty pipe shows whether it has writers.
                _write_stderr(self._read())
                return

    def finish(self, is_overdue: Callable[[], bool]) -> str:
        """Copy the data that is in the pipe now, and return the end of all data.

        Args:
            is_overdue: returns whether to stop waiting for a slow reader, and drop the rest.
        """
        os.close(self._request_finish)
        earliest_ms = _now_ms() + FLUSH_MS
        while self._thread.is_alive():
            if is_overdue() and _now_ms() >= earliest_ms:
                self._read()
                self._read()
                break
            self._thread.join(CHECK_EVERY_S)
        if self._has_writers:
            # A daemon has the pipe, and would get SIGPIPE without a reader. So another process continues the copy.
            with contextlib.suppress(OSError):
                self._successor = subprocess.Popen(  # noqa: S603 - this program
                    (sys.executable, "-S", "-P", __file__, "copy"),
                    stdin=self._pipe,
                    stdout=subprocess.DEVNULL,
                )
        tail = self._tail
        if len(tail) == TAIL_BYTES:
            # The tail may begin in the middle of a credential, which the parent could not recognize and mask.
            tail = re.sub(rb"^[\w.+/=-]{1,4096}", b"", tail)
        return tail.decode(errors="replace")

    def _read(self) -> bytes:
        try:
            data = os.read(self._pipe, PIPE_BYTES_MAX)
        except BlockingIOError:
            return b""
        self._has_writers = bool(data)
        self._tail = (self._tail + data)[-TAIL_BYTES:]
        return data


def _write_stderr(data: bytes) -> None:
    """Write to standard error; drop the data if that is closed."""
    at = 0
    while at < len(data):
        # A write of up to PIPE_BUF bytes is atomic. End it after a whole line if there is one, so
        # that the output of other commands cannot get into the middle of a line.
        limit = at + select.PIPE_BUF
        end = limit if limit >= len(data) else data.rfind(b"\n", at, limit) + 1 or limit
        try:
            at += os.write(STDERR, data[at:end])
        except BlockingIOError:
            # Another process shares the descriptor, and has made it non-blocking.
            select.select([], [STDERR], [])
        except OSError:
            return


class Process(NamedTuple):
    """One process of this machine."""

    pid: int
    parent: int
    group: int
    name: str


def processes() -> Iterator[Process]:
    """Yield all visible processes."""
    if sys.platform != "linux":
        command = ("/bin/ps", "-A", "-o", "pid=,ppid=,pgid=,comm=")
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as listing:  # noqa: S603
            assert listing.stdout is not None
            for line in listing.stdout:
                pid, parent, group, name = line.split(None, 3)
                if int(pid) != listing.pid:
                    yield Process(int(pid), int(parent), int(group), Path(name.strip()).name)
        return
    for file in Path("/proc").glob("[0-9]*/stat"):
        try:
            text = file.read_text(errors="replace")
        except OSError:
            continue  # It has ended.
        # "17 (a name) S 1 17 …"; the name may contain any character.
        head, _, tail = text.rpartition(") ")
        pid, _, name = head.partition(" (")
        _, parent, group, *_ = tail.split(None, 3)
        yield Process(int(pid), int(parent), int(group), name)


def dies_with_parent() -> Callable[[], None]:
    """Return a `preexec_fn` with which a child process is killed when this process ends.

    It only works on Linux, and not for the children of the child.
    """
    parent_pid = os.getpid()
    # Not after the fork, where a lock held by another thread would never be released.
    prctl = ctypes.CDLL(None).prctl if sys.platform == "linux" else None

    def prepare() -> None:
        if prctl is not None:
            prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
            # The parent may have ended before the call.
            if os.getppid() != parent_pid:
                os._exit(128 + signal.SIGKILL)

    return prepare


def _now_ms() -> int:
    return time.clock_gettime_ns(CLOCK) // 1_000_000


def _session_of(process: Process) -> int | None:
    try:
        return os.getsid(process.pid)
    except ProcessLookupError:
        return None


def _names(processes: list[Process]) -> list[str]:
    return [each.name for each in processes]


def _handle_signals(on_signal: Callable[[int], None]) -> int:
    """Handle the signals that are meant for the command, so that they do not end the guard.

    Return a descriptor that is readable after each signal.
    """
    reading, writing = os.pipe()
    os.set_blocking(writing, False)
    signal.set_wakeup_fd(writing, warn_on_full_buffer=False)
    for number in (signal.SIGCHLD, *TERMINATING_SIGNALS):
        # exec resets handled signals to the default, but keeps ignored ones, as `nohup` expects.
        # But if SIGCHLD were ignored, the kernel would discard the command's return code.
        if number == signal.SIGCHLD or signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, lambda received, _: on_signal(received))
    signal.pthread_sigmask(signal.SIG_UNBLOCK, TERMINATING_SIGNALS)
    return reading


def main() -> None:
    """Run the guard; the first argument is the descriptor of the parent's socket.

    With the argument "copy", only copy standard input to standard error.
    """
    if sys.argv[1] == "copy":
        StderrCopier(sys.stdin.fileno()).copy()
        return
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1)
    # The parent may have many descriptors, and `select` refuses a number above 1023. The copy is not inherited.
    with socket.socket(fileno=int(sys.argv[1])) as inherited:
        parent = inherited.dup()
    with parent:
        sys.exit(CommandGuard(parent).run())


if __name__ == "__main__":
    main()
