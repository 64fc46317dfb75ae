"""Split a gob stream into messages. At most one incomplete message is buffered."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final, TypeAlias

from coterie.fronts.gob.kinds import GobError

MESSAGE_BYTES_MAX: Final = 2 * 1024 * 1024
SKIPPED_BYTES_MAX: Final = 1 << 30
"""Go's limit: a stream with a larger message is not valid."""

_LENGTH_BYTES_MAX = 9


@dataclass(frozen=True, slots=True)
class Oversized:
    """A message above the size limit, which was skipped."""

    size: int


Message: TypeAlias = bytes | Oversized


class Messages:
    """Splits a stream into messages.

    Args:
        bytes_max: larger messages are skipped.
    """

    def __init__(self, *, bytes_max: int = MESSAGE_BYTES_MAX) -> None:
        self._bytes_max = bytes_max
        self._buffer = bytearray()
        # The remaining bytes of an oversized message, and its size.
        self._skipping = 0
        self._size = 0

    @property
    def is_between(self) -> bool:
        """Whether all received messages are complete."""
        return not self._buffer and not self._skipping

    @property
    def buffered(self) -> int:
        """Number of bytes that `feed` has not yielded yet."""
        return len(self._buffer)

    def feed(self, data: bytes) -> Iterator[Message]:
        """Add received data; yield the complete messages without their lengths.

        Raises:
            GobError: the stream is not valid after these messages.
        """
        buffer = self._buffer
        buffer += data
        while buffer:
            if self._skipping:
                dropped = min(self._skipping, len(buffer))
                del buffer[:dropped]
                self._skipping -= dropped
                if not self._skipping:
                    yield Oversized(self._size)
                continue
            head = _length(buffer)
            if head is None:
                return
            size, begin = head
            end = begin + size
            if size > SKIPPED_BYTES_MAX:
                raise GobError("invalid message length")
            if size > self._bytes_max:
                self._size, self._skipping = size, end
            elif end > len(buffer):
                return
            else:
                message = bytes(buffer[begin:end])
                del buffer[:end]
                yield message


def _length(buffer: bytearray) -> tuple[int, int] | None:
    """Return the length of the first message and its offset; None if the length is incomplete."""
    first = buffer[0]
    if first < 0x80:
        return first, 1
    end = 1 + 256 - first
    if end > _LENGTH_BYTES_MAX:
        raise GobError("gob: encoded unsigned integer out of range")
    return (int.from_bytes(buffer[1:end]), end) if end <= len(buffer) else None
