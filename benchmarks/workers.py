"""Jobs per second through one worker process whose handler does nothing: Coterie, Dramatiq and BullMQ.

Each measurement starts `python -m benchmarks.workers PLAN`, or `bullmq/worker.cjs`. That process fills a new
queue, and then works it off. It prints a line after the warm-up, and another one in the handler of the last job.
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
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import NamedTuple

from benchmarks import figures, processes
from benchmarks.contenders import LOCAL, Conditions, Contender, Coterie, Redis
from benchmarks.programs import REPOSITORY
from benchmarks.results import Ratio
from jepsen.tools import node_programs

# A measurement has this number of jobs for each of its seconds, and a fifth more for the warm-up.
JOBS_PER_S = 5_000
JOBS_PER_BATCH = 500
BODY = "x" * 64
BULLMQ = REPOSITORY / "benchmarks" / "bullmq"

ROWS = (
    ("Python threads", "sync", "Dramatiq", 16),
    ("Python asyncio", "asyncio", "Dramatiq", 16),
    ("TypeScript", "typescript", "BullMQ", 16),
    ("TypeScript", "typescript", "BullMQ", 100),
)
"""Title and client of our worker, the other library, and the concurrency of both."""


class SyncedRedis(Redis):
    """Redis with a log that is synced before every response."""

    def command(self, number: int) -> Sequence[str]:
        log = ("--appendonly", "yes", "--appendfsync", "always", "--save", "")
        return (*super().command(number), *log)


DURABILITY = {
    Coterie: "3 nodes; synced on 2 before the response",
    SyncedRedis: "1 node; synced before the response",
}


class Plan(NamedTuple):
    """The work of one process.

    Attributes:
        client: key of CLIENTS, "typescript" or "bullmq".
        warmup: number of jobs before the `jobs` that are measured.
    """

    client: str
    concurrency: int
    port: int
    warmup: int
    jobs: int


class Setup(NamedTuple):
    """A system and its worker."""

    contender: Contender
    client: str
    concurrency: int

    def __str__(self) -> str:
        return _title(self.contender.name, self.client, self.concurrency)


def _title(system: str, client: str, concurrency: int) -> str:
    return f"{system}, {client}, {concurrency} at a time"


@dataclass(frozen=True, slots=True, kw_only=True)
class Cell:
    """One measurement. CPU times are in microseconds per job.

    Attributes:
        nodes_us: of all nodes together.
        entries: log entries per job; 0 for Redis.
    """

    title: str
    system: str
    durability: str
    jobs_per_s: float
    worker_us: float
    nodes_us: float
    entries: float


def measure(
    folder: Path,
    *,
    seconds: float,
    rounds: int,
    beside: Path | None,
    with_redis: bool,
    added: Conditions = LOCAL,
) -> Iterator[Cell]:
    """Run all measurements in turns, with new clusters in each round."""
    rng = random.Random()
    for number in range(rounds):
        redis = SyncedRedis(folder, rng, added) if with_redis else None
        versions = [
            Coterie(folder, rng, added, checkout=each) for each in (beside, REPOSITORY) if each
        ]
        setups = dict.fromkeys(
            Setup(contender, other.lower() if contender is redis else client, concurrency)
            for _, client, other, concurrency in ROWS
            for contender in filter(None, (redis, *versions))
        )
        with ExitStack() as stack:
            for contender in dict.fromkeys(setup.contender for setup in setups):
                stack.callback(contender.stop)
                contender.start()
            for setup in reversed(setups) if number % 2 else setups:
                yield _measure_one(setup, int(seconds * JOBS_PER_S))


def _command(client: str) -> list[str | Path]:
    """Return the command of a worker, without its plan. Install its library if necessary."""
    if client in CLIENTS:
        return [sys.executable, "-m", __name__]
    if client == "bullmq":
        library = node_programs.packages(BULLMQ) / "bullmq"
    else:
        library = node_programs.client() / "commonjs" / "dist"
    return ["node", BULLMQ / "worker.cjs", library]


def _measure_one(setup: Setup, jobs: int) -> Cell:
    contender = setup.contender
    leader = contender.settled()
    plan = Plan(setup.client, setup.concurrency, contender.ports[leader], jobs // 5, jobs)
    with subprocess.Popen(
        [*_command(setup.client), json.dumps(plan)],
        stdout=subprocess.PIPE,
        cwd=REPOSITORY,
        env=contender.environment(),
        preexec_fn=processes.dies_with_us(),  # noqa: PLW1509 - we have one thread
    ) as worker:
        readings = []
        for _ in ("started", "ended"):
            if not worker.stdout.readline():
                raise RuntimeError(f"{setup}: the worker failed")
            now_s, worker_s = time.perf_counter(), processes.cpu_s(worker.pid)
            nodes_s = sum(processes.cpu_s(contender.pid(node)) for node in range(contender.nodes))
            readings.append((now_s, worker_s, nodes_s, contender.status(leader).applied))
    if worker.returncode or contender.settled() != leader:
        raise RuntimeError(f"{setup}: the worker failed, or the leader changed")
    took_s, worker_s, nodes_s, entries = (end - start for start, end in zip(*readings, strict=True))
    return Cell(
        title=str(setup),
        system=contender.name,
        durability=DURABILITY[type(contender)],
        jobs_per_s=jobs / took_s,
        worker_us=worker_s * 1e6 / jobs,
        nodes_us=nodes_s * 1e6 / jobs,
        entries=entries / jobs,
    )


def ratios(cells: Sequence[Cell]) -> list[Ratio]:
    """Return the jobs per second of this checkout's workers beside the others that were measured."""
    rates: dict[str, list[float]] = {}
    for cell in cells:
        rates.setdefault(cell.title, []).append(cell.jobs_per_s)
    found = []
    for title, client, other, concurrency in ROWS:
        for system in dict.fromkeys(cell.system for cell in cells if cell.system != Coterie.name):
            is_redis = system == SyncedRedis.name
            found.append(
                Ratio(
                    title=f"jobs/s of a worker, {title}, {concurrency} at a time",
                    beside=f"{other}, synced Redis" if is_redis else system,
                    ours=rates[_title(Coterie.name, client, concurrency)],
                    theirs=rates[
                        _title(system, other.lower() if is_redis else client, concurrency)
                    ],
                )
            )
    return found


_FIELDS = {
    "jobs_per_s": ("jobs/s", ",.0f"),
    "worker_us": ("CPU µs per job, worker", ".0f"),
    "nodes_us": ("CPU µs per job, all nodes", ".0f"),
    "entries": ("log entries per job", ".3f"),
}


def report(cells: Sequence[Cell]) -> str:
    """Return the table of the medians."""
    rounds: dict[str, list[Cell]] = {}
    for cell in cells:
        rounds.setdefault(cell.title, []).append(cell)

    def medians(own: list[Cell]) -> Iterator[str]:
        for field, (_, spec) in _FIELDS.items():
            yield format(median(getattr(cell, field) for cell in own), spec)

    head = ("medians", "durability", *(name for name, _ in _FIELDS.values()))
    rows = [(title, own[0].durability, *medians(own)) for title, own in rounds.items()]
    return figures.table(head, rows)


# The process of a worker.


def _counter(plan: Plan, on_last: Callable[[], object]) -> Callable[[object], None]:
    """Return the handler, which only counts its calls."""
    numbers, last = itertools.count(1), plan.warmup + plan.jobs

    def count(_: object) -> None:
        if (number := next(numbers)) in (plan.warmup, last):
            print(number, flush=True)
            if number == last:
                on_last()

    return count


def _fill_tube(plan: Plan) -> str:
    """Put the jobs into a new tube, and return its name. Earlier versions have no `put_many`."""
    from coterie import Client

    tube = f"bench-{secrets.token_hex(4)}"
    puts = [{"call": f"POST /v1/tubes/{tube}/jobs", "body": BODY}] * (plan.warmup + plan.jobs)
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

    uvloop.run(work(_fill_tube(plan)))


def _work_dramatiq(plan: Plan) -> None:
    import dramatiq
    from dramatiq.brokers.redis import RedisBroker

    broker, ended = RedisBroker(host="127.0.0.1", port=plan.port), threading.Event()
    actor = dramatiq.actor(_counter(plan, ended.set), broker=broker)
    for _ in range(plan.warmup + plan.jobs):
        actor.send(BODY)
    broker.emit_after("process_boot")
    worker = dramatiq.Worker(broker, worker_threads=plan.concurrency)
    worker.start()
    ended.wait()
    worker.stop()


CLIENTS = {"sync": _work_sync, "asyncio": _work_asyncio, "dramatiq": _work_dramatiq}

if __name__ == "__main__":
    _plan = Plan(*json.loads(sys.argv[1]))
    CLIENTS[_plan.client](_plan)
