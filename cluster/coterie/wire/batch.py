"""Encode and decode a log entry: its time and its requests.

The leader copies the encoded requests without decoding them; every node decodes them when it
applies the entry. A request that cannot be decoded is refused on every node in the same way, so it
cannot stop a node. An invalid envelope raises an error, because no correct leader creates one.

    [version, now_ms, wall_ms, [[node, boot, ack, [request, ...], delivered], ...]]
    request: [seq, body, key, fingerprint], and with a key the position that its node had applied

A request with a principal has both that position and the name, and an entry may end
with the memory that principals share.
"""

from __future__ import annotations

from collections.abc import Sequence
from sys import intern
from typing import Annotated

import msgspec

from coterie.api.limits import KEY_MIN_AGE_MS
from coterie.api.schema import levels
from coterie.machine.kernel.entry import Group, LogEntry, LogRequest, Origin
from coterie.wire import cbor, commands
from coterie.wire.cbor import WireError
from coterie.wire.frames import Count, Fingerprint, ForwardedRequest, Key, NodeName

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
    delivered: int = 0


class _Request(msgspec.Struct, frozen=True, array_like=True, gc=False):
    seq: Count
    body: bytes
    key: Key | None = None
    fingerprint: Fingerprint | None = None
    applied: Count = 0
    principal: str = ""


class _Group(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    node: NodeName
    boot: Count
    ack: Count
    requests: tuple[_Request, ...]
    delivered: Count = 0


class _Envelope(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    version: int
    now_ms: Count
    wall_ms: _TimeMs
    groups: tuple[_Group, ...]
    memory_pool: Count = 0
    key_min_age_ms: Count = KEY_MIN_AGE_MS


def encode(
    now_ms: int,
    wall_ms: int,
    groups: Sequence[EncodedGroup] = (),
    *,
    memory_pool: int = 0,
    key_min_age_ms: int = KEY_MIN_AGE_MS,
) -> bytes:
    """Encode one entry. Without groups, it contains only the time.

    Args:
        memory_pool, key_min_age_ms: see `LogEntry`.
    """
    rows = [
        [*group.origin, group.ack, list(map(_row, group.requests)), group.delivered]
        for group in groups
    ]
    if key_min_age_ms != KEY_MIN_AGE_MS:
        return cbor.encode([VERSION, now_ms, wall_ms, rows, memory_pool, key_min_age_ms])
    if memory_pool:
        return cbor.encode([VERSION, now_ms, wall_ms, rows, memory_pool])
    return cbor.encode([VERSION, now_ms, wall_ms, rows])


def _row(request: ForwardedRequest) -> list[object]:
    if not request.principal:
        if request.key is None and request.fingerprint is None:
            return [request.seq, request.body, None, None]
        return [request.seq, request.body, request.key, request.fingerprint, request.applied]
    return [
        request.seq,
        request.body,
        request.key,
        request.fingerprint,
        request.applied,
        request.principal,
    ]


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
    return LogEntry(
        envelope.now_ms, envelope.wall_ms, groups, envelope.memory_pool, envelope.key_min_age_ms
    )


def _read(group: _Group, codec: commands.Codec) -> Group:
    requests = group.requests
    found = codec.decode_each([request.body for request in requests])
    return Group(
        Origin(group.node, group.boot),
        group.ack,
        # A tuple from a list, because a generator takes twice the time. All objects of a principal share
        # one copy of its name.
        tuple(
            [
                LogRequest(
                    request.seq,
                    command,
                    request.key,
                    request.fingerprint,
                    request.applied,
                    intern(request.principal),
                )
                for request, command in zip(requests, found, strict=True)
            ]
        ),
        group.delivered,
    )
