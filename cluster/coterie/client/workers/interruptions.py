"""Interrupt a function that does not check its job: one of an `App`, or a task of Django."""

from __future__ import annotations

import ctypes
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial

from coterie.client.leases.holds import Hold


def exit_on_interrupt(hold: Hold) -> AbstractContextManager[None]:
    """Return a block in which an interruption raises `SystemExit` in this thread, at its next line of Python."""
    return on_interrupt(hold, partial(_raise_exit_in, threading.get_ident()))


@contextmanager
def on_interrupt(hold: Hold, interrupt: Callable[[], object]) -> Iterator[None]:
    """Call `interrupt` if the hold is interrupted during the block; raise `LockLost` if it was before."""
    # Keeps the thread in the block during the interruption, which must not reach the code after it.
    leaving = threading.Lock()
    is_inside = True

    def interrupt_if_inside() -> None:
        with leaving:
            if is_inside:
                interrupt()

    try:
        hold.on_interrupt.append(interrupt_if_inside)
        hold.current()
        yield
    finally:
        with leaving:
            is_inside = False


def _raise_exit_in(thread: int) -> None:
    ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread), ctypes.py_object(SystemExit))
