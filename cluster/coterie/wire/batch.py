"""Encode and decode a log entry: its time and its requests.

The leader copies the encoded requests without decoding them; every node decodes them when it
applies the entry. A request that cannot be decoded is refused on every node in the same way, so it
cannot stop a node. An invalid envelope raises an error, because no correct leader creates one.

    [version, now_ms, wall_ms, [group, ...], memory_quota, key_min_age_ms]
    group: [node, boot, ack, delivered, numbers, commands, principals, keys, fingerprints, applied]

A group has an array for each field of its requests, because the time of CBOR grows with the number of values. The last
four are empty or missing if no request has such a field. The last two items of an entry are missing if they have their defaults.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import repeat
from operator import attrgetter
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

_DEPTH_MAX = 4

_fields_of = attrgetter("seq", "body", "principal", "key", "fingerprint", "applied")

_TimeMs = Annotated[int, msgspec.Meta(ge=-(2**62), le=2**62)]


class EncodedGroup(msgspec.Struct, frozen=True):
    """The encoded requests of one origin."""

    origin: Origin
    ack: int
    requests: Sequence[ForwardedRequest]
    delivered: int = 0


class _Group(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    node: NodeName
    boot: Count
    ack: Count
    delivered: Count
    numbers: tuple[Count, ...]
    commands: tuple[bytes, ...]
    principals: tuple[str, ...] = ()
    keys: tuple[Key | None, ...] = ()
    fingerprints: tuple[Fingerprint | None, ...] = ()
    applied: tuple[Count, ...] = ()

    def __post_init__(self) -> None:
        optional = map(len, (self.principals, self.keys, self.fingerprints, self.applied))
        if len(self.commands) != len(self.numbers) or not {*optional} <= {0, len(self.numbers)}:
            raise ValueError("the arrays of a group have different lengths")


class _Envelope(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    version: int
    now_ms: Count
    wall_ms: _TimeMs
    groups: tuple[_Group, ...]
    memory_quota: Count = 0
    key_min_age_ms: Count = KEY_MIN_AGE_MS


def encode(
    now_ms: int,
    wall_ms: int,
    groups: Sequence[EncodedGroup] = (),
    *,
    memory_quota: int = 0,
    key_min_age_ms: int = KEY_MIN_AGE_MS,
) -> bytes:
    """Encode one entry. Without groups, it contains only the time.

    Args:
        memory_quota, key_min_age_ms: see `LogEntry`.
    """
    rows = [*map(_row, groups)]
    if key_min_age_ms != KEY_MIN_AGE_MS:
        return cbor.encode([VERSION, now_ms, wall_ms, rows, memory_quota, key_min_age_ms])
    if memory_quota:
        return cbor.encode([VERSION, now_ms, wall_ms, rows, memory_quota])
    return cbor.encode([VERSION, now_ms, wall_ms, rows])


def _row(group: EncodedGroup) -> list[object]:
    columns = zip(*map(_fields_of, group.requests), strict=True) if group.requests else [()] * 6
    numbers, bodies, principals, keys, fingerprints, applied = columns
    row: list[object] = [*group.origin, group.ack, group.delivered, numbers, bodies]
    if any(keys):
        return [*row, principals if any(principals) else (), keys, fingerprints, applied]
    return [*row, principals] if any(principals) else row


def decode(data: bytes | memoryview, codec: commands.Codec | None = None) -> LogEntry:
    """Decode one entry.

    Args:
        codec: the codec of the feature level before this entry; the newest one by default.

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
        envelope.now_ms, envelope.wall_ms, groups, envelope.memory_quota, envelope.key_min_age_ms
    )


def _read(group: _Group, codec: commands.Codec) -> Group:
    requests = map(
        LogRequest,
        group.numbers,
        codec.decode_each(group.commands),
        group.keys or repeat(None),
        group.fingerprints or repeat(None),
        group.applied or repeat(0),
        # All objects of a principal share one copy of its name.
        map(intern, group.principals or repeat("")),
    )
    return Group(Origin(group.node, group.boot), group.ack, tuple(requests), group.delivered)
