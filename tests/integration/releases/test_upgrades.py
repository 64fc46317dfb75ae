"""Upgrade three nodes of a release one by one, while its SDKs and workers keep running. This needs Git's history."""

from __future__ import annotations

import asyncio
import signal
import sys
from collections import Counter
from pathlib import Path

import pytest

from conformance.driver import Driver
from coterie.api.schema.levels import LEVEL
from coterie.version import __version__
from jepsen.progress import until
from jepsen.tools import go_programs, node_programs
from tests.cli.running import ROOT
from tests.integration.cluster import NAMES, Cluster, Reply, started
from tests.integration.releases.programs import (
    APP_WORKER,
    DJANGO_WORKER,
    Programs,
    lines_of_app,
    lines_of_django,
)
from tests.integration.releases.stored import EARLIER, check_out

PAUSE_S = 0.05
"""Between the rounds of a client. Otherwise, the clients would use all processors, and delay the restarts."""


def drivers_of(checkout: Path) -> dict[str, list[str]]:
    """Build the three SDKs of a checkout, and return the commands of their drivers."""
    source = checkout / "clients/go"
    go = go_programs.build_package(source, "./internal/driver", f"go-driver-of-{checkout.name}")
    python = checkout / "clients/conformance/python_driver.py"
    return {
        "python": ["env", f"PYTHONPATH={checkout / 'cluster'}", sys.executable, str(python)],
        "go": [str(go)],
        "typescript": ["node", str(node_programs.client(checkout) / "dist/test/driver.js")],
    }


class Users:
    """Programs that repeat their work until `is_over`. Each round has a new label, and checks its own results."""

    def __init__(self, cluster: Cluster) -> None:
        self.is_over = False
        self._cluster = cluster
        self._rounds: Counter[str] = Counter()
        self._holder: str | None = None
        self._token = 0

    async def each_continues(self) -> None:
        """Wait until each program has done three more rounds."""
        before = self._rounds.copy()

        async def have_continued() -> bool:
            return all(self._rounds[name] >= count + 3 for name, count in before.items())

        await until(have_continued, f"more rounds than {before}")

    def add(self, group: asyncio.TaskGroup, name: str, program, *arguments: object) -> None:
        self._rounds[name] = 0
        group.create_task(program(name, *arguments), name=name)

    async def _labels(self, name: str):
        while not self.is_over:
            yield f"{name}-{self._rounds[name]}"
            self._rounds[name] += 1
            await asyncio.sleep(PAUSE_S)

    async def sdk(self, name: str, command: list[str]) -> None:
        """Hold an own lock all the time, share another lock with all SDKs, and put and run jobs."""
        driver = await Driver.start(command, lambda line: print(name, line))

        async def do(verb: str, **members: object) -> dict:
            reply = await driver.reply(id := driver.send({"do": verb, **members}))
            assert reply["code"] == "ok", (name, verb, reply)
            return reply | {"id": id}

        try:
            await do("connect", endpoints=self._cluster.endpoints, timeout_ms=120_000)
            session = (await do("session", ttl_ms=60_000))["id"]
            own = await do("lock", session=session, name=name, wait_ms=0)
            worker = await do("work", tube=name, concurrency=2)
            async for label in self._labels(name):
                grant = await do("lock", session=session, name="shared", wait_ms=600_000)
                assert (self._holder, grant["token"] > self._token) == (None, True), name
                self._holder, self._token = name, grant["token"]
                await do("put", tube=name, body=label)
                self._holder = None
                await do("release", of=grant["id"])
                job = await driver.take({"event": "started"})
                assert job["body"] == label, "a job has run twice"
                await do("finish", token=job["token"])
            await do("stop", of=worker["id"], grace_ms=60_000)
            await do("release", of=own["id"])
            assert driver.find({"event": {"one_of": ["lost", "started", "failed"]}}) is None, name
            assert await driver.exit() == 0
        finally:
            driver.signal(signal.SIGKILL)
            await driver.exit()

    async def shop(self, name: str, programs: Programs, worker_words, lines_of) -> None:
        """Run a producer and a worker of `shop/`. The worker must print the lines of each label once."""
        async with (
            programs.start("shop.produce", name, stderr=None) as producer,
            programs.start(*worker_words, "--quiet", stderr=None) as worker,
        ):
            printed = (line.decode().strip() async for line in worker.stdout)
            printed = (line async for line in printed if not line.startswith(("Running", "Stop")))
            async for label in self._labels(name):
                producer.stdin.write(f"{label}\n".encode())
                assert await producer.stdout.readline(), f"the put of {label} has failed"
                expected = lines_of(label)
                assert sorted([await anext(printed) for _ in expected]) == sorted(expected)
            worker.terminate()
            assert ([line async for line in printed], await worker.wait()) == ([], 0)


async def empty_a_backlog(cluster: Cluster, command: list[str]) -> None:
    """Let a new worker run short jobs. It asks for some ahead, which the cluster may refuse."""
    driver = await Driver.start(command, print)
    try:
        for members in (
            {"do": "connect", "endpoints": cluster.endpoints, "timeout_ms": 120_000},
            {"do": "put_many", "tube": "backlog", "count": 100, "sizes": [1]},
            {"do": "put", "tube": "backlog", "body": "last"},
            {"do": "work", "tube": "backlog", "concurrency": 1, "only": "last"},
        ):
            assert (await driver.reply(driver.send(members)))["code"] == "ok"
        last = await driver.take({"event": "started"})
        await driver.reply(driver.send({"do": "finish", "token": last["token"]}))
        assert (await cluster.get("n1", f"/v1/jobs/{last['job']}?wait=1m")).status == 404
        assert await driver.exit() == 0
    finally:
        driver.signal(signal.SIGKILL)
        await driver.exit()


DOUBLING_WORKER = """
import coterie, sys
with coterie.Client(sys.argv[1]) as client:
    client.worker("doubles", handle=lambda job: 2 * job.body).run()
"""


async def add_parts(cluster: Cluster, held: dict, tube: str, step: int) -> Reply:
    body = {"token": held["token"], "tube": tube, "step": step, "jobs": [{"body": 21}]}
    return await cluster.ask("n1", "POST", f"/v1/jobs/{held['job']}/parts", body)


async def run_flow(cluster: Cluster, held: dict, drivers: dict[str, list[str]], old: Path) -> None:
    """Let each SDK of the release run one step of a flow. The last part returns a result."""
    names = [name for name in drivers if name.startswith("old-")]
    for step, tube in enumerate([*(f"parts-{name}" for name in names), "doubles"]):
        assert (await add_parts(cluster, held, tube, step)).status == 200
    await cluster.ask("n1", "POST", f"/v1/jobs/{held['job']}/delete", {"token": held["token"]})
    for name in names:
        driver = await Driver.start(drivers[name], print)
        try:
            await driver.reply(driver.send({"do": "connect", "endpoints": cluster.endpoints}))
            driver.send({"do": "work", "tube": f"parts-{name}", "concurrency": 1})
            part = await driver.take({"event": "started"})
            await driver.reply(driver.send({"do": "finish", "token": part["token"]}))
            assert (await cluster.get("n1", f"/v1/jobs/{part['job']}?wait=1m")).status == 404
        finally:
            driver.signal(signal.SIGKILL)
            await driver.exit()
    words = "env", f"PYTHONPATH={old}", sys.executable, "-c", DOUBLING_WORKER
    worker = await asyncio.create_subprocess_exec(*words, ",".join(cluster.endpoints))
    try:
        flow = (await cluster.get("n1", f"/v1/jobs/{held['job']}?wait=1m")).body
    finally:
        worker.kill()
        await worker.wait()
    assert (flow["state"], flow["result"], flow["parts"]["done"]) == ("done", 42, 4)


@pytest.mark.alone
@pytest.mark.parametrize("release", EARLIER)
async def test_forward_back_forward_and_finish(release: str, tmp_path: Path) -> None:
    """The SDKs of this version run too, because old and new nodes respond side by side."""
    checkout = check_out(release, tmp_path)
    old = checkout / "cluster"
    drivers = {f"old-{name}": one for name, one in drivers_of(checkout).items()}
    drivers |= {f"new-{name}": one for name, one in drivers_of(ROOT).items()}
    async with started(tmp_path / "cluster", source=old, snapshot_entries=100) as cluster:
        users, programs = Users(cluster), Programs(tmp_path, cluster.endpoints, source=old)
        await programs.run("django", "migrate")
        level = (await cluster.see("n1")).level

        async def install(source: Path | None) -> None:
            for name in NAMES:
                await cluster.swap(name, source)
                state = await cluster.see(name)
                [version] = (node.version for node in state.nodes if node.id == name)
                assert (version == __version__, state.level) == (source is None, level)

                # The other version must read this snapshot.
                async def has_snapshot(name=name, index=state.applied) -> bool:
                    return cluster.snapshot_index(name) > index

                await until(has_snapshot, f"a snapshot of {name}")
                await users.each_continues()

        async with asyncio.TaskGroup() as group:
            for name, command in drivers.items():
                users.add(group, name, users.sdk, command)
            users.add(group, "app", users.shop, programs, APP_WORKER, lines_of_app)
            users.add(group, "django", users.shop, programs, DJANGO_WORKER, lines_of_django)
            await users.each_continues()
            for source in None, old, None:
                await install(source)
                for name in "new-python", "new-go", "new-typescript":
                    await empty_a_backlog(cluster, drivers[name])
            assert "coterie upgrade finish" in (await cluster.run("status"))[1]
            await cluster.ask(
                "n1", "POST", "/v1/tubes/flows/jobs", {"body": 0, "ttr": "1h", "keep": "1h"}
            )
            [held] = (await cluster.ask("n1", "POST", "/v1/tubes/flows/reserve", {})).body["jobs"]
            assert (await add_parts(cluster, held, "doubles", 0)).code == "upgrade_not_finished"
            await cluster.succeeds("upgrade", "finish")
            await run_flow(cluster, held, drivers, old)
            await users.each_continues()
            await cluster.kill(leader := await cluster.leader())
            await users.each_continues()
            await cluster.start(leader)
            await cluster.until_ready(*NAMES)
            users.is_over = True

        assert (await cluster.agree()).level == LEVEL
        for tube in (await cluster.get("n1", "/v1/tubes")).body["tubes"]:
            assert not any(tube[state] for state in ("ready", "reserved", "retrying", "failed"))
        assert "upgrade finish" not in (await cluster.run("status"))[1]
        await programs.run("coterie", "status", "--wait", "5m")

        # The release can no longer start, and its attempt does no harm.
        await cluster.kill("n3")
        cluster.sources["n3"] = old
        await cluster.start("n3")
        assert await cluster.ended("n3") == 65
        del cluster.sources["n3"]
        await cluster.repair()
        await cluster.agree()
