"""One call of a function of the program, in a task or thread of its own.

An interruption of its hold cancels a coroutine function. A thread cannot be cancelled. Instead,
`ensure_held()` and `token` of the function's argument raise `LockLost`. If the interruption cancels a
coroutine's wait for a thread, the call continues as that of a plain function until the thread has ended.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from contextvars import Context, copy_context
from functools import partial
from typing import Any, NamedTuple, TypeAlias, TypeVar
from weakref import ref

from coterie.client.leases.held import Held, hold_of
from coterie.client.leases.holds import Hold, Interruption, Reason
from coterie.client.leases.renewer import CALLER
from coterie.client.rpc.function_call import CALL
from coterie.client.rpc.running_attempt import wake
from coterie.client.workers.offloading import follow_threads
from coterie.client.workers.threads import Threads
from coterie.errors import LockLost

W = TypeVar("W")
Handler: TypeAlias = Callable[[W], object]
"""A function of the program that is called with a job, a task or a leadership."""
ErrorClasses: TypeAlias = tuple[type[BaseException], ...]


def checked(handler: Handler[W]) -> Handler[W]:
    """Return a handler.

    Raises:
        TypeError: it cannot be called with one argument, or it is a generator function, whose code would not run.
    """
    if not callable(handler):
        raise TypeError(
            f"invalid handler: {handler!r:.100}; expected one function, which can choose another by job.name"
        )
    try:
        # A decorator may supply further arguments.
        inspect.signature(handler, follow_wrapped=False).bind(None)
    except TypeError as error:
        raise TypeError(f"{handler!r} must take one argument, such as the job: {error}") from None
    except ValueError:
        pass  # Some built-in functions have no signature.
    if inspect.isgeneratorfunction(handler) or inspect.isasyncgenfunction(handler):
        raise TypeError(f"{handler!r} is a generator function, which would never run; remove yield")
    return handler


def check_result(handler: Handler[Any], result: object) -> None:
    """Raise `TypeError` if a handler has returned code that nothing will run."""
    if inspect.iscoroutine(result):
        result.close()
    elif not (inspect.isgenerator(result) or inspect.isasyncgen(result)):
        return
    raise TypeError(f"{handler!r} returned {result!r}, which has not run; run it in the function")


def error_of_attempt(
    handler: Handler[Any], raised: BaseException | None, interruption: Interruption | None
) -> Exception | None:
    """Return the error to report for an exception of a handler. The one that has interrupted it is not an error."""
    if interruption is not None and interruption.reason == "limit":
        late = TimeoutError(interruption.why)
        late.__cause__ = raised
        return late
    if raised is None or (interruption and isinstance(raised, asyncio.CancelledError | LockLost)):
        return None
    # A StopIteration cannot be raised in a task.
    if isinstance(raised, Exception) and not isinstance(raised, StopIteration):
        return raised
    event = f"raised {type(raised).__name__}: {raised}"
    if isinstance(raised, asyncio.CancelledError):
        event = "awaited something that was cancelled"
    wrapped = RuntimeError(f"{handler!r} {event}")
    wrapped.__cause__ = raised
    return wrapped


def error_context_of(hold: Hold) -> Context:
    """Return a context in which to log the error of a function. Sentry, for example, reads the job's user from it."""
    return copy_context() if hold.error_context is None else hold.error_context.copy()


class GiveUp(NamedTuple):
    """The wish of a handler that its job is given up if its error counts as a failure.

    Attributes:
        error: the error that the cluster stores.
        report: logs the error. It is called in the error's context, before the job is given up.
    """

    error: BaseException
    report: Callable[[], object]


def is_retried(error: BaseException, retry_on: ErrorClasses, hold: Hold) -> bool:
    """Return whether the option `retry_on` allows a retry. It does not apply to an interruption or a lost lock."""
    return hold.interruption is not None or is_lost_lock(error) or isinstance(error, retry_on)


def is_lost_lock(error: BaseException) -> bool:
    """Return whether a function has ended because it has lost a lock, a session or another grant.

    An outage or an operator has caused that, as with the death of a worker. So only `max_failures` gives the job up.
    """
    if isinstance(error, BaseExceptionGroup):
        return error.subgroup(LockLost) is not None
    return isinstance(error, LockLost)


def checked_error_classes(option: str, given: object) -> ErrorClasses:
    """Return the value of `retry_on` as a tuple, or raise `ValueError`. None allows all exceptions."""
    if given is None:
        return (BaseException,)
    classes = tuple(given) if isinstance(given, list | tuple | set | frozenset) else (given,)
    for each in classes:
        if not (isinstance(each, type) and issubclass(each, BaseException)):
            raise ValueError(
                f"invalid {option}: {each!r:.100}; expected classes of exceptions, such as (ConnectionError, TimeoutError)"
            )
    return classes


class FunctionCall:
    """A call of a handler, and the facts that decide its outcome.

    Attributes:
        held: the argument of the handler.
        hold: the hold of that argument.
        is_running: the handler has not ended.
        result: the value that it has returned.
        give_up: the handler may set it before it raises its error.
        is_logged: the log has a line about the end of its attempt.
    """

    is_running = True
    result: Any = None
    give_up: GiveUp | None = None
    is_logged = False
    _error: BaseException | None = None
    _ended_s: float | None = None
    # The work of the threads whose wait the interruption has cancelled.
    _offloaded: tuple[Future[Any], ...] = ()

    def __init__(self, handler: Handler[Any], held: Held):
        self._handler, self.held, self.hold = handler, held, hold_of(held)
        self._started_s = self.hold.renewer.loop.time()
        self._context = copy_context()
        self._context.run(CALL.set, ref(self))
        self._woken: asyncio.Future[None] = self.hold.renewer.loop.create_future()

    @property
    def reason(self) -> Reason | None:
        """The reason for its interruption."""
        return None if self.hold.interruption is None else self.hold.interruption.reason

    @property
    def has_completed(self) -> bool:
        """Whether the handler has returned, without a warning from `state` or `token` that its work may be incomplete."""
        return not self.is_running and self._error is None and not self.hold.has_warned

    @property
    def has_exited(self) -> bool:
        """Whether a coroutine has called `sys.exit` without an interruption, which ends the event loop."""
        return isinstance(self._error, SystemExit) and bool(self.hold.task) and not self.reason

    @property
    def failure(self) -> Exception | None:
        """The error of the attempt."""
        raised = None if self.is_running else self._error
        return error_of_attempt(self._handler, raised, self.hold.interruption)

    @property
    def duration_s(self) -> float:
        """How long the handler has run so far."""
        ended_s = self.hold.renewer.loop.time() if self._ended_s is None else self._ended_s
        return ended_s - self._started_s

    def stop_clock(self) -> None:
        """Count no further time in `duration_s`."""
        self._ended_s = self._started_s + self.duration_s

    def start(self, threads: Threads) -> None:
        """Start the handler with a copy of the current context variables, unless it is interrupted already."""
        self.hold.on_interrupt.append(self._on_interrupt)
        self.hold.renewer.listen(self, self.check_loss)
        try:
            self.held.ensure_held()
            if inspect.iscoroutinefunction(self._handler):
                self._start_task(self._handler(self.held))
            else:
                threads.start(partial(self._context.run, self._run_in_thread), self._on_thread_end)
        except Exception as error:  # noqa: BLE001 - such as a wrong signature; it is the outcome
            self._error = error
            self._end()

    async def wait(self) -> None:
        """Return when the handler has ended, or `stop_waiting` was called."""
        if self._woken.cancelled():
            self._woken = self._woken.get_loop().create_future()
        if self.is_running:
            await self._woken

    def stop_waiting(self) -> None:
        """End `wait`, although the handler may continue."""
        wake(self._woken)

    def interrupt(self, reason: Reason, why: str) -> None:
        """Interrupt the handler, unless it has ended."""
        has_ended = not self.is_running or (self.hold.task is not None and self.hold.task.done())
        # The cancellation of all tasks may have reached the handler first. Its own `sys.exit` is a failure.
        if not has_ended or (self._is_loop_ending and not isinstance(self._error, SystemExit)):
            self.hold.interrupt(reason, why)

    def check_loss(self, _: object = None) -> None:
        """Interrupt the handler if its grant is lost."""
        if self.hold.state == "lost":
            self.hold.interrupt("loss", str(self.hold.loss()))

    def save_result(self, result: object) -> None:
        """Do nothing. In a child process, this makes the job done even if the rest of the handler is killed."""

    def on_acquire(self, _: object) -> None:
        """Do nothing: the client of this session outlasts the function, and closes the session itself."""

    def on_block(self, _: Hold) -> None:
        """Do nothing: if the grant of a `with` block is lost, Python cannot stop the function's threads."""

    def on_cancelled_wait(self, work: Future[Any]) -> None:
        """End only after this work of a thread, unless the handler has abandoned it before its interruption."""
        if self.reason is not None or self._is_loop_ending:
            self._offloaded += (work,)

    @property
    def _is_loop_ending(self) -> bool:
        """Whether the program has just cancelled all tasks. Nothing else cancels the task in `wait`."""
        return self._woken.cancelled()

    def _on_interrupt(self) -> None:
        task, interruption = self.hold.task, self.hold.interruption
        assert interruption is not None
        if task is None or self._is_loop_ending:
            return
        if task is not asyncio.current_task():
            task.cancel(interruption.why)
        elif self.reason != "loss":
            # It may return before its next `await`. A loss that it has found itself raises `LockLost`.
            task.get_loop().call_soon(task.cancel, interruption.why)

    def _run_in_thread(self) -> None:
        # Tasks that the handler starts do not work for the thread that has called `run`.
        CALLER.set(None)
        try:
            self.result = self._handler(self.held)
        except BaseException as error:  # noqa: BLE001 - it is the outcome
            self._error = error

    def _on_thread_end(self) -> None:
        if inspect.isawaitable(self.result):
            # Such as the result of a lambda that calls a coroutine function.
            task, self.result = self._start_task(self.result), None
            if self.reason is not None:
                task.cancel()
        else:
            self._end()

    def _start_task(self, awaitable: Awaitable[Any]) -> asyncio.Task[Any]:
        coroutine = awaitable if inspect.iscoroutine(awaitable) else _awaited(awaitable)
        follow_threads(self.hold.renewer.loop)
        # Not with the loop's task factory: an eager task would run before it can be interrupted.
        task = self.hold.task = asyncio.Task(coroutine, context=self._context)
        task.add_done_callback(self._on_task_end)
        return task

    def _on_task_end(self, task: asyncio.Task[Any]) -> None:
        try:
            self.result = task.result()
        except BaseException as error:  # noqa: BLE001 - it is the outcome
            self._error = error
        self._end()

    def _end_soon(self, _: object) -> None:
        # The loop may have been closed while the thread was running.
        with suppress(RuntimeError):
            self.hold.renewer.loop.call_soon_threadsafe(self._end)

    def _end(self) -> None:
        for work in self._offloaded:
            if not work.done():
                # From now on, `token` raises, and `run` waits only as long as for a plain function.
                self.hold.task = None
                work.add_done_callback(self._end_soon)
                return
        try:
            check_result(self._handler, self.result)
        except TypeError as error:
            self._error = error
        if self._error is not None and self.hold.error_context is None:
            self.hold.error_context = self._context
        # The handler reads the clock, so it may have noticed a loss before the timer.
        self.check_loss()
        self.hold.renewer.unlisten(self)
        self.hold.on_interrupt.clear()
        self.stop_clock()
        self.is_running = False
        self.stop_waiting()


async def _awaited(awaitable: Awaitable[W]) -> W:
    return await awaitable
