"""Notice a task or thread that asks for a lock that it holds.

For the cluster, two holds of a session are strangers, so the second one would wait for the first.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping
from contextvars import ContextVar
from typing import Any

from coterie.client.leases.holds import Hold
from coterie.client.leases.renewer import caller
from coterie.errors import NotReentrant

# After a `break`, asyncio closes an async generator in a new task. Its blocks have this time to end.
CLOSE_CHECKS = 25
CLOSE_CHECK_S = 0.01

# An object that identifies the context, and a token that is valid in this context only.
_CONTEXT: ContextVar[tuple[object, Any]] = ContextVar("context", default=(None, None))


def identify_context() -> None:
    """Give the context of the current thread an identity, before it acquires something.

    A pool thread of a web framework serves many requests, each in a copy of a context. If one of them holds
    a lock, the next one is not the holder, and has to wait.
    """
    identity, token = _CONTEXT.get()
    try:
        _CONTEXT.reset(token)
    except (TypeError, ValueError, RuntimeError):
        # The context is new, or a copy.
        identity = object()
    _CONTEXT.set((identity, _CONTEXT.set((None, None))))


class OwnLocks:
    """The locks that each task or thread of a session holds."""

    def __init__(self) -> None:
        # The mode of each hold, by task or thread, context, and name of the lock.
        self._modes: dict[object, dict[Hold, str]] = {}
        self._keys: dict[Hold, list[object]] = {}

    def add(self, hold: Hold, modes: Mapping[str, str]) -> None:
        """Note that the caller holds these locks."""
        self._keys[hold] = keys = [_key(name) for name in modes]
        for key, mode in zip(keys, modes.values(), strict=True):
            self._modes.setdefault(key, {})[hold] = mode

    def discard(self, hold: Hold) -> None:
        """Forget the locks of a hold."""
        for key in self._keys.pop(hold, ()):
            del self._modes[key][hold]
            if not self._modes[key]:
                del self._modes[key]

    def reader(self, name: str) -> Hold | None:
        """Return a hold with which the caller reads this lock, and only this one."""
        for hold, mode in self._modes.get(_key(name), {}).items():
            if mode == "shared" and len(self._keys[hold]) == 1 and hold.why_lost is None:
                return hold
        return None

    async def refuse_wait(self, names: Iterable[str]) -> None:
        """Raise `NotReentrant` if the caller holds one of these locks."""
        for name in names:
            checks = 0
            while holds := self._modes.get(_key(name)):
                if checks == CLOSE_CHECKS or any(each.scope is None for each in holds):
                    raise NotReentrant(
                        f"this {'task' if asyncio.isfuture(caller()) else 'thread'} already holds the "
                        f'lock "{name}"; it is not reentrant, so release it first, also if it was lost'
                    )
                checks += 1
                await asyncio.sleep(CLOSE_CHECK_S)


def _key(name: str) -> object:
    return caller(), _CONTEXT.get()[0], name
