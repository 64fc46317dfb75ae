"""Small planted bugs: single wrong lines in node, replication or client.

They change one or a few lines each, and are searched for with the mixed profile, which most tests
use.
"""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Any, Final

from coterie.client.leases import keepalives
from coterie.client.leases.lease import Lease
from coterie.node.leadership import Leadership
from coterie.node.proposer import Proposer
from coterie.storage.journal import Journal
from coterie.storage.snapshots import SnapshotReceiver, SnapshotStore
from jepsen.zoo.bug import Plant, Simulated, edited

AHEAD: Final = "cluster time is not ahead"
DUE: Final = "deadlines are processed"
TRUSTED: Final = "a lease ends before its session"


def _slip(
    name: str,
    what: str,
    owner: Any,
    function: str,
    change: tuple[str, str],
    *laws: str,
) -> Plant:
    layer = getattr(owner, "__module__", owner.__name__).split(".")[1]

    def plant() -> AbstractContextManager[Any]:
        return edited(owner, function, change)

    return Plant(name, what, layer, plant, Simulated(frozenset(laws), "mixed", budget=100))


PLANTS: Final = (
    _slip(
        "slip-deposed-clock",
        "a deposed leader keeps its state, and its clock counts when it is leader again",
        Leadership,
        "follow",
        ("self.term = LeaderTerm(self._settings)", "pass"),
        AHEAD,
    ),
    _slip(
        "slip-stopped-clock",
        "time in which the leader was paused counts for deadlines",
        Proposer,
        "begin_round",
        ("clock.exclude(stood_still)", "pass"),
        AHEAD,
    ),
    _slip(
        "slip-late",
        "deadlines are processed half a second late",
        Proposer,
        "_is_due",
        ("deadline_ms <= now_ms", "deadline_ms + 500 <= now_ms"),
        DUE,
    ),
    _slip(
        "slip-received-file",
        "a received snapshot is renamed before it is synced",
        SnapshotReceiver,
        "finish",
        ("file.sync()", "pass"),
        "a node can restart",
    ),
    _slip(
        "slip-removed-first",
        "the old snapshot is removed before the name of the new one is durable",
        SnapshotStore,
        "_install",
        (
            "self._disk.rename(temporary, name)",
            "self._latest = snapshot; self._remove_old(); self._disk.rename(temporary, name)",
        ),
        "durability",
        "a node can restart",
    ),
    _slip(
        "slip-segment",
        "a journal segment is removed although it contains the first entry to keep",
        Journal,
        "_remove_old_segments",
        ("segments[0][1] < self._first_kept", "segments[0][1] <= self._first_kept"),
        "a node can restart",
    ),
    _slip(
        "slip-received",
        "a lease counts from the arrival of the response",
        keepalives,
        "renew_session",
        ("sent_ms=response.last_sent_ms", "sent_ms=connection.clock()"),
        TRUSTED,
    ),
    _slip(
        "slip-revived",
        "a renewal that comes too late revives a lost lease",
        Lease,
        "renewed",
        ('self.state(now_ms) != "lost"', "True"),
        "a lost lease stays lost",
    ),
)
