"""Handle SIGTERM and SIGINT while workers, runners and elections run.

Only the main thread can set signal handlers. Only default handlers are replaced, so servers that handle
signals themselves (gunicorn, Celery, uvicorn) continue to do so. A signal is meant for the whole program: if
the program continues after its services have stopped, an exception ends it.
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import threading
import traceback
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from types import FrameType
from typing import Any

NUMBERS = (signal.SIGINT, signal.SIGTERM)
# The first signal stops, and the second one ends the grace time. Further signals have their default effect,
# so that a program with a blocked event loop can be ended.
HANDLED_MOST = 2

_listeners: list[Callable[[], object]] = []
_replaced: dict[int, Any] = {}
_received: list[int] = []
# Tasks that have run a service.
_tasks: weakref.WeakSet[asyncio.Future[Any]] = weakref.WeakSet()
_forking = threading.local()

# The functions that run a main task, and their variables with it. asyncio has no API for this.
_MAIN_TASKS = {
    asyncio.Runner.run.__code__: "task",
    asyncio.BaseEventLoop.run_until_complete.__code__: "future",
}


@contextmanager
def on_signals(listener: Callable[[], object]) -> Iterator[None]:
    """Call `listener` on each SIGTERM and SIGINT, in the main thread.

    One signal reaches all listeners of the process. In other threads, this does nothing.
    """
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    if not _listeners:
        _end_if_signalled()
        for number in NUMBERS:
            before = signal.getsignal(number)
            if _is_default(before):
                _replaced[number] = before
                signal.signal(number, _handle)
    _listeners.append(listener)
    try:
        yield
    finally:
        # After a fork, the child does not have it.
        with suppress(ValueError):
            _listeners.remove(listener)
        if not _listeners:
            _restore()


@contextmanager
def on_signals_if_main(listener: Callable[[], object]) -> Iterator[None]:
    """Do the same as `on_signals` if the main task awaits the current one, and otherwise nothing."""
    task = asyncio.current_task()
    if task is None or task not in _main_tasks():
        yield
        return
    _tasks.add(task)
    with on_signals(listener):
        yield
    # Such as a server in the same `gather`, which has not seen the signal.
    if not _listeners and _main_tasks().difference(_tasks):
        # Outside of any task, so that `asyncio.run` cancels the main task.
        task.get_loop().call_soon(_end_if_signalled)


def _main_tasks() -> set[asyncio.Future[Any]]:
    """Return the main task, or the tasks that it awaits, directly or with `gather`."""
    for frame, _ in traceback.walk_stack(None):
        if name := _MAIN_TASKS.get(frame.f_code):
            return _innermost(frame.f_locals.get(name))
    return set()


def _innermost(future: Any) -> set[asyncio.Future[Any]]:
    if future is None or future.done():
        return set()
    awaited = getattr(future, "_children", None) or [getattr(future, "_fut_waiter", None)]
    found = {task for each in awaited for task in _innermost(each)}
    return found or ({future} if isinstance(future, asyncio.Task) else set())


def _end_if_signalled() -> None:
    """Raise `KeyboardInterrupt` or `SystemExit` if a signal has stopped services."""
    if _received:
        number = _received[0]
        _received.clear()
        # Not the signal itself, which process 1 of a container would ignore.
        raise KeyboardInterrupt if number == signal.SIGINT else SystemExit(0)


def _handle(number: int, frame: FrameType | None) -> None:
    _received.append(number)
    if len(_received) > HANDLED_MOST:
        _restore()
        signal.raise_signal(number)
        return
    for listener in _listeners:
        listener()


def _restore() -> None:
    for number, before in _replaced.items():
        # Unless the program has set its own handler in the meantime.
        if signal.getsignal(number) is _handle:
            signal.signal(number, before)
    _replaced.clear()


def _is_default(handler: Any) -> bool:
    """Return whether this is Python's handler, or that of `asyncio.run` for Ctrl-C."""
    if handler in {signal.SIG_DFL, signal.default_int_handler}:
        return True
    return getattr(getattr(handler, "func", None), "__module__", None) == "asyncio.runners"


if sys.platform != "win32":

    def _before_fork() -> None:
        # Python discards signals that a child gets before it has restored the handlers.
        _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, NUMBERS)

    def _after_fork() -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, _forking.mask)

    def _in_child() -> None:
        """Restore the handlers: the child runs no services, and `multiprocessing` ends it with SIGTERM."""
        _restore()
        _listeners.clear()
        _received.clear()
        _after_fork()

    os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_in_child)
