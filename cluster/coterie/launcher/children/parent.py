"""The parent's side: start the children of a worker, pass jobs to them, and replace them.

For the worker, a child is a coroutine function that always ends soon after its cancellation. So the rules for
stops, time limits, cancels and losses are the usual ones (`client/workers/supervisor.py`). Two rules are added here:

- A job that was not completed stays reserved until its interrupted or dead child has no process left, and its
  sessions are closed. If the job itself was interrupted, it waits only `CLOSE_WAIT_S` for that close.
  A complete job waits in the same way if it has used a session, and its child ends.
- A child that was signalled gets no further job.
"""

from __future__ import annotations

import asyncio
import os
import signal
import socket
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec

from coterie.api.limits import TRACEBACK_LENGTH_MAX
from coterie.api.sessions import id_of
from coterie.client.jobs import AsyncJob, end_job, reservation_of
from coterie.client.leases.held import hold_of
from coterie.client.leases.holds import Interruption
from coterie.client.rpc import operations
from coterie.client.rpc.clock import now_ms
from coterie.client.rpc.connection import LOG
from coterie.client.rpc.function_call import current_call
from coterie.client.rpc.payloads import FunctionFailed, payload_in
from coterie.client.rpc.responses import JobMoved
from coterie.client.workers.attempts import STOP_WAIT_S, will_count
from coterie.client.workers.service import is_stopped
from coterie.client.workers.supervisor import Phase, Supervisor
from coterie.client.workers.worker import (
    AsyncWorker,
    connection_of_worker,
    delegate_jobs,
    set_concurrency,
)
from coterie.errors import ClientClosed, CoterieError, LockLost
from coterie.launcher.children.messages import (
    DUMP_STACKS,
    INTERRUPT,
    NEVER,
    STACKS_VARIABLE,
    Answer,
    End,
    FromChild,
    InBlock,
    LostInBlock,
    Message,
    Outcome,
    Question,
    Raised,
    Started,
    Status,
    Touch,
    UsesSession,
    WillCount,
    Work,
)
from coterie.launcher.processes import Deadlines, Guarded, Stopped, ending_of
from coterie.version import __version__

# The time between an interruption and SIGKILL. With the grace time, it is less than the 30 s of Kubernetes.
KILL_AFTER_MS = 3_000
# When an interrupted child is asked for its stacks. Not earlier, because that can crash one with busy threads.
DUMP_AFTER_MS = 2_500
# How long an interrupted child still waits for its request to the cluster, as for `job.release()` in an outage.
REQUEST_GRACE_S = 1.0
# How long an interrupted job waits for the close of the sessions of its child.
CLOSE_WAIT_S = 1.0
# After this time, the log reports a child that is not ready yet.
SLOW_START_S = 60.0
# Far more than a result or a traceback needs as JSON.
MESSAGE_BYTES_MAX = 1 << 20

_DECODER: msgspec.json.Decoder[FromChild] = msgspec.json.Decoder(FromChild)


class Children:
    """Becomes the handler of a worker, and has one child for each job that the worker may run at the same time.

    Args:
        words: the command of a child.
        environ: its environment.
        folder: its working directory.
    """

    _supervisor: Supervisor

    def __init__(
        self, worker: AsyncWorker, words: Sequence[str], environ: Mapping[str, str], folder: Path
    ):
        self._worker, self._words, self._environ, self._folder = worker, words, environ, folder
        self._all: set[_Child] = set()
        self._busy: set[_Child] = set()
        # The last one is used first, because its caches are warm.
        self._idle: list[_Child] = []
        delegate_jobs(worker, self._run, self._start)

    def _start(self, supervisor: Supervisor, count: int) -> None:
        self._supervisor = supervisor
        self._update()
        for _ in range(count):
            supervisor.start_task(self._keep_one_child())
        supervisor.start_task(self._stop_at_end())

    async def _run(self, job: AsyncJob) -> object:
        while self._idle and not self._idle[-1].is_usable:
            self._idle.pop()
        if not self._idle:
            # A child has died while the worker was waiting for a job for it.
            self._update()
            await job.release()
            return None
        self._busy.add(child := self._idle.pop())
        try:
            return await child.run(job)
        finally:
            self._busy.remove(child)
            if child.is_usable:
                self._idle.append(child)
            self._update()

    def _update(self) -> None:
        """Let the worker reserve jobs only for the children that are ready."""
        set_concurrency(self._worker, len(self._idle) + len(self._busy))

    async def _keep_one_child(self) -> None:
        while self._supervisor.phase is Phase.RUNNING:
            try:
                child = _Child(self._worker, self._folder)
            except OSError as error:
                self._fail(f"a child process cannot start: {error}")
                return
            self._all.add(child)
            ending = await child.live(self._words, self._environ, self._on_ready)
            self._all.remove(child)
            if child in self._idle:
                self._idle.remove(child)
                self._update()
                if self._supervisor.phase is Phase.RUNNING:
                    LOG.warning("an idle child process %s; starting another one", ending)
            elif child.version is None:
                # systemd's signal can reach a child during its imports before it reaches this process.
                await self._supervisor.until(self._is_draining, STOP_WAIT_S)
                self._fail(
                    f"a child process {ending} while it imported the application; see its output above"
                )

    def _on_ready(self, child: _Child) -> None:
        if child.version == __version__:
            self._idle.append(child)
            self._update()
        else:
            child.stop()
            self._fail(
                f"a new child process has Coterie {child.version}, but its worker has {__version__}; "
                "restart the worker"
            )

    def _is_draining(self) -> bool:
        return self._supervisor.phase >= Phase.DRAINING

    def _fail(self, text: str) -> None:
        """Take no new job, and let `run` raise an error when the running ones have ended."""
        supervisor = self._supervisor
        if not is_stopped(self._worker) and not self._is_draining():
            if supervisor.attempts:
                LOG.error("%s. The worker exits when its running jobs have ended", text)
            supervisor.failure = RuntimeError(text)
            supervisor.drain()

    async def _stop_at_end(self) -> None:
        supervisor = self._supervisor
        # Not when the drain begins: with `--max-jobs`, the last job has no child yet at that moment.
        await supervisor.until(
            lambda: (
                supervisor.phase >= Phase.INTERRUPTING
                or (self._is_draining() and not supervisor.attempts)
            )
        )
        for child in self._all:
            child.stop()


class _Child:
    """One child with its guard.

    Attributes:
        version: its version of Coterie; None until it is ready.

    Raises:
        OSError: the guard cannot be started.
    """

    version: str | None = None
    _writer: asyncio.StreamWriter | None = None
    _is_stopped = False
    # After the loss of a lock, it has less time than `KILL_AFTER_MS`.
    _kill_at_ms = NEVER
    # How it has ended, when none of its processes is left.
    _ending: str | None = None
    _was_stopped_by_guard = False
    # The stacks of its threads just before it was killed.
    _stacks = ""

    # The current job.
    _job: AsyncJob | None = None
    _has_started = False
    _outcome: Outcome | None = None
    _deferred_end: End | None = None
    _block = InBlock()
    # Set if the loss of a lock has interrupted the function. The worker still has the job, and sees an ordinary failure.
    _lock_loss: Interruption | None = None
    # The time limit of the question that is being answered.
    _answering: asyncio.Timeout | None = None

    def __init__(self, worker: AsyncWorker, folder: Path):
        self._worker = worker
        self._changed = asyncio.Event()
        # The secrets of the sessions that the current job has used.
        self._sessions: set[str] = set()
        self._socket, theirs = socket.socketpair()
        # The application may have called `socket.setdefaulttimeout`.
        theirs.settimeout(None)
        self._stacks_input, self._stacks_output = os.pipe()
        os.set_blocking(self._stacks_input, False)
        os.set_blocking(self._stacks_output, False)
        os.set_inheritable(self._stacks_output, True)
        try:
            with theirs, theirs.makefile("rb") as stdin:
                self._guarded = Guarded(stdin, folder=folder)
        finally:
            os.close(self._stacks_output)

    @property
    def is_usable(self) -> bool:
        """Whether it may get a job."""
        return not self._is_stopped and not self._guarded.stopped_processes

    def stop(self) -> None:
        """Interrupt it, and let the guard kill its processes unless they end in time."""
        if not self._is_stopped and self._job is not None:
            loop = asyncio.get_running_loop()
            loop.call_later(DUMP_AFTER_MS / 1_000, self._ask_for_stacks)
            if self._answering is not None:
                self._answering.reschedule(loop.time() + REQUEST_GRACE_S)
        self._is_stopped = True
        self._guarded.update_deadlines()

    def _ask_for_stacks(self) -> None:
        if self._job is not None and not self._has_finished and self._guarded.pid is not None:
            with suppress(ProcessLookupError, PermissionError):
                os.kill(self._guarded.pid, DUMP_STACKS)

    # The process.

    async def live(
        self, words: Sequence[str], environ: Mapping[str, str], on_ready: Callable[[_Child], None]
    ) -> str:
        """Run the process, and return how it has ended, when all processes that it has started have ended too."""
        reader, writer = await asyncio.open_unix_connection(
            sock=self._socket, limit=MESSAGE_BYTES_MAX
        )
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
                self._stacks = os.read(self._stacks_input, MESSAGE_BYTES_MAX).decode(
                    errors="replace"
                )
        finally:
            os.close(self._stacks_input)
            slow_start.cancel()
            writer.close()
        self._ending = ending
        self._changed.set()
        return ending

    async def _run_guarded(self, words: Sequence[str], environ: Mapping[str, str]) -> str:
        try:
            with self._guarded:
                code = await self._guarded.run(
                    words,
                    {**environ, STACKS_VARIABLE: str(self._stacks_output)},
                    deadlines=self._deadlines,
                    log=LOG.debug,
                    interruption=(INTERRUPT, KILL_AFTER_MS),
                )
        except Stopped:
            self._was_stopped_by_guard = bool(self._guarded.stopped_processes)
            return "was stopped" if self._was_stopped_by_guard else "was killed with its guard"
        except OSError as error:
            return f"failed ({error})"
        return ending_of(code) + (", perhaps for lack of memory" if code == -signal.SIGKILL else "")

    def _warn_if_not_ready(self) -> None:
        if self.version is None:
            text = "a child process still imports the application after %gs, and gets no job until then"
            LOG.warning(text, SLOW_START_S)

    def _deadlines(self) -> Deadlines:
        signal_at_ms = kill_at_ms = NEVER
        if self._job is not None and (hold := hold_of(self._job)).grant is not None:
            kill_at_ms = hold.lease.lost_at_ms
            # As late as possible, because a renewal may still succeed.
            signal_at_ms = max(hold.lease.grace_at_ms, kill_at_ms - KILL_AFTER_MS)
        kill_at_ms = min(kill_at_ms, self._kill_at_ms, self._block.kill_at_ms)
        return 0 if self._is_stopped else signal_at_ms, kill_at_ms

    # A job.

    async def run(self, job: AsyncJob) -> object:
        """Pass a job to the child, and end as a handler would: return its result, or raise its error."""
        self._job, self._has_started, self._outcome, self._deferred_end = job, False, None, None
        self._lock_loss = None
        self._sessions.clear()
        try:
            # First, so that the guard knows the lease even if this process freezes now.
            self._guarded.update_deadlines()
            reservation, body = reservation_of(job)
            self._send(Work(reservation=reservation, body=body, status=self._status_of(job)))
            await self._until(lambda: self._has_finished or self._ending is not None)
            if self._has_started and not self._has_finished and self._was_stopped_by_guard:
                self._note_kill(job)
            elif self._outcome is not None and self._outcome.is_provisional:
                LOG.error("%s has ended, but then its process %s", job, self._ending)
            outcome = self._outcome
            is_complete = outcome is not None and outcome.is_complete and not self._deferred_end
            if not self.is_usable and (self._sessions or not is_complete):
                await self._until(lambda: self._ending is not None)
            # In an outage, the report of the outcome can take much longer than the function.
            current_call().stop_clock()
            if self._ending is not None and self._sessions:
                await self._close_sessions(job)
            if outcome is not None and is_complete:
                return payload_in(outcome.result)
            await self._end_incomplete(job)
            return None
        finally:
            self._job = None

    @property
    def _has_finished(self) -> bool:
        return self._outcome is not None and not self._outcome.is_provisional

    async def _until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            self._changed.clear()
            try:
                await self._changed.wait()
            except asyncio.CancelledError:
                self.stop()

    def _note_kill(self, job: AsyncJob) -> None:
        """Find out why the guard has killed the child, and log it."""
        if self._interruption_of(job) is None and now_ms() >= self._block.kill_at_ms:
            self._lock_loss = Interruption("loss", self._block.detail)
            LOG.warning("%s has not renewed a lease in time, so its process was killed", job)
            return
        text = "%s did not end after its interruption, so its process was killed"
        if self._stacks:
            # As an argument, the stacks would become one line.
            text += f". It was here:\n{self._stacks.rstrip()}".replace("%", "%%")
        LOG.warning(text, job)

    async def _close_sessions(self, job: AsyncJob) -> None:
        """Free the locks of a child that has ended, before its job can run again.

        Otherwise, they would last until their TTL. A retry with `wait=0` would then take its own old lock for that of
        another process, and skip the work.
        """
        connection = connection_of_worker(self._worker)

        async def close(secret: str) -> None:
            request = operations.close_session(id_of(secret), session=secret)
            # It may have ended already, or belong to another cluster.
            with suppress(CoterieError, ClientClosed):
                await connection.persist(request, connection.replacements)

        closing = [connection.until_closed(close(each)) for each in self._sessions]
        # In an outage, a stop or another interruption must not wait. The requests then continue in the background.
        with suppress(asyncio.CancelledError):
            if hold_of(job).interruption is None:
                await asyncio.wait(closing)
        with suppress(asyncio.CancelledError):
            await asyncio.wait(closing, timeout=CLOSE_WAIT_S)

    async def _end_incomplete(self, job: AsyncJob) -> None:
        """Handle an attempt that is not complete. The worker ends the job, unless this method has.

        Raises:
            FunctionFailed: the function has raised an error, or its process has died.
        """
        hold, outcome = hold_of(job), self._outcome
        if self._deferred_end is not None:
            await end_job(job, self._deferred_end.operation, self._deferred_end.fields)
        elif not self._has_started:
            await job.release()
        elif outcome is not None and (failure := outcome.failure) is not None:
            error = FunctionFailed(failure.type, failure.message, failure.traceback, is_logged=True)
            if not failure.is_final:
                raise error
            await job.fail(error=error)
        elif self._lock_loss is not None:
            # A function that blocks the renewals loses its lock each time. Without a failure, it would run forever.
            why = self._lock_loss.why
            raise FunctionFailed("LockLost", why, f"{LockLost.__module__}.LockLost: {why}\n")
        elif outcome is not None:
            hold.has_warned = True
        elif self._was_stopped_by_guard:
            self._note_signal(job)
            if hold.interruption is not None and hold.interruption.reason == "limit":
                last_line = f"TimeoutError: {hold.interruption.why}\n"
                # The main thread comes last.
                where = (self._stacks + last_line)[-TRACEBACK_LENGTH_MAX:]
                raise FunctionFailed("TimeoutError", hold.interruption.why, where)
            hold.has_warned = True
        else:
            raise FunctionFailed(
                "ChildProcessError", f"the job's process {self._guarded.pid} {self._ending}"
            )

    def _note_signal(self, job: AsyncJob) -> None:
        """Interrupt the hold, if the child got its signal from a deadline of the guard or from another process."""
        self.stop()
        if self._interruption_of(job) is None:
            why = "it was not renewed in time, or its process got SIGUSR2"
            LOG.warning("%s was interrupted, and will run again: %s", job, why)
            hold_of(job).interrupt("loss", why)

    def _interruption_of(self, job: AsyncJob) -> Interruption | None:
        return self._lock_loss or hold_of(job).interruption

    # Messages.

    async def _listen(
        self, reader: asyncio.StreamReader, on_ready: Callable[[_Child], None]
    ) -> None:
        try:
            if version := await reader.readline():
                self.version = version.decode().strip()
                on_ready(self)
            while self.version == __version__ and (line := await reader.readline()):
                message = _DECODER.decode(line)
                if self._job is not None:
                    await self._handle(self._job, message)
        except (OSError, RecursionError, ValueError, msgspec.DecodeError) as error:
            # For example, the child has died in the middle of a message.
            LOG.debug("cannot read from a child process: %s", error)
        finally:
            self.stop()

    async def _handle(self, job: AsyncJob, message: FromChild) -> None:
        if isinstance(message, Started):
            self._has_started = True
        elif isinstance(message, UsesSession):
            self._sessions.difference_update(message.ended)
            self._sessions.add(message.secret)
        elif isinstance(message, InBlock):
            self._block = message
            # A short lease could end before the next regular update.
            self._guarded.send_deadlines()
        elif isinstance(message, LostInBlock):
            if self._interruption_of(job) is None:
                self._lock_loss = Interruption("loss", message.detail)
            self._kill_at_ms = min(self._kill_at_ms, message.kill_at_ms)
            self.stop()
        elif isinstance(message, Outcome):
            self._outcome = message
            self._changed.set()
            if message.is_last:
                self.stop()
        else:
            if message.is_signalled:
                self._note_signal(job)
            try:
                async with asyncio.timeout(None) as self._answering:
                    answer = Answer(number=message.number, value=await self._answer(job, message))
            except Exception as error:  # noqa: BLE001 - the function gets it
                answer = Answer(number=message.number, error=Raised.of(error))
            finally:
                self._answering = None
            self._send(answer)

    async def _answer(self, job: AsyncJob, question: Question) -> Any:
        match question:
            case Touch():
                return await job.touch()
            case WillCount():
                return await will_count(self._worker, job, waits=question.waits)
            case End() if self._interruption_of(job) is None:
                return await end_job(job, question.operation, question.fields)
            case End():
                # Another worker would get the job, or the next one of its group, beside the subprocesses of this one.
                self._deferred_end = question
                return JobMoved(job=job.id, tube=job.tube, state="reserved", ready_in_ms=0)
        return self._status_of(job)

    def _status_of(self, job: AsyncJob) -> Status:
        hold = hold_of(job)
        return Status(
            lease_fields=vars(hold.lease),
            why_lost=None if hold.state in {"held", "grace"} else hold.loss().detail,
            is_exclusive=hold.is_exclusive,
            interruption=self._interruption_of(job),
        )

    def _send(self, message: Message) -> None:
        if self._writer is not None and not self._writer.is_closing():
            self._writer.write(message.encoded())
