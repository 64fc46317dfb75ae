"""Passes: the places of a waiting room as signed texts that any node can verify.

Standards: RFC 7515 (compact JWS) and RFC 7519 (JWT), HS256 only; RFC 5869 (HKDF) for derived keys.

A pass does not expire: its room decides what its place is worth.
"""

from __future__ import annotations

import binascii
import hashlib
import hmac
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Sequence
from typing import Any, Final, TypeVar

import msgspec

from coterie.api.rooms import Pass

PASS_BYTES_MAX: Final = 2048
KEY_LABEL: Final = b"coterie waiting room passes, version 1"

T = TypeVar("T")


class PassInvalid(Exception):
    """The pass is not valid; the message is the reason."""


class Passes:
    """Signs with the first key, and accepts signatures of all keys, so that keys can be rotated."""

    __slots__ = ("_keys",)

    def __init__(self, keys: Sequence[bytes]):
        if not keys:
            raise ValueError("passes need a key")
        self._keys = tuple(keys)

    def sign(self, claims: str) -> str:
        """Return the pass with these claims, given as JSON; the same for the same claims."""
        return sign(claims.encode(), self._keys[0])

    def read(self, text: str) -> Pass:
        """Return the claims of a pass.

        Raises:
            PassInvalid: it was not signed with one of the keys, or has other claims.
        """
        return verify(text, self._keys, Pass)


def sign(claims: bytes, key: bytes) -> str:
    """Return a JWT with these claims, given as JSON."""
    text = b".".join((_HEADER, _encoded(claims)))
    return b".".join((text, _encoded(_signature(text, key)))).decode()


def verify(text: str, keys: Sequence[bytes], kind: type[T]) -> T:
    """Return the claims of a JWT. The caller checks the times in them.

    Raises:
        PassInvalid: it was not signed with one of the keys by HS256, or its claims are not a `kind`.
    """
    if len(text) > PASS_BYTES_MAX or not text.isascii() or text.count(".") != 2:
        raise PassInvalid("not a JWT")
    signed, _, mark = text.rpartition(".")
    head, _, claims = signed.partition(".")
    header = _json(_decoded(head), dict[str, Any])
    if header.get("alg") != "HS256" or "crit" in header:
        raise PassInvalid("not signed with HS256")
    signature = _decoded(mark)
    # Compare with all keys, so that the time does not depend on which one matches.
    matches = [hmac.compare_digest(_signature(signed.encode(), key), signature) for key in keys]
    if not any(matches):
        raise PassInvalid("not signed with a key of this cluster")
    return _json(_decoded(claims), kind)


def derived_key(secret: bytes) -> bytes:
    """Return the key of a cluster without configured keys, the same on every node.

    HKDF with SHA-256, without salt, one block.
    """
    extracted = hmac.digest(bytes(hashlib.sha256().digest_size), secret, "sha256")
    return hmac.digest(extracted, KEY_LABEL + b"\x01", "sha256")


def _signature(text: bytes, key: bytes) -> bytes:
    return hmac.digest(key, text, "sha256")


def _encoded(data: bytes) -> bytes:
    return urlsafe_b64encode(data).rstrip(b"=")


def _decoded(text: str) -> bytes:
    """Decode one part; only its canonical encoding is accepted."""
    data = text.encode()
    try:
        decoded = urlsafe_b64decode(data + b"=" * (-len(data) % 4))
    except binascii.Error:
        raise PassInvalid("not a JWT") from None
    if _encoded(decoded) != data:
        raise PassInvalid("not a JWT")
    return decoded


def _json(data: bytes, kind: type[T]) -> T:
    try:
        return msgspec.json.decode(data, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        raise PassInvalid("its claims are not those of a pass") from None


_HEADER: Final = _encoded(b'{"alg":"HS256","typ":"JWT"}')
