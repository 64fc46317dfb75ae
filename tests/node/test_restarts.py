"""A restart is quick, and a node that replays its log does not hold up the others."""

from __future__ import annotations

import logging

import pytest

from coterie.api.jobs import PutJob
from coterie.api.sessions import KeepAlive
from coterie.replication.base import EngineSettings
from tests.node.nodes import Ask, Make, Nodes


def renew(nodes: Nodes, count: int) -> None:
    session = nodes.session("a", nonce=f"at{nodes.steps}")
    for _ in range(count):
        nodes.answer(nodes.submit("a", KeepAlive(session)))


def test_work_causes_snapshots_and_the_log_stays_for_followers(make: Make) -> None:
    nodes = make(snapshot_steps=800, engine=EngineSettings(kept_entries=45))
    engine = nodes.elect().engine
    nodes.crash("c")
    renew(nodes, 40)
    nodes.run(0.3)
    assert engine.applied_index - engine.snapshots.latest.index < 15
    nodes.start("c")
    nodes.until(nodes.is_level)
    assert nodes["c"].engine.snapshots_installed == 0
    renew(nodes, 25)
    assert engine.snapshots.latest.index - engine.first_index == 46


def test_a_larger_state_waits_for_more_work(make: Make) -> None:
    nodes = make(1, snapshot_steps=800)
    engine = nodes.elect().engine
    for _ in range(4):
        nodes.answer(nodes.submit("a", PutJob("mail", bytes(60_000))))
    renew(nodes, 12)
    nodes.run(0.3)
    assert engine.snapshots.latest is None
    renew(nodes, 60)
    nodes.until(lambda: engine.snapshots.latest is not None, within=0.3)


def with_endless_replay(make: Make, names: str, seed: int = 0) -> Nodes:
    """Return a cluster that a has led, and in which some nodes have restarted, but apply nothing."""
    nodes = make(seed=seed, priority_after=1.0)
    nodes.elect()
    for _ in range(5):
        nodes.answer(nodes.submit("a", PutJob("mail", b"x")))
    nodes.until(nodes.is_level)
    nodes.engine_settings = EngineSettings(apply_entries_max=0)
    for name in names:
        nodes.restart(name, leader_priority=1)
    return nodes


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("with_leader_s", [0.0, 0.3])
def test_a_ready_node_goes_first(make: Make, seed: int, with_leader_s: float) -> None:
    """It needs the vote of the replaying node, which may not have received a commit index."""
    nodes = with_endless_replay(make, "b", seed)
    nodes.run(with_leader_s)
    nodes.crash("a")
    nodes.until(lambda: nodes.leader is not None)
    assert nodes.leader == "c"


def test_a_replaying_node_with_the_longest_log_is_elected(make: Make) -> None:
    nodes = with_endless_replay(make, "b")
    nodes.isolate("c")
    nodes.answer(nodes.submit("a", PutJob("mail", b"x")))
    nodes.crash("a")
    nodes.heal()
    nodes.until(lambda: nodes.leader == "b")


def test_nodes_that_all_replay_do_not_wait_for_each_other(make: Make) -> None:
    nodes = with_endless_replay(make, "abc")
    nodes.until(lambda: nodes.leader is not None, within=1.0)


def test_a_replaying_node_shows_its_progress_and_gets_no_leadership(
    make: Make, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    nodes = with_endless_replay(make, "b")
    nodes.run(3.0)
    left = nodes["a"].applied_index - 1
    assert nodes["a"].status().nodes[1].why_not_ready == f"replaying its log: {left} entries left"
    assert "replaying the log" in caplog.text
    assert nodes.leader == "a"
    ask = Ask("a")
    nodes["a"].transfer("b", ask.take)
    assert ask.error.code == "no_candidate"
