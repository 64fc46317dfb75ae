"""A full cluster on a bad day, under a real limit of twice `memory_max`. `pytest -s` prints the memory of each phase."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
from collections import Counter
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from jepsen.memory_limit import control_group, proportional_bytes
from jepsen.progress import progress, until
from tests.integration.cluster import NAMES, Cluster, started

MEMORY_MAX = int(os.environ.get("COTERIE_TEST_MEMORY_MIB", "256")) << 20
FULL = {"memory_full", "memory_share_exceeded"}
PER_BATCH = 100


class Drill:
    """The clients, and their results.

    Attributes:
        jobs: the ids of the jobs that were acknowledged and not finished.
        locks: the results of acquires, by their code.
    """

    def __init__(
        self, cluster: Cluster, http: aiohttp.ClientSession, groups: Mapping[str, Path | None]
    ) -> None:
        self.cluster, self.http, self.groups = cluster, http, groups
        self.node = NAMES[0]
        self.jobs: set[int] = set()
        self.locks: Counter[str] = Counter()
        self._peak = 0
        self._calls = itertools.count(1)

    async def start(self, *names: str) -> None:
        for name in names:
            await self.cluster.start(name)
            if group := self.groups[name]:
                group.write_text(str(self.cluster.pid_of(name)))

    async def sign_in(self) -> None:
        if self.cluster.root_token is not None:
            token = await self.cluster.succeeds(
                "tokens", "create", "shop", "--role", "admin", "-o", "name"
            )
            self.http.headers["Authorization"] = f"Bearer {token.strip()}"

    async def send(self, call: str, body: object = None, key: str | None = None) -> Any:
        method, path = call.split(" ")
        url, headers = (
            self.cluster.members[self.node].url + path,
            {"Idempotency-Key": key} if key else {},
        )
        async with self.http.request(method, url, json=body, headers=headers) as response:
            return await response.json(content_type=None)

    async def call(self, call: str, body: object) -> Any:
        """Send a write, and repeat it during elections."""
        key = f"~drill:{next(self._calls)}"

        async def attempt() -> Any:
            found = await self.send(call, body, key)
            return None if found.get("status") in {503, 504} else found

        progress.mark()
        return await until(attempt, call)

    async def batch(self, commands: list[dict[str, Any]]) -> Any:
        return await self.call("POST /v1/batch", {"commands": commands, "atomic": True})

    async def fill(self, make: Callable[[int], dict[str, Any]]) -> None:
        for first in itertools.count(0, PER_BATCH):
            found = await self.batch([make(first + at) for at in range(PER_BATCH)])
            if "code" in found:
                assert found["code"] in FULL and first, found
                print("drill:", first, "objects;", found["detail"])
                return
            self.jobs.update(one["body"]["job"] for one in found["answers"] if "job" in one["body"])

    async def work(self, verb: str, most: int, **fields: object) -> set[int]:
        """Reserve jobs, and end each reservation with this request. Return their ids."""
        seen: set[int] = set()
        while len(seen) < most and (
            jobs := (await self.call("POST /v1/reserve", {"tubes": ["mail"], "limit": PER_BATCH}))[
                "jobs"
            ]
        ):
            ends = [
                {"call": f"POST /v1/jobs/{one['job']}/{verb}", "token": one["token"], **fields}
                for one in jobs
            ]
            assert "code" not in (found := await self.batch(ends)), found
            seen.update(one["job"] for one in jobs)
        return seen

    async def watch(self) -> None:
        while True:
            pids = map(self.cluster.pid_of, NAMES)
            self._peak = max(self._peak, *map(proportional_bytes, pids))
            await asyncio.sleep(0.2)

    async def acquire_locks(self) -> None:
        for number in itertools.count():
            with contextlib.suppress(aiohttp.ClientError):  # The node was killed.
                found = await self.send(f"POST /v1/locks/{number}/acquire", {"ttl": "10s"})
                self.locks[found.get("code", "granted")] += 1
            await asyncio.sleep(0.1)

    async def end(self, phase: str) -> None:
        async def is_granted() -> bool:
            return self.locks["granted"] > 0

        await until(is_granted, f"a lock in the phase: {phase}")
        print(
            f"drill: {phase}: at most {self._peak / MEMORY_MAX:.0%} of memory_max; locks: {dict(self.locks)}"
        )
        print(
            "drill: resident:", [node.memory for node in (await self.cluster.see(self.node)).nodes]
        )
        assert self._peak < 2 * MEMORY_MAX
        assert set(self.locks) <= {"granted", "no_leader", "not_ready", "timeout"}
        assert set(self.cluster.running) == set(NAMES)
        self._peak, self.locks = 0, Counter()

    async def run(self, folder: Path) -> None:
        cluster = self.cluster
        self.node, (follower, _) = await cluster.roles()
        put = {
            "call": "POST /v1/tubes/mail/jobs",
            "body": "x" * 64,
            "name": "shop.send_mail",
            "keep": "1d",
        }
        await self.fill(lambda number: put | {"key": f"order-{number}"})
        status = (await cluster.run("status"))[1]
        assert "is refused" in status and "largest tubes: mail" in status
        await self.end("fill")

        # The follower misses the second half, so it has to replace a state that is nearly as large.
        failure = {
            "error": {"type": "ConnectionError", "message": "m" * 300},
            "traceback": "t" * 4_000,
        }
        failed = await self.work("fail", len(self.jobs) // 2, **failure)
        await self.end("fail")
        await cluster.kill(follower)
        assert failed | await self.work("fail", len(self.jobs), **failure) == self.jobs
        await self.start(follower)
        await cluster.until_ready()
        assert any("snapshot installed" in line for line in cluster.lines[follower])
        await self.end("catch up")

        await cluster.succeeds("backup", str(folder / "full.backup"), at=[follower])
        assert "snapshot" not in ((await cluster.see(self.node)).why_full or "")
        await self.end("backup")

        await cluster.kill()
        await self.start(*NAMES)
        await cluster.until_ready()
        await self.end("restart")

        while (await self.call("POST /v1/tubes/mail/retry", {}))["left"]:
            pass
        assert await self.work("delete", len(self.jobs)) == self.jobs
        await self.end("drain")

        task = {"id": "t", "data": "x" * 4_000}
        await self.fill(
            lambda n: {
                "call": f"PUT /v1/pools/{n % PER_BATCH}/tasks",
                "tasks": [task | {"id": str(n)}],
            }
        )
        await cluster.succeeds("backup", str(folder / "tasks.backup"))
        await self.end("fill with tasks")
        assert not any(
            "no snapshot was written" in line for lines in cluster.lines.values() for line in lines
        )


@pytest.mark.floods
@pytest.mark.timeout(3_600)  # Its 300,000 jobs take 20 minutes on two cores.
@pytest.mark.parametrize("access", [False, True], ids=["open", "access"])
async def test_a_full_cluster_survives_and_can_be_emptied(tmp_path: Path, access: bool) -> None:
    async with contextlib.AsyncExitStack() as stack:
        groups = {name: stack.enter_context(control_group(name, 2 * MEMORY_MAX)) for name in NAMES}
        print("drill: limited by", "cgroups" if all(groups.values()) else "nothing; only measured")
        cluster = await stack.enter_async_context(
            started(tmp_path, is_founded=False, access=access, memory_max=MEMORY_MAX)
        )
        drill = Drill(cluster, await stack.enter_async_context(aiohttp.ClientSession()), groups)
        await drill.start(*NAMES)
        await cluster.init(within_s=60)
        await cluster.until_ready()
        await drill.sign_in()
        async with asyncio.TaskGroup() as tasks:
            others = [tasks.create_task(drill.watch()), tasks.create_task(drill.acquire_locks())]
            await drill.run(tmp_path)
            for task in others:
                task.cancel()
        await (
            cluster.stop()
        )  # A cgroup can be removed only after the children of the nodes have ended.


@pytest.mark.long
@pytest.mark.parametrize("access", [False, True], ids=["open", "access"])
async def test_jobs_that_pass_through_do_not_fill_the_smallest_nodes(
    tmp_path: Path, access: bool
) -> None:
    """They have 60 MB, and stay for a day after their end."""
    async with (
        started(tmp_path, access=access, memory_max="128MiB") as cluster,
        aiohttp.ClientSession() as http,
    ):
        drill = Drill(cluster, http, {})
        await drill.sign_in()
        for _ in range(100):
            put = {"call": "POST /v1/tubes/mail/jobs", "body": "x" * 60_000, "keep": "1d"}
            assert "code" not in await drill.batch([put] * 10)
            assert len(await drill.work("delete", 10)) == 10
        assert "finished jobs have room for only" in await cluster.until_status(
            0, "healthy, leader"
        )
