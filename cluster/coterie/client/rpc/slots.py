"""The client's own Idempotency-Keys, `~NAME:NUMBER:TIMEOUT`. This module has no I/O.

NAME is a *slot*, which has one call in progress at a time, and NUMBER increases with each call. The cluster keeps
only the latest outcome of each slot, and refuses lower numbers. So a client needs as much of the cluster's memory
as it has concurrent calls, and does not push out the keys of users.

After TIMEOUT, the cluster may drop the outcome, and keep only the number. To save memory, it then uses one record
for all slots whose names differ only in their last two digits. That is why our names end in `.0`, `.1`, and so on.

The cluster remembers a slot for half an hour, so all clients of a process share their slots. Otherwise, a web handler
that opens a client for each request would fill the cluster's table. This also works for clients with different
tokens or clusters: each cluster then sees gaps in the numbers of a slot, which are allowed.
"""

from __future__ import annotations

import itertools
import math
import os
from typing import TypeVar

from msgspec.structs import replace

from coterie.api.limits import SLOT_MS
from coterie.client.rpc.requests import SLOT, Request

Q = TypeVar("Q", bound=Request)


class Slots:
    """The slots of one process. Each has at most one call in progress.

    All threads use it without a lock, because the garbage collector can call `free` inside `take`.
    So each step must be one atomic operation of a list, a dict or a counter.
    """

    def __init__(self) -> None:
        self._prefix = new_slot()
        self._free: list[str] = []
        self._taken: dict[str | None, str] = {}
        self._indexes = itertools.count()
        self._numbers = itertools.count(1)

    def take(self, request: Q, timeout_ms: int = SLOT_MS) -> Q:
        """Give a request the next key of a free slot. Return it unchanged unless its key is `SLOT`.

        Args:
            timeout_ms: how long the request may be repeated. The time that it may wait in a queue is added.
        """
        if request.key != SLOT:
            return request
        try:
            name = self._free.pop()
        except IndexError:
            name = f"{self._prefix}.{next(self._indexes)}"
        total_ms = min(max(timeout_ms, 1) + request.wait_ms + request.later_ms, SLOT_MS)
        key = f"{name}:{next(self._numbers)}:{math.ceil(total_ms / 1_000)}s"
        self._taken[key] = name
        return replace(request, key=key)

    def free(self, request: Request) -> None:
        """Free the slot of a request from `take`, which must not be sent again."""
        if (name := self._taken.pop(request.key, None)) is not None:
            self._free.append(name)


# A forked child needs its own slots: with its parent's keys, it would get the parent's outcomes, and lose its writes.
# The process id alone is not enough, because a process can get the id of an ancestor that has ended. The fork hook
# alone is not enough either, because servers such as uWSGI fork without running it.
_BY_PID: dict[int, Slots] = {}
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_BY_PID.clear)


def process_slots() -> Slots:
    """Return the slots of this process. Their random name is drawn at the first call."""
    pid = os.getpid()
    return _BY_PID.get(pid) or _BY_PID.setdefault(pid, Slots())


def new_slot() -> str:
    """Return the name of a new slot. It is also a valid key."""
    return SLOT + os.urandom(16).hex()
