"""Passes: the places of a waiting room as signed texts that any node can verify.

Standards: RFC 7515 (compact JWS) and RFC 7519 (JWT), HS256 only; RFC 5869 (HKDF) for derived keys.

A pass does not expire: its room decides what its place is worth.
"""

from __future__ import annotations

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


class PassInvalid(Exception):
    """The pass is not valid; the message is the reason."""


class Passes:
    """Signs with the first key, and accepts signatures of all keys, so that keys can be rotated.

    PyJWT is imported for the first pass, so that nodes without waiting rooms start faster.
    """

    __slots__ = ("_keys",)

    def __init__(self, keys: Sequence[bytes]):
        if not keys:
            raise ValueError("passes need a key")
        # HMAC adds the same zeros. PyJWT would warn about keys that the settings allow.
        self._keys = tuple(key.ljust(32, b"\0") for key in keys)

    def sign(self, claims: str) -> str:
        """Return the pass with these claims, given as JSON; the same for the same claims."""
        import jwt  # noqa: PLC0415 - see above

        return jwt.api_jws.encode(claims.encode(), self._keys[0], "HS256")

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


def derived_key(secret: bytes) -> bytes:
    """Return the key of a cluster without configured keys, the same on every node.

    HKDF with SHA-256, without salt, one block.
    """
    extracted = hmac.digest(bytes(hashlib.sha256().digest_size), secret, "sha256")
    return hmac.digest(extracted, KEY_LABEL + b"\x01", "sha256")
