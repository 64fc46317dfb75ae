"""Small planted bugs: single wrong lines in node, replication or client.

They change one line each. Most are searched for with the profile `mixed`.
"""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Any, Final

from coterie.client.leases import keepalives, renewer
from coterie.client.leases.lease import Lease
from coterie.client.rpc.window import Window
from coterie.node import recovery
from coterie.node.leadership import Leadership
from coterie.node.pending import Pending
from coterie.node.proposer import Proposer
from coterie.replication.engine import Engine
from coterie.storage.journal import Journal
from coterie.storage.snapshots import SnapshotReceiver, SnapshotStore
from jepsen.zoo.bug import Plant, Simulated, edited

AHEAD: Final = "cluster time is not ahead"
DUE: Final = "deadlines are processed"
REST: Final = "nothing is left at rest"
TRUSTED: Final = "a lease ends before its session"


def _slip(
    name: str,
    what: str,
    owner: Any,
    function: str,
    change: tuple[str, str],
    *laws: str,
    **search: Any,
) -> Plant:
    layer = getattr(owner, "__module__", owner.__name__).split(".")[1]

    def plant() -> AbstractContextManager[Any]:
        return edited(owner, function, change)

    settings: dict[str, Any] = {"profile": "mixed", "budget": 100, **search}
    return Plant(name, what, layer, plant, Simulated(frozenset(laws), **settings))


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
    _slip(
        "slip-queue",
        "an entry goes through the library's queue, in which a pause leaves it",
        Engine,
        "_checkCommandsToApply",
        (
            "self._append(REGULAR + payload)",
            "self._applyCommand(REGULAR + payload, None); super()._checkCommandsToApply()",
        ),
        AHEAD,
        DUE,
        profile="one-node",
        seconds=6.0,
        settings={"faults": {"pause_in_round": 1}, "gap_us": (50_000, 200_000)},
    ),
    _slip(
        "slip-learners",
        "the responses of learners confirm a read",
        Engine,
        "tick",
        (
            "take_ready(self.applied_index, self._voters)",
            "take_ready(self.applied_index, self._learners or self._voters)",
        ),
        "no stale reads",
        profile="partitions",
        nodes=3,
        settings={"faults": {"cut_with_learners": 1}, "spares": 1, "has_learner": True},
    ),
    _slip(
        "slip-recover",
        "`recover` takes the folder with the oldest log",
        recovery,
        "back_up_newest",
        ("max(ends", "min(ends"),
        "backups are complete",
        faults={"recover": 20},
    ),
    _slip(
        "slip-parked",
        "a parked request is still counted after its end",
        Pending,
        "remove",
        ("self._parked -= 1", "pass"),
        REST,
    ),
    _slip(
        "slip-window",
        "a client does not get back the places of its calls",
        Window,
        "leave",
        ("self._free += place.count", "pass"),
        REST,
        profile="one-node",
        workload="handles",
        seconds=1.0,
    ),
    _slip(
        "slip-asleep",
        "a lease is checked only at its deadline, by a timer that stands still while the machine sleeps",
        renewer.LeaseRenewer,
        "check",
        ("min(CHECK_INTERVAL_MS, max(1, check_at_ms - now_ms))", "max(1, check_at_ms - now_ms)"),
        "a holder stops in time",
        profile="one-node",
        workload="handles",
    ),
)
