"""A node with the name of a member, but with another data folder, counts in no majority."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from coterie.api.jobs import PutJob
from coterie.wire import frames
from coterie.wire.frames import PeerMessage, PreVoteResponse, SnapshotResponse, VoteResponse
from tests.node.nodes import Make, Nodes
from tests.replication.group import Kind, Packet, carries

either_folder = pytest.mark.parametrize(
    ("folder", "counts"), [("disk of b", True), ("another disk", False)]
)


def send_from_folder(nodes: Nodes, folder: str, kind: Kind) -> None:
    """Deliver these messages of b to a on a connection whose hello names this data folder."""
    hello = replace(nodes.admissions["b"].hello("a"), identity=folder)

    def deliver(packet: Packet) -> bool:
        if is_chosen := carries(kind, "b", "a")(packet):
            nodes["a"].receive(hello, packet.frame)
        return is_chosen

    nodes.drop(deliver)


@either_folder
@pytest.mark.parametrize("kind", [PreVoteResponse, VoteResponse])
def test_only_the_folder_of_a_member_elects_a_leader(
    make: Make, kind: Kind, folder: str, counts: bool
) -> None:
    nodes = make()
    nodes.elect("c")
    nodes.crash("c")
    # Only a can win.
    nodes.drop(carries(PreVoteResponse, "a"))
    send_from_folder(nodes, folder, kind)
    nodes.run(2.0)
    assert nodes.sent_by("b", kind)
    assert (nodes.leader == "a") == counts


@either_folder
def test_only_the_folder_of_a_member_confirms_writes_and_reads(
    make: Make, folder: str, counts: bool
) -> None:
    nodes = make()
    leader = nodes.elect("a")
    nodes.crash("c")
    send_from_folder(nodes, folder, PeerMessage)
    write, read = nodes.submit("a", PutJob("mail", b"")), nodes.read("a")
    nodes.run(0.1)
    # The response to a snapshot also confirms a heartbeat.
    response = SnapshotResponse(term=leader.engine.term, beat=1_000, index=0, offset=0)
    nodes.send("b", "a", frames.encode(response))
    nodes.run(0.1)
    assert nodes["b"].engine.last_index == leader.engine.last_index
    assert (write.is_over, read.is_over, leader.machine.counts().jobs == 1) == (counts,) * 3
