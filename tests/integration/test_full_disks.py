"""A node on a small file system that really fills up."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import pytest

from coterie.storage.disk import OsDisk
from coterie.storage.snapshots import SnapshotStore
from coterie.wire.frames import SnapshotHead
from jepsen.progress import until
from jepsen.small_disk import CannotMountError, small_disk
from tests.integration.cluster import Cluster, Reply, started

SETTINGS = {"snapshot_bytes": "2MiB", "segment_bytes": "1MiB"}


@pytest.fixture
def folder(tmp_path: Path) -> Iterator[Path]:
    """Return the folder for a cluster in which n1 has a disk of 32 MiB."""
    try:
        with small_disk(tmp_path / "n1", 32 << 20):
            for name in ("n2", "n3"):
                (tmp_path / name).mkdir()
            yield tmp_path
    except CannotMountError as error:
        pytest.skip(str(error))


async def put(cluster: Cluster) -> Reply:
    return await cluster.ask("n2", "POST", "/v1/tubes/t/jobs", {"body": "x" * 60_000})


async def test_jobs_until_the_disk_is_full(folder: Path) -> None:
    """Then the nodes refuse jobs and continue to run, until some are deleted."""
    async with started(folder, **SETTINGS) as cluster:
        jobs = []
        while (reply := await put(cluster)).status == 201:
            jobs.append(reply.body["job"])
            cluster.check_none_crashed()
            # Nodes report their disks twice a second, which is too rarely for such a small one.
            await asyncio.sleep(0.01)
        assert (reply.status, reply.code) == (507, "disk_full")
        assert "node n1" in reply.body["detail"]
        for job in jobs:
            assert (await cluster.ask("n3", "DELETE", f"/v1/jobs/{job}")).status < 300

        async def is_accepted() -> bool:
            return (await put(cluster)).status == 201

        await until(is_accepted, "a job is accepted")
        await cluster.agree()


@pytest.mark.parametrize("is_new", [False, True], ids=["voter", "joining"])
async def test_a_purge_helps_a_follower_without_room_for_the_snapshot_of_the_leader(
    folder: Path, is_new: bool
) -> None:
    """The leader has enough space, but must write a smaller snapshot, and send that one instead."""
    async with started(folder, **SETTINGS) as cluster:
        await cluster.kill("n1")
        await cluster.leader("n2", "n3")
        for _ in range(600):
            assert (await put(cluster)).status == 201
        if is_new:
            for file in (folder / "n1").iterdir():
                file.unlink()
        await cluster.start("n1")
        if is_new:
            await cluster.until_status(1, "n1 has lost its data")
            await cluster.run("members", "replace", "n1", "--wait", "0s", at=["n2"])
        await cluster.until_status(1, "the snapshot does not fit")
        await cluster.succeeds("jobs", "purge", "t", "--yes", at=["n2"])
        await cluster.until_ready()
        await cluster.agree()


async def test_a_node_starts_after_a_snapshot_has_filled_its_disk(folder: Path) -> None:
    async with started(folder, **SETTINGS) as cluster:
        await cluster.kill("n1")
        with pytest.raises(OSError, match="No space left"):
            (folder / "n1" / "snapshot-9-1.dump.tmp").write_bytes(bytes(32 << 20))
        await cluster.repair()


@pytest.mark.parametrize("step", ["start", "old snapshot", "another transfer", "another attempt"])
def test_the_space_of_a_deleted_snapshot_can_be_used_at_once(folder: Path, step: str) -> None:
    """Two snapshots do not fit. A thread that frees the space may run much later, so here none runs."""
    head, state = SnapshotHead(9, 1), [bytes(1 << 20)] * 14
    with (
        contextlib.closing(OsDisk(folder / "n1")) as disk,
        mock.patch("coterie.storage.disk.in_thread", [].append),
    ):
        store = SnapshotStore(disk)
        if step == "old snapshot":
            store.write(SnapshotHead(8, 1), [])
            (disk.path / "snapshot-7-1.snap").write_bytes(b"".join(state))
        else:
            head = store.prepare(head, state)
        if step == "another transfer":
            data = disk.read("snapshot-9-1.dump.tmp")
            (disk.path / "snapshot-9-1.dump.tmp").unlink()
            store.begin(head).append(0, data[:-1])
            assert store.begin(head).append(0, data) == head.size
            return
        if step != "another attempt":
            store = SnapshotStore(disk)
        assert store.write(head, state) == store.latest
