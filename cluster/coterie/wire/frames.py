"""Messages between nodes, and their encoding.

A message is a CBOR array that starts with its tag. The type and range of every received field are
checked.

Raft terms follow Ongaro & Ousterhout, "In Search of an Understandable Consensus Algorithm" (2014)
and Ongaro's thesis (pre-vote 9.6, read index 6.4, leadership transfer 3.10).
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import Annotated, Any

import msgspec

from coterie.api.cluster import LIMITS_REACHED_MAX, LimitReached
from coterie.api.cluster import Storage as Storage  # noqa: PLC0414 - part of a frame
from coterie.wire import cbor
from coterie.wire.cbor import WireError

# Log positions, terms and counters: values of a signed 64-bit field, with room for an increment.
Count = Annotated[int, msgspec.Meta(ge=0, le=2**62)]
NodeName = Annotated[str, msgspec.Meta(min_length=1, max_length=64)]
Key = Annotated[str, msgspec.Meta(min_length=1, max_length=255)]
Fingerprint = Annotated[bytes, msgspec.Meta(max_length=64)]
Word = Annotated[str, msgspec.Meta(max_length=64)]
TEXT_LENGTH_MAX = 1024
PROBLEMS_MAX = 16
Text = Annotated[str, msgspec.Meta(max_length=TEXT_LENGTH_MAX)]
Position = tuple[Count, Count, Count]
"""The current term of a node, and term and index of an entry in its log."""
Acknowledged = Annotated[dict[Text, dict[Word, Position]], msgspec.Meta(max_length=64)]
"""By data folder and start, the highest position that a node is known to have stored."""


class PeerMessage(msgspec.Struct, frozen=True, array_like=True):
    """Base of all peer messages.

    Later versions may add fields at the end: earlier ones ignore them.
    """


class RaftMessage(PeerMessage, frozen=True):
    """Base of the messages for the engine; `term` is the term of the sender."""

    term: Count


class Append(RaftMessage, frozen=True, tag=1):
    """AppendEntries. `beat` numbers the leader's heartbeats; the response contains it (read index).

    Beat 0 is a commit notification: without entries, the follower responds only if the logs differ.

    entries: (index, term, command), contiguous, starting at prev_index + 1.
    """

    beat: Count
    commit_index: Count
    prev_index: Count
    prev_term: Count
    entries: tuple[tuple[Count, Count, bytes], ...]


class SnapshotHead(msgspec.Struct, frozen=True, array_like=True):
    """Identifies a snapshot file.

    index, term: the position and the term of the last entry that the state includes. size, crc: bytes and CRC-32 of the
    whole file. level: feature level of the cluster at that position. members: the encoded `Members`
    in force at that position; empty if they are not known.
    """

    index: Count
    term: Count
    size: Count = 0
    crc: Annotated[int, msgspec.Meta(ge=0, lt=2**32)] = 0
    level: Annotated[int, msgspec.Meta(ge=0, lt=2**32)] = 1
    members: bytes = b""


class Snapshot(RaftMessage, frozen=True, tag=2):
    """InstallSnapshot with one chunk. If `head` is None, it only announces a snapshot."""

    beat: Count
    head: SnapshotHead | None
    offset: Count
    data: bytes


class AppendResponse(RaftMessage, frozen=True, tag=3):
    """Response to Append: the next index that the follower needs, and whether it accepted the
    entries.
    """

    beat: Count
    next_index: Count
    reset: bool
    success: bool


class SnapshotResponse(RaftMessage, frozen=True, tag=4):
    """Acknowledges snapshot bytes below `offset` of the snapshot whose last entry is `index`.

    With `index` 0, it only shows that the follower is alive.
    """

    beat: Count
    index: Count
    offset: Count


class VoteRequest(RaftMessage, frozen=True, tag=5):
    """RequestVote. `handover`: the leader requested this election."""

    last_index: Count
    last_term: Count
    handover: bool


class VoteResponse(RaftMessage, frozen=True, tag=6):
    """A vote granted in `term` (refusals are not sent)."""


class PreVoteRequest(RaftMessage, frozen=True, tag=7):
    """Asks whether the receiver would vote for the sender in `next_term`. It does not change the
    receiver's state.
    """

    next_term: Count
    last_index: Count
    last_term: Count
    nonce: Count


class PreVoteResponse(RaftMessage, frozen=True, tag=8):
    """A granted pre-vote; `nonce` is that of the request."""

    nonce: Count


class TimeoutNow(RaftMessage, frozen=True, tag=9):
    """TimeoutNow: start an election immediately if your log ends at `last_index`."""

    last_index: Count


class TermNotice(RaftMessage, frozen=True, tag=10):
    """Reports that the receiver's term is older than `term`."""


# Messages between nodes, above Raft.


class ForwardedRequest(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An encoded command that is sent to the leader (see `LogRequest`).

    applied: see `LogRequest`; 0 without a key. internal: submitted by the node itself; a leader
    accepts it even if clients have filled its queue. work: see `Command`. principal: name of the
    client; empty if access control is off.
    """

    seq: Count
    body: bytes
    key: Key | None = None
    fingerprint: Fingerprint | None = None
    applied: Count = 0
    internal: bool = False
    work: Count = 1
    principal: Text = ""


class Forward(PeerMessage, frozen=True, tag=20):
    """Commands for the leader's log, from the node that received them. There is no response, except
    `ForwardRefused`.

    `ack` and `delivered`: see `Group`.
    """

    boot: Count
    ack: Count
    requests: tuple[ForwardedRequest, ...]
    delivered: Count = 0


class ForwardRefused(PeerMessage, frozen=True, tag=21):
    """The receiver of a Forward did not accept these requests; `reason` is an error code."""

    boot: Count
    seqs: tuple[Count, ...]
    reason: Word


class ReadRequest(PeerMessage, frozen=True, tag=22):
    """Asks the leader which index must be applied for a linearizable read."""

    id: Count


class ReadResponse(PeerMessage, frozen=True, tag=23):
    """The index that must be applied; None if the sender is not the leader."""

    id: Count
    index: Count | None


class Status(PeerMessage, frozen=True, tag=24):
    """The status of a node, sent to every peer about twice a second and after each change of role.

    now_ms: cluster time on the leader; 0 on other nodes. wall_ms: the node's wall clock in ms since
    1970. agreed_wall_ms: on the leader, the wall time for its entries; 0 on other nodes.
    least_level, newest_level: feature levels that its version reads. digest_at: a recent
    position, and the running digest of the node there. sync_us: average duration of a disk sync; 0 if
    unknown. memory: used share of its memory limit, in thousandths. backup_at_ms: wall time at which
    the last complete backup of the cluster started; backup_index: its log position. access: it requires access tokens.
    expired_certificates: the settings with their files. not_connected_to: the members to which it cannot
    send. memory_max: its memory limit in bytes; 0 if unknown. round_trip_ms: its setting.
    measured_round_trip_ms: the longest one to a voter. sent_ms: its monotonic clock. echoes_ms: by peer, the
    last `sent_ms` of that peer plus the time since it arrived. leader_priority: its setting. why_not_ready: None if it
    serves requests. problems, measures, lag_ms, limits_reached: see `NodeView`. is_replaying: since its start, it has not applied all committed entries.
    """

    boot: Count
    role: Word
    term: Count
    commit_index: Count
    applied_index: Count
    digest: Text
    http: Text
    version: Word
    fronts: Annotated[dict[Word, Text], msgspec.Meta(max_length=64)] = {}
    now_ms: Count = 0
    wall_ms: Count = 0
    least_level: Count = 1
    newest_level: Count = 1
    digest_at: tuple[Count, Word] = (0, "")
    sync_us: Count = 0
    starts: Annotated[dict[Text, Text], msgspec.Meta(max_length=64)] = {}
    memory: Count = 0
    storage: Storage | None = None
    backup_at_ms: Count | None = None
    access: bool | None = None
    expired_certificates: Annotated[tuple[Word, ...], msgspec.Meta(max_length=8)] = ()
    acknowledged: Acknowledged = {}
    not_connected_to: Annotated[tuple[NodeName, ...], msgspec.Meta(max_length=64)] = ()
    memory_max: Count = 0
    round_trip_ms: Count | None = None
    measured_round_trip_ms: Count | None = None
    sent_ms: Count | None = None
    echoes_ms: Annotated[dict[NodeName, Count], msgspec.Meta(max_length=64)] = {}
    leader_priority: Count = 0
    why_not_ready: Text | None = None
    backup_index: Count = 0
    problems: Annotated[tuple[Text, ...], msgspec.Meta(max_length=PROBLEMS_MAX)] = ()
    is_replaying: bool = False
    measures: Annotated[dict[Word, int], msgspec.Meta(max_length=64)] = {}
    lag_ms: Count | None = None
    limits_reached: Annotated[
        tuple[LimitReached, ...], msgspec.Meta(max_length=LIMITS_REACHED_MAX)
    ] = ()
    agreed_wall_ms: Count = 0


class TransferRequest(PeerMessage, frozen=True, tag=25):
    """Asks the leader to transfer leadership to `to`, or to the best follower if it is None."""

    id: Count
    to: NodeName | None


class TransferResponse(PeerMessage, frozen=True, tag=26):
    """If `error` is None, `leader` is the new leader."""

    id: Count
    leader: NodeName | None
    error: Text | None


class FoundingRequest(PeerMessage, frozen=True, tag=30):
    """Asks an empty node whether the sender may found a cluster of the nodes `names`."""

    id: Count
    names: Annotated[tuple[NodeName, ...], msgspec.Meta(max_length=64)]


class FoundingResponse(PeerMessage, frozen=True, tag=31):
    """If `error` is None, the sender agrees.

    identity: the random id of its data folder. newest_level, wall_ms: see `Status`.
    """

    id: Count
    error: Word | None
    detail: Text
    identity: Text
    newest_level: Count
    wall_ms: Count


class MembersRequest(PeerMessage, frozen=True, tag=28):
    """Asks the leader to change the members.

    action: add, remove, promote, demote, replace or update. address: `host:port` of the node for its peers.
    voter: promote a new node when it has the log.
    """

    id: Count
    action: Word
    name: NodeName
    address: Text = ""
    voter: bool = True


class MembersResponse(PeerMessage, frozen=True, tag=29):
    """If `error` is None, the change is committed, at `index` or before (0: unknown)."""

    id: Count
    error: Word | None
    detail: Text = ""
    status: Count = 409
    index: Count = 0


RAFT_MESSAGES = (
    Append,
    Snapshot,
    AppendResponse,
    SnapshotResponse,
    VoteRequest,
    VoteResponse,
    PreVoteRequest,
    PreVoteResponse,
    TimeoutNow,
    TermNotice,
)
NODE_MESSAGES = (
    Forward,
    ForwardRefused,
    ReadRequest,
    ReadResponse,
    Status,
    TransferRequest,
    TransferResponse,
    FoundingRequest,
    FoundingResponse,
    MembersRequest,
    MembersResponse,
)


# Encoding.

# Larger than every message: an append contains less than 4 MiB of commands before its last entry,
# an entry is below 4 MiB, and 200,000 entries with only the time (20 bytes) need the same again for
# their heads.
FRAME_BYTES_MAX = 16 * 2**20

# A malicious frame of empty arrays would need sixty times its size in memory. Above this size, the
# items are counted before the frame is decoded.
_UNCOUNTED_BYTES = 256 * 2**10
_ITEMS_MAX = 2**20
_DEPTH_MAX = 6

_TYPES: dict[int, type[PeerMessage]] = {
    kind.__struct_config__.tag: kind  # type: ignore[misc]
    for kind in RAFT_MESSAGES + NODE_MESSAGES
}

# Large messages are encoded here with integers of fixed width, which is valid CBOR. This needs one
# call per entry instead of one per integer, and copies the commands only once.
_APPEND_HEAD = struct.Struct(">3sQsQsQsQsQsI").pack
_ENTRY_HEAD = struct.Struct(">2sQsQsI").pack
_BYTES_HEAD = struct.Struct(">sI").pack


def encode(message: PeerMessage) -> bytes:
    """Encode a message as the payload of a frame.

    Values are not checked here, but by the receiver: an invalid message is an internal error, and
    only this frame is ignored.

    Raises:
        WireError: an integer is out of range for CBOR.
    """
    kind = type(message)
    try:
        if kind is Append:
            return _encode_append(message)  # type: ignore[arg-type]
        if kind is Snapshot:
            return _encode_snapshot(message)  # type: ignore[arg-type]
        return cbor.encode(message)
    except struct.error as error:
        raise WireError(f"{kind.__name__}: {error}") from None


def decode(data: bytes) -> PeerMessage:
    """Decode the payload of a frame, and check every field.

    Raises:
        WireError: the data is not exactly one valid message. No other exception is raised.
    """
    if len(data) > _UNCOUNTED_BYTES:
        _count_items(data)
    value = cbor.decode(data, max_bytes=FRAME_BYTES_MAX, max_depth=_DEPTH_MAX)
    # bool is a subclass of int, so True would select the message with tag 1.
    if type(value) is not list or not value or type(value[0]) is not int:
        raise WireError("a peer message must be an array that starts with its tag")
    kind = _TYPES.get(value[0])
    if kind is None:
        raise WireError(f"unknown peer message {value[0]}")
    try:
        # Without builtin_types, a text would be accepted as base64-encoded bytes.
        message = msgspec.convert(value, kind, builtin_types=(bytes,))
    except msgspec.ValidationError as error:
        raise WireError(f"{kind.__name__}: {error}") from None
    check = _CHECKS.get(kind)
    if check is not None:
        check(message)
    return message


def _encode_append(message: Append) -> bytes:
    parts = [
        _APPEND_HEAD(
            b"\x87\x01\x1b",
            message.term,
            b"\x1b",
            message.beat,
            b"\x1b",
            message.commit_index,
            b"\x1b",
            message.prev_index,
            b"\x1b",
            message.prev_term,
            b"\x9a",
            len(message.entries),
        )
    ]
    for index, term, command in message.entries:
        parts.append(_ENTRY_HEAD(b"\x83\x1b", index, b"\x1b", term, b"\x5a", len(command)))
        parts.append(command)
    return b"".join(parts)


def _encode_snapshot(message: Snapshot) -> bytes:
    head = message.head
    fields = (message.term, message.beat, None if head is None else msgspec.structs.astuple(head))
    parts = [b"\x86\x02", *map(cbor.encode, fields), cbor.encode(message.offset)]
    return b"".join((*parts, _BYTES_HEAD(b"\x5a", len(message.data)), message.data))


def _count_items(data: bytes) -> None:
    """Count all items without decoding them, and reject too many."""
    position, end, items = 0, len(data), 0
    while position < end:
        items += 1
        if items > _ITEMS_MAX:
            raise WireError(f"a peer message has more than {_ITEMS_MAX} items")
        head = data[position]
        position += 1
        major, size = head >> 5, head & 31
        if size >= 24:
            if size > 27:
                raise WireError("a peer message has an indefinite length")
            width = 1 << (size - 24)
            size = int.from_bytes(data[position : position + width], "big")
            position += width
        if major in (2, 3):
            position += size


def _check_append(message: Append) -> None:
    index, term = message.prev_index, message.prev_term
    for entry_index, entry_term, _ in message.entries:
        index += 1
        if entry_index != index:
            raise WireError(f"Append: entry {entry_index} instead of {index}")
        if entry_term < term:
            raise WireError(f"Append: term {entry_term} of entry {index} after term {term}")
        term = entry_term
    if term > message.term:
        raise WireError(f"Append: an entry of term {term} from a leader of term {message.term}")


def _check_snapshot(message: Snapshot) -> None:
    head, end = message.head, message.offset + len(message.data)
    if head is None:
        if end:
            raise WireError("Snapshot: data without a snapshot")
        return
    if end > head.size:
        raise WireError(f"Snapshot: data up to {end} of a file of {head.size} bytes")
    if head.term > message.term:
        raise WireError(f"Snapshot: term {head.term} from a leader of term {message.term}")


def _check_log_end(message: VoteRequest | PreVoteRequest) -> None:
    if message.last_term > message.term:
        raise WireError(
            f"the log of a candidate in term {message.term} ends in term {message.last_term}"
        )


def _check_forward(message: Forward) -> None:
    last = -1
    for request in message.requests:
        if request.seq <= last:
            raise WireError(f"Forward: request {request.seq} after request {last}")
        last = request.seq


_CHECKS: dict[type[PeerMessage], Callable[[Any], None]] = {
    Append: _check_append,
    Snapshot: _check_snapshot,
    VoteRequest: _check_log_end,
    PreVoteRequest: _check_log_end,
    Forward: _check_forward,
}
