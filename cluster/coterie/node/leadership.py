"""Notice changes of the leader, and keep the state that only a leader has."""

from __future__ import annotations

import logging
import math

from coterie.node.batcher import Batcher
from coterie.node.clock import LeaderClock
from coterie.node.pace import Pace
from coterie.node.settings import Counters, NodeSettings
from coterie.replication.engine import Engine
from coterie.shares import Turns

logger = logging.getLogger(__name__)


class LeaderTerm:
    """All state that a node has only as the leader of one term. Times are monotonic seconds.

    Each change of role, leader or term replaces the whole object, so nothing in it is ever reset.
    The queued requests are dropped with it; their nodes send them to the next leader.

    Attributes:
        clock: None until the leader has applied the entries of all earlier terms.
        sealed_at: when the leader created its last entry.
        due_time_requests: the requests of schedules for their next due time that `DueTimeProposer` has yet to compute.
        last_queued_revision: the revision of the newest request that it has queued. It looks only for newer ones.
        requeue_at: when it may queue all open requests again, such as those with a time zone that it did not know.
        upgradable_since: the time since which all nodes support the next feature level.
        slow_disk_s: how long the leader's disk has been much slower than that of a follower.
        preferred_at: for each voter with a higher priority, the time at which to transfer the leadership to it.
    """

    def __init__(self, settings: NodeSettings) -> None:
        self.batcher = Batcher(
            requests_max=settings.queue_requests_max,
            bytes_max=settings.queue_bytes_max,
            # An entry takes this from each of three queues. The rest is for the names of principals.
            entry_bytes_max=settings.engine.append_bytes_max // 4,
        )
        self.pace = Pace()
        self.clock: LeaderClock | None = None
        self.sealed_at = 0.0
        self.due_time_requests: Turns[int, None] = Turns()
        self.last_queued_revision = 0
        self.requeue_at = 0.0
        self.upgradable_since = math.inf
        self.slow_disk_s = 0.0
        self.preferred_at: dict[str, float] = {}

    def now_ms(self, now: float) -> int:
        """Return cluster time; 0 without a clock."""
        return self.clock.now_ms(now) if self.clock else 0


class Leadership:
    """Role, leader and term as this node saw them last. Times are monotonic seconds.

    Attributes:
        lost_at: when this node last lost its leader, or started.
        term: the state of the leader; empty on a follower. `follow` replaces it, so do not store a reference.
    """

    def __init__(
        self, settings: NodeSettings, *, engine: Engine, counters: Counters, now: float
    ) -> None:
        self.lost_at = now
        self.term = LeaderTerm(settings)
        self._settings = settings
        self._engine = engine
        self._counters = counters
        self._seen = engine.leadership
        self._found_at = now
        self._counted_term: int | None = None

    def follow(self, now: float, *, is_transferring: bool) -> bool:
        """Return whether role, leader or term have changed since the last call.

        Args:
            is_transferring: this node has handed over its leadership; only for the log.
        """
        engine = self._engine
        current = engine.leadership
        if current == self._seen:
            return False
        _, old_leader, old_term = self._seen
        self._seen = current
        self.term = LeaderTerm(self._settings)
        if (engine.leader, engine.term) != (old_leader, old_term):
            self._log(old_leader, old_term, now, is_transferring=is_transferring)
        # Count each term once: a follower can lose its leader for a moment, and then find the same one again.
        if engine.leader is not None and engine.term != self._counted_term:
            self._counted_term = engine.term
            self._counters.leader_changes += 1
        if engine.leader is None and old_leader is not None:
            self.lost_at = now
        return True

    def _log(
        self, old_leader: str | None, old_term: int, now: float, *, is_transferring: bool
    ) -> None:
        """Log that this node is no longer the leader, and that there is a new one."""
        engine = self._engine
        if old_leader == self._settings.node:
            if is_transferring:
                reason = "leadership transferred"
            elif engine.term > old_term:
                reason = "another node has a newer term"
            else:
                reason = "no response from a majority"
            led_ms = int((now - self._found_at) * 1000)
            fields = {"term": old_term, "reason": reason, "led_ms": led_ms}
            logger.info("no longer the leader", extra=fields)
        if engine.leader is not None:
            lost_ms = 0 if old_leader is not None else int((now - self.lost_at) * 1000)
            fields = {"leader": engine.leader, "term": engine.term, "without_leader_ms": lost_ms}
            logger.info("new leader", extra=fields)
            self._found_at = now
