"""Several entries are in flight on a slow network, but no backlog moves into the log."""

from __future__ import annotations

import itertools

import pytest

from coterie.api.jobs import PutJob
from coterie.api.sessions import KeepAlive
from coterie.replication import positions
from coterie.wire.frames import AppendResponse
from tests.node.nodes import Ask, Make, Nodes
from tests.replication.group import STEP_S, carries

PUT = PutJob("t", b"x")
ROUND_TRIP_S = 0.06


def far_apart(make: Make) -> Nodes:
    nodes = make()
    nodes.elect("a")
    for source, target in itertools.permutations(nodes.names, 2):
        nodes.slow_down(source, target, mbit_per_s=1_000, ms=round(ROUND_TRIP_S / 2 * 1_000))
    nodes.run(1.0)
    return nodes


def put_in_each_step(nodes: Nodes, steps: int) -> list[Ask]:
    asks = []
    for _ in range(steps):
        asks.append(nodes.submit("a", PUT))
        nodes.step()
    return asks


def test_a_write_of_a_busy_leader_takes_one_round_trip(make: Make) -> None:
    nodes = far_apart(make)
    asks = put_in_each_step(nodes, 200)
    assert sum(not ask.is_over for ask in asks) * STEP_S <= 1.2 * ROUND_TRIP_S
    assert all(ask.is_over for ask in asks[: -round(1.2 * ROUND_TRIP_S / STEP_S)])
    assert nodes["a"].counters.entries_pipelined >= 100


@pytest.mark.parametrize(("sync_s", "entries"), [(0.0, range(15, 31)), (0.006, range(3, 5))])
def test_a_slow_disk_gets_fewer_entries(make: Make, sync_s: float, entries: range) -> None:
    nodes = far_apart(make)
    nodes.sync_s["a"] = sync_s
    put_in_each_step(nodes, 500)
    engine = nodes["a"].engine
    assert engine.last_index - engine.commit_index in entries


def test_the_leader_wakes_for_a_request_that_arrives_in_the_gap(make: Make) -> None:
    """The request itself causes no round, so the round before it must have set the time."""
    nodes = far_apart(make)
    leader = nodes["a"]
    nodes.submit("a", PUT)
    assert leader.round() == pytest.approx(0.002)
    wakes = nodes.wakes["a"]
    nodes.submit("a", PUT)
    assert nodes.wakes["a"] == wakes


@pytest.mark.parametrize(("job", "count"), [(PUT, 10_000), (PutJob("t", bytes(100_000)), 100)])
def test_a_keepalive_overtakes_a_backlog(make: Make, job: PutJob, count: int) -> None:
    nodes = far_apart(make)
    session = nodes.session("a")
    asks = [nodes.submit("a", job) for _ in range(count)]
    nodes.run(ROUND_TRIP_S * 0.9)
    nodes.answer(keepalive := nodes.submit("a", KeepAlive(session)))
    assert sum(ask.is_over and ask.index < keepalive.index for ask in asks) <= count / 4


def test_a_restarted_node_knows_what_was_committed_before_its_last_entry(make: Make) -> None:
    """No node without these entries may be elected, even if a majority are old copies."""
    nodes = far_apart(make)
    put_in_each_step(nodes, 100)
    committed = nodes["b"].engine.commit_index
    nodes.drop(carries(AppendResponse))
    put_in_each_step(nodes, 40)
    leader = nodes["a"].engine
    assert leader.last_index > leader.commit_index + 10
    nodes.crash("b")
    assert committed <= positions.last_committed(nodes.start("b").engine)[1] <= leader.commit_index
