"""Parsing of request heads, without connections."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coterie.net.heads import CHUNKED, BadHead, RequestHead, RequestReader
from tests.walks import scaled


def read(data: bytes) -> RequestHead | None:
    """Parse a head."""
    message = RequestReader(fields_max=128)
    message.feed(data)
    return message.head


def test_a_head_has_its_parts() -> None:
    """Names are in lower case, and repeated fields are combined."""
    head = read(
        b"POST /v1/a%2Fb?c=d HTTP/1.1\r\nHost: x\r\nX-A: b\r\nx-a: C\r\nContent-Length: 2\r\n\r\n"
    )
    fields = {b"host": b"x", b"x-a": b"b, C", b"content-length": b"2"}
    assert head == RequestHead("POST", "/v1/a%2Fb?c=d", fields, 2, is_last=False)
    assert head.field(b"x-a") == "b, C"
    assert head.field(b"accept") is None


@pytest.mark.parametrize(
    ("line", "is_last"),
    [
        ("GET / HTTP/1.1\r\nHost: x", False),
        ("GET / HTTP/1.1\r\nHost: x\r\nConnection: keep-alive", False),
        ("GET / HTTP/1.1\r\nHost: x\r\nConnection: X-A, Close", True),
        ("GET / HTTP/1.0", True),
    ],
)
def test_the_head_determines_keep_alive(line: str, is_last: bool) -> None:
    """The version or the Connection header determines this."""
    head = read(f"{line}\r\n\r\n".encode())
    assert head is not None
    assert head.is_last == is_last


def test_a_partial_head_is_not_parsed() -> None:
    """An incomplete head is not an error."""
    data = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"
    for end in range(len(data)):
        assert read(data[:end]) is None


@pytest.mark.parametrize(
    ("data", "why"),
    [
        (b"GET / HTTP/1.1\r\n\r\n", "Host is missing"),
        (b"GET / HTTP/1.1\r\nHost: x\r\nHost: x\r\n\r\n", "host is given twice"),
        (b"GET / HTTP/1.1\r\n" + b"A: b\r\n" * 130, "more than 128 header"),
        (b"\x16\x03\x01\x02\x00", "use http://"),
        (b"HELLO", "Invalid method"),
    ],
)
def test_a_head_that_is_not_valid_is_refused_with_the_reason(data: bytes, why: str) -> None:
    """The error is raised as soon as it is known."""
    with pytest.raises(BadHead, match=why):
        read(data)


def test_bytes_after_a_chunked_request_are_ignored() -> None:
    """They are ignored, whatever they are."""
    head = b"POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
    for more in (head, head + b"3\r\nabc\r\n", b"HELLO", b"\x00"):
        message = RequestReader(fields_max=128)
        message.feed(head + b"2\r\n{}\r\n0\r\n\r\n" + more)
        assert message.is_complete
        assert (b"".join(message.body), message.size) == (b"{}", 2)
        assert message.head is not None
        assert message.head.length == CHUNKED


@settings(max_examples=scaled(200))
@given(
    st.lists(
        st.tuples(
            st.sampled_from(["Content-Length", "Accept", "X-A", "Transfer-Encoding", "TE"]),
            st.sampled_from([":", ": ", " :", ":  ", ":\t"]),
            st.sampled_from(["0", "5", "05", "+5", "5 ", "5, 5", "chunked", "close", "x", ""]),
        ),
        max_size=5,
    )
)
def test_a_body_has_one_length(fields: list[tuple[str, str, str]]) -> None:
    """There are never two lengths, or a length with chunks."""
    lines = "".join("".join(field) + "\r\n" for field in fields)
    try:
        head = read(f"POST / HTTP/1.1\r\nHost: x\r\n{lines}\r\n".encode())
    except BadHead:
        return
    assert head is not None
    lengths = [value for name, _, value in fields if name == "Content-Length"]
    codings = [value for name, _, value in fields if name == "Transfer-Encoding"]
    assert len(lengths) <= 1
    if codings:
        assert (head.length, lengths) == (CHUNKED, [])
    else:
        assert head.length == int((lengths or ["0"])[0] or 0)
