"""A node without replication, for tests: the real state machine behind the interface of a node.

Every command is encoded, put into a log entry and applied as in production; only the log, the peers
and the clock are missing. Time stands still until `advance` is called.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from coterie.api.schema import levels
from coterie.api.schema.base import Abandon, Command, Outcome, Queued
from coterie.api.schema.levels import RaiseLevel
from coterie.errors import CoterieError, NoLeader, Refused
from coterie.machine.kernel.entry import Group, LogEntry, LogRequest, Origin
from coterie.machine.machine import Machine
from coterie.machine.undo import undo
from coterie.node import schedules
from coterie.node.membership import change
from coterie.node.peers import ClusterStatus, NodeStatus
from coterie.node.pending import OnReply, RequestAnswered, RequestFailed
from coterie.node.recovery import RestoreOptions
from coterie.node.refusals import RecentRefusals
from coterie.node.settings import Counters
from coterie.node.window import WriteWindow
from coterie.shares import FairQuota
from coterie.storage.backups import BackupInfo, BackupStream
from coterie.wire import commands, snapshot
from coterie.wire.frames import MembersRequest
from coterie.wire.members import Member, Members


def _ignore(reply: RequestAnswered | RequestFailed) -> None:
    """Ignore the reply to an internal command."""


def _initialized() -> Refused:
    detail = "n1 already belongs to a cluster; to found a new one, all nodes must be empty"
    return Refused(detail, code="already_initialized", status=409, reason={})


@dataclass(slots=True)
class _PendingRequest:
    on_reply: OnReply
    has_key: bool
    decode: Callable[[], Command]
    principal: str
    is_parked: bool = False
    is_abandoned: bool = False


class LocalNode:
    """A single node that is always the leader, unless a test changes this.

    Args:
        wall_ms: initial wall clock in ms since 1970. It then advances with cluster time, and the
            due times of schedules are computed. None: the wall clock is always 0, and no due times are
            computed.

    Attributes:
        refuse_with: an error that `submit` raises.
        fail_with: an error with which commands and reads fail.
        is_silent: commands and reads are accepted and never answered.
        taken: all commands in order of arrival.
        abandoned: handles passed to `abandon`.
        members: the members of the cluster; only n1 exists.
        http, fronts: the addresses in its status.
        memory_quota: bytes for the state.
    """

    def __init__(self, *, wall_ms: int | None = None) -> None:
        self.machine = Machine()
        self.counters = Counters()
        self.refusals = RecentRefusals("n1", lambda: self.machine, lambda: self._time_ms / 1000)
        self.window = WriteWindow()
        self.refuse_with: CoterieError | None = None
        self.fail_with: CoterieError | None = None
        self.is_silent = False
        self.leader: str | None = "n1"
        self.memory_quota = 4 << 30
        self.taken: list[Command] = []
        self.abandoned: list[int] = []
        self.members = Members("0" * 32, {"n1": Member("127.0.0.1:7201", "1" * 32)})
        self.http = "127.0.0.1:0"
        self.fronts = {"ticketd": "127.0.0.1:9000"}
        self._time_ms = 1_000
        self._wall_ahead_ms = None if wall_ms is None else wall_ms - self._time_ms
        self._due_times_asked = 0
        self._index = 0
        self._next_seq = 1
        self._waiting: dict[int, _PendingRequest] = {}
        self._fresh: list[LogRequest] = []
        # The principals of those among them that are in the window.
        self._windowed: list[str] = []
        self._listeners: dict[Callable[[], None], None] = {}

    def quotas(self) -> dict[str, FairQuota]:
        return {"memory-bytes": self.machine.core.accounts.as_quota(self.memory_quota)}

    def submit(
        self,
        command: Command,
        on_reply: OnReply,
        *,
        timeout_ms: int = 10_000,
        key: str | None = None,
        fingerprint: bytes | None = None,
        waits_for_leader: bool = False,
        principal: str = "",
        is_windowed: bool = False,
    ) -> int:
        if self.refuse_with is not None:
            raise self.refuse_with
        if self.is_silent or self.fail_with is not None:
            self.taken.append(command)
            if self.fail_with is not None:
                asyncio.get_running_loop().call_soon(on_reply, RequestFailed(self.fail_with))
            return self._number()
        handle = self._take(command, on_reply, key, fingerprint, principal)
        if is_windowed:
            self.window.enter(principal, 1)
            self._windowed.append(principal)
        return handle

    def issue(
        self, command: Command, on_reply: OnReply = _ignore, /, *, principal: str = ""
    ) -> None:
        self._take(command, on_reply, None, None, principal)

    def _take(
        self,
        command: Command,
        on_reply: OnReply,
        key: str | None,
        fingerprint: bytes | None,
        principal: str,
    ) -> int:
        seq = self._number()
        self.taken.append(command)
        codec = commands.at(self.machine.level)
        decode = partial(codec.decode, codec.encode(command))
        self._waiting[seq] = _PendingRequest(on_reply, key is not None, decode, principal)
        self._apply_soon(LogRequest(seq, decode(), key, fingerprint, self.machine.index, principal))
        return seq

    def _apply_soon(self, request: LogRequest) -> None:
        """Add a request to the next log entry."""
        self._fresh.append(request)
        if len(self._fresh) == 1:
            asyncio.get_running_loop().call_soon(self._seal)

    def abandon(self, handle: int, /, *, is_cancelled: bool = False) -> None:
        self.abandoned.append(handle)
        waiting = self._waiting.get(handle)
        if waiting is not None:
            waiting.is_abandoned = True
            is_final = is_cancelled or not waiting.has_key
            waiting.on_reply = partial(self._undo, waiting.has_key) if is_final else _ignore
            if waiting.is_parked:
                self._fresh.append(LogRequest(self._number(), Abandon(handle)))
                self._seal()

    def _undo(self, has_key: bool, reply: RequestAnswered | RequestFailed) -> None:
        if isinstance(reply, RequestAnswered) and reply.outcome is not None:
            for command in undo(reply.outcome, has_key=has_key):
                self.issue(command)

    def read(self, on_ready: OnReply, *, timeout_ms: int = 10_000) -> None:
        loop = asyncio.get_running_loop()
        if self.is_silent:
            return
        if self.fail_with is not None:
            loop.call_soon(on_ready, RequestFailed(self.fail_with))
        elif self.leader is None:
            loop.call_soon(on_ready, RequestFailed(NoLeader("no leader")))
        else:
            loop.call_soon(on_ready, RequestAnswered(None, self._index))

    def finish_upgrade(self, on_reply: OnReply) -> None:
        self.submit(RaiseLevel(levels.LEVEL, "0"), on_reply)

    def init(self, restore: RestoreOptions | None, on_reply: OnReply) -> None:
        raise _initialized()

    def receive_backup(self, name: str, offset: int, data: bytes) -> None:
        raise _initialized()

    def change_members(self, request: MembersRequest, on_reply: OnReply) -> None:
        try:
            self.members = change(self.members, request, {})
        except Refused as error:
            on_reply(RequestFailed(error))
        else:
            on_reply(RequestAnswered(None, self._index))

    def transfer(self, to: str | None, on_reply: OnReply) -> None:
        if self.fail_with is not None:
            on_reply(RequestFailed(self.fail_with))
            return
        self.leader = to or self.leader
        on_reply(RequestAnswered(None, self._index))

    def backup(self) -> BackupStream:
        info = BackupInfo(
            cluster="test",
            cluster_id=self.members.cluster_id,
            node="n1",
            index=self._index,
            term=1,
            last_token=self.machine.tokens.last,
            level=self.machine.level,
            wall_ms=self.wall_ms(),
            version="0",
        )
        return BackupStream(info, lambda: snapshot.save(self.machine))

    def advance(self, ms: int) -> None:
        """Advance cluster time; every deadline on the way gets its own log entry."""
        until = self._time_ms + ms
        while (due_ms := self.next_due_ms()) is not None and due_ms <= until:
            self._time_ms = max(self._time_ms, due_ms)
            self._apply(())
        self._time_ms = until

    def next_due_ms(self) -> int | None:
        """Return the cluster time of the next deadline, or None."""
        due_ms = self.machine.next_deadline_ms()
        wall_due_ms = self.machine.next_wall_ms()
        if self._wall_ahead_ms is None or wall_due_ms is None:
            return due_ms
        schedule_ms = wall_due_ms - self._wall_ahead_ms
        return schedule_ms if due_ms is None else min(due_ms, schedule_ms)

    def wall_ms(self) -> int:
        """Return the wall clock."""
        return 0 if self._wall_ahead_ms is None else self._time_ms + self._wall_ahead_ms

    def pass_without_leader(self, ms: int) -> None:
        """Advance only the wall clock: cluster time stands still without a leader."""
        assert self._wall_ahead_ms is not None
        self._wall_ahead_ms += ms
        self.advance(0)

    def carry_out(self, command: Command) -> Outcome:
        """Apply an internal command immediately, and return its outcome."""
        seq = self._number()
        return (self._apply((LogRequest(seq, command),)) | self._catch_up())[seq]

    def on_applied(self, callback: Callable[[], None], /) -> Callable[[], None]:
        self._listeners[callback] = None
        return lambda: self._listeners.pop(callback, None)

    def now_ms(self) -> int:
        return self._time_ms

    @property
    def cluster_id(self) -> str | None:
        return self.members.cluster_id

    @property
    def applied_index(self) -> int:
        return self._index

    @property
    def in_progress(self) -> int:
        return sum(not waiting.is_parked for waiting in self._waiting.values())

    @property
    def parked(self) -> int:
        return len(self._waiting) - self.in_progress

    def stale_ms(self) -> int | None:
        return 0 if self.leader is not None else 1234

    def status(self) -> ClusterStatus:
        why = None if self.leader is not None else "no leader"
        here = NodeStatus(
            id="n1",
            http=self.http,
            state="leader" if self.leader == "n1" else "follower",
            applied=self._index,
            lag=0,
            connected=True,
            last_heard_ms=0,
            digest=self.machine.digest,
            version="0",
            fronts=self.fronts,
            newest_level=levels.LEVEL,
            address=self.members.nodes["n1"].address,
            member="voter",
            lag_ms=0,
            limits_reached=self.refusals.reached(),
        )
        return ClusterStatus(
            cluster="test",
            node="n1",
            leader=self.leader,
            term=1,
            commit=self._index,
            applied=self._index,
            digest=self.machine.digest,
            role=here.state,
            ready=why is None,
            why_not_ready=why,
            stale_ms=self.stale_ms(),
            nodes=(here,),
            quota=self.memory_quota,
            cluster_id=self.cluster_id,
            level=self.machine.level,
            voters=self.members.voters,
        )

    def _number(self) -> int:
        seq, self._next_seq = self._next_seq, self._next_seq + 1
        return seq

    def _seal(self) -> None:
        while self._windowed:
            self.window.leave(self._windowed.pop(), 1)
        fresh, self._fresh = self._fresh, []
        self._apply(tuple(fresh))
        self._catch_up()

    def _catch_up(self) -> dict[int, Outcome]:
        unclaimed: dict[int, Outcome] = {}
        while self.machine.is_behind:
            unclaimed |= self._apply(())
        return unclaimed

    def _apply(self, requests: tuple[LogRequest, ...]) -> dict[int, Outcome]:
        """Apply one entry, respond to waiting requests, and return the outcomes of the others."""
        self._index += 1
        unclaimed: dict[int, Outcome] = {}
        # If a parked request were acknowledged, it would leave its queue.
        ack = min((*self._waiting, *(request.seq for request in requests)), default=self._next_seq)
        delivered = self._index - 1
        groups = (Group(Origin("n1", 1), ack, requests, delivered),) if requests else ()
        for answer in self.machine.apply(
            self._index, LogEntry(self._time_ms, self.wall_ms(), groups, self.memory_quota)
        ):
            seq = answer.request.seq
            waiting = self._waiting.get(seq)
            if waiting is None:
                unclaimed[seq] = answer.outcome
            elif isinstance(answer.outcome, Queued):
                waiting.is_parked = True
                if waiting.is_abandoned:
                    # Its client gave up before the request reached its queue.
                    self._apply_soon(LogRequest(self._number(), Abandon(seq)))
            else:
                del self._waiting[seq]
                self.refusals.add_outcome(answer.outcome, waiting.decode, waiting.principal)
                waiting.on_reply(RequestAnswered(answer.outcome, self._index))
        for listener in list(self._listeners):
            listener()
        self._answer_schedules()
        return unclaimed

    def _answer_schedules(self) -> None:
        """Compute the next due times of schedules, as a leader does."""
        if self._wall_ahead_ms is None:
            return
        commands: list[Command] = []
        for wanted in self.machine.schedules.due_times.requests(self._due_times_asked):
            self._due_times_asked = wanted.revision
            try:
                commands.append(schedules.answer(wanted, self.wall_ms()))
            except ValueError:
                continue
        if commands:
            self._apply(tuple(LogRequest(self._number(), command) for command in commands))
