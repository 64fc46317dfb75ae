"""Passes: the places of a waiting room as signed texts that any node can verify.

Standards: RFC 7515 (compact JWS) and RFC 7519 (JWT), HS256 only; RFC 5869 (HKDF) for derived keys.

A pass does not expire: its room decides what its place is worth. An admission token has the claims of a
pass and `exp`. Its key belongs to one room, so a site that has this key can neither forge other tokens, nor
mistake a pass for an admission.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import re
from collections.abc import Sequence
from typing import Final

import msgspec

from coterie.api.rooms import Pass

PASS_BYTES_MAX: Final = 2048
KEY_LABEL: Final = b"coterie waiting room passes, version 1"

_COMPACT: Final = re.compile(r"[\w-]+\.[\w-]+\.[\w-]+", re.ASCII)


_HEADER: Final = b"eyJhbGciOiJIUzI1NiIsInR5cCI6IkpXVCJ9."
"""`{"alg":"HS256","typ":"JWT"}`, the header of all tokens that a node signs."""

_COOKIE: Final = re.compile(re.escape(_HEADER) + rb"[\w-]+\.[\w-]+")


class AdmissionPass(Pass, frozen=True):
    """The claims of an admission token. `exp` is in seconds since 1970."""

    exp: int


class PassInvalid(Exception):
    """The pass is not valid; the message is the reason."""


class Passes:
    """Signs with the first key, and accepts signatures of all keys, so that keys can be rotated.

    PyJWT is imported for the first pass that it reads, so that nodes without waiting rooms start faster.
    """

    __slots__ = ("_keys",)

    def __init__(self, keys: Sequence[bytes]):
        if not keys:
            raise ValueError("passes need a key")
        # HMAC adds the same zeros. PyJWT would warn about keys that the settings allow.
        self._keys = tuple(key.ljust(32, b"\0") for key in keys)

    def sign(self, claims: str) -> str:
        """Return the pass with these claims, given as JSON; the same for the same claims."""
        return _signed(claims.encode(), self._keys[0])

    def admission_key(self, room: str) -> str:
        """Return the key that signs the admission tokens of a room."""
        return _admission_key(self._keys[0], room).decode()

    def admit(self, claims: Pass, exp: int) -> str:
        """Return the admission token for a pass."""
        admission = AdmissionPass(claims.iat, claims.room, claims.made, claims.sub, exp)
        return _signed(msgspec.json.encode(admission), _admission_key(self._keys[0], claims.room))

    def read_cookie(self, text: bytes, room: str) -> Pass | None:
        """Return the claims of a pass or an admission token of a room, also an expired one; else None.

        It accepts only the header that nodes write, and is therefore several times faster than `read`.
        """
        if len(text) > PASS_BYTES_MAX or not _COOKIE.fullmatch(text):
            return None
        signed, _, signature = text.rpartition(b".")
        for key in self._keys:
            if hmac.compare_digest(signature, _signature(signed, key)):
                return _claims(signed, Pass, room)
            if hmac.compare_digest(signature, _signature(signed, _admission_key(key, room))):
                return _claims(signed, AdmissionPass, room)
        return None

    def read(self, text: str) -> Pass:
        """Return the claims of a pass.

        Raises:
            PassInvalid: it was not signed with one of the keys, or has other claims.
        """
        import jwt  # noqa: PLC0415 - see above

        if len(text) > PASS_BYTES_MAX or not _COMPACT.fullmatch(text):
            raise PassInvalid("not a JWT")
        for key in self._keys:
            try:
                return msgspec.json.decode(jwt.api_jws.decode(text, key, ["HS256"]), type=Pass)
            except jwt.InvalidSignatureError:
                continue
            except jwt.InvalidTokenError:
                raise PassInvalid("not a JWT that is signed with HS256") from None
            except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
                raise PassInvalid("its claims are not those of a pass") from None
        raise PassInvalid("not signed with a key of this cluster")


def _encoded(data: bytes) -> bytes:
    return base64.urlsafe_b64encode(data).rstrip(b"=")


def _signature(signed: bytes, key: bytes) -> bytes:
    return _encoded(hmac.digest(key, signed, "sha256"))


def _signed(claims: bytes, key: bytes) -> str:
    signed = _HEADER + _encoded(claims)
    return (signed + b"." + _signature(signed, key)).decode()


def _claims(signed: bytes, kind: type[Pass], room: str) -> Pass | None:
    try:
        data = base64.urlsafe_b64decode(signed[len(_HEADER) :] + b"==")
        claims = msgspec.json.decode(data, type=kind)
    except (msgspec.DecodeError, ValueError, RecursionError):
        return None  # A site that has the key can sign anything.
    return claims if claims.room == room else None


def _admission_key(key: bytes, room: str) -> bytes:
    # The text is not the signed part of any JWT, so no signature reveals this key.
    return hmac.digest(key, f"admissions of {room}".encode(), "sha256").hex().encode()


def derived_key(secret: bytes) -> bytes:
    """Return the key of a cluster without configured keys, the same on every node.

    HKDF with SHA-256, without salt, one block.
    """
    extracted = hmac.digest(bytes(hashlib.sha256().digest_size), secret, "sha256")
    return hmac.digest(extracted, KEY_LABEL + b"\x01", "sha256")
