"""A rolling upgrade from the last release and back, and a node with a wrong state."""

from __future__ import annotations

from pathlib import Path

from coterie.api.schema.levels import LEVEL
from jepsen.progress import until
from jepsen.versions import DAMAGED, copy_with
from tests.cli.running import finish
from tests.integration.cluster import NAMES, Cluster, Reply, started
from tests.integration.history import Load
from tests.integration.releases import install_last


async def test_upgrade_the_last_release_under_load_and_go_back(tmp_path: Path) -> None:
    """No lock has two holders, and going back is possible until the upgrade is finished."""
    release = install_last(tmp_path / "release")
    # This version also starts with the settings of the release.
    settings = {"snapshot_entries": 100, "bootstrap": True}
    async with started(tmp_path / "cluster", source=release, **settings) as cluster:
        session = await cluster.open_session("n1")
        other = await cluster.open_session("n2")
        await cluster.granted("n1", "orders", session)
        async with Load(cluster, clients=9, locks=3) as load:
            for name, source in [("n3", None), ("n2", None), ("n3", release), ("n3", None)]:
                await cluster.swap(name, source)
                for asked in NAMES:
                    reply = await cluster.acquire(asked, "orders", other)
                    assert (reply.status, reply.code) == (409, "lock_held"), reply
                await load.grow(12)
            reply = await acquire_with_note(cluster, other)
            assert (reply.status, reply.code) == (409, "upgrade_not_finished"), reply
            reply = await cluster.ask("n2", "POST", "/v1/cluster/upgrade/finish")
            assert (reply.status, reply.code) == (409, "nodes_not_upgraded"), reply
            assert "n1 has version" in reply.body["detail"]
            await cluster.swap("n1", None)
            endpoints = ",".join(cluster.endpoints)
            code, out, _ = await finish("upgrade", "finish", "--endpoints", endpoints)
            assert (code, out) == (0, f"the cluster has level {LEVEL}\n")
            await load.grow(12)
        await cluster.agree()
        assert (await acquire_with_note(cluster, other)).status == 200

        # The earlier version stops, and its data stays valid.
        await cluster.kill("n3")
        cluster.sources["n3"] = release
        await cluster.start("n3")
        assert await cluster.ended("n3") == 65
        assert f"this cluster uses level {LEVEL}" in cluster.lines["n3"][-1]
        del cluster.sources["n3"]
        await cluster.start("n3")
        await cluster.until_ready(*NAMES)
        await cluster.agree()


async def acquire_with_note(cluster: Cluster, session: str) -> Reply:
    """Use a field that the release does not have."""
    body = {"session": session, "note": "maintenance"}
    return await cluster.ask("n2", "POST", "/v1/locks/invoices/acquire", body)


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
        code, out, _ = await finish("status", "--endpoints", cluster.members[healthy].url)
        assert (code, f"{damaged} has a wrong state" in out) == (1, True)
        assert (await cluster.figures(healthy))["coterie_diverged_nodes"] == 1

        # With a correct version, the log gives the right state.
        await cluster.swap(damaged, None)
        await cluster.agree()
