"""Nodes whose memory or disk is nearly full."""

from __future__ import annotations

import contextlib
from typing import Any

import pytest

from coterie import errors
from coterie.api.batch import Batch
from coterie.api.jobs import DeleteJob, PutJob
from coterie.api.locks import AcquireLock
from coterie.api.rooms import SetRoom
from coterie.api.schema.base import Command
from coterie.api.sessions import KeepAlive, OpenSession
from coterie.wire.frames import MembersRequest, Storage
from tests.node.nodes import Ask, Make, Nodes

PUT = PutJob("t", b"x")
MB = 1 << 20


def fill(nodes: Nodes, name: str, error: type[Exception], share: float) -> None:
    """Let a node report that it uses or needs this share of its memory or free disk space."""
    if error is errors.MemoryFull:
        nodes.memory[name] = share
    else:
        nodes.storage[name] = Storage(1_000 * MB, int(72 * MB / share), 0, None, None)
    nodes.run(2.0)


def change(nodes: Nodes, action: str, name: str) -> None:
    ask = Ask("a")
    nodes["a"].change_members(MembersRequest(0, action, name), ask.take)
    nodes.answer(ask)


@pytest.mark.parametrize("error", [errors.MemoryFull, errors.DiskFull])
@pytest.mark.parametrize(("share", "is_open"), [(0.85, True), (0.95, False)])
def test_a_full_voter_stops_growth_on_all_nodes(
    make: Make, error: type[Exception], share: float, is_open: bool
) -> None:
    """Above 80 %, jobs are refused, and above 90 % locks. Commands that free space are accepted."""
    nodes = make()
    nodes.elect()
    session = nodes.session("c")
    fill(nodes, "b", error, share)
    for name, command in (("b", PUT), ("c", Batch((KeepAlive(session), PUT)))):
        with pytest.raises(error, match="node b "):
            nodes.submit(name, command)
    assert "node b " in (nodes.nodes["c"].status().why_full or "")
    with contextlib.nullcontext() if is_open else pytest.raises(error):
        nodes.acquire("c", session, "x")
    nodes.answer(nodes.submit("c", Batch((KeepAlive(session), DeleteJob(1)))))
    fill(nodes, "b", error, 0.5)
    nodes.answer(nodes.submit("c", PUT))
    assert nodes.nodes["c"].status().why_full is None


def test_a_full_cluster_can_pause_a_room_but_not_add_one(make: Make) -> None:
    nodes, room = make(), SetRoom("r", 5, 1_000, 2)
    nodes.elect()
    nodes.answer(nodes.submit("a", room))
    fill(nodes, "b", errors.MemoryFull, 0.85)
    nodes.answer(nodes.submit("a", SetRoom("r", 1, 1_000, 2, paused=True)))
    for larger in (SetRoom("s", 5, 1_000, 2), SetRoom("r", 5, 1_000, 900)):
        with pytest.raises(errors.MemoryFull):
            nodes.submit("a", larger)


@pytest.mark.parametrize("error", [errors.MemoryFull, errors.DiskFull])
def test_a_full_learner_stops_nothing(make: Make, error: type[Exception]) -> None:
    """It becomes a voter only when it has enough space."""
    nodes = make()
    engine = nodes.elect().engine
    change(nodes, "demote", "c")
    fill(nodes, "c", error, 0.95)
    change(nodes, "promote", "c")
    nodes.run(2.0)
    for name in nodes.names:
        nodes.answer(nodes.submit(name, PUT))
    assert engine.members.voters == ("a", "b")
    fill(nodes, "c", error, 0.5)
    assert engine.members.voters == ("a", "b", "c")


def test_a_full_cluster_gets_a_new_voter(make: Make) -> None:
    """All nodes have the same state, so the replacement of a lost one is as full as the others."""
    nodes = make()
    engine = nodes.elect().engine
    change(nodes, "demote", "c")
    for name in nodes.names:
        fill(nodes, name, errors.MemoryFull, 0.85)
    change(nodes, "promote", "c")
    nodes.until(lambda: "c" in engine.members.voters)


def test_a_principal_gets_its_share_however_fast_it_sends(make: Make) -> None:
    """Requests that were accepted together are refused by the state machine, and later ones before the log."""
    nodes = make(access=True, memory_max=10 * MB)
    nodes.elect()
    nodes.run(2.0)
    assert nodes["b"].pools()["memory-bytes"].limit_of("ann") == MB
    put, asks = PutJob("t", b"x" * 100_000), [Ask("b") for _ in range(20)]
    for ask in asks:
        nodes["b"].submit(put, ask.take, principal="ann")
    nodes.run(1.0)
    assert len(nodes["c"].machine.jobs) == 10
    assert isinstance(asks[-1].error, errors.MemoryShareExceeded)
    assert " of 1,048,576 bytes" in asks[-1].error.detail
    with pytest.raises(errors.MemoryShareExceeded):
        nodes["c"].submit(put, Ask("c").take, principal="ann")
    nodes["c"].submit(put, (ask := Ask("c")).take, principal="bob")
    nodes.answer(ask)


@pytest.mark.parametrize("used", [0.1, 0.95], ids=["share", "node"])
def test_a_repeat_gets_its_first_response_although_the_memory_is_full(
    make: Make, used: float
) -> None:
    nodes = make(access=True, memory_max=10 * MB)
    nodes.elect()

    def put(node: str, key: str) -> object:
        command, ask = PutJob("t", b"x" * 600_000), Ask(node)
        nodes[node].submit(command, ask.take, key=key, fingerprint=b"f", principal="ann")
        return nodes.answer(ask)

    first = put("b", "first")
    fill(nodes, "b", errors.MemoryFull, used)
    assert put("c", "first") == first
    with pytest.raises(errors.MemoryFull):
        put("c", "second")


def test_a_hold_can_be_fetched_although_the_memory_is_full(make: Make) -> None:
    nodes = make(memory_max=10 * MB)
    nodes.elect()

    def send(command: Command) -> Any:
        nodes["c"].submit(command, (ask := Ask("c")).take)
        return nodes.answer(ask)

    session = send(OpenSession("nonce", 3_600_000)).session
    granted = send(AcquireLock(session, "a", hold=1))
    fill(nodes, "b", errors.MemoryFull, 0.99)
    assert send(AcquireLock(session, "a", hold=1)) == granted
    with pytest.raises(errors.MemoryFull):
        send(AcquireLock(session, "b", hold=2))


def test_shares_shrink_with_the_free_memory_of_the_fullest_voter(make: Make) -> None:
    nodes = make(access=True, memory_max=1_000 * MB)
    nodes.elect()
    fill(nodes, "b", errors.MemoryFull, 0.7)
    assert nodes["c"].pools()["memory-bytes"].limit_of("ann") == 50 * MB


@pytest.mark.parametrize("used", [0.8, 0.84])
def test_a_principal_with_almost_nothing_is_served_while_others_fill_the_memory(
    make: Make, used: float
) -> None:
    """The buffers of a flood count in no account, so the memory can be full before the pool is."""
    nodes = make(access=True, memory_max=1_000 * MB)
    nodes.elect()

    def put(principal: str, size: int) -> None:
        nodes["c"].submit(PutJob("t", b"x" * size), (ask := Ask("c")).take, principal=principal)
        nodes.answer(ask)

    for _ in range(3):
        put("greedy", 500_000)
    fill(nodes, "b", errors.MemoryFull, used)
    for _ in range(3):
        put("modest", 100_000)
    with pytest.raises(errors.MemoryFull):
        put("greedy", 1)
    fill(nodes, "b", errors.MemoryFull, 0.86)
    with pytest.raises(errors.MemoryFull):
        put("modest", 1)
