"""Members change while the cluster runs, and nodes without their data do no harm."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

from coterie import AsyncClient
from tests.integration.cluster import NAMES, Cluster, started
from tests.integration.load import Load


async def voters(cluster: Cluster) -> dict[str, str]:
    """Return all members, and whether they are voters."""
    _, out, _ = await cluster.run("members", "-o", "json")
    return {node["id"]: node["member"] for node in json.loads(out)["nodes"]}


async def test_three_become_five_and_three_again_under_load(tmp_path: Path) -> None:
    """No acknowledged grant is lost, and the removed nodes report their removal."""
    async with started(tmp_path / "cluster", snapshot_entries=100) as cluster:
        async with Load(cluster, clients=6, locks=3, asked=("n3",)) as load:
            await load.grow(200)
            for name in ("n4", "n5"):
                member = await cluster.start_new(name)
                code, out, err = await cluster.run("members", "add", name, str(member.listen))
                assert (code, out) == (0, f"{name} is a voter\n"), err
                await load.grow(12)
            assert await voters(cluster) == dict.fromkeys((*NAMES, "n4", "n5"), "voter")
            await cluster.ask("n1", "POST", "/v1/cluster/transfer", {"to": "n1"})
            for name in ("n1", "n2"):
                # The leader hands over before it is removed.
                assert (await cluster.run("members", "remove", name))[0] == 0
                await cluster.until_reported(name, "removed from the cluster")
                await cluster.retire(name)
                await load.grow(12)
        assert await voters(cluster) == dict.fromkeys(("n3", "n4", "n5"), "voter")
        await cluster.kill("n3")
        await cluster.until_ready("n4", "n5")


async def test_a_node_that_has_lost_its_data_is_replaced(tmp_path: Path) -> None:
    """It is refused until `coterie members replace`; with `replace_lost`, it comes back by itself."""
    async with started(tmp_path / "cluster") as cluster:
        session = await cluster.open_session("n1")
        token = await cluster.granted("n1", "orders", session)
        leader, (lost, other) = await cluster.roles()
        await cluster.start_empty(lost)
        await cluster.until_reported(lost, "has lost its data")
        code, out, _ = await cluster.run("status", at=[leader])
        assert (code, f"run coterie members replace {lost}" in out) == (1, True)
        code, out, err = await cluster.run("members", "replace", lost)
        assert (code, out) == (0, f"{lost} is a voter\n"), err
        # A client that got no response repeats its request.
        reply = await cluster.ask(leader, "POST", f"/v1/cluster/members/{lost}/replace", {})
        assert (reply.status, (await voters(cluster))[lost]) == (204, "voter")
        await cluster.until_ready(*NAMES)
        assert await cluster.holders(lost, "orders") == [(session, token)]
        code, _, err = await cluster.run("members", "replace", lost)
        assert (code, "has its data" in err) == (1, True)

        for name in (leader, other, lost):
            cluster.configure(name, replace_lost=True)
            await cluster.swap(name, None)
        leader, (lost, other) = await cluster.roles()
        await cluster.start_empty(lost)
        await cluster.until_ready(*NAMES)
        assert await cluster.holders(lost, "orders") == [(session, token)]
        await cluster.kill(other)
        await cluster.until_ready(leader, lost)


async def test_wiped_nodes_found_no_cluster(tmp_path: Path) -> None:
    """Two of three disks are lost: tokens would start again at 1."""
    async with started(tmp_path / "cluster") as cluster:
        await cluster.granted("n1", "orders", await cluster.open_session("n1"))
        await cluster.kill(*NAMES)
        for name in ("n2", "n3"):
            cluster.wipe(name)
        await cluster.start("n2", "n3")
        await cluster.until_reported("n2", "run coterie init")
        await cluster.start("n1")
        for name in ("n2", "n3"):
            await cluster.until_reported(name, "has lost its data")
        code, _, err = await cluster.run("init", at=["n2"])
        assert (code, "run coterie recover" in err) == (1, True), err
        await cluster.until_reported("n1", "no leader")


async def test_an_old_copy_of_a_data_folder_is_refused(tmp_path: Path) -> None:
    """Also after its peers were restarted; an empty folder can replace it."""
    async with started(tmp_path / "cluster") as cluster:
        session = await cluster.open_session("n1")
        _, (name, _) = await cluster.roles()
        data, copy = cluster.folder / name, tmp_path / "copy"
        await cluster.kill(name)
        shutil.copytree(data, copy)
        await cluster.start(name)
        await cluster.until_ready(*NAMES)
        token = await cluster.granted(name, "orders", session)
        await cluster.kill(*NAMES)
        cluster.wipe(name)
        shutil.copytree(copy, data)
        await cluster.start()
        assert await cluster.ended(name) == 65
        await cluster.start_empty(name)
        code, _, err = await cluster.run("members", "replace", name)
        assert code == 0, err
        assert await cluster.holders(name, "orders") == [(session, token)]


async def test_a_learner_serves_clients(tmp_path: Path) -> None:
    """It is still a learner after it has lost its disk."""
    async with started(tmp_path / "cluster") as cluster:
        learner = await cluster.start_new("n4")
        await cluster.succeeds("members", "add", "n4", str(learner.listen), "--learner")
        await cluster.until_ready(*NAMES, "n4")
        async with AsyncClient(learner.url) as client, client.lock("orders", ttl="1m") as lock:
            assert await cluster.holders("n4", "orders") == [(lock.session_id, lock.token)]

        await cluster.start_empty("n4")
        await cluster.until_reported("n4", "has lost its data")
        assert await cluster.succeeds("members", "replace", "n4") == "n4 is a learner\n"


async def test_a_preferred_node_takes_over(tmp_path: Path) -> None:
    """Its different `round_trip_ms` is only a warning, so that nodes can be restarted one at a time."""
    async with started(tmp_path / "cluster") as cluster:
        leader, (name, _) = await cluster.roles()
        cluster.configure(name, leader_priority=3, round_trip_ms=80)
        await cluster.swap(name, None)
        assert await cluster.leader(other_than=leader) == name
        assert f"leader priority: {name} has 3" in await cluster.succeeds("status", "--wait", "1m")
        _, out, _ = await cluster.run("doctor")
        assert "round_trip_ms differs among the voters" in out
