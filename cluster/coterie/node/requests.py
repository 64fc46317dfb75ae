"""The requests of this node's clients: send them to the leader, and reply with their outcomes.

A request keeps its id when it is sent again, so the state machine executes it once.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from functools import partial
from typing import TypeAlias

from coterie import errors
from coterie.api.schema.base import (
    Abandon,
    Command,
    MemoryShareUsed,
    MemoryUsed,
    Outcome,
    Queued,
    Void,
    Withdrawn,
)
from coterie.api.sessions import KeepAlive, KeepAliveMany, SessionRenewed, SessionsRenewed
from coterie.machine.kernel.entry import RequestId, RequestOutcome
from coterie.machine.kernel.waits import Wait
from coterie.machine.undo import undo
from coterie.node.batcher import BYTES_LARGE, WORK_LARGE
from coterie.node.capacity import Capacity
from coterie.node.leadership import Leadership
from coterie.node.peers import Send
from coterie.node.pending import (
    OnReply,
    Pending,
    PendingRequest,
    Reply,
    RequestAnswered,
    RequestFailed,
    ignore_reply,
    no_leader,
    shutting_down,
    units_of,
)
from coterie.node.reads import Reads
from coterie.node.refusals import WATCHED, RecentRefusals
from coterie.node.replica import Replica
from coterie.node.settings import Counters, NodeSettings
from coterie.node.window import LARGE, places_of
from coterie.replication.engine import Engine
from coterie.wire.commands import COMMAND_BYTES_MAX, NewerThanLevel
from coterie.wire.frames import Forward, ForwardedRequest, ForwardRefused

_FORWARD_BYTES_MAX = 1 << 20
_FORWARD_REQUESTS_MAX = 1_000
_RENEWALS_MAX = 100

_SMALL_BYTES = 4 << 10
"""Commands up to this size are accepted while a log is full."""

_ROUTINE_EVERY_S = 0.1
"""Routine renewals cause at most one log entry in this time. They also go with any other write of their node."""

_ROUTINE_TTL_MS_MIN = 5_000

_Options: TypeAlias = tuple[int, bool, str]
"""`timeout_ms`, `waits_for_leader` and `principal` of a request."""

_Renewal: TypeAlias = tuple[KeepAlive, OnReply]


class Renewals:
    """Combines the keepalives that wait for the same round into one command, which costs a fraction of theirs.

    The command is created after they have arrived, so no session is renewed earlier than its client asked.

    Args:
        accept: accepts a command with its callback and options, or raises.

    Attributes:
        shared_until: until this time, routine renewals wait for further ones.
    """

    def __init__(self, accept: Callable[[Command, OnReply, int, bool, str], object]) -> None:
        self._accept = accept
        self._waiting: dict[_Options, list[_Renewal]] = {}
        self.shared_until = -math.inf

    def __bool__(self) -> bool:
        return bool(self._waiting)

    def add(self, command: KeepAlive, on_reply: OnReply, options: _Options) -> None:
        """Keep a keepalive until `submit`, or until there are enough for a command."""
        renewals = self._waiting.setdefault(options, [])
        if len(renewals) >= _RENEWALS_MAX:
            # A refusal goes to the caller, so that the limits of the node apply to these lists too.
            combined, on_combined = self._combined(renewals, options)
            self._accept(combined, on_combined, *options)
            renewals = self._waiting[options] = []
        renewals.append((command, on_reply))

    def submit(self) -> None:
        """Submit all keepalives."""
        waiting, self._waiting = self._waiting, {}
        for options, renewals in waiting.items():
            self._submit(*self._combined(renewals, options), options)

    def _combined(self, renewals: list[_Renewal], options: _Options) -> tuple[Command, OnReply]:
        if len(renewals) == 1:
            return renewals[0]
        sessions = tuple([command.session for command, _ in renewals])
        return KeepAliveMany(sessions), partial(self._on_reply, renewals, options)

    def _submit(self, command: Command, on_reply: OnReply, options: _Options) -> None:
        try:
            self._accept(command, on_reply, *options)
        except errors.CoterieError as error:
            on_reply(RequestFailed(error))

    def _on_reply(self, renewals: list[_Renewal], options: _Options, reply: Reply) -> None:
        if not isinstance(reply, RequestAnswered):
            for _, on_reply in renewals:
                on_reply(reply)
            return
        rows = reply.outcome.renewed if type(reply.outcome) is SessionsRenewed else ()
        renewed = {row[0]: row for row in rows}
        for command, on_reply in renewals:
            if row := renewed.get(command.session):
                on_reply(RequestAnswered(SessionRenewed(*row), reply.index))
            else:
                # Only a single keepalive has a refusal with the reason.
                self._submit(command, on_reply, options)


class Requests:
    """All writes in progress of one node. Times are monotonic seconds.

    Args:
        leadership: its batcher receives the requests while this node is the leader.
        can_propose: returns whether this node is the leader, and could append them now.
        wake: called if a round should follow soon.
    """

    def __init__(
        self,
        settings: NodeSettings,
        *,
        engine: Engine,
        replica: Replica,
        leadership: Leadership,
        capacity: Capacity,
        refusals: RecentRefusals,
        can_propose: Callable[[], bool],
        reads: Reads,
        counters: Counters,
        send: Send,
        clock: Callable[[], float],
        wake: Callable[[], None],
    ) -> None:
        self.pending = Pending(limit=settings.pending_max, round_trip=settings.round_trip)
        self._is_draining = False
        self._settings = settings
        self._engine = engine
        self._replica = replica
        self._leadership = leadership
        self._capacity = capacity
        self._refusals = refusals
        self._can_propose = can_propose
        self._reads = reads
        self._counters = counters
        self._send = send
        self._clock = clock
        self._wake = wake
        # Numbers of the requests that the next round sends.
        self._new: list[int] = []
        self._renewals = Renewals(self._accept)
        self._is_checking_loss = False
        # Waiting requests of disconnected clients whose outcome is not certain yet.
        self._abandoned: dict[int, PendingRequest] = {}
        # Outcomes of closes and deletions whose clean-up is still pending.
        self._closing: dict[int, Outcome] = {}

    # ---- from clients

    def submit(
        self,
        command: Command,
        on_reply: OnReply,
        timeout_ms: int,
        key: str | None,
        fingerprint: bytes | None,
        waits_for_leader: bool,
        principal: str,
        is_windowed: bool,
    ) -> int:
        """Accept a command, and return its number; see `NodeApi.submit`."""
        if type(command) is KeepAlive and _can_combine(command):
            if not self._new and not self._may_wait(command):
                self._renewals.shared_until = self._clock() + _ROUTINE_EVERY_S
            else:
                self._renewals.add(command, on_reply, (timeout_ms, waits_for_leader, principal))
                return 0
        return self._accept(
            command,
            on_reply,
            timeout_ms,
            waits_for_leader,
            principal,
            key,
            fingerprint,
            is_windowed,
        )

    def _may_wait(self, command: KeepAlive) -> bool:
        """Return whether a renewal is routine, and follows another so closely that it waits for further ones.

        It is not routine if half of the TTL is over, nor if the session has just been renewed: its client is waiting.
        """
        machine = self._replica.machine
        session = machine.sessions.get(command.session)
        return (
            session is not None
            and session.ttl_ms >= _ROUTINE_TTL_MS_MIN
            and not session.revoked
            and 0.5 < (session.deadline_ms - machine.now_ms) / session.ttl_ms < 0.95
            and self._clock() < self._renewals.shared_until
        )

    def _accept(
        self,
        command: Command,
        on_reply: OnReply,
        timeout_ms: int,
        waits_for_leader: bool,
        principal: str,
        key: str | None = None,
        fingerprint: bytes | None = None,
        is_windowed: bool = False,
    ) -> int:
        pending = self.pending
        if pending.is_full:
            raise errors.Overloaded(
                f"this node has {len(pending)} requests in progress; try again in a second"
            )
        try:
            body = self._replica.codec.encode(command)
        except NewerThanLevel as error:
            raise errors.Refused(
                f"{error}: finish its upgrade first, with `coterie upgrade finish`",
                code="upgrade_not_finished",
                status=409,
                reason={},
            ) from None
        if len(body) > COMMAND_BYTES_MAX:
            # Checked before the log, because the size of an entry is limited, and a leader stops if
            # an entry is too large.
            raise errors.Refused(
                f"the request takes {len(body)} bytes in the log, but the limit is "
                f"{COMMAND_BYTES_MAX}; divide it",
                code="too_large",
                status=413,
                reason={},
            )
        if len(body) > _SMALL_BYTES and not command.is_urgent:
            self._capacity.check_log(self._engine)
        quota = None
        if principal:
            quota = pending.urgent if command.is_urgent else pending.ordinary
            if not quota.take(principal, units_of(body)):
                raise errors.ShareExceeded(
                    f'"{principal}" has as many writes in progress at this node as remain for all '
                    "others; try again in a second"
                )
        seq, now = pending.next_seq(), self._clock()
        machine = self._replica.machine
        applied = 0 if key is None else machine.index
        work, size, places, owner = command.size, len(body), 0, principal
        if is_windowed:
            if (work > WORK_LARGE or size > BYTES_LARGE) and not command.is_urgent:
                owner += LARGE
            places = places_of(work, size)
            pending.window.enter(owner, places)
        encoded = ForwardedRequest(seq, body, key, fingerprint, applied, False, work, principal)
        deadline, parks_for = now + timeout_ms / 1000, getattr(command, "wait_ms", 0) / 1000
        pending.add(
            PendingRequest(
                encoded, on_reply, now, deadline, parks_for, waits_for_leader, quota, places, owner
            )
        )
        if not self._new and (self._can_propose() or not self._engine.is_leader):
            self._wake()
        # Otherwise it is sent with the earlier ones, or in the round in which the next entry may follow.
        self._new.append(seq)
        self._counters.commands_taken += 1
        return seq

    def issue(
        self, command: Command, on_reply: OnReply = ignore_reply, principal: str = ""
    ) -> None:
        """Accept an internal command, such as one that undoes a grant that no client received.

        It is never refused and has no deadline. It is repeated until it is applied, unless the
        process ends.

        Args:
            principal: the principal of the client that has caused it, whose turns it takes.
        """
        seq, now = self.pending.next_seq(), self._clock()
        body = self._replica.codec.encode(command)
        encoded = ForwardedRequest(seq, body, internal=True, work=command.size, principal=principal)
        self.pending.add(PendingRequest(encoded, on_reply, now, math.inf, 0.0, is_abandoned=True))
        self._new.append(seq)
        self._wake()

    def abandon(self, seq: int, *, is_cancelled: bool) -> None:
        """Give up a request whose client has disconnected; see `NodeApi.abandon`."""
        request = self.pending.get(seq)
        if request is None:
            return
        request.is_abandoned, request.is_cancelled = True, is_cancelled
        request.on_reply = ignore_reply
        if not request.attempts:
            self.pending.remove(seq)
        elif request.is_parked:
            self.pending.remove(seq)
            self._abandon_wait(seq, request)

    def drain(self) -> None:
        """Let parked requests leave their queues, now and in the future.

        If a lock were granted after this node has stopped, its client would not know that it holds
        the lock. Such a request ends with ShuttingDown when it has left its queue.
        """
        self._is_draining = True
        self._renewals.submit()
        for seq, request in self.pending.items():
            if request.is_parked:
                self._withdraw(seq, request)

    def fail_clients(self, error: errors.CoterieError) -> None:
        """Reply with an error to all requests whose client still waits."""
        self._renewals.submit()
        for seq, request in self.pending.items():
            if not request.is_abandoned:
                self._fail(seq, error)

    def close(self) -> None:
        """Reply to all requests, because the node stops."""
        self._renewals.submit()
        error = errors.ShuttingDown(
            "this node stopped before it received the outcome", definite=False
        )
        for seq in dict(self.pending.items()):
            self._fail(seq, error)

    # ---- to the leader

    def renewals_due_in(self, now: float) -> float:
        """Return the seconds until routine renewals need a round, also those that arrive meanwhile."""
        left = self._renewals.shared_until - now
        return max(left, 0.0) if left > 0 or (self._renewals and not self._new) else math.inf

    def submit_renewals(self, now: float) -> None:
        """Submit the renewals that wait, if their time has come or other requests cause an entry."""
        renewals = self._renewals
        if renewals and (self._new or now >= renewals.shared_until):
            renewals.shared_until = now + _ROUTINE_EVERY_S
            renewals.submit()

    @property
    def has_new(self) -> bool:
        """Whether requests wait for `send_new`."""
        return bool(self._new)

    def send_new(self, now: float) -> None:
        """Send the requests that were accepted since the last round."""
        leader = self._engine.leader
        if leader is None:
            # They are sent with all unresolved requests when there is a leader.
            self._new.clear()
        elif leader == self._settings.node or not self._is_leader_busy():
            new, self._new = self._new, []
            self._forward(self.pending.get_each(new), now)

    def send_unresolved(self, now: float) -> None:
        """Send all requests that are not parked, to a new leader or on a new connection."""
        self._renewals.submit()
        self._new.clear()
        self.pending.mark_all_unsent()
        self._forward([request for _, request in self.pending.unparked()], now)

    def on_refused(self, peer: str, refused: ForwardRefused, now: float) -> None:
        """Handle the requests for which the leader had no space."""
        if refused.boot == self._replica.origin.boot:
            for seq in refused.seqs:
                self._refuse(seq)

    def sweep(self, now: float) -> None:
        """Fail requests that are too late, and send again requests that may be lost."""
        settings, leader = self._settings, self._engine.leader
        leader_lost_at = self._leadership.lost_at
        overdue: list[PendingRequest] = []
        for seq, request in self.pending.items():
            if now >= request.deadline:
                self._fail(seq, _timeout(request, leader))
            elif request.is_parked:
                continue  # The request keeps its position in the queue during an election.
            elif leader is None:
                # For a request that was sent, wait for its outcome. One that was not sent is
                # handled like a read.
                since = max(leader_lost_at, request.accepted_at if request.attempts else -math.inf)
                # Commands that free resources wait for any leader, except while this node shuts
                # down.
                waits = request.waits_for_leader or (request.is_abandoned and not self._is_draining)
                if not waits and now - since >= settings.no_leader_after:
                    self._fail(seq, no_leader(definite=not request.attempts))
            elif request.is_sent:
                timeout = settings.resend_after * min(request.attempts, 8)
                if now - request.sent_at >= timeout:
                    overdue.append(request)
        if overdue:
            self._resend_if_lost(overdue, now)
        if leader is not None and not len(self.pending) and self._has_former_waits():
            # Any command of this process makes the state machine remove the waits of the previous
            # one.
            self.issue(Abandon(0))

    def _is_leader_busy(self) -> bool:
        """Return whether the leader already has enough requests. More would fill the connection and
        break it.
        """
        return self.pending.sent_bytes >= self._settings.forward_bytes_max

    def _forward(self, requests: list[PendingRequest], now: float) -> None:
        """Send requests to the leader: to the local batcher, or in frames of up to one megabyte."""
        leader, pending, counters = self._engine.leader, self.pending, self._counters
        if leader is None or not requests:
            return
        origin = self._replica.origin
        # They cover all entries applied so far.
        ack, applied = pending.ack, self._replica.machine.index
        if leader == self._settings.node:
            for request in requests:
                counters.commands_resent += request.attempts > 0
                pending.mark_sent(request, now)
            batcher = self._leadership.term.batcher
            for seq in batcher.add(origin, ack, [one.encoded for one in requests], applied):
                self._refuse(seq)
            return
        part: list[ForwardedRequest] = []
        size = 0
        for position, request in enumerate(requests):
            if not request.is_sent and self._is_leader_busy():
                # Sent when outcomes arrive, before all newer requests.
                self._new += [later.encoded.seq for later in requests[position:]]
                break
            counters.commands_forwarded += 1
            counters.commands_resent += request.attempts > 0
            pending.mark_sent(request, now)
            part.append(request.encoded)
            size += len(request.encoded.body)
            if size >= _FORWARD_BYTES_MAX or len(part) >= _FORWARD_REQUESTS_MAX:
                self._send(leader, Forward(origin.boot, ack, tuple(part), applied))
                part, size = [], 0
        if part:
            self._send(leader, Forward(origin.boot, ack, tuple(part), applied))

    def _refuse(self, seq: int) -> None:
        """Handle a full queue on the leader. The error is definite only if no other copy of the
        request can be in progress.
        """
        request = self.pending.get(seq)
        if request is None or request.is_parked:
            return
        if request.encoded.internal:
            request.sent_at = -math.inf  # The next sweep sends it again.
        else:
            detail = "the queue of the leader is full; try again in a second"
            self._fail(seq, errors.Overloaded(detail, definite=request.attempts <= 1))

    def _resend_if_lost(self, overdue: list[PendingRequest], now: float) -> None:
        """Send those requests again that still have no outcome after two linearizable reads.

        On a slow link, they may still be in transit. The first read reaches the leader after them,
        and the second one includes the entry that was in progress then. The leader's own requests
        cannot be lost, but only refused.
        """

        def resend(reply: Reply) -> None:
            self._is_checking_loss = False
            # If the oldest one has its outcome now, the others may still be in the leader's queue.
            if isinstance(reply, RequestAnswered) and overdue[0].is_sent:
                lost = [one for one in overdue if one.is_sent and one.sent_at < now]
                self._forward(lost, self._clock())

        refused = [one for one in overdue if one.sent_at == -math.inf]
        if refused:
            self._forward(refused, now)
        elif not self._engine.is_leader and not self._is_checking_loss:
            self._is_checking_loss = True
            self._reads.add(lambda _: self._reads.add(resend, math.inf), math.inf)

    def _has_former_waits(self) -> bool:
        """Return whether requests of this node's previous process still wait in queues; their
        clients have disconnected.
        """
        (node, boot), requests = self._replica.origin, self._replica.machine.requests
        return bool(requests.first_wait_before(node, boot)) and requests.origins[node].boot < boot

    # ---- outcomes

    def on_entry(self, index: int, outcomes: Sequence[RequestOutcome]) -> None:
        """Reply to the requests of this node in an applied entry. A leader also hurries to notify the
        nodes of the other requests.
        """
        if self._closing:
            closing, self._closing = self._closing, {}
            for seq, closed in closing.items():
                self._on_outcome(seq, closed, index)
        node, boot = self._replica.origin
        leads = self._leadership.term.clock is not None
        for one in outcomes:
            request = one.request
            if request.node != node:
                if leads:
                    self._engine.notify_soon(request.node)
            elif request.boot == boot:
                self._on_outcome(request.seq, one.outcome, index)

    def on_snapshot(self, index: int) -> None:
        """Reply to the requests that a snapshot includes; its tables contain their outcomes."""
        machine, origin = self._replica.machine, self._replica.origin
        for seq in sorted(self._abandoned):
            outcome = machine.answer(RequestId(*origin, seq))
            if outcome is not None and type(outcome) is not Queued:
                self._on_outcome(seq, outcome, index)
        for seq in dict(self.pending.items()):
            outcome = machine.answer(RequestId(*origin, seq))
            if outcome is not None:
                self._on_outcome(seq, outcome, index)
        for seq in machine.waits_of(origin):
            if self.pending.get(seq) is None:
                # The client disconnected before the snapshot showed that the request is in a queue.
                self._abandon_wait(seq, None)

    def _on_outcome(self, seq: int, outcome: Outcome, index: int) -> None:
        # `isinstance` is slow for Structs, and this runs for each request.
        kind, machine = type(outcome), self._replica.machine
        if kind is Queued:
            request = self.pending.park(seq)
            if request is None or request.is_abandoned:
                # Abandoned before it was applied: only this node can remove it from its queue.
                self._abandon_wait(seq, self.pending.remove(seq))
            elif self._is_draining:
                self._withdraw(seq, request)
        elif machine.core.pending and machine.is_closing(outcome):
            # After the response, the client expects that all these objects are free or gone.
            self._closing[seq] = outcome
            self.pending.leave_window(seq)
        elif kind is not Void:
            # Void is the outcome of a late copy of a request that was already answered or
            # abandoned.
            request = self.pending.remove(seq)
            if request is None:
                if seq in self._abandoned:
                    self._undo(self._abandoned.pop(seq), outcome)
                return
            if request.is_abandoned and request.is_final:
                self._undo(request, outcome)
            if kind is Withdrawn and request.is_leaving:
                # The withdrawal is applied, so the request was certainly never granted.
                request.on_reply(RequestFailed(shutting_down()))
            elif kind in WATCHED:
                self._reply_at_limit(request, outcome, index)
            else:
                request.on_reply(RequestAnswered(outcome, index))

    def _reply_at_limit(self, request: PendingRequest, outcome: Outcome, index: int) -> None:
        """Reply with an outcome that can be, or contain, a refusal for capacity."""
        body, principal = request.encoded.body, request.encoded.principal
        self._refusals.add_outcome(outcome, partial(self._replica.codec.decode, body), principal)
        if type(outcome) is MemoryShareUsed or type(outcome) is MemoryUsed:
            # The same error as before the log.
            request.on_reply(RequestFailed(self._capacity.error_of(outcome, principal)))
        else:
            request.on_reply(RequestAnswered(outcome, index))

    def _fail(self, seq: int, error: errors.CoterieError) -> None:
        request = self.pending.remove(seq)
        if request is not None:
            request.on_reply(RequestFailed(error))
            if request.is_parked:
                self._abandon_wait(seq, request)

    def _abandon_wait(self, seq: int, request: PendingRequest | None) -> None:
        """Remove the parked request of a disconnected client from its queue."""
        if request is not None and request.is_final:
            self._abandoned[seq] = request
        self._end_wait(seq)

    def _withdraw(self, seq: int, request: PendingRequest) -> None:
        """Remove a parked request from its queue, and respond to its client afterwards."""
        if not request.is_leaving:
            request.is_leaving = True
            self._end_wait(seq)

    def _end_wait(self, seq: int) -> None:
        """End a wait by a command, because replicated queues can only change through the log."""

        def forget(_: Reply) -> None:
            # After this command is applied, no outcome of the wait can follow.
            self._abandoned.pop(seq, None)

        wait = self._replica.machine.requests.answer(RequestId(*self._replica.origin, seq))
        if type(wait) is Wait:
            self.issue(Abandon(seq), forget, wait.principal)
        else:
            self.issue(Abandon(seq), forget)

    def _undo(self, request: PendingRequest, outcome: Outcome) -> None:
        """Undo a grant that its client will never receive."""
        has_key = request.encoded.key is not None
        for command in undo(outcome, has_key=has_key):
            self.issue(command, principal=request.encoded.principal)


def _can_combine(command: KeepAlive) -> bool:
    return command.ttl_ms is None and not command.revoked and command.session.isascii()


def _timeout(request: PendingRequest, leader: str | None) -> errors.CoterieError:
    """Return the error for a request whose deadline has passed."""
    if request.attempts:
        return errors.Timeout(
            "no response in time; repeat the request with the same Idempotency-Key"
        )
    if leader is not None:
        return errors.Overloaded(
            "the leader did not accept the request in time; try again in a second"
        )
    return no_leader(definite=True)
