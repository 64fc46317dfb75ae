"""Passes: the places of a waiting room as signed texts that any node can verify.

A pass is a JWT (RFC 7519) with HS256. It does not expire: its room decides what its place is worth. The
gate has its own cookies; see `fronts/gate/cookies.py`.
"""

from __future__ import annotations

import re
from typing import Final

import msgspec

from coterie.api.rooms import Pass
from coterie.machine.primitives.rooms.keys import RoomKeys
from coterie.net.signatures import JWT_HEADER, is_signed, signed_jwt, unverified_claims

PASS_BYTES_MAX: Final = 2048
PURPOSE: Final = b"passes"

_COMPACT: Final = re.compile(r"[\w-]+\.[\w-]+\.[\w-]+", re.ASCII)


class PassInvalid(Exception):
    """The pass is not valid; the message is the reason."""


def sign(claims: str, keys: RoomKeys) -> str:
    """Return the pass with these claims, given as JSON; the same for the same claims."""
    return signed_jwt(claims.encode(), keys.derive(PURPOSE)).decode()


def read(text: str, keys: RoomKeys) -> Pass:
    """Return the claims of a pass.

    Raises:
        PassInvalid: it was not signed by this room, or has other claims.
    """
    if len(text) > PASS_BYTES_MAX or not _COMPACT.fullmatch(text):
        raise PassInvalid("not a JWT")
    token = text.encode()
    if not token.startswith(JWT_HEADER):
        raise PassInvalid("not a JWT that a room has signed")
    if not is_signed(token, keys.derive(PURPOSE)):
        raise PassInvalid("it is for another room, or a deleted one of the same name")
    try:
        return msgspec.json.decode(unverified_claims(token), type=Pass)
    except (msgspec.DecodeError, ValueError, RecursionError):
        raise PassInvalid("its claims are not those of a pass") from None
