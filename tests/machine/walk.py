"""Random log entries for tests, with valid and invalid commands.

Ids and tokens are taken from earlier outcomes, so most commands are valid. Others are stale, repeated,
invented or too late.
"""

from __future__ import annotations

import random

from coterie.api.locks import (
    AcquireLock,
    AcquireLocks,
    LockGranted,
    LocksGranted,
    ReleaseLock,
    ReleaseLocks,
)
from coterie.api.schema.base import Abandon, Command, Queued
from coterie.api.sessions import CloseSession, KeepAlive, KeepAliveMany, OpenSession, SessionOpened
from coterie.machine.kernel.entry import Group, LogEntry, LogRequest, Origin, RequestOutcome

NODES = ("n1", "n2", "n3")
LOCKS = ("door", "gate", "hatch")
STRANGE_SESSIONS = ("1-nobody", "ffff-nobody", "01-a", "-", "nonsense", "0-a")
TTLS_MS = (20, 50, 100, 100, 400)
WAITS_MS = (0, 0, 10, 40, 100, 1000)


LATE = 2**40
"""A log position after all others, so that refusals are not repeated."""


class NodeState:
    """The state of a node: number of its start, numbers of requests, and waiting requests."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.boot = 1
        self.seq = 0
        self.ack = 1
        self.delivered = 0
        self.open: dict[int, LogRequest] = {}
        self.parked: set[int] = set()

    def restart(self) -> None:
        """Restart the node."""
        self.boot += 1
        self.seq, self.ack, self.open, self.parked = 0, 1, {}, set()


class Walk:
    """Generates random entries, and reads their outcomes."""

    def __init__(self, rng: random.Random, *, several: float = 0.2) -> None:
        """Start without sessions.

        Args:
            several: probability of requests for several locks. If it is high, there are few sessions.
        """
        self.rng = rng
        self.several = several
        self.now_ms = 0
        self.nodes = {name: NodeState(name) for name in NODES}
        self.sessions: list[str] = []
        self.grants: list[LockGranted] = []
        self.keyed: list[LogRequest] = []
        self.nonces = 0
        self.index = 0

    def batch(self, next_deadline_ms: int | None) -> LogEntry:
        """Return the next entry, with a time which is often near the next deadline."""
        rng = self.rng
        draw = rng.random()
        if next_deadline_ms is not None and draw < 0.3:
            self.now_ms = max(self.now_ms, next_deadline_ms + rng.choice((-1, 0, 0, 1)))
        elif draw < 0.9:
            self.now_ms += rng.choice((0, 0, 1, 5, 20))
        elif draw < 0.92:
            self.now_ms += 1000
        # The clock of a new leader may be behind.
        now_ms = self.now_ms - (rng.randrange(50) if rng.random() < 0.05 else 0)
        if rng.random() < 0.15:
            return LogEntry(max(0, now_ms), 0)
        groups = [self.group(rng.choice(NODES)) for _ in range(rng.choice((1, 1, 2)))]
        return LogEntry(max(0, now_ms), 0, tuple(groups))

    def read(self, answers: list[RequestOutcome]) -> None:
        """Read the outcomes of an entry."""
        self.index += 1
        for answer in answers:
            outcome = answer.outcome
            if isinstance(outcome, SessionOpened):
                self.sessions.append(outcome.session)
            elif isinstance(outcome, LockGranted):
                self.grants.append(outcome)
            elif isinstance(outcome, LocksGranted):
                self.grants += [
                    LockGranted(lock.name, outcome.session, lock.token, lock.shared)
                    for lock in outcome.locks
                ]
            asker = self.nodes[answer.request.node]
            if answer.request.boot != asker.boot:
                continue
            if isinstance(outcome, Queued):
                asker.parked.add(answer.request.seq)
            else:
                asker.open.pop(answer.request.seq, None)
                asker.parked.discard(answer.request.seq)
        self.sessions = self.sessions[-8 if self.several < 0.5 else -3 :]
        self.grants = self.grants[-12:]
        self.keyed = self.keyed[-6:]

    def group(self, node: str) -> Group:
        """Return the group of one node."""
        rng, asker = self.rng, self.nodes[node]
        boot = asker.boot
        if rng.random() < 0.02:
            asker.restart()
        elif rng.random() < 0.02:
            boot = max(0, boot - 1)
        requests = []
        for _ in range(rng.choice((0, 1, 1, 2, 4))):
            if asker.open and rng.random() < 0.15:
                requests.append(rng.choice(list(asker.open.values())))
            elif rng.random() < 0.03:
                requests.append(LogRequest(rng.randrange(asker.seq + 2), KeepAlive("1-late")))
            else:
                requests.append(self.request(asker))
        if rng.random() < 0.5:
            unknown = [seq for seq in asker.open if seq not in asker.parked]
            asker.ack = max(asker.ack, min(unknown, default=asker.seq + 1))
        elif rng.random() < 0.02:
            asker.ack = max(asker.ack, asker.seq - 1)
        if rng.random() < 0.3:
            asker.delivered = self.index
        return Group(Origin(node, boot), asker.ack, tuple(requests), asker.delivered)

    def request(self, asker: NodeState) -> LogRequest:
        """Return a new request of a node, or a client's repeat with the same key."""
        rng = self.rng
        asker.seq += rng.choice((1, 1, 1, 2))
        if self.keyed and rng.random() < 0.15:
            first = rng.choice(self.keyed)
            fingerprint = first.fingerprint if rng.random() < 0.8 else b"other"
            applied = rng.choice((0, LATE))
            request = LogRequest(asker.seq, first.command, first.key, fingerprint, applied)
        else:
            command = self.command(asker) if rng.random() < 0.98 else None
            if rng.random() < 0.3:
                key = f"key-{rng.randrange(10**9)}"
                request = LogRequest(asker.seq, command, key, b"print")
                self.keyed.append(request)
            else:
                request = LogRequest(asker.seq, command)
        asker.open[request.seq] = request
        return request

    def command(self, asker: NodeState) -> Command:
        """Return a random command."""
        rng = self.rng
        draw = rng.random()
        if draw < 0.12 or not self.sessions:
            self.nonces += 1
            return OpenSession(f"s{self.nonces}", rng.choice(TTLS_MS))
        if draw < 0.25:
            return KeepAlive(self.session())
        if draw < 0.30:
            return KeepAliveMany(tuple(self.session() for _ in range(rng.randrange(4))))
        if draw < 0.33:
            return CloseSession(self.session())
        if draw < 0.38:
            return Abandon(rng.choice([*asker.open, rng.randrange(asker.seq + 2)]))
        if draw < 0.62 and self.grants:
            grant = rng.choice(self.grants)
            session = grant.session if rng.random() < 0.9 else self.session()
            token = grant.token if rng.random() < 0.9 else rng.randrange(grant.token + 3)
            if rng.random() < self.several:
                more = [g for g in self.grants if g.session == session and rng.random() < 0.8]
                return ReleaseLocks(
                    session, ((grant.name, token), *((g.name, g.token) for g in more))
                )
            return ReleaseLock(session, grant.name, token)
        if rng.random() < self.several:
            names = [rng.choice(LOCKS) for _ in range(rng.choice((1, 2, 2, 3)))]
            return AcquireLocks(
                self.session(),
                tuple((name, rng.random() < 0.4) for name in names),
                priority=rng.choice((0, 0, 0, -5, 7)),
                wait_ms=rng.choice(WAITS_MS),
            )
        return AcquireLock(
            self.session(),
            rng.choice(LOCKS),
            shared=rng.random() < 0.4,
            priority=rng.choice((0, 0, 0, -5, 7)),
            wait_ms=rng.choice(WAITS_MS),
            note=rng.choice((None, None, "deploy 812")),
        )

    def session(self) -> str:
        """Return the id of a session, usually a live one."""
        rng = self.rng
        return rng.choice(self.sessions if rng.random() < 0.97 else STRANGE_SESSIONS)
