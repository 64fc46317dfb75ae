"""A ticket sale in virtual time: three real nodes, their gates, and visitors who follow Retry-After.

For the full size: `VISITORS=100000 pytest -s tests/simulation/test_sale.py`.
"""

from __future__ import annotations

import os
import random
from collections import Counter, defaultdict
from dataclasses import dataclass
from functools import partial

from coterie.api.rooms import SetRoom
from coterie.fronts.gate import cookies
from coterie.fronts.gate.keeper import Decision, Gatekeeper, Visit, Wait
from coterie.machine.primitives.rooms.room import Room
from tests.node.nodes import Nodes, nodes_by_hand

VISITORS = int(os.environ.get("VISITORS", "3000"))
RATE = VISITORS // 500
"""Admissions per second. Two thirds of the visitors take about 333 s."""

TICKS_PER_S = 20
OPENS_S, KILL_S, END_S = 60, 220, 370


@dataclass(slots=True, eq=False)
class Visitor:
    """A browser. It stops asking at `leaves_s`."""

    leaves_s: float
    first: bytes = b""
    cookie: bytes = b""
    position: int = 0


class Sale:
    """Four of five visitors come before the opening. A third leave, at any time before their turn."""

    def __init__(self, nodes: Nodes, rng: random.Random) -> None:
        self.nodes, self.rng, self.tick = nodes, rng, 0
        self.requests: Counter[int] = Counter()  # In each 10 s.
        self.gates = {
            name: Gatekeeper(nodes[name], nodes.wall_ms, rng.randbytes) for name in nodes.names
        }
        self.due: defaultdict[int, list[Visitor]] = defaultdict(list)
        self.staying: set[Visitor] = set()
        self.arrivals: Counter[int] = Counter()
        self.left = 0
        for _ in range(VISITORS):
            comes_s = rng.uniform(0, OPENS_S * 1.25)
            # With this mean patience, a third have left at their turn.
            self.due[int(comes_s * TICKS_PER_S)].append(Visitor(comes_s + rng.expovariate(1 / 490)))

    @property
    def room(self) -> Room:
        """The room at the node that is furthest."""
        node = max(self.nodes.nodes.values(), key=lambda node: node.applied_index)
        room = node.machine.rooms.get("sale")
        assert room is not None
        return room

    def run(self, until_s: int) -> None:
        """Let visitors ask at random nodes."""
        while self.tick < until_s * TICKS_PER_S:
            for visitor in self.due.pop(self.tick, ()):
                self.ask(visitor)
            self.tick += 1
            self.nodes.run(1 / TICKS_PER_S)
            self.nodes.sent.clear()

    def ask(self, visitor: Visitor) -> None:
        if self.tick >= visitor.leaves_s * TICKS_PER_S:
            self.left += 1
            self.staying.discard(visitor)
            return
        self.requests[self.tick // TICKS_PER_S // 10] += 1
        node = self.rng.choice(self.nodes.running)
        respond = partial(self.respond, visitor)
        decision = self.gates[node].visit(Visit("sale", [visitor.cookie], [visitor.first]), respond)
        if decision is not None:
            respond(decision)

    def respond(self, visitor: Visitor, decision: Decision) -> None:
        if not isinstance(decision, Wait):
            self.arrivals[self.tick // TICKS_PER_S] += 1
            self.staying.discard(visitor)
            return
        visitor.first = decision.first or visitor.first
        if decision.place is not None:
            assert not visitor.cookie, "a visitor has lost its place"
            visitor.cookie = decision.place
            place = cookies.read(visitor.cookie, self.room.keys)
            assert isinstance(place, cookies.Place)
            visitor.position = place.position
            self.staying.add(visitor)
        # The network adds up to half a second.
        later = decision.view.refresh_ms * TICKS_PER_S // 1000 + self.rng.randrange(
            TICKS_PER_S // 2
        )
        self.due[self.tick + later].append(visitor)

    def overtaken(self) -> list[int]:
        """Return the ranks of visitors who are still there, and wait behind the end of the window."""
        room, now_s = self.room, self.tick / TICKS_PER_S
        ranks = (room.rank(one.position) for one in self.staying if one.leaves_s > now_s)
        return [rank for rank in ranks if rank <= room.window_end and room.status(rank) != "active"]


def test_the_shop_sees_the_rate_and_no_visitor_overtakes(seed: int) -> None:
    with nodes_by_hand() as make:
        nodes = make()
        nodes.elect("a")
        opens_at_ms = nodes.wall_ms() + OPENS_S * 1000
        settings = SetRoom(
            "sale",
            RATE,
            1_000,
            2,
            opens_at_ms=opens_at_ms,
            seed=seed % 2**62,
            is_served=True,
            secret=b"s",
        )
        nodes.answer(nodes.submit("a", settings))
        nodes.until(nodes.is_level)
        sale = Sale(nodes, random.Random(seed))
        for second in range(1, END_S + 1):
            sale.run(second)
            if second == KILL_S:
                nodes.crash("a")
            # A skipped visitor would wait for at least one refresh, which is 3 s.
            if second % 3 == 0:
                assert sale.overtaken() == [], second
    # The first admissions wait until all early visitors have had time to ask.
    first_s = OPENS_S + 40
    shares = [
        sum(sale.arrivals[second] for second in range(start, start + 90)) / (90 * RATE)
        for start in range(first_s, END_S, 90)
    ]
    passed = sale.room.window_end
    print(
        f"\n{VISITORS} visitors, {sale.requests.total()} requests (per second: {[n // 10 for n in sale.requests.values()]}),\n{sale.left} left; {sale.arrivals.total()} of "
        f"{passed} places arrived; share of the rate in each 90 s: {[round(one, 3) for one in shares]}"
    )
    assert all(0.9 <= share <= 1.1 for share in shares)
    assert sale.left >= 0.3 * VISITORS
