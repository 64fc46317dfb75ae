"""Status of the peers, and whether they are reachable."""

from __future__ import annotations

from coterie.node.peers import NodeStatus, Peers
from coterie.wire.frames import Status


def word(role: str = "follower", applied: int = 5) -> Status:
    """Create a status message."""
    return Status(1, role, 3, applied, applied, "d", "http://b", "1", {})


def seen(peers: Peers, now: float, *, leader: str | None = None) -> NodeStatus:
    """Return the status of the first peer."""
    return peers.statuses(now, leader=leader, commit_index=9, skews_ms={"b": 5}, differing=())[0]


def test_a_peer_is_reachable_while_it_is_connected_and_sends_messages() -> None:
    """Both are required, because a connection to a process that hangs remains open for a while."""
    peers = Peers(["b"], fresh_for=1.0)
    assert (seen(peers, 0.0).state, seen(peers, 0.0).last_heard_ms) == ("unreachable", None)
    peers.connect("b")
    peers.note_frame("b", 4.0)
    peers.note("b", word(), 0.0)
    now = seen(peers, 4.5)
    assert (now.state, now.applied, now.lag, now.last_heard_ms) == ("follower", 5, 4, 500)
    assert seen(peers, 5.0).state == "unreachable"
    peers.note_frame("b", 5.0)
    peers.disconnect("b")
    assert (seen(peers, 5.0).state, peers.connected) == ("unreachable", [])


def test_the_leader_is_not_taken_from_the_status_of_a_peer() -> None:
    """A former leader may not know yet that it has been replaced."""
    peers = Peers(["b"], fresh_for=1.0)
    peers.connect("b")
    peers.note_frame("b", 0.0)
    peers.note("b", word(role="leader"), 0.0)
    assert seen(peers, 0.0).state == "follower"
    assert seen(peers, 0.0, leader="b").state == "leader"


def test_only_members_are_reported() -> None:
    """Other nodes may connect, to be added."""
    peers = Peers(["b"], fresh_for=1.0)
    peers.note_frame("x", 1.0)
    assert seen(peers, 1.0).id == "b"
    peers.follow(["x"])
    assert seen(peers, 1.0).id == "x"
    assert not peers.is_connected(None)
