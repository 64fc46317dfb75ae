"""The common part of `AsyncWorker`, `AsyncRunner` and `AsyncElection`: they call functions until they are stopped.

Coroutine functions run in a task. Other functions run in a thread, which cannot be cancelled. Instead,
`ensure_held()` and `token` of the function's argument raise `LockLost`.
"""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable
from contextlib import asynccontextmanager, nullcontext, suppress
from contextvars import copy_context
from functools import partial
from queue import SimpleQueue
from typing import Any, TypeAlias, TypeVar

from coterie.api.schema.durations import Length, ms_of, spell
from coterie.client.leases.held import Held, hold_of
from coterie.client.leases.renewer import CALLER, other_cancellations
from coterie.client.rpc.connection import LOG, Connection
from coterie.client.rpc.retry import is_refusal
from coterie.client.rpc.running_attempt import wake
from coterie.client.workers.signals import on_signals, on_signals_if_main
from coterie.errors import CoterieError, LockLost

# Kubernetes kills a container 30 s after SIGTERM.
GRACE = "25s"
# How long a function in a thread may continue after `ensure_held()` has started to raise.
INTERRUPT_S = 2.0

R = TypeVar("R")
W = TypeVar("W")
Handler: TypeAlias = Callable[[W], object]
"""A function of the program that is called with a job, a task or a leadership."""

# The services whose `run` is in progress.
_RUNNING: list[Service] = []


def checked(handler: Handler[W]) -> Handler[W]:
    """Return a handler.

    Raises:
        TypeError: it is a generator function, so a call would not run its code.
    """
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


async def await_safely(awaitable: Awaitable[R]) -> R:
    """Await code of the program.

    Raises:
        RuntimeError: the code was cancelled although the current task was not, or it has raised a
            `BaseException` that handlers of errors would not catch.
    """
    task = asyncio.current_task()
    assert task is not None
    try:
        return await awaitable
    except asyncio.CancelledError as error:
        if task.cancelling():
            raise
        raise RuntimeError(f"{awaitable!r} awaited something that was cancelled") from error
    except (Exception, SystemExit, KeyboardInterrupt, GeneratorExit):
        raise
    except BaseException as error:
        raise RuntimeError(f"{type(error).__name__}: {error}") from error


class ThreadCall:
    """A call of a handler in a thread, with a copy of the current context variables.

    Attributes:
        outcome: gets the result or the error. It must not be cancelled, because the thread cannot be.
        ended: completes with it, and may be cancelled. This is faster than `asyncio.shield`.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, handler: Handler[W], argument: W):
        self.outcome: asyncio.Future[Any] = loop.create_future()
        self.ended: asyncio.Future[None] = loop.create_future()
        self._handler, self._argument, self._context = handler, argument, copy_context()
        self._result: object = None
        self._error: Exception | None = None

    def run(self) -> None:
        """Call the handler, in the thread."""
        # Tasks that the handler starts do not work for the thread that has called `run`.
        self._context.run(CALLER.set, None)
        try:
            self._result = self._context.run(self._handler, self._argument)
        except Exception as error:  # noqa: BLE001 - raised where it is awaited
            # A StopIteration cannot be raised in a task.
            is_stop = isinstance(error, StopIteration)
            self._error = _wrapped(self._handler, error) if is_stop else error
        except BaseException as error:  # noqa: BLE001 - would only end this thread
            self._error = _wrapped(self._handler, error)

    def complete(self) -> None:
        """Complete the futures, in the event loop."""
        if self._error is None:
            self.outcome.set_result(self._result)
        else:
            self.outcome.set_exception(self._error)
        wake(self.ended)


class Threads:
    """A pool of threads for the handlers of one event loop.

    The threads are daemons. With a ThreadPoolExecutor, the process could not exit while a handler hangs.
    """

    def __init__(self, name: str):
        self._name = name
        self._loop = asyncio.get_running_loop()
        self._calls: SimpleQueue[ThreadCall | None] = SimpleQueue()
        self._ended: deque[ThreadCall] = deque()
        self._is_loop_woken = False
        self._idle = 0

    def call(self, handler: Handler[W], argument: W) -> ThreadCall:
        """Start a call in a thread that is idle, or in a new one."""
        if self._idle:
            self._idle -= 1
        else:
            threading.Thread(target=self._serve, name=self._name, daemon=True).start()
        call = ThreadCall(self._loop, handler, argument)
        self._calls.put(call)
        return call

    def close(self) -> None:
        """End each thread when it is idle."""
        self._calls.put(None)

    def _serve(self) -> None:
        while (call := self._calls.get()) is not None:
            call.run()
            self._ended.append(call)
            del call
            # Waking the loop costs more than a short handler, so calls that end together wake it once.
            if not self._is_loop_woken:
                self._is_loop_woken = True
                # The loop may have been closed while the handler was running.
                with suppress(RuntimeError):
                    self._loop.call_soon_threadsafe(self._complete)
        # For the next thread.
        self._calls.put(None)

    def _complete(self) -> None:
        self._is_loop_woken = False
        while self._ended:
            self._ended.popleft().complete()
            self._idle += 1


def _wrapped(handler: Handler[Any], error: BaseException) -> RuntimeError:
    wrapped = RuntimeError(f"{handler!r} raised {type(error).__name__}: {error}")
    wrapped.__cause__ = error
    return wrapped


async def first_of(futures: Iterable[asyncio.Future[Any]], timeout_s: float | None = None) -> None:
    """Return when one of the futures is done, or after the timeout."""
    await asyncio.wait(futures, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)


async def run_until(end: Awaitable[object], coroutine: Coroutine[Any, Any, None]) -> None:
    """Await a coroutine, or cancel it when `end` completes."""
    ending = asyncio.ensure_future(end)
    task = asyncio.ensure_future(coroutine)
    try:
        await first_of({ending, task})
    finally:
        ending.cancel()
        if not task.done():
            task.cancel()
            await asyncio.wait({task})
    if not task.cancelled():
        task.result()


def _cancel_unless_stopping(task: asyncio.Task[Any], held: Held) -> None:
    """Cancel the task of a handler, unless its hold is lost or ended, or it already waits for its thread to stop."""
    hold = hold_of(held)
    if hold.state in {"held", "grace"} and hold.why_interrupted is None:
        task.cancel()


class Service:
    """Calls handlers until it is stopped.

    Args:
        connection: the connection of the client that stops it when it is closed.
        name: name in logs, and of the threads.
        max_run_time: time limit of a handler.
    """

    def __init__(self, connection: Connection, name: str, *, max_run_time: Length | None = None):
        self._connection = connection
        self._name = name
        self._max_run_ms = (
            None if max_run_time is None else ms_of(max_run_time, "max_run_time", least_ms=1)
        )
        self._outage = ""
        self._stopping = asyncio.Event()
        self._has_signal = False
        self._has_stopped = False
        self._ended = asyncio.Event()
        self._ended.set()
        # Tasks that call handlers, and handlers that continue in a thread although their task has ended.
        self._calls: set[asyncio.Task[Any]] = set()
        self._abandoned: dict[asyncio.Future[Any], str] = {}
        # Set when one of them has ended.
        self._slots_changed = asyncio.Event()
        # The arguments of the running handlers, until the service cancels them. `Task.cancelling` cannot
        # show this: before Python 3.13, a failed `TaskGroup` in a handler leaves it set.
        self._uncancelled: dict[asyncio.Task[Any], Held] = {}
        # Of the current run.
        self._loop: asyncio.AbstractEventLoop | None = None
        self._run_task: asyncio.Task[Any] | None = None
        self._threads: Threads
        self._grace_ms = 0
        # Cancelled when `run` does not wait for handlers in threads any more.
        self._thread_deadline: asyncio.Future[None]

    def stop(self, *, grace: Length | None = None) -> None:
        """Start nothing new; `run` returns when the functions in progress have ended.

        Call this in the event loop.

        Args:
            grace: after this time, cancel the functions in progress and release their work.

        Examples:
            >>> async def lead(leadership):
            ...     election.stop(grace="10s")
            >>> election = client.election("scheduler")
            >>> await election.run(lead)
        """
        self._stopping.set()
        if grace is not None and self._loop is not None:
            self._loop.call_later(ms_of(grace, "grace") / 1_000, self._end_grace)

    @property
    def _busy(self) -> set[asyncio.Future[Any]]:
        """Everything that counts towards the concurrency."""
        return {*self._calls, *self._abandoned}

    @property
    def _run_cancellations(self) -> int:
        """How often `run` was cancelled. If a program cancels all its tasks, a handler may notice that first."""
        return self._run_task.cancelling() if self._run_task else 0

    @asynccontextmanager
    async def _running(self, signals: bool | None, grace: Length) -> AsyncIterator[None]:
        """Prepare for calls of handlers, and end those in progress at the end of the block."""
        self._grace_ms = ms_of(grace, "grace")
        loop = self._loop = asyncio.get_running_loop()
        on_signal = partial(loop.call_soon_threadsafe, stop_on_signal, self, grace)
        listening = on_signals_if_main if signals is None else on_signals
        with nullcontext() if signals is False else listening(on_signal):
            # It would return at once, so a loop around it would spin.
            if self._has_stopped:
                raise RuntimeError(f"the {self._name} was stopped; create a new one")
            self._run_task = asyncio.current_task()
            self._threads = Threads(f"coterie {self._name}")
            self._thread_deadline = loop.create_future()
            self._ended.clear()
            _RUNNING.append(self)
            try:
                try:
                    yield
                finally:
                    await self._end_calls()
            finally:
                _RUNNING.remove(self)
                self._has_stopped = self._stopping.is_set()
                self._threads.close()
                self._ended.set()

    async def _close(self) -> None:
        """Stop with the grace time of `run`, and wait until it has released its work."""
        self.stop()
        try:
            with suppress(TimeoutError):
                await asyncio.wait_for(self._ended.wait(), self._grace_ms / 1_000)
        finally:
            await end_cancelled_run(self)

    def _start_call(self, coroutine: Coroutine[Any, Any, R]) -> asyncio.Task[R]:
        """Start a task that calls a handler."""
        task = asyncio.get_running_loop().create_task(coroutine)
        self._calls.add(task)
        task.add_done_callback(self._on_done)
        return task

    def _on_done(self, busy: asyncio.Future[Any]) -> None:
        self._calls.discard(busy)
        self._abandoned.pop(busy, None)
        self._slots_changed.set()

    async def _finish_calls(self) -> None:
        """Wait until all handlers have returned."""
        while self._calls:
            await asyncio.wait(self._calls)

    async def _end_calls(self) -> None:
        """Cancel the handlers in progress, and wait until they have ended.

        Only a second cancellation of `run` interrupts them again; the revocation of its session does not.
        """
        task = asyncio.current_task()
        assert task is not None
        cancellations = max(1, other_cancellations(task))
        self._cancel_calls()
        ended = asyncio.gather(*self._calls, return_exceptions=True)
        cancelled = None
        while not ended.done():
            try:
                await first_of({ended})
            except asyncio.CancelledError as error:
                cancelled = error
                if other_cancellations(task) > cancellations:
                    for call in self._calls:
                        call.cancel()
        if cancelled is not None:
            raise cancelled

    def _cancel_calls(self) -> None:
        for task in self._calls:
            held = self._uncancelled.pop(task, None)
            # A task that was cancelled before may be releasing its work.
            if not task.cancelling():
                task.cancel()
            elif held is not None:
                # It only looks cancelled, or other code has cancelled it; leave time for a clean-up.
                task.get_loop().call_later(INTERRUPT_S, _cancel_unless_stopping, task, held)

    def _end_grace(self) -> None:
        assert self._loop is not None
        self._cancel_calls()
        self._loop.call_later(INTERRUPT_S, self._thread_deadline.cancel)

    async def _unless_stopping(self, coroutine: Coroutine[Any, Any, None]) -> None:
        """Await a coroutine, or cancel it on `stop`."""
        await run_until(self._stopping.wait(), coroutine)

    def _log_outage(self, error: CoterieError) -> None:
        """Log that the cluster cannot be reached or refuses requests, once per outage."""
        outage = (
            "the cluster refused a request" if is_refusal(error) else "cannot reach the cluster"
        )
        if outage != self._outage:
            LOG.warning("%s: %s, retrying: %s", self._name, outage, error)
        self._outage = outage

    def _log_recovery(self) -> None:
        if self._outage:
            LOG.warning("%s: the cluster accepts requests again", self._name)
        self._outage = ""

    def _may_be_endless(self, held: Any) -> bool:
        """Return whether a handler may have no end of its own. A return after a cancellation is then not a success."""
        return False

    async def _call(self, handler: Handler[Any], held: Held) -> Any:
        """Call a handler, and return its result.

        Raises:
            TimeoutError: it took longer than `max_run_time`.
        """
        max_ms = self._max_run_ms
        task, run_cancellations = asyncio.current_task(), self._run_cancellations
        assert task is not None
        self._uncancelled[task] = held

        def is_stopped() -> bool:
            return task not in self._uncancelled or self._run_cancellations > run_cancellations

        timeout = asyncio.timeout(None if max_ms is None else max_ms / 1_000)
        try:
            async with timeout:
                try:
                    if inspect.iscoroutinefunction(handler):
                        result = await await_safely(handler(held))
                    else:
                        result = await self._call_in_thread(handler, held, timeout)
                        if inspect.isawaitable(result):
                            # Such as the result of a lambda that calls a coroutine function.
                            result = await await_safely(result)
                finally:
                    # The count that a failed `TaskGroup` leaves would make a loss or a timeout look like a stop.
                    if task.cancelling() and not is_stopped():
                        for _ in range(other_cancellations(task) - timeout.expired()):
                            task.uncancel()
                check_result(handler, result)
                if self._may_be_endless(held) and (timeout.expired() or is_stopped()):
                    raise asyncio.CancelledError
                return result
        except TimeoutError as error:
            if timeout.expired():
                raise TimeoutError(f"not finished after {spell(max_ms or 0)}") from error
            raise
        finally:
            self._uncancelled.pop(task, None)

    async def _call_in_thread(
        self, handler: Handler[Any], held: Held, limit: asyncio.Timeout
    ) -> Any:
        call = self._threads.call(handler, held)
        thread = call.outcome
        try:
            await call.ended
            return thread.result()
        except asyncio.CancelledError:
            hold, is_late = hold_of(held), limit.expired()
            hold.why_interrupted = (
                "it ran for too long" if is_late else f"the {self._name} was stopped"
            )
            stop_at: float | None = thread.get_loop().time()
            if held.is_exclusive and not is_late:
                # No other client can get it in the meantime, so the function keeps all its time.
                stop_at = limit.when()
                limit.reschedule(None)
            try:
                await self._wait_for_thread(thread, held, stop_at)
            finally:
                if not thread.done():
                    LOG.warning(
                        "%s: its function continues in a thread, which cannot be ended", held
                    )
                    self._abandoned[thread] = str(held)
                    thread.add_done_callback(self._on_done)
            if not thread.done() or isinstance(error := thread.exception(), LockLost):
                raise
            if error is None and hold.has_shown_interruption:
                raise
            # It has finished nevertheless.
            return thread.result()

    async def _wait_for_thread(
        self, thread: asyncio.Future[Any], held: Held, stop_at: float | None
    ) -> None:
        """Wait for an interrupted handler. Its grant is released next, so a revocation does not end the wait.

        Args:
            stop_at: a time of the event loop; the wait ends `INTERRUPT_S` after it. None: no limit.
        """
        task, loop = asyncio.current_task(), thread.get_loop()
        assert task is not None
        cancellations = other_cancellations(task)
        while True:
            wait_s = None if stop_at is None else stop_at + INTERRUPT_S - loop.time()
            try:
                await first_of({thread, self._thread_deadline}, wait_s)
                return
            except asyncio.CancelledError:
                if not held.is_exclusive or other_cancellations(task) > cancellations:
                    raise


def services_of(connection: Connection) -> list[Service]:
    """Return the running services of a client."""
    return [each for each in list(_RUNNING) if each._connection is connection]


async def stop_services(connection: Connection) -> None:
    """Stop the running services of a client, and wait until they have finished or released their work."""
    # After a fork, those of the parent process have another loop.
    loop = asyncio.get_running_loop()
    await asyncio.gather(*(each._close() for each in services_of(connection) if each._loop is loop))


# Also for the sync client, whose calling thread receives the signals.


def stop_on_signal(service: Service, grace: Length) -> None:
    """Stop with this grace time; at the next signal, without one."""
    LOG.info("%s: stopping after a signal, %d in progress", service._name, len(service._calls))
    service.stop(grace=0 if service._has_signal else grace)
    service._has_signal = True


async def end_cancelled_run(service: Service) -> None:
    """Wait until a cancelled `run` has released its work, but not for long."""
    if not service._ended.is_set():
        service._end_grace()
        with suppress(TimeoutError):
            async with asyncio.timeout(2 * INTERRUPT_S):
                await service._ended.wait()
