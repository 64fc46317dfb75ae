"""Nodes in different regions: the setting `round_trip_ms`."""

from __future__ import annotations

import itertools

import pytest
from structlog.testing import capture_logs

from coterie.api.sessions import KeepAlive
from coterie.app import log_round_trips, node_settings
from coterie.config.loading import load
from coterie.node.peers import round_trip_problems
from coterie.node.pending import RequestAnswered
from coterie.wire.frames import MembersRequest, ReadRequest
from tests.node.nodes import Ask, Make, Nodes
from tests.replication.group import STEP_S, SlowLink

ROUND_TRIP_MS = 240


class Regions:
    """Three nodes with a round trip of 240 ms, and a as their leader."""

    def __init__(self, make: Make, setting_ms: int = ROUND_TRIP_MS) -> None:
        config = load({"node": "a", "data": "data", "round_trip_ms": setting_ms}, {})
        settings = node_settings(config, memory_max=1 << 30)
        self.nodes: Nodes = make(engine=settings.engine, round_trip=settings.round_trip)
        self.nodes.elect("a")
        self.session = self.nodes.session("a", ttl_ms=3_600_000)
        self._links: dict[tuple[str, str], SlowLink] = {
            ends: self.nodes.slow_down(*ends, mbit_per_s=1_000, ms=ROUND_TRIP_MS // 2)
            for ends in itertools.permutations(self.nodes.names, 2)
        }
        self.nodes.run(1.0)

    def stall(self, name: str, seconds: float) -> None:
        """Stop the links of a node in both directions. No byte is lost."""
        for ends, link in self._links.items():
            if name in ends:
                link.paused_until = self.nodes.steps + round(seconds / STEP_S)

    def transfer_during_a_write(self) -> bool:
        """Ask a follower for a transfer while an entry is in flight; return whether it succeeded."""
        nodes = self.nodes
        nodes.until(nodes.is_level)
        nodes.run(0.5)
        leader = nodes.leader or ""
        target, asked = (name for name in nodes.names if name != leader)
        transfer = Ask(asked)
        nodes[asked].transfer(target, transfer.take)
        nodes.run(0.11)
        write = nodes.submit(leader, KeepAlive(self.session))
        nodes.until(lambda: transfer.is_over and write.is_over)
        return isinstance(transfer.replies[0], RequestAnswered) and nodes.leader == target


@pytest.mark.long
@pytest.mark.parametrize(("setting_ms", "is_stable"), [(0, False), (ROUND_TRIP_MS, True)])
def test_stalls_cause_no_election(make: Make, setting_ms: int, is_stable: bool) -> None:
    """The followers are in one region, so that their election would be over before the stall."""
    regions = Regions(make, setting_ms)
    nodes = regions.nodes
    for ends in itertools.permutations("bc"):
        nodes.slow_down(*ends, mbit_per_s=1_000, ms=2)
    term, were_healthy = nodes["a"].engine.term, []
    for number in range(10):
        regions.stall("a", 0.6)
        for _ in range(20 + number):
            nodes.run(0.05)
            statuses = [nodes[name].status() for name in nodes.names]
            were_healthy += [status.ready and status.failures_tolerated for status in statuses]
    assert all(were_healthy) == is_stable
    assert (nodes["a"].engine.term == term) == is_stable


@pytest.mark.long
@pytest.mark.parametrize(("setting_ms", "succeeds"), [(0, False), (ROUND_TRIP_MS, True)])
def test_transfers_succeed(make: Make, setting_ms: int, succeeds: bool) -> None:
    regions = Regions(make, setting_ms)
    assert all(regions.transfer_during_a_write() for _ in range(10)) == succeeds


def test_a_request_outlasts_a_failover(make: Make) -> None:
    regions = Regions(make)
    regions.nodes.crash("a")
    regions.nodes.answer(regions.nodes.submit("b", KeepAlive(regions.session)))


def test_a_read_is_requested_once(make: Make) -> None:
    nodes = Regions(make).nodes
    nodes.answer(nodes.read("b"))
    assert len(nodes.sent_by("b", ReadRequest)) == 1


def test_the_age_of_a_state_includes_the_way_from_the_leader(make: Make) -> None:
    nodes = Regions(make).nodes
    for _ in range(50):
        nodes.run(0.02)
        assert (nodes["b"].status().stale_ms or 0) >= ROUND_TRIP_MS // 2


def test_a_setting_that_is_too_low_is_logged_once(make: Make) -> None:
    nodes, logged = Regions(make, 100).nodes, set[str]()
    with capture_logs() as lines:
        for _ in range(10):
            nodes.run(1.0)
            log_round_trips(nodes["a"].status().nodes, logged)
    reasons = sorted(line["reason"] for line in lines)
    assert [reason[:13] for reason in reasons] == [f"{name} measures 24" for name in "abc"]
    assert reasons[0].endswith("ms to a voter, but has round_trip_ms = 100")


def test_a_stall_does_not_count_as_distance(make: Make) -> None:
    regions = Regions(make)
    nodes = regions.nodes
    nodes.run(7.0)
    regions.stall("a", 0.6)
    for _ in range(20):
        nodes.run(0.1)
        for node in nodes["a"].status().nodes:
            assert node.measured_round_trip_ms == pytest.approx(ROUND_TRIP_MS, abs=10)
        assert round_trip_problems(nodes["a"].status().nodes) == {}


def test_only_voters_must_have_the_same_setting(make: Make) -> None:
    nodes = make()
    nodes.elect("a")
    nodes.restart("c", round_trip=0.24)
    nodes.run(1.0)
    (problem,) = round_trip_problems(nodes["b"].status().nodes).values()
    assert problem == "round_trip_ms differs among the voters: a has 0, b has 0, c has 240"
    nodes.change_members(MembersRequest(0, "demote", "c"))
    nodes.slow_down("a", "c", mbit_per_s=1_000, ms=240)
    nodes.run(7.0)
    assert round_trip_problems(nodes["b"].status().nodes) == {}
