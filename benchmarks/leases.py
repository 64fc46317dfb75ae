"""Whether real clients keep their leases: under overload, and among thousands of idle holders."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from typing import Literal

from benchmarks import figures, load, processes, throughput
from benchmarks.contenders import Contender, Coterie

TTL_S = 10
"""The default of Coterie's clients."""
START_TIMEOUT_S = 120
CLIENTS_PER_PROCESS = 2_500
"""A new client connects to all nodes, and a process has a limit of open files."""
OVERLOAD_TIMES = 3
OVERLOAD_CLIENTS = 30

Cores = Literal["separate", "slow nodes", "shared"]
"""`separate`: the nodes have one half of the cores, and the clients the other. `slow nodes`: busy loops also take half
of the nodes' time, so that the clients have enough for three times the capacity. `shared`: the clients take CPU time
from the nodes, so the real capacity falls during the run."""

OVERLOADS: list[tuple[Cores, float]] = [
    ("slow nodes", 0),
    ("separate", 0),
    ("shared", 0),
    ("shared", 0.5),
]
"""With the patience of the callers."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Overload:
    """One run with more lock cycles than the cluster can finish.

    Attributes:
        patience_s: see `load.Plan`.
        capacity: cycles per second of workers that wait for their responses.
        started, finished, failed: cycles. The rest was still in progress at the end.
        refusals: responses with status 503, which the client repeats.
        keepalive_ms: the longest renewal.
        late_ms: the longest delay of a start. If it is large, the load generator had too little CPU time.
        lost: sessions.
    """

    cores: Cores
    patience_s: float
    capacity: float
    seconds: float
    refusals: int
    started: int = 0
    finished: int = 0
    failed: int = 0
    keepalive_ms: int = 0
    late_ms: int = 0
    lost: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Holders:
    """One run with idle clients that each hold a lock.

    Attributes:
        start_s: until the last one had its lock, or had `failed`.
        lost: locks before the leader was killed.
        leader_cpu: share of a core while the clients were idle.
    """

    system: str
    clients: int
    start_s: float
    failed: int
    lost: int
    lost_in_failover: int
    leader_cpu: float


def overload(
    cluster: Coterie, seconds: float, *, cores: Cores = "shared", patience_s: float = 0
) -> Overload:
    """Measure the capacity of a cluster, and then start several times as many cycles.

    Args:
        patience_s: see `load.Plan`.
    """
    numbers = sorted(os.sched_getaffinity(0))
    with ExitStack() as stack:
        stack.callback(os.sched_setaffinity, 0, numbers)
        pids = [*map(cluster.pid, range(cluster.nodes))]
        for _ in range(cluster.nodes if cores == "slow nodes" else 0):
            busy = subprocess.Popen(
                [sys.executable, "-c", "while True: pass"],
                preexec_fn=processes.dies_with_us(),  # noqa: PLW1509 - we have one thread
            )
            stack.callback(stack.enter_context(busy).kill)
            pids.append(busy.pid)
        if cores != "shared":
            for pid in pids:
                os.sched_setaffinity(pid, numbers[::2])
            os.sched_setaffinity(0, numbers[1::2] or numbers)  # The clients inherit it.
        return _overload(cluster, seconds, cores, patience_s)


def _overload(cluster: Coterie, seconds: float, cores: Cores, patience_s: float) -> Overload:
    case = throughput.Case(in_flight=512, at="all voters")
    capacity = throughput.measure(cluster, "sdk-go", case, seconds / 5, warmup_s=seconds / 20).per_s
    plan = load.Plan(
        client="sdk-go",
        work="overload",
        ports=cluster.ports,
        in_flight=1,
        pause_s=OVERLOAD_CLIENTS / (OVERLOAD_TIMES * capacity),
        patience_s=patience_s,
        seconds=seconds,
    )
    # Together in one process, the clients get too little CPU time, and send seconds too late.
    with ExitStack() as stack:
        clients = [
            stack.enter_context(throughput.generator(plan, cluster))
            for _ in range(OVERLOAD_CLIENTS)
        ]
        each = [json.load(client.stdout) for client in clients]
    counts = {
        name: (max if name.endswith("_ms") else sum)(one.get(name, 0) for one in each)
        for name in set().union(*each)
    }
    cluster.settled()
    metrics = b"".join(cluster.fetch(node, "GET", "/metrics") for node in range(cluster.nodes))
    refusals = sum(map(float, re.findall(rb'requests_total\{.*"503".*\} (\S+)', metrics)))
    return Overload(
        cores=cores,
        patience_s=patience_s,
        capacity=capacity,
        seconds=seconds,
        refusals=int(refusals),
        **counts,
    )


def hold(cluster: Contender, count: int, idle_s: float = TTL_S) -> Holders:
    """Start clients at once, leave them idle, and kill the leader. Each phase lasts until its losses are known."""
    client = "sdk-go" if isinstance(cluster, Coterie) else "etcd-grpc"
    plan = load.Plan(
        client=client, work="hold", ports=cluster.ports, in_flight=count, seconds=START_TIMEOUT_S
    )
    with ExitStack() as stack:
        parts = [
            min(CLIENTS_PER_PROCESS, count - at) for at in range(0, count, CLIENTS_PER_PROCESS)
        ]
        generators = [
            stack.enter_context(throughput.generator(replace(plan, in_flight=part), cluster))
            for part in parts
        ]

        def state() -> dict[str, float]:
            for generator in generators:
                generator.stdin.write(b"\n")
                generator.stdin.flush()
            states = [json.loads(generator.stdout.readline()) for generator in generators]
            combine = {"start_s": max, "failed": sum, "lost": sum}
            return {name: total(each[name] for each in states) for name, total in combine.items()}

        state()
        leader = cluster.settled(is_idle=False)
        cpu_s = processes.cpu_s(cluster.pid(leader))
        time.sleep(idle_s)
        cpu_s = processes.cpu_s(cluster.pid(leader)) - cpu_s
        before = state()
        cluster.kill_node(leader)
        time.sleep(2 * idle_s)
        lost = state()["lost"] - before["lost"]
    return Holders(
        system=cluster.name,
        clients=count,
        lost_in_failover=lost,
        leader_cpu=cpu_s / idle_s,
        **before,
    )


def report_overload(runs: Sequence[Overload]) -> str:
    """Return a table with a row for each run."""
    head = (
        "cores of nodes and clients",
        "callers give up",
        "capacity, cycles/s",
        "started",
        "finished",
        "failed",
        "refusals",
        "longest keepalive, ms",
        "lost leases",
        "generator's delay, ms",
    )
    rows = [
        (
            run.cores,
            f"after {run.patience_s:g} s" if run.patience_s else "no",
            f"{run.capacity:,.0f}",
            *(
                f"{cycles / run.seconds / run.capacity:.0%}"
                for cycles in (run.started, run.finished, run.failed)
            ),
            *(f"{run.refusals:,}", f"{run.keepalive_ms:,}", f"{run.lost} of {OVERLOAD_CLIENTS}"),
            f"{run.late_ms:,}",
        )
        for run in runs
    ]
    return figures.table(head, rows)


def report_holders(runs: Sequence[Holders]) -> str:
    """Return a table with a row for each run, and the ratios of the leaders' CPU times."""
    head = (
        "system",
        "clients",
        "start, s",
        "failed",
        "lost",
        "lost in the failover",
        "leader's core",
    )
    rows = [
        (
            run.system,
            f"{run.clients:,}",
            f"{run.start_s:.1f}",
            run.failed,
            run.lost,
            run.lost_in_failover,
            f"{run.leader_cpu:.1%}",
        )
        for run in runs
    ]
    ours, etcd = (
        [run.leader_cpu for run in runs if run.system == name] for name in ("coterie", "etcd")
    )
    ratios = [own / other for own, other in zip(ours, etcd, strict=False)]
    return figures.table(head, rows) + (
        f"\n\nLeader's CPU time, etcd = 1: {figures.spread(ratios)}." if ratios else ""
    )
