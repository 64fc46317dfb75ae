"""A child as its parent sees it: a process with its guard, its socket, and the grants that it has reported."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Protocol

import msgspec

from coterie.api.sessions import id_of
from coterie.client.rpc import operations
from coterie.client.rpc.connection import LOG, Connection
from coterie.errors import ClientClosed, CoterieError
from coterie.launcher.children.messages import (
    DUMP_STACKS,
    INTERRUPT,
    NEVER,
    STACKS_VARIABLE,
    STARTS_VARIABLE,
    AboutJob,
    Closed,
    Deadline,
    FromChild,
    Message,
    Opened,
)
from coterie.launcher.processes import Deadlines, Guarded, Stopped, ending_of
from coterie.net.small_reads import open_streams
from coterie.version import __version__

# The time between an interruption and SIGKILL. With the grace time, it is less than the 30 s of Kubernetes.
KILL_AFTER_MS = 3_000
# When an interrupted child is asked for its stacks. Not earlier, because that can crash one with busy threads.
DUMP_AFTER_MS = 2_500
# After this time, the log reports a child that is not ready yet.
SLOW_START_S = 60.0
# Far more than a result or a traceback needs as JSON.
MESSAGE_BYTES_MAX = 1 << 20

_DECODER: msgspec.json.Decoder[FromChild] = msgspec.json.Decoder(FromChild)


class Guest(Protocol):
    """The job that a child runs; see `attempt.py`."""

    def deadlines(self) -> Deadlines:
        """Return when the guard has to signal and to kill the child."""

    def on_message(self, message: AboutJob) -> None:
        """Handle a message of the child."""

    def on_lost_lock(self, detail: str) -> None:
        """Note that the child is stopped because it has lost the grant of a block."""

    def on_stop(self) -> None:
        """Note that the child is being stopped."""

    def on_end(self) -> None:
        """Note that the child has no process left."""


class ChildProcess:
    """One child with its guard.

    Attributes:
        version: its version of Coterie; None until it is ready.
        guest: its current job.
        jobs: the number of its attempts.
        peak_bytes: the most memory that it has used, as of the end of its last job.
        ending: how it has ended, when none of its processes is left.
        was_stopped_by_guard: the guard has signalled or killed it.
        stacks: the stacks of its threads just before it was killed.
        deadline: the last one that it has reported for its leases.
        grantees: the secrets of its sessions, and of its tickets, each with its FIFO queue.
        freeing: after its end, the tasks that end these.

    Raises:
        OSError: the guard cannot be started.
    """

    version: str | None = None
    guest: Guest | None = None
    jobs = 0
    peak_bytes = 0
    ending: str | None = None
    was_stopped_by_guard = False
    stacks = ""
    deadline = Deadline()
    _writer: asyncio.StreamWriter | None = None
    _is_stopped = False
    # After its end, what `has_started` would have returned.
    _had_started: bool | None = None

    def __init__(self, connection: Connection, folder: Path):
        self._connection = connection
        self.grantees: dict[str, str | None] = {}
        self.freeing: list[asyncio.Task[None]] = []
        self._socket, theirs = socket.socketpair()
        # The application may have called `socket.setdefaulttimeout`.
        theirs.settimeout(None)
        self._stacks_input, self._stacks_output = _pipe()
        self._starts_input, self._starts_output = _pipe()
        try:
            with theirs, theirs.makefile("rb") as stdin:
                self.guard = Guarded(stdin, folder=folder)
        finally:
            os.close(self._stacks_output)
            os.close(self._starts_output)

    @property
    def is_usable(self) -> bool:
        """Whether it may get a job."""
        return not self._is_stopped and not self.guard.stopped_processes

    def stop(self) -> None:
        """Interrupt it, and let the guard kill its processes unless they end in time."""
        if not self._is_stopped and self.guest is not None:
            self.guest.on_stop()
        self._is_stopped = True
        self.guard.update_deadlines()

    def has_started(self) -> bool:
        """Return whether it has taken a `Work` since the last call. If it dies before that, the job is not the cause."""
        if self._had_started is not None:
            return self._had_started
        try:
            return bool(os.read(self._starts_input, 1))
        except BlockingIOError:
            return False

    def ask_for_stacks(self) -> None:
        """Let it write its stacks, for `stacks`."""
        if self.guard.pid is not None and self.ending is None:
            with suppress(ProcessLookupError, PermissionError):
                os.kill(self.guard.pid, DUMP_STACKS)

    def send(self, message: Message) -> None:
        """Send a message, unless it has ended."""
        if self._writer is not None and not self._writer.is_closing():
            self._writer.write(message.encoded())

    async def live(
        self,
        words: Sequence[str],
        environ: Mapping[str, str],
        on_ready: Callable[[ChildProcess], None],
    ) -> None:
        """Run the process, and return when it has ended, and all processes that it has started have ended too."""
        reader, writer = await open_streams(self._socket, limit=MESSAGE_BYTES_MAX)
        self._writer = writer
        listening = asyncio.create_task(self._listen(reader, on_ready))
        slow_start = asyncio.get_running_loop().call_later(SLOW_START_S, self._warn_if_not_ready)
        try:
            ending = await self._run_guarded(words, environ)
            self._is_stopped = True
            # If the guard was killed, a process may have escaped with the other end of the socket.
            with suppress(OSError):
                self._socket.shutdown(socket.SHUT_RD)
            # The outcome of the job may be unread, for example because this process was frozen.
            await listening
            with suppress(BlockingIOError):
                self.stacks = os.read(self._stacks_input, MESSAGE_BYTES_MAX).decode(
                    errors="replace"
                )
        finally:
            self._had_started = self.has_started()
            os.close(self._starts_input)
            os.close(self._stacks_input)
            slow_start.cancel()
            writer.close()
        self.freeing = [
            self._connection.until_closed(self._free(*each)) for each in self.grantees.items()
        ]
        self.ending = ending
        if self.guest is not None:
            self.guest.on_end()

    async def _free(self, secret: str, fifo: str | None) -> None:
        """End a session or a ticket of the dead child. Otherwise, its grants would last until their TTL."""
        request = (
            operations.leave_fifo(fifo, secret)
            if fifo
            else operations.close_session(id_of(secret), session=secret)
        )
        # It may have ended already, or belong to another cluster.
        with suppress(CoterieError, ClientClosed):
            await self._connection.persist(request)

    async def _run_guarded(self, words: Sequence[str], environ: Mapping[str, str]) -> str:
        try:
            with self.guard:
                code = await self.guard.run(
                    words,
                    {
                        **environ,
                        STACKS_VARIABLE: str(self._stacks_output),
                        STARTS_VARIABLE: str(self._starts_output),
                    },
                    deadlines=self._deadlines,
                    log=LOG.debug,
                    interruption=(INTERRUPT, KILL_AFTER_MS),
                )
        except Stopped:
            self.was_stopped_by_guard = bool(self.guard.stopped_processes)
            return "was stopped" if self.was_stopped_by_guard else "was killed with its guard"
        except OSError as error:
            return f"failed ({error})"
        return ending_of(code) + (", perhaps for lack of memory" if code == -signal.SIGKILL else "")

    def _warn_if_not_ready(self) -> None:
        if self.version is None:
            text = "a child process still imports the application after %gs, and gets no job until then"
            LOG.warning(text, SLOW_START_S)

    def _deadlines(self) -> Deadlines:
        signal_at_ms, kill_at_ms = (NEVER, NEVER) if self.guest is None else self.guest.deadlines()
        return 0 if self._is_stopped else signal_at_ms, min(kill_at_ms, self.deadline.kill_at_ms)

    async def _listen(
        self, reader: asyncio.StreamReader, on_ready: Callable[[ChildProcess], None]
    ) -> None:
        try:
            if version := await reader.readline():
                self.version = version.decode().strip()
                on_ready(self)
            while self.version == __version__ and (line := await reader.readline()):
                self._on_message(_DECODER.decode(line))
        except (OSError, RecursionError, ValueError, msgspec.DecodeError) as error:
            # For example, the child has died in the middle of a message.
            LOG.debug("cannot read from a child process: %s", error)
        finally:
            self.stop()

    def _on_message(self, message: FromChild) -> None:
        if isinstance(message, Opened):
            self.grantees[message.secret] = message.fifo
        elif isinstance(message, Closed):
            self.grantees.pop(message.secret, None)
        elif isinstance(message, Deadline):
            self.deadline = message
            # A short lease could end before the next regular update.
            self.guard.send_deadlines()
            if message.is_lost:
                if self.guest is not None:
                    self.guest.on_lost_lock(message.detail)
                self.stop()
        elif self.guest is not None:
            self.guest.on_message(message)


def _pipe() -> tuple[int, int]:
    """Return the ends of a pipe that never blocks, and into which a child can write."""
    ours, theirs = os.pipe()
    os.set_blocking(ours, False)
    os.set_blocking(theirs, False)
    os.set_inheritable(theirs, True)
    return ours, theirs
