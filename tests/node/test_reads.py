"""Reads: from a new read to its reply, or to its timeout."""

from __future__ import annotations

import itertools
from collections.abc import Iterator

import pytest

from coterie.errors import NoLeader
from coterie.node.pending import Reply, RequestAnswered, RequestFailed
from coterie.node.reads import Reads
from coterie.wire.frames import PeerMessage, ReadRequest, ReadResponse
from tests.replication.group import Group, library_clock


class Follower:
    """The reads of node b in a group that a leads, and the messages that they send."""

    def __init__(self, group: Group) -> None:
        self.group = group
        self.engine = group.engine("b")
        self.sent: list[PeerMessage] = []
        self.reads = Reads(
            self.engine,
            send=lambda _, message: self.sent.append(message),
            request_ids=itertools.count(1),
            ask_again_after=0.3,
        )

    def add(self, *, asks_at: float | None = None, deadline: float = 10.0) -> list[Reply]:
        """Add a read; return its replies."""
        replies: list[Reply] = []
        self.reads.add(replies.append, deadline)
        if asks_at is not None:
            self.reads.ask_leader(asks_at)
        return replies

    def respond(self, request_id: int, index: int | None) -> None:
        self.reads.on_response("a", ReadResponse(request_id, index), 0.0)
        self.reads.serve()


@pytest.fixture
def follower() -> Iterator[Follower]:
    with library_clock() as networks:
        group = Group(3, started=False)
        networks.append(group)
        for name in group.names:
            group.start(name)
        group.elect("a")
        group.commit(b"first")
        yield Follower(group)


def test_a_read_is_served_once_its_position_is_applied(follower: Follower) -> None:
    """Not earlier, and not twice."""
    replies, index = follower.add(asks_at=0.0), follower.engine.applied_index + 1
    follower.respond(1, index)
    assert (replies, follower.reads.has_new, follower.reads.has_confirmed) == ([], False, True)
    follower.group.commit(b"second")
    follower.reads.serve()
    follower.reads.serve()
    assert replies == [RequestAnswered(None, index)]
    assert not follower.reads.has_confirmed


def test_a_former_leader_confirms_no_reads(follower: Follower) -> None:
    """The next leader is asked."""
    replies = follower.add(asks_at=0.0)
    follower.respond(1, None)
    follower.reads.on_new_leader()
    assert follower.reads.has_new and replies == []


def test_a_lost_request_is_sent_again_by_its_own_age(follower: Follower) -> None:
    """A recent request is not repeated, and the response to any copy counts."""
    old, young = follower.add(asks_at=5.0), follower.add(asks_at=5.2)
    for _ in range(2):
        follower.reads.sweep(5.0 + 0.3, None)
    assert follower.sent == [ReadRequest(1), ReadRequest(2), ReadRequest(1)]
    follower.respond(1, 1)
    follower.respond(1, 2)
    assert (old, young) == ([RequestAnswered(None, follower.engine.applied_index)], [])
    assert not follower.reads.has_new


def test_a_read_times_out_in_every_state(follower: Follower) -> None:
    """A read changes nothing, so the error is definite."""
    confirmed = follower.add(asks_at=0.9, deadline=1.0)
    follower.respond(1, 99)
    asked, new = follower.add(asks_at=0.9, deadline=1.0), follower.add(deadline=1.0)
    follower.reads.sweep(1.0, None)
    follower.reads.sweep(2.0, None)
    for (reply,) in (confirmed, asked, new):
        assert isinstance(reply, RequestFailed) and reply.error.definite


def test_all_reads_get_the_error_of_the_node(follower: Follower) -> None:
    replies, error = follower.add(), NoLeader("no leader")
    follower.reads.sweep(1.0, error)
    assert replies == [RequestFailed(error)]


def test_closing_fails_all_reads(follower: Follower) -> None:
    asked, new = follower.add(asks_at=0.0), follower.add()
    follower.reads.close()
    assert [type(reply) for (reply,) in (asked, new)] == [RequestFailed, RequestFailed]
    assert not follower.reads.has_new
