"""A node checks the replay of its log against its own past."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import pytest

from coterie.api.jobs import PutJob
from coterie.errors import NotReady
from coterie.machine.kernel.tokens import Tokens
from coterie.node import digests
from coterie.node.recovery import back_up_newest
from coterie.node.replay import ReplayDiffers
from coterie.replication.engine import EngineSettings
from coterie.storage.journal import Journal
from tests.node.drivers import trio
from tests.node.nodes import Make, Nodes


@contextlib.contextmanager
def another_rule() -> Iterator[None]:
    """Let all nodes skip every second fencing token."""
    real = Tokens.next
    with mock.patch.object(Tokens, "next", lambda self: real(self) and real(self)):
        yield


def put(nodes: Nodes, count: int) -> None:
    for _ in range(count):
        nodes.answer(nodes.submit("a", PutJob("mail", b"x" * 1_000)))


def restart_all(nodes: Nodes, version: str) -> None:
    for name in nodes.names:
        nodes.restart(name, version=version)


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("then", ["further writes", "a pause"])
def test_other_results_stop_a_node_and_the_earlier_version_still_starts(
    make: Make, size: int, then: str
) -> None:
    """Also after a power loss, and at each further attempt."""
    nodes = make(size, version="1.0")
    nodes.elect("a")
    session = nodes.session("a")
    nodes.granted("a", session, "orders")
    if then == "a pause":
        nodes.run(1.2)
    else:
        put(nodes, 2)
    for _ in range(2):
        with another_rule():
            restart_all(nodes, "2.0")
            asks = [nodes.read("a"), nodes.acquire("a", session, "other")]
            with pytest.raises(ReplayDiffers, match=r"version \(2.0\) than in version 1.0"):
                nodes.run(5.0)
        assert all(ask.error for ask in asks if ask.is_over)
    restart_all(nodes, "1.0")
    nodes.until(lambda: nodes["a"].status().ready)
    assert nodes.holder("a", "orders") == session


def test_no_state_is_shown_or_stored_during_the_replay(make: Make) -> None:
    """A snapshot would make a wrong state permanent. The log spans several segments."""
    nodes = make()
    nodes.elect("a")
    put(nodes, 400)
    nodes.run(1.2)
    last = nodes["b"].applied_index
    nodes.engine_settings = EngineSettings(snapshot_entries=10, apply_entries_max=1)
    nodes.restart("b")
    node, read = nodes["b"], nodes.read("b")

    def has_replayed() -> bool:
        if node.applied_index < last:
            assert (node.status().ready, node.stale_ms(), read.is_over) == (False, None, False)
            assert node.engine.snapshots.latest is None
        return node.applied_index >= last

    # The leader needs this node for a majority.
    nodes.crash("c")
    put(nodes, 1)
    assert not has_replayed()
    nodes.until(has_replayed)
    nodes.answer(read)
    nodes.until(lambda: node.engine.snapshots.latest is not None and node.status().ready)


def test_a_snapshot_of_the_leader_ends_the_check(make: Make) -> None:
    nodes = make(engine=EngineSettings(snapshot_entries=20))
    nodes.elect("a")
    put(nodes, 5)
    nodes.crash("c")
    put(nodes, 60)
    nodes.start("c")
    nodes.until(lambda: nodes["c"].status().ready)
    assert nodes["c"].engine.snapshots_installed == 1
    nodes.restart("c")
    nodes.until(lambda: nodes["c"].status().ready)


def test_a_snapshot_of_the_whole_log_needs_no_check(make: Make) -> None:
    """So the node serves stale reads without a leader, with the age of its last entry."""
    nodes = make(engine=EngineSettings(snapshot_entries=10))
    nodes.elect("a")
    while nodes["a"].engine.snapshots.latest is None:
        put(nodes, 1)
        nodes.run(0.2)
    for name in nodes.names:
        nodes.crash(name)
    nodes.run(60.0)
    assert 60_000 <= (nodes.start("a").stale_ms() or 0) < 65_000


def test_an_outvoted_node_can_go_back(make: Make) -> None:
    """It had recorded a wrong digest. A quiet cluster notices the difference within seconds."""
    nodes = make()
    nodes.elect("a")
    nodes["b"].machine.tokens.last += 100
    nodes.session("a")
    nodes.until(lambda: "go back" in str(nodes["b"].status().why_not_ready), within=3.0)
    put(nodes, 3)
    nodes.restart("b")
    nodes.until(lambda: nodes["b"].status().ready)


def test_a_node_that_was_behind_is_outvoted_by_the_past_of_the_others(make: Make) -> None:
    """It has no past of its own for these entries. The others still vote and replicate, so it could serve."""
    nodes = make()
    nodes.elect("a")
    nodes.crash("c")
    nodes.session("a")
    put(nodes, 300)
    with another_rule():
        for name in "ab":
            nodes.crash(name)
        nodes.start("c")
        nodes.engine_settings = EngineSettings(apply_entries_max=1)
        for name in "ab":
            nodes.start(name)
        nodes.until(lambda: nodes["c"].replica.digests.is_diverged)
    restart_all(nodes, "1.0")
    nodes.until(lambda: nodes["c"].status().ready)


def test_a_node_that_catches_up_with_other_results_answers_no_client(make: Make) -> None:
    """The reports of its peers precede its own requests in the log."""
    nodes = make()
    nodes.elect("a")
    nodes.crash("c")
    session = nodes.session("a")
    nodes.granted("a", session, "orders")
    nodes.until(nodes.is_level)
    nodes.start("c").machine.tokens.last += 100
    asks = [nodes.submit("c", PutJob("mail", b"")), nodes.read("c")]
    nodes.until(lambda: all(ask.is_over for ask in asks))
    assert all(ask.error for ask in asks)


@pytest.mark.parametrize("faulty", "ab")
def test_two_nodes_that_differ_wait_for_the_third(make: Make, faulty: str) -> None:
    """Each could grant the same lock. After the decision, the third may fail again."""
    nodes, healthy = make(), "ab".replace(faulty, "")
    nodes.elect("a")
    nodes.crash("c")
    nodes[faulty].machine.tokens.last += 100
    nodes.session("a")
    nodes.run(1.5)
    for name in "ab":
        with pytest.raises(NotReady, match="too few nodes run"):
            nodes.session(name)
        with pytest.raises(ValueError, match="too few nodes run"):
            nodes[name].replica.dump()
    nodes.start("c")
    nodes.until(lambda: nodes[faulty].replica.digests.is_diverged)
    nodes.run(2.0)
    nodes.crash("c")
    nodes.run(3.0)
    nodes.session(healthy)


@pytest.mark.parametrize("leader_dies", [False, True])
def test_a_dispute_lasts_until_the_third_node_is_compared(make: Make, leader_dies: bool) -> None:
    """Its connection alone shows nothing, because it still has to catch up."""
    nodes = make()
    nodes.elect("a")
    nodes.crash("c")
    nodes["b"].machine.tokens.last += 100
    nodes.session("a")
    nodes.run(1.5)
    if leader_dies:
        nodes.crash("a")
        nodes.run(1.0)
    nodes.start("c")
    faulty = nodes["b"].replica.digests
    nodes.until(lambda: faulty.verdict != digests.DISPUTED)
    assert faulty.is_diverged
    nodes.until(lambda: nodes["c"].status().ready or leader_dies)


def test_an_unchecked_replay_outvotes_no_node(make: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(digests, "EVERY", 16)
    nodes = make()
    nodes.elect("a")
    nodes.session("a")
    put(nodes, 500)
    nodes.engine_settings = EngineSettings(apply_entries_max=1)
    with another_rule():
        for name in "bc":
            nodes.restart(name)
        with pytest.raises(ReplayDiffers):
            nodes.until(
                lambda: any(node.replica.digests.differing for node in nodes.nodes.values())
            )


def test_the_digest_needs_no_sync_of_its_own(make: Make) -> None:
    nodes = make()
    nodes.elect("a")
    nodes.run(2.0)
    before = {name: nodes[name].counters.syncs for name in nodes.names}
    put(nodes, 20)
    nodes.run(10.0)
    # One records the commit of the last entry, and one may fall between two entries.
    assert all(nodes[name].counters.syncs - before[name] <= 22 for name in nodes.names)


async def test_a_stop_records_the_last_entry() -> None:
    async with trio() as three:
        await three.session("a")
        machine = three["a"].node.machine
        await three.stop("a")
        three.disks["a"].crash(power=True)
        assert Journal.open(three.disks["a"]).applied[1] == machine.running_digest


def test_recover_accepts_other_results_with_a_warning(make: Make, tmp_path: Path) -> None:
    """It is the way out if no version gives the recorded results."""
    nodes = make(1, version="1.0")
    nodes.elect("a")
    nodes.session("a")
    put(nodes, 1)
    for name in nodes.disks["a"].names():
        (tmp_path / name).write_bytes(nodes.disks["a"].read(name))
    with (tmp_path / "backup").open("wb") as file:
        assert back_up_newest([tmp_path], file.fileno()) == []
        with another_rule():
            [warning] = back_up_newest([tmp_path], file.fileno())
    assert "other results than in version 1.0" in warning
