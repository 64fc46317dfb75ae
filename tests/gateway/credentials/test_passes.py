"""Signing and verifying the passes of waiting rooms."""

from __future__ import annotations

import base64
import hmac
import json
import subprocess
import sys
from typing import Any

import jwt
import msgspec
import pytest
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from coterie.api.rooms import Pass, RoomJoined
from coterie.gateway.credentials.passes import KEY_LABEL, Passes, PassInvalid, derived_key

KEY, OTHER = b"the first key of these tests" * 3, b"the second key of these tests" * 3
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
    text = Passes([KEY]).sign(claims("launch/1", 12, 345, 1_700_000_000_999))
    assert jwt.decode(text, KEY, algorithms=["HS256"]) == {
        "iat": 1_700_000_000,
        "room": "launch/1",
        "made": 12,
        "sub": "345",
    }
    with pytest.raises(jwt.InvalidSignatureError):
        jwt.decode(text, OTHER, algorithms=["HS256"])


def test_a_pass_has_the_bytes_of_earlier_versions() -> None:
    text = claims("räume", 1, 2, 3_000)
    for key in (KEY, KEY[:16]):
        assert Passes([key]).sign(text) == sign(text.encode(), key)


def test_a_node_starts_without_importing_pyjwt() -> None:
    code = "import sys, coterie.app; print('jwt' in sys.modules)"
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == "False\n"


def test_the_same_place_has_the_same_pass() -> None:
    first, second = (Passes([KEY]).sign(claims("r", 1, 2, 3_000)) for _ in range(2))
    assert first == second
    assert Passes([KEY]).read(first) == Pass(3, "r", 1, "2")


def test_a_pass_signed_by_pyjwt_is_accepted() -> None:
    """The order of claims and the header may differ."""
    others = {"sub": "7", "made": 1, "room": "r", "iat": 5, "more": [1]}
    text = jwt.encode(others, KEY, algorithm="HS256", headers={"kid": "1"})
    assert Passes([KEY]).read(text).position == 7


def test_keys_can_be_rotated() -> None:
    """The new key signs, and the old one is accepted while it is listed."""
    old = Passes([KEY]).sign(claims("r", 1, 2, 0))
    both, new = Passes([OTHER, KEY]), Passes([OTHER])
    assert both.read(old).position == 2
    fresh = both.sign(claims("r", 1, 3, 0))
    assert new.read(fresh).position == 3
    with pytest.raises(PassInvalid, match="not signed with a key"):
        new.read(old)
    with pytest.raises(PassInvalid, match="not signed with a key"):
        Passes([KEY]).read(fresh)


def test_an_invalid_pass_is_refused() -> None:
    passes = Passes([KEY])
    good = passes.sign(claims("r", 1, 2, 0))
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
            passes.read(text)


def test_a_changed_byte_is_detected() -> None:
    """Even the unused bits at the end of a part."""
    passes = Passes([KEY])
    good = passes.sign(claims("r", 1, 2, 0))
    for place in range(len(good)):
        for other in "AQgw-_.":
            if other != good[place]:
                with pytest.raises(PassInvalid):
                    passes.read(good[:place] + other + good[place + 1 :])


def test_a_cluster_without_keys_derives_one_from_its_secret() -> None:
    secret = b"the secret of a cluster"
    hkdf = HKDF(algorithm=SHA256(), length=32, salt=None, info=KEY_LABEL)
    assert derived_key(secret) == hkdf.derive(secret)
    assert derived_key(secret) != derived_key(secret + b".")


def test_passes_need_a_key() -> None:
    with pytest.raises(ValueError, match="need a key"):
        Passes([])


def test_claims_are_signed_in_order() -> None:
    text = Passes([KEY]).sign(claims("r", 1, 2, 9_000))
    data = base64.urlsafe_b64decode(text.split(".")[1] + "==")
    assert msgspec.json.decode(data) == {"iat": 9, "room": "r", "made": 1, "sub": "2"}
    assert data.startswith(b'{"iat":9,"room":')
