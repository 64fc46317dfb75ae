"""Elections, votes, terms and the transfer of leadership.

This implements guards G1, G6 (votes), G7, G8 and G13 of `README.md`.

PySyncObj starts an election in any tick in which its election deadline has passed. We want a pre-vote first. So before
each tick, this class either hides the deadline (`_prevent_election`), or moves it into the past (`_start_election`).
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Container
from typing import Any

from coterie.replication.catchup import CatchUp
from coterie.replication.guard import EngineFault, LeadershipTransfer, LeaderState, log_is_current
from coterie.replication.library import CANDIDATE, FOLLOWER, LEADER, Peer
from coterie.wire.frames import (
    PreVoteRequest,
    PreVoteResponse,
    TermNotice,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)

logger = logging.getLogger(__name__)

# Values for the election deadline of the library.
_NEVER = math.inf
_OVERDUE = -math.inf


class Elections(CatchUp):
    """A member that takes part in elections."""

    _SyncObj__raftElectionDeadline: float

    def __init__(self, **parts: Any) -> None:
        """Args: as for CatchUp."""
        self.elections_started = 0
        # Set to False if the state of this node must not be used.
        self.may_lead = True
        # Term and index of an entry that is known to be committed. Raft would never elect a node without
        # it, but a majority with an old copy of a data folder would.
        self.committed = 0, 0
        # Until this time, a sole voter only listens for peers. The first tick sets it, because loading
        # the state may take long, and no peer can connect before that.
        self._listens_until: float | None = None
        # Set by the node: returns whether a peer is connected, and does not replay its log.
        self.has_replayed: Callable[[str], bool] = lambda peer: False
        self._yields_since: float | None = None
        self._votes: set[str] = set()
        # The term in which the leader has asked this node to take over.
        self._forced_term: int | None = None
        self._campaign_is_handover = False
        # The real election deadline during a tick; the engine restores it afterwards.
        self._held_deadline: float | None = None
        self._deposed_at: float | None = None
        super().__init__(**parts)

    # ---- leadership transfer: G13

    def transfer(
        self, to: str | None, on_done: Callable[[str | None], None], replaying: Container[str] = ()
    ) -> None:
        """Transfer leadership to another member (G13).

        Args:
            to: name of a peer; None selects the up-to-date peer with the most recent response.
            on_done: called with None when this node is no longer the leader, otherwise with an
                error code: not_leader, transfer_running, no_candidate or transfer_timed_out.
            replaying: peers that have the log, but could not serve yet.
        """
        if not self.is_leader:
            on_done("not_leader")
            return
        if self._leading.handover is not None:
            on_done("transfer_running")
            return
        now = self._now()
        responded_since = now - 2 * self.settings.heartbeat
        lag_max = self.settings.transfer_lag_max
        candidates = [
            (self._leading.responded_at.get(name, 0.0), name)
            for name, peer in self._voters.items()
            if to in (None, name)
            and name not in replaying
            and peer in self._SyncObj__connectedNodes
            and self._leading.responded_at.get(name, 0.0) >= responded_since
            and self.last_index - self._SyncObj__raftMatchIndex[peer] <= lag_max
        ]
        if not candidates:
            on_done("no_candidate")
            return
        deadline = now + self.settings.election_min
        self._leading.handover = LeadershipTransfer(max(candidates)[1], deadline, on_done)
        self.tick_wanted = True

    def _step_handover(self, now: float) -> None:
        handover = self._leading.handover
        if handover is None:
            return
        if now >= handover.deadline:
            self._leading.handover = None
            handover.on_done("transfer_timed_out")
            return
        if handover.sent:
            return
        peer = self._peers[handover.target]
        last = self.last_index
        has_applied_all = self.commit_index == self.applied_index == last
        if has_applied_all and self._SyncObj__raftMatchIndex[peer] == last:
            handover.sent = True
            self.transferLeadership(peer)

    def _on_timeout_now(self, peer: Peer, message: TimeoutNow) -> None:
        # The library's own handler is not used: its flag remains set after the term.
        if (
            self._SyncObj__raftState == FOLLOWER
            and self.leader == peer.id
            and message.term == self.term
            and message.last_index == self.last_index
        ):
            self._forced_term = self.term

    # ---- elections: G1, G6, G7 and G8

    def _consider_election(self, now: float) -> None:
        """Run a pre-vote before any election; the library's tick starts only an allowed election."""
        self._held_deadline = None
        if self._SyncObj__raftState == LEADER:
            return
        has_committed = (self.journal[-1][2], self.last_index) >= self.committed
        if self._listens_until is None:
            self._listens_until = now + self.settings.listen_first
        is_listening = not self._voters and now < self._listens_until
        # A node that was removed, or that no cluster has added yet, is not a voter.
        is_eligible = self.may_lead and self.is_voter and has_committed
        if self._lets_others_go_first(now) or is_listening or not is_eligible:
            self._forced_term = None
            self._prevote.reset()
            if self._SyncObj__raftElectionDeadline < now:
                self._SyncObj__raftLeader = None
            self._prevent_election()
            return
        forced = self._forced_term
        self._forced_term = None
        self._campaign_is_handover = False
        if forced is not None:
            is_due = forced == self.term and self._SyncObj__raftState == FOLLOWER
            if is_due and self._SyncObj__connectedNodes:
                self._campaign_is_handover = True
                self._start_election()
                return
        if self._SyncObj__raftElectionDeadline < now and not self._prevote.has_majority:
            self._start_prevote(now)
        if self._prevote.has_majority:
            self._start_election()
            return
        self._prevent_election()

    def _start_prevote(self, now: float) -> None:
        """Ask the other voters whether they would elect this node. Ask again after the next timeout."""
        self._SyncObj__raftElectionDeadline = now + self._SyncObj__generateRaftTimeout()
        # Forget the leader even if no peer can be asked: a leader that is silent for so long has stepped down.
        self._SyncObj__raftLeader = None
        nonce = self._prevote.ask()
        for name in self._voters if self._SyncObj__connectedNodes else ():
            self._post(
                name,
                PreVoteRequest(
                    term=self.term,
                    next_term=self.term + 1,
                    last_index=self.last_index,
                    last_term=self.journal[-1][2],
                    nonce=nonce,
                ),
            )
        self._count_prevotes()

    def _lets_others_go_first(self, now: float) -> bool:
        """Return whether other voters go first, because this one would have to apply entries before it serves.

        The wait is limited, because their logs may be too short to win.
        """
        if (
            now <= self._SyncObj__raftElectionDeadline
            or self._forced_term is not None
            or self.backlog() <= 1
            or not any(map(self.has_replayed, self._voters))
        ):
            self._yields_since = None
            return False
        if self._yields_since is None:
            self._yields_since = now
        return now < self._yields_since + self.settings.election_max

    def _prevent_election(self) -> None:
        """Keep the library's tick from starting an election by itself, even if it runs late."""
        self._held_deadline = self._SyncObj__raftElectionDeadline
        self._SyncObj__raftElectionDeadline = _NEVER

    def _start_election(self) -> None:
        """Let the next tick of the library run the election, and ignore older pre-votes."""
        self._prevote.reset()
        self.elections_started += 1
        reason = "requested by the leader" if self._campaign_is_handover else "no leader"
        logger.info("election started", extra={"term": self.term + 1, "reason": reason})
        self._SyncObj__raftElectionDeadline = _OVERDUE

    def _count_prevotes(self) -> None:
        if len(self._prevote.granted) + 1 > (len(self._voters) + 1) / 2:
            self._prevote.has_majority = True

    def _leader_is_alive(self) -> bool:
        if self.is_leader:
            return True
        return self._now() - self._leader_seen_at < 0.9 * self.settings.election_min

    def _log_is_current(self, last_term: int, last_index: int) -> bool:
        ours = max((self.journal[-1][2], self.last_index), self.committed)
        return log_is_current((last_term, last_index), ours)

    def _on_prevote_request(self, peer: Peer, request: PreVoteRequest) -> None:
        if request.next_term <= self.term:
            self._post(peer.id, TermNotice(term=self.term))
        elif not self._leader_is_alive() and self._log_is_current(
            request.last_term, request.last_index
        ):
            self._post(peer.id, PreVoteResponse(term=self.term, nonce=request.nonce))

    def _on_prevote_answer(self, peer: Peer, answer: PreVoteResponse) -> None:
        if not self.is_leader and peer.id in self._voters:
            self._prevote.answer(peer.id, answer.nonce)
            self._count_prevotes()

    def _on_vote_request(self, peer: Peer, request: VoteRequest) -> None:
        # Every node votes for any candidate with a good log, because the newest members may not have
        # arrived here yet (thesis, 4.2.3). The candidate checks which data folder has voted.
        if request.term < self.term:
            self._post(peer.id, TermNotice(term=self.term))
            return
        if (request.last_term, request.last_index) < self.committed:
            return
        is_transfer = request.handover and peer.id in self._voters
        if request.term > self.term and self._leader_is_alive() and not is_transfer:
            return
        self._SyncObj__onMessageReceived(
            peer,
            {
                "type": "request_vote",
                "term": request.term,
                "last_log_index": request.last_index,
                "last_log_term": request.last_term,
            },
        )

    def _on_vote_answer(self, peer: Peer, answer: VoteResponse) -> None:
        # G6: the library counts responses, but Raft requires one vote per voter.
        if self._SyncObj__raftState != CANDIDATE or answer.term != self.term:
            return
        if peer.id in self._votes or peer.id not in self._voters:
            return
        self._votes.add(peer.id)
        self._SyncObj__onMessageReceived(peer, {"type": "response_vote", "term": answer.term})

    def _on_term_notice(self, peer: Peer, notice: TermNotice) -> None:
        # A node that was removed must not depose a leader.
        if notice.term > self.term and (peer.id in self._voters or peer.id in self._learners):
            self._SyncObj__setCurrentTerm(notice.term, None)
            self._SyncObj__setState(FOLLOWER)
            self._SyncObj__raftLeader = None

    def _SyncObj__setCurrentTerm(self, term: int, voted_for: str | None) -> None:
        """Set term and vote. This is the only place; they are durable at the end of the round (G1)."""
        if term < self.term:
            raise EngineFault(f"the term would decrease from {self.term} to {term}")
        if term != self.term:
            self._votes.clear()
        if (term, voted_for) != (self.term, self.voted_for):
            self._prevote.reset()
        super()._SyncObj__setCurrentTerm(term, voted_for)

    def _SyncObj__setState(self, state: int) -> None:
        before = self._SyncObj__raftState
        if state == before:
            return
        super()._SyncObj__setState(state)
        if before == LEADER:
            self._step_down()
        elif state == LEADER:
            # The votes can arrive after this candidate has timed out, and has begun another pre-vote.
            self._prevote.reset()
            self._deposed_at = None
            self._leading = LeaderState()

    def _step_down(self) -> None:
        """Drop the state of the leader, and answer the callers that wait for it (G8)."""
        now = self._now()
        # The old deadline has passed.
        self._SyncObj__raftElectionDeadline = now + self._SyncObj__generateRaftTimeout()
        self._held_deadline = None
        self._deposed_at = now
        ended, self._leading = self._leading, LeaderState()
        for transfer in ended.snapshots.values():
            self.snapshots.release(transfer.head)
        for read in ended.reads.waiting:
            read.on_ready(None)
        if ended.handover is not None:
            ended.handover.on_done(None)

    def _resolve_deposed(self, now: float) -> None:
        """Fail a change of the members that is still open an election timeout after this node has stepped down."""
        if self._deposed_at is None or now < self._deposed_at + self.settings.election_max:
            return
        self._deposed_at = None
        self._fail_waiting()

    def _SyncObj__generateRaftTimeout(self) -> float:
        low, high = self.settings.election_min, self.settings.election_max
        return low + (high - low) * self._rng.random()
