"""Three nodes with the real state machine: requests, changes of leader, reads, time, and shutdown.

The tests check what a client of one node observes while leaders change, messages are lost and disks
fail.
"""

from __future__ import annotations

import random

import pytest

from coterie import errors
from coterie.api.cluster import Storage
from coterie.api.jobs import PutJob
from coterie.api.locks import AcquireLock, LockGranted, LockHeld, LockReleased
from coterie.api.schema.base import Command, KeyReused, Queued, SessionExpired, SessionNotFound
from coterie.api.sessions import CloseSession, KeepAlive, OpenSession, SessionOpened, SessionRenewed
from coterie.api.tasks import NewTask, PutTasks
from coterie.machine.kernel.entry import RequestId
from coterie.node.pending import Reply, RequestAnswered, RequestFailed
from coterie.replication.engine import EngineSettings
from coterie.storage.journal import Journal
from coterie.wire.cbor import WireError
from coterie.wire.frames import (
    Append,
    AppendResponse,
    Forward,
    ForwardedRequest,
    ForwardRefused,
    MembersRequest,
    MembersResponse,
    PreVoteRequest,
    ReadRequest,
    ReadResponse,
    Status,
    TransferResponse,
)
from tests.node.nodes import Ask, Make, Nodes
from tests.replication.group import Packet, carries

SMALL = EngineSettings(
    snapshot_entries=20, snapshot_bytes=4_000, snapshot_chunk_bytes=300, snapshot_window_bytes=900
)
"""Frequent compaction and small chunks."""


def sessions_of(nodes: Nodes, name: str) -> int:
    """Return the number of sessions in the state of a node."""
    return len(nodes[name].machine.sessions)


# ---- requests -------------------------------------------------------------------------------


@pytest.mark.parametrize("asked", ["a", "b", "c"])
def test_a_node_applies_a_request_before_it_responds(make: Make, asked: str) -> None:
    """A client that stays on one node reads its own writes."""
    nodes = make()
    nodes.elect("a")
    ask = nodes.submit(asked, OpenSession("x", 60_000))
    outcome = nodes.answer(ask)
    assert isinstance(outcome, SessionOpened)
    assert ask.index == nodes[asked].applied_index == outcome.token
    assert nodes[asked].machine.sessions.get(outcome.session) is not None


def test_a_forwarded_request_gets_no_response_from_the_leader(make: Make) -> None:
    """The node that received the request responds when it applies the entry."""
    nodes = make()
    nodes.elect("a")
    mark = len(nodes.sent)
    nodes.answer(nodes.submit("b", OpenSession("x", 60_000)))
    moved = [p for p in nodes.sent[mark:] if not isinstance(p.message, Status)]
    forwards = [p for p in moved if isinstance(p.message, Forward)]
    assert [(p.source, p.target) for p in forwards] == [("b", "a")]
    assert all(isinstance(p.message, Forward | Append | AppendResponse) for p in moved)


@pytest.mark.parametrize("asked", ["a", "b"])
def test_nothing_waits_for_the_next_regular_tick(make: Make, asked: str) -> None:
    """Every important message causes a tick: a write and a read take the time of a few messages."""
    nodes = make()
    leader = nodes.elect("a")
    session = nodes.session("c")
    for _ in range(20):
        # A regular tick every 20 ms: two requests at all distances from it.
        nodes.run(0.002 * 11)
        began = nodes.steps
        write, read = nodes.submit(asked, KeepAlive(session)), nodes.read(asked)
        nodes.until(lambda write=write, read=read: write.is_over and read.is_over)  # type: ignore[misc]
        assert nodes.steps - began <= 6
    assert leader.settings.round_every == 0.02


def write_without_pauses(nodes: Nodes, command: Command, count: int) -> None:
    """Submit each command to the leader at the time of the previous response."""
    for _ in range(count):
        ask = nodes.submit("a", command)
        nodes.round("a")
        nodes.answer(ask)


def notified_since(nodes: Nodes, mark: int) -> list[str]:
    """Return the receivers of commit notifications."""
    sent = nodes.sent[mark:]
    return [p.target for p in sent if isinstance(p.message, Append) and not p.message.beat]


def test_entries_in_close_succession_replace_commit_notifications(make: Make) -> None:
    """Followers still learn of the last commit within milliseconds, and of a later one immediately."""
    nodes = make()
    leader = nodes.elect("a")
    renew = KeepAlive(nodes.session("a"))
    write_without_pauses(nodes, renew, 10)
    mark = len(nodes.sent)
    write_without_pauses(nodes, renew, 10)
    assert notified_since(nodes, mark) == []
    assert leader.round() < 0.003
    nodes.run(0.006)
    assert nodes["b"].applied_index == nodes["c"].applied_index == leader.applied_index
    mark = len(nodes.sent)
    write_without_pauses(nodes, renew, 1)
    assert notified_since(nodes, mark) == ["b", "c"]


def test_a_follower_whose_client_waits_is_always_notified_immediately(make: Make) -> None:
    """The other follower learns of the commit later."""
    nodes = make()
    nodes.elect("a")
    holder, waiter = nodes.session("a"), nodes.session("b")
    nodes.answer(nodes.submit("a", AcquireLock(holder, "orders")))
    waiting = nodes.submit("b", AcquireLock(waiter, "orders", wait_ms=5_000))
    write_without_pauses(nodes, KeepAlive(holder), 20)
    mark = len(nodes.sent)
    write_without_pauses(nodes, CloseSession(holder), 1)
    assert notified_since(nodes, mark) == ["b"]
    nodes.step()
    assert waiting.is_over


def test_idle_nodes_need_no_rounds_between_heartbeats(make: Make) -> None:
    """Their timers would use more CPU time than the heartbeats."""
    nodes = make()
    nodes.elect("a")
    nodes.run(0.5)
    longest = dict.fromkeys("abc", 0.0)
    for _ in range(250):
        nodes.step()
        longest = {name: max(pause, nodes[name].round()) for name, pause in longest.items()}
    assert longest == pytest.approx({"a": 0.1, "b": 0.2, "c": 0.2})


def test_an_election_takes_a_few_message_times_once_it_is_asked_for(make: Make) -> None:
    """Requests, responses and votes each cause a tick."""
    nodes = make()
    nodes.elect("a")
    nodes.crash("a")
    mark = len(nodes.sent)
    nodes.until(lambda: any(isinstance(p.message, PreVoteRequest) for p in nodes.sent[mark:]))
    began = nodes.steps
    nodes.until(lambda: nodes.leader is not None)
    assert nodes.steps - began <= 6


def test_listeners_are_notified_of_every_round_that_applied_entries(make: Make) -> None:
    """Once per round, on every node, until they are cancelled; also after a snapshot."""
    nodes = make()
    nodes.elect()
    heard: dict[str, list[int]] = {name: [] for name in "abc"}
    ends = [
        nodes[name].on_applied(
            lambda name=name: heard[name].append(nodes[name].machine.index)  # type: ignore[misc]
        )
        for name in "abc"
    ]
    nodes.session("b")
    nodes.until(lambda: nodes.is_level and all(heard.values()))
    top = nodes["a"].machine.index
    assert {indices[-1] for indices in heard.values()} == {top}
    assert all(indices == sorted(set(indices)) for indices in heard.values())
    for end in ends:
        end()
    nodes.session("c")
    nodes.until(lambda: nodes.is_level)
    assert {indices[-1] for indices in heard.values()} == {top}


def test_requests_that_wait_share_one_entry(make: Make) -> None:
    """While one entry is replicated, the next one is filled."""
    nodes = make()
    leader = nodes.elect("a")
    last, sealed = leader.engine.last_index, leader.counters.commands_sealed
    asks = [nodes.submit(name, OpenSession(f"x{n}", 60_000)) for name in "abc" for n in range(20)]
    nodes.until(lambda: all(ask.is_over for ask in asks))
    assert len({ask.outcome.session for ask in asks}) == 60  # type: ignore[union-attr]
    assert leader.engine.last_index - last <= 3
    assert leader.counters.commands_sealed == sealed + 60


def test_all_states_are_equal_after_work_at_all_nodes(make: Make) -> None:
    """The same log leads to the same digest."""
    nodes = make()
    nodes.elect("b")
    session = nodes.session("a")
    for number in range(30):
        nodes.answer(nodes.acquire("abc"[number % 3], session, f"lock {number % 7}"))
    nodes.until(nodes.is_level)
    assert len({nodes[name].machine.digest for name in "abc"}) == 1


def test_a_lost_request_is_sent_again_under_its_number(make: Make) -> None:
    """It is applied once, even if the lost copy arrives after all."""
    nodes = make()
    nodes.elect("a")
    lost = nodes.drop(carries(Forward), limit=1)
    ask = nodes.submit("b", OpenSession("x", 60_000))
    nodes.answer(ask)
    assert nodes["b"].counters.commands_resent == 1
    nodes.send_again(lost.caught[0])
    nodes.send_again(lost.caught[0])
    nodes.run(0.1)
    assert [sessions_of(nodes, name) for name in "abc"] == [1, 1, 1]


def test_a_request_just_taken_is_sent_once_though_the_sweep_is_due(make: Make) -> None:
    """A request that was never sent is not overdue; a second copy would make a refusal indefinite."""
    nodes = make()
    nodes.elect("a")
    for name in "abc":
        for _ in range(40):
            nodes.run(0.013)
            assert isinstance(
                nodes.answer(nodes.submit(name, OpenSession("x", 1_000))), SessionOpened
            )
    assert [nodes[name].counters.commands_resent for name in "abc"] == [0, 0, 0]


def test_a_request_in_the_log_of_a_lost_leader_is_applied_once(make: Make) -> None:
    """Its node sends it again to the next leader, whose log already contains it."""
    nodes = make()
    leader = nodes.elect("a")
    nodes.drop(carries(AppendResponse, target="a"))
    ask = nodes.submit("c", OpenSession("x", 60_000))
    nodes.until(lambda: nodes["c"].engine.last_index == leader.engine.last_index > 2)
    nodes.crash("a")
    nodes.heal()
    opened = nodes.answer(ask)
    assert isinstance(opened, SessionOpened)
    assert nodes["c"].counters.commands_resent == 1
    nodes.start("a")
    nodes.until(nodes.is_level)
    nodes.run(0.2)
    assert [sessions_of(nodes, name) for name in "abc"] == [1, 1, 1]


def test_a_request_lost_with_its_leader_is_brought_to_the_next(make: Make) -> None:
    """It was only in the queue of the former leader."""
    nodes = make()
    nodes.elect("a")
    nodes.drop(carries(Append, "a"))
    ask = nodes.submit("b", OpenSession("x", 60_000))
    nodes.run(0.02)
    nodes.crash("a")
    assert isinstance(nodes.answer(ask), SessionOpened)


def test_a_deposed_leaders_own_requests_are_brought_to_the_next(make: Make) -> None:
    """Its entry was overwritten; with the same number, the requests are applied once."""
    nodes = make()
    nodes.elect("a")
    nodes.isolate("a")
    ask = nodes.submit("a", OpenSession("x", 60_000))
    nodes.until(lambda: nodes.leader in ("b", "c"), within=3.0)
    nodes.heal()
    assert isinstance(nodes.answer(ask), SessionOpened)
    nodes.until(nodes.is_level)
    assert [sessions_of(nodes, name) for name in "abc"] == [1, 1, 1]


def test_requests_survive_a_planned_hand_over(make: Make) -> None:
    """No request fails while all nodes are under load."""
    nodes = make()
    nodes.elect("a")
    asks, done = [], Ask("c")
    nodes["c"].transfer("b", done.take)
    for number in range(50):
        for name in "abc":
            asks.append(nodes.submit(name, OpenSession(f"{name}{number}", 60_000)))
        nodes.step()
    nodes.until(lambda: all(ask.is_over for ask in asks) and done.is_over)
    assert nodes.leader == "b"
    assert len({ask.outcome.session for ask in asks}) == 150  # type: ignore[union-attr]
    nodes.until(nodes.is_level)
    assert sessions_of(nodes, "a") == 150


def test_an_idempotency_key_gives_the_first_answer_at_every_node(make: Make) -> None:
    """Also at another node; a different request with the same key is refused."""
    nodes = make()
    nodes.elect("a")
    first = nodes.answer(nodes.submit("b", OpenSession("x", 60_000), key="k", fingerprint=b"1"))
    again = nodes.answer(nodes.submit("c", OpenSession("y", 60_000), key="k", fingerprint=b"1"))
    other = nodes.answer(nodes.submit("a", OpenSession("z", 60_000), key="k", fingerprint=b"2"))
    assert first == again
    assert other == KeyReused("k")
    assert sessions_of(nodes, "c") == 1


def test_a_forward_that_reaches_no_leader_is_left_to_its_sender(make: Make) -> None:
    """A node that is not the leader neither queues nor answers it."""
    nodes = make()
    nodes.elect("a")
    request = ForwardedRequest(1, b"\x00")
    nodes.inject("c", "b", Forward(boot=1, ack=1, requests=(request,)))
    mark = len(nodes.sent)
    nodes.run(0.05)
    assert [p for p in nodes.sent[mark:] if isinstance(p.message, ForwardRefused | Forward)] == []


def test_nothing_that_carries_a_term_leaves_before_the_term_is_durable(make: Make) -> None:
    """Not only messages of the engine: the status of a node contains a term, too."""
    nodes = make()
    terms: set[int] = set()

    def look(packet: Packet) -> bool:
        term = getattr(packet.message, "term", 0)
        disk = nodes.disks[packet.source].copy(random.Random(0))
        disk.crash(power=True)
        journal = Journal.open(disk, segment_bytes=1 << 16, reserve=False)
        assert journal.getCurrentTerm() >= term, packet.message
        terms.add(term)
        return False

    nodes.copy(look)
    nodes.elect("a")
    nodes.elect("b")
    nodes.crash("b")
    nodes.until(lambda: nodes.leader is not None)
    nodes.start("b")
    nodes.until(nodes.is_level)
    assert len(terms) >= 3


# ---- definite and indefinite refusals -------------------------------------------------------


def test_a_node_with_too_many_requests_refuses_more(make: Make) -> None:
    """Overloaded, definite: it certainly does not happen."""
    nodes = make(pending_max=3)
    nodes.elect("a")
    asks = [nodes.submit("b", OpenSession(f"x{n}", 60_000)) for n in range(3)]
    with pytest.raises(errors.Overloaded) as caught:
        nodes.submit("b", OpenSession("more", 60_000))
    assert caught.value.definite
    nodes.until(lambda: all(ask.is_over for ask in asks))
    nodes.answer(nodes.submit("b", OpenSession("later", 60_000)))
    nodes.until(nodes.is_level)
    assert sessions_of(nodes, "a") == 4


@pytest.mark.parametrize("asked", ["a", "b"])
def test_a_full_queue_of_the_leader_is_a_definite_refusal(make: Make, asked: str) -> None:
    """At the leader and at a follower: Overloaded, definite for the first attempt."""
    nodes = make(queue_requests_max=4)
    nodes.elect("a")
    blocked = nodes.drop(carries(AppendResponse))
    first = nodes.submit(asked, OpenSession("first", 60_000))
    nodes.run(0.02)
    asks = [first, *(nodes.submit(asked, OpenSession(f"x{n}", 60_000)) for n in range(10))]
    nodes.run(0.02)
    blocked.end()
    nodes.until(lambda: all(ask.is_over for ask in asks))
    refused = [ask for ask in asks if isinstance(ask.replies[0], RequestFailed)]
    assert len(refused) == 6
    assert all(isinstance(r.error, errors.Overloaded) and r.error.definite for r in refused)
    nodes.until(nodes.is_level)
    assert sessions_of(nodes, "c") == 5


@pytest.mark.parametrize("asked", ["a", "b"])
def test_a_request_too_large_for_an_entry_is_refused_and_stops_no_leader(
    make: Make, asked: str
) -> None:
    """Its JSON may be within the limit, because numbers can be longer in the log."""
    nodes = make()
    nodes.elect("a")
    data = b"[" + b"1000000000000000.0," * 200 + b"0]"
    tasks = tuple(NewTask(f"t{number}", data, None) for number in range(1_000))
    with pytest.raises(errors.Refused) as caught:
        nodes.submit(asked, PutTasks("pool", tasks))
    assert (caught.value.code, caught.value.status, caught.value.definite) == (
        "too_large",
        413,
        True,
    )
    nodes.session(asked)
    assert nodes.leader == "a"


@pytest.mark.parametrize("asked", ["a", "b"])
def test_a_full_queue_keeps_no_place_of_a_client_that_is_gone(make: Make, asked: str) -> None:
    """More clients disconnect at once than the leader's queue can hold, while others fill it."""
    nodes = make(queue_requests_max=3)
    nodes.elect("a")
    holder = nodes.session("c", nonce="holder")
    nodes.granted("c", holder, "orders")
    sessions = [nodes.session("c", nonce=f"s{number}") for number in range(12)]
    waits = []
    for session in sessions:
        waits.append(nodes.acquire(asked, session, "orders", wait_ms=600_000))
        nodes.until(lambda: nodes[asked].parked == len(waits))
    blocked = nodes.drop(carries(AppendResponse))
    load = [nodes.submit("c", KeepAlive(holder)) for _ in range(10)]
    nodes.run(0.02)
    for wait in waits:
        nodes[asked].abandon(wait.handle)
    load += [nodes.submit(asked, KeepAlive(holder)) for _ in range(10)]
    nodes.run(0.02)
    blocked.end()
    nodes.until(lambda: nodes.waiters("a", "orders") == [], within=30.0)
    nodes.until(lambda: all(ask.is_over for ask in load))
    assert any(isinstance(ask.replies[0], RequestFailed) for ask in load)
    nodes.until(lambda: nodes[asked].in_progress == 0)


def test_a_refusal_of_a_repeat_is_indefinite(make: Make) -> None:
    """Another copy is in progress, so it may have happened."""
    nodes = make()
    nodes.elect("a")
    nodes.drop(carries(Forward))
    ask = nodes.submit("b", OpenSession("x", 60_000))
    nodes.until(lambda: len(nodes.sent_by("b", Forward)) == 2)
    nodes.inject(
        "a", "b", ForwardRefused(boot=nodes["b"].identity.boot, seqs=(1,), reason="overloaded")
    )
    nodes.step()
    assert isinstance(ask.error, errors.Overloaded)
    assert not ask.error.definite


def test_a_refusal_for_an_earlier_boot_is_ignored(make: Make) -> None:
    """Request numbers start again with every start."""
    nodes = make()
    nodes.elect("a")
    nodes.drop(carries(Forward), limit=1)
    ask = nodes.submit("b", OpenSession("x", 60_000))
    nodes.inject("a", "b", ForwardRefused(boot=0, seqs=(1,), reason="overloaded"))
    nodes.run(0.02)
    assert not ask.is_over
    assert isinstance(nodes.answer(ask), SessionOpened)


def test_without_a_leader_an_unsent_request_fails_definitely(make: Make) -> None:
    """NoLeader, definite, after a short wait."""
    nodes = make()
    nodes.elect("a")
    for name in nodes.names:
        nodes.isolate(name)
    nodes.until(lambda: all(nodes[name].engine.leader is None for name in "abc"))
    ask = nodes.submit("b", OpenSession("x", 60_000))
    nodes.run(2.0)
    assert not ask.is_over
    nodes.until(lambda: ask.is_over, within=2.0)
    assert isinstance(ask.error, errors.NoLeader) and ask.error.definite
    nodes.heal()
    nodes.until(nodes.is_level)
    nodes.run(1.5)
    assert sessions_of(nodes, "b") == 0


def test_a_write_is_refused_at_once_after_a_long_time_without_a_leader(make: Make) -> None:
    """Like a read, because another node may have a leader."""
    nodes = make()
    nodes.elect("a")
    nodes.isolate("c")
    nodes.run(4.0)
    ask = nodes.submit("c", OpenSession("x", 60_000))
    nodes.until(lambda: ask.is_over, within=0.2)
    assert isinstance(ask.error, errors.NoLeader) and ask.error.definite


def test_without_a_leader_a_sent_request_has_an_unknown_outcome(make: Make) -> None:
    """NoLeader, indefinite: the former leader may have received it."""
    nodes = make()
    nodes.elect("a")
    nodes.drop(carries(AppendResponse))
    asks = [
        nodes.submit("b", OpenSession("x", 60_000)),
        nodes.submit("a", OpenSession("y", 60_000)),
    ]
    nodes.run(0.02)
    for name in nodes.names:
        nodes.isolate(name)
    nodes.until(lambda: all(ask.is_over for ask in asks))
    for ask in asks:
        assert isinstance(ask.error, errors.NoLeader)
        assert not ask.error.definite


def test_a_request_can_wait_for_a_leader_until_its_timeout(make: Make) -> None:
    """Until its own deadline, whether a former leader may have received it or not; then it is
    executed once.
    """
    nodes = make()
    nodes.elect("a")
    nodes.drop(carries(AppendResponse))
    sent = nodes.submit("b", OpenSession("x", 60_000), timeout_ms=60_000, waits_for_leader=True)
    nodes.run(0.02)
    for name in nodes.names:
        nodes.isolate(name)
    nodes.until(lambda: all(nodes[name].engine.leader is None for name in "abc"))
    kept = nodes.submit("b", OpenSession("y", 60_000), timeout_ms=60_000, waits_for_leader=True)
    late = nodes.submit("b", OpenSession("z", 60_000), timeout_ms=5_000, waits_for_leader=True)
    nodes.run(10.0)
    assert late.error is not None and late.error.definite
    assert not sent.is_over and not kept.is_over
    nodes.heal()
    for ask in (sent, kept):
        assert isinstance(nodes.answer(ask), SessionOpened)
    nodes.until(nodes.is_level)
    assert sessions_of(nodes, "b") == 2


def test_a_minority_neither_writes_nor_reads(make: Make) -> None:
    """An isolated leader steps down; the other nodes elect a new one and continue."""
    nodes = make()
    nodes.elect("a")
    nodes.isolate("a")
    nodes.until(lambda: nodes["a"].engine.leader is None, within=1.0)
    write, read = nodes.submit("a", OpenSession("x", 60_000)), nodes.read("a")
    nodes.until(lambda: write.is_over and read.is_over)
    for ask in (write, read):
        assert isinstance(ask.error, errors.NoLeader) and ask.error.definite
    assert isinstance(nodes.answer(nodes.submit("b", OpenSession("y", 60_000))), SessionOpened)
    nodes.heal()
    nodes.until(nodes.is_level)
    assert sessions_of(nodes, "a") == 1


def test_a_request_that_is_not_applied_in_time_may_have_happened(make: Make) -> None:
    """Timeout, indefinite, after the time limit of the caller."""
    nodes = make()
    nodes.elect("a")
    nodes.drop(carries(AppendResponse))
    nodes.drop(carries(Forward))
    ask = nodes.submit("b", OpenSession("x", 60_000), timeout_ms=500)
    nodes.run(0.49)
    assert not ask.is_over
    nodes.until(lambda: ask.is_over, within=0.2)
    assert isinstance(ask.error, errors.Timeout)
    assert not ask.error.definite


# ---- parked requests ------------------------------------------------------------------------


def holder_and_waiter(nodes: Nodes) -> tuple[LockGranted, Ask, str]:
    """Acquire a lock at a, and wait for it at b; return the grant, the request and its session."""
    nodes.elect("a")
    first, second = nodes.session("a", nonce="one"), nodes.session("b", nonce="two")
    grant = nodes.granted("a", first, "orders")
    ask = nodes.acquire("b", second, "orders", wait_ms=60_000)
    nodes.until(lambda: nodes["b"].parked == 1)
    return grant, ask, second


def test_a_parked_request_is_answered_when_the_lock_falls_free(make: Make) -> None:
    """The later grant uses the same callback, and has a larger token."""
    nodes = make()
    grant, ask, second = holder_and_waiter(nodes)
    nodes.run(5.0)
    assert not ask.is_over
    assert nodes.answer(nodes.release("c", grant)) == LockReleased("orders")
    outcome = nodes.answer(ask)
    assert isinstance(outcome, LockGranted)
    assert outcome.session == second and outcome.token > grant.token


def test_a_parked_request_waits_as_long_as_it_asked_and_no_longer(make: Make) -> None:
    """Its wait is added to the request timeout; at the end, the response contains the holder."""
    nodes = make()
    nodes.elect("a")
    first, second = nodes.session("a", nonce="one"), nodes.session("b", nonce="two")
    nodes.granted("a", first, "orders")
    began = nodes.now()
    ask = nodes.submit("b", AcquireLock(second, "orders", wait_ms=3_000), timeout_ms=1_000)
    outcome = nodes.answer(ask)
    assert isinstance(outcome, LockHeld) and outcome.holder == first
    assert nodes.now() - began >= 3.0
    assert nodes.waiters("b", "orders") == []


def test_other_requests_of_its_node_do_not_disturb_a_parked_one(make: Make) -> None:
    """It stays in its queue, however many later requests are answered."""
    nodes = make()
    grant, ask, second = holder_and_waiter(nodes)
    for _ in range(20):
        nodes.answer(nodes.submit("b", KeepAlive(second)))
    assert nodes.waiters("c", "orders") == [second]
    nodes.release("a", grant)
    assert isinstance(nodes.answer(ask), LockGranted)


def test_a_parked_request_outlives_its_leader(make: Make) -> None:
    """It is in the state of every node, and is not sent again."""
    nodes = make()
    grant, ask, _ = holder_and_waiter(nodes)
    nodes.crash("a")
    nodes.until(nodes.is_level)
    assert nodes["b"].counters.commands_resent == 0
    nodes.release("c", grant)
    assert isinstance(nodes.answer(ask), LockGranted)


def test_hanging_up_a_parked_request_frees_its_place(make: Make) -> None:
    """A command removes it on every node; the next request gets the lock, and no reply is sent."""
    nodes = make()
    grant, ask, _ = holder_and_waiter(nodes)
    third = nodes.session("c", nonce="three")
    behind = nodes.acquire("c", third, "orders", wait_ms=60_000)
    nodes.until(lambda: len(nodes.waiters("a", "orders")) == 2)
    nodes["b"].abandon(ask.handle)
    nodes.until(lambda: all(nodes.waiters(name, "orders") == [third] for name in "abc"))
    nodes.release("a", grant)
    assert isinstance(nodes.answer(behind), LockGranted)
    nodes.run(0.5)
    assert ask.replies == []
    assert nodes["b"].in_progress == nodes["b"].parked == 0


def test_a_request_abandoned_before_it_was_sent_is_never_executed(make: Make) -> None:
    """Nothing remains."""
    nodes = make()
    nodes.elect("a")
    ask = nodes.submit("b", OpenSession("x", 60_000))
    nodes["b"].abandon(ask.handle)
    nodes.run(0.5)
    assert sessions_of(nodes, "a") == 0
    assert (ask.replies, nodes["b"].in_progress) == ([], 0)


def test_a_request_abandoned_in_flight_leaves_its_queue(make: Make) -> None:
    """The request was sent, but not applied yet."""
    nodes = make()
    nodes.elect("a")
    first, second = nodes.session("a", nonce="one"), nodes.session("b", nonce="two")
    nodes.granted("a", first, "orders")
    ask = nodes.acquire("b", second, "orders", wait_ms=60_000)
    nodes.step()
    nodes["b"].abandon(ask.handle)
    nodes.run(0.2)
    assert nodes.waiters("a", "orders") == []
    assert (ask.replies, nodes["b"].in_progress) == ([], 0)


def test_abandoning_twice_or_an_unknown_request_does_nothing(make: Make) -> None:
    """Handles may be outdated."""
    nodes = make()
    _, ask, _ = holder_and_waiter(nodes)
    for handle in (ask.handle, ask.handle, 999):
        nodes["b"].abandon(handle)
    nodes.run(0.2)
    assert nodes.waiters("a", "orders") == []


def test_a_place_is_freed_even_if_the_leader_is_lost_meanwhile(make: Make) -> None:
    """No other node would remove it: the command is repeated until it is applied."""
    nodes = make()
    _, ask, _ = holder_and_waiter(nodes)
    for name in "abc":
        nodes.isolate(name)
    nodes.until(lambda: nodes["b"].engine.leader is None)
    nodes["b"].abandon(ask.handle)
    nodes.run(5.0)
    nodes.heal()
    nodes.until(lambda: nodes.leader and all(not nodes.waiters(n, "orders") for n in "abc"))


def test_a_wait_that_is_over_for_its_node_is_over_for_the_machine(make: Make) -> None:
    """Cluster time stood still: the state machine would continue the wait without a client."""
    nodes = make()
    nodes.elect("a")
    first, second = nodes.session("a", nonce="one"), nodes.session("b", nonce="two")
    nodes.granted("a", first, "orders")
    ask = nodes.submit("b", AcquireLock(second, "orders", wait_ms=3_000), timeout_ms=1_000)
    nodes.until(lambda: nodes["b"].parked == 1)
    for name in "abc":
        nodes.isolate(name)
    nodes.until(lambda: ask.is_over)
    assert isinstance(ask.error, errors.Timeout) and not ask.error.definite
    nodes.heal()
    nodes.until(nodes.is_level)
    nodes.run(0.5)
    assert nodes.waiters("a", "orders") == []
    assert nodes["b"].in_progress == 0


def test_a_restart_removes_the_queue_entries_of_the_earlier_boot(make: Make) -> None:
    """A restarted node has no waits, and reports this before any client sends a request."""
    nodes = make()
    _, _, second = holder_and_waiter(nodes)
    nodes.crash("b")
    nodes.run(0.2)
    assert nodes.waiters("a", "orders") == [second]
    nodes.start("b")
    nodes.until(lambda: nodes.waiters("a", "orders") == [])


def test_a_late_request_of_an_earlier_boot_is_ignored(make: Make) -> None:
    """It has no client any more, so it must not take effect."""
    nodes = make()
    nodes.elect("a")
    late = nodes.drop(carries(Forward, "b"), limit=1)
    nodes.submit("b", OpenSession("old", 60_000))
    nodes.run(0.02)
    nodes.crash("b")
    nodes.start("b")
    nodes.session("b", nonce="new")
    nodes.send_again(late.caught[0])
    nodes.run(0.2)
    assert [sessions_of(nodes, name) for name in "abc"] == [1, 1, 1]


# ---- snapshots ------------------------------------------------------------------------------


def work(nodes: Nodes, name: str, count: int = 40) -> None:
    """Write enough entries to compact the log."""
    session = nodes.session(name, nonce="work")
    for _ in range(count):
        nodes.answer(nodes.submit(name, KeepAlive(session)))


def test_an_answer_that_comes_within_a_snapshot_is_given(make: Make) -> None:
    """The request was applied while its node was disconnected; the state contains the outcome."""
    nodes = make(engine=SMALL)
    nodes.elect("a")
    nodes.cut("a", "c")
    nodes.cut("b", "c")
    ask = nodes.submit("c", OpenSession("x", 60_000), timeout_ms=60_000)
    nodes.until(lambda: sessions_of(nodes, "a") == 1)
    work(nodes, "a")
    assert not ask.is_over
    nodes.heal()
    opened = nodes.answer(ask)
    assert nodes["c"].engine.snapshots_installed == 1
    assert isinstance(opened, SessionOpened) and opened.session in {
        s.id for s in nodes["a"].machine.sessions
    }


def test_a_grant_that_comes_within_a_snapshot_is_given(make: Make) -> None:
    """The request was parked when its node was disconnected."""
    nodes = make(engine=SMALL)
    grant, ask, second = holder_and_waiter(nodes)
    nodes.isolate("b")
    nodes.answer(nodes.release("a", grant))
    work(nodes, "a")
    assert nodes.holder("a", "orders") == second
    assert not ask.is_over
    nodes.heal()
    outcome = nodes.answer(ask)
    assert nodes["b"].engine.snapshots_installed == 1
    assert isinstance(outcome, LockGranted) and outcome.session == second


@pytest.mark.parametrize("when", ["before", "after"])
def test_a_grant_within_a_snapshot_is_given_though_its_node_asked_something_else(
    make: Make, when: str
) -> None:
    """Its later requests acknowledge earlier outcomes, but not one that it has not received."""
    nodes = make(engine=SMALL)
    grant, ask, second = holder_and_waiter(nodes)
    if when == "before":
        nodes.answer(nodes.submit("b", KeepAlive(second)))
    nodes.cut("a", "b")
    nodes.cut("c", "b")
    nodes.answer(nodes.release("a", grant))
    if when == "after":
        nodes.submit("b", KeepAlive(second))
        nodes.until(lambda: nodes["a"].machine.requests.origins["b"].ack > ask.handle)
    work(nodes, "a")
    nodes.heal()
    outcome = nodes.answer(ask)
    assert nodes["b"].engine.snapshots_installed == 1
    assert isinstance(outcome, LockGranted) and outcome.session == second
    nodes.answer(nodes.submit("b", KeepAlive(second)))
    nodes.answer(nodes.submit("b", KeepAlive(second)))
    assert ask.handle not in nodes["a"].machine.requests.origins["b"].by_seq


def test_a_request_still_queued_within_a_snapshot_stays_parked(make: Make) -> None:
    """It is answered later, like any other."""
    nodes = make(engine=SMALL)
    grant, ask, _ = holder_and_waiter(nodes)
    nodes.isolate("b")
    work(nodes, "a")
    nodes.heal()
    nodes.until(lambda: nodes["b"].engine.snapshots_installed == 1 and nodes.is_level())
    assert nodes["b"].parked == 1 and not ask.is_over
    nodes.release("c", grant)
    assert isinstance(nodes.answer(ask), LockGranted)


def test_a_request_queued_while_its_node_was_cut_off_is_parked_by_the_snapshot(make: Make) -> None:
    """It had been sent, but its node did not know that it was queued."""
    nodes = make(engine=SMALL)
    nodes.elect("a")
    first, second = nodes.session("a", nonce="one"), nodes.session("c", nonce="two")
    grant = nodes.granted("a", first, "orders")
    nodes.cut("a", "c")
    nodes.cut("b", "c")
    ask = nodes.submit("c", AcquireLock(second, "orders", wait_ms=60_000), timeout_ms=60_000)
    nodes.until(lambda: nodes.waiters("a", "orders") == [second])
    work(nodes, "a")
    nodes.heal()
    nodes.until(lambda: nodes["c"].parked == 1)
    nodes.release("b", grant)
    assert isinstance(nodes.answer(ask), LockGranted)


def test_an_abandoned_queue_entry_in_a_snapshot_is_removed(make: Make) -> None:
    """The request was abandoned while its node was disconnected, but queued anyway."""
    nodes = make(engine=SMALL)
    nodes.elect("a")
    first, second = nodes.session("a", nonce="one"), nodes.session("c", nonce="two")
    nodes.granted("a", first, "orders")
    nodes.cut("a", "c")
    nodes.cut("b", "c")
    ask = nodes.submit("c", AcquireLock(second, "orders", wait_ms=600_000), timeout_ms=500)
    nodes.until(lambda: nodes.waiters("a", "orders") == [second])
    nodes.until(lambda: ask.is_over)
    work(nodes, "a")
    nodes.heal()
    nodes.until(lambda: nodes["c"].engine.snapshots_installed == 1)
    nodes.until(nodes.is_level)
    nodes.run(0.5)
    assert nodes.waiters("a", "orders") == []


def test_the_settings_do_not_change_the_members(make: Make) -> None:
    """With two new nodes, it would be a majority of five that does not know the earlier entries."""
    nodes = make()
    nodes.elect("a")
    nodes.crash("c")
    nodes.session("a")
    nodes.names = ("a", "b", "c", "d", "e")
    members = nodes.start("c").engine.members
    assert members is not None
    assert members.voters == ("a", "b", "c")
    nodes.until(nodes.is_level)


def test_a_node_comes_back_with_the_state_of_its_snapshot(make: Make) -> None:
    """Sessions, locks and outcomes survive a power loss of all nodes."""
    nodes = make(engine=SMALL)
    nodes.elect("a")
    grant = nodes.granted("a", nodes.session("a"), "orders")
    work(nodes, "a")
    before = nodes["a"].machine.digest
    for name in "abc":
        nodes.crash(name)
    for name in "abc":
        nodes.start(name)
    nodes.until(nodes.is_level)
    assert nodes.holder("c", "orders") == grant.session
    assert [nodes[name].machine.digest for name in "abc"] == [before] * 3


# ---- reads ----------------------------------------------------------------------------------


@pytest.mark.parametrize("asked", ["a", "b", "c"])
def test_a_read_at_any_node_sees_every_write_acknowledged_before_it(make: Make, asked: str) -> None:
    """Whichever node acknowledged the write."""
    nodes = make()
    nodes.elect("a")
    for number, writer in enumerate("abcabc"):
        session = nodes.session(writer, nonce=f"x{number}")
        read = nodes.read(asked)
        nodes.until(lambda read=read: read.is_over)  # type: ignore[misc]
        assert read.outcome is None
        assert nodes[asked].machine.sessions.get(session) is not None


def test_a_read_at_a_lagging_follower_waits_for_the_log(make: Make) -> None:
    """It never returns the outdated state of the follower."""
    nodes = make()
    nodes.elect("a")
    held = nodes.hold(carries(Append, target="b"))
    session = nodes.session("a")
    read = nodes.read("b")
    nodes.run(0.25)
    assert not read.is_over
    held.release()
    nodes.until(lambda: read.is_over)
    assert nodes["b"].machine.sessions.get(session) is not None


def test_reads_of_one_moment_share_one_question(make: Make) -> None:
    """They need no log entry."""
    nodes = make()
    leader = nodes.elect("a")
    last, mark = leader.engine.last_index, len(nodes.sent)
    reads = [nodes.read("b") for _ in range(50)]
    nodes.until(lambda: all(read.is_over for read in reads))
    assert len([p for p in nodes.sent[mark:] if isinstance(p.message, ReadRequest)]) == 1
    assert leader.engine.last_index == last


def test_an_isolated_leader_gives_no_read_an_old_answer(make: Make) -> None:
    """Neither its own reads, nor those of another node."""
    nodes = make()
    nodes.elect("a")
    nodes.isolate("a")
    read = nodes.read("a")
    nodes.until(lambda: nodes.leader in ("b", "c"), within=3.0)
    session = nodes.session("b")
    nodes.run(0.5)
    if read.is_over:
        assert isinstance(read.error, errors.NoLeader) and read.error.definite
    nodes.heal()
    late = nodes.read("a")
    nodes.until(lambda: late.is_over and read.is_over)
    assert isinstance(late.replies[0], RequestAnswered)
    assert nodes["a"].machine.sessions.get(session) is not None


def test_a_lost_question_is_asked_again(make: Make) -> None:
    """Also if the answer was lost."""
    for kind in (ReadRequest, ReadResponse):
        nodes = make()
        nodes.elect("a")
        nodes.drop(carries(kind), limit=1)
        read = nodes.read("b")
        nodes.until(lambda read=read: read.is_over, within=1.0)  # type: ignore[misc]
        assert read.outcome is None


def test_a_lost_question_is_asked_again_while_others_are_answered(make: Make) -> None:
    """A constant stream of reads does not delay the repetition of a lost question."""
    nodes = make()
    nodes.elect("a")
    lost = nodes.drop(carries(ReadRequest, target="a"), limit=1)
    read = nodes.read("b", timeout_ms=3_000)
    nodes.until(lambda: bool(lost.caught))
    for _ in range(20):
        other = nodes.read("b")
        nodes.run(0.05)
        assert other.is_over
    assert read.is_over
    assert read.outcome is None


def test_a_late_answer_to_a_read_counts(make: Make) -> None:
    """A leader with a slow disk answers after the question was repeated, every time."""
    nodes = make()
    nodes.elect("a")
    answers = nodes.drop(carries(ReadResponse, target="b"))
    read = nodes.read("b")
    nodes.run(0.5)
    assert len(answers.caught) > 1
    nodes.drop(carries(ReadRequest))
    answers.end()
    nodes.send_again(answers.caught[0])
    nodes.run(0.01)
    assert read.is_over
    assert read.outcome is None


def test_a_read_asked_of_a_lost_leader_is_answered_by_the_next(make: Make) -> None:
    """The client does not notice this."""
    nodes = make()
    nodes.elect("a")
    nodes.drop(carries(ReadRequest), limit=1)
    read = nodes.read("b")
    nodes.step()
    nodes.crash("a")
    nodes.until(lambda: read.is_over)
    assert isinstance(read.replies[0], RequestAnswered)


def test_a_read_confirmation_for_an_earlier_boot_is_ignored(make: Make) -> None:
    """It contains an index from before the restart, so later writes would be missing."""
    nodes = make()
    nodes.elect("a")
    answers = nodes.drop(carries(ReadResponse, target="b"))
    nodes.read("b")
    nodes.until(lambda: bool(answers.caught))
    old = answers.caught[0]
    nodes.crash("b")
    nodes.start("b")
    nodes.until(nodes.is_level)
    held = nodes.hold(lambda p: carries(Append, target="b")(p) and bool(p.message.entries))
    session = nodes.session("a")
    read = nodes.read("b")
    nodes.run(0.01)
    nodes.send_again(old)
    nodes.run(0.01)
    assert nodes["b"].machine.sessions.get(session) is None
    assert not read.is_over
    answers.end()
    held.release()
    nodes.until(lambda: read.is_over)
    assert nodes["b"].machine.sessions.get(session) is not None


def test_a_read_without_an_answer_in_time_fails_definitely(make: Make) -> None:
    """A read changes nothing, so it certainly did not happen."""
    nodes = make()
    nodes.elect("a")
    nodes.drop(carries(ReadRequest))
    read = nodes.read("b", timeout_ms=700)
    nodes.until(lambda: read.is_over)
    assert isinstance(read.error, errors.Timeout) and read.error.definite


# ---- time -----------------------------------------------------------------------------------


def test_a_session_ends_by_itself_when_its_time_is_up_and_not_before(make: Make) -> None:
    """An idle leader writes an entry when the deadline is due, and two per second before."""
    nodes = make()
    leader = nodes.elect("a")
    session = nodes.session("b", ttl_ms=3_000)
    began = nodes.now()
    grant = nodes.granted("b", session, "orders")
    last = leader.engine.last_index
    nodes.until(lambda: nodes["c"].machine.sessions.get(session) is None)
    # The time of the entry counts, which the leader set a step or two before the response.
    assert nodes.now() - began >= 2.99
    assert nodes.now() - began < 3.05
    assert leader.engine.last_index == last + 6
    assert nodes.holder("a", "orders") is None
    assert nodes.answer(nodes.release("a", grant)) == SessionExpired(session)


@pytest.mark.parametrize("seed", range(5))
def test_no_change_of_leader_ends_a_session_early(make: Make, seed: int) -> None:
    """Cluster time stands still without a leader, and no leader's clock jumps ahead."""
    nodes = make(seed=seed)
    rng = random.Random(seed)
    nodes.until(nodes.is_level)
    session = nodes.session("a", ttl_ms=6_000)
    began = nodes.now()
    for _ in range(3):
        nodes.run(rng.uniform(0.2, 0.8))
        leader = nodes.leader
        assert leader is not None
        nodes.crash(leader)
        nodes.until(lambda: nodes.leader is not None, within=5.0)
        nodes.run(rng.uniform(0, 0.5))
        nodes.start(leader)
        nodes.until(nodes.is_level)

    def is_gone() -> bool:
        return nodes[nodes.leader or "a"].machine.sessions.get(session) is None

    nodes.until(is_gone, within=30.0)
    assert nodes.now() - began >= 5.99


def test_no_time_passes_for_a_lease_without_a_leader(make: Make) -> None:
    """Also on the clock of a former leader that becomes leader again."""
    nodes = make()
    nodes.elect("a")
    session = nodes.session("a", ttl_ms=4_000)
    for name in "abc":
        nodes.isolate(name)
    nodes.run(6.0)
    assert nodes["a"].engine.leader is None
    nodes.heal()
    nodes.elect("a")
    nodes.run(0.5)
    assert nodes.answer(nodes.submit("b", KeepAlive(session))) == SessionRenewed(session, 4_000)


def restart(nodes: Nodes, names: str) -> None:
    """Kill these nodes at the same time and start them again."""
    for name in names:
        nodes.crash(name)
    for name in names:
        nodes.start(name)


@pytest.mark.parametrize("times", [1, 5])
@pytest.mark.parametrize("names", ["abc", "ab"])
@pytest.mark.long
def test_a_restart_of_an_idle_cluster_gives_no_lease_its_time_again(
    make: Make, names: str, times: int
) -> None:
    """Each restart may add the time without a leader and half a second."""
    nodes = make()
    nodes.elect("a")
    # Only a restarted node can become the next leader.
    nodes.drop(carries(PreVoteRequest, "c"))
    session = nodes.session("c", ttl_ms=20_000)
    began, led = nodes.now(), 0.0
    for _ in range(times):
        nodes.run(12.0 / times)
        led += 12.0 / times
        restart(nodes, names)
        nodes.until(nodes.is_level)
    back = nodes.now()
    nodes.until(lambda: nodes["c"].machine.sessions.get(session) is None, within=20.0)
    assert nodes.now() - began >= 20.0
    assert led + nodes.now() - back < 20.0 + 0.6 * times


def test_a_cluster_without_deadlines_writes_nothing_while_it_is_idle(make: Make) -> None:
    """Entries with only the time are written only while there are deadlines."""
    nodes = make()
    leader = nodes.elect("a")
    nodes.answer(nodes.submit("b", PutJob("t", b"x")))
    last = leader.engine.last_index
    nodes.run(5.0)
    assert leader.engine.last_index == last


def test_no_lease_ends_by_a_time_in_which_the_leader_stood_still(make: Make) -> None:
    """All nodes were suspended, or the leader's clock jumped: no session could be renewed, and an
    old response arrived.
    """
    nodes = make()
    nodes.elect("a")
    session = nodes.session("b", ttl_ms=5_000)
    answers = nodes.hold(carries(AppendResponse, target="a"))
    nodes.run(0.3)
    nodes.steps += 30_000 // 2
    answers.release()
    nodes.run(2.0)
    assert nodes["a"].engine.term == 1
    assert nodes["b"].machine.sessions.get(session) is not None
    nodes.until(lambda: sessions_of(nodes, "b") == 0)


def test_a_deposed_leader_drops_its_queued_requests(make: Make) -> None:
    """Every node sends its unresolved requests to the next leader itself."""
    nodes = make(engine=EngineSettings(window=1))
    leader = nodes.elect("a")
    before = leader.counters.commands_sealed
    nodes.drop(carries(AppendResponse, target="a"))
    asks = [nodes.submit("b", OpenSession("first", 60_000))]
    nodes.run(0.02)
    asks += [nodes.submit("b", OpenSession(f"x{number}", 60_000)) for number in range(5)]
    nodes.run(0.02)
    nodes.isolate("a")
    nodes.until(lambda: nodes.leader in ("b", "c") and all(ask.is_over for ask in asks))
    sealed = leader.counters.commands_sealed
    assert sealed == before + 1
    nodes.heal()
    nodes.elect("a")
    nodes.run(0.2)
    assert leader.counters.commands_sealed == sealed
    assert sessions_of(nodes, "a") == 6


def test_a_keepalive_moves_the_deadline(make: Make) -> None:
    """By the whole TTL from the time of its entry."""
    nodes = make()
    nodes.elect("a")
    session = nodes.session("b", ttl_ms=2_000)
    for _ in range(4):
        nodes.run(1.5)
        assert nodes.answer(nodes.submit("c", KeepAlive(session))) == SessionRenewed(session, 2_000)
    nodes.run(2.1)
    assert nodes.answer(nodes.submit("c", KeepAlive(session))) == SessionExpired(session)


def test_cluster_time_is_sent_to_followers(make: Make) -> None:
    """Remaining times on a follower are close to those on the leader, and never far ahead."""
    nodes = make()
    nodes.elect("a")
    nodes.session("a")
    nodes.run(3.0)
    times = [nodes[name].now_ms() for name in "abc"]
    assert max(times) - min(times) < 100
    assert times[0] >= 3_000


def test_a_round_returns_when_the_next_one_is_due(make: Make) -> None:
    """Immediately if requests are queued, at the next deadline, and for the next heartbeat."""
    nodes = make()
    leader = nodes.elect("a")
    nodes.run(0.1)
    assert 0 < leader.round() <= leader.settings.engine.heartbeat + 1e-9
    nodes.session("a", ttl_ms=1_000)
    nodes.run(0.988)
    nodes.steps += 1
    assert 0 < leader.round() < leader.settings.round_every
    nodes.drop(carries(AppendResponse))
    leader.submit(OpenSession("x", 1_000), lambda _: None)
    leader.submit(OpenSession("y", 1_000), lambda _: None)
    assert nodes.wakes["a"] > 0


# ---- leadership, status and shutdown --------------------------------------------------------


@pytest.mark.parametrize("asked", ["a", "b", "c"])
def test_leadership_moves_to_the_requested_node(make: Make, asked: str) -> None:
    """At any node; the reply is sent when the new leader is known."""
    nodes = make()
    nodes.elect("a")
    done = Ask(asked)
    nodes[asked].transfer("b", done.take)
    nodes.until(lambda: done.is_over)
    assert done.outcome is None
    nodes.until(lambda: nodes.leader == "b" and nodes.is_level())


def test_a_transfer_to_the_present_leader_is_done_already(make: Make) -> None:
    """Nothing changes."""
    nodes = make()
    leader = nodes.elect("a")
    term, done = leader.engine.term, Ask("b")
    nodes["b"].transfer("a", done.take)
    assert done.outcome is None
    nodes.run(0.2)
    assert (nodes.leader, leader.engine.term) == ("a", term)


def test_a_transfer_to_an_unknown_node_is_refused_with_the_names(make: Make) -> None:
    """404, with the names of all nodes."""
    nodes = make()
    nodes.elect("a")
    done = Ask("b")
    nodes["b"].transfer("zed", done.take)
    assert isinstance(done.error, errors.Refused)
    assert (done.error.code, done.error.status) == ("node_not_found", 404)
    assert done.error.reason == {"nodes": ["a", "b", "c"]}


def test_a_transfer_without_a_candidate_is_refused(make: Make) -> None:
    """At the leader, and at a follower that can reach it."""
    nodes = make()
    nodes.elect("a")
    nodes.crash("c")
    done = Ask("b")
    nodes["b"].transfer("c", done.take)
    nodes.until(lambda: done.is_over)
    assert (done.error.status, done.error.code, done.error.retryable) == (409, "no_candidate", True)
    assert nodes.leader == "a"


def test_a_transfer_without_a_leader_fails_at_once(make: Make) -> None:
    """There is no leadership to transfer."""
    nodes = make()
    done = Ask("b")
    nodes["b"].transfer(None, done.take)
    assert isinstance(done.error, errors.NoLeader)


def test_a_transfer_whose_answer_is_lost_ends_in_time(make: Make) -> None:
    """Indefinite: it may have happened."""
    nodes = make()
    nodes.elect("a")
    nodes.drop(carries(TransferResponse))
    done = Ask("b")
    nodes["b"].transfer("c", done.take)
    nodes.until(lambda: done.is_over)
    assert isinstance(done.error, errors.Timeout)
    assert not done.error.definite


def test_the_status_lists_all_members_and_their_reachability(make: Make) -> None:
    """According to this node."""
    nodes = make()
    nodes.elect("a")
    nodes.answer(nodes.submit("b", PutJob("t", b"x")))
    nodes.run(0.6)
    status = nodes["b"].status()
    assert (status.cluster, status.node, status.leader, status.role) == (
        "test",
        "b",
        "a",
        "follower",
    )
    assert [(n.id, n.state, n.connected, n.http) for n in status.nodes] == [
        ("a", "leader", True, "http://a"),
        ("b", "follower", True, "http://b"),
        ("c", "follower", True, "http://c"),
    ]
    assert len({n.digest for n in status.nodes}) == 1
    assert {(n.applied, n.lag) for n in status.nodes} == {(status.commit, 0)}
    assert (status.ready, status.why_not_ready) == (True, None)
    nodes.crash("c")
    nodes.run(2.0)
    lost = nodes["b"].status().nodes[2]
    assert (lost.id, lost.state, lost.connected) == ("c", "unreachable", False)
    assert lost.last_heard_ms is not None and lost.last_heard_ms >= 1_500


def test_only_working_voters_count_for_the_tolerated_failures(make: Make) -> None:
    nodes = make(5)
    nodes.elect("a")

    def tolerated() -> set[int]:
        nodes.run(2.0)
        return {nodes[name].status().failures_tolerated for name in nodes.running}

    assert tolerated() == {2}
    nodes.crash("e")
    assert tolerated() == {1}
    for number, (name, left) in enumerate([("d", 0), ("e", 1), ("c", 0), ("b", 0)]):
        done = Ask("a")
        nodes["a"].change_members(MembersRequest(number, "demote", name), done.take)
        nodes.answer(done)
        assert tolerated() == {left}


def test_a_node_reports_the_expired_certificates_of_its_peers(make: Make) -> None:
    nodes = make()
    nodes.elect("a")
    nodes["c"].health.expired_certificates = ("tls_cert",)
    nodes.run(0.6)
    for name in "ac":
        found = [node.expired_certificates for node in nodes[name].status().nodes]
        assert found == [(), (), ("tls_cert",)]


def test_a_node_is_not_ready_without_a_leader_or_while_it_drains(make: Make) -> None:
    """The status contains the reason."""
    nodes = make()
    assert nodes["a"].status().why_not_ready == "no leader"
    nodes.elect("a")
    assert nodes["b"].status().ready
    nodes["b"].drain()
    assert nodes["b"].status().why_not_ready == "shutting down"


def test_a_restarted_node_is_ready_when_it_has_caught_up(make: Make) -> None:
    """With everything that was committed when it found the leader."""
    nodes = make(engine=EngineSettings(apply_entries_max=1, apply_bytes_max=1))
    nodes.elect("a")
    for number in range(30):
        nodes.answer(nodes.submit("a", PutJob("t", str(number).encode())))
    committed = nodes["a"].engine.commit_index
    nodes.crash("c")
    restarted = nodes.start("c")
    reasons = set()
    while not (status := restarted.status()).ready:
        reasons.add(status.why_not_ready)
        nodes.step()
    assert restarted.applied_index >= committed
    assert any("entries left" in (reason or "") for reason in reasons), reasons


def test_a_follower_that_is_not_ready_does_not_count_as_a_spare(make: Make) -> None:
    nodes = make(engine=EngineSettings(apply_entries_max=1, apply_bytes_max=1))
    leader = nodes.elect("a")
    for number in range(100):
        nodes.answer(nodes.submit("a", PutJob("t", str(number).encode())))
    nodes.run(1.0)
    nodes.restart("c")
    nodes.until(lambda: leader.status().nodes[2].lag > 0)
    assert not nodes["c"].status().ready
    assert leader.status().failures_tolerated == 0
    nodes.until(lambda: leader.status().failures_tolerated == 1)
    assert nodes["c"].status().ready


def test_the_last_backup_outlasts_all_restarts_and_its_node(make: Make) -> None:
    """A later backup replaces it, even if the clock was ahead."""
    nodes = make()
    nodes.elect("a")
    for name, at_ms in (("c", 9_000), ("b", 1_000)):
        nodes.session("a", nonce=name)
        nodes[name].replica.last_backup = nodes["a"].applied_index, at_ms
        nodes.run(2.0)
    for name in "abc":
        nodes.crash(name)
    assert nodes.start("a").status().nodes[0].backup_at_ms == 1_000


def test_a_backup_causes_no_write_on_a_full_disk(make: Make) -> None:
    """It would stop the node."""
    nodes = make()
    nodes.storage["c"] = Storage(2**30, 0, 0, None, None)
    nodes.elect("a").replica.last_backup = 1, 1_000
    nodes.run(2.0)
    assert [nodes[name].identity.backup[1] for name in "abc"] == [1_000, 1_000, 0]


def test_peers_get_problems_of_any_size(make: Make) -> None:
    nodes = make()
    nodes.elect("a")
    nodes["c"].health.set_problems(["\udcff" + "x" * 5_000] * 100)
    nodes.run(0.6)
    assert nodes["a"].status().nodes[2].problems == ("?" + "x" * 1_023,) * 16


def test_an_election_without_a_restart_does_not_make_followers_wait(make: Make) -> None:
    """They are ready as soon as the new leader has reported its commit index."""
    nodes = make()
    nodes.elect("a")
    nodes.crash("a")
    nodes.until(lambda: nodes.leader is not None and nodes.is_level())
    nodes.run(0.05)
    assert [node.status().why_not_ready for node in nodes.nodes.values()] == [None, None]


def test_the_age_of_the_state_after_a_restart(make: Make) -> None:
    """It is unknown without entries, and until the entries after the snapshot are checked."""
    nodes = make(engine=SMALL)
    assert nodes["a"].status().stale_ms is None
    nodes.elect("a")
    work(nodes, "a")
    for name in "abc":
        nodes.crash(name)
    nodes.steps += 30_000
    alone = nodes.start("b")
    nodes.run(1.0)
    assert alone.status().leader is None and alone.applied_index > 20
    assert alone.status().stale_ms is None
    nodes.start("c")
    nodes.until(nodes.is_level)
    nodes.run(0.6)
    assert [(node.status().stale_ms or 0) < 600 for node in nodes.nodes.values()] == [True, True]


def test_a_leader_with_a_slow_disk_hands_over(make: Make) -> None:
    """If a follower has a much faster one, for some time; and it does not get the role back."""
    nodes = make()
    nodes.elect("a")
    nodes.sync_s |= {"a": 0.05, "b": 0.002, "c": 0.004}
    session = nodes.session("b", ttl_ms=3_600_000)
    leaders = []
    for _ in range(200):
        nodes.answer(nodes.submit("b", KeepAlive(session)))
        nodes.run(0.2)
        leaders.append(nodes.leader)
    assert leaders[40] == "a" and leaders[60:] == ["b"] * 140


def test_a_learner_with_a_fast_disk_does_not_get_the_leadership(make: Make) -> None:
    """It goes to the fastest voter."""
    nodes = make()
    nodes.elect("a")
    done = Ask("a")
    nodes["a"].change_members(MembersRequest(1, "demote", "b"), done.take)
    nodes.until(lambda: done.is_over)
    nodes.sync_s |= {"a": 0.05, "b": 0.002, "c": 0.004}
    session = nodes.session("a", ttl_ms=3_600_000)
    for _ in range(80):
        nodes.answer(nodes.submit("a", KeepAlive(session)))
        nodes.run(0.2)
    assert nodes.leader == "c"


@pytest.mark.parametrize("others_s", [0.02, 0.0])
def test_a_leader_keeps_its_role_if_no_disk_is_much_faster(make: Make, others_s: float) -> None:
    """Or if nothing is known about the others."""
    nodes = make()
    nodes.elect("a")
    nodes.sync_s |= {"a": 0.05, "b": others_s, "c": others_s}
    session = nodes.session("b", ttl_ms=3_600_000)
    for _ in range(100):
        nodes.answer(nodes.submit("b", KeepAlive(session)))
        nodes.run(0.2)
    assert nodes.leader == "a"


def test_leadership_and_snapshots_are_logged(make: Make, caplog: pytest.LogCaptureFixture) -> None:
    """Each change once, with its term, reason and duration."""
    caplog.set_level("INFO", "coterie")
    nodes = make(engine=SMALL)
    nodes.elect("a")
    nodes.isolate("c")
    caplog.clear()
    work(nodes, "a")
    nodes.heal()
    nodes.until(nodes.is_level)
    (installed,) = (vars(one) for one in caplog.records if one.message == "snapshot installed")
    assert (installed["index"] > 20, installed["term"]) == (True, nodes["a"].engine.term)
    assert installed["bytes"] > 0
    assert 0 <= installed["ms"] < 10_000
    assert any(one.message == "snapshot written" for one in caplog.records)
    caplog.clear()
    nodes.isolate("a")
    nodes.until(lambda: nodes["a"].engine.leader is None and nodes.leader in ("b", "c"))
    nodes.run(1.0)
    told = [(one.message, getattr(one, "reason", None)) for one in caplog.records]
    assert told.count(("no longer the leader", "no response from a majority")) == 1
    assert told.count(("election started", "no leader")) == 1
    assert told.count(("new leader", None)) == 2


def test_a_node_that_waits_for_its_disk_neither_leads_nor_serves(make: Make) -> None:
    """The other nodes may have elected a new leader; its knowledge is as old as its last round."""
    nodes = make()
    nodes.elect("a")
    nodes.run(0.1)
    leader, follower = nodes["a"], nodes["b"]
    nodes.steps += 250
    assert (leader.status().role, leader.status().ready, leader.status().stale_ms) == (
        "leader",
        True,
        0,
    )
    nodes.steps += 250
    for node in (leader, follower):
        status = node.status()
        assert (status.role, status.leader, status.ready) == ("follower", None, False)
        assert status.why_not_ready is not None
        assert status.why_not_ready.startswith("stopped for 10")
        assert "leader" not in {one.state for one in status.nodes}
        assert status.stale_ms >= 1_000
    nodes.run(2.0)
    assert follower.status().ready


def test_a_draining_node_refuses_new_requests_and_answers_the_others(make: Make) -> None:
    """ShuttingDown is definite."""
    nodes = make()
    nodes.elect("a")
    ask = nodes.submit("b", OpenSession("x", 60_000))
    nodes["b"].drain()
    with pytest.raises(errors.ShuttingDown) as caught:
        nodes.submit("b", OpenSession("y", 60_000))
    assert caught.value.definite
    assert isinstance(nodes.answer(ask), SessionOpened)
    assert nodes["b"].in_progress == 0


def test_a_draining_node_ends_the_waits_of_its_clients(make: Make) -> None:
    """The request first leaves its queue, then the client gets a response: it certainly did not
    happen, and nothing remains.
    """
    nodes = make()
    grant, parked, _ = holder_and_waiter(nodes)
    nodes["b"].drain()
    assert not parked.is_over
    nodes.until(lambda: parked.is_over)
    assert isinstance(parked.error, errors.ShuttingDown) and parked.error.definite
    assert nodes.waiters("b", "orders") == []
    assert nodes["b"].in_progress == nodes["b"].parked == 0
    nodes.answer(nodes.release("a", grant))
    assert nodes.holder("a", "orders") is None


def test_a_request_that_is_parked_while_its_node_drains_leaves_its_queue_too(make: Make) -> None:
    """It was in progress when the shutdown began."""
    nodes = make()
    nodes.elect("a")
    first, second = nodes.session("a", nonce="1"), nodes.session("b", nonce="2")
    nodes.granted("a", first, "orders")
    late = nodes.acquire("b", second, "orders", wait_ms=60_000)
    nodes["b"].drain()
    nodes.until(lambda: late.is_over)
    assert isinstance(late.error, errors.ShuttingDown) and late.error.definite
    assert nodes.waiters("a", "orders") == []


def test_a_wait_that_is_granted_before_it_has_left_is_granted(make: Make) -> None:
    """The log determines the order, and the response reflects it."""
    nodes = make()
    grant, parked, waiter = holder_and_waiter(nodes)
    held = nodes.hold(carries(Forward, "b"))
    nodes["b"].drain()
    nodes.run(0.05)
    nodes.answer(nodes.release("a", grant))
    assert isinstance(nodes.answer(parked), LockGranted)
    held.end()
    held.release()
    nodes.until(lambda: nodes["b"].in_progress == 0)
    assert nodes.holder("b", "orders") == waiter


def test_a_node_that_drains_without_a_leader_gives_its_waits_up_in_time(make: Make) -> None:
    """Their places cannot be removed now, so the outcome is uncertain, and the error is indefinite."""
    nodes = make()
    _, parked, _ = holder_and_waiter(nodes)
    nodes.isolate("b")
    nodes.until(lambda: nodes["b"].engine.leader is None)
    nodes["b"].drain()
    assert nodes["b"].in_progress == 1
    nodes.until(lambda: nodes["b"].in_progress == 0)
    assert not parked.is_over
    nodes["b"].close()
    assert isinstance(parked.error, errors.ShuttingDown) and not parked.error.definite


def test_closing_answers_all_waiting_requests(make: Make) -> None:
    """Writes may have happened, reads did not; there is one reply for each."""
    nodes = make()
    _, parked, _ = holder_and_waiter(nodes)
    nodes.drop(carries((Forward, ReadRequest)))
    sent = nodes.submit("b", OpenSession("x", 60_000))
    asked = nodes.read("b")
    nodes.run(0.05)
    fresh, unasked = nodes.submit("b", OpenSession("y", 60_000)), nodes.read("b")
    nodes["b"].close()
    for ask in (parked, sent, fresh):
        assert isinstance(ask.error, errors.ShuttingDown)
        assert not ask.error.definite
    for ask in (asked, unasked):
        assert isinstance(ask.error, errors.ShuttingDown)
        assert ask.error.definite
    nodes["b"].close()


def test_an_invalid_frame_is_counted_and_ignored(make: Make) -> None:
    """A peer with another version must not stop this node."""
    nodes = make()
    nodes.elect("a")
    for frame in (b"", b"\x00", b"\x83\x18\x63\x00\x00", b"\x80\x04\x95."):
        nodes["b"].receive(nodes.admissions["a"].hello("b"), frame)
    nodes.run(0.1)
    assert nodes["b"].counters.frames_refused == 4
    nodes.session("b")


def test_a_leader_is_not_given_more_than_it_answers(make: Make) -> None:
    """All requests at once would break the connection, again and again."""
    nodes = make(forward_bytes_max=5_000)
    nodes.elect("a")
    answers = nodes.hold(carries(Append, "a", "b"))
    asks = [nodes.submit("b", PutJob("t", bytes(1_000)), timeout_ms=60_000) for _ in range(50)]
    nodes.run(0.3)
    given = nodes.sent_by("b", Forward)
    assert 5_000 <= sum(len(packet.frame) for packet in given) < 7_000
    nodes.disconnected("b", "a")
    nodes.connected("b", "a")
    nodes.step()
    again = nodes.sent_by("b", Forward)[len(given) :]
    assert 5_000 <= sum(len(packet.frame) for packet in again) < 7_000
    answers.release()
    nodes.until(lambda: all(ask.is_over for ask in asks))
    assert len({ask.outcome for ask in asks}) == 50
    assert nodes["a"].machine.counts().jobs == 50


def test_a_request_that_never_left_its_node_fails_definitely(make: Make) -> None:
    """The leader is known, but does not respond: Timeout for the requests it has received,
    Overloaded for the others.
    """
    nodes = make(forward_bytes_max=1_000)
    nodes.elect("a")
    nodes.drop(carries(Forward, "b", "a"))
    asks = [nodes.submit("b", PutJob("t", bytes(1_000)), timeout_ms=500) for _ in range(3)]
    nodes.until(lambda: all(ask.is_over for ask in asks))
    assert [(ask.error.code, ask.error.definite) for ask in asks] == [
        ("timeout", False),
        ("overloaded", True),
        ("overloaded", True),
    ]


def test_frames_that_come_while_the_disk_is_slow_take_bounded_memory(make: Make) -> None:
    """Frames above the limit are dropped, and their senders repeat them."""
    nodes = make(inbox_bytes_max=10_000)
    nodes.elect("a")
    for _ in range(100):
        nodes["b"].receive(nodes.admissions["a"].hello("b"), b"\xff" * 1_000)
    nodes.step()
    assert nodes["b"].counters.frames_refused == 10
    nodes.session("b")
    nodes.until(nodes.is_level)


def test_an_invalid_entry_stops_the_process(make: Make) -> None:
    """No correct leader wrote it, so continuing could lead to different states."""
    nodes = make()
    leader = nodes.elect("a")
    nodes.drop(carries(Append, "a", "b"))
    last, term = leader.engine.last_index, leader.engine.term
    nodes.inject(
        "a",
        "b",
        Append(
            term=term,
            beat=1,
            commit_index=last + 1,
            prev_index=last,
            prev_term=term,
            entries=((last + 1, term, b"\x00\x80\x04."),),
        ),
    )
    with pytest.raises(WireError):
        nodes.run(0.02)


def test_an_invalid_command_is_refused_by_all_nodes(make: Make) -> None:
    """No command can stop a node."""
    nodes = make()
    nodes.elect("a")
    nodes.inject("b", "a", Forward(boot=1, ack=1, requests=(ForwardedRequest(1, b"\x80\x04."),)))
    nodes.run(0.1)
    assert nodes.is_level()
    assert len({nodes[name].machine.digest for name in "abc"}) == 1


def test_replies_are_asked_for_in_apply_and_not_within_submit(make: Make) -> None:
    """A gateway may register a request after `submit` has returned."""
    nodes = make(1)
    nodes.until(nodes.is_level)
    replies: list[Reply] = []
    nodes["a"].submit(OpenSession("x", 60_000), replies.append)
    assert replies == []
    nodes.until(lambda: bool(replies))


def test_a_single_node_serves_everything(make: Make) -> None:
    """Writes, reads, waits and time."""
    nodes = make(1)
    nodes.until(nodes.is_level)
    one, two = nodes.session("a", nonce="1"), nodes.session("a", nonce="2", ttl_ms=1_000)
    held = nodes.granted("a", two, "orders")
    ask = nodes.acquire("a", one, "orders", wait_ms=5_000)
    outcome = nodes.answer(ask)
    assert isinstance(outcome, LockGranted) and outcome.token > held.token
    read = nodes.read("a")
    nodes.until(lambda: read.is_over)
    assert nodes.answer(nodes.submit("a", CloseSession("nobody"))) == SessionNotFound("nobody")


def test_the_outcome_of_a_waiting_request_is_queued(make: Make) -> None:
    """Every node can identify the request by its id in the cluster."""
    nodes = make()
    _, ask, _ = holder_and_waiter(nodes)
    request = RequestId("b", nodes["b"].identity.boot, ask.handle)
    nodes.until(nodes.is_level)
    for name in "abc":
        assert nodes[name].machine.answer(request) == Queued("orders", 1)


def test_a_node_is_removed_although_the_response_was_lost(make: Make) -> None:
    """The repeated request finds no such member. A name that never was one is refused."""
    nodes = make()
    nodes.elect("a")
    nodes.drop(carries(MembersResponse), limit=1)
    done, unknown = Ask("b"), Ask("b")
    nodes["b"].change_members(MembersRequest(1, "remove", "c"), done.take)
    nodes.answer(done)
    nodes["b"].change_members(MembersRequest(2, "remove", "d"), unknown.take)
    nodes.until(lambda: unknown.is_over)
    assert 'unknown node "d"' in str(unknown.replies[0].error)


@pytest.mark.parametrize("asked", ["a", "b"])
def test_a_leader_hands_over_before_it_is_demoted(make: Make, asked: str) -> None:
    """A repeated request changes nothing."""
    nodes = make()
    nodes.elect("a")
    for _ in range(2):
        done = Ask(asked)
        nodes[asked].change_members(MembersRequest(1, "demote", "a"), done.take)
        nodes.answer(done)
        nodes.until(nodes.is_level)
        assert nodes.leader != "a"
        assert [one.member for one in nodes["c"].status().nodes] == ["learner", "voter", "voter"]


def test_a_leader_without_a_majority_does_not_confirm_the_members(make: Make) -> None:
    """The request changes nothing in its view, but the next leader may have demoted the node."""
    nodes = make()
    nodes.elect("a")
    nodes.isolate("a")
    done = Ask("a")
    nodes["a"].change_members(MembersRequest(1, "promote", "b"), done.take)
    nodes.until(lambda: done.is_over, within=30)
    assert done.error.retryable


def test_an_empty_node_refuses_commands(make: Make) -> None:
    nodes = make(empty=True)
    with pytest.raises(errors.NotReady, match="run coterie init"):
        nodes.submit("a", OpenSession("x", 60_000))


def test_a_replaced_node_is_not_shown_as_a_voter_after_a_restart(make: Make) -> None:
    """`coterie members replace` would report success, although the new node has no log."""
    nodes = make()
    nodes.elect("a")
    nodes.crash("c")
    nodes.change_members(MembersRequest(1, "replace", "c"))
    nodes.restart("a")
    assert [one.member for one in nodes["a"].status().nodes] == ["voter", "voter", "joining"]


def test_a_node_that_lags_reports_the_position_of_a_change_of_members(make: Make) -> None:
    """The caller needs it to ignore views of the cluster from before the change."""
    nodes = make()
    nodes.elect("a")
    nodes.drop(carries(Append, target="b"))
    done = Ask("b")
    nodes["b"].change_members(MembersRequest(1, "add", "d", "d:1"), done.take)
    nodes.answer(done)
    assert done.index >= nodes["a"].engine.members_index > nodes["b"].applied_index


def test_only_a_node_that_is_missing_is_replaced(make: Make) -> None:
    """One that runs with its data folder may be the result of an earlier attempt."""
    nodes = make()
    nodes.elect("a")
    nodes.crash("c")
    for name in "abc":
        done = Ask("b")
        nodes["b"].change_members(MembersRequest(1, "replace", name), done.take)
        nodes.answer(done)
    assert [one.member for one in nodes["a"].status().nodes] == ["voter", "voter", "joining"]
