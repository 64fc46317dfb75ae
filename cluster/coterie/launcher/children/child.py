"""A child of a worker: call the handlers in the main thread, for one job after the other."""

from __future__ import annotations

import asyncio
import faulthandler
import inspect
import os
import resource
import signal
import socket
import threading
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from contextvars import Context
from itertools import count
from types import FrameType
from typing import Any
from weakref import ref

import msgspec

from coterie.client.leases.holds import Hold, lock_lost
from coterie.client.leases.session import SessionLease
from coterie.client.rpc.connection import LOG
from coterie.client.rpc.function_call import CALL
from coterie.client.rpc.payloads import failure_of, result_of, traceback_of
from coterie.client.workers.calls import (
    GiveUp,
    Handler,
    check_result,
    error_context_of,
    error_of_attempt,
)
from coterie.client.workers.interruptions import interrupt_function
from coterie.client.workers.signals import on_signals, remove_handlers
from coterie.client.workers.worker import AsyncWorker, handler_for
from coterie.errors import LockLost
from coterie.launcher.children.grants import Grants
from coterie.launcher.children.job import ChildHold, ChildJob
from coterie.launcher.children.messages import (
    DUMP_STACKS,
    INTERRUPT,
    STACKS_VARIABLE,
    Answer,
    Failure,
    Outcome,
    Question,
    Started,
    WillCount,
    Work,
)
from coterie.launcher.processes import until_readable
from coterie.version import __version__

_STARTED = Started().encoded()


class Child:
    """Runs the jobs that the parent sends.

    Args:
        worker: has the handlers. It is never run.
    """

    def __init__(self, worker: AsyncWorker):
        self._worker = worker
        self._socket = _take_stdin()
        self._input = self._socket.makefile("rb")
        # All coroutines share one loop, so they can share connections. With a factory, it is not the thread's
        # default loop, which a plain function could close.
        self._runner = asyncio.Runner(loop_factory=asyncio.new_event_loop)
        self._has_loop = False
        self._asking, self._numbers = threading.Lock(), count(1)
        # The thread of a client reports its renewals, and must not write into the middle of a large result.
        self._sending = threading.RLock()
        self._hold: ChildHold | None = None
        self._is_signalled = self._has_stray_tasks = False

    def serve(self) -> None:
        """Run jobs until this process is interrupted, or the parent has ended."""
        _prepare_dumps()
        remove_handlers()
        # systemd sends SIGTERM to all processes, but only the parent knows when the grace time ends.
        with on_signals(lambda: None), closing(self._runner), self._socket, self._input:
            self._reset_signals()
            self._send(f"{__version__}\n".encode())
            while not self._is_ending and (line := self._next_job()):
                self._run(msgspec.json.decode(line, type=Work))

    @property
    def _is_ending(self) -> bool:
        return self._is_signalled or self._has_stray_tasks

    def _reset_signals(self) -> None:
        """Undo the changes of the last function that would hurt the next one."""
        signal.alarm(0)
        signal.signal(INTERRUPT, self._on_signal)

    def _on_signal(self, _: int, frame: FrameType | None) -> None:
        if self._is_signalled:
            return
        self._is_signalled = True
        if (hold := self._hold) is not None:
            hold.is_signalled = True
            interrupt_function(hold, frame)
        else:
            # End the wait for the next job.
            with suppress(OSError):
                self._socket.shutdown(socket.SHUT_RD)

    def _run(self, work: Work) -> None:
        hold = self._hold = ChildHold(work, self._ask)
        hold.is_signalled |= self._is_signalled
        self._send(_STARTED)
        with closing(Grants(hold, self._send)) as grants:
            call = _Call(ChildJob(work, hold), hold, grants, self._send)
            outcome = call.run(self._worker, self._await_job)
        self._reset_signals()
        # Threads that the function has left behind must not take the messages about the next job.
        with self._asking:
            self._hold = None
            hold.end()
        # The parent can only free the locks of the function when no thread of this process can use them.
        outcome.is_last = self._is_ending or grants.need_parent(is_complete=outcome.is_complete)
        self._send(outcome.encoded())

    def _await_job(self, awaitable: Awaitable[object], context: Context) -> object:
        loop = self._runner.get_loop()
        before = asyncio.all_tasks(loop)
        try:
            return self._await(awaitable, context)
        except BaseException:
            # If one part of a `gather` raises, the others would continue beside the retry. Some new tasks may
            # belong to a shared connection, which a cancellation would break, so the whole process ends.
            new = asyncio.all_tasks(loop) - before
            # A task without a coroutine only closes an async generator that the error has left.
            self._has_stray_tasks = any(
                inspect.iscoroutine(each.get_coro()) and not each.cancelling() for each in new
            )
            raise

    def _await(self, awaitable: Awaitable[object], context: Context) -> object:
        async def result() -> object:
            return await awaitable

        self._has_loop = True
        return self._runner.run(result(), context=context)

    # The socket.

    def _next_job(self) -> bytes:
        if self._has_loop:
            # A coroutine may have left tasks that keep its connections and sessions alive.
            self._await(until_readable(self._socket), Context())
        return self._receive()

    def _ask(self, hold: ChildHold, question: Question) -> Any:
        with self._asking:
            if hold is not self._hold:
                raise lock_lost(hold.kind, hold.name, None, "its function has ended")
            question.number = next(self._numbers)
            self._send(question.encoded())
            while line := self._receive():
                answer = msgspec.json.decode(line, type=Answer)
                if answer.number == question.number:
                    if answer.error is not None:
                        raise answer.error.exception()
                    return answer.value
        raise lock_lost(hold.kind, hold.name, None, "its worker has ended")

    def _send(self, data: bytes) -> None:
        # If the parent is dead, the guard ends this process.
        with self._sending, suppress(ConnectionError):
            self._socket.sendall(data)

    def _receive(self) -> bytes:
        """Return the next message, or b"" if there will be none."""
        with suppress(ConnectionError):
            if (line := self._input.readline()).endswith(b"\n"):
                return line
        return b""


class _Call:
    """One call of a handler; the counterpart of `FunctionCall`.

    Attributes:
        give_up: as in `FunctionCall`.
    """

    give_up: GiveUp | None = None
    _saved: Outcome | None = None

    def __init__(
        self, job: ChildJob, hold: ChildHold, grants: Grants, send: Callable[[bytes], None]
    ):
        self._job, self._hold, self._grants, self._send = job, hold, grants, send
        self._pid, self._subprocess_usage = os.getpid(), _subprocess_usage()

    def run(
        self, worker: AsyncWorker, wait: Callable[[Awaitable[object], Context], object]
    ) -> Outcome:
        """Call the handler, and log its error here, where Sentry has its frames and its context."""
        context = Context()
        context.run(CALL.set, ref(self))
        handler = context.run(handler_for, worker, self._job)
        try:
            result = context.run(handler, self._job)
            if inspect.isawaitable(result):
                result = wait(result, context)
            check_result(handler, result)
        except BaseException as error:  # noqa: BLE001 - it is the outcome
            self._exit_if_forked(error)
            if self._hold.error_context is None:
                self._hold.error_context = context
            return error_context_of(self._hold).run(self._after_error, handler, error)
        self._exit_if_forked(None)
        if self._hold.has_warned:
            return Outcome()
        return self._saved or Outcome(is_complete=True, result=self._stored(result))

    def save_result(self, result: object) -> None:
        """Make sure that the job is done with this result, even if the rest of the handler is killed."""
        self._exit_if_forked(None)
        self._save(Outcome(is_complete=True, result=self._stored(result)))

    def _save(self, outcome: Outcome) -> None:
        self._saved = outcome
        self._send(msgspec.structs.replace(outcome, is_provisional=True).encoded())

    def on_acquire(self, session: SessionLease) -> None:
        """Follow the session of a lock or another grant that the function acquires."""
        self._grants.add_session(session)

    def on_block(self, block: Hold) -> None:
        """Follow a grant whose `with` block the function enters."""
        self._grants.add_block(block)

    def on_cancelled_wait(self, _: object) -> None:
        """Do nothing: after an interruption, the job stays reserved until this process has ended with its threads."""

    def _exit_if_forked(self, error: BaseException | None) -> None:
        """End a fork that has left the function, with the exit code that it would have in a script."""
        if os.getpid() == self._pid:
            return
        code = error.code if isinstance(error, SystemExit) else error
        if code is None or isinstance(code, int):
            os._exit(code or 0)
        LOG.error("a fork of %s has failed", self._job, exc_info=error)
        os._exit(1)

    def _stored(self, result: object) -> object:
        try:
            return result_of(result) if self._job.is_kept else None
        except (TypeError, ValueError, RecursionError) as error:
            # The work is done, and must not be repeated.
            LOG.error("%s is done, but its result cannot be stored: %s", self._job, error)
            return None

    def _after_error(self, handler: Handler[Any], raised: BaseException) -> Outcome:
        job = self._job
        if self._saved is not None:
            # For example, a receiver of Django's signal has called `sys.exit`.
            LOG.error(
                "%s is done, but the code after its function has failed", job, exc_info=raised
            )
            return self._saved
        interruption = self._hold.interruption
        if interruption is not None and interruption.reason != "limit":
            # The clean-up may raise its own error, such as a rollback during an outage. That is not the job's fault.
            if isinstance(raised, Exception) and not isinstance(raised, LockLost):
                LOG.warning("%s was interrupted, so its error is not counted", job, exc_info=raised)
            return Outcome()
        # The rest needs no other thread, which could wait for a lock that the interruption has left taken.
        if self.give_up is not None and self._will_count():
            self._save(outcome := _failed(self.give_up.error, is_final=True))
            self.give_up.report()
            return outcome
        error = error_of_attempt(handler, raised, interruption)
        LOG.error("%s has raised an error at attempt %d", job, job.attempt, exc_info=error)
        return _failed(error, is_final=False)

    def _will_count(self) -> bool:
        # The signal of a stop can kill a subprocess before it reaches the parent. The wait for that signal
        # keeps this process busy, so a function without a subprocess does not wait.
        had_subprocess = _subprocess_usage() != self._subprocess_usage
        try:
            return bool(self._hold.ask(WillCount(waits=had_subprocess)))
        except LockLost:
            return False


def _failed(error: BaseException | None, *, is_final: bool) -> Outcome:
    stored = failure_of(error)
    assert stored is not None
    return Outcome(
        failure=Failure(stored["type"], stored["message"], traceback_of(error), is_final)
    )


def _subprocess_usage() -> object:
    """Return a value that changes whenever this process has waited for the end of a subprocess."""
    return resource.getrusage(resource.RUSAGE_CHILDREN)


def _take_stdin() -> socket.socket:
    """Return the socket to the parent, and give the jobs an empty input instead."""
    parent = socket.socket(fileno=os.dup(0))
    # The application may have called `socket.setdefaulttimeout`.
    parent.settimeout(None)
    empty = os.open(os.devnull, os.O_RDONLY)
    os.dup2(empty, 0)
    os.close(empty)
    return parent


def _prepare_dumps() -> None:
    """Make sure that the death of this process shows where the job was."""
    stacks = int(os.environ.pop(STACKS_VARIABLE))
    os.set_inheritable(stacks, False)
    # Unlike a handler in Python, this one also runs inside a call in C.
    faulthandler.register(DUMP_STACKS, stacks)
    # The application may have replaced or closed `sys.stderr`.
    with suppress(AttributeError, OSError, RuntimeError, ValueError):
        faulthandler.enable()
