"""Threads that run beside the program even if gevent has replaced `threading`."""

from __future__ import annotations

import _thread
import sys
from collections.abc import Callable


def start_native_thread(function: Callable[[], object]) -> None:
    """Run a function in a new native thread, also under gevent.

    `Thread.start` shares a lock with the new thread, and an exception at the wrong moment would leave it
    locked. This function is a single step.
    """
    start = _thread.start_new_thread
    if is_gevent():
        start = sys.modules["gevent.monkey"].get_original("_thread", "start_new_thread")
        # If the first two hubs of a process are created at the same time, they deadlock.
        sys.modules["gevent"].get_hub()
    start(function, ())


def is_gevent() -> bool:
    """Return whether gevent has replaced `threading`."""
    gevent = sys.modules.get("gevent.monkey")
    return gevent is not None and gevent.is_module_patched("threading")


def end_native_thread() -> None:
    """Free the hub that gevent has created for the current thread. Call this last."""
    if is_gevent():
        sys.modules["gevent"].get_hub().destroy(destroy_loop=True)
