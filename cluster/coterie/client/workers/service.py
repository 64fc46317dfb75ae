"""The common part of `Worker`, `Runner` and `Election`: they call functions until they are stopped.

Coroutine functions run in a task. Other functions run in a thread, which cannot be cancelled. Instead,
`ensure_held()` and `token` of the function's argument raise `LockLost`.
"""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable
from concurrent.futures import Future
from contextlib import asynccontextmanager, nullcontext, suppress
from functools import partial
from queue import SimpleQueue
from typing import Any, TypeAlias, TypeVar

from coterie.api.schema.durations import Length, ms_of, spell
from coterie.client.leases.held import Held, interrupt
from coterie.client.rpc.connection import LOG
from coterie.client.workers.signals import on_signals
from coterie.errors import CoterieError, LockLost

# Kubernetes kills a container 30 s after SIGTERM.
GRACE = "25s"
# How long a function in a thread may continue after `ensure_held()` has started to raise.
INTERRUPT_S = 2.0

R = TypeVar("R")
W = TypeVar("W")
Handler: TypeAlias = Callable[[W], object]
"""A function of the program that is called with a job, a task or a leadership."""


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


class Threads:
    """A pool of threads for handlers.

    The threads are daemons. With a ThreadPoolExecutor, the process could not exit while a handler hangs.
    """

    def __init__(self, name: str):
        self._name = name
        self._calls: SimpleQueue[tuple[Future[Any], Handler[Any], Any] | None] = SimpleQueue()
        self._idle = threading.Semaphore(0)

    def call(self, handler: Handler[W], argument: W) -> asyncio.Future[Any]:
        """Call a function in a thread."""
        outcome: Future[Any] = Future()
        if not self._idle.acquire(blocking=False):
            threading.Thread(target=self._serve, name=self._name, daemon=True).start()
        self._calls.put((outcome, handler, argument))
        return asyncio.wrap_future(outcome)

    def close(self) -> None:
        """End each thread when it is idle."""
        self._calls.put(None)

    def _serve(self) -> None:
        while (call := self._calls.get()) is not None:
            outcome, handler, argument = call
            try:
                outcome.set_result(handler(argument))
            except Exception as error:  # noqa: BLE001 - raised where it is awaited
                # A StopIteration cannot be raised in a task.
                outcome.set_exception(
                    _wrapped(handler, error) if isinstance(error, StopIteration) else error
                )
            except BaseException as error:  # noqa: BLE001 - would only end this thread
                outcome.set_exception(_wrapped(handler, error))
            del call, outcome, handler, argument
            self._idle.release()
        # For the next thread.
        self._calls.put(None)


def _wrapped(handler: Handler[Any], error: BaseException) -> RuntimeError:
    wrapped = RuntimeError(f"{handler!r} raised {type(error).__name__}: {error}")
    wrapped.__cause__ = error
    return wrapped


async def first_of(futures: Iterable[asyncio.Future[Any]], timeout_s: float | None = None) -> None:
    """Return when one of the futures is done, or after the timeout."""
    await asyncio.wait(futures, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)


class Service:
    """Calls handlers until it is stopped.

    Args:
        name: name in logs, and of the threads.
        max_run_time: time limit of a handler.
    """

    def __init__(self, name: str, *, max_run_time: Length | None = None):
        self._name = name
        self._max_run_ms = (
            None if max_run_time is None else ms_of(max_run_time, "max_run_time", least_ms=1)
        )
        self._is_unreachable = False
        self._stopping = asyncio.Event()
        self._has_signal = False
        self._ended = asyncio.Event()
        self._ended.set()
        # Tasks that call handlers, and handlers that continue in a thread although their task has ended.
        self._calls: set[asyncio.Task[Any]] = set()
        self._abandoned: set[asyncio.Future[Any]] = set()
        # Of the current run.
        self._loop: asyncio.AbstractEventLoop | None = None
        self._threads: Threads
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

    @asynccontextmanager
    async def _running(self, signals: bool, grace: Length) -> AsyncIterator[None]:
        """Prepare for calls of handlers, and end those in progress at the end of the block."""
        loop = self._loop = asyncio.get_running_loop()
        self._threads = Threads(f"coterie {self._name}")
        self._thread_deadline = loop.create_future()
        self._ended.clear()
        on_signal = partial(loop.call_soon_threadsafe, stop_on_signal, self, grace)
        try:
            with on_signals(on_signal) if signals else nullcontext():
                try:
                    yield
                finally:
                    await self._end_calls()
        finally:
            self._threads.close()
            self._ended.set()

    def _start_call(self, coroutine: Coroutine[Any, Any, R]) -> asyncio.Task[R]:
        """Start a task that calls a handler."""
        task = asyncio.get_running_loop().create_task(coroutine)
        self._calls.add(task)
        task.add_done_callback(self._calls.discard)
        return task

    async def _finish_calls(self) -> None:
        """Wait until all handlers have returned."""
        while self._calls:
            await asyncio.wait(self._calls)

    async def _end_calls(self) -> None:
        """Cancel the handlers in progress, and wait until they have ended."""
        self._cancel_calls()
        await asyncio.gather(*self._calls, return_exceptions=True)

    def _cancel_calls(self) -> None:
        for task in self._calls:
            # A task that was cancelled before may be releasing its work.
            if not task.cancelling():
                task.cancel()

    def _end_grace(self) -> None:
        assert self._loop is not None
        self._cancel_calls()
        self._loop.call_later(INTERRUPT_S, self._thread_deadline.cancel)

    async def _unless_stopping(self, coroutine: Coroutine[Any, Any, None]) -> None:
        """Await a coroutine, or cancel it on `stop`."""
        stopping = asyncio.ensure_future(self._stopping.wait())
        task = asyncio.ensure_future(coroutine)
        try:
            await first_of({stopping, task})
        finally:
            stopping.cancel()
            if not task.done():
                task.cancel()
                await asyncio.wait({task})
        if not task.cancelled():
            task.result()

    def _log_outage(self, error: CoterieError) -> None:
        """Log that the cluster cannot be reached, once per outage."""
        if not self._is_unreachable:
            LOG.warning("%s: cannot reach the cluster, retrying: %s", self._name, error)
        self._is_unreachable = True

    def _log_recovery(self) -> None:
        if self._is_unreachable:
            LOG.warning("%s: the cluster responds again", self._name)
        self._is_unreachable = False

    async def _call(self, handler: Handler[Any], held: Held) -> None:
        """Call a handler, and return when it has returned.

        Raises:
            TimeoutError: it took longer than `max_run_time`.
        """
        max_ms = self._max_run_ms
        timeout = asyncio.timeout(None if max_ms is None else max_ms / 1_000)
        try:
            async with timeout:
                if inspect.iscoroutinefunction(handler):
                    await await_safely(handler(held))
                    return
                result = await self._call_in_thread(handler, held, timeout)
                if inspect.isawaitable(result):
                    # Such as the result of a lambda that calls a coroutine function.
                    await await_safely(result)
        except TimeoutError as error:
            if timeout.expired():
                raise TimeoutError(f"not finished after {spell(max_ms or 0)}") from error
            raise

    async def _call_in_thread(
        self, handler: Handler[Any], held: Held, limit: asyncio.Timeout
    ) -> Any:
        thread = self._threads.call(handler, held)
        try:
            return await await_safely(asyncio.shield(thread))
        except asyncio.CancelledError:
            is_late = limit.expired()
            interrupt(held, "it ran for too long" if is_late else f"the {self._name} was stopped")
            # If no other client can get it in the meantime, wait until the function ends.
            may_wait = held.is_exclusive and not is_late
            try:
                await first_of({thread, self._thread_deadline}, None if may_wait else INTERRUPT_S)
            finally:
                if not thread.done():
                    LOG.warning(
                        "%s: its function continues in a thread, which cannot be ended", held
                    )
                    self._abandoned.add(thread)
                    thread.add_done_callback(self._abandoned.discard)
            if thread.done() and not isinstance(thread.exception(), LockLost):
                # It has finished nevertheless.
                return thread.result()
            raise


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
