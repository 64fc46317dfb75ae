"""Sessions hold everything that clients acquire, until they expire or are closed.

A session does not know the rules of the primitives. It only lists its grants by kind, name and part (`Owned`). When it
ends, `Core.end` asks the primitive of each grant to release it.

Source: Gray & Cheriton (leases); Chubby (sessions and keepalives).
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from operator import attrgetter
from typing import ClassVar

import msgspec
from sortedcontainers import SortedKeyList

from coterie.api import limits
from coterie.api.revocations import RevokedGrant
from coterie.api.schema.base import SessionExpired, SessionNotFound
from coterie.api.sessions import OUTER_SESSION, OpenSession, SessionHold, SessionView, SessionWait
from coterie.machine.kernel import ksuids
from coterie.machine.kernel.accounts import OBJECT_BYTES, Accounts
from coterie.machine.kernel.holds import SessionHolds
from coterie.machine.kernel.sizes import text_bytes
from coterie.machine.kernel.tokens import Tokens
from coterie.machine.kernel.waits import QueueEntry

Owned = tuple[str, str, str]
"""An object that a session holds: kind, name, part.

If a session can have several grants of an object, the part is the token: ("lock", "orders", "812").
"""

# Without leading zeros and capitals, an id has only one spelling.
_ID = re.compile(r"([1-9a-f][0-9a-f]{0,15})-.+", re.DOTALL)
_OUTER = re.compile(rb'"%b":"([\w-]{1,100})"' % OUTER_SESSION.encode())


@dataclass(slots=True, eq=False)
class Revocation:
    """A grant that a session must release.

    Attributes:
        owned_key: its key in `Session.owned`, while the session has it.
        deadline_ms: when it is taken away; DISARMED after that, or if it ends only with the session.
    """

    session: str
    grant: RevokedGrant
    owned_key: Owned
    deadline_ms: int


@dataclass(slots=True, eq=False)
class Session:
    """One session that has not ended.

    Attributes:
        deadline_ms: cluster time at which it expires; DISARMED once it is ending or has ended.
        is_ending: it was closed or has expired, and still has objects to release; see `Core.end`.
        has_expired: it ends because it was not renewed in time, not because it was closed.
        owned: what it holds, with the token of each grant, in order of grant.
        holds_revision: changes with every change of `owned`, and of the units of a grant. If a client
            sees another value than last time, it reads what the session holds: a response may have
            been lost, or something was taken away.
        entries: queue entries of the session by arrival; None if there are none.
        revoked: its revocations by the token of the grant; None or empty if there are none. If it contains
            the token of the session itself, the whole session is revoked.
        revoked_in: the tokens in `revoked`, by the kind and name of their object.
        holds: its numbered holds; None until it has used a number.
        sweep_ms: for clients of ticketd: the session expires only at multiples of this; 0: at its
            deadline.
        remains_until_ms: for clients of ticketd, whose tickets outlast a closed session: the time at which
            the tickets end; 0: they end with the session.
        principal: the principal that has opened it. Its grants count for this principal, too.
        is_temporary: an acquire has opened it, and it is closed when it holds and waits for nothing.
        is_opening: the acquire that has opened it still waits, so no client knows the session or its deadline.
        renewed_ms, renewed_for_ms: the cluster time and the length of its last renewal; 0 if they are not known.
        accounts: set by `Sessions.add`.
    """

    counts_as: ClassVar[str] = "sessions"

    id: str
    token: int
    ttl_ms: int
    deadline_ms: int
    name: str | None
    meta: bytes | None
    sweep_ms: int = 0
    principal: str = ""
    is_temporary: bool = False
    is_opening: bool = False
    renewed_ms: int = 0
    renewed_for_ms: int = 0
    accounts: Accounts = field(init=False, repr=False)
    is_ending: bool = False
    has_expired: bool = False
    remains_until_ms: int = 0
    owned: dict[Owned, int] = field(default_factory=dict)
    holds_revision: int = 0
    entries: dict[int, QueueEntry] | None = None
    revoked: dict[int, Revocation] | None = None
    revoked_in: dict[tuple[str, str], dict[int, None]] | None = None
    holds: SessionHolds | None = None

    @property
    def is_revoked(self) -> bool:
        """Whether the whole session is revoked."""
        return self.revoked is not None and self.token in self.revoked

    def extend(self, deadline_ms: int) -> None:
        """Let the session live at least until this time."""
        if deadline_ms > self.deadline_ms:
            sweep_ms = self.sweep_ms
            self.deadline_ms = first_sweep(deadline_ms, sweep_ms) if sweep_ms else deadline_ms

    def revoked_grants(self, most: int, named: Iterable[int] = ()) -> tuple[RevokedGrant, ...]:
        """Return up to `most` revoked grants, oldest first. If the whole session is revoked, return only that.

        Args:
            named: the numbers of holds to leave out, because the client knows that they are revoked.
        """
        revoked, known = self.revoked or {}, frozenset(named)
        if self.token in revoked:
            return (revoked[self.token].grant,)
        unknown = (one.grant for one in revoked.values() if one.grant.hold not in known)
        return tuple(islice(unknown, most))

    def ensure_holds(self, used: Iterable[int] = ()) -> SessionHolds:
        """Return `holds`, and create it if necessary. `used` is passed to a new `SessionHolds`."""
        if self.holds is None:
            count = partial(self.accounts.change, self.principal, self.counts_as, 0)
            self.holds = SessionHolds(count, used)
        return self.holds

    def has_used(self, number: int) -> bool:
        """Return whether the hold with this number exists, or has ended."""
        return self.holds is not None and self.holds.is_used(number)

    def hold_number_of(self, token: int) -> int:
        """Return the number of the hold that has the grant with this token.

        Some grants, such as tasks, have no numbered hold. They get their negated token, which cannot be
        mistaken for the number of a hold, because those are positive.
        """
        hold = None if self.holds is None else self.holds.by_token.get(token)
        return -token if hold is None else hold.number

    @property
    def size(self) -> int:
        """Number of objects that the session holds or waits for."""
        return len(self.owned) + (0 if self.entries is None else len(self.entries))

    @property
    def data_bytes(self) -> int:
        holds = 0 if self.holds is None else self.holds.bytes
        return text_bytes(self.name) + len(self.meta or b"") + holds

    def count_note(self, kind: str, note: str, sign: int) -> None:
        """Count the note of a grant (sign 1), or stop counting it (-1)."""
        self.accounts.change(self.principal, kind, 0, sign * text_bytes(note))

    def count_revocation(self, revocation: Revocation, sign: int) -> None:
        """Count the memory of a revocation (sign 1), or stop counting it (-1). It can outlast its grant."""
        grant = revocation.grant
        size = text_bytes(grant.name, grant.reason, grant.part)
        self.accounts.change(self.principal, grant.kind, sign, sign * size)

    def matches(self, text: str) -> bool:
        """Return whether its id, name or meta contains a text, which is in lower case."""
        meta = (self.meta or b"").decode(errors="replace")
        return text in f"{self.id}\n{self.name or ''}\n{meta}".lower()

    def add_wait(self, entry: QueueEntry) -> None:
        """Add a queue entry."""
        if self.entries is None:
            self.entries = {}
        self.entries[entry.arrival] = entry

    def remove_wait(self, entry: QueueEntry) -> None:
        """Remove a queue entry."""
        assert self.entries is not None
        del self.entries[entry.arrival]
        if not self.entries:
            self.entries = None

    def add_grant(self, owned_key: Owned, token: int) -> None:
        """Add a grant. A new token for an object that is already held is a new grant."""
        if self.owned.get(owned_key) != token:
            if self.owned.pop(owned_key, None) is None:
                self.accounts.count_grant(self.principal, owned_key, 1)
            self.owned[owned_key] = token
            self.holds_revision += 1

    def remove_grant(self, owned_key: Owned) -> None:
        """Remove a grant."""
        token = self.owned.pop(owned_key)
        if self.holds is not None and token not in (self.revoked or ()):
            self.holds.on_released(token)
        self.holds_revision += 1
        self.accounts.count_grant(self.principal, owned_key, -1)

    def add_revocation(self, revocation: Revocation) -> None:
        """Add a revocation."""
        grant = revocation.grant
        if self.revoked is None or self.revoked_in is None:
            self.revoked, self.revoked_in = {}, {}
        self.revoked_in.setdefault((grant.kind, grant.name), {})[grant.token] = None
        self.revoked[grant.token] = revocation
        self.count_revocation(revocation, 1)

    def remove_revocation(self, token: int) -> None:
        """Remove the revocation of a grant that the session has released."""
        assert self.revoked is not None
        assert self.revoked_in is not None
        revocation = self.revoked.pop(token)
        key = revocation.grant.kind, revocation.grant.name
        del self.revoked_in[key][token]
        if not self.revoked_in[key]:
            del self.revoked_in[key]
        self.count_revocation(revocation, -1)
        if self.holds is not None:
            self.holds.on_released(token)


class Sessions:
    """All live and ending sessions.

    Ended sessions are not stored. An id contains the token of its session, so `existed` can still tell an
    expired session from an invented id.

    Attributes:
        ending: the ending sessions by id.
        nested: the sessions that name an outer one, by its id and their own. No outcome depends on it.
    """

    __slots__ = ("_accounts", "_by_id", "_in_order", "_position", "_tokens", "ending", "nested")

    def __init__(
        self, tokens: Tokens, accounts: Accounts, position: Callable[[QueueEntry], int]
    ) -> None:
        """Create an empty collection.

        Args:
            tokens: the cluster's counter. Sessions are in the order of their tokens.
            position: returns the position of an entry in its queue, from 1.
        """
        self._tokens = tokens
        self._accounts = accounts
        self._position = position
        self._by_id: dict[str, Session] = {}
        self._in_order = SortedKeyList(key=attrgetter("token"))
        self.ending: dict[str, Session] = {}
        self.nested: dict[str, dict[str, Session]] = {}

    def __len__(self) -> int:
        return len(self._by_id)

    def __iter__(self) -> Iterator[Session]:
        """Iterate in order of opening."""
        return iter(self._in_order)

    def open(self, command: OpenSession, now_ms: int, principal: str) -> Session:
        """Open a session. The caller has checked the limit."""
        token = self._tokens.next()
        if command.ksuid is None:
            id = f"{token:x}-{command.nonce}"
        else:
            id = ksuids.made(command.ksuid, token)
        session = Session(
            id, token, command.ttl_ms, 0, command.name, command.meta, command.sweep_ms, principal
        )
        session.extend(now_ms + command.ttl_ms)
        self.add(session)
        return session

    def add(self, session: Session) -> None:
        """Add a session whose token is larger than those of all others."""
        self._by_id[session.id] = session
        self._in_order.add(session)
        session.accounts = self._accounts
        self._accounts.add(session)
        if session.meta and (outer := _outer_in(session.meta)):
            self.nested.setdefault(outer, {})[session.id] = session

    def get(self, id: str) -> Session | None:
        """Return the live session with this id. Commands of all other sessions are refused."""
        session = self._by_id.get(id)
        return None if session is None or session.is_ending else session

    def owner(self, id: str) -> Session | None:
        """Return the session of a grant or a queue entry, which is live or ending."""
        return self._by_id.get(id)

    def remove(self, session: Session) -> None:
        """Remove a session whose deadline has been disarmed."""
        session.is_ending = False
        del self._by_id[session.id]
        self._in_order.remove(session)
        if session.meta and (outer := _outer_in(session.meta)):
            del self.nested[outer][session.id]
            if not self.nested[outer]:
                del self.nested[outer]
        for owned_key in session.owned:
            self._accounts.count_grant(session.principal, owned_key, -1)
        for revocation in (session.revoked or {}).values():
            session.count_revocation(revocation, -1)
        self._accounts.remove(session)

    def refusal(self, id: str) -> SessionExpired | SessionNotFound:
        """Return the refusal for an id without a live session."""
        return SessionExpired(id) if self.existed(id) else SessionNotFound(id)

    def revoked_ends_in_ms(self, id: str | None, token: int, now_ms: int) -> int | None:
        """Return the time after which a revoked grant of a session has certainly ended; None if it is not revoked."""
        if (session := self._by_id.get(id or "")) is None or not session.revoked:
            return None
        if (revocation := session.revoked.get(token)) is not None:
            return max(0, revocation.deadline_ms - now_ms)
        return max(0, session.deadline_ms - now_ms) if session.is_revoked else None

    def existed(self, id: str) -> bool:
        """Return whether the token in the id has been used. The rest of the id is not checked."""
        return 0 < token_of(id) <= self._tokens.last

    def view(self, id: str, now_ms: int, after: tuple[int, int] = (0, 0)) -> SessionView | None:
        """Return the state of one session, with a page of its grants and waits.

        Args:
            after: start after the grant with this token, and the queue entry with this arrival.
        """
        session = self._by_id.get(id)
        return None if session is None else self.view_of(session, now_ms, *after)

    def list(self, now_ms: int, *, after: str | None = None, limit: int = 100) -> list[SessionView]:
        """Return at most `limit` sessions in order of opening.

        Args:
            now_ms: cluster time for `expires_in_ms`.
            after: start after the session with this id, which may have ended.
        """
        return [self.view_of(session, now_ms) for session in islice(self.after(after), limit)]

    def after(self, id: str | None, only: Collection[str] = ()) -> Iterator[Session]:
        """Iterate in order of opening.

        Args:
            id: start after this session, which may have ended.
            only: ids of the wanted sessions; by default all.
        """
        token = token_of(id or "")
        in_order = self._in_order
        if only:
            in_order = SortedKeyList(
                filter(None, map(self.owner, dict.fromkeys(only))), in_order.key
            )
        later: Iterator[Session] = in_order.irange_key(token + 1)
        return later

    def between(self, after: int, last: int) -> Iterator[Session]:
        """Iterate over the sessions whose tokens are above `after`, up to `last`."""
        found: Iterator[Session] = self._in_order.irange_key(after + 1, last)
        return found

    def view_of(
        self,
        session: Session,
        now_ms: int,
        token: int = 0,
        arrival: int = 0,
        most: int | None = None,
    ) -> SessionView:
        """Return the state of a session, with a page of its grants and then of its queue entries.

        Args:
            token, arrival: start after the grant with this token, and the queue entry with this arrival.
            most: the limit for the grants, and again for the entries. By default, `SHOWN_MAX` limits both together.
        """
        room = most or limits.SHOWN_MAX
        owned, entries = session.owned, session.entries or {}
        first_grant = bisect_right([*owned.values()], token) if token else 0
        holds = [
            SessionHold(kind, name, grant_token, "" if part == str(grant_token) else part)
            for (kind, name, part), grant_token in islice(
                owned.items(), first_grant, first_grant + room
            )
        ]
        first_entry = bisect_right([*entries], arrival) if arrival else 0
        room_for_entries = most or room - len(holds)
        shown = [*islice(entries.values(), first_entry, first_entry + room_for_entries)]
        next_page = None
        if first_grant + len(holds) + first_entry + len(shown) < session.size:
            token = holds[-1].token if holds else token
            next_page = f"{token}-{shown[-1].arrival if shown else arrival}"
        return SessionView(
            session=session.id,
            name=session.name,
            meta=msgspec.Raw(b"null" if session.meta is None else session.meta),
            ttl_ms=session.ttl_ms,
            expires_in_ms=max(0, session.deadline_ms - now_ms),
            token=session.token,
            holds=holds,
            waits=[
                SessionWait(entry.kind, name, position)
                for entry in shown
                for name, position in entry.positions(self._position)
            ],
            holds_revision=session.holds_revision,
            next=next_page,
            more_holds=len(owned) - first_grant - len(holds),
            more_waits=len(entries) - first_entry - len(shown),
            revoked=session.revoked_grants(room),
            principal=session.principal,
        )


def _outer_in(meta: bytes) -> str | None:
    """Return the id of the outer session, if the meta of a session names one."""
    match = _OUTER.search(meta)
    return None if match is None else match[1].decode()


def token_of(id: str) -> int:
    """Return the token of the session with this id; 0 for an invalid id."""
    match = _ID.fullmatch(id)
    return int(match[1], 16) if match else ksuids.token_of(id)


def growth_of_sessions(commands: Sequence[OpenSession], _: str) -> int:
    """Return the memory of the sessions that these commands open."""
    return sum(
        [OBJECT_BYTES["sessions"] + text_bytes(one.name) + len(one.meta or b"") for one in commands]
    )


# Only for clients of ticketd: sessions that end at regular sweeps. Their ids are in `ksuids.py`.


def first_sweep(at_ms: int, sweep_ms: int) -> int:
    """Return the first multiple of `sweep_ms` at or after a time."""
    return -(-at_ms // sweep_ms) * sweep_ms


def next_sweep(now_ms: int, sweep_ms: int) -> int:
    """Return the first multiple of `sweep_ms` after now; 0 without a sweep."""
    return (now_ms // sweep_ms + 1) * sweep_ms if sweep_ms else 0
