"""Jobs per second through one worker process whose handler does nothing: Coterie and Dramatiq.

Each measurement starts `python -m benchmarks.workers PLAN`. That process fills a new queue, and then works
it off. It prints a line after the warm-up, and another one in the handler of the last job.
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

# A measurement has this number of jobs for each of its seconds, and a fifth more for the warm-up.
JOBS_PER_S = 5_000
JOBS_PER_BATCH = 500
BODY = "x" * 64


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
        client: key of CLIENTS.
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
        return f"{self.contender.name}, {self.client}, {self.concurrency} at a time"


@dataclass(frozen=True, slots=True, kw_only=True)
class Cell:
    """One measurement. CPU times are in microseconds per job.

    Attributes:
        baseline: title of the same worker in the other checkout, or None.
        nodes_us: of all nodes together.
        entries: log entries per job; 0 for Redis.
    """

    title: str
    baseline: str | None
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
    with_dramatiq: bool,
    added: Conditions = LOCAL,
) -> Iterator[Cell]:
    """Run all measurements in turns, with new clusters in each round."""
    rng = random.Random()
    for number in range(rounds):
        setups = [Setup(SyncedRedis(folder, rng, added), "dramatiq", 16)] if with_dramatiq else []
        versions = [
            Coterie(folder, rng, added, checkout=each) for each in (beside, REPOSITORY) if each
        ]
        for client, concurrency in (("sync", 16), ("asyncio", 30), ("asyncio", 100)):
            setups += [Setup(version, client, concurrency) for version in versions]
        with ExitStack() as stack:
            for contender in dict.fromkeys(setup.contender for setup in setups):
                stack.callback(contender.stop)
                contender.start()
            for setup in reversed(setups) if number % 2 else setups:
                is_newer = setup.contender in versions[1:]
                baseline = str(setup._replace(contender=versions[0])) if is_newer else None
                yield _measure_one(setup, int(seconds * JOBS_PER_S), baseline)


def _measure_one(setup: Setup, jobs: int, baseline: str | None) -> Cell:
    contender = setup.contender
    leader = contender.settled()
    plan = Plan(setup.client, setup.concurrency, contender.ports[leader], jobs // 5, jobs)
    with subprocess.Popen(
        [sys.executable, "-m", __name__, json.dumps(plan)],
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
        baseline=baseline,
        durability=DURABILITY[type(contender)],
        jobs_per_s=jobs / took_s,
        worker_us=worker_s * 1e6 / jobs,
        nodes_us=nodes_s * 1e6 / jobs,
        entries=entries / jobs,
    )


def ratios(cells: Sequence[Cell]) -> list[Ratio]:
    """Return the jobs per second of this checkout's workers beside Dramatiq, if that was measured."""
    rates: dict[str, list[float]] = {}
    for cell in cells:
        rates.setdefault(cell.title, []).append(cell.jobs_per_s)
    return [
        Ratio(
            title=title.replace(Coterie.name, "jobs/s of a worker"),
            beside="Dramatiq, synced Redis",
            ours=ours,
            theirs=theirs,
        )
        for other, theirs in rates.items()
        if other.startswith(SyncedRedis.name)
        for title, ours in rates.items()
        if title.startswith(Coterie.name)
    ]


_FIELDS = {
    "jobs_per_s": ("jobs/s", ",.0f"),
    "worker_us": ("CPU µs per job, worker", ".0f"),
    "nodes_us": ("CPU µs per job, all nodes", ".0f"),
    "entries": ("log entries per job", ".3f"),
}


def report(cells: Sequence[Cell]) -> str:
    """Return a table of the ratios of jobs per second within each round, and a table of medians."""
    rounds: dict[str, list[Cell]] = {}
    for cell in cells:
        rounds.setdefault(cell.title, []).append(cell)
    first, *others = rounds

    def ratio(title: str, base: str | None) -> str:
        pairs = zip(rounds[title], rounds.get(base, ()), strict=False)
        ratios = [cell.jobs_per_s / other.jobs_per_s for cell, other in pairs]
        return figures.spread(ratios) if ratios else ""

    def medians(own: list[Cell]) -> Iterator[str]:
        for field, (_, spec) in _FIELDS.items():
            yield format(median(getattr(cell, field) for cell in own), spec)

    ratios = figures.table(
        ("jobs/s", f"{first} = 1", "the same worker of the other checkout = 1"),
        [(title, ratio(title, first), ratio(title, rounds[title][0].baseline)) for title in others],
    )
    head = ("medians", "durability", *(name for name, _ in _FIELDS.values()))
    rows = [(title, own[0].durability, *medians(own)) for title, own in rounds.items()]
    return f"{ratios}\n\n{figures.table(head, rows)}"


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
