"""Leaders hand over to voters with a higher `leader_priority`."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from coterie.api.sessions import KeepAlive
from coterie.node import digests
from coterie.node.transfer import PRIORITY_FORGET_S, Priorities
from coterie.wire.frames import MembersRequest, TimeoutNow
from tests.node.nodes import Make, Nodes

WAIT_S = 2.0


def with_priorities(make: Make, **priorities: int) -> Nodes:
    """Return three nodes whose leader is a."""
    nodes = make(priority_after=WAIT_S, slow_disk_after=1.0)
    for name, priority in priorities.items():
        nodes.restart(name, leader_priority=priority)
    nodes.elect("a")
    return nodes


def test_the_highest_priority_leads_after_one_transfer(make: Make) -> None:
    nodes = with_priorities(make, b=1, c=2)
    term = nodes["a"].engine.term
    nodes.run(WAIT_S - 0.1)
    assert nodes.leader == "a"
    nodes.run(3 * WAIT_S)
    assert (nodes.leader, nodes["a"].engine.term) == ("c", term + 1)
    assert [node.leader_priority for node in nodes["a"].status().nodes] == [0, 1, 2]


def test_the_others_lead_while_the_preferred_node_is_down(make: Make) -> None:
    nodes = with_priorities(make, a=1)
    nodes.crash("a")
    nodes.session("b")
    nodes.start("a")
    nodes.until(lambda: nodes.leader == "a")


def test_a_manual_transfer_to_a_lower_priority_is_temporary(make: Make) -> None:
    nodes = with_priorities(make, a=1)
    nodes.elect("b")
    nodes.run(WAIT_S - 0.1)
    assert nodes.leader == "b"
    nodes.until(lambda: nodes.leader == "a")


def diverge(nodes: Nodes) -> None:
    session = nodes.session("a")
    nodes["b"].machine.tokens.last += 1_000
    for _ in range(10):
        nodes.answer(nodes.submit("a", KeepAlive(session)))
    nodes.until(lambda: nodes["b"].replica.digests.is_diverged)


HINDRANCES: dict[str, Callable[[Nodes], object]] = {
    "equal priority": lambda nodes: nodes.restart("b", leader_priority=0),
    "draining": lambda nodes: nodes["b"].drain(),
    "diverged": diverge,
    "learner": lambda nodes: nodes.change_members(MembersRequest(0, "demote", "b")),
    "not connected to a voter": lambda nodes: nodes.cut("b", "c", noticed=True),
}


@pytest.mark.parametrize("hindrance", HINDRANCES)
def test_no_transfer_is_attempted(
    make: Make, hindrance: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(digests, "EVERY", 8)
    nodes = with_priorities(make, b=1)
    nodes.sent.clear()
    HINDRANCES[hindrance](nodes)
    nodes.run(2 * WAIT_S)
    assert not nodes.sent_by("a", TimeoutNow)


def test_a_node_that_keeps_restarting_does_not_lead(make: Make) -> None:
    nodes = with_priorities(make, b=1)
    for _ in range(4):
        nodes.restart("b")
        nodes.run(0.75 * WAIT_S)
        assert nodes.leader == "a"


@pytest.mark.long
def test_a_slow_disk_counts_more_than_the_priority(make: Make) -> None:
    """Until it is fast again."""
    nodes = with_priorities(make, a=1)
    session, term = nodes.session("b"), nodes["a"].engine.term

    def write_for(seconds: float) -> None:
        for _ in range(int(seconds / 0.2)):
            nodes.answer(nodes.submit("b", KeepAlive(session)))
            nodes.run(0.2)

    nodes.sync_s |= {"a": 0.05, "b": 0.002, "c": 0.004}
    write_for(4 * WAIT_S)
    assert (nodes.leader, nodes["a"].engine.term) == ("b", term + 1)
    nodes.sync_s["a"] = 0.002
    write_for(2 * WAIT_S)
    assert nodes.leader == "a"


@pytest.mark.long
def test_failed_transfers_become_rare(make: Make, caplog: pytest.LogCaptureFixture) -> None:
    nodes = with_priorities(make, b=1)
    lost = nodes.drop(lambda packet: isinstance(packet.message, TimeoutNow))
    nodes.run(7 * WAIT_S)
    assert (nodes.leader, len(lost.caught)) == ("a", 2)
    assert caplog.text.count("leadership transfer failed") == 2
    nodes.session("a")


def test_the_wait_doubles_up_to_a_limit_and_is_reset_after_a_calm_time() -> None:
    priorities, now = Priorities(10.0), 0.0
    due_at: dict[str, float] = {}

    def wait_s() -> float:
        nonlocal now
        began = now
        while priorities.choose({"b": 1}, due_at, now) is None:
            now += 1.0
        return now - began

    assert [wait_s() for _ in range(8)] == [10, 20, 40, 80, 160, 320, 640, 640]
    now += PRIORITY_FORGET_S
    assert wait_s() == 10
