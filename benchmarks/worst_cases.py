"""Each command and timer against the largest state that the limits allow.

`steps.py` measures the time of these entries. `tests/machine/test_worst_cases.py` checks their counted steps, and
that no command or timer is missing. Objects have the limit of their queue, pool or session; of those that only
the cluster limits, there are `MANY`.
"""

# ruff: noqa: D103 - the name of a case describes it

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import count, islice, repeat
from typing import Any, TypeAlias
from unittest import mock

from msgspec.structs import replace

from coterie.api import (
    access,
    fifos,
    jobs,
    limits,
    locks,
    rooms,
    schedules,
    semaphores,
    sessions,
    tasks,
    tickets,
)
from coterie.api.batch import Batch
from coterie.api.failures import Failure
from coterie.api.indirect import RetireWorker, Undo
from coterie.api.schema.base import Abandon, Command, Refusal, Undecodable
from coterie.api.schema.levels import RaiseLevel
from coterie.machine.kernel import deadlines as timers
from coterie.machine.kernel.budget import ACTION
from coterie.machine.kernel.entry import Group, LogEntry, LogRequest, Origin, RequestOutcome
from coterie.machine.machine import Machine
from coterie.node.batcher import Batcher
from coterie.node.schedules import answer
from coterie.wire import commands as codec
from coterie.wire.frames import ForwardedRequest

MANY = 100_000
HOUR = 3_600_000
LONG = 1_000 * HOUR
ERROR = Failure("E" * limits.ERROR_TYPE_LENGTH_MAX, "m" * limits.ERROR_MESSAGE_LENGTH_MAX)

Observe: TypeAlias = Callable[[str, Machine, bytes], list[RequestOutcome]]
"""Decodes and applies an entry. The first argument describes it."""


class State:
    """A state machine with one tenant, whose requests have keys.

    Args:
        most: objects of one kind, if that is less than their limit.
        requests: in one entry, if that is less than a leader takes.

    Attributes:
        executed: the commands that were observed, and not refused.
    """

    def __init__(self, observe: Observe, most: float = math.inf, requests: int = 500) -> None:
        self.machine = Machine()
        self.origin = Origin("n1", 1)
        self.now_ms, self.wall_ms = 0, 1_800_000_000_000
        self.executed: set[object] = set()
        self.seq = 0
        self._observe, self._most, self._requests = observe, most, requests

    def range(self, limit: int) -> range:
        """Return the numbers of the objects for a limit."""
        return range(int(min(limit, self._most)))

    def names(self, limit: int, prefix: str = "n") -> tuple[str, ...]:
        """Return their names."""
        return tuple(f"{prefix}{number}" for number in self.range(limit))

    def open(self, limit: int = 1, ttl_ms: int = LONG, sweep_ms: int = 0) -> list[str]:
        """Open sessions, and return their ids."""
        opening = sessions.OpenSession("s", ttl_ms, sweep_ms=sweep_ms)
        return [one.session for one in self.build(opening for _ in self.range(limit))]

    def build(self, commands: Iterable[Command]) -> list[Any]:
        """Execute commands without a budget, and return their outcomes."""
        machine, first = self.machine, self.seq + 1
        requests = tuple(LogRequest(*one, principal="p") for one in enumerate(commands, first))
        self.seq += len(requests)
        with mock.patch.multiple(limits, STEPS_PER_ENTRY=10**12, STEPS_PER_REQUEST=10**12):
            answers = []
            for ack, some in (first, requests), (self.seq + 1, ()):
                group = Group(self.origin, ack, some, machine.index)
                answers += machine.apply(
                    machine.index + 1, LogEntry(self.now_ms, self.wall_ms, (group,))
                )
        machine.history.start(machine.index)
        outcomes = [one.outcome for one in answers if one.request.seq >= first]
        assert not (refused := [one for one in outcomes if isinstance(one, Refusal)]), refused[0]
        return outcomes

    def send(
        self, commands: Iterable[Command], note: str = "", key: str | None = None
    ) -> list[Any]:
        """Observe an entry with as many of these commands as a leader takes, and those that finish its work."""
        batcher, kinds, ack, size = Batcher(), {}, self.seq + 1, 0
        for command in islice(commands, self._requests):
            self.seq += 1
            kinds[self.seq] = type(command)
            body, slot = codec.encode(command), key or f"~{self.seq - ack}:{self.seq} p"
            request = ForwardedRequest(self.seq, body, slot, b"f", 0, False, command.size, "p")
            batcher.add(self.origin, ack, [request], self.machine.index)
            if (size := size + command.size) > 1_000:
                break
        answers = self._run(f"{kinds[ack].__name__} {note}".strip(), batcher)
        own = [one for one in answers if one.request.seq >= ack]
        assert Undecodable() not in [one.outcome for one in own], kinds[ack]
        self.executed |= {
            kinds[one.request.seq] for one in own if not isinstance(one.outcome, Refusal)
        }
        return [one.outcome for one in own]

    def batches(self, commands: Iterable[Command]) -> None:
        """Observe the largest atomic batch of these commands that is not refused, and then a plain one."""
        rest = iter(commands)
        first = next(rest)
        most = min(limits.BATCH_SIZE_MAX // first.size, self._requests)
        some, name = (first, *islice(rest, most - 1)), type(first).__name__
        [outcome] = self.send([Batch(some, atomic=True)], f"of {name}, atomic")
        if fit := getattr(outcome, "most", 0):
            self.send([Batch(some[:fit], atomic=True)], f"of {name}, atomic")
        self.send([Batch(tuple(islice(rest, most)) or some)], f"of {name}")

    def wait(self, note: str, ms: int, wall_ms: int = 0) -> None:
        """Observe the entries after a jump of the cluster time, and of the wall clock."""
        self.now_ms += ms
        self.wall_ms += wall_ms
        self._run(note, Batcher())

    def _run(self, note: str, batcher: Batcher) -> list[RequestOutcome]:
        answers = []
        while True:
            entry = batcher.seal(self.now_ms, self.wall_ms, memory_quota=1 << 40).payload
            batcher.clear()
            answers += self._observe(note, self.machine, entry)
            if (self.machine.next_deadline_ms() or math.inf) == self.now_ms + 1:
                self.now_ms += 1
            elif not self.machine.is_behind:
                return answers


Case: TypeAlias = Callable[[State], None]
CASES: dict[Case, tuple[type[Command] | int, ...]] = {}


def case(*covered: type[Command] | int) -> Callable[[Case], Case]:
    """Register the worst case of these commands and kinds of timers."""

    def register(function: Case) -> Case:
        CASES[function] = covered
        return function

    return register


# Sessions, locks and semaphores.


@case(
    sessions.OpenSession,
    sessions.KeepAliveMany,
    sessions.RevokeSessions,
    timers.SESSIONS_REVOKED,
    timers.SESSION_ENDS,
)
def many_sessions(s: State) -> None:
    ids = s.open(MANY, HOUR)
    s.send(repeat(sessions.OpenSession("s", HOUR)))
    s.send(repeat(sessions.KeepAliveMany(tuple(ids[: limits.SESSIONS_PER_KEEPALIVE_MAX]))))
    s.send([sessions.RevokeSessions("p")])
    s.wait("sessions expire", HOUR)


@case(sessions.KeepAlive, sessions.CloseSession, locks.RevokeLock, timers.REVOKED_GRANT_ENDS)
def a_session_with_all_grants_revoked(s: State) -> None:
    [session], names = s.open(1, HOUR), s.names(limits.OWNED_PER_SESSION_MAX)
    groups = [names[at : at + 100] for at in range(0, len(names), 100)]
    s.build(
        locks.AcquireLocks(session, tuple((name, False) for name in group), hold=hold)
        for hold, group in enumerate(groups, 1)
    )
    s.send(locks.RevokeLock(name, wait_ms=LONG) for name in names)
    s.build(map(locks.RevokeLock, names))
    s.send(repeat(sessions.KeepAlive(session)), "refused")
    s.send(repeat(sessions.KeepAlive(session, LONG, tuple(range(1, len(groups) + 1)))))
    s.send([tasks.LeavePool(session, "p")] * 5)
    s.wait("revoked grants end", HOUR)
    s.send([sessions.CloseSession(session)])


@case(locks.AcquireLock, locks.ReleaseLock, Undo)
def a_lock_with_all_waiters(s: State) -> None:
    [session] = s.open()
    [first] = s.build([locks.AcquireLock(session, "a")])
    s.build(
        locks.AcquireLock(session, "a", True, wait_ms=HOUR)
        for _ in s.range(limits.WAITERS_PER_LOCK_MAX - 1_000)
    )
    s.send(locks.AcquireLock(session, "a", True, -1, HOUR, hold=hold) for hold in count(1))
    s.send([locks.ReleaseLock(session, "a", first.token)], "for all waiters")
    held = s.build(locks.AcquireLock(session, "a", True) for _ in s.range(MANY - 20_000))
    s.send(locks.RevokeLock("a", one.token) for one in reversed(held))
    s.send(locks.ReleaseLock(session, "a", hold=hold, after_ms=HOUR) for hold in count(1))
    s.send(Undo(one.token, locks.ReleaseLock(session, "a", one.token)) for one in held)
    s.batches(locks.AcquireLock(session, f"b{number}") for number in count())
    s.send([sessions.CloseSession(session)])


@case(locks.AcquireLocks, locks.ReleaseLocks, sessions.RevokeSession, Batch)
def waits_for_many_locks(s: State) -> None:
    ids, names = s.open(20), s.names(limits.LOCKS_PER_COMMAND_MAX)
    shared = tuple((name, True) for name in names)
    s.build([locks.AcquireLock(ids[0], max(names), hold=1)])
    waits = [(ids[2 + at // 1_000], 1 + at) for at in s.range(limits.WAITERS_PER_LOCK_MAX)[::10]]
    s.build(locks.AcquireLocks(id, shared, 0, LONG, hold) for id, hold in waits)
    s.send(repeat(locks.AcquireLocks(ids[1], shared, 0, HOUR)))
    s.wait("waits time out", HOUR)
    s.build([locks.AcquireLocks(ids[1], shared, 0, HOUR)] * (len(waits) // 10))
    s.send([sessions.RevokeSession(ids[1])])
    s.send([locks.ReleaseLock(ids[0], max(names), hold=1)])
    s.send((locks.AcquireLocks(id, shared, 0, LONG, hold) for id, hold in waits), "again")
    s.send(locks.ReleaseLocks(id, hold=hold) for id, hold in waits)
    s.batches(
        locks.AcquireLocks(ids[0], tuple((f"{at}{name}", False) for name in names))
        for at in count()
    )


@case(
    semaphores.SetSemaphore,
    semaphores.DeleteSemaphore,
    semaphores.AcquireSemaphore,
    semaphores.ReleaseSemaphore,
    semaphores.RevokeUnits,
)
def a_full_semaphore(s: State) -> None:
    (holder, waiter), grants = (
        s.open(2),
        s.range(limits.GRANTS_PER_SEMAPHORE_MAX - limits.WAITERS_PER_SEMAPHORE_MAX),
    )
    s.build([semaphores.SetSemaphore("s", len(grants)), semaphores.SetSemaphore("t", MANY)])
    held = s.build(semaphores.AcquireSemaphore(holder, "s") for _ in grants)
    wait = semaphores.AcquireSemaphore(waiter, "s", wait_ms=HOUR)
    s.build(wait for _ in s.range(limits.WAITERS_PER_SEMAPHORE_MAX - 1_000))
    s.send(repeat(wait))
    s.send(semaphores.ReleaseSemaphore(holder, "s", one.token) for one in held)
    s.send(semaphores.RevokeUnits("s", one.token) for one in reversed(held))
    s.send([semaphores.SetSemaphore("s", MANY)])
    s.build(semaphores.AcquireSemaphore(id, "t") for id in s.open(limits.REVOKED_GRANTS_MAX))
    s.send([semaphores.RevokeUnits("t", wait_ms=HOUR)] * 5, "all")
    s.send([semaphores.RevokeUnits("t", force=True)], "all, by force")
    s.send(map(semaphores.DeleteSemaphore, "st"))


# Tickets.

LABELS = tuple((f"label{number:02}", "value") for number in range(limits.LABELS_PER_TICKET_MAX))


def _laboratory(s: State, issuer: str) -> tuple[str, ...]:
    """Issue tickets of which each lacks one label, so that no index can end the search early."""
    names = s.names(limits.TICKETS_PER_RESOURCE_MAX)
    s.build(
        tickets.IssueTicket(issuer, "r", name, labels=LABELS[: at % 16] + LABELS[at % 16 + 1 :])
        for at, name in enumerate(names)
    )
    return names


@case(tickets.ClaimTicket, timers.WAIT_ENDS)
def claims_by_label(s: State) -> None:
    issuer, session = s.open(2)
    _laboratory(s, issuer)
    s.send([Batch((tickets.ClaimTicket(session, "r", labels=LABELS),) * 42)], "of 42 claims")
    for _ in range(6):
        s.send(repeat(tickets.ClaimTicket(session, "r", HOUR, labels=LABELS)), "waits")
    s.wait("waits time out", HOUR)
    s.send(repeat(tickets.ClaimTicket(session, "r", labels=LABELS[:14], count=16)))


@case(
    tickets.IssueTicket,
    tickets.IssuePermanentTicket,
    tickets.RemoveTicket,
    tickets.DeleteTicket,
    tickets.DrainTicket,
    tickets.ResumeTicket,
    tickets.ReleaseTicket,
    tickets.RevokeClaim,
)
def tickets_with_all_groups_of_claims(s: State) -> None:
    issuer, holder, waiter = s.open(3)
    names = _laboratory(s, issuer)
    s.build(tickets.ClaimTicket(holder, "r", ticket=name) for name in names)
    s.build(
        tickets.ClaimTicket(waiter, "r", LONG, labels=LABELS[: 1 + at % 8], count=16 - at // 8 % 4)
        for at in s.range(limits.WAITERS_PER_RESOURCE_MAX)
    )
    s.send(tickets.DrainTicket("r", name) for name in names)
    s.send(tickets.ResumeTicket("r", name) for name in names)
    s.send(tickets.IssueTicket(waiter, "r", name, labels=LABELS) for name in names)
    s.send(tickets.IssuePermanentTicket("r", name, labels=LABELS[1:]) for name in names)
    s.send(tickets.ReleaseTicket(holder, "r", name) for name in names)
    s.send(tickets.RevokeClaim("r", force=True, ticket=name) for name in reversed(names))
    s.send(tickets.RemoveTicket(issuer, "r", name) for name in reversed(names))
    s.send(tickets.DeleteTicket("r", name) for name in names)
    s.batches(tickets.IssueTicket(issuer, f"r{at}", "t", labels=LABELS[:2]) for at in count())
    for session in holder, issuer, waiter:
        s.send([sessions.CloseSession(session)])


@case(tickets.LockResource, tickets.UnlockResource, timers.RESOURCE_SWEPT)
def a_sweep_of_ticketd(s: State) -> None:
    issuer, session = s.open(2, sweep_ms=HOUR)
    names = _laboratory(s, issuer)
    s.send(tickets.LockResource(session, name) for name in names)
    s.send(tickets.UnlockResource(session, name) for name in names)
    s.send([sessions.CloseSession(issuer)])
    s.wait("sweep", HOUR)


# FIFO queues and rooms.


@case(fifos.JoinFifo, fifos.AwaitTurn, fifos.LeaveFifo, fifos.DeleteFifo, timers.FIFO_UNUSED)
def full_fifos(s: State) -> None:
    for name in "fg":
        ids = s.names(limits.TICKETS_PER_FIFO_MAX - 1_000, name)
        s.build([fifos.CreateFifo(name, 0, 0, 0, HOUR, drops_tickets=True)])
        s.build(fifos.JoinFifo(name, id) for id in ids)
    s.send(fifos.JoinFifo("g", f"x{at}") for at in count())
    s.build(
        fifos.AwaitTurn("g", id, LONG)
        for id in ids[2:6]
        for _ in s.range(limits.REQUESTS_PER_POSITION_MAX)
    )
    s.send(repeat(fifos.AwaitTurn("g", ids[1], LONG)))
    s.send(fifos.LeaveFifo("g", id) for id in ids[:4])
    s.send([fifos.DeleteFifo("g", force=True)])
    s.wait("a queue is unused", HOUR)


@case(
    fifos.CreateFifo,
    fifos.FinishTurn,
    fifos.ExtendTurn,
    fifos.ReturnTurn,
    timers.FIFO_ACCEPT,
    timers.FIFO_DONE,
)
def many_fifos(s: State) -> None:
    names = s.names(limits.FIFOS_MAX // 2 - 1_000)  # The share of one principal.
    s.build(fifos.CreateFifo(name, 0, HOUR, HOUR, 0) for name in names)
    s.build(fifos.JoinFifo(name, name + end) for name in names for end in "ab")
    turns = s.build(fifos.AwaitTurn(name, name + "a", 0) for name in names)
    s.send(fifos.CreateFifo("x" + name, 0, 0, 0, 0) for name in names)
    s.send(fifos.ExtendTurn(one.fifo, one.ticket) for one in turns)
    s.send(fifos.FinishTurn(one.fifo, one.ticket) for one in turns)
    s.send(fifos.ReturnTurn(one.fifo, one.ticket, one.token) for one in reversed(turns))
    s.wait("turns time out", HOUR)


@case(
    rooms.SetRoom,
    rooms.JoinRoom,
    rooms.ConfirmPlace,
    rooms.RotateRoomKey,
    rooms.DeleteRoom,
    timers.ROOM_OPENS,
    timers.ROOM_SLIDES,
)
def many_rooms_and_a_full_gate(s: State) -> None:
    names, places = s.names(limits.ROOMS_MAX // 2 - 3_000), s.range(2 * limits.ROOM_GATE_PLACES_MAX)
    opens_ms = s.wall_ms + HOUR
    s.build(rooms.SetRoom(name, 1, HOUR, 1, opens_at_ms=opens_ms) for name in names)
    s.build(map(rooms.JoinRoom, names * 2))
    [gate] = s.build(
        [rooms.SetRoom("gate", len(places) // 4, HOUR, 1, opens_at_ms=opens_ms, is_served=True)]
    )
    s.build(rooms.JoinRoom("gate") for _ in places)
    s.wait("rooms open", 0, HOUR)
    s.send(rooms.ConfirmPlace("gate", gate.room_token, 1 + at) for at in places)
    s.send(repeat(rooms.JoinRoom("gate")))
    s.wait("windows move", HOUR)
    s.send(rooms.SetRoom(name, 2, HOUR, 1) for name in names)
    s.batches(rooms.SetRoom(name, 3, HOUR, 1) for name in names)
    s.send(map(rooms.RotateRoomKey, names))
    s.send(map(rooms.DeleteRoom, names))


# Jobs.


def _job(at: int, *, is_packed: bool = False, **options: Any) -> jobs.PutJob:
    """Return a job with every feature that has an index; or else one that can be packed, with its own shape."""
    return jobs.PutJob(
        "t",
        b"",
        ttr_ms=HOUR,
        key=f"k{at}",
        group=None if is_packed else f"g{at % 1_000}",
        name=f"n{at}" if is_packed else None,
        keep_ms=HOUR,
        retry=jobs.Retry(1 + at % 2),
        **options,
    )


@case(
    jobs.PauseTube,
    jobs.SetTube,
    jobs.RetryJobs,
    timers.TUBE_RESUMES,
    timers.TUBE_RATE,
    timers.JOB_TTR,
)
def a_pause_ends_for_all_workers(s: State) -> None:
    s.send(repeat(jobs.PauseTube("t", HOUR)))
    total = len(s.build(map(_job, s.range(MANY))))
    s.build(
        jobs.ReserveJobs(("t",), id, limits.JOBS_PER_RESERVE_MAX, LONG)
        for id in s.open(limits.WAITERS_PER_TUBE_MAX)
    )
    s.send(repeat(jobs.SetTube("t", rate=jobs.Rate(total // 2, 1_000))))
    s.wait("the pause ends", HOUR)
    s.wait("the rate allows more", 1_000)
    s.wait("reservations time out", HOUR)
    s.send([jobs.RetryJobs("t")] * 10)
    s.send(repeat(jobs.RetryJobs("t", ids=tuple(range(1, total))[-limits.JOB_IDS_MAX :])), "by id")


def _puts(singles: Iterable[jobs.PutJob], most: int) -> Iterator[jobs.PutJobs]:
    """Yield commands with this many of the puts each, in which no job shares its options."""
    rest = iter(singles)
    while some := [*islice(rest, most)]:
        options = [
            jobs.JobOptions(*map(partial(getattr, one), jobs.JobOptions.__struct_fields__))
            for one in some
        ]
        new = [jobs.NewJob(at, one.body, False, one.key, one.at_ms) for at, one in enumerate(some)]
        yield jobs.PutJobs("t", tuple(options), tuple(new))


@case(jobs.PutJobs)
def puts_of_many_jobs(s: State) -> None:
    most, numbers = len(s.range(limits.JOBS_PER_PUT_MAX)), count()
    plain = (jobs.JobOptions(),)
    s.build(map(_job, islice(numbers, len(s.range(MANY)))))
    s.send(_puts((_job(at, replace=True) for at in count()), most), "that replace others")
    s.send(_puts(map(_job, numbers), most), "with groups")
    with mock.patch.object(limits, "UNPACKED_JOBS_MAX", 0):
        s.send(
            repeat(jobs.PutJobs("plain", plain, (jobs.NewJob(0, b""),) * most)), "without options"
        )
        dated = (_job(at, is_packed=True, at_ms=LONG - at * 7 % 1_000) for at in numbers)
        s.send(_puts(dated, most), "with keys, dates and names")
        for note in "with keys and dates", "with keys and earlier dates", "whose keys are taken":
            prefix = "a" if note == "with keys and dates" else "b"
            new = (jobs.NewJob(0, b"", False, f"{prefix}{at}", LONG - at) for at in range(most))
            s.send([jobs.PutJobs("t", plain, tuple(new))], note)
        # Each job with a group ends a run of plain ones.
        mixed = (jobs.NewJob(at % 2, b"", False, f"m{at}", LONG - at) for at in range(most))
        s.send([jobs.PutJobs("t", (*plain, jobs.JobOptions(group="g")), tuple(mixed))], "mixed")


@case(jobs.DeleteJobs, jobs.ReturnJobs)
def deletes_and_returns_of_kept_jobs_in_groups(s: State) -> None:
    puts = s.build(map(_job, s.range(2_000)))
    reserved = s.build(jobs.ReserveJob(one.job) for one in puts)
    held = tuple((one.reservation.job, one.reservation.token) for one in reserved)
    most = limits.JOBS_PER_DELETE_MAX
    s.send(jobs.DeleteJobs("t", held[at : at + most]) for at in range(0, len(held), 2 * most))
    s.send(jobs.ReturnJobs("t", held[at - most : at]) for at in range(len(held), 0, -2 * most))


@case()
def cancels_of_running_jobs(s: State) -> None:
    """The jobs are kept, and each has a group, a key, a schedule with a buffered run, and its own tube."""
    names, timing = s.names(limits.TUBES_MAX // 2), replace(HOURLY, overlap=schedules.BUFFER)
    job = schedules.JobTemplate("t", ttr_ms=HOUR, key="k", group="g" * 200, keep_ms=LONG)
    s.build(schedules.SetSchedule(name, timing, replace(job, tube=name)) for name in names)
    s.build(map(schedules.RunSchedule, names * 2))
    # A small session ends in one action, and a large one in many entries.
    small = limits.STEPS_PER_ENTRY // 6 // (4 * ACTION)
    [large], ids = s.open(), s.open(len(names) // 4 // small, HOUR // 2)
    workers = [*ids * small, *[large] * (len(names) // 4), *[None] * len(names)]
    reserved = s.build(
        jobs.ReserveJobs((name,), id) for name, id in zip(names, workers, strict=False)
    )
    held = [(one.jobs[0].job, one.jobs[0].token) for one in reserved]
    s.send(jobs.CancelKey(name, "k", running=True) for name in names)
    s.batches(jobs.CancelJob(id, running=True) for id, _ in reversed(held))
    s.build(jobs.CancelJob(id, running=True) for id, _ in held)
    last = reversed(held)
    s.send(jobs.ReleaseJob(*one) for one in last)
    s.batches(jobs.FailJob(*one) for one in islice(last, len(names) // 8))
    s.send([sessions.CloseSession(large)])
    s.wait("sessions expire", HOUR // 2)
    s.wait("reservations time out", HOUR)


@case(
    jobs.PutJob,
    jobs.ReserveJob,
    jobs.TouchJob,
    jobs.DeleteJob,
    jobs.ReleaseJob,
    jobs.FailJob,
    jobs.ReturnJob,
    jobs.KickJob,
    jobs.KickTube,
    jobs.CancelJob,
    jobs.CancelKey,
    jobs.PurgeTube,
    timers.JOB_DUE,
    timers.FINISHED_JOBS_EXPIRE,
)
def a_large_tube(s: State, job: Callable[..., jobs.PutJob] = _job) -> None:
    [session] = s.open()
    ids = [
        one.job
        for one in s.build(job(at, at_ms=s.wall_ms + HOUR * (1 + at % 2)) for at in s.range(MANY))
    ]
    rest = iter(ids)
    s.send(map(jobs.KickJob, rest))
    s.send(map(jobs.CancelJob, rest))
    s.send(jobs.CancelKey("t", f"k{id - 1}") for id in rest)
    s.send(job(id - 1, replace=True) for id in rest)
    s.send(jobs.ReserveJob(id, session) for id in rest)
    reserved = s.build(jobs.ReserveJob(id, session) for id in islice(rest, len(ids) // 2))
    held = ((one.reservation.job, one.reservation.token) for one in reserved)
    s.send(jobs.TouchJob(*one) for one in held)
    s.send(jobs.DeleteJob(*one) for one in held)
    s.send(jobs.ReturnJob(*one) for one in held)
    s.send(jobs.ReleaseJob(*one, error=ERROR) for one in held)
    s.send(jobs.FailJob(*one, error=ERROR, force=one[0] % 2 == 0) for one in held)
    s.batches(jobs.ReleaseJob(*one, error=Failure("E")) for one in held)
    s.batches(map(job, count(MANY)))
    s.send([jobs.KickTube("t", MANY)])
    s.send([sessions.CloseSession(session)])
    s.wait("dates pass", 0, HOUR + limits.JOB_DATE_MARGIN_MS)
    s.wait("delays end", 2 * HOUR)
    s.send(repeat(jobs.PurgeTube("t")))


@case(jobs.ReserveJobs, jobs.KeepTubes, Abandon)
def waits_for_many_tubes(s: State) -> None:
    [session], names = s.open(), s.names(limits.TUBES_PER_RESERVE_MAX)
    s.send(
        jobs.KeepTubes(session, s.names(1_000, f"{at}."), s.names(1_000, f"{at - 1}."))
        for at in count()
    )
    s.send(jobs.ReserveJobs(s.names(1_000, f"{at}/"), wait_ms=HOUR) for at in count())
    s.wait("waits time out", HOUR)
    first = s.seq + 1
    s.build(
        jobs.ReserveJobs(names, session, 1, LONG) for _ in s.range(limits.WAITERS_PER_TUBE_MAX)[::3]
    )
    s.send(map(Abandon, count(first)))
    s.send(jobs.PutJob(name, b"") for name in names)
    s.origin = Origin("n1", 2)
    s.send([Abandon(0)], "after a restart")


@case()
def failed_jobs_with_taken_keys(s: State, job: Callable[..., jobs.PutJob] = _job) -> None:
    numbers = s.range(MANY)
    for _ in range(2):
        puts = s.build(job(at) for at in numbers)
        s.build(jobs.FailJob(put.job, 0, force=True) for put in puts)
    s.build(job(at) for at in numbers[::2])
    s.send(job(at, at_ms=LONG) for at in numbers[1::4])
    s.send([jobs.RetryJobs("t", "failed", tuple(put.job for put in puts[: limits.JOB_IDS_MAX]))])
    s.send([jobs.KickTube("t", MANY)])
    s.build([jobs.RetryJobs("t")] * (1 + len(numbers) // 50))
    s.send(repeat(jobs.RetryJobs("t")), "with only blocked jobs")


@case()
def a_large_tube_of_packed_jobs(s: State) -> None:
    with mock.patch.object(limits, "UNPACKED_JOBS_MAX", 0):
        a_large_tube(s, partial(_job, is_packed=True))


@case()
def packed_failed_jobs_with_taken_keys(s: State) -> None:
    with mock.patch.object(limits, "UNPACKED_JOBS_MAX", 0):
        failed_jobs_with_taken_keys(s, partial(_job, is_packed=True))


def _add_parts(
    held: jobs.Reservation, total: int, step: int = 0, **options: Any
) -> Iterator[jobs.PutParts]:
    """Yield the commands that add parts to a job, each with its own options."""
    singles = (jobs.PutJob("t", b"", name=f"n{at}", keep_ms=HOUR, **options) for at in range(total))
    for puts in _puts(singles, limits.JOBS_PER_PUT_MAX):
        yield jobs.PutParts("t", held.job, held.token, step, step > 1, puts.options, puts.jobs)


def _reserved(s: State, tube: str, total: int) -> list[jobs.Reservation]:
    reserved = s.build(
        [jobs.ReserveJobs((tube,), limit=min(total, 1_000))] * (1 + (total - 1) // 1_000)
    )
    return [one for each in reserved for one in each.jobs]


@case(jobs.PutParts)
def a_job_with_all_parts(s: State) -> None:
    total = len(s.range(limits.PARTS_PER_JOB_MAX // 4))
    s.build([jobs.PutJob("flows", b"", keep_ms=HOUR)] * 2)
    first, second = _reserved(s, "flows", 2)
    s.send(_add_parts(first, total, group="g"), "with groups")
    s.send([jobs.ReleaseJob(first.job, first.token, delay_ms=LONG)], "that drops them")
    for step in range(3):
        s.build(_add_parts(second, total, step, ttr_ms=HOUR, retry=jobs.Retry(1)))
    s.send([jobs.DeleteJob(second.job, second.token)], "that starts them")
    held = _reserved(s, "t", total)
    result = bytes(limits.JOB_RESULT_BYTES_MAX)
    s.send((jobs.DeleteJob(one.job, one.token, result) for one in held[: total // 4]), "of parts")
    s.batches(jobs.DeleteJob(one.job, one.token) for one in held[total // 4 : total // 2])
    for note in "before a step with always", "that fails the job":
        left = (one for one in held if one.job in s.machine.jobs.store.flows.of_part)
        *others, last = (jobs.FailJob(one.job, one.token) for one in left)
        s.build(others)
        s.send([last], note)
        held = _reserved(s, "t", total)
    s.send([jobs.KickJob(second.job)], "that retries its parts")
    s.send([jobs.CancelJob(second.job, running=True)], "of all parts")


@case()
def many_jobs_with_parts(s: State) -> None:
    """Their group is full when they are retried."""
    total = len(s.range(MANY // 10))
    s.build([jobs.PutJob("flows", b"", group="g")] * (total + 1))
    *held, last = _reserved(s, "flows", total + 1)
    s.build(adding for one in held for adding in _add_parts(one, 1))
    s.send((jobs.DeleteJob(one.job, one.token) for one in held[: total // 2]), "that start parts")
    s.build(jobs.DeleteJob(one.job, one.token) for one in _still_held(s, held))
    s.build(jobs.FailJob(one.job, one.token) for one in _reserved(s, "t", total))
    s.build([jobs.SetTube("flows", group_limit=1), *[jobs.RetryJobs("flows")] * (1 + total // 50)])
    s.build([jobs.SetTube("flows", group_limit=MANY), jobs.DeleteJob(last.job, last.token)])
    s.send([jobs.ReserveJobs(("flows",), wait_ms=HOUR)], "that lets them continue")


def _still_held(s: State, held: list[jobs.Reservation]) -> list[jobs.Reservation]:
    return [one for one in held if not s.machine.jobs.store.flows.started(one.job)]


@case()
def deeply_nested_parts(s: State) -> None:
    s.build([jobs.PutJob("t", b"")])
    for _ in s.range(MANY // 50):
        [held] = _reserved(s, "t", 1)
        s.build([*_add_parts(held, 1), jobs.DeleteJob(held.job, held.token)])
    [held] = _reserved(s, "t", 1)
    s.send([jobs.FailJob(held.job, held.token)], "that fails all")
    s.send([jobs.KickJob(1)], "that retries all")
    s.send((jobs.DeleteJob(one.job, one.token) for one in _reserved(s, "t", 1)), "that ends all")


@case()
def suspects(s: State) -> None:
    total = len(s.range(MANY))
    s.build([jobs.PutJob("t", b"", ttr_ms=HOUR, retry=jobs.Retry(2))] * total)
    for _ in range(2):
        s.build([jobs.ReserveJobs(("t",), limit=1_000, worker="dies")] * (1 + total // 200))
        s.wait("their worker dies", HOUR)
        s.wait("they return", HOUR)
    reserve = jobs.ReserveJobs(("t",), limit=1_000, wait_ms=LONG, worker="next")
    [first] = s.send([reserve], "a suspect")
    s.build([reserve] * len(s.range(limits.WAITERS_PER_TUBE_MAX)))
    s.send([jobs.PutJob("t", b"")] * 20, "for waiters with a suspect")
    s.send([jobs.DeleteJob(first.jobs[0].job, first.jobs[0].token)], "of a suspect")
    s.send(repeat(jobs.RetryJobs("t")), "of ready suspects")


@case()
def large_bodies_and_keys_that_are_ids(s: State) -> None:
    numbers = s.range(MANY)
    s.build(jobs.PutJob("ids", b"", key=str(len(numbers) + 1 + at)) for at in numbers)
    s.send([jobs.PutJob("ids", b"")])
    s.build([jobs.PutJob("t", bytes(limits.JOB_BODY_BYTES_MAX))] * 100)
    s.send([jobs.ReserveJobs(("t",))] * 100, "repeated", key="same")
    s.send(repeat(jobs.ReserveJobs(("t",))))
    s.send(repeat(jobs.ReserveJobs(("u",), wait_ms=HOUR)), "waits with one key", key="other")
    s.send([jobs.PutJob("u", bytes(limits.JOB_BODY_BYTES_MAX))], "for these")


# Tasks.


def _put(names: Iterable[str], pool: str = "p", **options: Any) -> tasks.PutTasks:
    return tasks.PutTasks(pool, tuple(tasks.NewTask(name, **options) for name in names))


@case(
    tasks.PutTasks,
    tasks.RemoveTask,
    tasks.RemovePool,
    tasks.RevokeTasks,
    tasks.FinishTasks,
    tasks.ReleaseTasks,
    tasks.LeavePool,
    tasks.RunTask,
    timers.TASK_RETRY,
)
def a_full_pool(s: State) -> None:
    names, ids = s.names(limits.TASKS_PER_POOL_MAX), s.open(limits.WORKERS_PER_POOL_MAX)
    most = len(s.range(limits.TASKS_PER_COMMAND_MAX))
    s.build([_put(names, data=bytes(limits.TASK_DATA_BYTES_MAX)), _put(names, "q")])
    busy = ids[: max(5, len(names) // limits.TASKS_PER_WORKER_MAX)]
    worked = s.send(tasks.Work(id, "p", len(names) // len(busy)) for id in busy)
    first, second, third = (tuple((one.id, one.token) for one in each.tasks) for each in worked[:3])
    s.build(tasks.Work(id, "p", wait_ms=LONG) for id in ids[len(busy) :])
    s.send([tasks.FinishTasks(busy[0], "p", first)])
    s.send([tasks.ReleaseTasks(busy[1], "p", second, HOUR, ERROR)])
    s.send(tasks.RunTask("p", id) for id, _ in second[::2])
    s.send(tasks.RevokeTasks("p", token) for _, token in third)
    s.send(tasks.RemoveTask("p", id) for id, _ in third)
    s.wait("retries are due", HOUR)
    s.send(tasks.LeavePool(id, "p") for id in busy[2:-1])
    s.send([tasks.RemovePool("p")])
    for number in most, most // 2:
        s.send([_put(names[:number], "q", data=b"new", named=0b101)], "with new data")
    s.send([tasks.PutTasks("q", _put(names[: most // 2]).tasks, replace=True)], "with replace")
    s.batches(_put(names[: most // 10], f"r{at}") for at in count())


@case(tasks.Work, RetireWorker)
def workers_of_permanent_tasks(s: State) -> None:
    names, (first, *ids) = s.names(limits.TASKS_PER_POOL_MAX), s.open(limits.WORKERS_PER_POOL_MAX)
    s.build([_put(names, permanent=True), tasks.PutTasks("p", (), give_back=True)])
    [worked] = s.build([tasks.Work(first, "p")])
    s.build(tasks.Work(id, "p", 0) for id in ids)
    s.send([tasks.Work(first, "p")] * 20, "with a surplus")
    s.send(tasks.Work(id, "p") for id in ids[-100:])
    s.send([tasks.FinishTasks(None, "p", tuple((one.id, None) for one in worked.tasks))], "by id")
    s.send(RetireWorker(session=id, pool="p") for id in ids[-200::2])
    s.send(map(sessions.CloseSession, ids[-200:]))


# Schedules.

HOURLY = schedules.Timing(HOUR, overlap=schedules.ALLOW, catchup_ms=HOUR)


@case(
    schedules.SetSchedule,
    schedules.DeleteSchedule,
    schedules.RunSchedule,
    schedules.SetDueTime,
    timers.SCHEDULE_DUE,
)
def many_schedules(s: State) -> None:
    names, requested = s.names(MANY), s.machine.schedules.due_times.requests
    some, job = names[:500], schedules.JobTemplate("t", bytes(1_000))
    s.send((schedules.SetSchedule(name, HOURLY, job, named=2**17 - 2) for name in some), "new")
    s.build(schedules.SetSchedule(name, HOURLY, job) for name in names)
    s.send(answer(one, s.wall_ms) for one in requested(0, 1_000))
    s.build(answer(one, s.wall_ms) for one in requested(0, len(names)))
    s.wait("schedules are due", 0, HOUR)
    s.wait("the clock is set back", 0, -HOUR)
    s.build(map(schedules.RunSchedule, some * (limits.RUNS_PER_SCHEDULE_MAX - 2)))
    s.send(map(schedules.RunSchedule, some))
    s.send((schedules.SetSchedule(name, paused=True, named=1) for name in some), "paused")
    s.send(
        (schedules.SetSchedule(name, HOURLY, replace(job, key=name)) for name in some), "changed"
    )
    s.send(map(schedules.DeleteSchedule, some))


@case()
def the_jobs_of_schedules(s: State) -> None:
    names, timing = s.names(MANY), replace(HOURLY, overlap=schedules.BUFFER)
    job = schedules.JobTemplate("t", group="g" * 200, keep_ms=HOUR, retry=jobs.Retry(1))
    s.build(schedules.SetSchedule(name, timing, job) for name in names)
    s.send(map(schedules.RunSchedule, names))
    s.build(map(schedules.RunSchedule, names * 2))
    reserved = s.build([jobs.ReserveJobs(("t",), limit=1_000)] * (1 + len(names) // 1_000))
    held = ((one.job, one.token) for each in reserved for one in each.jobs)
    s.send(jobs.DeleteJob(*one) for one in islice(held, len(names) // 4))
    s.batches(jobs.DeleteJob(*one) for one in islice(held, len(names) // 4))
    s.wait("all are given up", HOUR)
    s.send([jobs.RetryJobs("t")] * 3)
    s.send([jobs.PurgeTube("t")] * 3)


# Administration.


@case(access.SetRole, access.DeleteRole, access.SetToken, access.DeleteToken, RaiseLevel)
def all_roles_and_tokens(s: State) -> None:
    roles, ids = s.names(access.ROLES_MAX), [f"{at:016x}" for at in s.range(access.TOKENS_MAX)]
    s.open(MANY)
    s.build(access.SetRole(role, (), memory_limit=1 << 40) for role in roles)
    tokens = [
        access.SetToken(id, "0" * 64, "p", (roles[at % access.ROLES_PER_PRINCIPAL_MAX],))
        for at, id in enumerate(ids)
    ]
    s.build(tokens)
    s.send(tokens)
    s.send(access.SetRole(role, (), memory_limit=1 << 40) for role in roles)
    s.send(repeat(jobs.PutJob("t", b"")), "with all ceilings")
    s.send(access.DeleteToken(id, revoke_sessions=True) for id in ids[:2])
    s.send(map(access.DeleteRole, roles))
    s.send(repeat(RaiseLevel(1, "0")))
