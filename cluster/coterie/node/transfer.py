"""Leadership transfers: at the request of an operator, away from a slow disk, and to a higher priority.

Every round of a leader waits for its own disk, so a slow one delays all writes, even if a majority of
the other nodes has stored them.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

from coterie.errors import CoterieError, NoLeader, Refused, Timeout
from coterie.node.leadership import Leadership
from coterie.node.peers import Peers, Send
from coterie.node.pending import OnReply, Reply, RequestAnswered, RequestFailed
from coterie.node.settings import Counters, NodeSettings
from coterie.replication.engine import Engine
from coterie.wire.frames import Status, TransferRequest, TransferResponse

logger = logging.getLogger(__name__)

SLOW_SYNC_S: Final = 0.02
"""A leader with faster syncs keeps its role."""
SLOWER_BY: Final = 5
"""So many times slower than the follower. The follower does not hand the role back, because its own
disk would have to be slower by the same factor."""

# A single stalled sync counts as no more than this.
_INTERVAL_S_MAX: Final = 1.0

PRIORITY_DOUBLINGS_MAX: Final = 6
"""Maximum number of times that the wait for a preferred voter doubles: from 10 s to about 10 minutes."""
PRIORITY_FORGET_S: Final = 1_800.0
"""After this time without a transfer to that voter, the wait is short again."""

_DETAILS: Final = {
    "no_candidate": "no node is connected, running and sufficiently up to date to take over",
    "transfer_running": "another leadership transfer is in progress",
    "transfer_timed_out": "the target did not take over in time; this node remains the leader",
    "not_leader": "the node is no longer the leader; try again",
}


class Transfers:
    """The transfers that this node has requested or begun. Times are monotonic seconds.

    Args:
        request_ids: yields ids that no other start of this node uses.
    """

    def __init__(
        self,
        settings: NodeSettings,
        *,
        engine: Engine,
        leadership: Leadership,
        peers: Peers,
        counters: Counters,
        send: Send,
        clock: Callable[[], float],
        request_ids: Iterator[int],
    ) -> None:
        self.sync_times = SyncTimes()
        self._slow_disk_after = settings.slow_disk_after
        # For the response of the leader, and for the election of the next one.
        self._timeout_s = settings.after(3.0, round_trips=8)
        self._priority = settings.leader_priority
        self._priorities = Priorities(settings.priority_after)
        self._lag_max = settings.engine.transfer_lag_max
        self._engine = engine
        self._leadership = leadership
        self._peers = peers
        self._counters = counters
        self._send = send
        self._clock = clock
        self._request_ids = request_ids
        # Callbacks with their deadlines: of requests to the leader, by id, and of transfers by this node.
        self._forwarded: dict[int, tuple[OnReply, float]] = {}
        self._handed_over: list[tuple[OnReply, float]] = []

    @property
    def has_handed_over(self) -> bool:
        """Whether this node has handed over its leadership, and waits for the new leader."""
        return bool(self._handed_over)

    def request(self, to: str | None, on_reply: OnReply) -> None:
        """Transfer leadership to `to`, or to the best follower; reply when the new leader is known."""
        engine, voters = self._engine, sorted(self._voters())
        if to is not None and to not in voters:
            detail = f'unknown node "{to}"; use one of {", ".join(voters)}'
            error = Refused(detail, code="node_not_found", status=404, reason={"nodes": voters})
            on_reply(RequestFailed(error))
        elif to is not None and to == engine.leader:
            on_reply(RequestAnswered(None, engine.applied_index))
        elif engine.is_leader:
            self._begin(to, on_reply)
        elif engine.leader is None:
            on_reply(RequestFailed(NoLeader("no leader, so leadership cannot be transferred")))
        else:
            request_id = next(self._request_ids)
            self._forwarded[request_id] = on_reply, self._clock() + self._timeout_s
            self._send(engine.leader, TransferRequest(request_id, to))

    def on_request(self, peer: str, request: TransferRequest, now: float) -> None:
        """Carry out the request of a peer."""

        def on_reply(reply: Reply) -> None:
            error = reply.error.code if isinstance(reply, RequestFailed) else None
            self._send(peer, TransferResponse(request.id, self._engine.leader, error))

        if self._engine.is_leader:
            self._begin(request.to, on_reply)
        else:
            self._send(peer, TransferResponse(request.id, self._engine.leader, "not_leader"))

    def on_response(self, peer: str, response: TransferResponse, now: float) -> None:
        """Pass the response of the leader on to the operator."""
        if response.id not in self._forwarded:
            return
        on_reply, _ = self._forwarded.pop(response.id)
        if response.error is None:
            on_reply(RequestAnswered(None, self._engine.applied_index))
        else:
            on_reply(RequestFailed(_refusal(response.error)))

    def on_new_leader(self) -> None:
        """Complete the transfers of this node."""
        handed_over, self._handed_over = self._handed_over, []
        for on_reply, _ in handed_over:
            on_reply(RequestAnswered(None, self._engine.applied_index))

    def on_disconnected(self, peer: str) -> None:
        """A peer whose connection was closed has not been healthy all the time."""
        self._leadership.term.preferred_at.pop(peer, None)

    def sweep(self, now: float) -> None:
        """Fail transfers that take too long."""
        for request_id, (on_reply, deadline) in list(self._forwarded.items()):
            if now >= deadline:
                del self._forwarded[request_id]
                on_reply(RequestFailed(Timeout("no response from the leader")))
        late = [one for one in self._handed_over if now >= one[1]]
        if late:
            self._handed_over = [one for one in self._handed_over if now < one[1]]
            for on_reply, _ in late:
                on_reply(RequestFailed(Timeout("no new leader was found in time")))

    def choose_leader(self, now: float) -> None:
        """Measure the syncs. A leader hands over to a voter with a much faster disk or a higher priority."""
        interval_s = self.sync_times.measure(now, self._counters.syncs, self._counters.sync_seconds)
        term = self._leadership.term
        if not term.clock:
            return
        voters = {
            peer: status
            for peer, status in self._peers.current(now).items()
            if peer in self._voters() and (self._engine.lag_of(peer) or 0) <= self._lag_max
        }
        syncs_s = {peer: status.sync_us / 1e6 for peer, status in voters.items()}
        is_slow = _is_slow(self.sync_times.mean_s, syncs_s.values())
        term.slow_disk_s = term.slow_disk_s + interval_s if is_slow else 0.0
        if is_slow and term.slow_disk_s >= self._slow_disk_after:
            term.slow_disk_s = 0.0
            _, to = min((mean_s, name) for name, mean_s in syncs_s.items() if mean_s > 0)
            fields = {"to": to, "sync_ms": int(self.sync_times.mean_s * 1000)}
            fields |= {"its_sync_ms": int(syncs_s[to] * 1000), "term": self._engine.term}
            logger.warning("slow disk: transferring leadership", extra=fields)
            self._begin(to, _log_failure)
            return
        candidates = self._preferred(voters, syncs_s)
        if preferred := self._priorities.choose(candidates, term.preferred_at, now):
            fields = {"to": preferred, "term": self._engine.term}
            logger.info("higher priority: transferring leadership", extra=fields)
            self._begin(preferred, _log_failure)

    def _preferred(
        self, voters: Mapping[str, Status], syncs_s: Mapping[str, float]
    ) -> dict[str, int]:
        """Return the priorities of the voters that have a higher one, and would lead as well as this node."""
        all_syncs_s = [self.sync_times.mean_s, *syncs_s.values()]
        return {
            peer: status.leader_priority
            for peer, status in voters.items()
            if status.leader_priority > self._priority
            and status.why_not_ready is None
            and voters.keys().isdisjoint(status.not_connected_to)
            # It would hand over again.
            and not _is_slow(syncs_s[peer], all_syncs_s)
        }

    def _voters(self) -> tuple[str, ...]:
        members = self._engine.members
        return () if members is None else members.voters

    def _begin(self, to: str | None, on_reply: OnReply) -> None:
        def on_done(error: str | None) -> None:
            if error is None:
                self._handed_over.append((on_reply, self._clock() + self._timeout_s))
            else:
                on_reply(RequestFailed(_refusal(error)))

        self._engine.transfer(to, on_done, self._peers.replaying(self._clock()))


def _log_failure(reply: Reply) -> None:
    if isinstance(reply, RequestFailed):
        logger.warning("leadership transfer failed", extra={"reason": reply.error.detail})


def _refusal(code: str) -> CoterieError:
    detail = _DETAILS.get(code, "the leadership transfer failed")
    error = Refused(detail, code=code, status=409, reason={})
    error.retryable = True
    return error


def _is_slow(sync_s: float, others_s: Iterable[float]) -> bool:
    """Return whether a disk is too slow for a leader, compared with others; 0 is an unknown duration."""
    known_s = [other_s for other_s in others_s if other_s > 0]
    return bool(known_s) and sync_s >= max(SLOW_SYNC_S, SLOWER_BY * min(known_s))


class SyncTimes:
    """The average duration of syncs of one node.

    Attributes:
        mean_s: the average of the last interval with syncs; 0 if there was none.
    """

    def __init__(self) -> None:
        self.mean_s = 0.0
        self._last = 0.0, 0, 0.0

    def measure(self, now: float, syncs: int, seconds: float) -> float:
        """End an interval, and return how much of it counts as time with writes.

        Args:
            syncs, seconds: number and duration of all syncs since the start of the node.
        """
        at, syncs_before, seconds_before = self._last
        self._last = now, syncs, seconds
        if syncs == syncs_before:
            return 0.0
        self.mean_s = (seconds - seconds_before) / (syncs - syncs_before)
        return min(now - at, _INTERVAL_S_MAX)


class Priorities:
    """Decides when a leader hands over to a voter with a higher priority.

    Each transfer pauses the writes. So the wait for a voter doubles with each attempt, whether the transfer
    has failed or the voter has lost the leadership again.

    Args:
        wait_s: how long a voter must have been a candidate before the first attempt.
    """

    def __init__(self, wait_s: float) -> None:
        self._wait_s = wait_s
        # By voter: the number of recent attempts, and the time of the last one.
        self._attempts: dict[str, tuple[int, float]] = {}

    def choose(
        self, candidates: Mapping[str, int], due_at: dict[str, float], now: float
    ) -> str | None:
        """Return the voter to hand over to now, if there is one, and count the attempt.

        Args:
            candidates: the priorities of the voters that should lead instead of this node. The wait for
                all others begins again.
            due_at: the time of the transfer to each candidate; updated here.
        """
        for name in due_at.keys() - candidates.keys():
            del due_at[name]
        for name in candidates:
            due_at.setdefault(name, now + self._wait_s * 2 ** self._recent_attempts(name, now))
        due = [name for name in candidates if due_at[name] <= now]
        if not due:
            return None
        to = max(due, key=candidates.__getitem__)
        del due_at[to]
        self._attempts[to] = self._recent_attempts(to, now) + 1, now
        return to

    def _recent_attempts(self, name: str, now: float) -> int:
        count, at = self._attempts.get(name, (0, now))
        return min(count, PRIORITY_DOUBLINGS_MAX) if now - at < PRIORITY_FORGET_S else 0
