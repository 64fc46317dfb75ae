"""A node can start with whatever it has written."""

from __future__ import annotations

import contextlib
from pathlib import Path
from unittest import mock

import pytest
from msgspec.structs import replace

from coterie.api.jobs import PutJob
from coterie.errors import Overloaded
from coterie.gateway.routes.metrics import storage_metrics
from coterie.machine.invariants import summary
from coterie.node.capacity import measure_storage
from coterie.replication.base import EngineSettings
from coterie.storage.disk import OsDisk
from coterie.storage.snapshots import SnapshotStore
from coterie.wire.frames import SnapshotHead
from tests.node.nodes import Make, Nodes

OFTEN = EngineSettings(snapshot_entries=10)


def put_jobs(nodes: Nodes) -> None:
    """Write enough entries for a snapshot."""
    for _ in range(30):
        nodes.answer(nodes.submit("a", PutJob("mail", b"x")))


def test_an_unreadable_snapshot_replaces_nothing(
    make: Make, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """The node reports it and tries again. Meanwhile, it can start from the old snapshot and the log."""
    nodes = make(engine=OFTEN)
    engine = nodes.elect().engine
    put_jobs(nodes)
    nodes.run(1.0)
    before = engine.snapshots.latest, engine.first_index
    assert before[0] is not None
    for name in "ab":
        nodes[name].machine.jobs.store.jobs[1].ttr_ms = None
    put_jobs(nodes)
    assert (engine.snapshots.latest, engine.first_index) == before
    reason = 'row "jobs": Expected `int`, got `null`'
    assert reason in caplog.text
    # The disk of the node is simulated, and the status reads a real one.
    with contextlib.closing(OsDisk(tmp_path)) as disk:
        assert reason in measure_storage(engine, disk).snapshot_error
        metrics = {one.name: one.value for one in storage_metrics(engine, disk)}
    assert metrics["coterie_snapshot_failing"] == 1

    nodes.restart("b")
    nodes["a"].machine.jobs.store.jobs[1].ttr_ms = 60_000
    nodes.run(11.0)
    assert nodes["b"].machine.counts().jobs == 60
    assert engine.snapshot_error is None
    assert engine.first_index > before[1]


def test_the_files_of_a_snapshot_in_progress_are_temporary(make: Make, tmp_path: Path) -> None:
    """So is the previous snapshot, until a thread has freed its space."""
    engine, works = make().elect().engine, []
    with (
        contextlib.closing(OsDisk(tmp_path)) as disk,
        mock.patch("coterie.storage.disk.in_thread", works.append),
    ):
        store = SnapshotStore(disk)
        old = store.write(SnapshotHead(8, 1), [bytes(3 << 20)])
        assert measure_storage(engine, disk).temporary_bytes == 0
        new = store.prepare(SnapshotHead(9, 1), [bytes(4 << 20)])
        assert measure_storage(engine, disk).temporary_bytes == new.size
        store.adopt(new)
        assert measure_storage(engine, disk).temporary_bytes == old.size
        works.pop()()
        assert measure_storage(engine, disk).temporary_bytes == 0


@pytest.mark.parametrize("name", "ab")
def test_large_writes_wait_for_a_late_snapshot(make: Make, tmp_path: Path, name: str) -> None:
    nodes = make(memory_max=1 << 30)
    with contextlib.closing(OsDisk(tmp_path)) as disk:
        storage = measure_storage(nodes.elect().engine, disk)
    nodes.storage[name] = replace(storage, log_bytes=1 << 28, missing_file=None)
    nodes.run(1.2)
    with pytest.raises(Overloaded, match=f"log of node {name} is full"):
        nodes.submit("c", PutJob("mail", bytes(5_000)))
    nodes.granted("c", nodes.session("c"), "door")
    nodes.storage.clear()
    nodes.run(1.2)
    nodes.answer(nodes.submit("c", PutJob("mail", bytes(5_000))))


def test_a_broken_rule_stops_neither_a_start_nor_a_follower(make: Make) -> None:
    """B loads its own snapshot, and c that of the leader. Both get the state as it is."""
    nodes = make(engine=OFTEN)
    nodes.elect()
    nodes.crash("c")
    session = nodes.session("a")
    nodes.granted("a", session, "door")
    nodes.run(1.0)
    for name in "ab":
        sessions = nodes[name].machine.sessions
        sessions.remove(sessions.get(session))
    put_jobs(nodes)
    nodes.restart("b")
    nodes.start("c")
    nodes.run(3.0)
    for name in "bc":
        assert nodes.holder(name, "door") == session
        assert nodes[name].machine.counts().jobs == 30
        assert summary(nodes[name].machine) == [
            f"session {session}: expected that it exists, because it holds or waits"
        ]
