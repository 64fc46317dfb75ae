"""Rolling upgrades of three nodes, and nodes whose state has diverged."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from coterie import errors
from coterie.api.schema.base import Command
from coterie.api.schema.levels import LevelNotSupported, RaiseLevel
from coterie.api.semaphores import DeleteSemaphore, ReleaseSemaphore, SemaphoreNotFound
from coterie.api.sessions import KeepAlive, OpenSession
from coterie.machine.machine import Machine
from coterie.node import digests
from coterie.node.recovery import RestoreOptions
from coterie.peers.admission import PeerRefusal, Reason
from coterie.replication.engine import EngineSettings
from coterie.wire import cbor
from jepsen.simulation.next_version import next_version
from tests.machine.drive import Drive
from tests.node.backups import backup_of
from tests.node.nodes import Ask, Make, Nodes, nodes_by_hand

NEW = ReleaseSemaphore("1-s", "pool", 7, units=2)
"""A command with a field of level 2."""


@pytest.fixture
def make() -> Iterator[Make]:
    """Create three nodes, in a version that reads level 2."""
    with next_version(), nodes_by_hand() as maker:
        yield maker


def restart(nodes: Nodes, name: str, newest: int) -> None:
    """Restart a node with another version, and wait until it has caught up."""
    nodes.crash(name, power=False)
    nodes.newest[name] = newest
    nodes.start(name)
    nodes.until(nodes.is_level)
    nodes.run(1.0)


def finish(nodes: Nodes, name: str = "a") -> Ask:
    """Finish the upgrade at a node."""
    ask = Ask(name)
    nodes[name].finish_upgrade(ask.take)
    return ask


def refused(nodes: Nodes, command: Command) -> str:
    """Return the code with which every node refuses a command."""
    codes = set()
    for name in nodes.running:
        with pytest.raises(errors.Refused) as found:
            nodes.submit(name, command)
        codes.add(found.value.code)
    (code,) = codes
    return code


def test_an_upgrade_can_be_undone_until_it_is_finished(make: Make) -> None:
    """Nodes of both versions agree, and nothing new is accepted before all nodes read it."""
    nodes = make(newest=1)
    nodes.elect("a")
    session = nodes.session("a")
    for newest in (2, 1, 2):
        for name in "cba":
            restart(nodes, name, newest)
            nodes.granted(name, session, f"{name}{newest}{nodes.now()}")
            assert (
                refused(nodes, NEW)
                == refused(nodes, DeleteSemaphore("pool"))
                == "upgrade_not_finished"
            )
            if name != "a" and newest == 2:
                with pytest.raises(errors.Refused, match="a has version .*reads levels up to 1"):
                    finish(nodes, "c")
    nodes.until(nodes.is_level)
    assert len({nodes[name].machine.digest for name in "abc"}) == 1
    nodes.answer(finish(nodes))
    nodes.until(nodes.is_level)
    assert [nodes[name].status().level for name in "abc"] == [2, 2, 2]
    for name in "abc":
        nodes.answer(nodes.submit(name, NEW))
        assert isinstance(
            nodes.answer(nodes.submit(name, DeleteSemaphore("pool"))), SemaphoreNotFound
        )
    nodes.until(nodes.is_level)
    assert len({nodes[name].machine.digest for name in "abc"}) == 1


def test_a_node_that_does_not_report_prevents_the_end_of_an_upgrade(make: Make) -> None:
    """It might have the earlier version."""
    nodes = make(newest=1)
    nodes.elect("a")
    nodes.session("a")
    for name in "bca":
        restart(nodes, name, 2)
    nodes.crash("b")
    nodes.run(3.0)
    with pytest.raises(errors.Refused, match="b has not reported its version for 3.0s; start it"):
        finish(nodes, "c")


def test_a_node_of_the_earlier_version_stops_and_continues_after_its_upgrade(make: Make) -> None:
    """If the level is raised too early, it applies nothing that it cannot read."""
    nodes = make(newest=1)
    nodes.elect("a")
    session = nodes.session("a")
    for name in "ab":
        restart(nodes, name, 2)
    nodes.elect("a")
    nodes.submit("a", RaiseLevel(2, "2.0"))
    for _ in range(2):
        with pytest.raises(LevelNotSupported, match="install version 2.0 or newer"):
            nodes.run(10.0)
        nodes.crash("c", power=False)
        nodes.granted("b", session, f"lock {nodes.now()}")
        nodes.start("c")
    restart(nodes, "c", 2)
    assert nodes["c"].machine.digest == nodes["a"].machine.digest


def test_a_node_of_the_earlier_version_stops_if_a_member_refuses_it(make: Make) -> None:
    """It was killed before it stored the entry that raised the level. Anybody can send a refusal without a proof."""
    nodes = make(newest=1)
    nodes.isolate("c")
    refused_by = nodes["c"]._admission.refused_by
    refused_by["a"] = PeerRefusal(Reason.LEVEL, "upgrade this node")
    nodes.run(3.0)
    refused_by["b"] = refused_by["a"]._replace(is_proven=True)
    with pytest.raises(LevelNotSupported, match="uses level 2 or higher .* the other nodes"):
        nodes.run(3.0)


def test_a_node_of_the_earlier_version_does_not_install_a_newer_snapshot(make: Make) -> None:
    """Its own snapshot and log remain, and it can start after its upgrade."""
    nodes = make(newest=1, engine=EngineSettings(snapshot_entries=20))
    nodes.elect("a")
    session = nodes.session("a")
    nodes.crash("c")
    for name in "ab":
        restart(nodes, name, 2)
    nodes.answer(nodes.submit("a", RaiseLevel(2, "2.0")))
    for _ in range(60):
        nodes.answer(nodes.submit("a", KeepAlive(session)))
    files = nodes.disks["c"].names()
    nodes.start("c")
    with pytest.raises(LevelNotSupported, match="since the snapshot of log entry"):
        nodes.run(10.0)
    assert nodes.disks["c"].names() == files
    restart(nodes, "c", 2)
    assert nodes["c"].machine.digest == nodes["a"].machine.digest


def test_a_cluster_without_grants_can_go_back_too(make: Make) -> None:
    """It is not new: it may have jobs, or be the rehearsal of an upgrade."""
    nodes = make(newest=1)
    for name in "abc":
        restart(nodes, name, 2)
    nodes.run(3.0)
    assert nodes["a"].status().level == 1


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("name", "ab")
def test_a_new_cluster_has_the_newest_level_before_its_first_client(
    make: Make, name: str, restarts: bool
) -> None:
    """At the founder and at a follower; also if the founder crashes, and a node never reports."""
    nodes = make(newest=2, empty=True)
    nodes.init("a")
    nodes.crash("c")
    if restarts:
        nodes.crash("a")
        nodes.start("a")

    def accepts() -> bool:
        try:
            nodes.submit(name, OpenSession("s", 60_000))
        except errors.NotReady:
            assert not nodes[name].status().ready
            return False
        return True

    nodes.until(accepts)
    assert nodes[name].status().level == 2


def test_another_leader_raises_the_level_for_a_lost_founder(make: Make) -> None:
    """The others have only the first entries of its log."""
    nodes = make(newest=2, empty=True)
    nodes.drop(lambda packet: packet.source == "a" and nodes["a"].engine.commit_index > 1)
    nodes.init("a")
    nodes.until(lambda: nodes["a"].engine.commit_index > 1)
    nodes.crash("a")
    assert nodes["b"].status().level == 1
    nodes.until(lambda: nodes["b"].status().ready)
    assert nodes["b"].status().level == 2


def test_a_cluster_with_an_earlier_founder_is_upgraded_like_any_other(make: Make) -> None:
    """The earlier version can take part, and new features wait for the end of the upgrade."""
    nodes = make(newest={"a": 1, "b": 2, "c": 2}, empty=True)
    nodes.init()
    nodes.until(nodes.is_level)
    nodes.session("a")
    nodes.run(10.0)
    assert refused(nodes, NEW) == "upgrade_not_finished"
    restart(nodes, "a", 2)
    nodes.run(10.0)
    assert nodes["a"].status().level == 1
    nodes.answer(finish(nodes))
    assert nodes["a"].status().level == 2


def test_the_founder_of_a_restored_cluster_survives_the_upgrade_of_its_peer(make: Make) -> None:
    """It reads level 2 without a restart, although the backup had to suit the earlier version."""
    nodes = make(newest={"a": 2, "b": 2, "c": 1}, empty=True)
    drive = Drive(Machine(1))
    drive.one(OpenSession("s", 60_000))
    nodes["a"].receive_backup("b", 0, backup_of(drive.machine))
    ask = Ask("a")
    nodes["a"].init(RestoreOptions("b"), ask.take)
    nodes.answer(ask)
    nodes.elect("b")
    restart(nodes, "c", 2)
    nodes.answer(finish(nodes, "b"))
    nodes.until(nodes.is_level)
    assert nodes["a"].status().level == 2


@pytest.mark.long
def test_an_upgrade_is_finished_after_the_set_time(make: Make) -> None:
    """The time begins when all nodes have the new version."""
    nodes = make(newest=1, finish_upgrade_after=60.0)
    nodes.elect("a")
    nodes.session("a")
    for name in "bc":
        restart(nodes, name, 2)
    nodes.run(70.0)
    assert nodes["b"].status().level == 1
    restart(nodes, "a", 2)
    nodes.run(50.0)
    assert nodes["b"].status().level == 1
    nodes.run(12.0)
    assert nodes["b"].status().level == 2


def test_the_time_until_an_upgrade_is_finished_begins_again_with_each_term(make: Make) -> None:
    """As a follower, the node does not notice that another one went back to the earlier version."""
    nodes = make(newest=1, finish_upgrade_after=10.0)
    nodes.elect("a")
    nodes.session("a")
    for name in "abc":
        restart(nodes, name, 2)

    def transfer(to: str) -> None:
        nodes[to].transfer(to, Ask(to).take)
        nodes.until(lambda: nodes.leader == to)
        nodes.run(1.0)

    transfer("a")
    transfer("b")
    restart(nodes, "c", 1)
    nodes.run(10.0)
    restart(nodes, "c", 2)
    transfer("a")
    assert nodes["a"].status().level == 1
    nodes.until(lambda: nodes["a"].status().level == 2, within=11.0)


def test_messages_of_a_later_version_are_ignored(make: Make) -> None:
    """Further fields are dropped; a node that sends unknown messages is not unreachable."""
    nodes = make()
    nodes.elect("a")
    nodes.run(0.1)
    nodes["b"].receive(nodes.admissions["a"].hello("b"), cbor.encode([22, 7, "a new field"]))
    nodes["b"].round()
    assert nodes["b"].counters.frames_refused == 0
    for _ in range(30):
        nodes["b"].receive(nodes.admissions["c"].hello("b"), cbor.encode([99, "a new message"]))
        nodes["b"].round()
    assert nodes["b"].counters.frames_refused == 30
    assert [node.state for node in nodes["b"].status().nodes] == ["leader", "follower", "follower"]


def test_a_diverged_node_stops_serving(make: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    """It hands over its leadership, and serves again when it has the right state."""
    monkeypatch.setattr(digests, "EVERY", 8)
    nodes = make(newest=2)
    nodes.elect("a")
    session = nodes.session("a")
    nodes["a"].machine.tokens.last += 1
    for _ in range(20):
        nodes.submit("b", KeepAlive(session))
        nodes.run(0.1)
    nodes.until(lambda: nodes.leader != "a" and nodes.leader is not None)
    with pytest.raises(errors.NotReady, match="differs from that of most nodes"):
        nodes.submit("a", KeepAlive(session))
    read = nodes.read("a")
    nodes.until(lambda: read.is_over)
    assert isinstance(read.error, errors.NotReady)
    status = nodes["a"].status()
    assert (status.ready, status.stale_ms) == (False, None)
    for name in "abc":
        assert [node.diverged for node in nodes[name].status().nodes] == [True, False, False]
        assert nodes[name].status().failures_tolerated == 0
    # It cannot become the leader, even if the other nodes have none.
    nodes.crash("b")
    nodes.run(5.0)
    assert nodes.leader == "c"
    nodes.start("b")
    restart(nodes, "a", 2)
    assert nodes["a"].status().ready
    nodes.granted("a", session, "lock")
