"""The interface between the engine and the state machine above it."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Protocol

from coterie.wire.members import Members


class Application(Protocol):
    """The state machine, as the engine calls it. Any exception stops the process."""

    @property
    def level(self) -> int:
        """The feature level of the cluster after the last applied entry."""

    @property
    def newest_level(self) -> int:
        """The newest feature level that this version reads."""

    @property
    def has_copy(self) -> bool:
        """Whether it has or needs a second copy of the state, so that the engine must not make one."""

    @property
    def state_bytes(self) -> int:
        """The counted memory of the state."""

    def apply(self, index: int, payload: bytes) -> None:
        """Apply the committed entry `index`."""

    def skip(self, index: int) -> None:
        """Process an entry without content (the first entry of a new leader)."""

    def apply_members(self, index: int, members: Members) -> None:
        """Apply the committed entry `index`, which contains new members."""

    def follow_members(self, members: Members | None, settled: Members | None) -> None:
        """Use the members in force, which may not be committed yet: connect to them. None: this node
        knows no members, because nobody has added it to a cluster.

        Args:
            settled: the latest members whose entry was applied; None if they are unknown.
        """

    def on_dump(self) -> None:
        """Note that a snapshot of the present state begins."""

    def dump(self) -> Iterable[bytes]:
        """Return the state after the last applied entry in chunks; may run in a forked child
        process. Raise an exception if `decode` would refuse them; the log is then kept.
        """

    def decode(self, chunks: Iterable[bytes]) -> Any:
        """Return the state in a snapshot, for `load`. It changes nothing.

        Raises:
            ValueError: the chunks are not a valid state.
        """

    def load(self, index: int, state: Any, /) -> None:
        """Replace the state by that of a snapshot whose last entry is `index`."""


class Source(Protocol):
    """The source of new entries, as the engine calls it."""

    def next_payload(self) -> bytes | None:
        """Return the payload for the next entry, or None. The leader calls this when it can append
        an entry.

        The engine does not report what becomes of the entry. Each node sends its requests to every new
        leader until it sees their outcomes.
        """
