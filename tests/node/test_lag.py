"""Lag is a time. A follower that stays later than the majority is not ready."""

from __future__ import annotations

import itertools

import pytest

from coterie.api.cluster_symptoms import symptoms_of
from coterie.api.jobs import PutJob
from coterie.gateway.routes.cluster import cluster_view
from coterie.node.lag import Lag
from tests.node.nodes import Make, Nodes

INF = float("inf")


def write(nodes: Nodes, seconds: int) -> None:
    """Put 2 Mbit a second at the leader, in a few entries."""
    for _ in range(5 * seconds):
        nodes.submit("a", PutJob("t", bytes(50_000)))
        nodes.run(0.2)


def problems(nodes: Nodes) -> dict[str, str]:
    return {f"{s.reason} {s.name}".strip(): s.text for s in symptoms_of(cluster_view(nodes["a"]))}


@pytest.mark.long
def test_a_follower_on_a_full_link_is_not_ready(make: Make) -> None:
    """The reports of the leader are as late as its entries, so they show the follower no missing ones."""
    nodes = make()
    nodes.elect("a")
    nodes.slow_down("a", "b", mbit_per_s=1, ms=1)
    write(nodes, 20)
    assert [nodes[name].status().ready for name in "abc"] == [True, False, True]
    assert nodes["a"].status().failures_tolerated == 0
    # Half of the writes have arrived.
    assert 9_000 < (nodes["b"].stale_ms() or 0) < 12_000
    found = problems(nodes)
    assert [*found] == ["node_not_ready b", "no_spare_voter"]
    assert "behind the majority; messages wait on its link" in found["node_not_ready b"]
    assert all(abs(ms) < 1_000 for ms in nodes["b"].wall_clock.skews_ms().values())
    nodes.until(lambda: nodes["a"].status().failures_tolerated == 1, within=30)
    assert nodes["b"].applied_index == nodes["a"].applied_index
    assert problems(nodes) == {}


def test_writes_that_wait_for_a_late_follower_are_reported(make: Make) -> None:
    nodes = make()
    nodes.elect("a")
    nodes.slow_down("a", "b", mbit_per_s=1, ms=1)
    write(nodes, 20)
    nodes.crash("c")
    nodes.run(3)
    assert "so requests can time out" in problems(nodes)["node_lags b"]


def test_a_late_follower_stays_ready_if_the_majority_needs_it(make: Make) -> None:
    nodes = make()
    nodes.elect("a")
    for name in "bc":
        nodes.slow_down("a", name, mbit_per_s=1, ms=1)
    # As in an overload, both followers have more to do than they can finish.
    for _ in range(2):
        nodes.submit("a", PutJob("t", bytes(1_000_000)), timeout_ms=60_000)
    seen: set[str] = set()
    for _ in range(100):
        nodes.run(0.2)
        assert all(nodes[name].status().ready for name in "abc")
        seen |= problems(nodes).keys()
    assert seen == {"node_lags b", "node_lags c"}


@pytest.mark.parametrize("round_trip", [0.0, 0.5])
def test_a_distant_follower_is_not_late(make: Make, round_trip: float) -> None:
    """Even without the setting."""
    nodes = make(round_trip=round_trip)
    nodes.elect("a")
    for one, other in itertools.permutations("abc", 2):
        if "b" in (one, other):
            nodes.slow_down(one, other, mbit_per_s=100, ms=250)
    nodes.run(2)
    for _ in range(10):
        write(nodes, 1)
        assert problems(nodes) == {}


def test_only_the_lag_behind_the_majority_counts() -> None:
    lag = Lag()
    for own_s, others_s, is_late in (
        (3.0, [0, 0], False),
        (3.1, [0, 0], True),
        (1.1, [0, 0], True),
        (1.0, [0, 0], False),
        (25, [0, 23], False),
        (25, [0, INF], False),
        (25, [0, 0, 0, 25], True),
        (25, [0, 0, 25, 25], False),
    ):
        lag.compare(own_s, [own_s, *others_s])
        assert lag.is_late == is_late, (own_s, others_s)
