"""Planted bugs in the node: its clock, request numbers, reads, status and events.

They are patches of `coterie.node`, and of the event streams in `coterie.gateway`.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager
from typing import Any, Final

from coterie import errors
from coterie.gateway import web
from coterie.gateway.events import matching, watchers
from coterie.machine.kernel.events import Event
from coterie.machine.machine import Machine
from coterie.node import recovery, requests
from coterie.node.capacity import Capacity
from coterie.node.clock import LeaderClock, WallClock
from coterie.node.health import Health
from coterie.node.node import Node
from coterie.node.peers import ClusterStatus
from coterie.node.pending import RequestAnswered
from coterie.node.proposer import Proposer
from coterie.node.reads import Reads
from coterie.storage.identity import Identity
from jepsen.zoo.bug import Plant, Real, Simulated, edited, replaced

Off = AbstractContextManager[Any]


def _no_timers() -> Off:
    """An idle leader proposes nothing."""
    return replaced(Machine, next_deadline_ms=lambda self: None)


def _boot_not_counted() -> Off:
    """Every start of a node uses the same request numbers."""
    return replaced(Identity, boot=property(lambda self: 1))


def _own_clock() -> Off:
    """A new leader starts cluster time from its own clock."""
    return edited(
        Proposer, "lead", ("now, machine.now_ms)", "now, max(machine.now_ms, int(now * 1000)))")
    )


def _no_time_entries() -> Off:
    """An idle leader writes no entries with only the time."""
    begin_round = Proposer.begin_round

    def forgetful(self: Proposer, now: float) -> None:
        self._leadership.term.sealed_at = now
        begin_round(self, now)

    return replaced(Proposer, begin_round=forgetful)


def _clock_from_nothing() -> Off:
    """A new leader starts its clock at zero, so cluster time stands still until it catches up."""
    return edited(Proposer, "lead", ("now, machine.now_ms)", "now, 0)"))


def _clock_runs_ahead() -> Off:
    """The leader's clock runs 1.5 times as fast as real time."""
    read = LeaderClock.now_ms

    def hasty(self: LeaderClock, now: float) -> int:
        return read(self, now + (now - self._base_at) / 2)

    return replaced(LeaderClock, now_ms=hasty)


def _own_wall_clock_in_doubt() -> Off:
    """While a voter is absent, the leader's own wall clock decides."""
    choice = "clocks[-majority:majority] if len(clocks) >= majority else []"
    return edited(
        WallClock,
        "_possible",
        (choice, f"({choice}) if self._other_voters <= self._seen.keys() else [ours]"),
    )


def _absent_limit_forgotten() -> Off:
    """Only the voters that have reported recently limit the quota."""
    return edited(
        Capacity, "_choose_quota", ("for node in voters}", "for node in voters if node in present}")
    )


def _always_ready() -> Off:
    """A node always reports that it is ready."""
    return replaced(Health, _why_not_ready=lambda self, *_: None)


def _once_leader() -> Off:
    """A former leader reports that it is the leader until it learns of a new one."""
    original = Node.status
    led: dict[str, ClusterStatus] = {}

    def boast(self: Node) -> ClusterStatus:
        status = original(self)
        if status.leader is not None:
            led.pop(status.node, None)
        if status.role == "leader":
            led[status.node] = status
        return led.get(status.node, status)

    return replaced(Node, status=boast)


def _late_is_never() -> Off:
    """A request without a response in time is reported as certainly not executed."""
    return replaced(
        requests,
        _timeout=lambda *_: errors.Timeout("no response in time", definite=True),
        no_leader=lambda definite: errors.NoLeader("no leader", definite=True),
    )


def _local_reads() -> Off:
    """Followers serve reads from their local state."""

    def at_once(self: Node, on_ready: Any, *, timeout_ms: int = 10_000) -> None:
        on_ready(RequestAnswered(None, self.engine.applied_index))

    return replaced(Node, read=at_once)


def _reads_not_applied() -> Off:
    """A confirmed read does not wait until its log position is applied."""
    serve = Reads.serve

    def hasty(self: Reads) -> None:
        for read in self._confirmed:
            read.index = min(read.index or 0, self._engine.applied_index)
        serve(self)

    return replaced(Reads, serve=hasty)


def _resume_skips() -> Off:
    """A resumed event stream lacks the first entry after its position."""
    init = watchers.Watcher.__init__

    def hasty(
        self: watchers.Watcher, hub: watchers.Hub, wanted: Any, cursor: int, owner: str
    ) -> None:
        later = [index for index, _ in hub.history.after(cursor)]
        init(self, hub, wanted, later[0] if later else cursor, owner)

    return replaced(watchers.Watcher, __init__=hasty)


def _event_lost() -> Off:
    """If an entry has several events, the last one is not sent."""
    entry = watchers.Hub.entry

    def most(self: watchers.Hub, index: int, events: Sequence[Event]) -> matching.EntryEvents:
        return entry(self, index, events[:-1] if len(events) > 1 else events)

    return replaced(watchers.Hub, entry=most)


def _event_twice() -> Off:
    """The events of every seventh entry are sent twice."""
    shown = matching.EntryEvents.shown

    def twice(self: matching.EntryEvents, wanted: matching.Filter) -> list[int]:
        return [*shown(self, wanted)] * (2 if self.index % 7 == 0 else 1)

    return replaced(matching.EntryEvents, shown=twice)


def _backup_at_once() -> Off:
    """A node writes a backup of its local state, although it may lack the latest writes."""
    wait = "await wait_for_reply(self._when_current, self.context.loop)"
    return edited(web.BackupExchange, "_back_up", (wait, "pass"))


def _position_not_raised() -> Off:
    """A restored cluster continues at the position of the backup."""
    return replaced(recovery, raised_index=lambda last, now_ms: last + 1)


_STREAMS = frozenset({"K10 streams"})
_STATUS = frozenset({"K15 status"})

PLANTS: Final = (
    Plant(
        "plant-timers",
        "an idle leader writes no entries for deadlines",
        "node",
        _no_timers,
        Simulated(frozenset({"sessions end in time", "no queue stands still"})),
    ),
    Plant(
        "plant-boot",
        "a node reuses its request numbers after a restart",
        "node",
        _boot_not_counted,
        Simulated(frozenset({"a refusal has no effect", "works again after healing"})),
    ),
    Plant(
        "plant-clock",
        "leases expire by the leader's own clock",
        "node",
        _own_clock,
        Simulated(frozenset({"cluster time is not ahead"})),
    ),
    Plant(
        "plant-idle-clock",
        "an idle leader writes no time entries",
        "node",
        _no_time_entries,
        Simulated(frozenset({"deadlines are processed"}), "idle"),
    ),
    Plant(
        "plant-clock-start",
        "a new leader starts cluster time at zero",
        "node",
        _clock_from_nothing,
        Simulated(frozenset({"cluster time goes on", "sessions end in time"})),
    ),
    Plant(
        "plant-fast-clock",
        "cluster time runs 1.5 times as fast as real time",
        "node",
        _clock_runs_ahead,
        Simulated(frozenset({"cluster time is not ahead"})),
        Real(frozenset({"K6 sessions"}), "sessions", "none", 8.0),
    ),
    Plant(
        "plant-absent-clock",
        "the leader's own wall clock decides while a voter is absent",
        "node",
        _own_wall_clock_in_doubt,
        Simulated(frozenset({"wall time is not ahead"}), "absences"),
    ),
    Plant(
        "plant-absent-memory",
        "the quota rises while the smallest voter is absent",
        "node",
        _absent_limit_forgotten,
        Simulated(frozenset({"the smallest memory counts"}), "absences"),
    ),
    Plant(
        "plant-definite",
        "a timeout is reported as a definite failure",
        "node",
        _late_is_never,
        Simulated(frozenset({"a refusal has no effect"})),
    ),
    Plant(
        "plant-reads",
        "followers answer reads from local state",
        "node",
        _local_reads,
        Simulated(frozenset({"no stale reads"})),
        Real(frozenset({"K1 linearizable locks"}), "locks", "network"),
    ),
    Plant(
        "plant-read-index",
        "a confirmed read does not wait for its position",
        "node",
        _reads_not_applied,
        Simulated(frozenset({"no stale reads"}), "partitions"),
    ),
    Plant(
        "status-ready",
        "a node without a leader reports that it is ready",
        "node",
        _always_ready,
        real=Real(_STATUS, "locks", "leader-alone"),
    ),
    Plant(
        "status-leader",
        "a deposed leader reports that it is the leader",
        "node",
        _once_leader,
        real=Real(_STATUS, "locks", "leader-alone"),
    ),
    Plant(
        "watch-resume",
        "a resumed stream skips its first log entry",
        "gateway",
        _resume_skips,
        real=Real(_STREAMS, "watch", "client-cut"),
    ),
    Plant(
        "watch-lost",
        "the last event of a log entry with several events is not sent",
        "gateway",
        _event_lost,
        real=Real(_STREAMS, "watch", "none", 8.0),
    ),
    Plant(
        "watch-twice",
        "some events are sent twice",
        "gateway",
        _event_twice,
        real=Real(_STREAMS, "watch", "none", 8.0),
    ),
    Plant(
        "backup-barrier",
        "a backup lacks the latest writes",
        "gateway",
        _backup_at_once,
        Simulated(frozenset({"backups are complete"}), "partitions", "handles"),
        Real(frozenset({"K12 backups"}), "fenced", "restore"),
    ),
    Plant(
        "restore-position",
        "a restore does not raise the log position",
        "node",
        _position_not_raised,
        real=Real(frozenset({"K2 tokens"}), "fenced", "restore", 20.0),
    ),
)
