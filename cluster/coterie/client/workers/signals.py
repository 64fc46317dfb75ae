"""Handle SIGTERM and SIGINT while workers, runners and elections run.

Only the main thread can set signal handlers. Only default handlers are replaced, so servers that handle
signals themselves (gunicorn, Celery, uvicorn) continue to do so.
"""

from __future__ import annotations

import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any

NUMBERS = (signal.SIGINT, signal.SIGTERM)
# The first signal stops, and the second one ends the grace time. Further signals have their default effect,
# so that a program with a blocked event loop can be ended.
HANDLED_MOST = 2

_listeners: list[Callable[[], object]] = []
_replaced: dict[int, Any] = {}
_received: list[int] = []


@contextmanager
def on_signals(listener: Callable[[], object]) -> Iterator[None]:
    """Call `listener` on each SIGTERM and SIGINT, in the main thread.

    One signal reaches all listeners of the process. In other threads, this does nothing.
    """
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    if not _listeners:
        _received.clear()
        for number in NUMBERS:
            before = signal.getsignal(number)
            if _is_default(before):
                _replaced[number] = before
                signal.signal(number, _handle)
    _listeners.append(listener)
    try:
        yield
    finally:
        _listeners.remove(listener)
        if not _listeners:
            _restore()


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
