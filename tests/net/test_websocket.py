"""WebSocket frames and handshakes."""

from __future__ import annotations

import runpy
import sys

import pytest

from coterie.net import websocket
from coterie.net.websocket import BadMessage, FrameReader

FIELDS = {
    b"upgrade": b"WebSocket",
    b"connection": b"keep-alive, Upgrade",
    b"sec-websocket-version": b"13",
    # The example of RFC 6455, section 1.3.
    b"sec-websocket-key": b"dGhlIHNhbXBsZSBub25jZQ==",
    b"sec-websocket-protocol": b"x, b, a",
}


def masked(first: int, payload: bytes) -> bytes:
    """Return a frame of a client with this first byte."""
    whole, mask = websocket.frame(0, payload), b"\x01\x80\x00\xff"
    head = bytes([first, whole[1] | 0x80]) + whole[2 : len(whole) - len(payload)]
    return head + mask + bytes(byte ^ mask[at % 4] for at, byte in enumerate(payload))


def test_a_handshake() -> None:
    response = websocket.accept(FIELDS, ("a", "b"))
    assert response["Sec-WebSocket-Accept"] == "s3pPLMBiTxaQ9kYGzzhZRbK+xOo="
    assert response["Sec-WebSocket-Protocol"] == "b"


@pytest.mark.parametrize("field", FIELDS)
def test_an_invalid_handshake_names_the_field(field: bytes) -> None:
    with pytest.raises(ValueError, match=f"(?i){field.decode()}"):
        websocket.accept(FIELDS | {field: b"7"}, ("a",))


@pytest.mark.parametrize("size", [0, 125, 126, 65_535, 65_536])
def test_fragments_with_a_ping_between_them_byte_by_byte(size: int) -> None:
    reader, found = FrameReader(size + 1), []
    for byte in masked(1, b"\0" * size) + masked(0x89, b"?") + masked(0x80, b"z"):
        reader.feed(bytes([byte]))
        found += iter(reader.next, None)
    assert found == [(0, b""), (websocket.PING, b"?"), (websocket.TEXT, b"\0" * size + b"z")]
    assert reader.buffered == 0


@pytest.mark.parametrize(
    ("data", "code"),
    [
        (websocket.frame(websocket.TEXT, b"[]"), 1002),
        (masked(0xC1, b""), 1002),
        (masked(0x83, b""), 1002),
        (masked(0x80, b""), 1002),
        (masked(0x01, b"") + masked(0x81, b""), 1002),
        (masked(0x09, b""), 1002),
        (masked(0x89, b"x" * 126), 1002),
        (masked(0x01, b"x" * 6) + masked(0x80, b"x" * 5), 1009),
        (b"\x81" + b"\xff" * 9, 1009),
    ],
)
def test_invalid_frames(data: bytes, code: int) -> None:
    reader = FrameReader(10)
    reader.feed(data)
    with pytest.raises(BadMessage) as raised:
        list(iter(reader.next, None))
    assert raised.value.code == code


def test_frames_are_unmasked_without_the_function_of_aiohttp(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(sys.modules, "aiohttp._websocket.helpers", None)
    reader = runpy.run_path(websocket.__file__)["FrameReader"](10_000)
    for payload in (b"", b"x", bytes(range(200)), bytes(range(251)) * 21):
        assert websocket.frame(websocket.TEXT, payload, b"\x01\x80\x00\xff") == masked(
            0x81, payload
        )
        reader.feed(masked(0x81, payload))
        assert reader.next() == (websocket.TEXT, payload)
