"""The writes that confirm places in rooms with a gate; see `machine/primitives/rooms/gate.py`."""

from __future__ import annotations

from typing import Final

from coterie.api.rooms import ConfirmPlace
from coterie.errors import CoterieError
from coterie.machine.primitives.rooms.room import Room
from coterie.node.api import NodeApi

CONFIRMATIONS_MAX: Final = 256
"""Confirmations in progress. Any visitor can cause them."""


class Confirmations:
    """Confirms places in the background. If that fails, the next request of the visitor repeats it.

    Args:
        principal: the principal whose shares the writes use; by default that of the room.
    """

    def __init__(self, node: NodeApi, principal: str | None = None) -> None:
        self._node = node
        self._principal = principal
        self._in_progress: set[ConfirmPlace] = set()

    def confirm(self, room: Room, position: int) -> None:
        """Confirm a place, if the gate of its room awaits that."""
        if room.gate is None or not room.gate.awaits(room.rank(position)):
            return
        command, in_progress = ConfirmPlace(room.name, room.token, position), self._in_progress
        if command in in_progress or len(in_progress) >= CONFIRMATIONS_MAX:
            return
        in_progress.add(command)
        principal = room.principal if self._principal is None else self._principal
        try:
            self._node.submit(command, lambda _: in_progress.discard(command), principal=principal)
        except CoterieError:
            in_progress.discard(command)
