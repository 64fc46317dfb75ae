"""Random walks of all primitives with the same sessions.

Commands are also batched and repeated with keys, and nodes restart and abandon their requests.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Any

import msgspec
from msgspec.structs import astuple

from coterie.api.batch import Batch, Batched
from coterie.api.jobs import ReserveJobs
from coterie.api.locks import AcquireLocks, ReleaseLock, RevokeLock
from coterie.api.schema.base import Abandon, Command, Queued, SessionExpired
from coterie.api.semaphores import ReleaseSemaphore, RevokeUnits
from coterie.api.sessions import (
    CloseSession,
    KeepAlive,
    KeepAliveMany,
    OpenSession,
    RevokeSession,
    RevokeSessions,
    SessionOpened,
)
from coterie.api.tasks import ReleaseTasks, RevokeTasks, Work
from coterie.api.tickets import (
    ClaimTicket,
    DeleteTicket,
    DrainTicket,
    IssuePermanentTicket,
    IssueTicket,
    LockResource,
    ReleaseTicket,
    ResumeTicket,
    RevokeClaim,
    UnlockResource,
)
from coterie.machine.holds import Acquire, Granted
from coterie.machine.kernel.entry import (
    Group,
    LogEntry,
    LogRequest,
    Origin,
    RequestId,
    RequestOutcome,
)
from coterie.machine.machine import Machine
from coterie.wire import commands as wire
from tests.machine.holds import release_by_number
from tests.machine.primitives.test_access import AccessWalk
from tests.machine.primitives.test_fifos_model import FifoWalk
from tests.machine.primitives.test_jobs_model import Walk as JobWalk
from tests.machine.primitives.test_rooms_gate import GateWalk
from tests.machine.primitives.test_schedules_model import ScheduleWalk
from tests.machine.primitives.test_semaphores_model import SemaphoreWalk
from tests.machine.primitives.test_tasks_model import Walk as TaskWalk
from tests.machine.primitives.test_tickets_lab import random_claim, random_labels
from tests.machine.primitives.test_tickets_model import TicketWalk
from tests.machine.walk import LATE, NodeState
from tests.machine.walk import Walk as LockWalk

NOT_ALONE = (OpenSession, Abandon, Batch)
"""Commands that the walk generates itself, and commands that a batch cannot contain."""

PRINCIPALS = ("", "ann", "ann", "bob", "root")

REVOKES = {one.kind: one for one in (RevokeLock, RevokeUnits, RevokeClaim, RevokeTasks)}


class AllWalk:
    """Generates random entries of one node, which restarts several times."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.now_ms = 0
        self.wall_ms = 1_000
        self.boot = 1
        self.seq = 0
        self.drawn = 1
        self.memory_quota = 0
        self.sessions: list[str] = []
        self.numbered: list[Acquire] = []
        self.keyed: list[LogRequest] = []
        self.parked: list[int] = []
        self.locks = LockWalk(rng)
        self.tasks = TaskWalk(rng)
        self.schedules = ScheduleWalk(rng)
        self.others: tuple[Any, ...] = (
            SemaphoreWalk(rng),
            TicketWalk(rng),
            FifoWalk(rng),
            GateWalk(rng),
            JobWalk(rng),
            AccessWalk(rng),
        )

    def pass_time(self, machine: Machine) -> None:
        """Move both clocks, often to just before or after something is due."""
        rng, before = self.rng, self.now_ms
        deadline, due = machine.next_deadline_ms(), machine.next_wall_ms()
        # There are many timers: moving to each of them would advance the time too fast.
        if deadline is not None and rng.random() < 0.1:
            self.now_ms = max(self.now_ms, deadline + rng.choice((-1, 0, 0, 1)))
        else:
            self.now_ms += rng.choice((0, 0, 0, 1, 2, 5))
        self.wall_ms += self.now_ms - before
        if due is not None and rng.random() < 0.3:
            self.wall_ms = max(0, due + rng.choice((-1, 0, 0, 1, 60)))
        elif rng.random() < 0.03:
            self.wall_ms = max(0, self.wall_ms + rng.choice((-500, 500)))

    def batch(self, machine: Machine) -> LogEntry:
        """Return the next entry; the clocks have already been moved."""
        rng = self.rng
        if rng.random() < 0.01:
            self.boot, self.seq, self.parked = self.boot + 1, 0, []
        requests = [self.request(machine) for _ in range(rng.choice((0, 1, 2, 4, 6)))]
        return self.of(requests)

    def of(self, requests: Sequence[LogRequest]) -> LogEntry:
        """Return an entry with these requests."""
        ack = max(1, min([self.seq - 30, *self.parked])) if self.seq > 30 else 1
        groups = (Group(Origin("n1", self.boot), ack, tuple(requests)),) if requests else ()
        return LogEntry(self.now_ms, self.wall_ms, groups, self.memory_quota)

    def request(self, machine: Machine, command: Command | None = None) -> LogRequest:
        """Return a new request, which is sometimes a retry with the same key."""
        rng = self.rng
        self.seq += 1
        if command is None and self.keyed and rng.random() < 0.1:
            first = rng.choice(self.keyed)
            return msgspec.structs.replace(first, seq=self.seq, applied=rng.choice((0, LATE)))
        command = command or self.any_command(machine)
        principal = rng.choice(PRINCIPALS)
        if rng.random() < 0.15:
            number = rng.getrandbits(40)
            name = (
                f"key-{number:x}"
                if number % 2
                else f"~{number % 5}:{machine.index}{self.seq:04}:{number % 7}s"
            )
            key = f"{name} {'abc'[number % 3]}"
            request = LogRequest(self.seq, command, key, b"print", principal=principal)
            self.keyed = [*self.keyed[-5:], request]
            return request
        return LogRequest(self.seq, command, principal=principal)

    def any_command(self, machine: Machine) -> Command:
        """Return a random command, as decoded from the log."""
        rng = self.rng
        draw = rng.random()
        command: Command
        if draw < 0.06 or not self.sessions:
            sweep_ms = rng.choice((0, 0, 0, 100))
            command = OpenSession("s", rng.choice((60, 300, 800, 800)), sweep_ms=sweep_ms)
        elif draw < 0.07:
            command = KeepAlive(rng.choice(self.sessions), rng.choice((20, 300, 900)))
        elif draw < 0.14:
            command = KeepAlive(rng.choice(self.sessions))
        elif draw < 0.16:
            command = KeepAliveMany(tuple(self.sessions))
        elif draw < 0.18:
            command = CloseSession(rng.choice(self.sessions))
        elif draw < 0.21:
            command = Abandon(rng.choice([*self.parked, max(1, self.seq - 3)]))
        elif draw < 0.23:
            command = self.revocation(machine)
        elif draw < 0.35:
            command = self.several(machine)
        elif draw < 0.36:
            # Contended objects alone leave few sessions that end with several grants.
            locks = tuple((f"read-{number}", True) for number in range(4))
            command = AcquireLocks(rng.choice(self.sessions), locks)
        elif draw < 0.39 and self.numbered:
            acquire = rng.choice(self.numbered[-6:])
            command = rng.choice((acquire, release_by_number(acquire)))
        else:
            command = self.of_a_primitive(machine)
            if isinstance(command, Acquire) and not command.opens_session and rng.random() < 0.4:
                command = msgspec.structs.replace(command, hold=len(self.numbered) + 1)
                self.numbered.append(command)
        return wire.decode(wire.encode(command))

    def revocation(self, machine: Machine) -> Command:
        """Return a command that revokes a grant or a session, or the release of a revoked grant."""
        rng = self.rng
        session = machine.sessions.get(rng.choice(self.sessions))
        force, wait_ms = rng.random() < 0.3, rng.choice((0, 20, 1_000))
        owned = (
            []
            if session is None
            else [one for one in session.owned.items() if one[0][0] in REVOKES]
        )
        if session is not None and session.revoked and rng.random() < 0.8:
            kind, name, token, _, part, _, hold, *_ = astuple(
                rng.choice(session.revoked_grants(10))
            )
            if rng.random() < 0.3:
                return KeepAlive(session.id, revoked=(hold,))
            releases: dict[str, Command] = {
                "lock": ReleaseLock(session.id, name, token),
                "semaphore": ReleaseSemaphore(session.id, name, token),
                "ticket": ReleaseTicket(session.id, name, part or "-", token),
                "task": ReleaseTasks(session.id, name, ((part or "-", token),)),
            }
            return releases.get(kind, CloseSession(session.id))
        if rng.random() < 0.1:
            return RevokeSessions(rng.choice(("ann", "bob")), "why", force)
        if not owned or rng.random() < 0.1:
            return RevokeSession(rng.choice(self.sessions), "why", force, wait_ms)
        (kind, name, _), token = rng.choice(owned)
        return REVOKES[kind](name, rng.choice((None, token)), "why", force, wait_ms)

    def of_a_primitive(self, machine: Machine) -> Command:
        """Return a random command from the walk of one primitive."""
        while True:
            number = self.rng.randrange(len(self.others) + 3)
            if self.rng.random() < 0.03:
                # Only the front of ticketd sends such commands.
                kind = self.rng.choice((LockResource, UnlockResource))
                command = kind(self.rng.choice(self.sessions), self.rng.choice(("bolt", "seats")))
            elif number == 0:
                command = self.locks.command(NodeState("n1"))
            elif number == 1:
                command = self.tasks.command()
            elif number == 2:
                command = self.schedules.command(machine)
            else:
                walk = self.others[number - 3]
                # Ticket ids are derived from it, and real random values never repeat.
                self.drawn += 1
                walk.seq = self.drawn
                if isinstance(walk, GateWalk):
                    walk.machine = machine
                command = walk.command()
            if isinstance(command, IssueTicket | ClaimTicket) and self.rng.random() < 0.4:
                command = self.of_a_lab(command)
            if command.may_open_session and self.rng.random() < 0.2:
                ttl_ms = self.rng.choice((20, 300))
                return msgspec.structs.replace(command, session="t", ttl_ms=ttl_ms)
            if not isinstance(command, NOT_ALONE):
                return command

    def of_a_lab(self, command: IssueTicket | ClaimTicket) -> Command:
        """Return a similar command with further options."""
        rng, name, ticket = self.rng, command.name, command.ticket or "a"
        if isinstance(command, ClaimTicket):
            claim = random_claim(rng, command.session, name, "abc")
            return msgspec.structs.replace(claim, wait_ms=command.wait_ms)
        labelled = msgspec.structs.replace(command, labels=random_labels(rng))
        return rng.choice(
            (
                *[labelled] * 3,
                IssuePermanentTicket(name, ticket, command.data, labels=labelled.labels),
                DeleteTicket(name, ticket),
                DrainTicket(name, ticket, rng.choice((None, command.session))),
                ResumeTicket(name, ticket),
            )
        )

    def several(self, machine: Machine) -> Batch:
        """Return a batch; each command of an atomic batch is allowed in one."""
        is_atomic = self.rng.random() < 0.6
        commands: list[Command] = []
        large = 0
        while len(commands) < self.rng.choice((1, 2, 3, 5)):
            command = self.of_a_primitive(machine)
            is_one = not is_atomic or (
                type(command) in machine.checks and not command.opens_session
            )
            large += isinstance(command, ReserveJobs | Work)
            if not is_one or (isinstance(command, ReserveJobs | Work) and large > 1):
                continue
            if getattr(command, "wait_ms", 0):
                command = msgspec.structs.replace(command, wait_ms=0)
            commands.append(command)
        return Batch(tuple(commands), is_atomic)

    def read(self, answers: list[RequestOutcome]) -> None:
        """Store ids and tokens from the outcomes."""
        more: list[RequestOutcome] = []
        for answer in answers:
            seq, outcome = answer.request.seq, answer.outcome
            if answer.request.boot == self.boot:
                if isinstance(outcome, Queued):
                    self.parked.append(seq)
                elif seq in self.parked:
                    self.parked.remove(seq)
            if isinstance(outcome, SessionOpened) or (
                isinstance(outcome, Granted)
                and outcome.session.endswith("-t")
                and self.rng.random() < 0.5
            ):
                self.sessions = [*self.sessions[-5:], outcome.session]
            elif isinstance(outcome, SessionExpired) and self.rng.random() < 0.7:
                self.sessions = [id for id in self.sessions if id != outcome.session]
            elif isinstance(outcome, Batched):
                more += [RequestOutcome(answer.request, single) for single in outcome.outcomes]
        answers = [*answers, *more]
        responses = [(answer.request.seq, answer.outcome) for answer in answers]
        for walk in self.others:
            if not isinstance(walk, GateWalk | AccessWalk):
                walk.read(responses)
            walk.sessions = list(self.sessions)
        self.tasks.read(answers)
        here = [RequestOutcome(RequestId("n1", 1, a.request.seq), a.outcome) for a in answers]
        self.locks.read(here)
        self.tasks.sessions = self.locks.sessions = list(self.sessions)
