"""The start of a node at the worst moment: `python -m benchmarks.starts`.

A load runs until the node has written some snapshots, and is killed shortly before the next one. All times are CPU times.
"""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from benchmarks import figures, processes
from benchmarks.machine_restart import BODY, READY_WITHIN_S, Client, snapshot_names
from coterie.api.sessions import id_of
from coterie.launcher.cluster import LocalCluster, members_on_free_ports

PER_BATCH = 50
"""Batches cost a node the least time beside its state machine, so snapshots have their largest share."""

HEAD = ("load", "empty start s", "worst start s", "ratio", "snapshots, % of CPU", "resident MiB")


def lock_cycles(client: Client, session: str) -> None:
    """Acquire and release some locks."""
    paths = [f"POST /v1/locks/lock{number}" for number in range(PER_BATCH)]
    grants = _batch(client, [{"call": f"{path}/acquire", "session": session} for path in paths])
    releases = [
        {"call": f"{path}/release", "session": session, "token": grant["token"]}
        for path, grant in zip(paths, grants, strict=True)
    ]
    _batch(client, releases)


def jobs(client: Client, session: str) -> None:
    """Put, reserve and delete some jobs."""
    _batch(client, [{"call": "POST /v1/tubes/mail/jobs", "body": BODY}] * PER_BATCH)
    held = client.ask("POST", "/v1/tubes/mail/reserve", {"limit": PER_BATCH})["jobs"]
    _batch(
        client, [{"call": f"POST /v1/jobs/{j['job']}/delete", "token": j["token"]} for j in held]
    )


def keepalives(client: Client, session: str) -> None:
    """Write one small entry. Such a log takes the longest time to read."""
    client.ask("POST", f"/v1/sessions/{id_of(session)}/keepalive", {"session": session})


def _batch(client: Client, commands: list[dict[str, str]]) -> list[Any]:
    answers = client.ask("POST", "/v1/batch", {"commands": commands})["answers"]
    assert all(answer["status"] < 300 for answer in answers), answers[0]
    return [answer["body"] for answer in answers]


async def measure(
    folder: Path, load: Callable[[Client, str], None], snapshots: int, backlog: int
) -> list[str]:
    """Return the row of a load."""
    (member,) = members_on_free_ports(1)
    cluster = LocalCluster(folder, [member])
    cluster.prepare(log_level="warning")

    async def restart() -> float:
        await cluster.kill()
        await cluster.start()
        await cluster.until_ready(within_s=READY_WITHIN_S)
        return processes.cpu_s(cluster.pid_of(member.name))

    try:
        await cluster.start()
        await cluster.init(within_s=READY_WITHIN_S)
        empty_s = await restart()
        client, pid = Client(member.http.host, member.http.port), cluster.pid_of(member.name)
        _fill(client, backlog)
        share = _run(client, load, folder / member.name, snapshots, pid)
        resident_mib = processes.resident_mb(pid)
        worst_s = await restart()
    finally:
        await cluster.kill()
    numbers = empty_s, worst_s, worst_s / empty_s, 100 * share, resident_mib
    return [load.__name__.replace("_", " "), *(f"{number:.1f}" for number in numbers)]


def _fill(client: Client, backlog: int) -> None:
    put = {
        "call": "POST /v1/tubes/later/jobs",
        "body": BODY,
        "name": "shop.send_mail",
        "at": "2100-01-01T00:00:00Z",
    }
    for first in range(0, backlog, 200):
        _batch(client, [put | {"key": f"order-{first + number}"} for number in range(200)])


def _run(
    client: Client, load: Callable[[Client, str], None], data: Path, snapshots: int, pid: int
) -> float:
    """Return the CPU time of snapshots as a share of that of the node."""
    session = client.ask("POST", "/v1/sessions", {"ttl": "1h"})["session"]

    def calls_until_snapshot() -> int:
        calls, before = 0, snapshot_names(data, "*")
        while snapshot_names(data, "*") <= before:
            load(client, session)
            calls += 1
        return calls

    calls_until_snapshot()
    node_s, children_s = processes.cpu_s(pid), processes.children_cpu_s(pid)
    calls = min(calls_until_snapshot() for _ in range(snapshots))
    share = (processes.children_cpu_s(pid) - children_s) / (processes.cpu_s(pid) - node_s)
    seen = snapshot_names(data, "*")
    for _ in range(int(0.95 * calls)):
        load(client, session)
    assert snapshot_names(data, "*") <= seen, "the next snapshot was early; try again"
    return share


@click.command(help=__doc__, context_settings={"show_default": True})
@click.option("--snapshots", default=10, help="Snapshots to measure.")
@click.option(
    "--backlog",
    default=0,
    help="Delayed jobs with a key, a name and a date. Only the load of jobs runs then.",
)
def main(snapshots: int, backlog: int) -> None:
    """Print the table."""
    with tempfile.TemporaryDirectory() as folder:
        rows = [
            asyncio.run(measure(Path(folder, load.__name__), load, snapshots, backlog))
            for load in ([jobs] if backlog else [lock_cycles, jobs, keepalives])
        ]
    print(figures.table(HEAD, rows))


if __name__ == "__main__":
    main()
