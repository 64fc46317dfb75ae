"""Memory per object, and CPU time per command, with up to a million objects.

Only the state machine is measured, without log, network and disk. Each kind of object has its own
process. Memory is the resident memory; time is the CPU time of the process. The garbage collector
has the settings of a node.

Commands come in entries of 100, already decoded. They come in pairs that leave the state unchanged.
"""

from __future__ import annotations

import argparse
import gc
import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from benchmarks import processes
from coterie.api import limits
from coterie.api.fifos import CreateFifo, JoinFifo, LeaveFifo
from coterie.api.jobs import DeleteJob, PutJob, Reserved, ReserveJobs
from coterie.api.locks import AcquireLock, LockGranted, ReleaseLock
from coterie.api.schema.base import Command, Outcome
from coterie.api.semaphores import AcquireSemaphore, ReleaseSemaphore, SetSemaphore
from coterie.api.sessions import KeepAlive, OpenSession, SessionOpened
from coterie.api.tasks import NewTask, PutTasks, RemoveTask
from coterie.api.tickets import ClaimTicket, IssueTicket, ReleaseTicket
from coterie.machine.kernel.entry import Group, LogEntry, LogRequest, Origin
from coterie.machine.machine import Machine
from coterie.wire import snapshot

SIZES = (1_000, 10_000, 100_000, 1_000_000)
PER_ENTRY = 100
PER_GROUP = 1_000
"""Number of objects per session, semaphore, resource, queue, tube or pool."""

MEASURED_ENTRIES = 200
TTL_MS = 3_600_000
BODY = b"x" * 64


@dataclass(frozen=True, slots=True, kw_only=True)
class Cost:
    """The result for one kind and number of objects.

    Attributes:
        bytes_each: resident memory; None for fewer than 100,000 objects, because it is not precise.
        made_us: CPU time of the command that creates an object.
        done_us: CPU time of a command that changes one.
        dump_s, load_s, snapshot_mb: of the whole state.
    """

    kind: str
    count: int
    bytes_each: int | None
    made_us: float
    done_us: float
    pair: str
    dump_s: float
    load_s: float
    snapshot_mb: float


class Bench:
    """A state machine with the requests of one node.

    Attributes:
        spent_s: total CPU time.
    """

    def __init__(self) -> None:
        self.machine = Machine()
        self.spent_s = 0.0
        self._seq = 0

    def apply(self, commands: Sequence[Command]) -> list[Outcome]:
        """Apply an entry, and return the outcomes."""
        first = self._seq + 1
        self._seq += len(commands)
        requests = tuple(
            LogRequest(first + place, command) for place, command in enumerate(commands)
        )
        group = Group(Origin("n1", 1), first, requests)
        batch = LogEntry(self.machine.now_ms + 1, 0, (group,))
        began_s = time.thread_time()
        answers = self.machine.apply(self.machine.index + 1, batch)
        self.spent_s += time.thread_time() - began_s
        return [answer.outcome for answer in answers]

    def all(self, commands: Iterator[Command]) -> None:
        """Apply commands in several entries."""
        some: list[Command] = []
        for command in commands:
            some.append(command)
            if len(some) == PER_ENTRY:
                self.apply(some)
                some = []
        if some:
            self.apply(some)

    def sessions(self, count: int) -> list[str]:
        """Open sessions."""
        made: list[str] = []
        while len(made) < count:
            some = [OpenSession("0123456789abcdef", TTL_MS)] * min(PER_ENTRY, count - len(made))
            made += [one.session for one in self.apply(some) if isinstance(one, SessionOpened)]
        return made


class Kind:
    """A kind of object. `prepare` runs before the first measurement."""

    name = ""
    pair = ""

    def __init__(self, bench: Bench, count: int) -> None:
        self.bench = bench
        self.count = count

    def prepare(self) -> None:
        """Create other objects that these need."""

    def make(self) -> None:
        """Create the objects."""
        self.bench.all(self.one(number) for number in range(self.count))

    def one(self, number: int) -> Command:
        """Return the command that creates an object."""
        raise NotImplementedError

    def again(self) -> None:
        """Apply an entry of command pairs."""
        raise NotImplementedError

    def two(self, first: Sequence[Command], then: Callable[[Outcome], Command]) -> None:
        """Apply an entry of commands, and another one that depends on the outcomes."""
        self.bench.apply([then(outcome) for outcome in self.bench.apply(first)])


class Sessions(Kind):
    """Sessions with a TTL of an hour."""

    name, pair = "session", "keepalive"

    def make(self) -> None:
        self.ids = self.bench.sessions(self.count)

    def again(self) -> None:
        some = self.ids[:: max(1, self.count // PER_ENTRY)][:PER_ENTRY]
        self.bench.apply([KeepAlive(session) for session in some])


class Owned(Kind):
    """Objects that sessions own."""

    def prepare(self) -> None:
        self.owners = self.bench.sessions(self.count // PER_GROUP + 1)


class Locks(Owned):
    """Exclusive locks, 1000 per session."""

    name, pair = "lock held", "acquire, release"

    def one(self, number: int) -> Command:
        return AcquireLock(self.owners[number // PER_GROUP], f"jobs/{number}")

    def again(self) -> None:
        session = self.owners[-1]
        first = [AcquireLock(session, f"free/{number}") for number in range(PER_ENTRY)]
        self.two(first, lambda outcomes: ReleaseLock(session, outcomes.name, outcomes.token))  # type: ignore[attr-defined]


class Waiters(Owned):
    """1000 waiters per lock. The holder releases the lock, and waits again."""

    name, pair = "lock waited for", "release to the next, wait behind all"

    def prepare(self) -> None:
        self.owners = self.bench.sessions(PER_GROUP)
        self.gates = [f"door/{number}" for number in range(max(1, self.count // PER_GROUP))]
        (holder,) = self.bench.sessions(1)
        self.held: dict[str, LockGranted] = {}
        for gate in self.gates:
            self._note(self.bench.apply([AcquireLock(holder, gate)]))

    def one(self, number: int) -> Command:
        gate = self.gates[number % len(self.gates)]
        session = self.owners[number // len(self.gates) % PER_GROUP]
        return AcquireLock(session, gate, wait_ms=TTL_MS)

    def again(self) -> None:
        # Otherwise, an entry would serve the whole queue.
        held = list(self.held.values())[:PER_ENTRY] * (PER_ENTRY // min(PER_ENTRY, len(self.held)))
        for some in (held[at : at + len(self.held)] for at in range(0, len(held), len(self.held))):
            now = [self.held[one.name] for one in some]
            self._note(self.bench.apply([ReleaseLock(o.session, o.name, o.token) for o in now]))
            self._note(
                self.bench.apply([AcquireLock(o.session, o.name, wait_ms=TTL_MS) for o in now])
            )

    def _note(self, outcomes: Sequence[Outcome]) -> None:
        self.held |= {one.name: one for one in outcomes if isinstance(one, LockGranted)}


class Grants(Owned):
    """Grants of one unit, 1000 per semaphore and session."""

    name, pair = "semaphore grant", "acquire, release"

    def prepare(self) -> None:
        super().prepare()
        names = range(self.count // PER_GROUP + 1)
        self.bench.all(SetSemaphore(f"printers/{number}", 2 * PER_GROUP) for number in names)

    def one(self, number: int) -> Command:
        return AcquireSemaphore(self.owners[number // PER_GROUP], f"printers/{number // PER_GROUP}")

    def again(self) -> None:
        session = self.owners[-1]
        first = [AcquireSemaphore(session, "printers/0")] * PER_ENTRY
        self.two(first, lambda outcomes: ReleaseSemaphore(session, outcomes.name, outcomes.token))  # type: ignore[attr-defined]


class Tickets(Owned):
    """Tickets with an address as data, 1000 per resource."""

    name, pair = "ticket", "claim, release"

    def one(self, number: int) -> Command:
        session, name = self.owners[number // PER_GROUP], f"gpus/{number // PER_GROUP}"
        return IssueTicket(session, name, f"gpu-{number}", b"10.0.0.7:9000", True)

    def again(self) -> None:
        session = self.owners[-1]
        first = [ClaimTicket(session, "gpus/0", another=True)] * PER_ENTRY
        self.two(
            first,
            lambda outcomes: ReleaseTicket(session, outcomes.name, outcomes.ticket, outcomes.token),  # type: ignore[attr-defined]
        )


class Jobs(Kind):
    """Ready jobs, 1000 per tube."""

    name, pair = "job (64 bytes)", "put, reserve, delete"

    def one(self, number: int) -> Command:
        # Each body is a separate object, as after decoding.
        return PutJob(f"mail/{number // PER_GROUP}", b"%064d" % number)

    def again(self) -> None:
        bench = self.bench
        bench.apply([PutJob("mail/0", BODY)] * PER_ENTRY)
        outcomes = bench.apply([ReserveJobs(("mail/0",))] * PER_ENTRY)
        held = [
            one for outcome in outcomes if isinstance(outcome, Reserved) for one in outcome.jobs
        ]
        bench.apply([DeleteJob(one.job, one.token) for one in held])


class Tasks(Kind):
    """Tasks without a schedule and workers, 1000 per pool."""

    name, pair = "task", "put, remove"

    def make(self) -> None:
        for first in range(0, self.count, PER_GROUP):
            many = tuple(NewTask(f"report-{number}") for number in range(first, first + PER_GROUP))
            self.bench.apply([PutTasks(f"pool/{first // PER_GROUP}", many)])

    def again(self) -> None:
        names = [f"more-{number}" for number in range(PER_ENTRY)]
        self.bench.apply([PutTasks("pool/0", (NewTask(name),)) for name in names])
        self.bench.apply([RemoveTask("pool/0", name) for name in names])


class Turns(Kind):
    """Tickets of queues, 1000 per queue, without timeouts."""

    name, pair = "fifo ticket", "join, leave"

    def prepare(self) -> None:
        names = range(self.count // PER_GROUP + 1)
        self.bench.all(CreateFifo(f"line/{number}", 0, 0, 0, 0) for number in names)

    def one(self, number: int) -> Command:
        return JoinFifo(f"line/{number // PER_GROUP}", f"{number:032x}")

    def again(self) -> None:
        names = [f"more-{number}" for number in range(PER_ENTRY)]
        self.bench.apply([JoinFifo("line/0", name) for name in names])
        self.bench.apply([LeaveFifo("line/0", name) for name in names])


KINDS: Mapping[str, type[Kind]] = {
    kind.name: kind for kind in (Sessions, Locks, Waiters, Grants, Tickets, Jobs, Tasks, Turns)
}


def cost(name: str, count: int) -> Cost:
    """Measure one kind of object in this process, which must be new."""
    gc.freeze()
    gc.set_threshold(50_000, 20, 100)
    for limit in ("LOCKS_MAX", "FIFO_TICKETS_MAX", "TASKS_MAX", "PARKED_MAX"):
        setattr(
            limits, limit, 2 * SIZES[-1]
        )  # There must be space for a pair in addition to a million objects.
    bench = Bench()
    kind = KINDS[name](bench, count)
    kind.prepare()
    bench.apply([])
    before, bench.spent_s = _resident_bytes(), 0.0
    kind.make()
    bench.apply([])
    made_s, bytes_each = bench.spent_s, (_resident_bytes() - before) // count
    bench.spent_s = 0.0
    for _ in range(MEASURED_ENTRIES):
        kind.again()
    commands = MEASURED_ENTRIES * PER_ENTRY * len(kind.pair.split(", "))
    done_s = bench.spent_s
    began_s = time.thread_time()
    chunks = list(snapshot.save(bench.machine))
    dumped_s = time.thread_time()
    Machine.load(snapshot.decode(chunks))
    return Cost(
        kind=name,
        count=count,
        bytes_each=bytes_each if count >= SIZES[-2] else None,
        made_us=made_s / count * 1e6,
        done_us=done_s / commands * 1e6,
        pair=kind.pair,
        dump_s=dumped_s - began_s,
        load_s=time.thread_time() - dumped_s,
        snapshot_mb=sum(map(len, chunks)) / 1e6,
    )


def measure(
    say: Callable[[str], None], sizes: Sequence[int] = SIZES, names: Sequence[str] = tuple(KINDS)
) -> list[Cost]:
    """Measure all kinds and numbers, each in its own process."""
    found: list[Cost] = []
    for name in names:
        for count in sizes:
            arguments = [sys.executable, "-m", "benchmarks.machine", name, str(count)]
            done = subprocess.run(
                arguments,
                stdout=subprocess.PIPE,
                check=True,
                text=True,
                cwd=Path(__file__).parents[1],
                env={**os.environ, "PYTHONHASHSEED": "0"},
            )
            found.append(Cost(**json.loads(done.stdout)))
            say(str(found[-1]))
    return found


def report(costs: Sequence[Cost]) -> str:
    """Return two tables: time by number of objects, and memory of the largest number."""
    sizes = sorted({cost.count for cost in costs})
    lines = [
        "µs of processor time per command, applied (made: the command that makes one of them):",
        "",
        f"| while there are | {' | '.join(f'{size:,}' for size in sizes)} | command |",
        f"| --- |{' ---: |' * len(sizes)} --- |",
    ]
    for name in dict.fromkeys(cost.kind for cost in costs):
        rows = sorted((cost for cost in costs if cost.kind == name), key=lambda cost: cost.count)
        cells = " | ".join(f"{cost.done_us:.1f} (made {cost.made_us:.1f})" for cost in rows)
        lines.append(f"| {name} | {cells} | {rows[0].pair} |")
    lines += [
        "",
        f"| {sizes[-1]:,} of them | bytes each | snapshot | written in | loaded in |",
        "| --- | ---: | ---: | ---: | ---: |",
    ]
    for cost in costs:
        if cost.count == sizes[-1]:
            lines.append(
                f"| {cost.kind} | {cost.bytes_each or 0:,} | {cost.snapshot_mb:,.0f} MB "
                f"| {cost.dump_s:.1f} s | {cost.load_s:.1f} s |"
            )
    return "\n".join(lines)


def _resident_bytes() -> int:
    gc.collect()
    return int(processes.resident_mb(os.getpid()) * 2**20)


def _main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.machine")
    parser.add_argument("kind", choices=[*KINDS])
    parser.add_argument("count", type=int)
    options = parser.parse_args()
    found = cost(options.kind, options.count)
    print(json.dumps({name: getattr(found, name) for name in Cost.__slots__}))


if __name__ == "__main__":
    _main()
