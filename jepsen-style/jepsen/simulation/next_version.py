"""A version of Coterie with feature level 2, for tests.

Inside `next_version`, some existing features are declared as new in level 2. So this code is the later
version, and a node or machine with `newest=1` is the earlier one.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any
from unittest import mock

from coterie.api import limits
from coterie.api.schema import levels
from coterie.api.schema.base import SESSION_OBJECTS, QueueFull
from coterie.api.semaphores import DeleteSemaphore, ReleaseSemaphore
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.sessions import Session
from coterie.wire import commands


def _check_session_limit(core: Core, session: Session, more: int = 1) -> QueueFull | None:
    limit = core.at_level({1: limits.OWNED_PER_SESSION_MAX, 2: 2})
    if session.size + more * core.headroom > limit:
        return QueueFull(SESSION_OBJECTS, limit)
    return None


CHANGES: tuple[tuple[Any, str, Any], ...] = (
    (levels, "LEVEL", 2),
    # A command, a field of a command, and another value of a limit.
    (DeleteSemaphore, "since", 2),
    (ReleaseSemaphore, "newer", {"units": 2}),
    (Core, "check_session_limit", _check_session_limit),
)


@contextmanager
def next_version() -> Iterator[None]:
    """Make this process the later version. Objects made before remain those of the earlier one."""
    with ExitStack() as stack:
        for target, name, value in CHANGES:
            stack.enter_context(mock.patch.object(target, name, value))
        stack.callback(_clear_caches)
        _clear_caches()
        yield
    _clear_caches()


def _clear_caches() -> None:
    for value in (*vars(levels).values(), *vars(commands).values()):
        if hasattr(value, "cache_clear"):
            value.cache_clear()
