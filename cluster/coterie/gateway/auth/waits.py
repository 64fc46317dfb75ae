"""Ends the waits of clients that have lost their token or a right.

This only frees their positions in the queues. A grant can come before the next check, so each request also
checks its rights before it responds.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import Final, TypeAlias

from coterie.gateway.credentials.principals import Principal, Principals
from coterie.host.clock import monotonic
from coterie.node.api import NodeApi

Check: TypeAlias = Callable[[], Principal | None]
"""Returns the current principal of a wait; or ends the wait if its rights do not suffice."""

_IDLE_S: Final = 0.1
_STEP_S: Final = 0.001
_PAUSE_S: Final = 0.009


class WaitChecker:
    """Checks all waits after rights have changed or a token has expired.

    One pass covers all changes since the previous one. It runs in short steps with pauses, so it takes at
    most a tenth of the time, however many waits and changes there are.
    """

    def __init__(self, node: NodeApi, principals: Principals) -> None:
        self._node = node
        self._principals = principals
        self._waits: set[Check] = set()
        # The rest of the current pass, and the revision at its start.
        self._unchecked: list[Check] = []
        self._revision: object = None
        # Wall time at which the first token expires.
        self._expires_ms = math.inf
        self._is_running = False

    def add(self, check: Check, principal: Principal) -> None:
        """Add a wait whose rights were just checked."""
        self._waits.add(check)
        self._note_expiry(principal)
        if not self._is_running:
            self._is_running = True
            asyncio.get_running_loop().call_later(_IDLE_S, self._step)

    def discard(self, check: Check) -> None:
        """Remove a wait that has ended."""
        self._waits.discard(check)

    def _note_expiry(self, principal: Principal | None) -> None:
        if principal is not None and principal.expires_ms is not None:
            self._expires_ms = min(self._expires_ms, principal.expires_ms)

    def _step(self) -> None:
        if not self._waits:
            self._unchecked, self._revision, self._is_running = [], None, False
            return
        revision = self._principals.revision(self._node.machine.access)
        has_expired = self._node.wall_ms() >= self._expires_ms
        if not self._unchecked and (revision != self._revision or has_expired):
            self._unchecked = list(self._waits)
            self._revision, self._expires_ms = revision, math.inf
        until = monotonic() + _STEP_S
        try:
            while self._unchecked and monotonic() < until:
                if (check := self._unchecked.pop()) in self._waits:
                    self._note_expiry(check())
        finally:
            pause_s = _PAUSE_S if self._unchecked else _IDLE_S
            asyncio.get_running_loop().call_later(pause_s, self._step)
