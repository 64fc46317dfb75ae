"""Call a task with a time limit."""

from __future__ import annotations

import ctypes
import threading
from collections.abc import Callable
from concurrent.futures import Future, wait

from django.db import connections

from coterie.api.schema.durations import spell


class LimitedCall(threading.Thread):
    """A call in its own thread, which the caller can stop waiting for."""

    def __init__(self, function: Callable[[], object]) -> None:
        super().__init__(name="coterie task", daemon=True)
        self._function = function
        self._outcome: Future[object] = Future()
        # Keeps the thread alive during the interruption: a new thread could get its id.
        self._ending = threading.Lock()

    def result(self, limit_ms: int) -> object:
        """Call the function, and return its value or raise its error.

        Raises:
            TimeoutError: it took too long. The function gets `SystemExit` at its next line of Python, so
                that it rolls back its transaction and does not continue beside its retry.
        """
        self.start()
        wait([self._outcome], limit_ms / 1_000)
        with self._ending:
            if not self._outcome.done():
                ctypes.pythonapi.PyThreadState_SetAsyncExc(
                    ctypes.c_ulong(self.ident or 0), ctypes.py_object(SystemExit)
                )
                raise TimeoutError(f"not finished within its TIME_LIMIT of {spell(limit_ms)}")
        return self._outcome.result()

    def run(self) -> None:
        """Call the function, in the thread."""
        try:
            value = self._call()
            with self._ending:
                self._outcome.set_result(value)
        except BaseException as error:  # noqa: BLE001 - raised in the caller
            with self._ending:
                if not self._outcome.done():
                    self._outcome.set_exception(error)

    def _call(self) -> object:
        try:
            return self._function()
        finally:
            connections.close_all()
