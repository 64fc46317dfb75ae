"""Restart a node with a million jobs, and take a snapshot under load.

The node is a process of `coterie serve`, and a client measures over HTTP.
"""

from __future__ import annotations

import asyncio
import http.client
import json
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from benchmarks import processes
from coterie.api.sessions import id_of
from coterie.launcher.cluster import LocalCluster, members_on_free_ports

JOBS = 1_000_000
PER_BATCH = 500
BODY = "x" * 64
READY_WITHIN_S = 300.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Restart:
    """The results.

    Attributes:
        filled_s: time to put all jobs, in batches over HTTP.
        calm_gap_ms: longest time between two responses without a snapshot.
        gap_ms: the same during a snapshot.
        snapshot_s: from the request that triggered the snapshot until its file existed.
        snapshot_mb: size of the file.
        resident_mb: memory of the node before the snapshot.
        ready_s: from the start of a new process until it can serve requests.
    """

    jobs: int
    filled_s: float
    resident_mb: float
    calm_gap_ms: float
    gap_ms: float
    snapshot_s: float
    snapshot_mb: float
    ready_s: float


def measure(folder: Path, say: Callable[[str], None], jobs: int = JOBS) -> Restart:
    """Put the jobs, take a snapshot, and restart the node."""
    return asyncio.run(_measure(folder / "restart", say, jobs))


async def _measure(folder: Path, say: Callable[[str], None], jobs: int) -> Restart:
    (member,) = members_on_free_ports(1)
    cluster = LocalCluster(folder, [member])
    cluster.prepare(log_level="warning")
    # The renewals after the last job cause the snapshot that is measured.
    # A node needs free disk space for snapshot_bytes, so it cannot be arbitrarily large.
    due = jobs // PER_BATCH + 20_000
    cluster.configure(member.name, snapshot_entries=due, snapshot_bytes=1 << 30)
    try:
        await cluster.start()
        await cluster.init(within_s=READY_WITHIN_S)
        await cluster.until_ready(within_s=READY_WITHIN_S)
        client = Client(member.http.host, member.http.port)
        filled_s = await asyncio.to_thread(client.fill, jobs)
        say(f"{jobs:,} jobs put in {filled_s:.1f} s")
        pid = cluster.pid_of(member.name)
        resident_mb = processes.resident_mb(pid)
        seen = await asyncio.to_thread(client.watch, folder / member.name)
        say(f"snapshot {seen}")
        await cluster.stop()
        began_s = time.monotonic()
        await cluster.start()
        await cluster.until_ready(within_s=READY_WITHIN_S)
        ready_s = time.monotonic() - began_s
        found = await asyncio.to_thread(Client(member.http.host, member.http.port).jobs)
        assert found == jobs, f"{found} jobs after the restart"
    finally:
        await cluster.kill()
    calm_gap_s, gap_s, snapshot_s, size = seen
    return Restart(
        jobs=jobs,
        filled_s=filled_s,
        resident_mb=resident_mb,
        calm_gap_ms=calm_gap_s * 1e3,
        gap_ms=gap_s * 1e3,
        snapshot_s=snapshot_s,
        snapshot_mb=size / 1e6,
        ready_s=ready_s,
    )


class Client:
    """A client with one connection."""

    def __init__(self, host: str, port: int) -> None:
        self._connection = http.client.HTTPConnection(host, port, timeout=READY_WITHIN_S)

    def ask(self, method: str, path: str, body: object = None) -> Any:
        """Send a request, which must succeed."""
        data = None if body is None else json.dumps(body).encode()
        self._connection.request(method, path, data, {"Content-Type": "application/json"})
        answer = self._connection.getresponse()
        text = answer.read()
        assert answer.status < 300, text
        return json.loads(text)

    def fill(self, jobs: int) -> float:
        """Put jobs in batches, and return the time in seconds."""
        began_s = time.monotonic()
        for number in range(0, jobs, PER_BATCH):
            call = f"POST /v1/tubes/mail{number // PER_BATCH % 100}/jobs"
            commands = [{"call": call, "body": BODY}] * min(PER_BATCH, jobs - number)
            self.ask("POST", "/v1/batch", {"commands": commands})
        return time.monotonic() - began_s

    def jobs(self) -> int:
        """Return the number of jobs."""
        return int(self.ask("GET", "/v1/tubes?limit=1")["totals"]["jobs"])

    def watch(self, data: Path) -> tuple[float, float, float, int]:
        """Renew a session repeatedly until a new snapshot exists.

        Returns:
            longest time between two responses before and during the snapshot, duration of the
                snapshot in seconds, and its size in bytes.
        """
        session = self.ask("POST", "/v1/sessions", {"ttl": "1h"})["session"]
        path = f"/v1/sessions/{id_of(session)}/keepalive"
        calm_gap_s = gap_s = 0.0
        last_s = time.monotonic()
        due_s: float | None = None
        earlier = snapshot_names(data, "*")
        while True:
            answered = self.ask("POST", path, {"session": session})
            assert answered["session"] == id_of(session)
            now_s = time.monotonic()
            if due_s is None:
                # The file appears after the fork, so the last pause belongs to the snapshot.
                calm_gap_s, gap_s = max(calm_gap_s, gap_s), now_s - last_s
                if snapshot_names(data, "*") - earlier:
                    due_s = now_s
            else:
                gap_s = max(gap_s, now_s - last_s)
                if found := snapshot_names(data, "snap") - earlier:
                    size = (data / f"{found.pop()}.snap").stat().st_size
                    return calm_gap_s, gap_s, now_s - due_s, size
            last_s = time.monotonic()


def report(restart: Restart) -> str:
    """Return a table."""
    rows = {
        f"putting them, {PER_BATCH:,} to a batch, one batch after the other": (
            f"{restart.filled_s:.1f} s"
        ),
        "the node's memory then": f"{restart.resident_mb:,.0f} MB",
        "snapshot": f"{restart.snapshot_mb:,.0f} MB, there after {restart.snapshot_s:.1f} s",
        "longest time between two acknowledgements, before": f"{restart.calm_gap_ms:.0f} ms",
        "the same while the snapshot is taken": f"{restart.gap_ms:.0f} ms",
        "stopped, started again: serves after": f"{restart.ready_s:.1f} s",
    }
    head = (
        f"One node, {restart.jobs:,} ready jobs of {len(BODY)} bytes; a client that renews its "
        "session, one request after the other."
    )
    lines = [f"| {what} | {value} |" for what, value in rows.items()]
    return "\n".join([head, "", "| | |", "| --- | ---: |", *lines])


def snapshot_names(data: Path, suffix: str) -> set[str]:
    """Return the snapshots in a data folder; with the suffix `*`, also those in progress."""
    return {path.name.partition(".")[0] for path in data.glob(f"snapshot-*.{suffix}")}
