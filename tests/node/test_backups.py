"""Backups and snapshots take turns."""

from __future__ import annotations

import contextlib
import os
import select
import tempfile

import pytest

from coterie.api.jobs import PutJob
from coterie.replication.base import EngineSettings
from coterie.storage.backups import BackupInvalid, BackupReader, BackupStream
from tests.node.nodes import Make, Nodes
from tests.polling import until


def put(nodes: Nodes, count: int) -> None:
    for _ in range(count):
        nodes.answer(nodes.submit("a", PutJob("mail", bytes(30_000))))


def download(backup: BackupStream) -> None:
    reader = BackupReader("a backup")
    with contextlib.closing(backup):
        while select.select([backup.pipe], [], []) and (data := backup.read()) != b"":
            reader.feed(data or b"")
    reader.finish()


@pytest.fixture
def nodes(make: Make) -> Nodes:
    """Return one node whose state is larger than a pipe."""
    nodes = make(1, engine=EngineSettings(snapshot_entries=20))
    nodes.elect()
    put(nodes, 5)
    return nodes


@pytest.mark.parametrize("gives_up", [False, True])
def test_a_backup_waits_for_a_snapshot_and_has_the_next_turn(nodes: Nodes, gives_up: bool) -> None:
    node = nodes["a"]
    node.engine.is_snapshot_due = True
    node.engine.tick()
    assert node.backup() is None
    put(nodes, 21)
    first = node.engine.snapshots.latest
    assert first.index < 10
    if not gives_up:
        download(node.backup())
    nodes.until(lambda: node.engine.snapshots.latest != first)


async def test_a_slow_download_delays_no_snapshot(nodes: Nodes) -> None:
    nodes.disks["a"].temporary = lambda _: tempfile.TemporaryFile()  # noqa: SIM115
    backup = nodes["a"].backup()
    await until(lambda: not backup.is_running)
    put(nodes, 20)
    nodes.until(lambda: nodes["a"].engine.first_index > 1)
    download(backup)


@pytest.mark.parametrize("is_closed", [False, True])
def test_no_process_of_a_backup_outlives_a_restart(nodes: Nodes, is_closed: bool) -> None:
    """Not even as a zombie, for which the next program would never wait."""
    backup = nodes["a"].backup()
    if is_closed:
        backup.close()
    nodes["a"].end_backup()
    with pytest.raises(ChildProcessError):
        os.waitpid(backup._pid, os.WNOHANG)
    if not is_closed:
        backup.close()


def test_without_disk_space_a_download_has_time_until_the_log_has_doubled(nodes: Nodes) -> None:
    backup = nodes["a"].backup()
    put(nodes, 20)
    nodes.run(0.3)
    assert backup.is_running
    assert nodes["a"].engine.snapshots.latest is None
    put(nodes, 20)
    nodes.run(0.3)
    with pytest.raises(BackupInvalid, match="too slow"):
        download(backup)
    nodes.until(lambda: nodes["a"].engine.first_index > 1)
