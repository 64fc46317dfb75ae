"""The leader's side of a write: collect the requests of all nodes, and make log entries of them."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable
from contextlib import suppress

from coterie import errors
from coterie.machine.kernel.entry import Origin
from coterie.node import schedules
from coterie.node.batcher import Batcher, Sealed
from coterie.node.capacity import Capacity
from coterie.node.clock import WallClock
from coterie.node.peers import Send
from coterie.node.replica import Replica
from coterie.node.requests import Requests
from coterie.node.settings import Counters, NodeSettings
from coterie.replication.application import ProposalResult
from coterie.replication.engine import Engine
from coterie.shares import Turns
from coterie.wire.frames import Forward, ForwardRefused

_SLOTS_PER_ROUND = 50
_SLOTS_QUEUED_PER_ROUND = 1_000
_SLOTS_S_MAX = 0.02
_SLOTS_AGAIN_S = 10.0
_INTERNAL_MAX = 1_000

# An entry follows an uncommitted one only after a gap. A fast network commits earlier, and so keeps its large
# entries. A round waits for the disk, so entries that follow more closely would delay the commit of earlier ones.
_GAP_S = 0.002
_GAP_SYNCS = 3

# No entry follows uncommitted ones with this much work. A backlog must stay in the batcher, where keepalives
# and other principals can overtake it. Bytes count too, because links can be slow.
_UNCOMMITTED_WORK_MAX = 2_000
_BYTES_PER_WORK = 256


class Pace:
    """Decides whether the next entry may follow the uncommitted ones. Times are monotonic seconds.

    Attributes:
        sync_s: the average duration of a sync.
    """

    def __init__(self) -> None:
        self.sync_s = 0.0
        self._gap_ends_at = -math.inf
        # Index and work of the entries that were uncommitted at the last call of `next_at`.
        self._entries: deque[tuple[int, int]] = deque()
        self._work = 0

    def add(self, index: int, sealed: Sealed, now: float) -> None:
        """Note a new entry."""
        work = sealed.work + len(sealed.payload) // _BYTES_PER_WORK
        self._entries.append((index, work))
        self._work += work
        self._gap_ends_at = now + max(_GAP_S, _GAP_SYNCS * self.sync_s)

    def next_at(self, commit_index: int) -> float:
        """Return when the next entry may follow; infinite if only after a commit."""
        entries = self._entries
        while entries and entries[0][0] <= commit_index:
            self._work -= entries.popleft()[1]
        if not entries:
            return -math.inf
        return self._gap_ends_at if self._work < _UNCOMMITTED_WORK_MAX else math.inf

    def clear(self) -> None:
        """Forget the entries, because another leader may replace them."""
        self._entries.clear()
        self._work = 0


class Proposer:
    """Decides when the next entry is due, and what it contains. Times are monotonic seconds.

    It advances cluster time between `lead` and `step_down`.
    """

    def __init__(
        self,
        settings: NodeSettings,
        *,
        engine: Engine,
        replica: Replica,
        capacity: Capacity,
        wall_clock: WallClock,
        counters: Counters,
        send: Send,
        now: float,
    ) -> None:
        self.batcher = Batcher(
            requests_max=settings.queue_requests_max,
            bytes_max=settings.queue_bytes_max,
            # An entry takes this from each of three queues. The rest is for the names of principals.
            entry_bytes_max=settings.engine.append_bytes_max // 4,
        )
        self.pace = Pace()
        self._settings = settings
        self._engine = engine
        self._replica = replica
        self._cluster_clock = replica.cluster_clock
        self._capacity = capacity
        self._wall_clock = wall_clock
        self._counters = counters
        self._send = send
        self._round_at = now
        self._sealed_at = now
        # The result of `_next_timers`, and its log position.
        self._timers: tuple[int | None, int | None] = None, None
        self._timers_index = -1

    def lead(self, now: float) -> None:
        """Begin to propose: this node is the leader, and has applied all earlier entries."""
        self._sealed_at = now
        self.batcher.held = self._replica.machine.core.backlog
        self._cluster_clock.lead(now, self._replica.machine.now_ms)

    def step_down(self) -> None:
        """Stop cluster time and drop the queued requests; their nodes send them to the next leader."""
        self._cluster_clock.follow()
        self.batcher.clear()
        self.pace.clear()

    def begin_round(self, now: float) -> None:
        """Set the time for the entries of this round. A pause within it is noticed in the next one."""
        # A leader may keep its role over a longer stop if the other nodes were stopped as well.
        stood_still = now - self._round_at - self._settings.engine.check_quorum
        if stood_still > 0 and self._cluster_clock.leads:
            self._cluster_clock.exclude(stood_still)
        self._round_at = now

    def on_forward(self, peer: str, forward: Forward, now: float) -> None:
        """Queue the requests of a follower, and report those that do not fit."""
        if not self._engine.is_leader:
            return  # The sender repeats them to the next leader.
        origin = Origin(peer, forward.boot)
        refused = self.batcher.add(origin, forward.ack, forward.requests, forward.delivered)
        if refused:
            self._send(peer, ForwardRefused(forward.boot, tuple(refused), errors.Overloaded.code))

    def on_applied(self, now: float) -> None:
        """Note that entries were applied."""
        if self._cluster_clock.leads:
            self.batcher.applied(self._replica.machine.now_ms, self._cluster_clock.now_ms(now))

    def can_propose(self) -> bool:
        """Return whether an entry could be appended, as of the last round."""
        return self._next_at() <= self._round_at

    def has_payload(self) -> bool:
        """Return whether an entry is due, and can be appended."""
        return self.can_propose() and self._is_due()

    def next_payload(self) -> bytes | None:
        """Return the next entry: the queued requests, or only the time if a deadline is due."""
        if not self.has_payload():
            return None
        self._sealed_at = self._round_at
        sealed = self.batcher.seal(
            self._cluster_clock.now_ms(self._round_at),
            self._wall_clock.now_ms(),
            memory_pool=self._capacity.pool if self._settings.access else 0,
            key_min_age_ms=self._settings.key_min_age_ms,
        )
        self.pace.add(self._engine.last_index + 1, sealed, self._round_at)
        self._counters.entries_sealed += 1
        self._counters.entries_pipelined += self._engine.last_index > self._engine.commit_index
        self._counters.commands_sealed += sealed.requests
        return sealed.payload

    def on_outcome(self, payload: bytes, outcome: ProposalResult) -> None:
        """Do nothing: every node repeats its requests without an outcome under the same ids."""

    def due_in(self, now: float, *, has_new: bool) -> float:
        """Return the seconds until the next round of a leader; infinite if only a message can make it necessary.

        Args:
            has_new: requests of this node are not in the batcher yet.
        """
        if (next_at := self._next_at()) > self._round_at:
            # Also without requests, so that those which arrive meanwhile need not cause a round.
            return max(next_at - now, 0.0)
        now_ms = self._cluster_clock.now_ms(now)
        delay = (self.batcher.due_ms - now_ms) / 1000
        if delay <= 0 or has_new:
            return 0.0
        if self._engine.last_index > self._engine.commit_index:
            return delay
        timer, (deadline_ms, slot_ms) = math.inf, self._next_timers()
        if deadline_ms is not None:
            time_entry_in = self._sealed_at + self._settings.time_every - now
            timer = min((deadline_ms - now_ms) / 1000, time_entry_in)
        if slot_ms is not None:
            timer = min(timer, (slot_ms - self._wall_clock.now_ms()) / 1000)
        return min(delay, max(timer, 0.001))

    def _next_timers(self) -> tuple[int | None, int | None]:
        """Return the next deadline in cluster time, and that in wall time. Only an entry changes them."""
        machine = self._replica.machine
        if machine.index != self._timers_index:
            self._timers = machine.next_deadline_ms(), machine.next_wall_ms()
            self._timers_index = machine.index
        return self._timers

    def _next_at(self) -> float:
        if self._cluster_clock.leads and self._engine.can_take_entry:
            return self.pace.next_at(self._engine.commit_index)
        return math.inf

    def _is_due(self) -> bool:
        """Return whether there is content for an entry, even if it is only the time."""
        machine, now_ms = self._replica.machine, self._cluster_clock.now_ms(self._round_at)
        if self.batcher.due_ms <= now_ms:
            return True
        if self._engine.last_index > self._engine.applied_index:
            # The entry in progress contains a time. Deadlines that are due are checked when it is
            # applied.
            return False
        deadline_ms, _ = self._next_timers()
        if deadline_ms is not None and (
            deadline_ms <= now_ms or self._round_at - self._sealed_at >= self._settings.time_every
        ):
            return True
        return machine.is_due_at(self._wall_clock.now_ms())


class SlotProposer:
    """On the leader: computes the next slots that scheduled tasks request, and proposes them."""

    def __init__(
        self,
        replica: Replica,
        requests: Requests,
        *,
        wall_clock: WallClock,
        clock: Callable[[], float],
    ) -> None:
        self._replica = replica
        self._requests = requests
        self._wall_clock = wall_clock
        self._clock = clock
        # Slots that were requested up to this revision are queued, in progress, or stored.
        self._revision = 0
        self._queued: Turns[int, None] = Turns()
        self._again_at = 0.0

    def restart(self) -> None:
        """Consider all open requests again, because this node begins to lead."""
        self._revision = 0

    def step(self) -> None:
        """Compute some of the requested slots.

        A round computes only a few slots, and principals get equal time: the search for a rare date
        takes a hundred times as long as others. Each revision is processed once, because internal
        commands are repeated until they are applied. Requests that are still open when no slot is
        in progress are processed again.
        """
        tasks, pending = self._replica.machine.tasks, self._requests.pending
        if not tasks.slots:
            return
        now = self._clock()
        until = now + _SLOTS_S_MAX
        if now >= self._again_at and not pending.internal and not self._queued:
            self._again_at = now + _SLOTS_AGAIN_S
            self._revision = 0
        for wanted in tasks.slot_requests(self._revision, _SLOTS_QUEUED_PER_ROUND):
            self._revision = wanted.revision
            self._queued.add(wanted.principal, wanted.revision, None)
        most = min(_INTERNAL_MAX, pending.internal + _SLOTS_PER_ROUND)
        while pending.internal < most and now < until and (turn := self._queued.pop()):
            principal, revision, _ = turn
            for wanted in tasks.slot_requests(revision - 1, 1):
                if wanted.revision == revision:
                    # This node may not know the time zone; another leader may.
                    with suppress(ValueError):
                        command = schedules.answer(wanted, self._wall_clock.now_ms())
                        self._requests.issue(command, principal=principal)
            started, now = now, self._clock()
            self._queued.done(principal, now - started)
