"""A rolling upgrade from the last release and back, and a node with a wrong state."""

from __future__ import annotations

import re
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import get_args, get_type_hints

from coterie.api.batch import Batch
from coterie.api.contract import COMMANDS
from coterie.api.indirect import Undo
from coterie.api.locks import ReleaseLock
from coterie.api.schema.base import Command
from coterie.api.schema.levels import LEVEL
from coterie.client.aio import Client
from coterie.wire import commands
from jepsen.progress import until
from jepsen.versions import DAMAGED, LATER, copy_with
from tests.cli.running import finish
from tests.docs.pages import blocks_of, text_of
from tests.integration.cluster import NAMES, Cluster, Reply, started
from tests.integration.history import Load
from tests.integration.releases import install_release


async def fail_a_job(cluster: Cluster, node: str) -> None:
    """Check that a failure is stored, although its traceback cannot be."""
    async with Client(cluster.members[node].url, timeout_ms=120_000) as client:
        tube = client.tube("failing")
        await tube.put("x")
        [job] = await tube.reserve()
        try:
            int("x")
        except ValueError as error:
            await job.bury(error=error)
        assert (await tube.job(job.id)).failures == 1


def settings_of_the_page() -> dict[str, object]:
    """Return the lines that the manual adds to the settings file of 0.2.0."""
    section = text_of("operations.md").partition("### From 0.2.0")[2]
    block = next(one for one in blocks_of("operations.md", section) if one.language == "toml")
    return tomllib.loads(block.text)


async def change_version(cluster: Cluster, name: str, release: Path | None) -> None:
    """Upgrade a node as the manual describes it, or go back to the release."""
    added = settings_of_the_page()
    cluster.configure(name, **(dict.fromkeys(added) if release else added))
    await cluster.swap(name, release)


async def test_upgrade_the_last_release_under_load_and_go_back(tmp_path: Path) -> None:
    """No lock has two holders, and going back is possible until the upgrade is finished."""
    release = install_release("0.2.0", tmp_path / "release")
    # The settings that the release has shipped in `deploy/`.
    settings = {"snapshot_entries": 100, "bootstrap": True, "replace_lost": True}
    folder = tmp_path / "cluster"
    async with started(folder, source=release, is_founded=False, **settings) as cluster:
        for name, member in cluster.members.items():
            # This is 127.0.0.1, but a node takes it for an address that other machines can reach.
            cluster.configure(name, http=f"127.1:{member.http.port}", advertise_http=member.url)
        await cluster.found()
        code, _, err = await finish("serve", "--config", str(folder / "n3.toml"))
        assert (code, "insecure" in err) == (2, True), err
        session = await cluster.open_session("n1")
        other = await cluster.open_session("n2")
        await cluster.granted("n1", "orders", session)
        async with Load(cluster, clients=9, locks=3) as load:
            for name, source in [("n3", None), ("n2", None), ("n3", release), ("n3", None)]:
                await change_version(cluster, name, source)
                await fail_a_job(cluster, name)
                for asked in NAMES:
                    reply = await cluster.acquire(asked, "orders", other)
                    assert (reply.status, reply.code) == (409, "lock_held"), reply
                await load.grow(12)
            reply = await acquire_with_note(cluster, other)
            assert (reply.status, reply.code) == (409, "upgrade_not_finished"), reply
            reply = await cluster.ask("n2", "POST", "/v1/cluster/upgrade/finish")
            assert (reply.status, reply.code) == (409, "nodes_not_upgraded"), reply
            assert "n1 has version" in reply.body["detail"]
            await change_version(cluster, "n1", None)
            endpoints = ",".join(cluster.endpoints)
            code, out, _ = await finish("upgrade", "finish", "--endpoints", endpoints)
            assert (code, out) == (0, f"the cluster has level {LEVEL}\n")
            await load.grow(12)
        await cluster.agree()
        assert (await acquire_with_note(cluster, other)).status == 200

        # The earlier version stops, and its data stays valid.
        await cluster.kill("n3")
        cluster.sources["n3"] = release
        added = cluster.configure("n3", **dict.fromkeys(settings_of_the_page()))
        await cluster.start("n3")
        assert await cluster.ended("n3") == 65
        # Its own data has the exact level. A peer that refuses it only reports a higher one.
        assert re.search(f"cluster uses level ({LEVEL}|2 or higher) ", cluster.lines["n3"][-1])
        del cluster.sources["n3"]
        cluster.configure("n3", **added)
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


def test_the_later_version_of_the_fault_tests_can_be_built(tmp_path: Path) -> None:
    """Its changes name lines of the source, and only long runs use it."""
    program = f"from coterie.machine.machine import Machine; Machine({LEVEL + 1})"
    subprocess.run([sys.executable, "-c", program], cwd=copy_with(tmp_path, LATER), check=True)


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


def test_the_codec_knows_all_commands_that_contain_others() -> None:
    def contains(kind: object) -> bool:
        return kind in COMMANDS or kind is Command or any(map(contains, get_args(kind)))

    fields = {kind: get_type_hints(kind) for kind in COMMANDS}
    nesting = {
        kind
        for kind in COMMANDS
        if any(contains(fields[kind][one]) for one in kind.__struct_fields__)
    }
    assert nesting == {Batch, Undo}
