"""The leader's side of a write: collect the requests of all nodes, and make log entries of them."""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import suppress

from coterie import errors
from coterie.machine.kernel.entry import Origin
from coterie.node import schedules
from coterie.node.capacity import Capacity
from coterie.node.clock import LeaderClock, WallClock
from coterie.node.leadership import Leadership, LeaderTerm
from coterie.node.peers import Send
from coterie.node.replica import Replica
from coterie.node.requests import Requests
from coterie.node.settings import Counters, NodeSettings
from coterie.replication.engine import Engine
from coterie.wire.frames import Forward, ForwardRefused

_DUE_TIMES_PER_ROUND = 50
_DUE_TIMES_QUEUED_PER_ROUND = 1_000
_DUE_TIMES_S_MAX = 0.02
_REQUEUE_S = 10.0
_INTERNAL_MAX = 1_000


class Proposer:
    """Decides when the next entry is due, and what it contains. Times are monotonic seconds.

    Its queues and its clock are those of the current `LeaderTerm`.
    """

    def __init__(
        self,
        settings: NodeSettings,
        *,
        engine: Engine,
        replica: Replica,
        leadership: Leadership,
        capacity: Capacity,
        wall_clock: WallClock,
        counters: Counters,
        send: Send,
        now: float,
    ) -> None:
        self._settings = settings
        self._engine = engine
        self._replica = replica
        self._leadership = leadership
        self._capacity = capacity
        self._wall_clock = wall_clock
        self._counters = counters
        self._send = send
        self._round_at = now
        # The result of `_next_timers`, and its log position.
        self._timers: tuple[int | None, int | None] = None, None
        self._timers_index = -1

    def lead(self, now: float) -> None:
        """Begin to propose: this node is the leader, and has applied all earlier entries."""
        term, machine = self._leadership.term, self._replica.machine
        term.sealed_at = now
        term.batcher.held = machine.core.backlog
        term.clock = LeaderClock(now, machine.now_ms)
        self._wall_clock.lead(machine.core.wall_ms)

    def begin_round(self, now: float) -> None:
        """Set the time for the entries of this round. A pause within it is noticed in the next one."""
        # A leader may keep its role over a longer stop if the other nodes were stopped as well.
        stood_still = now - self._round_at - self._settings.engine.check_quorum
        if stood_still > 0 and (clock := self._leadership.term.clock):
            clock.exclude(stood_still)
        self._round_at = now

    def on_forward(self, peer: str, forward: Forward, now: float) -> None:
        """Queue the requests of a follower, and report those that do not fit."""
        if not self._engine.is_leader:
            return  # The sender repeats them to the next leader.
        origin = Origin(peer, forward.boot)
        batcher = self._leadership.term.batcher
        refused = batcher.add(origin, forward.ack, forward.requests, forward.delivered)
        if refused:
            self._send(peer, ForwardRefused(forward.boot, tuple(refused), errors.Overloaded.code))

    def on_applied(self, now: float) -> None:
        """Note that entries were applied."""
        term = self._leadership.term
        if term.clock:
            term.batcher.applied(self._replica.machine.now_ms, term.clock.now_ms(now))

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
        term = self._leadership.term
        term.sealed_at = self._round_at
        sealed = term.batcher.seal(
            term.now_ms(self._round_at),
            self._wall_clock.now_ms(),
            memory_quota=self._capacity.quota,
            key_min_age_ms=self._settings.key_min_age_ms,
        )
        term.pace.add(self._engine.last_index + 1, sealed, self._round_at)
        self._counters.entries_sealed += 1
        self._counters.entries_pipelined += self._engine.last_index > self._engine.commit_index
        self._counters.commands_sealed += sealed.requests
        return sealed.payload

    def due_in(self, now: float, *, has_new: bool) -> float:
        """Return the seconds until the next round of a leader; infinite if only a message can make it necessary.

        Args:
            has_new: requests of this node are not in the batcher yet.
        """
        if (next_at := self._next_at()) > self._round_at:
            # Also without requests, so that those which arrive meanwhile need not cause a round.
            return max(next_at - now, 0.0)
        term = self._leadership.term
        now_ms = term.now_ms(now)
        delay = (term.batcher.due_ms - now_ms) / 1000
        if delay <= 0 or has_new:
            return 0.0
        if self._engine.last_index > self._engine.commit_index:
            return delay
        timer, (deadline_ms, due_at_ms) = math.inf, self._next_timers()
        if deadline_ms is not None:
            time_entry_in = term.sealed_at + self._settings.time_every - now
            timer = min((deadline_ms - now_ms) / 1000, time_entry_in)
        if due_at_ms is not None:
            timer = min(timer, (due_at_ms - self._wall_clock.now_ms()) / 1000)
        return min(delay, max(timer, 0.001))

    def _next_timers(self) -> tuple[int | None, int | None]:
        """Return the next deadline in cluster time, and that in wall time. Only an entry changes them."""
        machine = self._replica.machine
        if machine.index != self._timers_index:
            self._timers = machine.next_deadline_ms(), machine.next_wall_ms()
            self._timers_index = machine.index
        return self._timers

    def _next_at(self) -> float:
        term = self._leadership.term
        if term.clock and self._engine.can_take_entry:
            return term.pace.next_at(self._engine.commit_index)
        return math.inf

    def _is_due(self) -> bool:
        """Return whether there is content for an entry, even if it is only the time."""
        machine, term = self._replica.machine, self._leadership.term
        now_ms = term.now_ms(self._round_at)
        if term.batcher.due_ms <= now_ms:
            return True
        if self._engine.last_index > self._engine.applied_index:
            # The entry in progress contains a time. Deadlines that are due are checked when it is
            # applied.
            return False
        if self._capacity.quota != machine.core.accounts.quota:
            # A node that starts while the smallest voter is absent knows its limit only from the log.
            return True
        deadline_ms, _ = self._next_timers()
        if deadline_ms is not None and (
            deadline_ms <= now_ms or self._round_at - term.sealed_at >= self._settings.time_every
        ):
            return True
        return machine.is_due_at(self._wall_clock.now_ms())


class DueTimeProposer:
    """On the leader: computes the next due times that schedules request, and proposes them."""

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

    def step(self, term: LeaderTerm) -> None:
        """Compute some of the requested due times.

        A round computes only a few due times, and principals get equal time: the search for a rare date
        takes a hundred times as long as others. Each revision is processed once, because internal
        commands are repeated until they are applied. Requests that are still open when no due time is
        in progress are processed again.
        """
        due_times, pending = self._replica.machine.schedules.due_times, self._requests.pending
        if not due_times:
            return
        now = self._clock()
        until = now + _DUE_TIMES_S_MAX
        if now >= term.requeue_at and not pending.internal and not term.due_time_requests:
            term.requeue_at = now + _REQUEUE_S
            term.last_queued_revision = 0
        for wanted in due_times.requests(term.last_queued_revision, _DUE_TIMES_QUEUED_PER_ROUND):
            term.last_queued_revision = wanted.revision
            term.due_time_requests.add(wanted.principal, wanted.revision, None)
        most = min(_INTERNAL_MAX, pending.internal + _DUE_TIMES_PER_ROUND)
        while pending.internal < most and now < until and (turn := term.due_time_requests.pop()):
            principal, revision, _ = turn
            for wanted in due_times.requests(revision - 1, 1):
                if wanted.revision == revision:
                    # This node may not know the time zone; another leader may.
                    with suppress(ValueError):
                        command = schedules.answer(wanted, self._wall_clock.now_ms())
                        self._requests.issue(command, principal=principal)
            started, now = now, self._clock()
            term.due_time_requests.done(principal, now - started)
