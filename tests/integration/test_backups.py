"""Back up a running cluster, and make new ones from backups and from data folders."""

from __future__ import annotations

import asyncio
import json
import os
from pathlib import Path

import pytest

from jepsen.progress import until
from tests.cli.running import coterie, finish
from tests.integration.cluster import NAMES, Cluster, started
from tests.integration.load import Load

pytestmark = pytest.mark.asyncio(loop_scope="module")

SETTINGS = {"snapshot_entries": 100}

PUT = "/v1/tubes/mail/jobs"


async def back_up(cluster: Cluster, *arguments: str, nodes: tuple[str, ...] = NAMES) -> str:
    """Run `coterie backup`, and return its output."""
    urls = ",".join(cluster.members[name].url for name in nodes)
    code, out, err = await finish("backup", *arguments, "--endpoints", urls)
    assert (code, err) == (0, ""), err
    return out


async def put(cluster: Cluster, key: str, node: str = "n1") -> str:
    """Put a job; return its id. A repetition with the same key returns the same job."""
    got = await cluster.ask(node, "POST", PUT, {"body": key}, key=key)
    assert got.status == 201, got
    return str(got.body["job"])


async def next_token(cluster: Cluster, lock: str) -> int:
    """Acquire a lock in a new session, and return its token."""
    return await cluster.granted("n2", lock, await cluster.open_session("n2"))


async def test_restore_a_backup_that_was_made_under_load(cluster: Cluster, tmp_path: Path) -> None:
    """Acknowledged writes are there, locks are free, and their next tokens are the highest ever."""
    file = tmp_path / "orders.backup"
    async with Load(cluster, clients=12, locks=3) as load:
        jobs = {f"job-{number}": await put(cluster, f"job-{number}") for number in range(20)}
        output = await back_up(cluster, str(file), nodes=("n3", "n1"))
        assert f"saved {file}" in output
        later = [await put(cluster, f"later-{number}") for number in range(5)]
        await load.grow(40)
    code, out, err = await finish("backup", "verify", str(file), "-o", "json")
    assert (code, err) == (0, "")
    found = json.loads(out)
    assert (found["cluster"], found["contents"]["jobs"]) == ("local", 20)

    async with started(tmp_path / "new", is_founded=False) as new:
        await new.start()
        await new.succeeds("init", "--from-backup", str(file))
        # The Idempotency-Keys are kept too, on every node.
        for node in NAMES:
            assert {key: await put(new, key, node) for key in jobs} == jobs
        highest = max(load.tokens.values())
        assert await next_token(new, f"{load.name}/0") > max(highest, found["last_token"])
        assert await next_token(new, f"{load.name}/own/0") > highest
        assert (await new.get("n1", f"/v1/jobs/{later[0]}")).status == 404
        # Clients that read events of the old cluster learn that they have missed some.
        events = await new.get("n1", f"/v1/events?after={found['index']}")
        assert events.body["lost"]
        await new.agree()


async def test_nodes_of_the_old_cluster_are_refused(cluster: Cluster, tmp_path: Path) -> None:
    """After `coterie recover` from the folder with the newest log, which is not changed."""
    job = await put(cluster, "before")
    token = await next_token(cluster, "recovered")
    await cluster.agree()
    await cluster.kill(*NAMES)
    for name in NAMES:
        (cluster.folder / name).rename(tmp_path / name)
    await cluster.start()
    old = [argument for name in NAMES[:2] for argument in ("--from", str(tmp_path / name))]
    assert "writes are lost" in await cluster.succeeds("recover", *old)
    # n3 comes back with its old folder, the same address and the same secret.
    await cluster.kill("n3")
    (cluster.folder / "n3").rename(tmp_path / "new")
    (tmp_path / "n3").rename(cluster.folder / "n3")
    await cluster.start("n3")
    await cluster.until_ready("n1", "n2")
    assert await put(cluster, "before") == job
    assert await next_token(cluster, "recovered") > token
    state = await cluster.see("n3")
    assert not state.ready
    assert state.applied < 2**40

    async def is_refused() -> bool:
        return any("refused" in line for line in cluster.lines["n3"])

    await until(is_refused, "n3 refused")
    await cluster.kill("n3")
    (cluster.folder / "n3").rename(tmp_path / "n3")
    (tmp_path / "new").rename(cluster.folder / "n3")
    await cluster.start("n3")
    await cluster.agree()


async def test_a_killed_node_and_a_damaged_file(cluster: Cluster, tmp_path: Path) -> None:
    """Another node sends the whole backup; nothing incomplete gets the final name."""
    for _ in range(100):
        body = {"body": os.urandom(30_000).hex()}
        assert (await cluster.ask("n1", "POST", PUT, body)).status == 201
    file = tmp_path / "a.backup"
    urls = ",".join(cluster.members[name].url for name in ("n2", "n1"))
    cluster.pause("n2")
    async with coterie("backup", str(file), "--endpoints", urls) as process:

        async def has_begun() -> bool:
            return any(tmp_path.iterdir())

        await until(has_begun, "the temporary file")
        await cluster.kill("n2")
        _, err = await process.communicate()
        assert (process.returncode, err) == (0, b"")
    assert [path.name for path in tmp_path.iterdir()] == ["a.backup"]
    assert file.stat().st_mode & 0o077 == 0
    data = file.read_bytes()
    damaged = tmp_path / "damaged.backup"
    flipped = bytearray(data)
    flipped[len(data) // 2] ^= 1
    async with started(tmp_path / "new", is_founded=False) as new:
        await new.start()
        for content in (data[:-1], data[: len(data) // 2], bytes(flipped), b"", b"hello"):
            damaged.write_bytes(content)
            for command in (("backup", "verify"), ("init", "--from-backup")):
                code, out_text, output = await new.run(*command, str(damaged))
                assert (code, out_text) == (1, "")
                assert "use another backup" in output
                assert "Traceback" not in output
        await new.succeeds("init", "--from-backup", str(file))


async def test_the_newest_backups_are_kept(cluster: Cluster, tmp_path: Path) -> None:
    """Two commands at the same time wait for each other."""
    folders = [tmp_path / "a", tmp_path / "b"]
    cluster_id = (await cluster.get("n1", "/v1/cluster")).body["cluster_id"][:8]
    for folder in folders:
        folder.mkdir()
        for year in (2001, 2002):
            (folder / f"local-{year}0101T000000Z-{cluster_id}.backup").touch()
    await asyncio.gather(
        *(back_up(cluster, "--keep", "2", str(folder), nodes=("n1",)) for folder in folders)
    )
    for folder in folders:
        older, newer = sorted(folder.iterdir())
        assert older.name == f"local-20020101T000000Z-{cluster_id}.backup"
        await cluster.succeeds("backup", "verify", str(newer))


async def test_a_full_disk_and_no_node(cluster: Cluster, tmp_path: Path) -> None:
    """The error is one sentence, and the exit code shows the difference."""
    url = cluster.members["n1"].url
    code, out, err = await finish("backup", "/dev/full/x", "--endpoints", url)
    assert (code, out) == (1, "")
    assert "nothing was saved" in err
    with Path("/dev/full").open("wb") as full:
        async with coterie("backup", "-", "--endpoints", url, stdout=full) as process:
            _, output = await process.communicate()
            assert process.returncode == 1
            assert b"no space left on device; nothing was saved" in output
    unused = ("--endpoints", "127.0.0.1:9", "--timeout", "10ms")
    code, out, err = await finish("backup", str(tmp_path / "x"), *unused)
    assert (code, out) == (4, "")
    assert "nothing was saved" in err
    assert not list(tmp_path.iterdir())
