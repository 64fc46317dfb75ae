"""Find the call of a function that a worker, runner or election has started (`workers/calls.py`)."""

from __future__ import annotations

from contextvars import ContextVar
from typing import Any
from weakref import ref

# The `FunctionCall`. Weak, because the tasks of a function inherit this variable, and can outlast the function.
CALL: ContextVar[ref[Any]] = ContextVar("call")


def current_call() -> Any:
    """Return the call that has started the current task or thread, or None."""
    call = CALL.get(None)
    return None if call is None else call()
