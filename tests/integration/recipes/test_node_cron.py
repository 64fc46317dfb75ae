"""The recipe for node-cron, with replicas in separate processes."""

from __future__ import annotations

import re
import shutil
import signal
from pathlib import Path

import pytest

from jepsen.progress import until
from jepsen.tools import node_programs
from tests.integration.cluster import Cluster
from tests.integration.recipes.programs import RECIPES, Program, running

pytestmark = pytest.mark.asyncio(loop_scope="package")

SHIFTED_CLOCK = """
const Real = Date, now = () => Real.now() + Number(process.env.SHIFT_MS);
globalThis.Date = class extends Real {
    constructor(...values) { super(...(values.length ? values : [now()])) }
    static now = now;
};
"""
LATE_TICK = """
import { Client } from "@coterie/client";
import { coterieCoordinator } from "./coordinator.mjs";
const client = new Client(), key = `late:${new Date(Date.now() - 20_000).toISOString()}`;
await coterieCoordinator(client, "cron/").shouldRun(key, 30_000).finally(() => client.close());
"""


@pytest.fixture
def project(tmp_path: Path) -> Path:
    """Return a copy of the recipe with its packages."""
    folder = shutil.copytree(RECIPES / "node_cron", tmp_path / "project")
    shutil.copytree(node_programs.packages(RECIPES / "node_cron"), folder / "node_modules")
    client = folder / "node_modules/@coterie/client"
    client.parent.mkdir()
    client.symlink_to(node_programs.client())
    return folder


def ticks(replica: Program, what: str) -> list[str]:
    return re.findall(rf"{what} (\S+Z)(?:: not-elected)?\n", replica.output)


async def test_each_tick_runs_once(cluster: Cluster, project: Path, tmp_path: Path) -> None:
    """The job is so short that it has ended when the tick of the next replica comes."""
    (project / "clock.cjs").write_text(SHIFTED_CLOCK)
    async with running(cluster, "node_cron", tmp_path) as programs:
        command = ("node", "--require", project / "clock.cjs", project / "app.mjs")
        early, middle, late = replicas = [
            await programs.start(shift, *command, SHIFT_MS=shift, SCHEDULE="* * * * * *")
            for shift in ("400", "0", "-1300")
        ]

        async def is_skipped(runner: Program, *others: Program) -> bool:
            skipped = (ticks(other, "skipped") for other in others)
            return len(set(ticks(runner, "report for")).intersection(*skipped)) >= 2

        await until(lambda: is_skipped(early, middle, late), "ticks of the first replica")
        early.signal(signal.SIGKILL)
        await until(lambda: is_skipped(middle, late), "ticks of the second replica")
        for replica in (middle, late):
            replica.signal(signal.SIGTERM)
            assert await replica.ended() == 0
        runs = [tick for replica in replicas for tick in ticks(replica, "report for")]
        assert len(runs) == len(set(runs))


async def test_a_late_tick_is_not_run(cluster: Cluster, project: Path, tmp_path: Path) -> None:
    (project / "late.mjs").write_text(LATE_TICK)
    async with running(cluster, "node_cron", tmp_path) as programs:
        code, output = await programs.finish("late", "node", project / "late.mjs")
        assert code == 1
        assert "ms late; increase distributedLease" in output
