"""When a child has to be killed, so that its work does not outlast one of its leases. This module has no I/O."""

from __future__ import annotations

from collections.abc import Iterator

from coterie.api.schema.durations import roughly
from coterie.client.leases.holds import Hold, lock_lost
from coterie.client.leases.lease import Lease
from coterie.client.rpc.clock import now_ms
from coterie.launcher.children.messages import Deadline


class HoldsInUse:
    """The holds under which the process may be working."""

    def __init__(self) -> None:
        self._leases: dict[Hold, Lease] = {}
        # Thousands of holds may share the lease of one session.
        self._holds: dict[Lease, dict[Hold, None]] = {}
        self._loss: Deadline | None = None

    def __contains__(self, hold: Hold) -> bool:
        return hold in self._leases

    def __iter__(self) -> Iterator[Hold]:
        return iter([*self._leases])

    def under(self, lease: Lease) -> list[Hold]:
        """Return the holds of a lease."""
        return [*self._holds.get(lease, ())]

    def add(self, hold: Hold) -> None:
        """Add a hold, or note its new lease: a revoked hold has one of its own."""
        self.discard(hold)
        self._leases[hold] = hold.lease
        self._holds.setdefault(hold.lease, {})[hold] = None

    def discard(self, hold: Hold) -> None:
        """Remove a hold, if it is there."""
        if (lease := self._leases.pop(hold, None)) is not None:
            del self._holds[lease][hold]
            if not self._holds[lease]:
                del self._holds[lease]

    def lose(self, hold: Hold) -> None:
        """Note that the process has to be stopped now. A revocation comes before the end of the lease."""
        soon_ms = min(kill_at_ms(hold), now_ms() + hold.lease.margin_ms // 2)
        first = self._loss or Deadline(soon_ms, hold.loss().detail, is_lost=True)
        self._loss = Deadline(min(soon_ms, first.kill_at_ms), first.detail, is_lost=True)

    def deadline(self) -> Deadline:
        """Return the message for the parent."""
        oldest = (next(iter(holds)) for holds in self._holds.values())
        if (first := min(oldest, key=kill_at_ms, default=None)) is None:
            return self._loss or Deadline()
        if (loss := self._loss) is not None:
            return Deadline(min(loss.kill_at_ms, kill_at_ms(first)), loss.detail, is_lost=True)
        return Deadline(kill_at_ms(first), _why_killed(first))


def kill_at_ms(hold: Hold) -> int:
    """Return when to kill the process unless the lease is renewed.

    It may wait for a thread or a subprocess, which no exception stops. The cluster can grant the lock again one margin
    after the lease is lost, so the kill has to come before that.
    """
    lease, clock = hold.lease, hold.renewer.clock
    # A client can have another clock than the guard.
    return lease.lost_at_ms + lease.margin_ms // 2 + (0 if clock is now_ms else now_ms() - clock())


def _why_killed(hold: Hold) -> str:
    if hold.state == "lost":
        return hold.loss().detail
    lease, grant = hold.lease, hold.grant
    why = (
        f"it was not renewed for {roughly(lease.ttl_ms - lease.margin_ms)}, because the job's process was blocked; unless "
        "the worker was paused, move calls that hold the GIL into another process, or use a longer ttl"
    )
    return lock_lost(hold.kind, hold.name, None if grant is None else grant.token, why).detail
