"""Cron on several servers: crontab lines with a lock, and schedules of the cluster."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Awaitable, Callable
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

import pytest

from coterie.client.aio import AsyncClient
from jepsen.progress import progress, until
from tests.integration.cluster import Cluster
from tests.integration.recipes.programs import RECIPES, ROOT, Program, Programs, running

pytestmark = pytest.mark.asyncio(loop_scope="package")


def crontab_line(word: str) -> str:
    """Return the command of the crontab line with this text."""
    lines = (RECIPES / "cron" / "crontab").read_text(encoding="utf-8").splitlines()
    found = [line for line in lines if word in line and not line.startswith("#")]
    assert len(found) == 1
    command = found[0].split(maxsplit=5)[5]
    assert "%" not in command, "cron takes it for a newline"
    return command


class Run(NamedTuple):
    """A run of a scheduled command."""

    slot_ms: int
    token: int
    server: str


async def test_a_line_runs_on_one_server(cluster: Cluster, tmp_path: Path) -> None:
    """Three servers run the same line. Two of them exit with 75 without output.

    When the lock is free, the exit code and output are those of the command.
    """
    async with running(cluster, "cron", tmp_path) as programs:
        ledger = tmp_path / "ledger"
        programs.install("report", f"echo run >> {ledger}; echo failed >&2; exit 3")
        line = crontab_line("cron/report")
        servers = [await programs.start(f"server-{each}", "sh", "-c", line) for each in (1, 2, 3)]
        ended = [(await server.ended(), server.output) for server in servers]
        assert sorted(ended) == [(3, "failed\n"), (75, ""), (75, "")]
        assert await programs.finish("late", "sh", "-c", line) == (75, "")
        assert ledger.read_text() == "run\n"


async def test_a_line_does_not_run_while_the_lock_is_held(cluster: Cluster, tmp_path: Path) -> None:
    """It has no output, which cron would send by mail."""
    async with (
        running(cluster, "cron", tmp_path) as programs,
        AsyncClient(programs.endpoints, timeout_ms=120_000) as client,
        client.session(ttl="5m") as session,
        session.lock("cron/refresh"),
    ):
        programs.install("refresh", "echo ran")
        line = crontab_line("cron/refresh")
        assert await programs.finish("cron", "sh", "-c", line) == (75, "")


async def test_schedules_of_the_cluster(cluster: Cluster, tmp_path: Path) -> None:
    """Two servers share a task that runs every second, and one of them is killed.

    All runs are in order, each once, except for the one in progress.
    """
    async with running(cluster, "cron", tmp_path) as programs:
        ledger = tmp_path / "ledger"
        programs.install(
            "tick", f'echo "$COTERIE_SLOT_MS $COTERIE_FENCING_TOKEN $SERVER" >> {ledger}'
        )
        arguments = ("coterie", "tasks", "schedule", "fleet-cron", "tick", "--data", "tick")
        code, output = await programs.finish("schedule", *arguments, "--cron", "* * * * * *")
        assert code == 0, output
        servers = [await _serve(programs, name) for name in ("one", "two")]
        *_, last = await until(_runs_by(ledger), "two runs")
        killed = next(server for server in servers if server.name == last.server)
        await killed.end()
        others = {server.name for server in servers} - {killed.name}
        await until(_runs_by(ledger, *others, after=last.token), "two runs of the other")
        runs = _runs(ledger)
    assert all(earlier.token < later.token for earlier, later in pairwise(runs)), runs
    assert all(earlier.slot_ms <= later.slot_ms for earlier, later in pairwise(runs)), runs
    assert all(run.slot_ms % 1_000 == 0 for run in runs), runs
    repeated = {slot for slot, count in Counter(run.slot_ms for run in runs).items() if count > 1}
    # The run of the killed server.
    assert len(repeated) <= 1, runs


async def test_the_commands_of_the_page(cluster: Cluster, tmp_path: Path) -> None:
    """All `coterie tasks` commands, in order."""
    page = (ROOT / "docs" / "pages" / "recipes" / "cron.md").read_text(encoding="utf-8")
    lines = re.findall(r"^\$ (coterie tasks .+)$", page, re.MULTILINE)
    assert len(lines) == 5
    async with running(cluster, "cron", tmp_path) as programs:
        for number, line in enumerate(lines):
            code, output = await programs.finish(f"line-{number}", "sh", "-c", line)
            assert code == 0, (line, output)


async def _serve(programs: Programs, name: str) -> Program:
    """Start the service of the unit, with a shorter TTL."""
    unit = (RECIPES / "cron" / "fleet-cron.service").read_text(encoding="utf-8")
    (line,) = re.findall(r"^ExecStart=/opt/coterie/bin/(.+) -- sh$", unit, re.MULTILINE)
    return await programs.start(name, *line.split(), "--ttl", "5s", "--", "sh", SERVER=name)


def _runs(ledger: Path) -> list[Run]:
    """Return all runs in order."""
    text = ledger.read_text() if ledger.exists() else ""
    found = []
    for line in text.splitlines():
        slot, token, server = line.split()
        found.append(Run(int(slot), int(token), server))
    progress.reached(ledger, len(found))
    return found


def _runs_by(
    ledger: Path, *servers: str, after: int = 0
) -> Callable[[], Awaitable[list[Run] | None]]:
    """Return a function that returns the runs of these servers (by default, all) when there are two."""

    async def found() -> list[Run] | None:
        runs = [
            run
            for run in _runs(ledger)
            if run.token > after and (not servers or run.server in servers)
        ]
        return runs if len(runs) >= 2 else None

    return found
