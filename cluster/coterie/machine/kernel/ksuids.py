"""KSUIDs, for clients of ticketd: ids of 27 letters and digits that sort by time.

They contain the token of the session.

    4 bytes   seconds since 2014-05-13, 16:53:20 UTC
    8 bytes   the token
    8 bytes   random

The node that receives the request chooses the time and the random bytes.
Source: segmentio/ksuid, where all 16 bytes after the time are random.
"""

from __future__ import annotations

from typing import Final

EPOCH_S: Final = 1_400_000_000
LENGTH: Final = 27
SEED_BYTES: Final = 12
"""Time and random bytes."""

BYTES: Final = 20
"""Length of a decoded id."""

_ALPHABET = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
_VALUES = {letter: value for value, letter in enumerate(_ALPHABET)}


def made(seed: bytes, token: int) -> str:
    """Return the id for a token.

    Args:
        seed: 4 bytes of time and 8 random bytes.
    """
    number = int.from_bytes(seed[:4] + token.to_bytes(8) + seed[4:SEED_BYTES])
    letters = []
    for _ in range(LENGTH):
        number, value = divmod(number, 62)
        letters.append(_ALPHABET[value])
    return "".join(reversed(letters))


def token_of(id: str) -> int:
    """Return the token in an id; 0 if it is not a KSUID."""
    if len(id) != LENGTH:
        return 0
    number = 0
    for letter in id:
        value = _VALUES.get(letter)
        if value is None:
            return 0
        number = number * 62 + value
    return int.from_bytes(number.to_bytes(BYTES)[4:12]) if number < 2 ** (8 * BYTES) else 0


def seed_of(seconds: int, random_bytes: bytes) -> bytes:
    """Return a seed for `made`, from seconds since 1970 and 8 random bytes."""
    return ((seconds - EPOCH_S) % 2**32).to_bytes(4) + random_bytes
