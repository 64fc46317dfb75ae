"""WebSocket handshakes and frames for nodes and clients, without I/O and without extensions.

Standard: RFC 6455, sections 4, 5 and 7.4.
"""

from __future__ import annotations

import base64
import hashlib
import re
import struct
from collections.abc import Callable, Mapping, Sequence
from functools import cache
from typing import Final

# From this size on, a table for each byte of the mask is faster than one large integer.
_MASK_BY_TABLES_BYTES: Final = 4_096
_ALL_BYTES: Final = bytes(range(256))

# Opcodes.
CONTINUATION: Final = 0
TEXT: Final = 1
BINARY: Final = 2
CLOSE: Final = 8
PING: Final = 9
PONG: Final = 10
MESSAGES: Final = frozenset({TEXT, BINARY})

# Close codes.
NORMAL: Final = 1000
PROTOCOL_ERROR: Final = 1002
INVALID_DATA: Final = 1007
TOO_BIG: Final = 1009

_FINAL: Final = 0x80
_MASKED: Final = 0x80
_CONTROL_BYTES_MAX: Final = 125
_GUID: Final = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
_KEY: Final = re.compile(rb"[A-Za-z0-9+/]{22}==")


class BadMessage(ValueError):
    """The other side has violated the protocol. Close the connection with `code`."""

    def __init__(self, code: int, reason: str) -> None:
        super().__init__(reason)
        self.code = code


def handshake(path: str, key: bytes, subprotocol: str, fields: Mapping[str, str]) -> bytes:
    """Return the request of a client.

    Raises:
        ValueError: a header field is not printable ASCII.
    """
    if not all(value.isprintable() for value in fields.values()):
        raise ValueError("a header field has a control character")
    lines = "".join(f"{name}: {value}\r\n" for name, value in fields.items())
    return (
        f"GET {path} HTTP/1.1\r\n{lines}Upgrade: websocket\r\nConnection: Upgrade\r\n"
        f"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: {key.decode()}\r\n"
        f"Sec-WebSocket-Protocol: {subprotocol}\r\n\r\n"
    ).encode("ascii")


def is_accepted(head: bytes, key: bytes) -> bool:
    """Return whether the head of a response accepts the handshake with this key."""
    return head.startswith(b"HTTP/1.1 101") and _proof(key) in head


def _proof(key: bytes) -> bytes:
    return base64.b64encode(hashlib.sha1(key + _GUID, usedforsecurity=False).digest())


def accept(fields: Mapping[bytes, bytes], subprotocols: Sequence[str]) -> dict[str, str]:
    """Return the header fields of the response to an opening handshake.

    Args:
        fields: the header fields of a GET request, by lower-case name.

    Raises:
        ValueError: the request is not a valid handshake. The message starts with the name of a field.
    """
    if (
        fields.get(b"upgrade", b"").lower() != b"websocket"
        or b"upgrade" not in fields.get(b"connection", b"").lower()
    ):
        raise ValueError(
            "Upgrade: expected a WebSocket handshake; a proxy must pass on Upgrade and Connection"
        )
    if fields.get(b"sec-websocket-version") != b"13":
        raise ValueError("Sec-WebSocket-Version: expected 13")
    key = fields.get(b"sec-websocket-key", b"")
    if not _KEY.fullmatch(key):
        raise ValueError("Sec-WebSocket-Key: expected 16 bytes in base64")
    response = {
        "Upgrade": "websocket",
        "Connection": "Upgrade",
        "Sec-WebSocket-Accept": _proof(key).decode(),
    }
    if offered := fields.get(b"sec-websocket-protocol", b"").decode("latin-1"):
        names = map(str.strip, offered.split(","))
        chosen = next((name for name in names if name in subprotocols), None)
        if chosen is None:
            raise ValueError(f"Sec-WebSocket-Protocol: expected one of: {', '.join(subprotocols)}")
        response["Sec-WebSocket-Protocol"] = chosen
    return response


def _mask(mask: bytes, data: bytearray) -> None:
    """Mask or unmask data in place."""
    if (size := len(data)) < _MASK_BY_TABLES_BYTES:
        masks = int.from_bytes((mask * (size // 4 + 1))[:size])
        data[:] = (int.from_bytes(data) ^ masks).to_bytes(size)
        return
    for at in range(4):
        _mask(mask[at : at + 1] * 4, table := bytearray(_ALL_BYTES))
        data[at::4] = data[at::4].translate(table)


@cache
def _fastest_mask() -> Callable[[bytes, bytearray], None]:
    """Return the function with which a node unmasks. For a client, it is not worth the import of aiohttp."""
    try:
        # In Python, masking takes longer than parsing the JSON. The name is private, so it may disappear.
        from aiohttp._websocket.helpers import websocket_mask  # noqa: PLC0415
    except ImportError:
        return _mask
    return websocket_mask


def frame(opcode: int, payload: bytes, mask: bytes = b"") -> bytes:
    """Return a whole message as one frame. A client needs four random bytes as `mask`."""
    size, masked = len(payload), 0
    if mask:
        _mask(mask, data := bytearray(payload))
        payload, masked = mask + data, _MASKED
    if size < 126:
        return struct.pack("!BB", _FINAL | opcode, masked | size) + payload
    if size < 1 << 16:
        return struct.pack("!BBH", _FINAL | opcode, masked | 126, size) + payload
    return struct.pack("!BBQ", _FINAL | opcode, masked | 127, size) + payload


def close_frame(code: int, reason: str) -> bytes:
    """Return the last frame of a connection. A long reason is truncated."""
    return frame(CLOSE, (code.to_bytes(2) + reason.encode("ascii", "replace"))[:_CONTROL_BYTES_MAX])


def check_close(payload: bytes) -> None:
    """Check the payload of a close frame: nothing, or a code that may be sent and a reason.

    Raises:
        BadMessage: it is invalid.
    """
    code = int.from_bytes(payload[:2])
    if payload and not (1000 <= code <= 1003 or 1007 <= code <= 1014 or 3000 <= code <= 4999):
        raise BadMessage(PROTOCOL_ERROR, "invalid code in a close frame")
    try:
        payload[2:].decode()
    except UnicodeDecodeError:
        raise BadMessage(PROTOCOL_ERROR, "the reason in a close frame is not UTF-8") from None


class FrameReader:
    """Parses frames one at a time, so that the caller can limit its work.

    Args:
        bytes_max: limit of a message, in any number of fragments.
        is_masked: the frames are those of a client.
    """

    __slots__ = ("_buffer", "_bytes_max", "_fragments", "_is_masked", "_opcode")

    def __init__(self, bytes_max: int, *, is_masked: bool = True) -> None:
        self._is_masked = is_masked
        self._bytes_max = bytes_max
        self._buffer = bytearray()
        # The incomplete message.
        self._fragments = bytearray()
        self._opcode: int | None = None

    @property
    def buffered(self) -> int:
        """Number of bytes that were not returned yet."""
        return len(self._buffer) + len(self._fragments)

    def feed(self, data: bytes | memoryview) -> None:
        """Add received data."""
        self._buffer += data

    def next(self) -> tuple[int, bytes] | None:
        """Parse one frame. The encoding of text is not checked.

        Returns:
            opcode and payload of a control frame or a complete message; CONTINUATION if the message has
            further fragments; None if more data is needed.

        Raises:
            BadMessage: the frame is invalid.
        """
        buffer = self._buffer
        if len(buffer) < 2:
            return None
        # With a reserved bit, the opcode is unknown.
        first, second = buffer[0], buffer[1]
        is_final, opcode = first >= _FINAL, first % _FINAL
        is_masked, size, at = second >= _MASKED, second % _MASKED, 2
        if is_masked is not self._is_masked:
            raise BadMessage(PROTOCOL_ERROR, "frames of a client must be masked, and no others")
        if size >= 126:
            at = 4 if size == 126 else 10
            if len(buffer) < at:
                return None
            size = int.from_bytes(buffer[2:at])
        self._check(opcode, is_final, size)
        start = at + 4 if is_masked else at
        end = start + size
        if len(buffer) < end:
            return None
        if is_masked:
            data = buffer[start:end]
            _fastest_mask()(bytes(buffer[at:start]), data)
            payload = bytes(data)
        else:
            # A response can be large, so copy it only once.
            payload = bytes(memoryview(buffer)[start:end])
        del buffer[:end]
        if is_final and opcode != CONTINUATION:
            return opcode, payload
        self._fragments += payload
        self._opcode = self._opcode or opcode
        if not is_final:
            return CONTINUATION, b""
        message = self._opcode, bytes(self._fragments)
        self._opcode = None
        self._fragments.clear()
        return message

    def _check(self, opcode: int, is_final: bool, size: int) -> None:
        if CLOSE <= opcode <= PONG:
            if not is_final or size > _CONTROL_BYTES_MAX:
                raise BadMessage(PROTOCOL_ERROR, "a control frame is fragmented or too long")
        elif opcode > BINARY:
            raise BadMessage(PROTOCOL_ERROR, "unknown opcode or extension")
        elif (opcode == CONTINUATION) == (self._opcode is None):
            raise BadMessage(PROTOCOL_ERROR, "fragments are out of order")
        elif len(self._fragments) + size > self._bytes_max:
            raise BadMessage(TOO_BIG, f"the message is longer than {self._bytes_max} bytes")
