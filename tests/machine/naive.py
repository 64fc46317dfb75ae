"""Base of simple models of primitives: sessions, time and waits.

It has only lists, and shares only commands and outcomes with the state machine. It supports one node,
without Idempotency-Keys and acknowledgements, which `model.py` covers.
"""

from __future__ import annotations

import random
from dataclasses import dataclass, field
from typing import Any

from coterie.api.schema.base import (
    Abandon,
    Abandoned,
    Command,
    Outcome,
    Queued,
    SessionExpired,
    SessionNotFound,
    Withdrawn,
)
from coterie.api.sessions import (
    CloseSession,
    KeepAlive,
    OpenSession,
    SessionClosed,
    SessionOpened,
    SessionRenewed,
)
from coterie.machine.kernel.entry import Group, LogEntry, LogRequest, Origin
from coterie.machine.machine import Machine


@dataclass
class NaiveSession:
    """A live session."""

    id: str
    token: int
    ttl_ms: int
    ends_ms: int


@dataclass
class NaiveWait:
    """One waiting request; those that share a place have one arrival."""

    seq: int
    name: str
    session: str
    arrival: int
    order: int
    until_ms: int
    since_ms: int
    wants: Any


@dataclass
class PrimitiveModel:
    """Applies entries. The model of a primitive adds its commands."""

    index: int = 0
    time_ms: int = 0
    token: int = 0
    order: int = 0
    sessions: list[NaiveSession] = field(default_factory=list)
    waits: list[NaiveWait] = field(default_factory=list)
    outcomes: list[tuple[int, Outcome]] = field(default_factory=list)

    def apply(
        self, index: int, now_ms: int, commands: list[tuple[int, Command]]
    ) -> list[tuple[int, Outcome]]:
        """Apply an entry: its time, due deadlines, then commands, with grants after each step."""
        self.index, self.outcomes = index, []
        self.time_ms = max(self.time_ms, now_ms)
        while due := self.due():
            _, kind, number = min(due)
            if kind == 1:
                (session,) = (s for s in self.sessions if s.token == number)
                self.hand_out(self.end(session))
            else:
                (wait,) = (w for w in self.waits if w.order == number)
                self.resolve(wait, self.on_timeout(wait))
                self.hand_out([wait.name])
        for seq, command in commands:
            freed: list[str] = []
            answer = self.answer(seq, command, freed)
            self.outcomes.append((seq, answer))
            self.hand_out(freed)
        return self.outcomes

    def due(self) -> list[tuple[int, int, int]]:
        """Return the deadlines that are due."""
        due = [(s.ends_ms, 1, s.token) for s in self.sessions if s.ends_ms <= self.time_ms]
        return due + [(w.until_ms, 2, w.order) for w in self.waits if w.until_ms <= self.time_ms]

    def next_deadline_ms(self) -> int | None:
        """Return the earliest deadline."""
        ends = [s.ends_ms for s in self.sessions] + [w.until_ms for w in self.waits]
        return min(ends, default=None)

    def find(self, id: str) -> NaiveSession | None:
        """Return the live session with this id."""
        return next((s for s in self.sessions if s.id == id), None)

    def nobody(self, id: str) -> Outcome:
        """Return the refusal for a session that does not exist. All ids in the tests are valid."""
        is_old = int(id.partition("-")[0], 16) <= self.token
        return SessionExpired(id) if is_old else SessionNotFound(id)

    def next_token(self) -> int:
        """Return a new token."""
        self.token = max(self.token + 1, self.index)
        return self.token

    def resolve(self, wait: NaiveWait, outcome: Outcome) -> None:
        """Resolve a wait."""
        self.waits.remove(wait)
        self.outcomes.append((wait.seq, outcome))

    def tell_place(self, arrival: int, outcome: Outcome) -> None:
        """Resolve all waits of a queue entry."""
        for wait in sorted(self.waits, key=lambda w: w.order):
            if wait.arrival == arrival:
                self.resolve(wait, outcome)

    def park(
        self,
        seq: int,
        name: str,
        session: str,
        wait_ms: int,
        wants: Any,
        old: NaiveWait | None = None,
    ) -> Outcome:
        """Start a wait, in an existing queue entry or in a new one."""
        self.order += 1
        arrival, since_ms = self.order, self.time_ms
        if old is not None:
            arrival, since_ms = old.arrival, old.since_ms
        wait = NaiveWait(
            seq=seq,
            name=name,
            session=session,
            arrival=arrival,
            order=self.order,
            until_ms=self.time_ms + wait_ms,
            since_ms=since_ms,
            wants=wants,
        )
        self.waits.append(wait)
        return Queued(name, self.position(wait))

    def entries(self, name: str) -> list[NaiveWait]:
        """Return one wait for each queue entry, in order of arrival."""
        first: dict[int, NaiveWait] = {}
        for wait in sorted(self.waits, key=lambda w: (w.arrival, w.order)):
            if wait.name == name:
                first.setdefault(wait.arrival, wait)
        return list(first.values())

    def expires_in_ms(self, entry: NaiveWait) -> int:
        """Return the time until the last wait of a queue entry times out."""
        return max(w.until_ms for w in self.waits if w.arrival == entry.arrival) - self.time_ms

    def end(self, session: NaiveSession) -> list[str]:
        """End a session, and return the names of objects that may be granted."""
        self.sessions.remove(session)
        names = self.free(session.id)
        waited = [w for w in self.waits if w.session == session.id]
        for wait in sorted(waited, key=lambda w: (w.arrival, w.order)):
            self.resolve(wait, SessionExpired(session.id))
            names.append(wait.name)
        return names

    def answer(self, seq: int, command: Command, freed: list[str]) -> Outcome:
        """Execute a command."""
        if isinstance(command, OpenSession):
            token = self.next_token()
            session = NaiveSession(
                f"{token:x}-{command.nonce}", token, command.ttl_ms, self.time_ms + command.ttl_ms
            )
            self.sessions.append(session)
            return SessionOpened(session.id, session.ttl_ms, token)
        if isinstance(command, Abandon):
            for wait in [w for w in self.waits if w.seq == command.seq]:
                self.resolve(wait, Withdrawn())
                freed.append(wait.name)
            return Abandoned()
        if isinstance(command, (KeepAlive, CloseSession)):
            found = self.find(command.session)
            if found is None:
                return self.nobody(command.session)
            if isinstance(command, KeepAlive):
                found.ends_ms = self.time_ms + found.ttl_ms
                return SessionRenewed(found.id, found.ttl_ms)
            freed += self.end(found)
            return SessionClosed(found.id)
        return self.execute(seq, command, freed)

    # Methods of the primitive.

    def execute(self, seq: int, command: Command, freed: list[str]) -> Outcome:
        """Execute a command of the primitive; add the objects that may now be granted to
        `freed`.
        """
        raise NotImplementedError

    def free(self, session: str) -> list[str]:
        """Release the grants of a session, oldest first, and return the names of the objects."""
        raise NotImplementedError

    def hand_out(self, names: list[str]) -> None:
        """Grant objects to waiters. If a session expires meanwhile, add its objects to `names`."""
        raise NotImplementedError

    def position(self, wait: NaiveWait) -> int:
        """Return the position of a wait, from 1."""
        raise NotImplementedError

    def on_timeout(self, wait: NaiveWait) -> Outcome:
        """Return the outcome of a wait that timed out."""
        raise NotImplementedError

    def holds(self, session: str) -> list[tuple[int, str, str]]:
        """Return the grants of a session as (token, name, part), in any order."""
        raise NotImplementedError

    def records(self) -> list[tuple[Any, ...]]:
        """Return the expected grants and waits of all sessions, in order."""
        records: list[tuple[Any, ...]] = []
        for session in self.sessions:
            held = [(name, part, token) for token, name, part in sorted(self.holds(session.id))]
            waits = {w.arrival: (w.name, self.position(w)) for w in self.waits_of(session.id)}
            records.append((session.id, held, [waits[arrival] for arrival in sorted(waits)]))
        return records

    def waits_of(self, session: str) -> list[NaiveWait]:
        """Return the waits of a session."""
        return [wait for wait in self.waits if wait.session == session]


class PrimitiveWalk:
    """Random entries of one node. The subclass for a primitive adds its commands.

    Ids and tokens are taken from earlier outcomes, so most commands are valid.
    """

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.now_ms = 0
        self.seq = 0
        self.sessions: list[str] = []

    def entry(self, next_deadline_ms: int | None) -> tuple[int, list[tuple[int, Command]]]:
        """Return the next entry: its commands, and a time which is often near the next deadline."""
        rng = self.rng
        draw = rng.random()
        if next_deadline_ms is not None and draw < 0.2:
            self.now_ms = max(self.now_ms, next_deadline_ms + rng.choice((-1, 0, 0, 1)))
        elif draw < 0.9:
            self.now_ms += rng.choice((0, 0, 1, 5, 10))
        # The clock of a new leader may be behind.
        now_ms = max(0, self.now_ms - (rng.randrange(50) if rng.random() < 0.05 else 0))
        commands = []
        for _ in range(rng.choice((0, 1, 1, 2, 4))):
            self.seq += 1
            commands.append((self.seq, self.any_command()))
        return now_ms, commands

    def any_command(self) -> Command:
        """Return a random command for a session or the primitive."""
        rng = self.rng
        draw = rng.random()
        if draw < 0.08 or not self.sessions:
            return OpenSession("s", rng.choice((50, 100, 400, 1000)))
        if draw < 0.22:
            return KeepAlive(self.session())
        if draw < 0.24:
            return CloseSession(self.session())
        if draw < 0.28 and self.seq > 1:
            return Abandon(rng.randrange(max(1, self.seq - 20), self.seq))
        return self.command()

    def session(self) -> str:
        """Return the id of a session, usually a live one."""
        return self.rng.choice(self.sessions if self.rng.random() < 0.97 else ["1-no", "ffff-no"])

    def wait_ms(self) -> int:
        """Return a random time to wait."""
        return self.rng.choice((0, 0, 10, 40, 100, 1000))

    def read(self, responses: list[tuple[int, Outcome]]) -> None:
        """Read the outcomes of an entry."""
        for _, outcome in responses:
            if isinstance(outcome, SessionOpened):
                self.sessions.append(outcome.session)
            elif isinstance(outcome, SessionExpired) and self.rng.random() < 0.7:
                self.sessions = [id for id in self.sessions if id != outcome.session]
            self.learn(outcome)
        self.sessions = self.sessions[-6:]

    def command(self) -> Command:
        """Return a random command of the primitive."""
        raise NotImplementedError

    def learn(self, outcome: Outcome) -> None:
        """Store names and tokens of an outcome."""


def batch_of(now_ms: int, commands: list[tuple[int, Command]]) -> LogEntry:
    """Return the log entry for these commands."""
    requests = tuple(LogRequest(seq, command) for seq, command in commands)
    return LogEntry(now_ms, 0, (Group(Origin("n1", 1), 0, requests),) if requests else ())


def records_of(machine: Machine) -> list[tuple[Any, ...]]:
    """Return the grants and waits of all sessions, as `PrimitiveModel.records` does."""
    return [
        (
            info.session,
            [(hold.name, hold.part, hold.token) for hold in info.holds],
            [(wait.name, wait.position) for wait in info.waits],
        )
        for info in machine.sessions.list(machine.now_ms, limit=10**6)
    ]


def step(
    machine: Machine, now_ms: int, commands: list[tuple[int, Command]]
) -> list[tuple[int, Outcome]]:
    """Apply an entry to a machine, and return the outcomes as a model does."""
    answers = machine.apply(machine.index + 1, batch_of(now_ms, commands))
    return [(answer.request.seq, as_modelled(answer.outcome)) for answer in answers]


def as_modelled(outcome: Outcome) -> Outcome:
    """Remove `holds_revision`: `test_all.py` checks it for all primitives at once."""
    return (
        SessionRenewed(outcome.session, outcome.expires_in_ms)
        if type(outcome) is SessionRenewed
        else outcome
    )
