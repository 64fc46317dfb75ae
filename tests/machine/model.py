"""A simple model of the state machine for locks and sessions.

It has only lists of grants and waits, and searches them at each step. It has no indexes, heaps or
caches, and shares only commands, outcomes and limits with the state machine.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from coterie.api import limits
from coterie.api.locks import (
    AcquireLock,
    AcquireLocks,
    GrantedLock,
    LockGranted,
    LockHeld,
    LockReleased,
    LocksGranted,
    LocksHeld,
    LocksReleased,
    ReleaseLock,
    ReleaseLocks,
)
from coterie.api.schema.base import (
    SESSION_OBJECTS,
    Abandon,
    Abandoned,
    Command,
    GrantEnded,
    KeyReused,
    NotHolder,
    Outcome,
    Queued,
    QueueFull,
    SessionExpired,
    SessionNotFound,
    StaleToken,
    Undecodable,
    Void,
    Withdrawn,
)
from coterie.api.sessions import (
    CloseSession,
    KeepAlive,
    KeepAliveMany,
    OpenSession,
    SessionClosed,
    SessionOpened,
    SessionRenewed,
    SessionsRenewed,
)
from coterie.machine.kernel.entry import Group, LogEntry, LogRequest, RequestId, RequestOutcome


@dataclass
class ModelSession:
    """A live session; `changes` counts locks granted to it and released."""

    id: str
    token: int
    ttl_ms: int
    ends_ms: int
    changes: int = 0


@dataclass
class ModelGrant:
    """A grant."""

    lock: str
    session: str
    token: int
    shared: bool
    since_ms: int
    note: str | None


@dataclass
class ModelWait:
    """One wait.

    `wants` is (lock, shared) for each lock, by name. `several`: the command was for several locks.
    """

    wants: tuple[tuple[str, bool], ...]
    several: bool
    session: str
    priority: int
    arrival: int
    order: int
    until_ms: int
    note: str | None = None
    asked: list[RequestId] = field(default_factory=list)
    key: str | None = None
    fingerprint: bytes | None = None

    @property
    def lock(self) -> str:
        """The first of the locks."""
        return self.wants[0][0]

    @property
    def rank(self) -> tuple[int, int]:
        """Its order in every queue."""
        return self.priority, self.arrival


@dataclass
class ModelMemory:
    """Outcomes of the requests of a node since its start; `undelivered`: ended waits, with the index of the entry."""

    boot: int
    ack: int
    undelivered: dict[int, int] = field(default_factory=dict)
    responses: dict[int, Outcome | ModelWait] = field(default_factory=dict)


class Model:
    """Applies entries as the state machine does."""

    def __init__(self) -> None:
        self.index = 0
        self.time_ms = 0
        self.token = 0
        self.order = 0
        self.sessions: list[ModelSession] = []
        self.grants: list[ModelGrant] = []
        self.waits: list[ModelWait] = []
        self.memories: dict[str, ModelMemory] = {}
        self.keys: list[tuple[str, bytes | None, int, Outcome]] = []
        self.outcomes: list[RequestOutcome] = []
        # Locks that may be granted, in order.
        self.look: list[str] = []

    def apply(self, index: int, batch: LogEntry) -> list[RequestOutcome]:
        """Apply an entry."""
        self.index, self.outcomes = index, []
        self.time_ms = max(self.time_ms, batch.now_ms)
        while True:
            due = [(s.ends_ms, 1, s.token) for s in self.sessions if s.ends_ms <= self.time_ms]
            due += [(w.until_ms, 2, w.order) for w in self.waits if w.until_ms <= self.time_ms]
            if not due:
                break
            _, kind, number = min(due)
            if kind == 1:
                (session,) = (s for s in self.sessions if s.token == number)
                self.hand_out(self.end(session))
            else:
                (wait,) = (w for w in self.waits if w.order == number)
                self.hand_out(self.give_up(wait))
        day = limits.IDEMPOTENCY_KEY_MS
        self.keys = [key for key in self.keys if key[2] + day > self.time_ms]
        for group in batch.groups:
            self.group(group)
        return self.outcomes

    # Reading.

    def find(self, session_id: str) -> ModelSession | None:
        """Return the live session with this id."""
        return next((s for s in self.sessions if s.id == session_id), None)

    def holders(self, lock: str) -> list[ModelGrant]:
        """Return the grants of a lock, oldest first."""
        return sorted((g for g in self.grants if g.lock == lock), key=lambda g: g.token)

    def line(self, lock: str) -> list[tuple[int, int, str, bool]]:
        """Return the queue of a lock: (priority, arrival, session, shared)."""
        return sorted(
            {
                (w.priority, w.arrival, w.session, shared)
                for w in self.waits
                for name, shared in w.wants
                if name == lock
            }
        )

    def fits(self, lock: str, shared: bool) -> bool:
        """Return whether the lock can have another holder in this mode."""
        return all(shared and grant.shared for grant in self.holders(lock))

    def lacks(self, wants: tuple[tuple[str, bool], ...], rank: tuple[int, int]) -> list[str]:
        """Return the locks that are unavailable to a request at this position."""
        return [
            lock
            for lock, shared in wants
            if any(entry[:2] < rank for entry in self.line(lock)) or not self.fits(lock, shared)
        ]

    def nobody(self, session_id: str) -> Outcome:
        """Return the refusal for a session that does not exist."""
        head, dash, tail = session_id.partition("-")
        digits = "0123456789abcdef"
        is_ours = head and dash and tail and head[0] != "0" and all(c in digits for c in head)
        if is_ours and int(head, 16) <= self.token and len(head) <= 16:
            return SessionExpired(session_id)
        return SessionNotFound(session_id)

    def position(self, wait: ModelWait) -> int:
        """Return the position of a wait; the last one of several."""
        return 1 + max(
            (sum(entry[:2] < wait.rank for entry in self.line(lock)) for lock, _ in wait.wants),
            default=0,
        )

    def held(self, lock: str, priority: int, arrival: int) -> LockHeld:
        """Return the refusal for a request at (priority, arrival)."""
        others = self.holders(lock)
        line = self.line(lock)
        return LockHeld(
            name=lock,
            holder=others[0].session if others else None,
            held_for_ms=self.time_ms - others[0].since_ms if others else 0,
            holder_token=others[0].token if others else None,
            queue_length=sum(entry[1] != arrival for entry in line),
            position=1 + sum(entry[:2] < (priority, arrival) for entry in line),
            holder_note=others[0].note if others else None,
        )

    # Changes.

    def next_token(self) -> int:
        """Return a new token."""
        self.token = self.index if self.index > self.token else self.token + 1
        return self.token

    def grant(self, lock: str, session: str, shared: bool, note: str | None = None) -> LockGranted:
        """Grant a lock."""
        holder = self.find(session)
        assert holder is not None
        holder.changes += 1
        self.grants.append(ModelGrant(lock, session, self.next_token(), shared, self.time_ms, note))
        return LockGranted(lock, session, self.token, shared)

    def resolve(self, wait: ModelWait, outcome: Outcome) -> None:
        """Store the outcome for all requests that share a wait."""
        self.waits.remove(wait)
        for request in wait.asked:
            memory = self.memories[request.node]
            memory.responses[request.seq], memory.undelivered[request.seq] = outcome, self.index
            self.outcomes.append(RequestOutcome(request, outcome))
        if wait.key is not None:
            self.remember_key(wait.key, wait.fingerprint, outcome)

    def remember_key(self, key: str, fingerprint: bytes | None, outcome: Outcome) -> None:
        """Store the outcome of a key."""
        self.keys.append((key, fingerprint, self.time_ms, outcome))

    def end(self, session: ModelSession) -> list[str]:
        """End a session, and return the locks that may be granted."""
        self.sessions.remove(session)
        held = sorted((g for g in self.grants if g.session == session.id), key=lambda g: g.token)
        self.grants = [g for g in self.grants if g.session != session.id]
        waited = [w for w in self.waits if w.session == session.id]
        for wait in sorted(waited, key=lambda w: (w.arrival, w.order)):
            self.resolve(wait, SessionExpired(session.id))
        freed = [g.lock for g in held if self.stood(g.lock, waited)]
        left = {w.arrival: [lock for lock, _ in w.wants] for w in waited}
        return freed + [lock for _, locks in sorted(left.items()) for lock in locks]

    def stood(self, lock: str, also: list[ModelWait]) -> bool:
        """Return whether a lock has waiters, or had them in this step."""
        return bool(self.line(lock)) or any(lock in dict(w.wants) for w in also)

    def give_up(self, wait: ModelWait) -> list[str]:
        """Time out a wait."""
        lacking = self.lacks(wait.wants, wait.rank) or [wait.lock]
        refusal = self.held(lacking[0], *wait.rank)
        self.resolve(wait, LocksHeld(refusal, tuple(lacking)) if wait.several else refusal)
        return self.after_leaving(wait)

    def after_leaving(self, wait: ModelWait) -> list[str]:
        """Return the locks that may be granted after a wait has ended without a grant."""
        return [lock for lock, _ in wait.wants]

    def hand_out(self, locks: list[str]) -> None:
        """Grant locks to waiters, until nothing more can be granted."""
        self.look += locks
        while self.look:
            lock = self.look.pop(0)
            while line := self.line(lock):
                wait = next(w for w in self.waits if w.rank == line[0][:2])
                if self.lacks(wait.wants, wait.rank):
                    break
                self.serve(wait)

    def serve(self, wait: ModelWait) -> None:
        """Grant all locks of a request, unless its session is due to expire."""
        session = self.find(wait.session)
        assert session is not None
        if session.ends_ms <= self.time_ms:
            self.look.extend(self.end(session))
            return
        self.resolve(wait, self.grant_all(wait))
        self.look += self.after_leaving(wait)

    def grant_all(self, wait: ModelWait) -> Outcome:
        """Grant all locks of a request."""
        granted = [self.grant(lock, wait.session, shared, wait.note) for lock, shared in wait.wants]
        locks = tuple(GrantedLock(one.name, one.token, one.shared) for one in granted)
        return LocksGranted(locks, wait.session) if wait.several else granted[0]

    # Requests.

    def group(self, group: Group) -> None:
        """Execute the requests of one node."""
        node, boot = group.origin
        old = self.memories.get(node)
        gone: list[tuple[RequestId, ModelWait]] = []
        if old is None or old.boot < boot:
            self.memories[node] = ModelMemory(boot, group.ack)
            if old is not None:
                gone = self.waiting(node, old)
        elif old.boot == boot and group.ack > old.ack:
            old.ack = group.ack
        if old is not None and old.boot == boot:
            old.undelivered = {
                seq: index for seq, index in old.undelivered.items() if index > group.delivered
            }
            old.responses = {
                seq: response
                for seq, response in old.responses.items()
                if seq >= old.ack or seq in old.undelivered or isinstance(response, ModelWait)
            }
        locks = []
        for request_id, wait in gone:
            wait.asked.remove(request_id)
            if not wait.asked:
                self.waits.remove(wait)
                locks += self.after_leaving(wait)
        self.hand_out(locks)
        memory = self.memories[node]
        for request in group.requests:
            request_id = RequestId(node, boot, request.seq)
            is_settled = request.seq < memory.ack and request.seq not in memory.responses
            if boot < memory.boot or is_settled:
                self.outcomes.append(RequestOutcome(request_id, Void()))
                continue
            freed: list[str] = []
            if request.seq not in memory.responses:
                answer = self.first(memory, request_id, request, freed)
                memory.responses[request.seq] = answer
            response = memory.responses[request.seq]
            if isinstance(response, ModelWait):
                response = Queued(response.lock, self.position(response))
            self.outcomes.append(RequestOutcome(request_id, response))
            self.hand_out(freed)

    def waiting(self, node: str, memory: ModelMemory) -> list[tuple[RequestId, ModelWait]]:
        """Return the requests of a node that wait."""
        return [
            (RequestId(node, memory.boot, seq), response)
            for seq, response in sorted(memory.responses.items(), key=lambda item: item[0])
            if isinstance(response, ModelWait)
        ]

    def first(
        self, memory: ModelMemory, request_id: RequestId, request: LogRequest, freed: list[str]
    ) -> Outcome | ModelWait:
        """Execute a request with a new number."""
        if request.command is None:
            return Undecodable()
        answer: Outcome | ModelWait | None = None
        if isinstance(request.command, KeepAlive | KeepAliveMany):
            return self.execute(memory, request_id, request.command, freed)
        if request.key is not None:
            known: list[tuple[bytes | None, Outcome | ModelWait | None]] = [
                (fingerprint, None if outcome.changed_nothing and request.applied else outcome)
                for key, fingerprint, _, outcome in self.keys
                if key == request.key
            ]
            known += [(w.fingerprint, w) for w in self.waits if w.key == request.key]
            if known:
                fingerprint, answer = known[0]
                if fingerprint != request.fingerprint:
                    return KeyReused(request.key)
                if isinstance(answer, Outcome):
                    return self.repeat(answer)
        if answer is None:
            self.keys = [known for known in self.keys if known[0] != request.key]
            answer = self.execute(memory, request_id, request.command, freed)
            if isinstance(answer, ModelWait):
                answer.key, answer.fingerprint = request.key, request.fingerprint
            elif request.key is not None:
                self.remember_key(request.key, request.fingerprint, answer)
        if isinstance(answer, ModelWait):
            answer.asked.append(request_id)
        return answer

    def repeat(self, first: Outcome) -> Outcome:
        """Return a stored outcome, unless one of its grants has ended."""
        if isinstance(first, LockGranted | LocksGranted):
            locks = (first,) if isinstance(first, LockGranted) else first.locks
            if not {lock.token for lock in locks} <= {grant.token for grant in self.grants}:
                return GrantEnded("lock", locks[0].name, locks[0].token)
        return first

    def execute(
        self, memory: ModelMemory, request_id: RequestId, command: Command, freed: list[str]
    ) -> Outcome | ModelWait:
        """Execute a command."""
        if isinstance(command, OpenSession):
            if len(self.sessions) >= limits.SESSIONS_MAX:
                return QueueFull("sessions", limits.SESSIONS_MAX)
            token = self.next_token()
            session_id = f"{token:x}-{command.nonce}"
            self.sessions.append(
                ModelSession(session_id, token, command.ttl_ms, self.time_ms + command.ttl_ms)
            )
            return SessionOpened(session_id, command.ttl_ms, token)
        if isinstance(command, KeepAliveMany):
            found = [(id, self.find(id)) for id in command.sessions]
            for _, session in found:
                if session is not None:
                    session.ends_ms = self.time_ms + session.ttl_ms
            return SessionsRenewed(
                tuple(
                    (id, session.ttl_ms, session.changes)
                    for id, session in found
                    if session is not None
                ),
                tuple(id for id, session in found if session is None),
            )
        if isinstance(command, Abandon):
            return self.abandon(memory, request_id, command.seq, freed)
        assert isinstance(
            command,
            (KeepAlive, CloseSession, AcquireLock, ReleaseLock, AcquireLocks, ReleaseLocks),
        )
        session = self.find(command.session)
        if session is None:
            return self.nobody(command.session)
        if isinstance(command, KeepAlive):
            session.ends_ms = self.time_ms + session.ttl_ms
            return SessionRenewed(session.id, session.ttl_ms, session.changes)
        if isinstance(command, CloseSession):
            freed.extend(self.end(session))
            return SessionClosed(session.id)
        if isinstance(command, AcquireLock | AcquireLocks):
            return self.acquire(session, command)
        if isinstance(command, ReleaseLocks):
            return self.release_all(session, command, freed)
        return self.release(session, command, freed)

    def abandon(
        self, memory: ModelMemory, request_id: RequestId, seq: int, freed: list[str]
    ) -> Outcome:
        """Withdraw an earlier request."""
        response = memory.responses.get(seq)
        if isinstance(response, ModelWait):
            other = RequestId(request_id.node, request_id.boot, seq)
            memory.responses[seq], memory.undelivered[seq] = Withdrawn(), self.index
            self.outcomes.append(RequestOutcome(other, Withdrawn()))
            response.asked.remove(other)
            if not response.asked:
                self.waits.remove(response)
                freed += self.after_leaving(response)
        elif response is None and memory.ack <= seq < request_id.seq:
            memory.responses[seq] = Withdrawn()
        return Abandoned()

    def acquire(
        self, session: ModelSession, command: AcquireLock | AcquireLocks
    ) -> Outcome | ModelWait:
        """Acquire one lock, or several."""
        several, modes = isinstance(command, AcquireLocks), {}
        for lock, shared in command.locks if several else [(command.name, command.shared)]:
            modes[lock] = shared and modes.get(lock, True)
        wants, order = tuple(sorted(modes.items())), self.order + 1
        until_ms, note = self.time_ms + command.wait_ms, getattr(command, "note", None)
        wait = ModelWait(wants, several, session.id, command.priority, order, order, until_ms, note)
        if self.session_size(session.id) + len(wants) > limits.OWNED_PER_SESSION_MAX:
            return QueueFull(SESSION_OBJECTS, limits.OWNED_PER_SESSION_MAX)
        if len(self.known() | set(modes)) > limits.LOCKS_MAX:
            return QueueFull("locks", limits.LOCKS_MAX)
        lacking = self.lacks(wants, wait.rank)
        if not lacking:
            return self.grant_all(wait)
        if command.wait_ms <= 0:
            refusal = self.held(lacking[0], *wait.rank)
            return LocksHeld(refusal, tuple(lacking)) if several else refusal
        most = limits.MULTI_WAITS_PER_SESSION_MAX
        if several and sum(w.several and w.session == session.id for w in self.waits) >= most:
            return QueueFull("waits for several locks of a session", most)
        if len(self.waits) >= limits.PARKED_MAX:
            return QueueFull("parked requests", limits.PARKED_MAX)
        if any(len(self.line(lock)) >= limits.WAITERS_PER_LOCK_MAX for lock in modes):
            return QueueFull("waiters of a lock", limits.WAITERS_PER_LOCK_MAX)
        self.order = order
        self.waits.append(wait)
        return wait

    def release(self, session: ModelSession, command: ReleaseLock, freed: list[str]) -> Outcome:
        """Release a lock."""
        holders = self.holders(command.name)
        for grant in holders:
            if (grant.session, grant.token) == (session.id, command.token):
                self.grants.remove(grant)
                session.changes += 1
                if self.line(command.name):
                    freed.append(command.name)
                return LockReleased(command.name)
        if not holders or command.token in [grant.token for grant in holders]:
            return NotHolder(command.name, session.id)
        return StaleToken(command.name, command.token, holders[-1].token)

    # Several locks.

    def session_size(self, session: str) -> int:
        """Return the number of objects that a session holds and waits for."""
        entries = {w.arrival for w in self.waits if w.session == session}
        return sum(g.session == session for g in self.grants) + len(entries)

    def known(self) -> set[str]:
        """Return the locks with holders or waiters."""
        return {g.lock for g in self.grants} | {name for w in self.waits for name, _ in w.wants}

    def release_all(
        self, session: ModelSession, command: ReleaseLocks, freed: list[str]
    ) -> Outcome:
        """Release several locks."""
        asked = sorted(set(command.locks))
        for lock, token in asked:
            holders = self.holders(lock)
            if (session.id, token) in [(g.session, g.token) for g in holders]:
                continue
            if not holders or token in [grant.token for grant in holders]:
                return NotHolder(lock, session.id)
            return StaleToken(lock, token, holders[-1].token)
        tokens = [token for _, token in asked]
        self.grants = [grant for grant in self.grants if grant.token not in tokens]
        session.changes += len(tokens)
        freed += [lock for lock, _ in asked if self.line(lock)]
        return LocksReleased(tuple(lock for lock, _ in asked))
