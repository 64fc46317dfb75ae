"""Jobs per second through one worker, and puts from one producer: Coterie, Dramatiq, Celery, BullMQ and RabbitMQ.

Each measurement starts `python -m benchmarks.workers PLAN`, `node/worker.cjs` or `go/worker`. A worker fills a new
queue, and then works it off. The process prints a line after the warm-up, and another one after the last job or request.
For the commands `coterie worker` and `celery worker`, see `benchmarks.pools`.
"""

# ruff: noqa: PLC0415 - each measurement imports only its own client

from __future__ import annotations

import itertools
import json
import random
import secrets
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

from benchmarks import figures, pools, processes, programs
from benchmarks.contenders import LOCAL, OTHER_CHECKOUT, Conditions, Contender, Coterie, Redis
from benchmarks.programs import REPOSITORY
from benchmarks.rabbitmq import RabbitMQ
from benchmarks.results import Ratio
from jepsen.tools import node_programs

JOBS_PER_BATCH = 500
BODY = "x" * 64
NODE = REPOSITORY / "benchmarks" / "node"


class SyncedRedis(Redis):
    """Redis with a log that is synced before every response."""

    def command(self, number: int) -> Sequence[str]:
        log = ("--appendonly", "yes", "--appendfsync", "always", "--save", "")
        return (*super().command(number), *log)


class OneNode(Coterie):
    """A cluster that is as durable as one Redis."""

    voters = 1


DURABILITY = {
    OneNode: "1 node; synced before the response",
    Coterie: "3 nodes; synced on 2 before the response",
    RabbitMQ: "3 nodes; synced on 2 before the response",
    SyncedRedis: "1 node; synced before the response",
}


class Peer(NamedTuple):
    """Another system with its client."""

    title: str
    kind: type[Contender]
    client: str


DRAMATIQ = Peer("Dramatiq, synced Redis", SyncedRedis, "dramatiq")
CELERY = Peer("Celery, synced Redis", SyncedRedis, "celery")
BULLMQ = Peer("BullMQ, synced Redis", SyncedRedis, "bullmq")
RABBITMQ = Peer("RabbitMQ, 3 nodes", RabbitMQ, "amqplib")
PEER_SYSTEMS = (SyncedRedis, RabbitMQ)


BULK = {
    "bulk put": "jobs/s put in bulk, {}, {:,} at a time",
    "dated put": "the same with keys and dates",
}
"""The kinds of work that put many jobs with one call, and the titles of their rows."""


class Load(NamedTuple):
    """A kind of work.

    Attributes:
        work: "job" (a worker empties a queue), "put", "lock" (an acquire and its release), or one of `BULK`.
        concurrency: handlers of the worker, requests in flight, or the jobs of one bulk put. Python and Go send one
            request at a time.
        per_s: a measurement has this number of jobs or requests for each of its seconds, and a fifth
            more for the warm-up.
        sleep_ms: in the handler of each job; only in Node.js and in threads.
        is_uneven: that is the mean of an exponential distribution; only in threads.
    """

    work: str
    concurrency: int
    per_s: int
    sleep_ms: int = 0
    is_uneven: bool = False

    def __str__(self) -> str:
        sleep = f" of {self.length}" if self.sleep_ms else ""
        return f"{self.work}s{sleep}, {self.concurrency:,} at a time"

    @property
    def length(self) -> str:
        """The time of each job."""
        return f"{'about ' * self.is_uneven}{self.sleep_ms} ms"

    @property
    def leaves_backlog(self) -> bool:
        """Whether it leaves a large backlog, whose snapshots would disturb other measurements."""
        return self.work in BULK or (self.work == "put" and self.concurrency > 1)


class Row(NamedTuple):
    """A client of Coterie under a load. Without peers, it is only measured beside another checkout."""

    client: str
    load: Load
    peers: tuple[Peer, ...] = ()
    kind: type[Coterie] = Coterie

    def __str__(self) -> str:
        work, concurrency, _, sleep_ms, _ = self.load
        if work in BULK:
            return BULK[work].format(SDKS[self.client], concurrency)
        unit = {"job": "jobs/s of a worker", "put": "puts/s of a producer", "lock": "lock cycles/s"}
        sleep = f", {self.load.length}" if sleep_ms else ""
        return (
            f"{unit[work]}{sleep}, {SDKS[self.client]}, {concurrency} at a time{_nodes(self.kind)}"
        )


def _nodes(kind: type[Contender]) -> str:
    return ", 1 node" if kind is OneNode else ""


SDKS = {
    "sync": "Python threads",
    "asyncio": "Python asyncio",
    "processes": "Python processes",
    "typescript": "TypeScript",
    "go": "Go",
}
JOBS_16, JOBS_100 = Load("job", 16, 5_000), Load("job", 100, 5_000)
CHILD, CHILDREN = Load("job", 1, 1_000), Load("job", 8, 2_000)
ONE_PUT, ONE_LOCK = Load("put", 1, 1_000), Load("lock", 1, 250)

ROWS = (
    Row("sync", JOBS_16, (DRAMATIQ,)),
    Row("asyncio", JOBS_16, (DRAMATIQ,)),
    Row("sync", Load("job", 8, 1_000, sleep_ms=5, is_uneven=True), (DRAMATIQ,)),
    Row("processes", CHILD, (CELERY,)),
    Row("processes", CHILDREN, (CELERY,)),
    Row("typescript", JOBS_16, (BULLMQ, RABBITMQ)),
    Row("typescript", JOBS_100, (BULLMQ, RABBITMQ)),
    Row("go", JOBS_16, (BULLMQ, RABBITMQ)),
    Row("go", JOBS_100, (BULLMQ, RABBITMQ)),
    Row("typescript", Load("job", 16, 800, sleep_ms=20), (BULLMQ, RABBITMQ)),
    Row("typescript", Load("job", 100, 2_500, sleep_ms=20), (BULLMQ, RABBITMQ)),
    Row("typescript", ONE_PUT, (BULLMQ, RABBITMQ)),
    Row("typescript", Load("put", 100, 15_000), (BULLMQ, RABBITMQ)),
    Row("typescript", Load("bulk put", 1_000, 50_000), (BULLMQ,)),
    Row("typescript", Load("dated put", 1_000, 25_000), (BULLMQ,)),
    Row("sync", JOBS_16, (DRAMATIQ,), OneNode),
    Row("processes", CHILD, (CELERY,), OneNode),
    Row("processes", CHILDREN, (CELERY,), OneNode),
    Row("typescript", JOBS_100, (BULLMQ,), OneNode),
    Row("typescript", ONE_PUT, (BULLMQ,), OneNode),
    Row("asyncio", ONE_PUT),
    Row("go", ONE_PUT),
    Row("typescript", ONE_LOCK),
    Row("asyncio", ONE_LOCK),
    Row("go", ONE_LOCK),
)


class Plan(NamedTuple):
    """The work of one process; see `Load`.

    Attributes:
        client: key of SDKS, or the client of a peer.
        warmup: number of jobs or requests before the `count` that are measured.
    """

    client: str
    work: str
    concurrency: int
    sleep_ms: int
    port: int
    warmup: int
    count: int
    is_uneven: bool = False


class Setup(NamedTuple):
    """A system with a client under a load."""

    contender: Contender
    client: str
    load: Load

    def __str__(self) -> str:
        return _title(self.contender.name + _nodes(type(self.contender)), self.client, self.load)


def _title(system: str, client: str, load: Load) -> str:
    return f"{system}, {client}, {load}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Cell:
    """One measurement. CPU times are in microseconds per job, put or lock cycle.

    Attributes:
        client_us: of the client and all its descendants.
        nodes_us: of all nodes together.
        entries: log entries per job, put or lock cycle; 0 for other systems.
    """

    title: str
    version: str
    durability: str
    per_s: float
    client_us: float
    nodes_us: float
    entries: float


def measure(
    folder: Path,
    *,
    seconds: float,
    rounds: int,
    beside: Path | None,
    peers: Collection[type[Contender]],
    added: Conditions = LOCAL,
    rows: Sequence[Row] = ROWS,
) -> Iterator[Cell]:
    """Run all measurements in turns. Each round has new clusters, except for RabbitMQ, which starts slowly.

    Args:
        beside: another checkout, whose SDKs use its own nodes.
        peers: those of PEER_SYSTEMS that are measured.
    """
    rng = random.Random()
    checkouts = [beside, REPOSITORY] if beside else [REPOSITORY]
    with ExitStack() as run:
        others = {}
        if RabbitMQ in peers:
            others[RabbitMQ] = _start(RabbitMQ(folder, rng, added), run)
        for number, with_backlog in itertools.product(range(rounds), (False, True)):
            some = [row for row in rows if row.load.leaves_backlog == with_backlog]
            with ExitStack() as stack:
                if SyncedRedis in peers:
                    others[SyncedRedis] = _start(SyncedRedis(folder, rng, added), stack)
                versions = {
                    kind: [
                        _start(kind(folder, rng, added, checkout=one), stack) for one in checkouts
                    ]
                    for kind in dict.fromkeys(row.kind for row in some)
                }
                setups = dict.fromkeys(_setups(some, versions, others))
                for setup in reversed(setups) if number % 2 else setups:
                    cell = _measure_one(setup, seconds)
                    figures.progress(f"round {number + 1}: {setup}: {cell.per_s:,.0f}/s")
                    yield cell


def _start(contender: Contender, stack: ExitStack) -> Contender:
    stack.callback(contender.stop)
    contender.start()
    return contender


def _setups(
    rows: list[Row],
    versions_of: dict[type[Coterie], list[Contender]],
    others: dict[type[Contender], Contender],
) -> Iterator[Setup]:
    for client, load, peers, kind in rows:
        versions = versions_of[kind]
        yield from (
            Setup(others[peer.kind], peer.client, load) for peer in peers if peer.kind in others
        )
        if load.work == "dated put":
            yield Setup(
                versions[-1], client, load
            )  # The `putMany` of an earlier version has no dates.
        elif peers or len(versions) > 1:
            yield from (Setup(version, client, load) for version in versions)


def _command(client: str, checkout: Path) -> list[str | Path]:
    """Return the command of a process, without its plan. Install or build its library if necessary."""
    if client in CLIENTS:
        # The environment of the contender selects the SDK.
        return [sys.executable, "-m", __name__]
    if client == "go":
        return [programs.build_with_sdk("worker", checkout)]
    if client == "typescript":
        library = node_programs.client(checkout) / "commonjs" / "dist"
    else:
        library = node_programs.packages(NODE) / client
    return ["node", NODE / "worker.cjs", library]


def _run_client(command: list[str | Path], contender: Contender, plan: Plan) -> Iterator[list[int]]:
    """Start a client. Yield its process id after the warm-up, and after the last job or request."""
    with subprocess.Popen(
        [*command, json.dumps(plan._asdict())],
        stdout=subprocess.PIPE,
        cwd=REPOSITORY,
        env=contender.environment(),
        preexec_fn=processes.dies_with_us(),  # noqa: PLW1509 - we have one thread
    ) as process:
        for _ in ("started", "ended"):
            if not process.stdout.readline():
                raise RuntimeError(f"{contender.name}: the client failed: {plan}")
            yield [process.pid]
    if process.returncode:
        raise RuntimeError(f"{contender.name}: the client failed: {plan}")


def _measure_one(setup: Setup, seconds: float) -> Cell:
    contender, client, load = setup
    if client in pools.APPS:
        run = partial(pools.run, body=BODY)
    else:
        run = partial(_run_client, _command(client, contender.checkout))
    count = max(5, int(seconds * load.per_s))
    leader = contender.settled()
    port = contender.ports[leader]
    plan = Plan(
        client, load.work, load.concurrency, load.sleep_ms, port, count // 5, count, load.is_uneven
    )
    readings = []
    with closing(run(contender, plan)) as marks:
        for pids in marks:
            now_s, client_s = time.perf_counter(), sum(map(processes.cpu_s, pids))
            nodes_s = sum(processes.cpu_s(contender.pid(node)) for node in range(contender.nodes))
            readings.append((now_s, client_s, nodes_s, contender.status(leader).applied))
    if contender.settled() != leader:
        raise RuntimeError(f"{setup}: the leader changed")
    took_s, client_s, nodes_s, entries = (end - start for start, end in zip(*readings, strict=True))
    return Cell(
        title=str(setup),
        version=contender.version,
        durability=DURABILITY[type(contender)],
        per_s=count / took_s,
        client_us=client_s * 1e6 / count,
        nodes_us=nodes_s * 1e6 / count,
        entries=entries / count,
    )


def ratios(cells: Sequence[Cell]) -> list[Ratio]:
    """Return the rates of this checkout's clients beside the others that were measured."""
    rates: dict[str, list[float]] = {}
    for cell in cells:
        rates.setdefault(cell.title, []).append(cell.per_s)
    found = []
    for row in ROWS:
        others = {peer.title: _title(peer.kind.name, peer.client, row.load) for peer in row.peers}
        others[OTHER_CHECKOUT] = _title(OTHER_CHECKOUT + _nodes(row.kind), row.client, row.load)
        ours = rates.get(_title(Coterie.name + _nodes(row.kind), row.client, row.load))
        for beside, title in others.items():
            if ours and title in rates:
                found.append(Ratio(title=str(row), beside=beside, ours=ours, theirs=rates[title]))
    return found


_FIELDS = {
    "per_s": ("per second", ",.0f"),
    "client_us": ("CPU µs each, client", ".0f"),
    "nodes_us": ("all nodes", ".0f"),
    "entries": ("log entries each", ".3f"),
}


def report(cells: Sequence[Cell]) -> str:
    """Return the table of the medians, and the versions of the systems."""
    rounds: dict[str, list[Cell]] = {}
    for cell in cells:
        rounds.setdefault(cell.title, []).append(cell)

    def medians(own: list[Cell]) -> Iterator[str]:
        for field, (_, spec) in _FIELDS.items():
            yield format(median(getattr(cell, field) for cell in own), spec)

    head = ("medians", "durability", *(name for name, _ in _FIELDS.values()))
    rows = [(title, own[0].durability, *medians(own)) for title, own in rounds.items()]
    versions = dict.fromkeys(cell.version for cell in cells)
    return f"{figures.table(head, rows)}\n\n{', '.join(versions)}."


# The measured process.


def _counter(plan: Plan, on_last: Callable[[], object]) -> Callable[[object], None]:
    """Return the handler, which only sleeps and counts its calls."""
    numbers, last = itertools.count(1), plan.warmup + plan.count
    rng = random.Random(1)

    def count(_: object) -> None:
        if plan.sleep_ms:
            time.sleep(plan.sleep_ms / 1_000 * (rng.expovariate(1) if plan.is_uneven else 1))
        if (number := next(numbers)) in (plan.warmup, last):
            print(number, flush=True)
            if number == last:
                on_last()

    return count


def _fill_tube(plan: Plan) -> str:
    """Put the jobs into a new tube, and return its name. Earlier versions have no `put_many`."""
    from coterie import Client

    tube = f"bench-{secrets.token_hex(4)}"
    puts = [{"call": f"POST /v1/tubes/{tube}/jobs", "body": BODY}] * (plan.warmup + plan.count)
    with Client(f"127.0.0.1:{plan.port}") as client:
        for at in range(0, len(puts), JOBS_PER_BATCH):
            client.batch(puts[at : at + JOBS_PER_BATCH], atomic=True)
    return tube


def _work_sync(plan: Plan) -> None:
    from coterie import Client

    with Client(f"127.0.0.1:{plan.port}") as client:
        count = _counter(plan, lambda: worker.stop())  # noqa: PLW0108 - it does not exist yet
        worker = client.worker(_fill_tube(plan), handle=count, concurrency=plan.concurrency)
        worker.run()


def _work_asyncio(plan: Plan) -> None:
    import uvloop

    from coterie import AsyncClient

    async def work(tube: str) -> None:
        async def handle(job: object) -> None:
            count(job)

        async with AsyncClient(f"127.0.0.1:{plan.port}") as client:
            worker = client.worker(tube, handle=handle, concurrency=plan.concurrency)
            count = _counter(plan, worker.stop)
            await worker.run()

    async def send_requests() -> None:
        count, name = _counter(plan, lambda: None), f"bench-{secrets.token_hex(4)}"
        async with AsyncClient(f"127.0.0.1:{plan.port}") as client:
            tube = client.tube(name)
            for number in range(plan.warmup + plan.count):
                if plan.work == "put":
                    await tube.put(BODY)
                else:
                    async with client.lock(f"{name}-{number}"):
                        pass
                count(number)

    uvloop.run(work(_fill_tube(plan)) if plan.work == "job" else send_requests())


def _work_dramatiq(plan: Plan) -> None:
    import dramatiq
    from dramatiq.brokers.redis import RedisBroker

    broker, ended = RedisBroker(host="127.0.0.1", port=plan.port), threading.Event()
    actor = dramatiq.actor(_counter(plan, ended.set), broker=broker)
    for _ in range(plan.warmup + plan.count):
        actor.send(BODY)
    broker.emit_after("process_boot")
    worker = dramatiq.Worker(broker, worker_threads=plan.concurrency)
    worker.start()
    ended.wait()
    worker.stop()


CLIENTS = {"sync": _work_sync, "asyncio": _work_asyncio, "dramatiq": _work_dramatiq}

if __name__ == "__main__":
    _plan = Plan(**json.loads(sys.argv[1]))
    CLIENTS[_plan.client](_plan)
