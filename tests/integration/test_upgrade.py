"""A rolling upgrade to a later version and back, and a node with a wrong state."""

from __future__ import annotations

import asyncio
import signal
import subprocess
import sys
from itertools import product
from pathlib import Path
from typing import Any

import pytest

from coterie.api.indirect import Undo
from coterie.api.locks import ReleaseLock
from coterie.api.schema.levels import LEVEL
from coterie.version import __version__
from coterie.wire import commands
from jepsen.progress import until
from jepsen.versions import DAMAGED, LATER, OTHER_STEPS, copy_with
from tests.cli.running import finish
from tests.integration.cluster import NAMES, started
from tests.integration.load import Load


async def test_upgrade_under_load_and_go_back(tmp_path: Path) -> None:
    """No lock has two holders, and going back is possible until the upgrade is finished."""
    later = copy_with(tmp_path / "later", LATER)
    async with started(tmp_path / "cluster", snapshot_entries=100) as cluster:
        session = await cluster.open_session("n1")
        other = await cluster.open_session("n2")
        token = await cluster.granted("n1", "orders", session)
        # Only the later version has a reason.
        release = "/v1/locks/orders/release", {"session": session, "token": token, "reason": "done"}
        async with Load(cluster, clients=9, locks=3) as load:
            for name, source in [("n3", later), ("n2", later), ("n3", None), ("n3", later)]:
                await cluster.swap(name, source)
                for asked in NAMES:
                    reply = await cluster.acquire(asked, "orders", other)
                    assert (reply.status, reply.code) == (409, "lock_held"), reply
                await load.grow(12)
            reply = await cluster.ask("n2", "POST", *release)
            assert (reply.status, reply.code) == (409, "upgrade_not_finished"), reply
            reply = await cluster.ask("n2", "POST", "/v1/cluster/upgrade/finish")
            assert (reply.status, reply.code) == (409, "nodes_not_upgraded"), reply
            assert "n1 has version" in reply.body["detail"]
            await cluster.swap("n1", later)
            endpoints = ",".join(cluster.endpoints)
            code, out, _ = await finish("upgrade", "finish", "--endpoints", endpoints)
            assert (code, out) == (0, f"the cluster has level {LEVEL + 1}\n")
            await load.grow(12)
        await cluster.agree()
        assert (await cluster.ask("n2", "POST", *release)).body["reason"] == "done"

        # The earlier version stops, and its data stays valid.
        await cluster.kill("n3")
        del cluster.sources["n3"]
        await cluster.start("n3")
        assert await cluster.ended("n3") == 65
        assert f"cluster uses level {LEVEL + 1} " in cluster.lines["n3"][-1]
        cluster.sources["n3"] = later
        await cluster.start("n3")
        await cluster.until_ready(*NAMES)
        await cluster.agree()


async def test_a_new_setting_and_a_new_field_of_a_value_in_an_upgrade_and_back(
    tmp_path: Path,
) -> None:
    """Old requests work at each node all the time, and each version reads what the other has stored."""
    later, retry = copy_with(tmp_path / "later", LATER), {"max_failures": 3}
    schedule = {"every": "1h", "job": {"tube": "mail", "retry": retry}}
    old = [
        ("PUT", "/v1/semaphores/gpus", {"limit": 4}),
        ("PUT", "/v1/tubes/mail", {"retry": retry}),
        ("POST", "/v1/tubes/mail/jobs", {"body": "hello", "retry": retry}),
        ("PUT", "/v1/schedules/a", schedule),
    ]
    new = [
        ("PUT", "/v1/semaphores/gpus", {"limit": 4, "link": "runbook"}),
        ("PUT", "/v1/tubes/mail", {"retry": {"jitter": True}}),
    ]
    async with started(tmp_path / "cluster", snapshot_entries=100) as cluster:

        async def send_old_requests() -> None:
            for name, (number, request) in product(NAMES, enumerate(old)):
                # The key is repeated across versions, so both must give the request one fingerprint.
                for key in None, f"key-{number}":
                    reply = await cluster.ask(name, *request, key=key)
                    assert reply.status < 300, reply

        async def install(source: Path | None) -> None:
            for name in NAMES:
                await cluster.swap(name, source)
                await send_old_requests()
            index = (await cluster.agree()).applied

            async def all_have_a_snapshot() -> bool:
                await send_old_requests()
                return min(map(cluster.snapshot_index, NAMES)) > index

            await until(all_have_a_snapshot, "snapshots of this version")

        for source in later, None, later:
            await install(source)
        for request in new:
            assert (await cluster.ask("n1", *request)).code == "upgrade_not_finished"
        await cluster.succeeds("upgrade", "finish")
        await cluster.agree()
        for request in new:
            assert (await cluster.ask("n1", *request)).status == 200
        await install(later)
        await cluster.swap("n2", later)
        assert (await cluster.get("n2", "/v1/semaphores/gpus")).body["link"] == "runbook"
        assert (await cluster.get("n2", "/v1/tubes/mail")).body["retry"]["jitter"] is True


@pytest.mark.parametrize("end", [signal.SIGTERM, signal.SIGKILL], ids=["stop", "kill"])
async def test_a_version_with_another_rule_does_not_start(tmp_path: Path, end: int) -> None:
    """Finished jobs would be back, and the lock would be free. All nodes would agree on that."""
    changed = copy_with(tmp_path / "changed", OTHER_STEPS)
    async with started(tmp_path / "cluster") as cluster:

        async def post(path: str, body: object) -> Any:
            reply = await cluster.ask("n1", "POST", path, body)
            assert reply.status < 300, reply
            return reply.body

        for _ in range(20):
            await asyncio.gather(*(post("/v1/tubes/t/jobs", {"body": ""}) for _ in range(50)))
        while (await post("/v1/reserve", {"tubes": ["t"], "limit": 1_000}))["jobs"]:
            pass
        session = await cluster.open_session("n1")
        token = await cluster.granted("n1", "orders", session)
        await cluster.agree()
        for name in NAMES:
            cluster.signal(name, end)
        await asyncio.gather(*map(cluster.ended, NAMES))

        cluster.sources |= dict.fromkeys(NAMES, changed)
        await cluster.start()

        async def most_have_stopped() -> bool:
            return len(cluster.running) < 2

        # The last one may have no leader, without which it does not replay.
        await until(most_have_stopped, "the end of the nodes")
        for name in {*NAMES} - {*cluster.running}:
            assert await cluster.ended(name) == 65
            assert f"than in version {__version__}, which wrote it" in cluster.lines[name][-1]
        await cluster.kill()
        cluster.sources.clear()
        await cluster.start()
        await cluster.until_ready(*NAMES)
        assert await cluster.holders("n2", "orders") == [(session, token)]


async def test_a_node_with_a_wrong_state_stops_serving(tmp_path: Path) -> None:
    """The others continue, and `coterie status` names it."""
    async with started(tmp_path / "cluster") as cluster:
        leader, (damaged, healthy) = await cluster.roles()
        await cluster.swap(damaged, copy_with(tmp_path / "damaged", DAMAGED))
        session = await cluster.open_session(healthy)

        async def is_noticed() -> bool:
            for _ in range(20):
                token = await cluster.granted(healthy, "orders", session)
                await cluster.released(healthy, "orders", session, token)
            state = await cluster.see(damaged)
            return state.ready is False

        await until(is_noticed, f"{damaged} not ready")
        reply = await cluster.acquire(damaged, "orders", session)
        assert (reply.status, reply.code) == (503, "not_ready"), reply
        for query in ("", "?consistency=stale"):
            reply = await cluster.get(damaged, f"/v1/locks/orders{query}")
            assert reply.status == 503, reply
        await cluster.granted(leader, "orders", session)

        async def is_named() -> bool:
            """The other nodes learn of it with its next report."""
            code, out, _ = await finish("status", "--endpoints", cluster.members[healthy].url)
            return code == 1 and f"{damaged} has a wrong state" in out

        await until(is_named, f"{damaged} named by `coterie status`")
        assert (await cluster.figures(healthy))["coterie_diverged_nodes"] == 1

        # With a correct version, the log gives the right state.
        await cluster.swap(damaged, None)
        await cluster.agree()


def test_a_later_version_writes_and_reads_nested_commands_as_this_one(tmp_path: Path) -> None:
    """Otherwise only some nodes apply an entry, and their states differ."""
    program = f"""if True:
        from coterie.api.indirect import Undo
        from coterie.api.locks import ReleaseLock
        from coterie.wire import commands
        undo = Undo(1, ReleaseLock("1-a", "l", 1))
        print(commands.at({LEVEL}).encode(undo).hex())
        assert commands.at({LEVEL}).decode_each([commands.at({LEVEL + 1}).encode(undo)]) == [None]
    """
    later = copy_with(tmp_path, LATER)
    ended = subprocess.run(
        [sys.executable, "-c", program], cwd=later, capture_output=True, text=True, check=False
    )
    assert commands.decode(bytes.fromhex(ended.stdout)) == Undo(1, ReleaseLock("1-a", "l", 1))
    assert ended.returncode == 0, ended.stderr
