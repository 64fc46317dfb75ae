"""Loading a snapshot: grants and queue entries of all primitives, and the rules between them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from operator import attrgetter
from typing import TypeVar

from coterie.machine.kernel.sessions import Owned, Session, Sessions
from coterie.machine.kernel.waits import QueueEntry

R = TypeVar("R")


class Restoring:
    """Collects grants and queue entries; after `finish`, their sessions have them in order.

    Attributes:
        entries: queue entries by arrival.
    """

    def __init__(self, sessions: Sessions, last_token: int, arrivals: int) -> None:
        self._sessions = sessions
        self._last_token = last_token
        self._arrivals = arrivals
        self._tokens: set[int] = set()
        self.entries: dict[int, QueueEntry] = {}

    def session(self, session_id: str) -> Session:
        """Return the live session with this id.

        Raises:
            KeyError: there is none.
        """
        session = self._sessions.get(session_id)
        if session is None:
            raise KeyError(session_id)
        return session

    def own(self, session_id: str, owned_key: Owned, token: int) -> None:
        """Add a grant."""
        self.token(token)
        session = self.session(session_id)
        must(token not in self._tokens, "two grants have the same token")
        must(owned_key not in session.owned, "a session holds an object twice")
        self._tokens.add(token)
        session.owned[owned_key] = token
        if session.accounts is not None:
            session.accounts.count_grant(session.principal, owned_key, 1)

    def add_wait(self, entry: QueueEntry) -> None:
        """Add a queue entry."""
        must(0 < entry.arrival <= self._arrivals, "the arrival of a queue entry is too large")
        must(entry.arrival not in self.entries, "two queue entries have the same arrival")
        if entry.session is not None:
            self.session(entry.session)
        self.entries[entry.arrival] = entry

    def token(self, token: int) -> None:
        """Check that a token has been issued."""
        must(0 < token <= self._last_token, "a token is larger than the last one")

    def finish(self) -> None:
        """Sort grants by their tokens, and add queue entries in order of arrival."""
        # One sort of all grants would block the other threads of the process.
        for session in self._sessions:
            if len(session.owned) > 1:
                session.owned = dict(sorted(session.owned.items(), key=lambda grant: grant[1]))
        for _, entry in sorted(self.entries.items()):
            if entry.session is not None:
                self.session(entry.session).add_wait(entry)


def must(condition: bool, otherwise: str) -> None:
    """Check a rule of snapshots.

    Raises:
        ValueError: it is broken.
    """
    if not condition:
        raise ValueError(f"invalid snapshot: {otherwise}")


def in_order(records: Iterable[R], what: str, *fields: str) -> Iterator[R]:
    """Iterate over records, and check that they are sorted by these fields, without duplicates.

    Args:
        what: name of the records in the error message.
    """
    key_of, last = attrgetter(*fields), None
    for record in records:
        key = key_of(record)
        if last is not None and key <= last:
            raise ValueError(f"invalid snapshot: {what} are not in order of {' and '.join(fields)}")
        last = key
        yield record
