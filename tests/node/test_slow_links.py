"""Slow links lose no bytes, so nothing is sent twice, and the leader stays."""

from __future__ import annotations

import itertools

import pytest

from coterie.api.jobs import PutJob
from coterie.replication.engine import EngineSettings
from coterie.wire.frames import PreVoteRequest
from tests.node.nodes import Make, Nodes
from tests.replication.group import STEP_S, SlowLink

MB = 1_000_000


def slow_down(nodes: Nodes, mbit_per_s: int = 5) -> dict[str, SlowLink]:
    """Slow down all links; return them by the names of sender and receiver, such as "ab"."""
    nodes.sent.clear()
    return {
        source + target: nodes.slow_down(source, target, mbit_per_s=mbit_per_s, ms=70)
        for source, target in itertools.permutations(nodes.names, 2)
    }


def put(nodes: Nodes, name: str, count: int, size: int = MB) -> None:
    """Submit jobs at the same time, and wait for their outcomes."""
    job = PutJob("t", bytes(size))
    for ask in [nodes.submit(name, job, timeout_ms=60_000) for _ in range(count)]:
        nodes.answer(ask, within=60.0)


def assert_no_election(nodes: Nodes) -> None:
    assert nodes.leader == "a"
    assert not [packet for packet in nodes.sent if isinstance(packet.message, PreVoteRequest)]


@pytest.mark.parametrize(("size_mb", "mbit_per_s", "pause_s"), [(10, 5, 0.0), (20, 20, 0.5)])
def test_a_snapshot_is_sent_once(make: Make, size_mb: int, mbit_per_s: int, pause_s: float) -> None:
    """The leader needs this follower for its majority."""
    nodes = make(engine=EngineSettings(snapshot_bytes=size_mb * MB))
    leader = nodes.elect("a").engine
    term = leader.term
    nodes.crash("b")
    put(nodes, "a", size_mb)
    nodes.until(lambda: leader.first_index > 1)
    link = slow_down(nodes, mbit_per_s)["ab"]
    nodes.start("b")
    nodes.crash("c")
    nodes.run(2.0)
    link.paused_until = nodes.steps + round(pause_s / STEP_S)
    nodes.until(nodes.is_level, within=30.0)
    assert nodes["b"].engine.snapshots_installed == 1
    assert link.sent_bytes < 1.05 * size_mb * MB
    assert leader.is_leader and leader.term == term
    if not pause_s:
        assert_no_election(nodes)


def test_missed_entries_are_sent_once(make: Make) -> None:
    """One append takes much longer than an election timeout."""
    nodes = make()
    nodes.elect("a")
    nodes.crash("b")
    put(nodes, "a", 10)
    link = slow_down(nodes)["ab"]
    nodes.start("b")
    nodes.until(nodes.is_level, within=30.0)
    assert link.sent_bytes < 1.05 * 10 * MB
    assert_no_election(nodes)


def test_entries_in_transit_are_not_sent_again(make: Make) -> None:
    """The other follower is fast, so many entries are on their way to the slow one."""
    nodes = make()
    nodes.elect("a")
    link = nodes.slow_down("a", "b", mbit_per_s=5, ms=70)
    for _ in range(100):
        put(nodes, "a", 1, 10_000)
    nodes.until(nodes.is_level)
    assert link.sent_bytes < 1.05 * MB


@pytest.mark.parametrize("name", ["a", "b"])
def test_large_requests_are_sent_once(make: Make, name: str) -> None:
    """Responses of the follower wait behind its requests, and heartbeats behind the entries."""
    nodes = make()
    nodes.elect("a")
    nodes.crash("c")
    slow_down(nodes)
    put(nodes, name, 4)
    assert nodes[name].counters.commands_resent == 0
    assert_no_election(nodes)
