"""Connect the records of a snapshot: grants and queue entries of all primitives, and their sessions."""

from __future__ import annotations

from coterie.machine.kernel.deadlines import DISARMED
from coterie.machine.kernel.sessions import Owned, Session, Sessions
from coterie.machine.kernel.waits import QueueEntry


class Restoring:
    """Collects grants and queue entries; after `finish`, their sessions have them in order.

    Attributes:
        entries: queue entries by arrival.
        missing: placeholders for sessions that records name, but that the snapshot does not have.
    """

    def __init__(self, sessions: Sessions) -> None:
        self._sessions = sessions
        self.entries: dict[int, QueueEntry] = {}
        self.missing: list[Session] = []

    def session(self, session_id: str) -> Session:
        """Return the session with this id, or a placeholder that exists until `finish`.

        If a bug has left a grant without its session, the running nodes still have this grant. A node
        that starts must get the same state.
        """
        session = self._sessions.owner(session_id)
        if session is None:
            session = Session(session_id, 0, 0, DISARMED, None, None)
            self._sessions.add(session)
            self.missing.append(session)
        return session

    def own(self, session_id: str, owned_key: Owned, token: int) -> None:
        """Add a grant."""
        session = self.session(session_id)
        session.owned[owned_key] = token
        session.accounts.count_grant(session.principal, owned_key, 1)

    def add_wait(self, entry: QueueEntry) -> None:
        """Add a queue entry."""
        self.entries[entry.arrival] = entry

    def finish(self) -> None:
        """Sort grants by their tokens, and add queue entries in order of arrival."""
        # One sort of all grants would block the other threads of the process.
        for session in self._sessions:
            if len(session.owned) > 1:
                session.owned = dict(sorted(session.owned.items(), key=lambda grant: grant[1]))
        for _, entry in sorted(self.entries.items()):
            if entry.session is not None:
                self.session(entry.session).add_wait(entry)
        for session in self.missing:
            self._sessions.remove(session)


def check_reference(exists: bool, missing: str) -> None:
    """Refuse to write a record that could not be loaded, because it names an object that is not written.

    Most records need no such check: they are written in a loop over the objects that they name.

    Args:
        missing: describes that object, as in "the tube of a job".
    Raises:
        ValueError: it does not exist.
    """
    if not exists:
        raise ValueError(f"{missing} does not exist")
