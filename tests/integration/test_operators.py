"""There is one cluster, and a running majority has a leader, whatever an operator does."""

from __future__ import annotations

import re
import shutil
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from coterie.client.aio import AsyncClient
from coterie.errors import WrongCluster
from jepsen.progress import until
from tests.integration.cluster import NAMES, Cluster, started

OLD_COPY = 65


@pytest.fixture
async def empty(tmp_path: Path) -> AsyncIterator[Cluster]:
    """Return three nodes that have their settings, and do not run yet."""
    async with started(tmp_path / "cluster", is_founded=False) as cluster:
        yield cluster


@pytest.fixture
async def cluster(empty: Cluster) -> Cluster:
    """Return a new cluster, because the tests change its members."""
    await empty.found()
    return empty


async def add(cluster: Cluster, name: str) -> None:
    """Add a running node as a voter."""
    listen = str(cluster.members[name].listen)
    await cluster.succeeds("members", "add", name, listen, "--wait", "1m")


async def lead(cluster: Cluster, name: str) -> None:
    """Make a node the leader."""
    await cluster.ask(name, "POST", "/v1/cluster/transfer", {"to": name})
    assert await cluster.leader(*cluster.running) == name


async def next_token(cluster: Cluster, node: str) -> int:
    """Acquire and release the lock `orders`; return its token."""
    session = await cluster.open_session(node)
    token = await cluster.granted(node, "orders", session)
    await cluster.released(node, "orders", session, token)
    return token


async def refuses_init(cluster: Cluster, name: str) -> None:
    """Check that a node founds no cluster."""
    code, _, err = await cluster.run("init", at=[name])
    assert (code, "belongs to" in err) == (1, True), err


def only(cluster: Cluster, *names: str) -> dict[str, str]:
    """Return the setting `peers` with these nodes."""
    return {name: str(cluster.members[name].listen) for name in names}


# Founding


async def test_empty_nodes_wait_for_one_init(empty: Cluster) -> None:
    """They show the command."""
    await empty.start()
    for name in NAMES:
        await empty.until_reported(name, "run coterie init")
    out = await empty.succeeds("init", at=["n2"])
    assert any("run coterie init" in line for line in empty.lines["n2"])
    for name in NAMES:
        await refuses_init(empty, name)
        assert (await empty.get(name, "/v1/cluster")).headers["Coterie-Cluster"] in out


async def test_a_wiped_first_node_founds_no_second_cluster(empty: Cluster) -> None:
    """It has no `peers`, because the cluster has grown from it."""
    for name in NAMES:
        empty.configure(name, peers={} if name == "n1" else only(empty, "n1"))
    await empty.start()
    await empty.succeeds("init", at=["n1"])
    for name in ("n2", "n3"):
        await add(empty, name)
    token = await next_token(empty, "n1")
    await empty.start_empty("n1")
    await empty.until_reported("n1", "has lost its data")
    await refuses_init(empty, "n1")
    await empty.succeeds("members", "replace", "n1", at=["n2"])
    await empty.until_ready()
    assert await next_token(empty, "n1") > token


async def test_three_wiped_nodes_of_five_found_no_cluster(cluster: Cluster) -> None:
    """They have their first settings again, which name only each other."""
    for name in ("n4", "n5"):
        await cluster.start_new(name)
        await add(cluster, name)
    await cluster.start_empty(*NAMES)
    for name in NAMES:
        await cluster.until_reported(name, "has lost its data")
        await refuses_init(cluster, name)
        assert (await cluster.see(name)).cluster_id is None


async def test_a_restore_on_each_machine(cluster: Cluster, tmp_path: Path) -> None:
    """Peers get one cluster. Nodes without peers get one each, and the tools and the SDK refuse that."""
    restore = ("init", "--from-backup", str(tmp_path / "backup"))
    await cluster.succeeds("backup", restore[-1])
    await cluster.start_empty(*NAMES)
    assert [(await cluster.run(*restore, at=[name]))[0] for name in NAMES] == [0, 1, 1]
    await cluster.succeeds("status", "--wait", "1m")

    for name in NAMES:
        cluster.configure(name, peers={})
    await cluster.start_empty(*NAMES)
    for name in NAMES:
        await cluster.until_reported(name, "run coterie init")
    code, _, err = await cluster.run(*restore)
    assert (code, "is not in the peers" in err) == (1, True), err
    for name in NAMES:
        await cluster.succeeds(*restore, at=[name])
    for command in ("status", "doctor"):
        code, out, err = await cluster.run(command)
        assert (code != 0, "different clusters" in out) == (True, True), out + err
    async with AsyncClient(cluster.endpoints) as client:
        with pytest.raises(WrongCluster):
            await client.session(ttl="1h").open()


# A running majority elects a leader


async def test_a_node_that_missed_a_replacement_votes_for_the_new_node(cluster: Cluster) -> None:
    """Neither its log nor its settings name that node."""
    # With only three voters, no node would be promoted while n3 is down.
    await cluster.start_new("n5")
    await add(cluster, "n5")
    await cluster.kill("n3")
    await cluster.leader("n1", "n2", "n5")
    await cluster.start_new("n4")
    await add(cluster, "n4")
    for name in ("n1", "n5"):
        await cluster.succeeds("members", "remove", name, at=["n2"])
    await cluster.leader("n2", "n4")
    token = await next_token(cluster, "n4")
    await cluster.kill("n1", "n2", "n5")
    await cluster.start("n3")
    await cluster.leader("n3", "n4")
    assert await next_token(cluster, "n3") > token


async def test_a_lost_voter_is_removed_before_its_successor_votes(cluster: Cluster) -> None:
    await cluster.kill("n3")
    await cluster.leader("n1", "n2")
    listen = str((await cluster.start_new("n4")).listen)
    code, _, err = await cluster.run("members", "add", "n4", listen)
    assert (code, "remove n3 first" in err) == (1, True)
    assert "remove n3 first" in (await cluster.run("status"))[1]
    await cluster.succeeds("members", "remove", "n3")
    await cluster.succeeds("status", "--wait", "1m", at=["n1", "n2", "n4"])


async def test_nodes_join_a_leader_that_is_not_in_their_peers(cluster: Cluster) -> None:
    """A new node knows only a follower. Then it is the leader, and a founder loses its disk."""
    _, (follower, _) = await cluster.roles()
    await cluster.start_new("n4", peers=only(cluster, follower))
    await add(cluster, "n4")
    await lead(cluster, "n4")
    await cluster.start_empty("n1")
    await cluster.until_reported("n1", "has lost its data")
    await cluster.succeeds("members", "replace", "n1", "--wait", "1m", at=["n4"])
    await cluster.agree()


async def test_a_node_is_added_again_at_another_address(cluster: Cluster) -> None:
    """The `peers` of the others still have the old one. Each of them can be restarted."""
    await cluster.succeeds("members", "remove", "n3")
    cluster.move("n3")
    await cluster.start_empty("n3")
    await add(cluster, "n3")
    for name, other in (("n1", "n2"), ("n2", "n1")):
        await cluster.kill(name)
        await cluster.leader(other, "n3")
        await cluster.start(name)
        await cluster.until_ready()


async def test_all_nodes_move_with_their_data(cluster: Cluster) -> None:
    """Before or after `members update`. At the end, only the log has their addresses."""
    token = await next_token(cluster, "n1")
    for name in NAMES:
        update = ("members", "update", name, cluster.move(name))
        if name != "n2":
            await cluster.succeeds(*update)
        await cluster.swap(name, None)
        if name == "n2":
            await cluster.succeeds(*update)
    await cluster.agree()
    await cluster.kill(*NAMES)
    await cluster.start("n2", "n3")
    await cluster.leader("n2", "n3")
    assert await next_token(cluster, "n2") > token


# Members tell the truth


async def test_a_removal_without_a_majority_is_not_acknowledged(cluster: Cluster) -> None:
    """The next leader may take it back."""
    leader, (removed, other) = await cluster.roles()
    await cluster.kill(removed, other)
    # A command would start too late: the leader steps down within a second.
    reply = await cluster.ask(leader, "DELETE", f"/v1/cluster/members/{removed}")
    assert reply.status >= 400, reply
    code, out, _ = await cluster.run("members", "remove", removed, "--timeout", "2s")
    assert (code != 0, out) == (True, "")
    await cluster.kill(leader)
    await cluster.start(removed, other)
    await cluster.leader(removed, other)
    assert sorted((await cluster.see(other)).voters) == list(NAMES)


async def test_the_leader_of_two_confirms_its_own_removal(cluster: Cluster) -> None:
    """The other node closes their connection when it has committed the change."""
    await cluster.succeeds("members", "remove", "n3")
    await cluster.retire("n3")
    leader, (other,) = await cluster.roles()
    reply = await cluster.ask(leader, "DELETE", f"/v1/cluster/members/{leader}")
    assert reply.status == 204, reply
    assert await cluster.succeeds("members", "-o", "name", at=[other]) == f"{other}\n"


def copy_of_running(cluster: Cluster, name: str) -> Path:
    """Copy the data folder of a node, like a snapshot of its volume."""
    cluster.pause(name)
    copy = shutil.copytree(cluster.folder / name, cluster.folder / "copy")
    cluster.resume(name)
    return copy


async def put_back(cluster: Cluster, name: str, copy: Path) -> None:
    """Restart a node with a copy."""
    await cluster.kill(name)
    cluster.wipe(name)
    copy.rename(cluster.folder / name)
    await cluster.start(name)


async def put_jobs(cluster: Cluster, node: str) -> None:
    """Put 50 jobs."""
    for _ in range(50):
        assert (await cluster.ask(node, "POST", "/v1/tubes/mail/jobs", {"body": ""})).status == 201


@pytest.mark.parametrize("witness", ["leader", "follower"])
async def test_a_copy_of_a_running_node_is_refused(cluster: Cluster, witness: str) -> None:
    """One node with evidence is enough, and the copy does not start again without it."""
    leader, (name, follower) = await cluster.roles()
    copy = copy_of_running(cluster, name)
    await put_jobs(cluster, leader)
    token, applied = await next_token(cluster, leader), (await cluster.see(leader)).applied

    async def has_evidence() -> bool:
        nodes = (await cluster.see(follower)).nodes
        return any(node.id == name and (node.applied or 0) >= applied for node in nodes)

    await until(has_evidence, f"the position of {name} at {follower}")
    gone = follower if witness == "leader" else leader
    await cluster.kill(gone)
    await put_back(cluster, name, copy)
    assert await cluster.ended(name) == OLD_COPY
    await cluster.kill(*cluster.running)
    await cluster.start(name)
    assert await cluster.ended(name) == OLD_COPY
    assert "old copy" in "".join(cluster.lines[name][-3:])
    await cluster.start(leader, follower)
    await cluster.start_empty(name)
    await cluster.leader(leader, follower)
    await cluster.succeeds("members", "replace", name, at=[leader])
    await cluster.until_ready()
    assert await next_token(cluster, name) > token


async def test_a_copy_of_the_only_voter_stops_after_its_replacement(empty: Cluster) -> None:
    """It has no `peers` and is a majority by itself, and no member has its address any more."""
    for name in NAMES:
        empty.configure(name, peers={})
    await empty.start()
    await empty.succeeds("init", at=["n1"])
    copy = copy_of_running(empty, "n1")
    await add(empty, "n2")
    await add(empty, "n3")
    await empty.succeeds("members", "remove", "n1", at=["n2"])
    await put_back(empty, "n1", copy)
    assert await empty.ended("n1") == OLD_COPY


async def test_the_node_with_the_writes_that_a_copy_has_lost_keeps_them(cluster: Cluster) -> None:
    """A known limit: the copy forms a majority with a node that was down, and meets no witness."""
    leader, (name, away) = await cluster.roles()
    await cluster.kill(away)
    copy = copy_of_running(cluster, name)
    await put_jobs(cluster, leader)
    token = await next_token(cluster, leader)
    await cluster.kill(leader)
    await put_back(cluster, name, copy)
    await cluster.start(away)
    await cluster.leader(name, away)
    assert await next_token(cluster, name) < token
    # The copy stops when it meets the former leader, but the other node has its log.
    await cluster.kill(name)
    await cluster.start(leader)
    assert await cluster.ended(leader) == OLD_COPY
    await cluster.kill(away)
    await cluster.start(leader)
    assert await cluster.ended(leader) == OLD_COPY
    assert sum("KEEP THIS DATA FOLDER" in line for line in cluster.lines[leader]) == 2
    kept = shutil.copytree(cluster.folder / leader, cluster.folder / "kept")
    await cluster.start_empty(*NAMES)
    await cluster.succeeds("recover", "--from", str(kept))
    assert (await cluster.get(name, "/v1/tubes/mail")).body["ready"] == 50
    assert await next_token(cluster, name) > token


async def test_two_logs_of_one_term_are_not_merged(cluster: Cluster) -> None:
    """After a full stop, the copy votes in the term in which its original has voted, so the terms match."""
    await put_jobs(cluster, "n1")
    await cluster.agree()
    await cluster.kill(*NAMES)
    copy = shutil.copytree(cluster.folder / "n2", cluster.folder / "copy")
    # n2 would wait long for an election, so that each side has only one.
    cluster.configure("n2", round_trip_ms=500)
    await cluster.start("n1", "n2")
    term = (await cluster.until_ready()).term
    await put_jobs(cluster, "n1")
    await cluster.kill("n1")
    await put_back(cluster, "n2", copy)
    await cluster.start("n3")
    assert (await cluster.until_ready()).term == term
    for _ in range(2):
        await put_jobs(cluster, "n3")
    await cluster.start_empty("n2")
    await cluster.start("n1")

    async def has_explained() -> bool:
        return any("KEEP THIS DATA FOLDER" in line for line in cluster.lines["n1"])

    await until(has_explained, "the message of n1")
    await cluster.kill(*cluster.running)
    kept = shutil.copytree(cluster.folder / "n1", cluster.folder / "kept")
    await cluster.start_empty(*NAMES)
    await cluster.succeeds("recover", "--from", str(kept))
    assert (await cluster.get("n1", "/v1/tubes/mail")).body["ready"] == 100


# Restores


async def test_a_restore_reuses_no_ids_and_ends_all_sessions(
    cluster: Cluster, tmp_path: Path
) -> None:
    """A client of the SDK loses its lock, and continues."""
    file = str(tmp_path / "backup")
    async with AsyncClient(cluster.endpoints, timeout_ms=60_000) as client:
        session = await client.session(ttl="1h").open()
        lock = session.lock("orders")
        await lock.acquire()
        await cluster.succeeds("backup", file)
        lost = await client.tube("mail").put("lost")
        await cluster.start_empty(*NAMES)
        await cluster.succeeds("init", "--from-backup", file)

        assert await cluster.holders("n1", "orders") == []
        await client.cluster()
        assert (session.state, lock.state) == ("lost", "lost")
        await session.close()
        new = await client.tube("mail").put("new")
        assert not (await cluster.ask("n1", "DELETE", f"/v1/jobs/{lost.job}")).body["cancelled"]
        assert (await cluster.get("n1", f"/v1/jobs/{new.job}")).status == 200


async def test_a_second_restore_continues_above_a_token(cluster: Cluster, tmp_path: Path) -> None:
    """The first one is ten minutes ahead of the clocks of the second."""
    file = str(tmp_path / "backup")
    await cluster.succeeds("backup", file)

    async def restore(*more: str) -> tuple[int, bool]:
        await cluster.start_empty(*NAMES)
        code, _, err = await cluster.run("init", "--from-backup", file, *more)
        assert code == 0, err
        return await next_token(cluster, "n1"), "restore again with --above" in err

    by_the_clock, is_warned = await restore()
    assert is_warned
    first, _ = await restore("--above", str(by_the_clock + (600 << 20)))
    second, is_warned = await restore("--above", str(first))
    assert (by_the_clock + (600 << 20) < first < second, is_warned) == (True, False)


async def test_the_operator_decides_about_restored_access_tokens(tmp_path: Path) -> None:
    """One of them was deleted after the backup."""
    restore = ("init", "--from-backup", str(tmp_path / "backup"))
    async with started(tmp_path / "cluster", access=True) as cluster:
        for id in ("kept", "leaked"):
            await cluster.succeeds("tokens", "create", "worker", "--id", id)
        await cluster.succeeds("backup", restore[-1])
        await cluster.succeeds("tokens", "delete", "leaked")
        await cluster.start_empty(*NAMES)
        code, _, err = await cluster.run(*restore)
        assert (code, re.findall(r"(\w+) of worker", err)) == (1, ["kept", "leaked"]), err
        await cluster.succeeds(*restore, "--keep-tokens", "kept")
        assert await cluster.succeeds("tokens", "list", "-o", "name") == "kept\n"
