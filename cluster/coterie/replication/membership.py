"""Which members are in force at each position of the log, and which changes are allowed.

Plain objects without I/O; the engine carries out the decisions. Members are in force from the entry
that contains them, before it is committed, and until that entry is removed. One voter changes at a
time, so any two successive majorities overlap.

Source: Ongaro's thesis (2014), 4.1 and 4.2; the correction of 4.1 from 2015: a leader changes members
only after it has committed an entry of its own term.
"""

from __future__ import annotations

from bisect import bisect_right

from coterie.wire.frames import SnapshotHead
from coterie.wire.members import Members, decode_members


class MembersLog:
    """The members in force at each position, from the latest snapshot on."""

    def __init__(self) -> None:
        self._indexes: list[int] = []
        self._members: list[Members] = []

    @property
    def latest(self) -> Members | None:
        """The members in force at the end of the log; None if this node does not know any."""
        return self._members[-1] if self._members else None

    @property
    def latest_index(self) -> int:
        """The entry with the latest members; 0 without any."""
        return self._indexes[-1] if self._indexes else 0

    def committed(self, commit_index: int) -> Members | None:
        """Return the latest members that are known to be committed, or else the only ones.

        A change begins only after the previous one is committed.
        """
        is_changing = self.latest_index > commit_index and len(self._members) > 1
        return self._members[-2] if is_changing else self.latest

    def at(self, index: int) -> Members | None:
        """Return the members in force at `index`; None if this node does not know them."""
        position = bisect_right(self._indexes, index)
        return self._members[position - 1] if position else None

    def add(self, index: int, members: Members, *, applied: int) -> None:
        """Use the members of a new entry, and forget those that no snapshot will need.

        Args:
            applied: last applied entry; later snapshots include at least this one.
        """
        self._indexes.append(index)
        self._members.append(members)
        unused = bisect_right(self._indexes, applied) - 1
        if unused > 0:
            del self._indexes[:unused], self._members[:unused]

    def cut(self, index: int) -> bool:
        """Take back the members of removed entries; `index` is the first one. Return whether there
        were any.
        """
        position = bisect_right(self._indexes, index - 1)
        is_changed = position < len(self._indexes)
        del self._indexes[position:], self._members[position:]
        return is_changed

    def restart(self, snapshot: SnapshotHead) -> None:
        """Replace everything by the members of a snapshot."""
        self._indexes = [snapshot.index] if snapshot.members else []
        self._members = [decode_members(snapshot.members)] if snapshot.members else []


def refuse_change(before: Members, after: Members, leader: str) -> str | None:
    """Return an error code if these members must not follow directly; None if they may."""
    voters, wanted = set(before.voters), set(after.voters)
    if leader not in wanted:
        return "is_leader"
    if len(voters ^ wanted) > 1:
        return "one_at_a_time"
    if any(before.nodes[name].identity != after.nodes[name].identity for name in voters & wanted):
        return "other_identity"
    return None
