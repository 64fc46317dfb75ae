"""Encode and decode a log entry: its time and its requests.

The leader copies the encoded requests without decoding them; every node decodes them when it
applies the entry. A request that cannot be decoded is refused on every node in the same way, so it
cannot stop a node. An invalid envelope raises an error, because no correct leader creates one.

    [version, now_ms, wall_ms, [[node, boot, ack, [request, ...], heard], ...]]
    request: [seq, body, key, fingerprint], and with a key the position that its node had applied
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Annotated

import msgspec

from coterie.api import levels
from coterie.machine.entry import Group, LogEntry, LogRequest, Origin
from coterie.wire import cbor, commands
from coterie.wire.cbor import WireError
from coterie.wire.frames import Count, ForwardedRequest, NodeName

VERSION = 1

BATCH_BYTES_MAX = 64 * 1024 * 1024
"""Larger than any entry of a leader; it only limits the use of memory."""

_DEPTH_MAX = 5

_TimeMs = Annotated[int, msgspec.Meta(ge=-(2**62), le=2**62)]


class EncodedGroup(msgspec.Struct, frozen=True):
    """The encoded requests of one origin."""

    origin: Origin
    ack: int
    requests: Sequence[ForwardedRequest]
    heard: int = 0


class _Group(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    node: NodeName
    boot: Count
    ack: Count
    requests: tuple[ForwardedRequest, ...]
    heard: Count = 0


class _Envelope(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    version: int
    now_ms: Count
    wall_ms: _TimeMs
    groups: tuple[_Group, ...]


def encode(now_ms: int, wall_ms: int, groups: Sequence[EncodedGroup] = ()) -> bytes:
    """Encode one entry. Without groups, it contains only the time."""
    # The head of a list contains only its length, so the rest can be appended separately.
    times = cbor.encode((VERSION, now_ms, wall_ms))[1:]
    parts = [b"\x84", times, _array_head(len(groups))]
    for group in groups:
        names = cbor.encode((*group.origin, group.ack))[1:]
        parts += (b"\x85", names, _array_head(len(group.requests)))
        for request in group.requests:
            seq, body, key = request.seq, request.body, request.key
            has_key = key is not None or request.fingerprint is not None
            head = 0x85 if has_key else 0x84
            # Encoded here for speed, with a head that fits nearly all requests.
            if seq < _SEQ_END and len(body) < _BODY_END:
                parts.append(_REQUEST_HEAD(head, 0x1A, seq, 0x59, len(body)))
                parts.append(body)
            else:
                parts += (bytes([head]), cbor.encode(seq), cbor.encode(body))
            if has_key:
                parts.append(cbor.encode((key, request.fingerprint, request.applied))[1:])
            else:
                parts.append(b"\xf6\xf6")
        parts.append(cbor.encode(group.heard))
    return b"".join(parts)


def decode(data: bytes | memoryview, codec: commands.Codec | None = None) -> LogEntry:
    """Decode one entry.

    Args:
        codec: of the feature level before this entry; the newest one by default.

    Raises:
        WireError: the envelope is malformed or has another version. Invalid requests do not raise.
    """
    value = cbor.decode(data, max_bytes=BATCH_BYTES_MAX, max_depth=_DEPTH_MAX)
    envelope = cbor.convert(value, _Envelope)
    if envelope.version != VERSION:
        raise WireError(
            f"batch version {envelope.version} is not supported; this node supports version "
            f"{VERSION}"
        )
    codec = codec or commands.at(levels.LEVEL)
    groups = tuple([_read(group, codec) for group in envelope.groups])
    return LogEntry(envelope.now_ms, envelope.wall_ms, groups)


def _read(group: _Group, codec: commands.Codec) -> Group:
    requests = group.requests
    found = codec.decode_each([request.body for request in requests])
    return Group(
        Origin(group.node, group.boot),
        group.ack,
        # A tuple from a list, because a generator takes twice the time.
        tuple(
            [
                LogRequest(request.seq, command, request.key, request.fingerprint, request.applied)
                for request, command in zip(requests, found, strict=True)
            ]
        ),
        group.heard,
    )


def _array_head(count: int) -> bytes:
    return bytes([0x80 + count]) if count < 24 else _ARRAY_HEAD(0x9A, count)


_ARRAY_HEAD = struct.Struct(">BI").pack
_REQUEST_HEAD = struct.Struct(">BBIBH").pack
_SEQ_END = 1 << 32
_BODY_END = 1 << 16
