"""Tenants that fill their memory do not stop others. `pytest -s` prints what the clients have seen."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import time
from collections import Counter
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from jepsen.progress import until
from tests.integration.cluster import NAMES, Cluster, started

MEMORY_MAX = 256 << 20
FLOOD_S = 10
"""For which a flood continues after its first refusal."""

_TASKS = [{"id": str(number)} for number in range(1_000)]
_JOBS = [{"call": "POST /v1/tubes/flood/jobs", "body": "x" * 60_000}] * 16

FLOODS: dict[str, Callable[[int], tuple[str, object]]] = {
    "sessions": lambda _: ("POST /v1/sessions", {"ttl": "720h", "meta": {"m": "x" * 4_000}}),
    "jobs": lambda _: ("POST /v1/batch", {"commands": _JOBS}),
    "tasks": lambda number: (f"PUT /v1/pools/p{number}/tasks", {"tasks": _TASKS}),
}
"""The requests of each greedy tenant, given a number."""


class Tenant:
    """Sends requests to all nodes in turn, and counts the responses by their code or status."""

    def __init__(self, cluster: Cluster, http: aiohttp.ClientSession, token: str) -> None:
        self._urls = itertools.cycle(cluster.members[name].url for name in NAMES)
        self._http = http
        self._headers = {"Authorization": f"Bearer {token.strip()}"}
        self.seen: Counter[str] = Counter()

    async def call(self, call: str, body: object = None) -> Any:
        method, path = call.split(" ")
        url = next(self._urls) + path
        async with self._http.request(method, url, json=body, headers=self._headers) as response:
            found = await response.json(content_type=None)
            self.seen["ok" if response.ok else found["code"]] += 1
            return found

    async def flood(self, make: Callable[[int], tuple[str, object]], connections: int) -> None:
        numbers, began = itertools.count(), time.monotonic()

        async def repeat() -> float:
            while not self.seen["memory_share_exceeded"] and not self.seen["memory_full"]:
                await self.call(*make(next(numbers)))
            refused = time.monotonic()
            while time.monotonic() < refused + FLOOD_S:
                await self.call(*make(next(numbers)))
            return refused

        refused = min(await asyncio.gather(*(repeat() for _ in range(connections))))
        print(f"first refusal after {refused - began:.1f} s: {dict(self.seen)}")

    async def work(self) -> None:
        while True:
            opened = await self.call("POST /v1/sessions", {"ttl": "60s"})
            session = opened.get("session")
            await self.call("POST /v1/locks/mine/acquire", {"session": session})
            job = await self.call("POST /v1/tubes/mine/jobs", {"body": "x" * 1_000})
            await self.call(f"DELETE /v1/jobs/{job.get('job')}")
            await self.call(f"POST /v1/sessions/{opened.get('id')}/close", {"session": session})


@pytest.mark.floods
async def test_greedy_tenants_leave_memory_for_others(tmp_path: Path) -> None:
    """Three of them, one after the other. In the end, the operator frees the memory of the sessions."""
    async with (
        started(tmp_path, access=True, memory_max=MEMORY_MAX) as cluster,
        aiohttp.ClientSession() as http,
    ):
        await cluster.succeeds("roles", "set", "all", "admin locks", "admin jobs", "admin tasks")
        await cluster.succeeds("roles", "set", "limited", "read jobs", "--memory-limit", "12MiB")
        tenants = {}
        for name in ("other", *FLOODS):
            # Sessions have a fair share. Data needs a limit.
            roles = ["--role", "all", *(["--role", "limited"] if name in {"jobs", "tasks"} else [])]
            token = await cluster.succeeds("tokens", "create", name, *roles, "-o", "name")
            tenants[name] = Tenant(cluster, http, token)
        working = asyncio.create_task(tenants["other"].work())
        for name, make in FLOODS.items():
            await tenants[name].flood(make, 48 if name == "sessions" else 12)
            assert "memory_full" not in tenants[name].seen
            print(
                f"{name}: at most {peak_bytes(cluster) >> 20} MiB; others: {tenants['other'].seen}"
            )
        assert working.cancel()
        assert [*tenants["other"].seen] == ["ok"]
        assert peak_bytes(cluster) < MEMORY_MAX
        await cluster.succeeds("sessions", "revoke-all", "--principal", "sessions", "--force")

        async def has_room() -> bool:
            return "session" in await tenants["sessions"].call(*FLOODS["sessions"](0))

        # Thousands of sessions end in several steps, most of them after the response.
        await until(has_room, "room for a new session")


async def test_a_memory_limit_holds_when_the_leader_is_killed(tmp_path: Path) -> None:
    """The kill comes while a tenant fills its memory. The new leader refuses it, and serves others."""
    async with (
        started(tmp_path, access=True, memory_max=MEMORY_MAX) as cluster,
        aiohttp.ClientSession() as http,
    ):
        await cluster.succeeds("roles", "set", "all", "admin jobs", "--memory-limit", "40MiB")
        create = partial(cluster.succeeds, "tokens", "create", "--role", "all", "-o", "name")
        greedy = Tenant(cluster, http, await create("greedy"))
        other = Tenant(cluster, http, await create("other"))

        async def has_seen(code: str, number: int) -> bool:
            with contextlib.suppress(aiohttp.ClientError):  # The node was killed.
                await greedy.call(*FLOODS["jobs"](0))
            return greedy.seen[code] >= number

        await until(partial(has_seen, "ok", 5), "the first jobs")
        leader = await cluster.leader()
        assert not greedy.seen["memory_share_exceeded"]
        floods = [until(partial(has_seen, "memory_share_exceeded", 8), "refusals") for _ in NAMES]
        await asyncio.gather(*floods, cluster.kill(leader))
        await cluster.start(leader)
        await cluster.until_ready()
        await cluster.agree()
        for _ in NAMES:
            await other.call("POST /v1/tubes/mine/jobs", {"body": "x" * 60_000})
        assert other.seen == {"ok": len(NAMES)}
        assert "memory_full" not in greedy.seen
        assert peak_bytes(cluster) < MEMORY_MAX


def peak_bytes(cluster: Cluster) -> int:
    """Return the largest resident memory that a node has had."""
    statuses = (Path(f"/proc/{cluster.pid_of(name)}/status").read_text() for name in NAMES)
    return max(int(status.partition("VmHWM:")[2].split()[0]) for status in statuses) << 10
