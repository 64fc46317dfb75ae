"""Cycles per second, latency and CPU time of several systems, each with the client that its users have.

The systems alternate, and their order is reversed in every round, so that changes of the machine affect
all of them. Ratios compare measurements of the same round.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass
from statistics import fmean, median
from typing import NamedTuple

from benchmarks import figures, load, processes, programs
from benchmarks.contenders import REPOSITORY, Contender

IDLE_S = 5.0


class Case(NamedTuple):
    """A kind of load: the number of workers, and the nodes that they use."""

    in_flight: int
    at: str

    def __str__(self) -> str:
        return f"{self.in_flight} in flight at {self.at}"


AT_LEADER = (Case(64, "the leader"), Case(1, "the leader"))
CASES = (*AT_LEADER, Case(64, "all nodes"), Case(1, "a follower"))


class Setup(NamedTuple):
    """A system with a client (see `load.Plan`), and the cases in which it is measured."""

    title: str
    contender: Contender
    client: str
    cases: Sequence[Case] = CASES


@dataclass(frozen=True, slots=True, kw_only=True)
class Cell:
    """One measurement. CPU times are in microseconds per cycle.

    Attributes:
        p50_ms, p99_ms: latency of the first request of a cycle.
        follower_us: mean of the followers; 0 if there are none.
        others: share of the machine's CPU time that other processes and the kernel used.
    """

    title: str
    case: Case
    cycles_per_s: float
    p50_ms: float
    p99_ms: float
    leader_us: float
    follower_us: float
    client_us: float
    others: float


def measure(setups: Sequence[Setup], *, seconds: float, rounds: int) -> Iterator[Cell]:
    """Run all measurements, with alternating systems."""
    for setup in setups:
        if setup.contender.warmup_s:
            measure_one(setup, CASES[0], setup.contender.warmup_s, warmup_s=0.0)
    for number in range(rounds):
        for case in CASES:
            for setup in reversed(setups) if number % 2 else setups:
                if case in setup.cases:
                    yield measure_one(setup, case, seconds, warmup_s=seconds / 5)


def measure_one(setup: Setup, case: Case, seconds: float, *, warmup_s: float) -> Cell:
    """Run a load generator once.

    Raises:
        RuntimeError: a request failed, or the leader changed.
    """
    contender = setup.contender
    leader = contender.settled()
    nodes = [(leader + step) % contender.nodes for step in range(contender.nodes)]
    used = {"the leader": nodes[:1], "a follower": nodes[1:2], "all nodes": nodes}[case.at]
    plan = load.Plan(
        client=setup.client,
        ports=[contender.port_for(setup.client, node) for node in used],
        in_flight=case.in_flight,
        seconds=seconds,
        warmup_s=warmup_s,
    )
    latencies, (machine_s, *cpu_s) = _run(plan, contender, nodes)
    if contender.settled() != leader:
        raise RuntimeError(f"{setup.title}: the leader changed; use a machine with less load")
    client_us, leader_us, *followers_us = (spent * 1e6 / len(latencies) for spent in cpu_s)
    return Cell(
        title=setup.title,
        case=case,
        cycles_per_s=len(latencies) / seconds,
        p50_ms=figures.percentile(latencies, 0.5) / 1e6,
        p99_ms=figures.percentile(latencies, 0.99) / 1e6,
        leader_us=leader_us,
        follower_us=fmean(followers_us or [0]),
        client_us=client_us,
        others=max(0.0, machine_s - sum(cpu_s)) / seconds / (os.cpu_count() or 1),
    )


def _run(plan: load.Plan, contender: Contender, nodes: list[int]) -> tuple[list[int], list[float]]:
    """Return the sorted latencies, and the CPU seconds of the machine, the client and each node."""
    in_python = plan.client in load.CLIENTS
    program = [sys.executable, "-m", load.__name__] if in_python else [programs.load_generator()]
    with subprocess.Popen(
        [*program, json.dumps(asdict(plan))],
        stdout=subprocess.PIPE,
        cwd=REPOSITORY,
        env=contender.environment(),
        preexec_fn=processes.dies_with_us(),  # noqa: PLW1509 - we have one thread
    ) as client:
        pids = [client.pid, *map(contender.pid, nodes)]
        readings = []
        for _ in ("started", "ended"):
            client.stdout.readline()
            readings.append([processes.machine_busy_s(), *map(processes.cpu_s, pids)])
        output = client.stdout.read()
    if client.returncode or not (latencies := json.loads(output)):
        raise RuntimeError(f"the client {plan.client} failed, or completed no cycle")
    return sorted(latencies), [after - before for before, after in zip(*readings, strict=True)]


def measure_idle(contenders: Sequence[Contender]) -> dict[str, list[float]]:
    """Return by system the share of one core that its leader and a follower use without clients."""
    leaders = {one: one.settled() for one in contenders if one.nodes > 1}
    pids = {one.name: (one.pid(at), one.pid(at - 1)) for one, at in leaders.items()}
    before = {pid: processes.cpu_s(pid) for both in pids.values() for pid in both}
    time.sleep(IDLE_S)
    return {
        name: [(processes.cpu_s(pid) - before[pid]) / IDLE_S for pid in both]
        for name, both in pids.items()
    }


def report_idle(idle: dict[str, list[float]]) -> str:
    """Return the table of `measure_idle`."""
    rows = [(name, *(f"{share:.2%}" for share in shares)) for name, shares in idle.items()]
    return figures.table(("share of a core", "leader", "follower"), rows)


_FIELDS = {
    "cycles_per_s": ("cycles/s", ",.0f"),
    "p50_ms": ("p50 ms", ".2f"),
    "p99_ms": ("p99 ms", ".2f"),
    "leader_us": ("CPU µs per cycle, leader", ".0f"),
    "follower_us": ("CPU µs per cycle, follower", ".0f"),
    "client_us": ("CPU µs per cycle, client", ".0f"),
    "others": ("other load", ".0%"),
}


def report(cells: Sequence[Cell], compared: Sequence[str] = ("cycles_per_s", "p50_ms")) -> str:
    """Return a table of ratios to the first system for each compared field, and a table of medians."""
    rounds: dict[tuple[Case, str], list[Cell]] = {}
    for cell in cells:
        rounds.setdefault((cell.case, cell.title), []).append(cell)
    cases = list(dict.fromkeys(cell.case for cell in cells))
    first, *others = dict.fromkeys(cell.title for cell in cells)

    def values(case: Case, title: str, field: str) -> list[float]:
        return [getattr(cell, field) for cell in rounds.get((case, title), ())]

    def ratio(case: Case, title: str, field: str) -> str:
        pairs = zip(values(case, title, field), values(case, first, field), strict=False)
        ratios = [value / base for value, base in pairs]
        return f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})" if ratios else ""

    tables = [
        figures.table(
            (f"{_FIELDS[field][0]}; {first} = 1", *map(str, cases)),
            [(title, *(ratio(case, title, field) for case in cases)) for title in others],
        )
        for field in compared
        if others
    ]
    medians = [
        (*key, *(format(median(values(*key, field)), spec) for field, (_, spec) in _FIELDS.items()))
        for key in rounds
    ]
    head = ("medians", "", *(name for name, _ in _FIELDS.values()))
    return "\n\n".join((*tables, figures.table(head, medians)))
