"""Raise an exception in a thread at a chosen step.

This is deterministic: `sys.settrace` counts the steps, and no signal is sent.
"""

from __future__ import annotations

import dis
import gc
import sys
from collections.abc import Callable, Iterator
from types import FrameType
from typing import Any

# CPython checks for signals after these: the start of a Python function, the call of a C function, and the
# next iteration of a loop. It does not check when a Python function returns.
SIGNAL_CHECKS = frozenset({"call", "CALL", "CALL_FUNCTION_EX", "CALL_KW", "JUMP_BACKWARD"})


class SignalError(BaseException):
    """An exception of a signal handler."""


def interrupt_each_step(do: Callable[[], object], *, real: bool) -> Iterator[int]:
    """Call a function repeatedly, each time with an exception one step later.

    Args:
        do: the function.
        real: raise only where CPython runs signal handlers; otherwise before every instruction.

    Yields:
        the number of the step, after the exception was raised; ends when `do` has no such step.
    """
    step = 0
    while interrupt_step(do, step, real=real):
        yield step
        step += 1


def interrupt_step(do: Callable[[], object], step: int, *, real: bool) -> bool:
    """Call a function and raise an exception at one of its steps; return False if it has fewer steps."""
    left = step
    was_raised = False
    before = "return"

    def trace(frame: FrameType, event: str, argument: Any) -> Callable[..., Any] | None:
        nonlocal left, before, was_raised
        frame.f_trace_opcodes = True
        if event != "opcode":
            if event in {"call", "return"}:
                before = event
            return trace
        is_step = not real or before in SIGNAL_CHECKS
        before = dis.opname[frame.f_code.co_code[frame.f_lasti]]
        if is_step:
            if left == 0:
                was_raised = True
                raise SignalError(f"step {step}: {frame.f_code.co_qualname}, line {frame.f_lineno}")
            left -= 1
        return trace

    def run() -> Iterator[None]:
        tracing = sys.gettrace()
        # Python 3.12 traces instructions only if some frame has asked for them before `settrace`.
        sys._getframe().f_trace_opcodes = True
        # A finalizer of unrelated garbage would swallow the exception, and `do` would succeed.
        gc.disable()
        sys.settrace(trace)
        try:
            do()
        except SignalError:
            pass
        finally:
            sys.settrace(tracing)
            gc.enable()
        yield

    # An interrupt at the end of an `except` block leaves its exception current for all later tests,
    # except in a generator, which has its own exception state.
    list(run())
    assert sys.exception() is None
    # Also if it did not arrive here: Python ignores exceptions in finalizers.
    return was_raised
