"""One measurement of a running cluster: cycles per second, latency and CPU time."""

from __future__ import annotations

import json
import os
import subprocess
import time
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from statistics import fmean
from typing import NamedTuple

from benchmarks import figures, load, processes, programs
from benchmarks.contenders import NODES, Contender
from benchmarks.programs import REPOSITORY

IDLE_S = 5.0


class Case(NamedTuple):
    """A kind of load; see `load.Plan`.

    Attributes:
        at: "the leader", "a follower", "all voters" or "the learners".
    """

    work: str = "lock"
    in_flight: int = 64
    at: str = "the leader"
    pause_s: float = 0
    same_names: bool = False
    own_clients: bool = False

    def __str__(self) -> str:
        pauses = " with pauses" if self.pause_s else ""
        clients = " clients" if self.own_clients else ""
        return f"{self.work}, {self.in_flight}{clients} at {self.at}{pauses}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Cell:
    """One measurement. CPU times are in microseconds per cycle of the whole cluster.

    Attributes:
        p50_ms, p99_ms, longest_ms: latency of the first request of a cycle.
        follower_us: the mean; 0 without followers.
        busiest_us: of the node that used the most.
        others: share of the machine's CPU time that other processes and the kernel used.
    """

    version: str
    per_s: float
    p50_ms: float
    p99_ms: float
    longest_ms: float
    leader_us: float
    follower_us: float
    busiest_us: float
    client_us: float
    others: float


def measure(
    contender: Contender, client: str, case: Case, seconds: float, *, warmup_s: float
) -> Cell:
    """Run a load generator, and repeat that for longer if no cycle has finished.

    Raises:
        RuntimeError: a request failed, or the leader changed.
    """
    leader = contender.settled()
    nodes = [leader, *(node for node in range(contender.nodes) if node != leader)]
    used = {
        "the leader": nodes[:1],
        "a follower": nodes[1:2],
        "all voters": nodes[:NODES],
        "the learners": nodes[NODES:],
    }[case.at]
    plan = load.Plan(
        client=client,
        work=case.work,
        ports=[contender.port_for(client, node) for node in used],
        in_flight=case.in_flight,
        own_clients=case.own_clients,
        pause_s=case.pause_s,
        same_names=case.same_names,
        seconds=seconds,
        warmup_s=warmup_s,
    )
    latencies, (machine_s, *cpu_s) = _run(plan, contender, nodes)
    if contender.settled() != leader:
        raise RuntimeError(f"{contender.name}: the leader changed; use a machine with less load")
    if not latencies:
        return measure(contender, client, case, 2 * seconds, warmup_s=warmup_s)
    client_us, *nodes_us = (spent * 1e6 / len(latencies) for spent in cpu_s)
    return Cell(
        version=contender.version,
        per_s=len(latencies) / seconds,
        p50_ms=figures.percentile(latencies, 0.5) / 1e6,
        p99_ms=figures.percentile(latencies, 0.99) / 1e6,
        longest_ms=latencies[-1] / 1e6,
        leader_us=nodes_us[0],
        follower_us=fmean(nodes_us[1:NODES] or [0]),
        busiest_us=max(nodes_us),
        client_us=client_us,
        others=max(0.0, machine_s - sum(cpu_s)) / seconds / (os.cpu_count() or 1),
    )


def generator(plan: load.Plan, contender: Contender) -> subprocess.Popen[bytes]:
    """Start the load generator of a plan."""
    if plan.client in load.CLIENTS:
        program = [contender.python(), "-m", load.__name__]
    else:
        program = [programs.build(plan.client.partition("-")[0], contender.checkout)]
    return subprocess.Popen(
        [*program, json.dumps(asdict(plan))],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        cwd=REPOSITORY,
        env=contender.environment(),
        preexec_fn=processes.dies_with_us(),  # noqa: PLW1509 - we have one thread
    )


def _run(plan: load.Plan, contender: Contender, nodes: list[int]) -> tuple[list[int], list[float]]:
    """Return the sorted latencies, and the CPU seconds of the machine, the client and each node."""
    with generator(plan, contender) as client:
        pids = [client.pid, *map(contender.pid, nodes)]
        readings = []
        for _ in ("started", "ended"):
            client.stdout.readline()
            readings.append([processes.machine_busy_s(), *map(processes.cpu_s, pids)])
        output = client.stdout.read()
    if client.returncode:
        raise RuntimeError(f"the client {plan.client} failed")
    return sorted(json.loads(output) or ()), [
        after - before for before, after in zip(*readings, strict=True)
    ]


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
