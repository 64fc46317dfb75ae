"""Planted bugs in the engine, its journal and its snapshots: each disables one safety check.

They are patches of `coterie.replication`, named by the guards in its `README.md`. They work in
the simulator and in real processes.
"""

from __future__ import annotations

import contextlib
import hashlib
import sys
import zlib
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any, Final
from unittest import mock

from msgspec.structs import replace

from coterie.replication import engine as engine_module
from coterie.replication.engine import Engine
from coterie.replication.guard import NormalisedAppend, ReadIndex, normalise
from coterie.storage import copies
from coterie.storage import disk as disk_module
from coterie.storage import journal as journal_module
from coterie.storage import snapshots as snapshots_module
from coterie.storage.disk import DiskFailed, OsDisk
from coterie.storage.identity import Identity
from coterie.storage.journal import Journal
from coterie.wire.frames import (
    Append,
    AppendResponse,
    PreVoteRequest,
    Snapshot,
    TermNotice,
    TimeoutNow,
    VoteResponse,
)
from jepsen.zoo.bug import Plant, Real, Simulated, replaced, together

Off = AbstractContextManager[Any]

_LOST = frozenset({"K12 durability", "K1 linearizable locks", "K2 tokens", "K15 hygiene"})
_TORN = frozenset({"K2 mutual exclusion", "K11 equal replicas"})


def _handled(kind: type, handler: Callable[[Engine, Any, Any], None]) -> Off:
    """Replace the handler of one type of message."""
    return replaced(engine_module, _HANDLERS={**engine_module._HANDLERS, kind: handler})


def _simulated_disk() -> Any:
    """Return the simulator's disk; None outside the simulator."""
    module = sys.modules.get("jepsen.simulation.disk")
    return None if module is None else module.SimDisk


# ---- G1 to G3: data is durable before messages rely on it


def _hard_state_not_loaded() -> Off:
    """Term and vote are initialised from the log instead of their stored values."""
    recover, refuse = Engine._recover, journal_module._Replay._refuse

    def forgetful(self: Engine, state: Any) -> None:
        journal = self.journal
        journal._term = journal[-1][2]
        journal._vote = None
        journal.setCurrentTerm(journal._term, None)
        recover(self, state)

    def lenient(self: Any, reason: str) -> None:
        # Entries of a forgotten term may precede those of an earlier one.
        if not reason.startswith("term "):
            refuse(self, reason)

    return together(
        # Otherwise the node would first stop as an old copy, because its term has gone back.
        replaced(copies, is_old_copy=lambda *_: False),
        replaced(Identity, check_not_a_copy=lambda _: None),
        replaced(Engine, _recover=forgetful),
        replaced(journal_module._Replay, _refuse=lenient),
    )


def _vote_not_loaded() -> Off:
    """The term is stored, but the vote in it is forgotten."""
    recover = Engine._recover

    def forgetful(self: Engine, state: Any) -> None:
        self.journal._vote = None
        self.journal.setCurrentTerm(self.journal._term, None)
        recover(self, state)

    return replaced(Engine, _recover=forgetful)


def _unsynced(prefix: str) -> Off:
    """Syncs of these files do nothing."""
    sync = disk_module._OsFile.sync

    def lazy(self: Any) -> None:
        if not self._name.startswith(prefix):
            sync(self)

    real, simulated = replaced(disk_module._OsFile, sync=lazy), _simulated_disk()
    if simulated is None:
        return real
    sync_inode = simulated.sync_inode

    def lazy_inode(self: Any, inode: Any, name: str) -> None:
        if not name.startswith(prefix):
            sync_inode(self, inode, name)

    return together(real, replaced(simulated, sync_inode=lazy_inode))


def _journal_not_synced() -> Off:
    """The journal is never synced."""
    return _unsynced("journal-")


def _snapshots_not_synced() -> Off:
    """Snapshots are never synced."""
    return _unsynced("snapshot-")


def _directory_not_synced() -> Off:
    """Directory operations are never synced."""
    real, simulated = replaced(OsDisk, sync_directory=lambda self: None), _simulated_disk()
    if simulated is None:
        return real
    return together(real, replaced(simulated, sync_directory=lambda self: None))


def _send_before_sync() -> Off:
    """Messages are sent before the disk sync."""

    def begin_flush(
        self: Engine, send: Callable[[str, bytes], object], push: Callable[[], None]
    ) -> bool:
        out, self._out = self._out, []
        for peer, _, frame in out:
            send(peer, frame)
        return bool(self.journal.begin_sync())

    return replaced(Engine, begin_flush=begin_flush)


def _failed_sync_ignored() -> Off:
    """A failed sync is logged, and the node continues."""
    wait = Journal.wait_for_disk

    def careless(self: Journal) -> None:
        with contextlib.suppress(DiskFailed):
            wait(self)

    return replaced(Journal, wait_for_disk=careless)


def _commit_index_trusted() -> Off:
    """After a start, the whole log counts as committed."""
    recover = Engine._recover

    def trusting(self: Engine, state: Any) -> None:
        recover(self, state)
        self._SyncObj__raftCommitIndex = self.last_index

    return replaced(Engine, _recover=trusting)


# ---- G4: appends ---------------------------------------------------------------------------------


def _not_normalised() -> Off:
    """The library's handler gets appends unchanged."""

    def as_it_is(append: Append, log: object, floor: int) -> NormalisedAppend:
        return NormalisedAppend(
            append.prev_index, append.prev_term, append.entries, append.commit_index, None
        )

    return replaced(engine_module, normalise=as_it_is)


def _claims_too_much() -> Off:
    """The response to an append confirms the whole log, not only the verified part."""

    def generous(append: Append, log: Any, floor: int) -> NormalisedAppend:
        return replace(normalise(append, log, floor), claim=None)

    return replaced(engine_module, normalise=generous)


def _commit_beyond_proof() -> Off:
    """The commit index of an append applies to the whole log, not only to the verified part."""

    def generous(append: Append, log: Any, floor: int) -> NormalisedAppend:
        normal = normalise(append, log, floor)
        return replace(normal, commit_index=append.commit_index)

    return replaced(engine_module, normalise=generous)


# ---- G5: snapshots -------------------------------------------------------------------------------


def _snapshot_commits() -> Off:
    """Snapshot messages move the commit index to min(leader's, own last index), as in the library."""
    commits: dict[tuple[int, int], int] = {}
    send, receive = Engine._send_snapshot, Engine._on_snapshot

    def sending(self: Engine, peer: Any, chunk: Any) -> None:
        commits[self.term, self._leading.reads.beat] = self.commit_index
        send(self, peer, chunk)

    def receiving(self: Engine, peer: Any, message: Snapshot) -> None:
        receive(self, peer, message)
        reported = min(commits.get((message.term, message.beat), 0), self.last_index)
        if message.term == self.term and reported > self.commit_index:
            self._SyncObj__raftCommitIndex = reported

    return together(
        replaced(Engine, _send_snapshot=sending),
        _handled(Snapshot, receiving),
    )


def _tail_dropped() -> Off:
    """A snapshot replaces the whole log, including the acknowledged entries after it."""
    receive = engine_module._HANDLERS[Snapshot]

    def nothing(self: Engine, index: int) -> None:
        """The log contains no entry."""

    def receiving(self: Engine, peer: Any, message: Snapshot) -> None:
        head = message.head
        if head is None or head.index <= self._floor():
            receive(self, peer, message)
            return
        with mock.patch.object(Engine, "term_at", nothing):
            receive(self, peer, message)

    return _handled(Snapshot, receiving)


def _starved_stay_connected() -> Off:
    """A leader that has no chunk for a follower tries again immediately."""
    send = Engine._send_snapshot

    def sending(self: Engine, peer: Any, chunk: Any) -> None:
        send(self, peer, chunk)
        if chunk is None:
            self._SyncObj__connectedNodes.add(peer)

    return replaced(Engine, _send_snapshot=sending)


# ---- G6, G7: responses and votes -----------------------------------------------------------------


def _handler(kind: type, change: Callable[[Engine, Any], Any]) -> Off:
    """Change a message before it reaches its handler."""
    handle = engine_module._HANDLERS[kind]

    def changed(self: Engine, peer: Any, message: Any) -> None:
        handle(self, peer, change(self, message))

    return _handled(kind, changed)


def _answer_of_any_term() -> Off:
    """Responses to appends of earlier terms count."""

    def of_now(self: Engine, answer: AppendResponse) -> AppendResponse:
        return AppendResponse(
            term=self.term,
            beat=answer.beat if answer.term == self.term else 0,
            next_index=answer.next_index,
            reset=answer.reset,
            success=answer.success,
        )

    return _handler(AppendResponse, of_now)


def _votes_counted_not_voters() -> Off:
    """A repeated vote counts twice."""

    def forget(self: Engine, answer: VoteResponse) -> VoteResponse:
        self._votes.clear()
        return answer

    return _handler(VoteResponse, forget)


def _votes_without_prevote() -> Off:
    """Repeated votes count, and pre-vote is disabled."""
    return together(
        _votes_counted_not_voters(),
        _no_prevote(),
    )


def _next_index_below_match() -> Off:
    """The next index may be at or below the match index (G6)."""

    def on_answer(self: Engine, peer: Any, answer: AppendResponse) -> None:
        if not self.is_leader or answer.term != self.term:
            return
        if not 1 <= answer.next_index <= self.last_index + 1:
            return
        self._SyncObj__onMessageReceived(
            peer,
            {
                "type": "next_node_idx",
                "next_node_idx": answer.next_index,
                "reset": answer.reset,
                "success": answer.success,
            },
        )
        self._note_response(peer, answer.beat)

    return _handled(AppendResponse, on_answer)


def _no_prevote() -> Off:
    """Every node starts an election when its timeout ends, and every node accepts it."""
    count = Engine._count_prevotes

    def at_once(self: Engine) -> None:
        self._prevote.has_majority = True

    assert count is not None
    return replaced(Engine, _count_prevotes=at_once, _leader_is_alive=lambda self: False)


def _no_term_notice() -> Off:
    """A node with an outdated term is not notified of the current one."""

    def quiet(self: Engine, peer: Any, request: PreVoteRequest) -> None:
        if request.next_term > self.term:
            handle(self, peer, request)

    handle = engine_module._HANDLERS[PreVoteRequest]
    post = Engine._post

    def post_no_notice(self: Engine, peer: str, message: Any) -> None:
        if not isinstance(message, TermNotice):
            post(self, peer, message)

    return together(
        replaced(Engine, _post=post_no_notice),
        _handled(PreVoteRequest, quiet),
    )


# ---- G12, G13: reads and leadership transfer -----------------------------------------------------


def _reads_not_confirmed() -> Off:
    """A leader serves reads without a confirmation."""

    def take_all(self: ReadIndex, applied_index: int, peers: object) -> list[Any]:
        ready = [read for read in self.waiting if read.index <= applied_index]
        self.waiting = [read for read in self.waiting if read.index > applied_index]
        return ready

    return replaced(ReadIndex, take_ready=take_all)


def _stock_hand_over() -> Off:
    """The target of a transfer uses the library's own handler."""

    def stock(self: Engine, peer: Any, message: Any) -> None:
        self._SyncObj__onMessageReceived(peer, {"type": "timeout_now", "term": message.term})

    return _handled(TimeoutNow, stock)


def _no_flag() -> Off:
    """The candidacy of a transfer is not marked."""
    start = Engine._start_election

    def plain(self: Engine) -> None:
        self._campaign_is_handover = False
        start(self)

    return replaced(Engine, _start_election=plain)


def _commands_not_held() -> Off:
    """A leader appends commands during a transfer."""
    # The engine and the proposer's timer both read this. If only the engine forgot the transfer,
    # the timer would still not schedule the next entry.
    can_take_entry = vars(Engine)["can_take_entry"].fget

    def careless(self: Engine) -> bool:
        handover, self._leading.handover = self._leading.handover, None
        can_take: bool = can_take_entry(self)
        self._leading.handover = handover
        return can_take

    return replaced(Engine, can_take_entry=property(careless))


def _no_commit_notice() -> Off:
    """Followers learn of a commit with the next heartbeat."""
    tick = Engine._onTick

    def pretending(self: Engine, wait: float) -> None:
        tick(self, wait)
        self._appends_sent += 1

    return replaced(Engine, _onTick=pretending)


class _Equal(int):
    """A number that is equal to all others."""

    def __ne__(self, other: object) -> bool:
        return False

    __hash__ = int.__hash__


class _EqualBytes(bytes):
    """Bytes that are equal to all others."""

    __slots__ = ()

    def __ne__(self, other: object) -> bool:
        return False

    __hash__ = bytes.__hash__


class _Lenient:
    """The head of a record whose checksum always matches."""

    size = journal_module._PREFIX.size
    pack = journal_module._PREFIX.pack

    @staticmethod
    def unpack_from(data: bytes, offset: int = 0) -> tuple[int, int]:
        """Return the length, and a matching checksum."""
        length, crc = _PREFIX.unpack_from(data, offset)
        return length, _Equal(crc)


_PREFIX: Final = journal_module._PREFIX


def _checksums_not_compared() -> Off:
    """The journal is read without comparing checksums, including flipped bits and incomplete
    writes.
    """
    return replaced(journal_module, _PREFIX=_Lenient)


def _rot_is_torn() -> Off:
    """Damage in the middle of a journal is treated as an incomplete write, and removed."""
    return replaced(journal_module, _batch_after=lambda *of: None)


def _snapshots_not_verified() -> Off:
    """Snapshots are read without verification."""

    class Sha:
        def __init__(self) -> None:
            self._sha = hashlib.sha256()
            self.update = self._sha.update
            self.copy = Sha

        def digest(self) -> bytes:
            return _EqualBytes(self._sha.digest())

    def crc32(data: bytes, value: int = 0) -> int:
        return _Equal(zlib.crc32(data, value))

    return replaced(snapshots_module, crc32=crc32, _SHA256=Sha())


def _more_committed(enough: Callable[[Engine, int], bool]) -> Off:
    """A leader commits by another rule than the library's."""
    tick = Engine._onTick

    def generous(self: Engine, wait: float) -> None:
        if self.is_leader:
            commit = self.commit_index
            while commit < self.last_index and enough(self, commit + 1):
                commit += 1
            if commit > self.commit_index:
                self._SyncObj__raftCommitIndex = commit
                self.journal.setRaftCommitIndex(commit)
        tick(self, wait)

    return replaced(Engine, _onTick=generous)


def _old_terms_committed() -> Off:
    """An entry of an earlier term is committed when a majority has it (Raft, figure 8)."""

    def held(self: Engine, index: int) -> bool:
        match = self._SyncObj__raftMatchIndex
        holders = 1 + sum(match[peer] >= index for peer in self._voters.values())
        return bool(holders > (len(self._voters) + 1) / 2)

    return _more_committed(held)


def _acknowledged_before_commit() -> Off:
    """An entry is committed when the leader has it, without waiting for others."""
    return _more_committed(lambda self, index: True)


def _two_tails(laws: frozenset[str]) -> Simulated:
    """A search with logs that differ in many entries, over connections that lose nothing."""
    return Simulated(
        laws,
        "elections",
        nodes=3,
        settings={
            "faults": {"two_tails": 10},
            "gap_us": (500_000, 1_500_000),
            "snapshot_entries": 1_000,
            "window": 12,
            "clients": 12,
            "think_us": 20_000,
            "append_bytes_max": 2_000,
        },
    )


PLANTS: Final = (
    Plant(
        "g1-hard-state",
        "the stored term and vote are not loaded",
        "G1",
        _hard_state_not_loaded,
        Simulated(frozenset({"one vote per term"}), "elections"),
    ),
    Plant(
        "g1-vote",
        "the stored vote is not loaded",
        "G1",
        _vote_not_loaded,
        Simulated(frozenset({"one vote per term"}), "elections"),
    ),
    Plant(
        "g1-errors",
        "a failed write or sync is ignored",
        "G1",
        _failed_sync_ignored,
        Simulated(frozenset({"a node can restart", "durability"}), faults={"sick_disk": 20}),
    ),
    Plant(
        "g2-no-sync",
        "the journal is never synced",
        "G2",
        _journal_not_synced,
        Simulated(frozenset({"a node can restart", "durability"})),
        Real(_LOST, "locks", "power-all"),
    ),
    Plant(
        "g2-order",
        "messages are sent before the sync",
        "G2",
        _send_before_sync,
        Simulated(frozenset({"durability"}), "stops", settings={"stop_share": 0.003}),
    ),
    Plant(
        "g3-commit",
        "after a start, the whole log counts as committed",
        "G3",
        _commit_index_trusted,
        Simulated(frozenset({"durability", "committed entries never change"})),
    ),
    Plant(
        "g4",
        "appends reach the library's handler unchecked",
        "G4",
        _not_normalised,
        Simulated(frozenset({"durability", "no exception in a round"})),
    ),
    Plant(
        "g4-claim",
        "the response to an append confirms the follower's whole log",
        "G4",
        _claims_too_much,
        _two_tails(frozenset({"durability"})),
    ),
    Plant(
        "g4-commit",
        "a follower commits entries that the append did not verify",
        "G4",
        _commit_beyond_proof,
        _two_tails(frozenset({"committed entries never change"})),
    ),
    Plant(
        "g5-commit",
        "snapshot messages advance the commit index",
        "G5",
        _snapshot_commits,
        Simulated(frozenset({"committed entries never change"})),
    ),
    Plant(
        "g5-tail",
        "a received snapshot removes the entries after it",
        "G5",
        _tail_dropped,
        Simulated(frozenset({"durability"}), "storm-harsh", settings={"snapshot_entries": 10}),
    ),
    Plant(
        "g5-sync",
        "snapshots are never synced",
        "G5",
        _snapshots_not_synced,
        Simulated(frozenset({"a node can restart"}), settings={"snapshot_entries": 10}),
    ),
    Plant(
        "g5-names",
        "directories are never synced",
        "G5",
        _directory_not_synced,
        Simulated(
            frozenset({"a node can restart", "durability"}),
            settings={"snapshot_entries": 10},
        ),
    ),
    Plant(
        "g5-spin",
        "the leader busy-loops while it has no snapshot chunk to send",
        "G5",
        _starved_stay_connected,
        Simulated(frozenset({"no busy loop"}), settings={"snapshot_entries": 10}),
    ),
    Plant(
        "g6-term",
        "responses from earlier terms count",
        "G6",
        _answer_of_any_term,
        Simulated(frozenset({"durability"}), "slow-answers", nodes=5, budget=60),
    ),
    Plant(
        "g6-voters",
        "a repeated vote counts twice",
        "G6",
        _votes_counted_not_voters,
        Simulated(
            frozenset({"election safety"}),
            "repeated-votes",
            nodes=5,
            budget=40,
            faults={"crash_in_election": 5, "partition": 5},
            # Similar timeouts cause several candidates at once.
            settings={"election_max": 0.42},
        ),
    ),
    Plant(
        "g6-voters-g7",
        "a repeated vote counts twice, and pre-vote is disabled",
        "G6",
        _votes_without_prevote,
        Simulated(
            frozenset({"election safety", "leader completeness"}),
            "repeated-votes",
            nodes=5,
            budget=60,
        ),
    ),
    Plant(
        "g6-next",
        "the next index can be at or below the match index",
        "G6",
        _next_index_below_match,
        Simulated(frozenset({"works again after healing"}), "slow-answers", nodes=5),
    ),
    Plant(
        "g7-notice",
        "a node with an outdated term is not notified of the current one",
        "G7",
        _no_term_notice,
        Simulated(frozenset({"works again after healing"}), "overtaken"),
    ),
    Plant(
        "g7-returning",
        "pre-vote and leader stickiness are disabled",
        "G7",
        _no_prevote,
        Simulated(frozenset({"a leader is there", "a healthy leader stays"}), "returning"),
    ),
    Plant(
        "g10-notice",
        "followers are not notified of a commit",
        "G10",
        _no_commit_notice,
        Simulated(frozenset({"followers apply at once"}), "quiet"),
    ),
    Plant(
        "g12",
        "a leader serves reads without confirmation by a majority",
        "G12",
        _reads_not_confirmed,
        Simulated(frozenset({"no stale reads"}), "partitions"),
        Real(frozenset({"K1 linearizable locks"}), "locks", "leader-alone", budget=6),
    ),
    Plant(
        "g13-stock",
        "the target of a leadership transfer uses the library's handler",
        "G13",
        _stock_hand_over,
        Simulated(frozenset({"transfer flag"}), faults={"transfer": 20}),
    ),
    Plant(
        "g13-flag",
        "the vote request of a leadership transfer is not marked",
        "G13",
        _no_flag,
        Simulated(frozenset({"a leader is there", "a hand-over works"}), "planned"),
    ),
    Plant(
        "g13-held",
        "the leader accepts commands during a leadership transfer",
        "G13",
        _commands_not_held,
        Simulated(frozenset({"a leader is there", "a hand-over works"}), "planned"),
    ),
    Plant(
        "g13-healthy",
        "the target of a leadership transfer uses the library's handler, in a healthy cluster",
        "G13",
        _stock_hand_over,
        Simulated(frozenset({"transfer flag"}), "planned"),
    ),
    Plant(
        "raft-minority",
        "an entry is acknowledged before a majority has it",
        "engine",
        _acknowledged_before_commit,
        Simulated(frozenset({"durability", "committed entries never change"})),
        Real(_LOST | _TORN, "locks", "leader-alone"),
    ),
    Plant(
        "raft-old-term",
        "an entry of an earlier term is committed when a majority has it (Raft paper, figure 8)",
        "engine",
        _old_terms_committed,
        Simulated(
            frozenset({"leaders commit by their own term"}),
            "tails",
            nodes=3,
            budget=60,
            settings={
                # Small appends let the old entries reach a majority before the new ones.
                "append_bytes_max": 1_500,
                "clients": 8,
                "think_us": 5_000,
                "faults": {"see_saw": 10, "two_tails": 10, "crash": 5},
                "gap_us": (500_000, 1_500_000),
            },
        ),
    ),
    Plant(
        "journal-crc",
        "journal checksums are not compared, so incomplete writes and flipped bits are accepted",
        "journal",
        _checksums_not_compared,
        Simulated(
            frozenset({"log matching", "durability", "committed entries never change"}),
            nodes=5,
            faults={"flip_journal": 4},
        ),
    ),
    Plant(
        "journal-rot",
        "corruption in the middle of the journal is treated as an incomplete write",
        "journal",
        _rot_is_torn,
        Simulated(frozenset({"corruption is detected"}), nodes=5, faults={"flip_journal": 4}),
    ),
    Plant(
        "snapshot-crc",
        "snapshot checksums are not compared",
        "snapshots",
        _snapshots_not_verified,
        Simulated(
            frozenset({"a node can restart", "equal states", "state machine safety"}),
            budget=40,
            faults={"flip": 40},
            settings={"snapshot_entries": 10},
        ),
    ),
)
