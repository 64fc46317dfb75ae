"""Clients spread over the nodes, and leave a busy leader."""

from __future__ import annotations

import random
from collections import Counter

import pytest

from coterie.client.rpc.balancer import Balancer, Load, requests_in
from coterie.client.rpc.requests import Request
from coterie.client.rpc.retry import CLUSTER, Call, Endpoints, Policy, Send
from tests.client.rpc.test_retry import WRITE, ConstantBackoff

NODES = [f"n{number}" for number in range(1, 8)]


class Clients:
    """Clients that write at a constant rate, and all begin at the leader n1.

    Attributes:
        at: the node of each client.
    """

    def __init__(self, seed: int, *, clients: int, per_s: int, nodes: int = 7) -> None:
        rng = random.Random(seed)
        self.at = {Balancer(rng): "n1" for _ in range(clients)}
        self.leader = "n1"
        self.distance_ms: Counter[str] = Counter()
        self.moves = self.comparisons = 0
        self._nodes, self._per_s, self._now_ms = NODES[:nodes], per_s, 0

    def run(self, seconds: int) -> Counter[str]:
        """Return the number of clients of each node afterwards. All clients see the same old loads."""
        for _ in range(seconds):
            self._now_ms += 1_000
            clients = Counter(self.at.values())
            clients[self.leader] = len(self.at)
            loads = {n: Load(clients[n] * self._per_s, self.distance_ms[n]) for n in self._nodes}
            for client, here in self.at.items():
                client.calls += self._per_s - 1
                if client.count_call(self._now_ms):
                    self.comparisons += 1
                    there = client.pick([node for node in self._nodes if node != here])
                    if client.should_move(loads[here], loads[there], self._per_s):
                        self.at[client] = there
                        self.moves += 1
        return Counter(self.at.values())


@pytest.mark.parametrize("nodes", [3, 7])
def test_many_clients_spread_over_the_other_nodes_and_stay_there(seed: int, nodes: int) -> None:
    group = Clients(seed, clients=120, per_s=100, nodes=nodes)
    for leader in ("n1", "n2"):
        group.leader = leader
        clients = group.run(300)
        assert clients[leader] <= 1
        assert max(clients.values()) <= 1.5 * 120 / (nodes - 1)
    moves, comparisons = group.moves, group.comparisons
    group.run(160)
    assert group.moves - moves < 20
    assert group.comparisons - comparisons < 120 * 15


@pytest.mark.parametrize(("clients", "per_s"), [(1, 10_000), (50, 10)])
def test_a_single_client_and_those_of_an_idle_cluster_stay(clients: int, per_s: int) -> None:
    group = Clients(0, clients=clients, per_s=per_s)
    assert group.run(300) == {"n1": clients} and group.comparisons


def test_clients_stay_in_their_region() -> None:
    group = Clients(0, clients=120, per_s=100, nodes=3)
    group.distance_ms["n3"] = 70
    assert group.run(120).keys() <= {"n1", "n2"} and group.moves


def test_only_ready_nodes_of_the_cluster_report_a_load() -> None:
    body = b'{"ready": true, "requests": 7}'
    assert requests_in((200, {CLUSTER: "c"}, body), "c") == 7
    assert requests_in((200, {CLUSTER: "other"}, body), "c") is None
    assert requests_in((503, {CLUSTER: "c"}, body), "c") is None
    assert requests_in((200, {CLUSTER: "c"}, b'{"ready": true}'), "c") is None
    assert requests_in(OSError(), "c") is None


def test_stale_reads_see_the_writes_of_the_client_after_a_move() -> None:
    endpoints = Endpoints(["http://a:1", "http://b:1", "http://c:1"])

    def begin(request: Request) -> tuple[Call, Send]:
        call = Call(request, endpoints, Policy(), ConstantBackoff(), 10_000)
        sent = call.begin(0)
        assert isinstance(sent, Send)
        return call, sent

    def respond(call: Call, sent: Send, index: int) -> None:
        call.answered(sent, 200, {"Coterie-Index": str(index)}, b"{}", 1)

    def node_of_a_stale_read() -> str:
        return begin(Request("GET", "/v1/locks/a?consistency=stale"))[1].endpoint

    waiting = begin(WRITE)
    respond(*begin(WRITE), index=5)
    endpoints.current = "http://b:1"
    assert node_of_a_stale_read() == "http://a:1"
    respond(*begin(WRITE), index=6)
    assert node_of_a_stale_read() == "http://b:1"
    respond(*waiting, index=7)
    assert node_of_a_stale_read() == "http://a:1"
    endpoints.failed("http://a:1")
    assert node_of_a_stale_read() == "http://b:1"
