"""The keys of a waiting room. They are derived from one random secret, which only nodes and backups have.

Only the key of the admission tokens is given to sites, and only that one can be rotated. Each
version of it has a number, which is in the token. A node that has not applied a rotation yet can
therefore verify the new tokens.
"""

from __future__ import annotations

from hashlib import blake2b

from coterie.api.schema.base import Value


class RoomKeys(Value, frozen=True):
    """The secret of a room, and the versions of its admission key.

    Attributes:
        number: the number of the version that signs.
        oldest: versions from this one on are accepted until the wall time `oldest_until_ms`.
    """

    secret: bytes
    number: int = 0
    oldest: int = 0
    oldest_until_ms: int = 0

    def derive(self, purpose: bytes) -> bytes:
        """Return the key for one purpose (keyed BLAKE2b, RFC 7693)."""
        if not self.secret:
            raise ValueError("the room was created without a secret")
        return blake2b(purpose, key=self.secret, digest_size=32).digest()

    def admission_key(self, number: int) -> str:
        """Return a version of the key of the admission tokens, as sites get it."""
        return self.derive(b"admissions %d" % number).hex()

    def accepts(self, number: int, wall_ms: int) -> bool:
        """Return whether tokens of a version are valid."""
        return number >= (self.oldest if wall_ms < self.oldest_until_ms else self.number)

    def rotated(self, wall_ms: int, grace_ms: int) -> RoomKeys:
        """Return the keys with a new version. All that are valid now stay so for `grace_ms`."""
        oldest = self.oldest if wall_ms < self.oldest_until_ms else self.number
        # With a counter, a cluster that was restored from a backup would use a leaked version again.
        number = max(self.number + 1, wall_ms // 1000)
        if not grace_ms:
            return RoomKeys(self.secret, number)
        until_ms = max(self.oldest_until_ms, wall_ms + grace_ms)
        return RoomKeys(self.secret, number, oldest, until_ms)
