"""Messages of the PostgreSQL protocol 3.0.

A message is a type byte, a length that includes itself, and a body. The first message of a connection
has no type byte. All integers are big-endian.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

MESSAGE_BYTES_MAX: Final = 4 * 1024 * 1024
STARTUP_BYTES_MAX: Final = 10_000
"""The same limit as in PostgreSQL."""

PROTOCOL_3_0: Final = 196_608
SSL_REQUEST: Final = 80_877_103
GSS_REQUEST: Final = 80_877_104
CANCEL_REQUEST: Final = 80_877_102

NO_DATA: Final = b"n\0\0\0\4"
PARSE_COMPLETE: Final = b"1\0\0\0\4"
BIND_COMPLETE: Final = b"2\0\0\0\4"
CLOSE_COMPLETE: Final = b"3\0\0\0\4"
EMPTY_QUERY: Final = b"I\0\0\0\4"
PORTAL_SUSPENDED: Final = b"s\0\0\0\4"
AUTHENTICATION_OK: Final = b"R\0\0\0\x08\0\0\0\0"
ASK_PASSWORD: Final = b"R\0\0\0\x08\0\0\0\3"

_INT2 = struct.Struct("!h")
_INT4 = struct.Struct("!i")
_UINT4 = struct.Struct("!I")
_COLUMN = struct.Struct("!ihihih")


class Malformed(Exception):
    """Invalid message; the connection must be closed."""


class PostgresMessage(NamedTuple):
    """One message of a client; `kind` is empty for the first one."""

    kind: bytes
    body: bytes


class MessageReader:
    """Splits a stream of bytes into messages."""

    def __init__(self) -> None:
        self._buffer = bytearray()
        self._is_started = False

    @property
    def buffered(self) -> int:
        """Number of bytes that are not a complete message yet."""
        return len(self._buffer)

    def feed(self, data: bytes) -> None:
        """Add received data."""
        self._buffer += data

    def started(self) -> None:
        """Expect a type byte in the following messages."""
        self._is_started = True

    def next(self) -> PostgresMessage | None:
        """Return the next complete message, or None.

        Raises:
            Malformed: its length is not valid.
        """
        head = 1 if self._is_started else 0
        if len(self._buffer) < head + 4:
            return None
        (length,) = _INT4.unpack_from(self._buffer, head)
        maximum = MESSAGE_BYTES_MAX if self._is_started else STARTUP_BYTES_MAX
        if not 4 <= length <= maximum:
            raise Malformed(f"invalid message length: {length}; expected 4 to {maximum} bytes")
        if len(self._buffer) < head + length:
            return None
        kind = bytes(self._buffer[:head])
        body = bytes(self._buffer[head + 4 : head + length])
        del self._buffer[: head + length]
        return PostgresMessage(kind, body)


class FieldReader:
    """Reads the fields of one message. Every method raises Malformed if the field is not valid."""

    def __init__(self, body: bytes):
        self._body = body
        self._at = 0

    def int2(self) -> int:
        """Read a signed integer of two bytes."""
        return int.from_bytes(self.take(2), signed=True)

    def int4(self) -> int:
        """Read a signed integer of four bytes."""
        return int.from_bytes(self.take(4), signed=True)

    def uint4(self) -> int:
        """Read an unsigned integer of four bytes."""
        return int.from_bytes(self.take(4))

    def count(self) -> int:
        """Read the number of the following elements."""
        count = self.int2()
        if count < 0:
            raise Malformed("negative count in a message")
        return count

    def take(self, count: int) -> bytes:
        """Read this number of bytes."""
        end = self._at + count
        if count < 0 or end > len(self._body):
            raise Malformed("incomplete message")
        part, self._at = self._body[self._at : end], end
        return part

    def text(self) -> str:
        """Read a string that ends with a zero byte."""
        end = self._body.find(b"\0", self._at)
        if end < 0:
            raise Malformed("unterminated string")
        raw = self._body[self._at : end]
        self._at = end + 1
        try:
            return raw.decode()
        except UnicodeDecodeError as error:
            raise Malformed("invalid UTF-8") from error

    def value(self) -> bytes | None:
        """Read a length and a value; return None for NULL."""
        length = self.int4()
        return None if length == -1 else self.take(length)

    def end(self) -> None:
        """Check that all data has been read."""
        if self._at != len(self._body):
            raise Malformed("unexpected data at the end of a message")


class Parse(NamedTuple):
    """Create a prepared statement; `types` are oids of its parameters, or 0 for unknown ones."""

    name: str
    text: str
    types: tuple[int, ...]


class Bind(NamedTuple):
    """Create a portal. Formats are 0 (text) or 1 (binary); a single one applies to all values."""

    portal: str
    statement: str
    formats: tuple[int, ...]
    values: tuple[bytes | None, ...]
    results: tuple[int, ...]


class Column(NamedTuple):
    """A column of a result, with the oid and the size of its type."""

    name: str
    type: int
    size: int


def read_parse(body: bytes) -> Parse:
    """Read a Parse message. Like the following functions, raise Malformed if it is not valid."""
    reader = FieldReader(body)
    name, text = reader.text(), reader.text()
    types = tuple([reader.uint4() for _ in range(reader.count())])
    reader.end()
    return Parse(name, text, types)


def read_bind(body: bytes) -> Bind:
    """Read a Bind message."""
    reader = FieldReader(body)
    portal, statement = reader.text(), reader.text()
    formats = tuple([reader.int2() for _ in range(reader.count())])
    values = tuple([reader.value() for _ in range(reader.count())])
    results = tuple([reader.int2() for _ in range(reader.count())])
    reader.end()
    return Bind(portal, statement, formats, values, results)


def read_named(body: bytes) -> tuple[str, str]:
    """Read a Describe or Close message: "S" or "P", and the name of a statement or portal."""
    reader = FieldReader(body)
    kind, name = reader.take(1).decode("latin-1"), reader.text()
    reader.end()
    if kind not in {"S", "P"}:
        raise Malformed(f"invalid object type {kind!r}; expected S (statement) or P (portal)")
    return kind, name


def read_execute(body: bytes) -> tuple[str, int]:
    """Read an Execute message: a portal, and the maximum number of rows (0: all)."""
    reader = FieldReader(body)
    portal, maximum = reader.text(), reader.int4()
    reader.end()
    return portal, max(0, maximum)


def read_startup(body: bytes) -> tuple[int, dict[str, str]]:
    """Read a StartupMessage: the protocol version, and parameters by name."""
    reader = FieldReader(body)
    version = reader.int4()
    given: dict[str, str] = {}
    while name := reader.text():
        given[name] = reader.text()
    reader.end()
    return version, given


def message(kind: bytes, *parts: bytes) -> bytes:
    """Return a message with this type and body."""
    body = b"".join(parts)
    return kind + _INT4.pack(len(body) + 4) + body


def parameter_status(name: str, value: str) -> bytes:
    """Return a ParameterStatus message."""
    return message(b"S", _text(name), _text(value))


def backend_key(process: int, secret: int) -> bytes:
    """Return a BackendKeyData message, with the values for a CancelRequest."""
    return message(b"K", _UINT4.pack(process), _UINT4.pack(secret))


def ready(status: bytes) -> bytes:
    """Return a ReadyForQuery message: I idle, T in a transaction, E in a failed one."""
    return message(b"Z", status)


def negotiate(options: Sequence[str]) -> bytes:
    """Return a NegotiateProtocolVersion message, with the options that are not supported."""
    return message(
        b"v", _INT4.pack(PROTOCOL_3_0), _INT4.pack(len(options)), *(_text(name) for name in options)
    )


def row_description(columns: Sequence[Column], formats: Sequence[int]) -> bytes:
    """Return a RowDescription message."""
    parts = [_INT2.pack(len(columns))]
    for column, kind in zip(columns, formats, strict=True):
        parts += [_text(column.name), _COLUMN.pack(0, 0, column.type, column.size, -1, kind)]
    return message(b"T", *parts)


def data_row(values: Iterable[bytes | None]) -> bytes:
    """Return a DataRow message."""
    cells = list(values)
    parts = [_INT2.pack(len(cells))]
    for cell in cells:
        parts += [b"\xff\xff\xff\xff"] if cell is None else [_INT4.pack(len(cell)), cell]
    return message(b"D", *parts)


def parameter_description(types: Sequence[int]) -> bytes:
    """Return a ParameterDescription message."""
    return message(b"t", _INT2.pack(len(types)), *(_UINT4.pack(oid) for oid in types))


def complete(tag: str) -> bytes:
    """Return a CommandComplete message with a tag such as `SELECT 1`."""
    return message(b"C", _text(tag))


def error(code: str, text: str, *, severity: str = "ERROR", hint: str = "") -> bytes:
    """Return an ErrorResponse message."""
    return message(b"E", *_fields(severity, code, text, hint))


def warning(code: str, text: str) -> bytes:
    """Return a NoticeResponse message."""
    return message(b"N", *_fields("WARNING", code, text, ""))


def _fields(severity: str, code: str, text: str, hint: str) -> list[bytes]:
    fields = [(b"S", severity), (b"V", severity), (b"C", code), (b"M", text), (b"H", hint)]
    return [*(key + _text(value) for key, value in fields if value), b"\0"]


def _text(text: str) -> bytes:
    return text.replace("\0", "").encode(errors="replace") + b"\0"
