"""A plain model of tickets: permanent ones, labels, counts, priorities and drains.

It has no indexes, and decides from the whole queue each time. `ticket_model.py` covers issuers.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

from coterie.api.tickets import ClaimTicket


@dataclass
class Device:
    """A ticket. `last` is the number of its latest claim."""

    name: str
    labels: dict[str, str]
    is_drained: bool = False
    holder: str | None = None
    last: int = 0


class Waiting(NamedTuple):
    """A claim in the queue, which is in the order of these tuples."""

    priority: int
    seq: int
    claim: ClaimTicket


@dataclass
class LabModel:
    """One resource. `devices` are in order of their first issue."""

    devices: dict[str, Device] = field(default_factory=dict)
    queue: list[Waiting] = field(default_factory=list)
    claims: int = 0

    def matching(self, claim: ClaimTicket) -> list[Device]:
        """Return the devices that a claim could get, in order of their turns."""
        found = [
            device
            for device in self.devices.values()
            if not device.is_drained
            and claim.ticket in {None, device.name}
            and dict(claim.labels or ()).items() <= device.labels.items()
        ]
        return sorted(found, key=lambda device: device.last)

    def owner(self, device: Device) -> Waiting | None:
        """Return the first claim that accepts a device, among those for which there are enough."""
        for waiting in sorted(self.queue):
            matching = self.matching(waiting.claim)
            if device in matching and len(matching) >= (waiting.claim.count or 1):
                return waiting
        return None

    def serve(self) -> dict[int, list[str]]:
        """Grant free devices, and return their names by the number of the request."""
        granted: dict[int, list[str]] = {}
        while served := self._next():
            waiting, devices = served
            self.queue.remove(waiting)
            for device in devices:
                self.claims += 1
                device.holder, device.last = waiting.claim.session, self.claims
            granted[waiting.seq] = [device.name for device in devices]
        return granted

    def _next(self) -> tuple[Waiting, list[Device]] | None:
        free = [one for one in self.devices.values() if one.holder is None]
        free.sort(key=lambda device: device.last)
        for waiting in filter(None, map(self.owner, free)):
            own, count = (
                [one for one in free if self.owner(one) == waiting],
                waiting.claim.count or 1,
            )
            if len(own) >= count:
                return waiting, own[:count]
        return None
