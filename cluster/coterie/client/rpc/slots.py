"""The client's own Idempotency-Keys, `~NAME:NUMBER:TIMEOUT`. This module has no I/O.

The cluster keeps one outcome for each slot, and refuses lower numbers. So a client needs memory for its
concurrent calls only, and does not push out the keys of users. After the timeout, the cluster needs only the
number, and stores those of slots together whose names differ in their last two digits.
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
    """The slots of one client in one process. Each has at most one call in progress."""

    def __init__(self) -> None:
        self._prefix = new_slot()
        self._free: list[str] = []
        self._taken: dict[str | None, str] = {}
        self._numbers = itertools.count(1)

    def take(self, request: Q, timeout_ms: int = SLOT_MS) -> Q:
        """Return the request with the next key of a free slot, if it asks for one.

        Args:
            timeout_ms: how long it may be repeated, without its wait.
        """
        if request.key != SLOT:
            return request
        name = self._free.pop() if self._free else f"{self._prefix}.{len(self._taken)}"
        total_ms = min(max(timeout_ms, 1) + request.wait_ms + request.later_ms, SLOT_MS)
        key = f"{name}:{next(self._numbers)}:{math.ceil(total_ms / 1_000)}s"
        self._taken[key] = name
        return replace(request, key=key)

    def free(self, request: Request) -> None:
        """Free the slot of a request from `take`, which must not be sent again."""
        if (name := self._taken.pop(request.key, None)) is not None:
            self._free.append(name)


def new_slot() -> str:
    """Return the name of a new slot. It is also a valid key."""
    return SLOT + os.urandom(16).hex()
