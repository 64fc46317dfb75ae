"""The simulated network."""

from __future__ import annotations

import heapq
import random
from collections.abc import Callable
from dataclasses import replace

from jepsen.simulation.network import (
    HARSH,
    MS,
    SECOND,
    TCP,
    Connection,
    LinkQuality,
    MessageRule,
    Network,
)

SILENT = replace(TCP, slow=0.0)


class Bench:
    """A receiver with its own heap of events, which records all messages."""

    def __init__(self, link_quality: LinkQuality, seed: int = 1) -> None:
        self.now_us = 0
        self.listening = {"a", "b", "c"}
        self.arrived: list[tuple[str, str, bytes]] = []
        self.events: list[tuple[str, str, str]] = []
        self._heap: list[tuple[int, int, Callable[..., None], tuple[object, ...]]] = []
        self._pushed = 0
        self.network = Network(
            self, ["a", "b", "c"], link_quality, lambda name: random.Random(f"{seed}/{name}")
        )
        for name in ("a", "b", "c"):
            self.network.node_up(name)
        self.run(SECOND)

    def at(self, time_us: int, callback: Callable[..., None], *args: object, lane: int = 0) -> None:
        self._pushed += 1
        heapq.heappush(self._heap, (time_us, self._pushed, callback, args))

    def run(self, for_us: int) -> None:
        end_us = self.now_us + for_us
        while self._heap and self._heap[0][0] <= end_us:
            self.now_us, _, callback, args = heapq.heappop(self._heap)
            callback(*args)
        self.now_us = end_us

    def deliver(self, source: str, target: str, hello: None, frame: bytes) -> None:
        self.arrived.append((source, target, frame))

    def connected(self, source: str, target: str) -> None:
        self.events.append(("up", source, target))

    def disconnected(self, source: str, target: str) -> None:
        self.events.append(("down", source, target))

    def is_answered(self, source: str, target: str) -> bool:
        return target in self.listening

    def dial(self, source: str, target: str) -> Connection:
        return {}

    def is_listening(self, name: str) -> bool:
        return name in self.listening

    def send(self, count: int, source: str = "a", target: str = "b", first: int = 0) -> None:
        for number in range(first, first + count):
            self.network.send(source, target, frame(number), self.now_us)

    def numbers(self, target: str = "b") -> list[int]:
        return [int.from_bytes(f[2:], "big") for _, to, f in self.arrived if to == target]


def frame(number: int, tag: int = 1) -> bytes:
    """Return a message with a type."""
    return bytes([0x87, tag]) + number.to_bytes(4, "big")


def test_a_stream_is_in_order() -> None:
    """Slow messages delay later ones."""
    bench = Bench(TCP)
    bench.send(500)
    bench.run(2 * SECOND)
    assert bench.numbers() == list(range(500))


def test_a_reset_loses_messages_in_transit() -> None:
    """But each connection remains in order."""
    lost = late = 0
    for seed in range(40):
        bench = Bench(SILENT, seed)
        bench.send(30)
        bench.network.reset("a", "b")
        bench.run(150 * MS)
        bench.send(30, first=100)
        bench.run(2 * SECOND)
        old = [number for number in bench.numbers() if number < 100]
        new = [number for number in bench.numbers() if number >= 100]
        assert old == list(range(len(old)))
        assert new == list(range(100, 130))
        lost += len(old) < 30
        late += bool(old) and bench.numbers()[-1] < 100
    assert lost > 0
    assert late > 0, "a rest of the old connection never arrived after the new one's messages"
    assert ("down", "a", "b") in bench.events


def test_a_direction_can_be_blocked() -> None:
    for link_quality in (SILENT, replace(HARSH, lost=0.0)):
        bench = Bench(link_quality)
        bench.network.cut("a", "b")
        bench.send(20, "a", "b")
        bench.send(20, "b", "a")
        bench.run(150 * MS)
        assert bench.numbers("b") == []
        assert set(bench.numbers("a")) == set(range(20))


def test_a_short_blockade_delays_a_stream_and_a_long_one_breaks_it() -> None:
    bench = Bench(SILENT)
    bench.network.cut("a", "b")
    bench.send(5)
    bench.run(100 * MS)
    bench.network.repair("a", "b")
    bench.run(SECOND)
    assert bench.numbers() == list(range(5))

    bench.network.cut("a", "b")
    bench.send(5, first=10)
    bench.run(10 * SECOND)
    assert ("down", "a", "b") in bench.events
    bench.network.repair("a", "b")
    bench.run(SECOND)
    assert bench.numbers() == list(range(5))
    bench.send(1, first=50)
    bench.run(SECOND)
    assert bench.numbers()[-1] == 50


def test_datagrams_are_lost_repeated_and_reordered() -> None:
    bench = Bench(HARSH)
    bench.send(1_000)
    bench.run(10 * SECOND)
    numbers = bench.numbers()
    assert len(set(numbers)) < 1_000
    assert len(numbers) > len(set(numbers))
    assert numbers != sorted(numbers)


def test_datagrams_arrive_after_a_restart_and_streams_do_not() -> None:
    for link_quality, arrives in ((replace(HARSH, lost=0.0), True), (SILENT, False)):
        bench = Bench(replace(link_quality, delay_us=(500 * MS, 600 * MS)))
        bench.send(5)
        bench.listening.discard("b")
        bench.network.node_down("b")
        bench.run(10 * MS)
        bench.listening.add("b")
        bench.network.node_up("b")
        bench.run(5 * SECOND)
        if arrives:
            assert set(bench.numbers()) == set(range(5))
        else:
            # The kernel buffers were lost. At most some late messages remain.
            assert bench.numbers() == list(range(len(bench.numbers())))
            assert ("down", "a", "b") in bench.events


def test_types_of_messages_can_have_different_behaviour() -> None:
    link_quality = replace(SILENT, stream=False, special={6: MessageRule(repeated=1.0)})
    bench = Bench(link_quality)
    bench.network.send("a", "b", frame(1, tag=1), bench.now_us)
    bench.network.send("a", "b", frame(2, tag=6), bench.now_us)
    bench.run(SECOND)
    assert sorted(bench.numbers()) == [1, 2, 2]


def test_pairs_have_independent_random_numbers() -> None:
    """So the order in which a node sends to its peers does not matter."""
    arrivals = []
    for order in (("b", "c"), ("c", "b")):
        bench = Bench(HARSH, seed=5)
        for number in range(200):
            for target in order:
                bench.network.send("a", target, frame(number), bench.now_us)
            bench.run(1 * MS)
        bench.run(10 * SECOND)
        arrivals.append((bench.numbers("b"), bench.numbers("c")))
    assert arrivals[0] == arrivals[1]
