"""`coterie bench`: measure a running cluster.

The result includes the speed of this client, which is one process on one core.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import math
import os
import secrets
import sys
from collections import Counter
from collections.abc import Awaitable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import click

from coterie.cli.support import exits
from coterie.cli.support.options import (
    Duration,
    async_client,
    cluster_options,
    echo_err,
    exit_with,
    output_option,
    setting,
    timeout_option,
)
from coterie.cli.support.rendering import table
from coterie.client.rpc import operations
from coterie.errors import CoterieError

if TYPE_CHECKING:
    from coterie.client.aio import AsyncClient

EPILOG = """
\b
Examples:
  coterie bench locks --duration 5s --yes
  coterie bench jobs --clients 64 --yes
  coterie bench mixed --names 1 --yes -o json      # one lock, one tube

locks: acquire and release. jobs: put, reserve and delete. mixed: half of the clients do each.
Latencies are measured by the client, from the request to the response.

Exit codes: see coterie --help
"""

MIXES = ("locks", "jobs", "mixed")
WARNING = (
    "The benchmark writes to the cluster at {where} as fast as possible, for {seconds:g} s with "
    "{clients} clients.\nOther clients will be slower during this time. Its sessions, locks and tubes "
    "are named coterie-bench-…, and are deleted at the end."
)
TTL_MS = 60_000


@dataclass(slots=True)
class Measurements:
    """Results of a run.

    Attributes:
        times_s: latency of every successful request, by operation.
        errors: number of errors by their code.
    """

    times_s: dict[str, list[float]] = field(default_factory=dict)
    errors: Counter[str] = field(default_factory=Counter)

    def rows(self, seconds: float) -> list[dict[str, Any]]:
        """Return the count, throughput and latencies of each operation."""
        return [
            {
                "operation": name,
                "count": len(times),
                "per_s": round(len(times) / seconds, 1),
                "p50_ms": percentile_ms(times, 0.50),
                "p99_ms": percentile_ms(times, 0.99),
                "max_ms": percentile_ms(times, 1.0),
            }
            for name, times in self.times_s.items()
        ]

    @property
    def count(self) -> int:
        """Number of successful requests."""
        return sum(map(len, self.times_s.values()))


def percentile_ms(times_s: list[float], part: float) -> float | None:
    """Return a percentile by the nearest-rank method, in ms; None without values."""
    if not times_s:
        return None
    ordered = sorted(times_s)
    return round(ordered[math.ceil(part * len(ordered)) - 1] * 1_000, 2)


@click.command("bench", epilog=EPILOG)
@click.argument("mix", type=click.Choice(MIXES), default="mixed")
@setting("--clients", click.IntRange(1, 1_000), 16, "Number of clients.")
@setting("--names", click.IntRange(1, 10_000), 100, "Number of locks and tubes.")
@setting("--duration duration_ms", Duration(100, 3_600_000), "10s", "Duration of the test.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@output_option
@timeout_option()
@cluster_options
def command(
    mix: str,
    clients: int,
    names: int,
    duration_ms: int,
    yes: bool,
    output: str,
    timeout_ms: int,
    endpoints: tuple[str, ...],
) -> None:
    """Measure a running cluster with a mix of locks and jobs.

    Do not run it on a production cluster: it creates as much load as possible.
    """
    seconds = duration_ms / 1_000
    text = WARNING.format(where=", ".join(endpoints), seconds=seconds, clients=clients)
    echo_err(click.style("Warning: ", fg="yellow", bold=True) + text)
    if not yes:
        if not sys.stdin.isatty():
            exit_with(exits.USAGE, "coterie bench: cannot ask for confirmation; add --yes")
        if not click.confirm("Continue?", err=True):
            exit_with(exits.REFUSED)
    bench = Bench(mix=mix, clients=clients, names=names, seconds=seconds)
    exit_with(asyncio.run(bench.run(endpoints, output, timeout_ms)))


class Bench:
    """One run of the benchmark."""

    def __init__(self, *, mix: str, clients: int, names: int, seconds: float):
        self._mix = mix
        self._client_count = clients
        self._names = names
        self._seconds = seconds
        self._measured = Measurements()
        self._is_stopping = False

    async def run(self, endpoints: tuple[str, ...], output: str, timeout_ms: int) -> int:
        """Run the benchmark, print the results, clean up, and return the exit code."""
        prefix = f"coterie-bench-{secrets.token_hex(3)}"
        async with contextlib.AsyncExitStack() as stack:
            # One client begins at each endpoint.
            os.environ["COTERIE_NO_SHUFFLE"] = "1"
            clients = [
                await stack.enter_async_context(
                    async_client(endpoints[at:] + endpoints[:at], timeout_ms)
                )
                for at in range(len(endpoints))
            ]
            sessions = []
            with exits.on_error("coterie bench", output):
                for at in range(self._client_count):
                    opened = await clients[at % len(clients)].open_session(
                        ttl_ms=TTL_MS, name=prefix
                    )
                    sessions.append(opened.session)
            took_s = await self._measure(clients, sessions, prefix)
        rows = self._measured.rows(took_s)
        if output == "json":
            result = {"seconds": round(took_s, 2), "rows": rows, "errors": self._measured.errors}
            click.echo(json.dumps(result))
        else:
            self._show(rows)
        return exits.DONE if self._measured.count else exits.UNAVAILABLE

    async def _measure(self, clients: list[AsyncClient], sessions: list[str], prefix: str) -> float:
        """Run all workers for the given time, and return the exact duration in seconds."""
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        workers = [
            asyncio.create_task(
                self._work(clients[at % len(clients)], session, f"{prefix}-{at % self._names}", at)
            )
            for at, session in enumerate(sessions)
        ]
        renewals = asyncio.create_task(self._renew(clients[0], sessions))
        try:
            await self._show_progress(began_s + self._seconds)
            self._is_stopping = True
            await asyncio.gather(*workers)
            took_s = loop.time() - began_s
        finally:
            self._is_stopping = True
            for task in (*workers, renewals):
                task.cancel()
            await asyncio.gather(*workers, renewals, return_exceptions=True)
            await self._clean_up(clients[0], sessions, prefix)
        return took_s

    async def _show_progress(self, end_s: float) -> None:
        """Wait until this time, with a progress bar in a terminal."""
        loop = asyncio.get_running_loop()
        has_bar = sys.stderr.isatty()
        done, before_s = 0, loop.time()
        while (left_s := end_s - loop.time()) > 0:
            await asyncio.sleep(min(0.5, left_s))
            if has_bar:
                now, now_s = self._measured.count, loop.time()
                rate = (now - done) / max(now_s - before_s, 1e-3)
                done, before_s = now, now_s
                bar = "#" * round(20 * (1 - max(0.0, end_s - now_s) / self._seconds))
                errors = self._measured.errors.total()
                click.echo(
                    f"\r[{bar:<20}] {now} done, {rate:.0f}/s, {errors} errors ", err=True, nl=False
                )
        if has_bar:
            click.echo(err=True)

    async def _renew(self, client: AsyncClient, sessions: list[str]) -> None:
        """Renew the sessions until cancelled."""
        while True:
            await asyncio.sleep(TTL_MS / 3_000)
            with contextlib.suppress(CoterieError):
                await client.call(operations.renew_sessions(sessions=sessions))

    async def _work(self, client: AsyncClient, session: str, name: str, number: int) -> None:
        has_jobs = self._mix == "jobs" or (self._mix == "mixed" and number % 2 == 1)
        step = self._job if has_jobs else self._lock

        while not self._is_stopping:
            try:
                await step(client, session, name)
            except CoterieError as error:
                self._measured.errors[error.code] += 1

    async def _lock(self, client: AsyncClient, session: str, name: str) -> None:
        grant = await self._timed("acquire", client.acquire(session, name, wait_ms=10_000))
        await self._timed("release", client.release(session, name, grant.token))

    async def _job(self, client: AsyncClient, session: str, name: str) -> None:
        await self._timed("put", client.call(operations.put_job(name, body="x")))
        reserved = await self._timed(
            "reserve", client.call(operations.reserve_jobs(name, session=session))
        )
        for job in reserved.body["jobs"]:
            await self._timed(
                "delete", client.call(operations.delete_job(job["job"], token=job["token"]))
            )

    async def _timed(self, name: str, request: Awaitable[Any]) -> Any:
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        result = await request
        self._measured.times_s.setdefault(name, []).append(loop.time() - began_s)
        return result

    async def _clean_up(self, client: AsyncClient, sessions: list[str], prefix: str) -> None:
        """Close the sessions, which releases their locks and jobs, and delete the remaining jobs."""
        with contextlib.suppress(CoterieError):
            for session in sessions:
                await client.close_session(session)
            tubes = (await client.call(operations.list_tubes(prefix=prefix, limit=1_000))).body[
                "tubes"
            ]
            for tube in tubes:
                listing = operations.list_jobs(tube["tube"], state="ready", limit=1_000)
                while jobs := (await client.call(listing)).body["jobs"]:
                    for job in jobs:
                        await client.call(operations.cancel_job(job["job"]))
            return
        echo_err(
            f"coterie bench: cleanup failed; delete the jobs of the tubes {prefix}-… if there are any"
        )

    def _show(self, rows: list[dict[str, Any]]) -> None:
        if rows:
            head = [name.upper().replace("_PER_S", "/S").replace("_", " ") for name in rows[0]]
            click.echo(table(head, [list(row.values()) for row in rows]))
        for code, count in self._measured.errors.items():
            click.echo(f"! {count} errors: {code}")
