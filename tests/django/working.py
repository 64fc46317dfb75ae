"""Run a worker of the backend in a thread."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from tests.polling import DEADLINE_S


@contextmanager
def working(backend: Any) -> Iterator[Any]:
    worker = backend.worker(["default"])
    thread = threading.Thread(target=worker.run)
    thread.start()
    try:
        yield worker
    finally:
        worker.stop()
        thread.join()


def finished(backend: Any, result: Any) -> Any:
    """Run a task, and return its refreshed result."""
    with working(backend):
        backend.get_result(result.id, wait="1m")
    result.refresh()
    return result


def until(condition: Callable[[], object]) -> None:
    """Wait until a condition is true."""
    deadline_s = time.monotonic() + DEADLINE_S
    while not condition():
        assert time.monotonic() < deadline_s, "the condition has not become true"
        time.sleep(0.01)
