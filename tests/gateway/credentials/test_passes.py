"""Signing and verifying the passes of waiting rooms."""

from __future__ import annotations

import base64
import hmac
import json
import subprocess
import sys
from functools import partial
from typing import Any

import jwt
import msgspec
import pytest

from coterie.api.rooms import Pass, RoomJoined
from coterie.gateway.credentials import passes
from coterie.gateway.credentials.passes import PassInvalid
from coterie.machine.primitives.rooms.keys import RoomKeys

KEYS = RoomKeys(b"secret")
KEY, OTHER = KEYS.derive(passes.PURPOSE), KEYS.admission_key(0)
signed, read = partial(passes.sign, keys=KEYS), partial(passes.read, keys=KEYS)
HEADER = b'{"alg":"HS256","typ":"JWT"}'


def part(value: Any) -> str:
    """Encode one part of a JWT."""
    data = value if isinstance(value, bytes) else json.dumps(value).encode()
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def sign(data: bytes, key: bytes) -> str:
    """Return a JWT with any payload, without a library."""
    text = f"{part(HEADER)}.{part(data)}"
    return f"{text}.{part(hmac.digest(key, text.encode(), 'sha256'))}"


def claims(room: str, made: int, position: int, wall_ms: int) -> str:
    """Return the claims of a place."""
    return RoomJoined(room, made, position, "active", 0, 0, wall_ms).token


def test_pyjwt_accepts_a_pass() -> None:
    text = signed(claims("launch/1", 12, 345, 1_700_000_000_999))
    assert jwt.decode(text, KEY, algorithms=["HS256"]) == {
        "iat": 1_700_000_000,
        "room": "launch/1",
        "made": 12,
        "sub": "345",
    }
    with pytest.raises(jwt.InvalidSignatureError):
        jwt.decode(text, OTHER, algorithms=["HS256"])


def test_a_pass_is_a_compact_jws() -> None:
    text = claims("räume", 1, 2, 3_000)
    assert signed(text) == sign(text.encode(), KEY)


def test_a_node_starts_without_importing_pyjwt() -> None:
    code = "import sys, coterie.app; print('jwt' in sys.modules)"
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == "False\n"


def test_a_pass_is_read_without_pyjwt(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "jwt", None)
    assert read(signed(claims("r", 1, 2, 0))).position == 2


def test_the_same_place_has_the_same_pass() -> None:
    first, second = (signed(claims("r", 1, 2, 3_000)) for _ in range(2))
    assert first == second
    assert read(first) == Pass(3, "r", 1, "2")


def test_an_invalid_pass_is_refused() -> None:
    good = signed(claims("r", 1, 2, 0))
    head, middle, mark = good.split(".")
    none = part({"alg": "none", "typ": "JWT"})
    wrong = [
        "",
        ".",
        "..",
        "...",
        "a.b.c",
        good + ".x",
        good + "=",
        good + "A",
        good[:-1],
        f" {good}",
        f"{head}.{middle}.",
        f"{none}.{middle}.",
        f"{none}.{middle}.{mark}",
        f"{head}.{part({'sub': '1'})}.{mark}",
        jwt.encode({"sub": "1"}, KEY * 2, algorithm="HS512"),
        jwt.encode({"sub": "1"}, KEY, algorithm="HS256"),
        jwt.encode({"iat": 0, "room": "r", "made": 1, "sub": 2}, KEY, algorithm="HS256"),
        jwt.encode({"iat": 0, "room": "r", "made": 1, "sub": "0"}, KEY, algorithm="HS256"),
        jwt.encode({"iat": 0, "room": "r", "made": 1, "sub": "-2"}, KEY, algorithm="HS256"),
        jwt.encode({"iat": 0, "room": "r", "made": 1, "sub": "2"}, KEY, "HS256", {"crit": ["x"]}),
        sign(b"[1]", KEY),
        sign(b"\xff", KEY),
        sign(b"[" * 1000, KEY),
        sign(b'{"iat":0,"room":"r","made":1,"sub":"2"}' + b" " * 3000, KEY),
        "é" + good,
        good.replace(".", "．"),
    ]
    for text in wrong:
        with pytest.raises(PassInvalid):
            read(text)


def test_a_changed_byte_is_detected() -> None:
    """Even the unused bits at the end of a part."""
    good = signed(claims("r", 1, 2, 0))
    for place in range(len(good)):
        for other in "AQgw-_.":
            if other != good[place]:
                with pytest.raises(PassInvalid):
                    read(good[:place] + other + good[place + 1 :])


def test_a_room_without_a_secret_signs_nothing() -> None:
    with pytest.raises(ValueError, match="without a secret"):
        passes.sign(claims("r", 1, 2, 0), RoomKeys(b""))


def test_claims_are_signed_in_order() -> None:
    text = signed(claims("r", 1, 2, 9_000))
    data = base64.urlsafe_b64decode(text.split(".")[1] + "==")
    assert msgspec.json.decode(data) == {"iat": 9, "room": "r", "made": 1, "sub": "2"}
    assert data.startswith(b'{"iat":9,"room":')
