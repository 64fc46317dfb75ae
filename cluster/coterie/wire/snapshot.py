"""Encode and decode the rows of a snapshot.

A chunk is a CBOR array of complete rows. It has some hundred kB, so that no step blocks the event
loop for long. The first row of the first chunk contains the format. Damage is detected by the
checksums of the snapshot store.

A row can have any size: it may contain the response to a large batch. An array that is too large for one
chunk is split into several, which begin with a byte that no array begins with.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from typing import Any

from coterie.machine.machine import Machine
from coterie.machine.snapshot import check
from coterie.wire import cbor
from coterie.wire.cbor import WireError

FORMAT = "coterie snapshot"
VERSION = 1

CHUNK_BYTES = 256 * 1024
"""A chunk ends with the row that reaches this size."""

CHUNK_BYTES_MAX = 64 * 1024 * 1024
"""The limit of the file format."""

DEPTH_MAX = 64
"""Limit of nested arrays. It only protects the stack; a test compares it with the types of all records."""

_PART, _LAST_PART = b"+", b"."


def save(machine: Machine) -> Iterator[bytes]:
    """Return the chunks of a snapshot or a backup, and decode each of their records again.

    Only a few chunks are in memory at a time. They are a valid snapshot if the iteration ends without an
    exception. Apply no entries meanwhile.

    Raises:
        ValueError: a node could not start with this snapshot.
    """
    read: deque[bytes] = deque()

    def chunks() -> Iterator[bytes]:
        for chunk in encode(machine.dump()):
            read.append(chunk)
            yield chunk

    for _ in check(machine.core, decode(chunks()), machine.newest):
        while read:
            yield read.popleft()
    yield from read


def encode(rows: Iterable[list[Any]]) -> Iterator[bytes]:
    """Encode the rows of `Machine.dump` as chunks. To store a state, use `save`."""
    encoded = [cbor.encode([FORMAT, VERSION])]
    size = 0
    for row in rows:
        data = cbor.encode(row)
        encoded.append(data)
        size += len(data)
        if size >= CHUNK_BYTES:
            yield from _split(_array(encoded))
            encoded, size = [], 0
    if encoded:
        yield _array(encoded)


def decode(chunks: Iterable[bytes | memoryview]) -> Iterator[list[Any]]:
    """Return the rows for `Machine.load`.

    Raises:
        WireError: a chunk is malformed, or has another format (raised for the first row).
    """
    rows = _rows(chunks)
    first = next(rows, None)
    if first != [FORMAT, VERSION]:
        raise WireError(
            f"the snapshot does not have format {FORMAT!r} {VERSION}: it starts with {first!r:.80}"
        )
    yield from rows


def _rows(chunks: Iterable[bytes | memoryview]) -> Iterator[list[Any]]:
    for number, chunk in enumerate(_joined(chunks)):
        rows = cbor.decode(chunk, max_bytes=len(chunk), max_depth=DEPTH_MAX)
        if type(rows) is not list or not all(type(row) is list for row in rows):
            raise WireError(f"chunk {number} of the snapshot is not a list of rows")
        yield from rows


def _split(array: bytes) -> Iterator[bytes]:
    if len(array) <= CHUNK_BYTES_MAX:
        yield array
        return
    for start in range(0, len(array), CHUNK_BYTES):
        end = start + CHUNK_BYTES
        yield (_PART if end < len(array) else _LAST_PART) + array[start:end]


def _joined(chunks: Iterable[bytes | memoryview]) -> Iterator[bytes | memoryview]:
    """Undo `_split`."""
    parts: list[bytes | memoryview] = []
    for chunk in chunks:
        if chunk[:1] == _PART:
            parts.append(chunk[1:])
        elif chunk[:1] == _LAST_PART:
            array, parts = b"".join([*parts, chunk[1:]]), []
            yield array
        else:
            yield chunk


def _array(items: list[bytes]) -> bytes:
    """Combine encoded items to a CBOR array with a length of four bytes."""
    return b"".join((b"\x9a", len(items).to_bytes(4, "big"), *items))
