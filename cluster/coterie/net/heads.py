"""Parse the head of a request with llhttp, the parser of Node.js.

Standard: RFC 9112 (HTTP/1.1), sections 3, 5 and 6.
"""

from __future__ import annotations

from typing import Final, NamedTuple

import httptools

END: Final = b"\r\n\r\n"
"""The end of every head."""

CHUNKED: Final = -1
"""The value of `RequestHead.length` for a chunked body."""

_TLS: Final = b"\x16\x03"
_ONCE: Final = frozenset({b"host", b"content-type"})


class BadHead(ValueError):
    """The data is not the head of a valid HTTP/1.1 request."""


class RequestHead(NamedTuple):
    """The head of a request.

    Attributes:
        method: as received, in upper case.
        target: the request target, still percent-encoded.
        fields: header fields by lower-case name; the values of repeated fields are joined by ", ".
        length: length of the body in bytes, or CHUNKED.
        is_last: the client sends no further request on this connection.
    """

    method: str
    target: str
    fields: dict[bytes, bytes]
    length: int
    is_last: bool

    def field(self, name: bytes) -> str | None:
        """Return the value of a header field by its lower-case name."""
        value = self.fields.get(name)
        return None if value is None else value.decode("latin-1")


class RequestReader:
    """Parse one request; the body only if it is chunked.

    Args:
        fields_max: maximum number of header fields.
        is_lenient: accept header lines that end in LF alone.

    Attributes:
        head: None until the head is complete.
        body: the received parts of the body.
        size: length of `body` in bytes.
        is_complete: the whole request has been received.
    """

    __slots__ = (
        "_count",
        "_fields_max",
        "_parser",
        "_target",
        "body",
        "fields",
        "head",
        "is_complete",
        "size",
    )

    def __init__(self, *, fields_max: int, is_lenient: bool = False) -> None:
        self._parser = httptools.HttpRequestParser(self)
        if is_lenient:
            self._parser.set_dangerous_leniencies(lenient_optional_cr_before_lf=True)
        self._fields_max = fields_max
        self._target = b""
        self._count = 0
        self.fields: dict[bytes, bytes] = {}
        self.body: list[bytes] = []
        self.size = 0
        self.head: RequestHead | None = None
        self.is_complete = False

    def feed(self, data: bytes) -> None:
        """Parse more data.

        Raises:
            BadHead: the request is not valid.
        """
        if data.startswith(_TLS):
            raise BadHead("this is TLS, but the port expects plain HTTP; use http://")
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserUpgrade:
            # The handler decides; it may ignore the header (RFC 9110, section 7.8).
            pass
        except httptools.HttpParserError as error:
            # Data after the end of the request does not belong to it.
            if not self.is_complete:
                cause = error.__context__
                raise BadHead(str(cause if isinstance(cause, BadHead) else error)) from None

    # Callbacks of the parser.

    def on_url(self, part: bytes) -> None:
        """Append to the target."""
        self._target += part

    def on_header(self, name: bytes, value: bytes) -> None:
        """Add a header field."""
        self._count += 1
        if self._count > self._fields_max:
            raise BadHead(f"more than {self._fields_max} header fields")
        name = name.lower()
        if name in self.fields:
            if name in _ONCE:
                raise BadHead(f"{name.decode()} is given twice")
            value = self.fields[name] + b", " + value
        self.fields[name] = value

    def on_headers_complete(self) -> None:
        """Create the head."""
        fields = self.fields
        parser = self._parser
        is_old = parser.get_http_version() == "1.0"
        if not is_old and b"host" not in fields:
            raise BadHead("Host is missing")
        if b"transfer-encoding" in fields:
            length = CHUNKED
        else:
            length = int(fields.get(b"content-length", b"0"))
        connection = fields.get(b"connection")
        self.head = RequestHead(
            parser.get_method().decode(),
            self._target.decode("latin-1"),
            fields,
            length,
            is_old or (connection is not None and b"close" in connection.lower()),
        )

    def on_body(self, part: bytes) -> None:
        """Append to the body."""
        if not self.is_complete:
            self.body.append(part)
            self.size += len(part)

    def on_message_complete(self) -> None:
        """Mark the request as complete."""
        self.is_complete = True


class HeadReader:
    """Find and parse request heads, strictly according to the standard.

    Args:
        bytes_max, fields_max: limits of a head.
    """

    def __init__(self, *, bytes_max: int = 16 * 1024, fields_max: int = 128):
        self.bytes_max = bytes_max
        self.fields_max = fields_max

    def find(self, data: bytes, start: int = 0) -> tuple[int, int]:
        """Return where the head at the start of `data` ends and where its body begins, or -1 if it
        is incomplete.

        Args:
            start: index before which the head does not end.
        """
        end = data.find(END, start)
        return end, end + len(END)

    def read(self, line: bytes) -> RequestReader:
        """Parse a head, given without the empty line at its end.

        Raises:
            BadHead: the head is not valid.
        """
        message = RequestReader(fields_max=self.fields_max)
        message.feed(line + END)
        if message.head is None:
            raise BadHead("incomplete")
        return message

    def check(self, data: bytes) -> None:
        """Check an incomplete head.

        Raises:
            BadHead: it cannot become a valid head.
        """
        RequestReader(fields_max=self.fields_max).feed(data)
