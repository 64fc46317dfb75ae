"""Raise the feature level of the cluster when all nodes read the new one; see `api/schema/levels.py`."""

from __future__ import annotations

import math
from collections.abc import Sequence

from coterie import errors
from coterie.api.schema.durations import roughly
from coterie.api.schema.levels import LevelNotSupported, RaiseLevel
from coterie.node.leadership import LeaderTerm
from coterie.node.peers import NodeStatus
from coterie.node.replica import Replica
from coterie.node.requests import Requests
from coterie.node.settings import NodeSettings
from coterie.peers.admission import Admission, Reason


class Upgrades:
    """Decides when to raise the level. Times are monotonic seconds."""

    def __init__(
        self, settings: NodeSettings, *, replica: Replica, requests: Requests, admission: Admission
    ) -> None:
        self._settings = settings
        self._replica = replica
        self._requests = requests
        self._admission = admission
        self._has_issued_first = False

    @property
    def is_possible(self) -> bool:
        """Whether this node reads a newer level than that of the cluster."""
        return self._replica.level < self._replica.newest_level

    def command(self, nodes: Sequence[NodeStatus]) -> RaiseLevel:
        """Return the command that finishes the upgrade; raises like `level_of_all`."""
        return RaiseLevel(level_of_all(nodes), self._settings.version)

    def step(self, term: LeaderTerm, nodes: Sequence[NodeStatus], now: float) -> None:
        """On the leader: raise the level of a new cluster at once, of others after a stated time."""
        if self._replica.level < (first := self._replica.first_level):
            # All founders read it, so this need not wait for their reports.
            if not self._has_issued_first:
                self._has_issued_first = True
                self._requests.issue(RaiseLevel(first, self._settings.version))
            return
        try:
            command = self.command(nodes)
        except errors.Refused:
            term.upgradable_since = math.inf
            return
        term.upgradable_since = min(term.upgradable_since, now)
        after = self._settings.finish_upgrade_after
        if after is not None and now >= term.upgradable_since + after:
            term.upgradable_since = math.inf
            self._requests.issue(command)

    def check_not_left_behind(self) -> None:
        """Raise LevelNotSupported if a peer refuses this node because its version is too old."""
        if self._admission.is_refused(Reason.LEVEL):
            # The log here may not have the entry that says so, and gets no more entries.
            newest = self._replica.newest_level
            since = "its upgrade was finished"
            raise LevelNotSupported(f"{newest + 1} or higher", since=since, newest=newest)


def level_of_all(nodes: Sequence[NodeStatus]) -> int:
    """Return the newest level that a node reads, if all nodes read it.

    Raises:
        Refused: a node does not read it, or has not reported recently.
    """
    newest = max(node.newest_level or 0 for node in nodes)
    reasons = []
    for node in nodes:
        if node.newest_level is None:
            silent_ms = node.last_heard_ms
            since = "" if silent_ms is None else f" for {roughly(silent_ms)}"
            reasons.append(f"{node.id} has not reported its version{since}; start it")
        elif node.newest_level < newest:
            reasons.append(
                f"{node.id} has version {node.version}, which reads levels up to "
                f"{node.newest_level}, not {newest}; upgrade it first"
            )
    if reasons:
        raise errors.Refused("; ".join(reasons), code="nodes_not_upgraded", status=409, reason={})
    return newest
