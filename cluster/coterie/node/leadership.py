"""Notice and log changes of the leader."""

from __future__ import annotations

import logging

from coterie.node.settings import Counters
from coterie.replication.engine import Engine

logger = logging.getLogger(__name__)


class Leadership:
    """Role, leader and term as this node saw them last. Times are monotonic seconds.

    Attributes:
        lost_at: when this node last lost its leader, or started.
    """

    def __init__(self, engine: Engine, *, node: str, counters: Counters, now: float) -> None:
        self.lost_at = now
        self._engine = engine
        self._node = node
        self._counters = counters
        self._seen = engine.leadership
        self._found_at = now

    def follow(self, now: float, *, is_transferring: bool) -> bool:
        """Return whether role, leader or term have changed since the last call.

        Args:
            is_transferring: this node has handed over its leadership; only for the log.
        """
        engine = self._engine
        current = engine.leadership
        if current == self._seen:
            return False
        (_, leader, term), self._seen = self._seen, current
        if (engine.leader, engine.term) != (leader, term):
            self._log(leader, term, now, is_transferring=is_transferring)
        if engine.leader != leader:
            self._counters.leader_changes += 1
        if engine.leader is None and leader is not None:
            self.lost_at = now
        return True

    def _log(self, leader: str | None, term: int, now: float, *, is_transferring: bool) -> None:
        """Log that this node is no longer the leader, and that there is a new one.

        Args:
            leader, term: before the change.
        """
        engine = self._engine
        if leader == self._node:
            if is_transferring:
                reason = "leadership transferred"
            elif engine.term > term:
                reason = "another node has a newer term"
            else:
                reason = "no response from a majority"
            led_ms = int((now - self._found_at) * 1000)
            fields = {"term": term, "reason": reason, "led_ms": led_ms}
            logger.info("no longer the leader", extra=fields)
        if engine.leader is not None:
            lost_ms = 0 if leader is not None else int((now - self.lost_at) * 1000)
            fields = {"leader": engine.leader, "term": engine.term, "without_leader_ms": lost_ms}
            logger.info("new leader", extra=fields)
            self._found_at = now
