"""Founding a cluster: only if all nodes are empty, and only once."""

from __future__ import annotations

import pytest

from coterie.errors import CoterieError, Refused, ShuttingDown
from coterie.machine.machine import Machine
from coterie.node.founding import CONTACT_S
from coterie.node.recovery import RestoreOptions
from tests.node.nodes import Ask, Make, Nodes
from tests.node.test_recovery import backup_of
from tests.peers.introductions import admission, members_of


def init(nodes: Nodes, name: str) -> Ask:
    ask = Ask(name)
    nodes[name].init(None, ask.take)
    return ask


def refusal(nodes: Nodes, ask: Ask) -> CoterieError:
    nodes.until(lambda: ask.is_over)
    assert (ask.error.status, nodes[ask.node].engine.members) == (409, None)
    return ask.error


def test_empty_nodes_wait_for_init_and_accept_it_once(make: Make) -> None:
    nodes = make(empty=True)
    nodes.run(3.0)
    assert nodes.leader is None
    assert "of a, b, c, run coterie init --endpoints http://b" in nodes["b"].status().why_not_ready
    nodes.init("b")
    nodes.until(nodes.is_level)
    for name in nodes.names:
        members = nodes[name].engine.members.nodes
        assert {name: one.identity for name, one in members.items()} == {
            name: f"disk of {name}" for name in "abc"
        }
        with pytest.raises(Refused, match=f"{name} already belongs to a cluster") as refused:
            init(nodes, name)
        assert (refused.value.code, refused.value.retryable) == ("already_initialized", False)


def test_every_peer_must_respond(make: Make) -> None:
    nodes = make(empty=True)
    nodes.isolate("c")
    error = refusal(nodes, init(nodes, "a"))
    assert (error.code, error.retryable) == ("peers_missing", True)
    assert error.detail.startswith("no response from c;")
    again = init(nodes, "a")
    nodes.run(1.0)
    nodes.heal()
    nodes.answer(again)


def test_all_nodes_must_have_the_same_peers(make: Make) -> None:
    """Otherwise two groups with a common node could each found a cluster."""
    nodes = make(empty=True)
    nodes.crash("c")
    nodes.names += ("d",)
    nodes.start("c")
    nodes.names = nodes.names[:-1]
    error = refusal(nodes, init(nodes, "a"))
    assert (error.code, error.retryable) == ("peers_differ", False)
    assert "peers names a, b, c on a, but a, b, c, d on c" in error.detail


def test_a_node_in_contact_with_a_cluster_prevents_another_one(make: Make) -> None:
    """It may be a member that has lost its data."""
    nodes = make(empty=True)
    member = admission("n1", members=members_of("n1", "c"))
    member.committed = 1, 3
    nodes.admissions["c"].meet(member.hello("c"))
    error = refusal(nodes, init(nodes, "a"))
    assert error.code == "already_initialized"
    for words in (
        "n1 belongs to a cluster",
        "run coterie members replace c",
        "run coterie recover",
    ):
        assert words in error.detail
    assert "not a member of the cluster of n1" in nodes["c"].status().why_not_ready
    nodes.run(CONTACT_S)
    nodes.init("a")


def test_of_two_simultaneous_requests_one_succeeds(make: Make) -> None:
    nodes = make(empty=True)
    second, first = init(nodes, "b"), init(nodes, "a")
    with pytest.raises(Refused, match="another init is in progress at a"):
        init(nodes, "a")
    error = refusal(nodes, second)
    assert (error.code, error.retryable) == ("init_running", True)
    nodes.answer(first)
    nodes.until(nodes.is_level)


def test_a_node_that_stops_responds_to_the_request(make: Make) -> None:
    nodes = make(empty=True)
    ask = init(nodes, "a")
    nodes["a"].close()
    assert isinstance(ask.error, ShuttingDown)


def test_a_restore_can_be_repeated_if_a_peer_fails_while_it_is_prepared(make: Make) -> None:
    nodes, options = make(empty=True), RestoreOptions("saved")
    founder = nodes["a"]
    founder.receive_backup("saved", 0, backup_of(Machine()))
    founder.init(options, (first := Ask("a")).take)
    nodes.until(lambda: founder._founding._attempt.preparing is not None)
    nodes.crash("c")
    nodes.until(lambda: first.is_over, within=60)
    assert first.error.code == "peers_missing"
    nodes.start("c")
    founder.init(options, (second := Ask("a")).take)
    nodes.answer(second)
    assert founder.cluster_id is not None
