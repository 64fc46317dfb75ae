"""Handle SIGTERM and SIGINT while workers, runners and elections run.

Only the main thread can set signal handlers. Only default handlers are replaced, so servers that handle
signals themselves (gunicorn, Celery, uvicorn) continue to do so. A signal is meant for the whole program: it
drains all services, and if the program then starts another one, an exception ends it.
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from types import FrameType
from typing import Any

DEFAULTS: dict[int, Any] = {
    signal.SIGINT: signal.default_int_handler,
    signal.SIGTERM: signal.SIG_DFL,
}
# The first signal stops, and the second one ends the grace time. Further signals have their default effect,
# so that a program with a blocked event loop can be ended.
HANDLED_MOST = 2
# Shells report the end by a signal as this number plus that of the signal.
EXIT_BY_SIGNAL = 128

# The value is True for a listener in the main thread. Signals are handled while there is one.
_listeners: dict[Callable[[], object], bool] = {}
_replaced: dict[int, Any] = {}
_received: list[int] = []
# One for each `on_signals_then_exit` that waits for the effect of the signal.
_exits: list[asyncio.Future[None]] = []
_forking = threading.local()


@contextmanager
def on_signals(listener: Callable[[], object]) -> Iterator[None]:
    """Call `listener` on each SIGTERM and SIGINT, in the main thread.

    One signal reaches all listeners of the process, if at least one of them is in the main thread.
    """
    is_main = _is_main_thread()
    is_first = is_main and not _is_handling()
    if is_first:
        # In a notebook or at a prompt, Ctrl-C was meant for one statement only.
        if hasattr(sys, "ps1"):
            _received.clear()
        _end_if_signalled()
    _listeners[listener] = is_main
    try:
        if _received and _is_handling():
            listener()
        for number in DEFAULTS if is_first else ():
            if _is_default(before := signal.getsignal(number)):
                _replaced[number] = before
                signal.signal(number, _handle)
        yield
    finally:
        # After a fork, the child does not have it.
        _listeners.pop(listener, None)
        if is_main and not _is_handling():
            _restore()
            if _exits:
                _exit_loop()


@asynccontextmanager
async def on_signals_then_exit(listener: Callable[[], object]) -> AsyncIterator[None]:
    """Do the same as `on_signals`, and let the signal end the program when all listeners have left.

    The program may have other tasks, which have not seen the signal.
    """
    effect = asyncio.get_running_loop().create_future()
    with on_signals(listener):
        try:
            yield
        finally:
            if _received and _is_main_thread():
                _exits.append(effect)
    if effect in _exits or effect.cancelled():
        await effect


def remove_handlers() -> None:
    """Remove the program's own handlers, so that `on_signals` gets the signals. Call this in the main thread."""
    for number, default in DEFAULTS.items():
        if callable(signal.getsignal(number)):
            signal.signal(number, default)


def is_repeated() -> bool:
    """Return whether there was more than one signal."""
    return len(_received) > 1


def _is_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()


def _is_handling() -> bool:
    return any(_listeners.copy().values())


def _exit_loop() -> None:
    """Let the signal take its effect outside of any task, so that the `finally` blocks of the tasks run."""

    def on_main_done(main: asyncio.Task[Any]) -> None:
        if main.cancelled() or main.exception() is None:
            _end_if_signalled()

    if (main := _main_task_of(signal.getsignal(signal.SIGINT))) and main.cancel():
        # As `asyncio.run` does for Ctrl-C. An exception now would cancel the tasks of a `TaskGroup` twice.
        main.add_done_callback(on_main_done)
    else:
        _exits[0].get_loop().call_soon(_end_if_signalled)
    while _exits:
        _exits.pop().cancel()


def _end_if_signalled() -> None:
    """Raise `KeyboardInterrupt` or `SystemExit` if there was a signal."""
    if _received:
        number = _received[0]
        _received.clear()
        # Not the signal itself, which process 1 of a container would ignore.
        raise KeyboardInterrupt if number == signal.SIGINT else SystemExit(EXIT_BY_SIGNAL + number)


def _handle(number: int, frame: FrameType | None) -> None:
    _received.append(number)
    if not _is_handling():
        # A server has saved this handler, and has put it back after the last service had ended.
        _end_if_signalled()
    elif len(_received) > HANDLED_MOST:
        # Not the handler of `asyncio.run`, which needs the event loop.
        signal.signal(number, DEFAULTS[number])
        signal.raise_signal(number)
    else:
        for listener in _listeners.copy():
            listener()


def _restore() -> None:
    for number, before in _replaced.items():
        # Unless the program has set its own handler in the meantime.
        if signal.getsignal(number) is _handle:
            signal.signal(number, before)
    _replaced.clear()


def _is_default(handler: Any) -> bool:
    """Return whether this is Python's handler, or that of `asyncio.run` for Ctrl-C."""
    return handler in {*DEFAULTS.values(), _handle} or _main_task_of(handler) is not None


def _main_task_of(handler: Any) -> asyncio.Task[Any] | None:
    """Return the task that a handler cancels, if it is that of `asyncio.run` for Ctrl-C."""
    if getattr(getattr(handler, "func", None), "__module__", None) != "asyncio.runners":
        return None
    return next(
        (each for each in handler.keywords.values() if isinstance(each, asyncio.Task)), None
    )


if sys.platform != "win32":

    def _before_fork() -> None:
        # Python discards signals that a child gets before it has restored the handlers.
        _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, DEFAULTS)

    def _after_fork() -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, _forking.mask)

    def _in_child() -> None:
        """Restore the handlers: the child runs no services, and `multiprocessing` ends it with SIGTERM."""
        _restore()
        _listeners.clear()
        _received.clear()
        _exits.clear()
        _after_fork()

    os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_in_child)
