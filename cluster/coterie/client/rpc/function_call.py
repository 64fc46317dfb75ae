"""Find the call of a function that a worker, runner or election has started (`workers/calls.py`)."""

from __future__ import annotations

from concurrent.futures import Future
from contextvars import ContextVar
from typing import Any, Protocol
from weakref import ref


class CurrentCall(Protocol):
    """The part of a call that code below its handler can use.

    Attributes:
        held: its job, task or lock.
        limit_at_ms: when it reaches its time limit, by `now_ms`; None without one.
    """

    held: Any
    limit_at_ms: int | None

    @property
    def has_returned(self) -> bool:
        """Whether its handler has ended, even if a blocked event loop has not noticed that."""

    def save_result(self, result: object) -> None:
        """Make sure that the job is done with this result, whatever happens to the rest of the handler."""

    def stop_clock(self) -> None:
        """Count no further time in the duration of the call."""

    def on_cancelled_wait(self, work: Future[Any]) -> None:
        """Note that a coroutine has stopped waiting for this work of a thread."""


# Weak, because the tasks of a function inherit this variable, and can outlast the function.
CALL: ContextVar[ref[CurrentCall]] = ContextVar("call")


def current_call() -> CurrentCall | None:
    """Return the call that has started the current task or thread, or None."""
    call = CALL.get(None)
    return None if call is None else call()
