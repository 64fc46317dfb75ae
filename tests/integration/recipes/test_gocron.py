"""gocron in three replicas whose clocks differ by more than a tick: no tick runs twice."""

from __future__ import annotations

import json
import re
import signal
from pathlib import Path

import pytest

from jepsen.progress import progress, until
from jepsen.tools import go_programs
from tests.integration.cluster import Cluster
from tests.integration.recipes.programs import RECIPES, Program, running

pytestmark = pytest.mark.asyncio(loop_scope="package")


@pytest.fixture(scope="module")
def replica(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Build the recipe with a clock that can be set ahead."""
    folder, recipe = tmp_path_factory.mktemp("gocron"), RECIPES / "gocron"
    added = {str(recipe / "skewed_clock.go"): str(Path(__file__).with_name("skewed_clock.go"))}
    (overlay := folder / "overlay.json").write_text(json.dumps({"Replace": added}))
    go, environment = go_programs.find_go(folder)
    options = ["-trimpath", f"-overlay={overlay}", "-o", str(folder / "replica")]
    go_programs.run([go, "build", "-C", str(recipe), *options], environment)
    return folder / "replica"


def ticks_of(*replicas: Program) -> list[str]:
    """Return the ticks of each replica. On a busy machine, a late run can report the next second."""
    return [tick for each in replicas for tick in {*re.findall(r"report at (\S+)\n", each.output)}]


async def until_ticks(count: int, *replicas: Program) -> None:
    """Wait until these replicas have run a number of further ticks."""
    count += len(ticks_of(*replicas))

    async def have_run() -> bool:
        progress.reached(replicas, len(ticks_of(*replicas)))
        return len(ticks_of(*replicas)) >= count

    await until(have_run, f"{count} ticks")


@pytest.mark.alone  # A tick is known by the second in which it runs.
@pytest.mark.parametrize("options", [(), ("-elect",)], ids=["locker", "elector"])
async def test_no_tick_runs_twice(
    options: tuple[str, ...], replica: Path, cluster: Cluster, tmp_path: Path
) -> None:
    """The first successor has a slower clock and takes over at once, so it could repeat ticks."""
    async with running(cluster, "gocron", tmp_path) as programs:
        fast = await programs.start("fast", replica, *options, CLOCK_AHEAD="1600ms")
        await until_ticks(1, fast)
        slow = await programs.start("slow", replica, *options, CLOCK_AHEAD="0s")
        await until_ticks(3, fast, slow)
        fast.signal(signal.SIGTERM)
        assert await fast.ended() == 0
        await until_ticks(1, slow)

        slower = await programs.start("slower", replica, *options, CLOCK_AHEAD="-300ms")
        await until_ticks(2, slow, slower)
        slow.signal(signal.SIGKILL)
        await until_ticks(2, slower)

        ticks = ticks_of(fast, slow, slower)
        assert sorted(ticks) == sorted(set(ticks))
