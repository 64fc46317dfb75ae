"""Members change while the cluster runs, and nodes without their data do no harm."""

from __future__ import annotations

import asyncio
import contextlib
import json
import shutil
from contextlib import AbstractAsyncContextManager
from pathlib import Path

import aiohttp

from coterie.cli.local import HOST
from jepsen.ports import claimed_ports
from jepsen.progress import until
from tests.cli.running import clean_environ, coterie, finish
from tests.integration.cluster import NAMES, Cluster, started
from tests.integration.history import Load


async def members(cluster: Cluster, *arguments: str) -> tuple[int, str, str]:
    """Run `coterie members`."""
    endpoints = ",".join(cluster.members[name].url for name in cluster.running)
    return await finish("members", *arguments, "--endpoints", endpoints)


async def voters(cluster: Cluster) -> dict[str, str]:
    """Return all members, and whether they are voters."""
    _, out, _ = await members(cluster, "-o", "json")
    return {node["id"]: node["member"] for node in json.loads(out)["nodes"]}


async def until_reported(cluster: Cluster, name: str, words: str) -> None:
    """Wait until `/readyz` of a node explains its state with these words."""

    async def is_reported() -> bool:
        try:
            reply = await cluster.get(name, "/readyz")
        except aiohttp.ClientError:
            return False  # It is starting.
        return reply.status == 503 and words in reply.body["detail"]

    await until(is_reported, f"{words} at {name}")


async def test_three_become_five_and_three_again_under_load(tmp_path: Path) -> None:
    """No acknowledged grant is lost, and the removed nodes report their removal."""
    async with started(tmp_path / "cluster", snapshot_entries=100) as cluster:
        async with Load(cluster, clients=6, locks=3, asked=("n3",)) as load:
            await load.grow(200)
            for name in ("n4", "n5"):
                member = await cluster.start_new(name)
                code, out, err = await members(cluster, "add", name, str(member.listen))
                assert (code, out) == (0, f"{name} is a voter\n"), err
                await load.grow(12)
            assert await voters(cluster) == dict.fromkeys((*NAMES, "n4", "n5"), "voter")
            await cluster.ask("n1", "POST", "/v1/cluster/transfer", {"to": "n1"})
            for name in ("n1", "n2"):
                # The leader hands over before it is removed.
                assert (await members(cluster, "remove", name))[0] == 0
                await until_reported(cluster, name, "removed from the cluster")
                await cluster.retire(name)
                await load.grow(12)
        assert await voters(cluster) == dict.fromkeys(("n3", "n4", "n5"), "voter")
        await cluster.kill9("n3")
        await cluster.until_ready("n4", "n5")


async def test_one_node_becomes_three(tmp_path: Path) -> None:
    """`coterie members` explains how to start the others; then the first one can be replaced."""
    with contextlib.ExitStack() as claims:
        ports = claimed_ports(6, claims)
        peers = {f"n{number}": f"{HOST}:{ports.pop()}" for number in (1, 2, 3)}
        https = {name: f"{HOST}:{ports.pop()}" for name in peers}
        environ = clean_environ(COTERIE_ENDPOINTS=",".join(https.values()))

        def serve(name: str, *more: str) -> AbstractAsyncContextManager[asyncio.subprocess.Process]:
            at = ("--http", https[name], "--listen", peers[name], "--data", str(tmp_path / name))
            return coterie("serve", "--node", name, *at, *more, environ=environ, stdout=None)

        first = ("--peers", f"n1={peers['n1']}")
        async with serve("n1"), serve("n2", *first), serve("n3", *first):
            for name in ("n2", "n3"):
                given = ("members", "add", name, peers[name], "--timeout", "1m")
                code, out, err = await finish(*given, environ=environ)
                assert (code, out) == (0, f"{name} is a voter\n"), err
            assert (await finish("members", "remove", "n1", environ=environ))[0] == 0
            _, out, _ = await finish("members", "-o", "name", "--endpoints", https["n2"])
            assert out.split() == ["n2", "n3"]


async def test_a_node_that_has_lost_its_data_is_replaced(tmp_path: Path) -> None:
    """It is refused until `coterie members replace`; with `replace_lost`, it comes back by itself."""
    async with started(tmp_path / "cluster") as cluster:
        session = await cluster.open_session("n1")
        token = await cluster.granted("n1", "orders", session)
        leader, (lost, other) = await cluster.roles()
        await cluster.kill9(lost)
        cluster.wipe(lost)
        await cluster.start(lost)
        await until_reported(cluster, lost, "has lost its data")
        code, out, _ = await finish("status", "--endpoints", cluster.members[leader].url)
        assert (code, f"run coterie members replace {lost}" in out) == (1, True)
        code, out, err = await members(cluster, "replace", lost)
        assert (code, out) == (0, f"{lost} is a voter\n"), err
        # A client that got no response repeats its request.
        reply = await cluster.ask(leader, "POST", f"/v1/cluster/members/{lost}/replace", {})
        assert (reply.status, (await voters(cluster))[lost]) == (204, "voter")
        await cluster.until_ready(*NAMES)
        assert await cluster.holders(lost, "orders") == [(session, token)]
        code, _, err = await members(cluster, "replace", lost)
        assert (code, "has its data" in err) == (1, True)

        for name in (leader, other, lost):
            cluster.configure(name, replace_lost=True)
            await cluster.swap(name, None)
        leader, (lost, other) = await cluster.roles()
        await cluster.kill9(lost)
        cluster.wipe(lost)
        await cluster.start(lost)
        await cluster.until_ready(*NAMES)
        assert await cluster.holders(lost, "orders") == [(session, token)]
        await cluster.kill9(other)
        await cluster.until_ready(leader, lost)


async def test_wiped_nodes_found_no_cluster(tmp_path: Path) -> None:
    """Two of three disks are lost: tokens would start again at 1."""
    async with started(tmp_path / "cluster") as cluster:
        await cluster.granted("n1", "orders", await cluster.open_session("n1"))
        await cluster.kill9(*NAMES)
        for name in ("n2", "n3"):
            cluster.wipe(name)
        await cluster.start("n2", "n3")
        await until_reported(cluster, "n2", "waiting for all peers")
        await cluster.start("n1")
        for name in ("n2", "n3"):
            await until_reported(cluster, name, "run coterie recover")
        await until_reported(cluster, "n1", "no leader")


async def test_an_old_copy_of_a_data_folder_is_refused(tmp_path: Path) -> None:
    """Also after its peers were restarted; an empty folder can replace it."""
    async with started(tmp_path / "cluster") as cluster:
        session = await cluster.open_session("n1")
        _, (name, _) = await cluster.roles()
        data, copy = cluster.folder / name, tmp_path / "copy"
        await cluster.kill9(name)
        shutil.copytree(data, copy)
        await cluster.start(name)
        await cluster.until_ready(*NAMES)
        token = await cluster.granted(name, "orders", session)
        await cluster.kill9(*NAMES)
        cluster.wipe(name)
        shutil.copytree(copy, data)
        await cluster.start()
        await until_reported(cluster, name, "a later start of this node")
        await cluster.kill9(name)
        cluster.wipe(name)
        await cluster.start(name)
        code, _, err = await members(cluster, "replace", name)
        assert code == 0, err
        assert await cluster.holders(name, "orders") == [(session, token)]
