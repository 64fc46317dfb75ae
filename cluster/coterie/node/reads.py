"""Reads that wait until the local state reflects all writes acknowledged before them.

A read is new, then the leader is asked for its commit index, then the read is confirmed for this
index, and it is ready when the index is applied. Source: Ongaro's
thesis (2014), section 6.4.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from coterie.errors import CoterieError, ShuttingDown, Timeout
from coterie.node.peers import Send
from coterie.node.pending import OnReply, RequestAnswered, RequestFailed
from coterie.replication.engine import Engine
from coterie.wire.frames import ReadRequest, ReadResponse


@dataclass(slots=True)
class PendingRead:
    """A read in progress. `index` is the log position that it waits for; None while unknown."""

    on_ready: OnReply
    deadline: float
    index: int | None = None


class Reads:
    """All reads in progress of one node. Times are monotonic seconds.

    Args:
        request_ids: yields ids that no other start of this node uses.
        ask_again_after: a request to the leader is repeated after this time without a response.
    """

    def __init__(
        self, engine: Engine, *, send: Send, request_ids: Iterator[int], ask_again_after: float
    ) -> None:
        self._ask_again_after = ask_again_after
        self._engine = engine
        self._send = send
        self._request_ids = request_ids
        self._new: list[PendingRead] = []
        # By the id of a request to the leader: when it was sent, and the reads that wait for it.
        self._asked: dict[int, tuple[float, list[PendingRead]]] = {}
        self._confirmed: list[PendingRead] = []

    @property
    def has_new(self) -> bool:
        """Whether the leader must be asked for new reads."""
        return bool(self._new)

    @property
    def has_confirmed(self) -> bool:
        """Whether reads wait for a log position to be applied."""
        return bool(self._confirmed)

    def add(self, on_ready: OnReply, deadline: float) -> None:
        """Add a read; `on_ready` is called once."""
        self._new.append(PendingRead(on_ready, deadline))

    def ask_leader(self, now: float) -> None:
        """Request the log position for the new reads, if there is a leader that knows it."""
        engine, leader = self._engine, self._engine.leader
        if leader is None or (engine.is_leader and not engine.is_settled_leader):
            return
        reads, self._new = self._new, []
        if engine.is_leader:
            engine.read_index(lambda index: self._confirm(reads, index))
        else:
            request_id = next(self._request_ids)
            self._asked[request_id] = now, reads
            self._send(leader, ReadRequest(request_id))

    def on_request(self, peer: str, request: ReadRequest, now: float) -> None:
        """Respond with the commit index when a majority has confirmed that this node leads."""
        self._engine.read_index(lambda index: self._send(peer, ReadResponse(request.id, index)))

    def on_response(self, peer: str, response: ReadResponse, now: float) -> None:
        """Process the leader's response; ignore it if no read waits for it."""
        # A node that is not the leader returns None: the request is sent again, maybe to another.
        if response.index is not None and response.id in self._asked:
            self._confirm(self._asked.pop(response.id)[1], response.index)

    def _confirm(self, reads: list[PendingRead], index: int | None) -> None:
        """Let reads wait for `index`; if it is None, the leader must be asked again."""
        if index is None:
            self._new.extend(reads)
            return
        for read in reads:
            read.index = index
        self._confirmed.extend(reads)

    def serve(self) -> None:
        """Complete all reads whose log position is applied."""
        applied = self._engine.applied_index
        ready = [r for r in self._confirmed if r.index is not None and r.index <= applied]
        if ready:
            self._confirmed = [r for r in self._confirmed if r.index is None or r.index > applied]
            for read in ready:
                read.on_ready(RequestAnswered(None, applied))

    def on_new_leader(self) -> None:
        """Make all reads without a response new, because there is another leader to ask."""
        for _, reads in self._asked.values():
            self._new.extend(reads)
        self._asked.clear()

    def sweep(self, now: float, error: CoterieError | None) -> None:
        """Fail reads that are too late, and repeat requests to the leader that may be lost.

        Args:
            error: the reason why no read can be served; None if some can.
        """

        def keep(read: PendingRead) -> bool:
            if now >= read.deadline:
                read.on_ready(RequestFailed(Timeout("no response in time", definite=True)))
            elif error is not None:
                read.on_ready(RequestFailed(error))
            else:
                return True
            return False

        self._new = [read for read in self._new if keep(read)]
        self._confirmed = [read for read in self._confirmed if keep(read)]
        leader = self._engine.leader
        for request_id, (sent_at, reads) in list(self._asked.items()):
            kept = [read for read in reads if keep(read)]
            if not kept:
                del self._asked[request_id]
                continue
            if leader is not None and sent_at <= now - self._ask_again_after:
                # The same id, so that the response to any copy counts: a leader with a slow disk may
                # need longer than that for each.
                self._send(leader, ReadRequest(request_id))
                sent_at = now
            self._asked[request_id] = sent_at, kept

    def close(self) -> None:
        """Fail all reads, because the node stops."""
        reads = [*self._new, *self._confirmed]
        for _, asked in self._asked.values():
            reads.extend(asked)
        for read in reads:
            read.on_ready(
                RequestFailed(ShuttingDown("this node stopped before the read was complete"))
            )
        self._new, self._confirmed, self._asked = [], [], {}
