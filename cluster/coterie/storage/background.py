"""Ways to run work that may take seconds, and that shares nothing with the rounds."""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, TypeAlias

Background: TypeAlias = Callable[[Callable[[], Any]], Future[Any]]


def inline(work: Callable[[], Any]) -> Future[Any]:
    """Run the work now; for small states."""
    future: Future[Any] = Future()
    _run(work, future)
    return future


def in_thread(work: Callable[[], Any]) -> Future[Any]:
    """Run the work in a thread. Unlike that of an executor, it does not delay the end of the process."""
    future: Future[Any] = Future()
    threading.Thread(target=_run, args=(work, future), name="background", daemon=True).start()
    return future


def _run(work: Callable[[], Any], future: Future[Any]) -> None:
    try:
        future.set_result(work())
    except Exception as error:  # noqa: BLE001  (`result` raises it)
        future.set_exception(error)
