"""The health of this node: whether it accepts requests, and the status that it reports."""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from statistics import median

from coterie import errors
from coterie.api.cluster_symptoms import CANNOT_INSTALL, ROUND_TRIP_MS_MAX
from coterie.api.conditions import CONDITIONS, reaches
from coterie.api.schema import levels
from coterie.api.schema.base import Command
from coterie.api.schema.durations import roughly
from coterie.node import lag
from coterie.node.capacity import Capacity, Report
from coterie.node.clock import WallClock
from coterie.node.founding import Founding
from coterie.node.leadership import Leadership
from coterie.node.membership import MembersAdmin
from coterie.node.peers import ClusterStatus, NodeStatus, Peers
from coterie.node.pending import shutting_down
from coterie.node.refusals import RecentRefusals
from coterie.node.replica import Replica
from coterie.node.settings import NodeSettings
from coterie.peers.admission import Admission
from coterie.replication.engine import Engine
from coterie.storage.snapshots import JOURNAL_ROOM_BYTES
from coterie.wire.frames import PROBLEMS_MAX, TEXT_LENGTH_MAX, Status, Storage

logger = logging.getLogger(__name__)

_STARTING = "this node has not applied the first entries of its cluster yet"

_PROGRESS_EVERY_S = 2.0


class Health:
    """Combines what the parts of a node and its peers report. Times are monotonic seconds.

    Args:
        memory, storage: see `Node`.

    Attributes:
        round_at: when the latest round began; set by the node.
        is_draining: the node shuts down; set by the node.
        expired_certificates: names of settings; set by the application, which reads the files.
        problems: see `set_problems`.
        measures: see `set_measures`.
    """

    def __init__(
        self,
        settings: NodeSettings,
        *,
        engine: Engine,
        admission: Admission,
        replica: Replica,
        leadership: Leadership,
        peers: Peers,
        members: MembersAdmin,
        founding: Founding,
        capacity: Capacity,
        refusals: RecentRefusals,
        wall_clock: WallClock,
        clock: Callable[[], float],
        memory: Callable[[], float],
        storage: Callable[[Engine], Storage | None],
    ) -> None:
        self.round_at = clock()
        self.is_draining = False
        self.expired_certificates: tuple[str, ...] = ()
        self.problems: tuple[str, ...] = ()
        self.measures: dict[str, int] = {}
        self._was_ready = False
        self._progress_at = self.round_at + _PROGRESS_EVERY_S
        self._settings = settings
        self._engine = engine
        self._admission = admission
        self._replica = replica
        self._leadership = leadership
        self._peers = peers
        self._members = members
        self._founding = founding
        self._capacity = capacity
        self._refusals = refusals
        self._wall_clock = wall_clock
        self._clock = clock
        self._measure_memory = memory
        self._measure_storage = storage
        self._memory = 0.0
        self._storage: Storage | None = None
        self._measured_round_trip_ms: int | None = None
        self._lag = lag.Lag()

    def check(self, command: Command, principal: str, key: str | None) -> None:
        """Raise ShuttingDown, NotReady, MemoryFull or DiskFull if this node must not accept a command."""
        replica = self._replica
        if self.is_draining:
            raise shutting_down()
        if replica.digests.verdict:
            raise errors.NotReady(replica.digests.verdict)
        if not replica.is_member:
            raise errors.NotReady(self._why_not_a_member(self._clock()))
        if (machine := replica.machine).level < replica.first_level:
            raise errors.NotReady(_STARTING)
        try:
            self._capacity.check(command, principal)
        except (errors.MemoryFull, errors.DiskFull):
            # A repeat needs no space, and the first request may have used the last of it.
            first = None if key is None else machine.requests.find_key(key, machine.index)
            if (first is None or first[1] is None) and not machine.core.is_repeat(command):
                raise

    @property
    def missing_file(self) -> str | None:
        """A file that a restart would need, but that was deleted from the data folder."""
        return None if self._storage is None else self._storage.missing_file

    @property
    def has_disk_space(self) -> bool:
        """Whether there is room for writes that could wait. A write that fails ends the process."""
        return self._storage is None or self._storage.disk_free_bytes > JOURNAL_ROOM_BYTES

    def set_problems(self, problems: Iterable[str]) -> None:
        """Report the faults of the host that a restart or a lost connection would turn into a failure."""
        before, self.problems = self.problems, tuple(map(_as_text, problems))[:PROBLEMS_MAX]
        for problem in self.problems:
            if problem not in before:
                logger.error("this node has a problem", extra={"reason": problem})
        if before and not self.problems:
            logger.info("this node has no problems any more")

    def set_measures(self, of_process: Mapping[str, int]) -> None:
        """Report the values of conditions, by reason: those that the application has measured, and the node's own."""
        backup_at_ms = self._replica.last_backup[1]
        values = {
            **of_process,
            "clocks_differ": int(abs(median([0, *self._wall_clock.skews_ms().values()]))),
            # Without any backup, cluster time is the age of the data.
            "backup_missing": self._wall_clock.now_ms() - backup_at_ms
            if backup_at_ms
            else self._replica.machine.now_ms,
        }
        self.measures = {
            reason: value
            for reason, value in values.items()
            # The threshold of an overload applies to the sum of all nodes.
            if (
                reaches(reason, value) if reason in CONDITIONS and reason != "overloaded" else value
            )
        }

    def log_progress(self, now: float) -> None:
        """Log the progress of a long replay. It advances only while there is a leader."""
        if now >= self._progress_at and self._is_replaying() and self._engine.leader is not None:
            self._progress_at = now + _PROGRESS_EVERY_S
            logger.info("replaying the log", extra={"entries_left": self._engine.backlog()})

    def has_readiness_changed(self, now: float) -> bool:
        """Return whether the last status for the peers is out of date in this respect."""
        self._compare_lags(now)
        return (self._why_not_ready(now) is None) != self._was_ready

    def status(self) -> ClusterStatus:
        """Return the state of the cluster as known to this node.

        While a disk sync blocks the rounds, the node receives no messages. It then reports no
        leader, not even itself, as soon as the other nodes may have elected a new one.
        """
        engine, now = self._engine, self._clock()
        is_stalled = self._is_stalled(now)
        leader = None if is_stalled else engine.leader
        role = "follower" if is_stalled else engine.role
        why, members, latest = self._why_not_ready(now), engine.committed_members, engine.members
        here = NodeStatus(
            id=self._settings.node,
            http=self._settings.http,
            state=role,
            applied=engine.applied_index,
            lag=max(0, engine.commit_index - engine.applied_index),
            connected=True,
            last_heard_ms=0,
            digest=self._replica.machine.digest,
            version=self._settings.version,
            fronts=self._settings.fronts,
            newest_level=self._settings.newest_level,
            diverged=self._replica.digests.is_diverged,
            memory=round(self._memory, 3),
            storage=self._storage,
            backup_at_ms=self._replica.last_backup[1] or None,
            why_not_ready=why,
            problems=self.problems,
            measures=self.measures,
            lag_ms=self._lag_ms(now),
            limits_reached=self._refusals.reached(),
            access=self._settings.access,
            expired_certificates=self.expired_certificates,
            leader_priority=self._settings.leader_priority,
            round_trip_ms=round(self._settings.round_trip * 1000),
            measured_round_trip_ms=self._measured_round_trip_ms,
        )
        peers = self._peers.statuses(
            now,
            leader=leader,
            commit_index=engine.commit_index,
            skews_ms=self._wall_clock.skews_ms(),
            differing=() if self._replica.digests.is_diverged else self._replica.digests.differing,
        )
        return ClusterStatus(
            cluster=self._admission.identity.cluster,
            node=self._settings.node,
            leader=leader,
            term=engine.term,
            commit=engine.commit_index,
            applied=engine.applied_index,
            digest=self._replica.machine.digest,
            role=role,
            ready=why is None,
            why_not_ready=why,
            stale_ms=self.stale_ms(),
            nodes=tuple(
                replace(node, **self._members.membership(node.id, now))
                for node in sorted([here, *peers], key=lambda node: node.id)
            ),
            level=self._replica.machine.level,
            cluster_id=None if engine.members is None else engine.members.cluster_id,
            memory=self._memory,
            quota=self._capacity.quota,
            why_full=self._capacity.why_full,
            voters=() if members is None else members.voters,
            uncommitted_voters=latest.voters if latest and members and latest != members else (),
            refusals={
                p: r for p, r in self._admission.refusals.items() if p in self._peers.not_connected
            },
        )

    def stale_ms(self) -> int | None:
        """Return the maximum age of the local state; None if it is unknown, or the state may be wrong.

        After a restart, until the node has caught up, this is the age of the last applied entry.
        """
        now = self._clock()
        if self._replica.digests.verdict or self._replica.replay.is_pending:
            return None
        if self._engine.is_settled_leader:
            return int((now - self.round_at) * 1000) if self._is_stalled(now) else 0
        if (current_at := self._reached().sent_at) > -math.inf:
            return int((now - current_at) * 1000)
        wall_ms = self._replica.machine.core.wall_ms
        return max(0, self._wall_clock.now_ms() - wall_ms) if wall_ms else None

    # ---- status messages

    def measure(self, now: float) -> None:
        """Measure memory, disk and round trips, and combine them with the recent reports of the peers."""
        engine = self._engine
        was_whole, self._storage = self.missing_file is None, self._measure_storage(engine)
        if was_whole and self.missing_file is not None:
            logger.critical(
                "data files were deleted or replaced: run coterie backup now, and do not restart this node before",
                extra={"file": self.missing_file},
            )
        self._memory = self._measure_memory()
        # Not at the end of a connection: a frozen peer is still connected, and a status can arrive after that end.
        self._wall_clock.keep_only(self._peers.current(now))
        reports = self._peers.reports(now, engine.members_index)
        reports[self._settings.node] = Report(
            self._memory, self._storage, True, self._settings.memory_max
        )
        voters = engine.members.voters if engine.members else ()
        self._measured_round_trip_ms = self._peers.longest_round_trip_ms(voters)
        limits = self._peers.memory_limits() | {self._settings.node: self._settings.memory_max}
        joining = engine.members.joining if engine.members else ()
        self._capacity.update(reports, limits, voters, joining)
        if self._leadership.term.clock:
            self._lag.add(lag.Report(engine.applied_index, now, now), engine.applied_index)

    def message(self, now: float, *, wall_ms: int, sync_s: float) -> Status:
        """Return the status for the peers.

        Args:
            wall_ms: this node's own wall clock. sync_s: the average duration of its syncs.
        """
        engine, settings, replica = self._engine, self._settings, self._replica
        term = self._leadership.term
        self._compare_lags(now)
        why = self._why_not_ready(now)
        self._was_ready = why is None
        return Status(
            boot=replica.origin.boot,
            role=engine.role if term.clock or not engine.is_leader else "follower",
            term=engine.term,
            commit_index=engine.commit_index,
            applied_index=engine.applied_index,
            digest=replica.machine.digest,
            http=settings.http,
            version=settings.version,
            fronts=settings.fronts,
            now_ms=term.now_ms(self.round_at),
            wall_ms=wall_ms,
            agreed_wall_ms=self._wall_clock.now_ms() if term.clock else 0,
            least_level=levels.LEAST,
            newest_level=settings.newest_level,
            digest_at=replica.digests.newest,
            sync_us=int(sync_s * 1e6),
            starts=self._admission.starts(),
            memory=int(self._memory * 1_000),
            storage=self._storage,
            backup_at_ms=replica.last_backup[1] or None,
            backup_index=replica.last_backup[0],
            access=settings.access,
            expired_certificates=self.expired_certificates,
            acknowledged=self._admission.acknowledged(),
            not_connected_to=self._peers.not_connected,
            memory_max=settings.memory_max,
            round_trip_ms=round(settings.round_trip * 1000),
            measured_round_trip_ms=self._measured_round_trip_ms,
            sent_ms=int(now * 1000),
            echoes_ms=self._peers.echoes_ms(now),
            leader_priority=settings.leader_priority,
            why_not_ready=why and _as_text(why),
            is_replaying=self._is_replaying(),
            problems=self.problems,
            measures=self.measures,
            lag_ms=self._lag_ms(now),
            limits_reached=self._refusals.reached(),
        )

    def on_status(self, peer: str, status: Status, now: float) -> None:
        """Store the status of a peer."""
        self._peers.note(peer, status, now)
        # The first status on a connection can lack an echo, or have one from before a reboot.
        sent_at = now - self._settings.round_trip
        if (echo_ms := status.echoes_ms.get(self._settings.node)) is not None:
            self._peers.note_echo(peer, echo_ms, now)
            sent_at = echo_ms / 1000 if echo_ms <= now * 1000 else sent_at
        self._replica.compare_with(peer, status)
        # The time that a status has waited on its way would look like a wrong clock.
        if 1000 * (now - sent_at) <= ROUND_TRIP_MS_MAX:
            self._wall_clock.note(peer, status.wall_ms, status.agreed_wall_ms)
        if status.backup_at_ms and self._replica.is_member:
            backup = status.backup_index, status.backup_at_ms
            self._replica.last_backup = max(self._replica.last_backup, backup)
        if status.role == "leader" and status.term == self._engine.term:
            self._replica.follower_clock.see(now, status.now_ms)
            self._lag.add(lag.Report(status.commit_index, sent_at, now), self._engine.applied_index)

    # ---- readiness

    def _is_stalled(self, now: float) -> bool:
        """Return whether no round has begun for so long that a leader would have stepped down."""
        return now - self.round_at >= self._settings.engine.check_quorum

    def _is_replaying(self) -> bool:
        """Return whether the node has entries to apply, and has not been up to date since its start."""
        engine = self._engine
        is_starting = self._reached().received_at == -math.inf and not engine.is_settled_leader
        return is_starting and engine.backlog() > 0

    def _why_not_ready(self, now: float) -> str | None:
        engine = self._engine
        if self.is_draining:
            return "shutting down"
        if self._replica.digests.verdict:
            return self._replica.digests.verdict
        if self._is_stalled(now):
            stalled_ms = int((now - self.round_at) * 1000)
            return f"stopped for {stalled_ms} ms, in a wait for its disk or for CPU time"
        # A new node learns only from this snapshot that it is a member.
        if engine.leader is not None and engine.install_error is not None:
            return f"{CANNOT_INSTALL}: {engine.install_error}"
        if not self._replica.is_member or (engine.leader is None and self._admission.refused_by):
            return self._why_not_a_member(now)
        if engine.leader is None:
            return "no leader"
        if self._is_replaying():
            return f"replaying its log: {engine.backlog()} entries left"
        if engine.is_leader and not engine.is_settled_leader:
            return "leader, but no writes are possible until a majority has its log"
        if not engine.is_leader and self._reached().received_at < self._leadership.lost_at:
            missing = max(engine.commit_index, self._lag.commit_index) - engine.applied_index
            return "catching up with the leader" + (f": {missing} entries behind" * (missing > 1))
        if self._lag.is_late and (lag_ms := self._lag_ms(now) or 0) > 1000 * lag.IN_TIME_S:
            return f"{roughly(lag_ms)} behind the majority"
        if not engine.is_leader and not self._peers.is_connected(engine.leader):
            return "the leader is not reachable"
        if self._replica.replay.is_pending:
            return "replaying its log"
        return _STARTING if self._replica.level < self._replica.first_level else None

    def _why_not_a_member(self, now: float) -> str:
        members, name = self._engine.members, self._settings.node
        for peer, refusal in self._admission.refused_by.items():
            return f"{peer} refuses this node: {refusal.detail}"
        if members is None:
            return self._founding.advice(now)
        if name not in members.nodes:
            return "this node was removed from the cluster, or has not received its addition yet"
        return (
            f"the members in the log name another data folder for {name}; if this does not end, run "
            f"coterie members replace {name}"
        )

    # ---- lag

    def _reached(self) -> lag.Report:
        return self._lag.reached(self._engine.applied_index)

    def _lag_ms(self, now: float) -> int | None:
        """Return the age of the local state, without the time that is usual between two reports of the leader."""
        engine, settings, current_at = self._engine, self._settings, self._reached().sent_at
        if engine.is_leader:
            return 0
        if engine.leader is None or current_at == -math.inf:
            return None
        usual_s = settings.after(2 * settings.status_every, round_trips=2)
        return max(0, int(1000 * (now - current_at - usual_s)))

    def _compare_lags(self, now: float) -> None:
        if (own_ms := self._lag_ms(now)) == 0:
            # This is the usual case, ten times a second, so it skips the comparison.
            self._lag.is_late = False
            return
        engine, name = self._engine, self._settings.node
        lags_ms = {peer: status.lag_ms for peer, status in self._peers.current(now).items()}
        lags_ms |= {name: own_ms, engine.leader or "": 0}
        lags_s = {node: ms / 1000 for node, ms in lags_ms.items() if ms is not None}
        voters = engine.members.voters if engine.members else ()
        self._lag.compare(lags_s.get(name, math.inf), [lags_s.get(one, math.inf) for one in voters])


def _as_text(message: str) -> str:
    """Return a message as a status can carry it. Peers would refuse the whole status otherwise."""
    return message.encode(errors="replace").decode()[:TEXT_LENGTH_MAX]
