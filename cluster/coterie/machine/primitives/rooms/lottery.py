"""The random order of the visitors who join a room before it opens.

The order is a keyed permutation of their positions, so nothing is stored for a visitor. It is a Feistel
network on a square, repeated until the result is in range (Black & Rogaway, "Ciphers with Arbitrary Finite
Domains", 2002).
"""

from __future__ import annotations

from hashlib import blake2b
from math import isqrt
from typing import Final

from coterie.api.schema.base import Value

_ROUNDS: Final = 6


class Lottery(Value, frozen=True):
    """A permutation of the `size` positions after `start`. Clients never see its `seed`."""

    start: int
    size: int
    seed: int

    def rank(self, position: int) -> int:
        """Return the rank of a position; other positions are their own rank."""
        value = position - self.start - 1
        if not 0 <= value < self.size:
            return position
        side = isqrt(self.size - 1) + 1
        while True:
            left, right = divmod(value, side)
            for number in range(_ROUNDS):
                digest = blake2b(b"%d %d %d" % (self.seed, number, right), digest_size=8).digest()
                left, right = right, (left + int.from_bytes(digest)) % side
            if (value := left * side + right) < self.size:
                return self.start + value + 1
