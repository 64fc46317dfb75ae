"""A scheduler in one of several gunicorn workers: killed, paused, and stopped.

The tests check the output of the workers: tokens never decrease, and no tick runs twice.
"""

from __future__ import annotations

import os
import signal
import sqlite3
from contextlib import closing
from pathlib import Path

import aiohttp
import pytest

from jepsen.progress import progress, until
from tests.integration.cluster import Cluster
from tests.integration.recipes.programs import Program, Programs, module, running

pytestmark = pytest.mark.asyncio(loop_scope="package")

Run = tuple[str, int, int]


class Fleet:
    """The output of the workers of a gunicorn server."""

    def __init__(self, ledger: Path):
        self._ledger = ledger

    def runs(self) -> list[Run]:
        """Return tick, token and worker of each run, in order."""
        if not self._ledger.exists():
            return []
        with closing(sqlite3.connect(self._ledger, timeout=30)) as db:
            try:
                found = db.execute("SELECT tick, token, pid FROM runs ORDER BY rowid").fetchall()
            except sqlite3.OperationalError:
                # The tables do not exist yet.
                return []
        progress.reached(self._ledger, len(found))
        return found

    async def until_runs(self, count: int, *, after: int = 0) -> Run:
        """Wait for this number of runs with newer tokens, and return the last one."""

        async def are_there() -> Run | None:
            runs = self.runs()
            check_history(runs)
            newer = [run for run in runs if run[1] > after]
            return newer[-1] if len(newer) >= count else None

        return await until(are_there, f"{count} runs under a token newer than {after}")


async def start(programs: Programs, *options: str, ttl: str = "2s") -> tuple[Program, Fleet]:
    """Run gunicorn with three workers, whose job runs every second."""
    ledger = programs.folder / "ledger.db"
    gunicorn = await programs.start(
        "gunicorn",
        *module("gunicorn", "--bind", "127.0.0.1:0", *options),
        REPORT_LEDGER=str(ledger),
        REPORT_SECOND="*",
        SCHEDULER_TTL=ttl,
    )
    return gunicorn, Fleet(ledger)


async def pause(pid: int, ledger: Path) -> None:
    """Pause a worker, but not during a write, which would block the others."""

    async def stands_still() -> bool:
        os.kill(pid, signal.SIGSTOP)
        stat = Path(f"/proc/{pid}/stat")

        async def is_stopped() -> bool:
            return stat.read_text().rpartition(")")[2].split()[0] == "T"

        await until(is_stopped, f"process {pid} stopped")
        with closing(sqlite3.connect(ledger, timeout=0, isolation_level=None)) as db:
            try:
                db.execute("BEGIN IMMEDIATE")
                db.execute("ROLLBACK")
            except sqlite3.OperationalError:
                os.kill(pid, signal.SIGCONT)
                return False
        return True

    await until(stands_still, f"process {pid} paused beside its work")


def check_history(runs: list[Run]) -> None:
    """Check that there was one leader at a time."""
    tokens = [token for _, token, _ in runs]
    assert tokens == sorted(tokens), runs
    by_tick: dict[str, set[int]] = {}
    for tick, token, _ in runs:
        by_tick.setdefault(tick, set()).add(token)
    assert all(len(tokens) == 1 for tokens in by_tick.values()), runs
    workers = {(token, pid) for _, token, pid in runs}
    assert len(workers) == len({token for token, _ in workers}), runs


async def test_a_killed_leader_is_replaced(cluster: Cluster, tmp_path: Path) -> None:
    """Another worker runs the job."""
    async with running(cluster, "scheduler", tmp_path) as programs:
        gunicorn, fleet = await start(programs)
        _, token, pid = await fleet.until_runs(2)
        os.kill(pid, signal.SIGKILL)
        await fleet.until_runs(2, after=token)
        port = (await gunicorn.until_printed(r"Listening at: http://127\.0\.0\.1:(\d+)")).group(1)

        async def is_received() -> bool:
            async with (
                aiohttp.ClientSession() as http,
                http.get(f"http://127.0.0.1:{port}/") as response,
            ):
                leader = (await response.json())["leader"]
            _, newest, worker = fleet.runs()[-1]
            assert worker != pid
            return (
                leader is not None
                and leader["token"] == newest
                and leader["name"].endswith(f" {worker}")
            )

        await until(is_received, "the workers tell who leads")
        check_history(fleet.runs())


async def test_a_paused_leader_is_replaced(cluster: Cluster, tmp_path: Path) -> None:
    """It writes nothing with its old token when it is resumed, and can be elected again.

    The application was loaded before the fork.
    """
    async with running(cluster, "scheduler", tmp_path) as programs:
        gunicorn, fleet = await start(programs, "--preload")
        _, token, pid = await fleet.until_runs(1)
        await pause(pid, programs.folder / "ledger.db")
        _, newer, _ = await fleet.until_runs(1, after=token)
        os.kill(pid, signal.SIGCONT)
        await gunicorn.until_printed(f"worker {pid} stopped running jobs")
        await fleet.until_runs(2, after=newer - 1)
        check_history(fleet.runs())


async def test_a_stopped_server_releases_the_leadership(cluster: Cluster, tmp_path: Path) -> None:
    """Before the end of the TTL. gunicorn exits with 0."""
    async with running(cluster, "scheduler", tmp_path) as programs:
        gunicorn, fleet = await start(programs, ttl="10m")
        await fleet.until_runs(1)
        gunicorn.signal(signal.SIGTERM)
        assert await gunicorn.ended() == 0

        async def is_free() -> bool:
            leader = await cluster.leader()
            return await cluster.holders(leader, "election/report scheduler") == []

        await until(is_free, "the leadership given back")
        check_history(fleet.runs())
