"""A LockProvider for ShedLock."""

from __future__ import annotations

import asyncio
import os
import re
import shutil
import subprocess
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from coterie.client.aio import AsyncClient
from coterie.client.rpc import operations
from jepsen.progress import until
from tests.integration.cluster import NAMES, Cluster
from tests.integration.recipes.programs import RECIPES, running

pytestmark = pytest.mark.asyncio(loop_scope="package")

NAME = "close day+1 ü"
LOCK = f"shedlock/{NAME}"


@pytest.fixture(scope="module")
def java(tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    """Compile the recipe, and return the command that runs its classes."""
    if shutil.which("mvn") is None:
        (pytest.fail if os.environ.get("CI") else pytest.skip)("Maven is missing; install it")
    folder = shutil.copytree(RECIPES / "shedlock", tmp_path_factory.mktemp("java") / "shedlock")
    shutil.copy(Path(__file__).with_name("LockShell.java"), folder)
    path = ("-cp", f"{folder}:{folder}/target/dependency/*")
    subprocess.run(["mvn", "-q", "-B", "dependency:copy-dependencies"], cwd=folder, check=True)
    subprocess.run(
        ["javac", "-Xlint:all,-classfile", "-Werror", *path, *folder.glob("*.java")], check=True
    )
    return ["java", "-Dfile.encoding=UTF-8", *path]


@asynccontextmanager
async def replica(java: list[str], *urls: str) -> AsyncIterator[Callable[[str], Awaitable[str]]]:
    """Yield a function that runs a line in a process with the provider."""
    pipe, environ = asyncio.subprocess.PIPE, os.environ | {"LC_ALL": "C.UTF-8"}
    process = await asyncio.create_subprocess_exec(
        *java, "LockShell", ",".join(urls), NAME, stdin=pipe, stdout=pipe, env=environ
    )

    async def run(line: str) -> str:
        assert process.stdin is not None
        assert process.stdout is not None
        process.stdin.write(f"{line}\n".encode())
        return (await process.stdout.readline()).decode().strip()

    try:
        yield run
    finally:
        process.kill()
        await process.wait()


async def test_the_times_of_a_lock_and_a_failover(cluster: Cluster, java: list[str]) -> None:
    await cluster.repair()
    leader, followers = await cluster.roles()
    urls = [cluster.members[name].url for name in (leader, *followers)]
    async with (
        replica(java, *urls) as first,
        replica(java, *urls) as second,
        AsyncClient(",".join(urls)) as client,
    ):

        async def ttl_s() -> float:
            [holder] = (await client.call(operations.list_sessions())).body["sessions"]
            assert [held["name"] for held in holder["holds"]] == [LOCK]
            return float(holder["expires_in_ms"] / 1000)

        assert await first("lock 600 0") == "done"
        assert 60 < await ttl_s() <= 601
        await cluster.kill(leader)
        assert await second("lock 600 0") == "refused"
        assert await first("extend 6000 0") == "done"
        assert await ttl_s() > 601
        assert await first("unlock 0 0") == "done"

        assert await second("lock 6000 600") == "done"
        assert await second("unlock 0 0") == "done"
        assert await ttl_s() <= 601
        assert await first("lock 600 0") == "refused"
        await client.call(operations.revoke_lock(LOCK, force=True))

        assert await first("lock 600 300") == "done"
        await client.call(operations.revoke_lock(LOCK))
        assert await first("extend 600 0") == "refused"
    await cluster.repair()


async def test_an_error_is_not_a_held_lock(cluster: Cluster, java: list[str]) -> None:
    async with replica(java, cluster.members[NAMES[0]].url) as run:
        assert "ttl: " in await run("lock 99999999 0")


async def test_replicas_run_a_short_job_once(
    cluster: Cluster, java: list[str], tmp_path: Path
) -> None:
    """They continue when the one that has run it last is killed."""
    async with running(cluster, "shedlock", tmp_path) as programs:
        replicas = [await programs.start(name, *java, "Report") for name in ("one", "two")]

        def ticks() -> list[tuple[str, int]]:
            outputs = enumerate(one.output for one in replicas)
            return sorted(
                (tick, at) for at, text in outputs for tick in re.findall("of (.*)", text)
            )

        async def has_three() -> bool:
            return len(ticks()) >= 3

        await until(has_three, "three reports")
        last = ticks()[-1][1]
        await replicas[last].end()
        survivor = replicas[1 - last]
        await survivor.until_printed(
            f"(?s)(report of.*){{{survivor.output.count('report of') + 1}}}"
        )
        assert len({tick for tick, _ in ticks()}) == len(ticks())
