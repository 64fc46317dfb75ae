"""Connect the end of a `with` block to its start.

Python passes nothing from `__enter__` to `__exit__`, but one object can be in several blocks at once. The current
task or thread does not identify the block that ends: asyncio closes an abandoned generator in a new task.
But `with`, `async with` and `ExitStack` all look up the exit method just before they enter, and keep it until the
end of the block. So each lookup returns a new object, to which the start of the block can add arguments.
"""

from __future__ import annotations

import sys
import threading
import weakref
from collections.abc import Callable
from functools import partial
from types import FrameType
from typing import Any, Generic, TypeAlias, TypeVar

T = TypeVar("T")


class _Exit(partial[T]):
    """The exit method of one block.

    Attributes:
        frame: the stack frame of the code that has looked it up; None once the block has started.
    """

    frame: FrameType | None


Block: TypeAlias = weakref.ref[_Exit[Any]]
"""A reference to a block that is dead when the block has ended."""

# The block whose exit method each thread has looked up last.
_LAST = threading.local()


class leaving(Generic[T]):  # noqa: N801 - a decorator
    """Decorator for `__exit__` and `__aexit__` that gives each block its own copy of the method."""

    def __init__(self, leave: Callable[..., T]):
        self._leave = leave

    def __get__(self, entered: object | None, kind: type | None = None) -> Callable[..., T]:
        leave = _Exit(self._leave) if entered is None else _Exit(self._leave, entered)
        leave.frame = sys._getframe(1)
        _LAST.block = weakref.ref(leave)
        return leave


def starting_block(entered: object) -> Block | None:
    """Return the block that starts; None if the program itself has called the enter method.

    Call this directly in `__enter__` or `__aenter__`, before any `await`.
    """
    block: Block | None = getattr(_LAST, "block", None)
    leave = None if block is None else block()
    if leave is None or leave.frame is not sys._getframe(1).f_back:
        return None
    leave.frame = None
    return block if not leave.args or leave.args[0] is entered else None


def set_exit_arguments(block: Block | None, **known: object) -> None:
    """Add arguments for the exit method of a block."""
    if block is not None and (leave := block()) is not None:
        leave.keywords.update(known)


def as_statement(block: Block | None) -> Block | None:
    """Return the block if it is a `with` statement, whose exit has to take effect even if it does not run.

    An exception may interrupt a thread before the first instruction of `__exit__`, where no `try` can catch it.
    So `Portal.run` releases the grant when the statement is gone. That would be wrong for an `ExitStack`:
    programs discard the result of `pop_all` to keep their grants.
    """
    leave = None if block is None else block()
    return block if leave is not None and leave.args else None
