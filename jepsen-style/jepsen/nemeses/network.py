"""Faults of networks: interrupted in one or both directions, flapping, slow, or limited.

They only change links. A *cut* link closes its connections and refuses new ones; a *silent* link
drops all data while its connections stay open, like a firewall or a failed switch.

If only one direction is blocked, the other one works until the sender misses the responses to its pings
and closes the connection. This takes longer than an election.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import AsyncIterator, Collection, Iterable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress

from coterie.client.aio import AsyncClient
from coterie.errors import CoterieError
from jepsen.nemeses.base import Fault, FaultContext, Make, Touched, meanwhile
from jepsen.toxiproxy import Link, Stream

FAMILY = "network"


@asynccontextmanager
async def _closed(
    context: FaultContext, links: Iterable[Link], **touched: object
) -> AsyncIterator[Touched]:
    """Cut or silence these links (at random) until the end of the block."""
    ways = list(links)
    silently = context.rng.random() < 0.5
    try:
        await (context.bed.network.silence if silently else context.bed.network.cut)(*ways)
        yield {
            **touched,
            "how": "silent" if silently else "cut",
            "links": [link.name for link in ways],
        }
    finally:
        await context.bed.network.repair(*ways)


@asynccontextmanager
async def _blocked(
    context: FaultContext, ways: Collection[tuple[str, str]], **touched: object
) -> AsyncIterator[Touched]:
    """Let no data pass in these directions (source, target) until the end of the block."""
    bed = context.bed
    # The source would send on the connection that the target has opened.
    back = [bed.network.peers[way[::-1]] for way in ways if way[::-1] not in ways]
    try:
        await bed.network.silence(*back, stream="downstream")
        async with _closed(context, [bed.network.peers[way] for way in ways], **touched) as closed:
            yield closed
    finally:
        await bed.network.repair(*back)


@asynccontextmanager
async def leader_alone(context: FaultContext) -> AsyncIterator[Touched]:
    """Separate the leader from all other nodes, but not from its clients."""
    leader, others = await context.bed.roles()
    async with _closed(
        context, context.bed.network.between([leader], others), nodes=[leader]
    ) as touched:
        yield touched


@asynccontextmanager
async def random_halves(context: FaultContext) -> AsyncIterator[Touched]:
    """Separate a random minority from the majority."""
    minority = context.some_nodes(
        context.rng.randint(1, len(context.bed.names) - context.bed.majority)
    )
    majority = [name for name in context.bed.names if name not in minority]
    async with _closed(
        context, context.bed.network.between(minority, majority), nodes=minority
    ) as touched:
        yield touched


@asynccontextmanager
async def majority_ring(context: FaultContext) -> AsyncIterator[Touched]:
    """Let every node reach a different majority. In a cluster of three, each node can only send to
    one neighbour.
    """
    order = context.rng.sample(context.bed.names, len(context.bed.names))
    count = len(order)
    if count == 3:
        open_ways = {(order[at], order[(at + 1) % 3]) for at in range(3)}
    else:
        reach = (context.bed.majority - 1) // 2
        open_ways = {
            (order[at], order[(at + step) % count])
            for at in range(count)
            for step in range(-reach, reach + 1)
            if step
        }
    ways = [way for way in context.bed.network.peers if way not in open_ways]
    async with _blocked(context, ways, ring=order) as touched:
        yield touched


@asynccontextmanager
async def bridge(context: FaultContext) -> AsyncIterator[Touched]:
    """Separate two halves, except for one node that reaches both."""
    names = context.rng.sample(context.bed.names, len(context.bed.names))
    middle, rest = names[0], names[1:]
    half = len(rest) // 2
    links = context.bed.network.between(rest[:half], rest[half:])
    async with _closed(context, links, bridge=middle, halves=[rest[:half], rest[half:]]) as touched:
        yield touched


def one_way(*, out: bool, of_leader: bool) -> Make:
    """Let a node only send, or only receive."""

    @asynccontextmanager
    async def fault(context: FaultContext) -> AsyncIterator[Touched]:
        leader, others = await context.bed.roles()
        node = leader if of_leader else context.rng.choice(others)
        ways = [way for way in context.bed.network.peers if node == way[0 if out else 1]]
        async with _blocked(context, ways, nodes=[node]) as touched:
            yield touched

    return fault


@asynccontextmanager
async def one_link(context: FaultContext) -> AsyncIterator[Touched]:
    """Block one direction between two nodes."""
    source, target = context.rng.sample(context.bed.names, 2)
    async with _blocked(context, [(source, target)]) as touched:
        yield touched


@asynccontextmanager
async def one_dialler(context: FaultContext) -> AsyncIterator[Touched]:
    """Let only one node of each pair connect to the other one, as a firewall does."""
    pairs = itertools.combinations(context.bed.names, 2)
    links = [
        context.rng.choice(context.bed.network.between([one], [other])) for one, other in pairs
    ]
    async with _closed(context, links) as touched:
        yield touched


@asynccontextmanager
async def flapping(context: FaultContext) -> AsyncIterator[Touched]:
    """Interrupt and restore the links of one node repeatedly."""
    node = context.rng.choice(context.bed.names)
    links = context.bed.network.between(
        [node], [name for name in context.bed.names if name != node]
    )
    lengths = [(context.seconds(0.1, 1.5), context.seconds(0.1, 1.0)) for _ in range(100)]

    async def flap() -> None:
        for closed_s, open_s in lengths:
            await context.bed.network.cut(*links)
            await asyncio.sleep(closed_s)
            await context.bed.network.repair(*links)
            await asyncio.sleep(open_s)

    try:
        async with meanwhile(flap()):
            yield {"nodes": [node], "links": [link.name for link in links]}
    finally:
        await context.bed.network.repair(*links)


@asynccontextmanager
async def lagging_follower(context: FaultContext) -> AsyncIterator[Touched]:
    """Separate a follower until it needs a snapshot, and then slow its links down, while large writes
    cause new snapshots all the time.
    """
    bed = context.bed
    leader, others = await bed.roles()
    node = context.rng.choice(others)
    links = [bed.network.peers[name, node] for name in bed.names if name != node]
    async with AsyncClient(
        [bed.members[name].url for name in (leader, *others)], timeout_ms=60_000
    ) as client:
        tube = client.tube("ballast")

        async def write() -> None:
            while True:
                try:
                    await tube.put("x" * 30_000)
                except CoterieError:
                    await asyncio.sleep(0.1)  # Another fault, such as a full disk.

        try:
            async with meanwhile(write()):
                async with isolated(context, node):
                    await context.rest(context.seconds(2.0, 4.0))
                await bed.network.add_toxic("bandwidth", *links, stream="upstream", rate=1_000)
                yield {"nodes": [node]}
        finally:
            await bed.network.repair(*links)
            with suppress(CoterieError):
                await tube.purge()


def poisoned(kind: str, ranges: dict[str, tuple[int, int]], *, share: float = 1.0) -> Make:
    """Add a toxic to one or both streams of all links, or of a random share of them.

    Args:
        kind: name of the toxic on the server.
        ranges: minimum and maximum of its attributes.
    """

    @asynccontextmanager
    async def fault(context: FaultContext) -> AsyncIterator[Touched]:
        bed = context.bed
        everywhere = [*bed.network.peers.values(), *bed.network.clients.values()]
        links = list(bed.network.peers.values()) if context.rng.random() < 0.7 else everywhere
        if share < 1.0:
            links = context.rng.sample(links, max(1, round(len(links) * share)))
        attributes = {name: context.rng.randint(*ends) for name, ends in ranges.items()}
        streams: list[Stream] = context.rng.choice(
            [["upstream"], ["downstream"], ["upstream", "downstream"]]
        )
        try:
            for stream in streams:
                await bed.network.add_toxic(kind, *links, stream=stream, **attributes)
            yield {
                "links": "all" if links == everywhere else [link.name for link in links],
                "streams": streams,
                **attributes,
            }
        finally:
            await bed.network.repair(*links)

    return fault


def _fault(
    name: str,
    make: Make,
    hold_s: tuple[float, float] = (1.5, 8.0),
    *,
    weight: int = 2,
) -> Fault:
    return Fault(name, FAMILY, make, hold_s, weight=weight)


def isolated(context: FaultContext, *nodes: str) -> AbstractAsyncContextManager[Touched]:
    """Separate some nodes from all others; used by faults of other families."""
    others = [name for name in context.bed.names if name not in nodes]
    return _closed(context, context.bed.network.between(nodes, others), nodes=list(nodes))


FAULTS = (
    _fault("leader-alone", leader_alone, weight=3),
    _fault("random-halves", random_halves),
    _fault("majority-ring", majority_ring),
    _fault("bridge", bridge),
    _fault("mute-leader", one_way(out=True, of_leader=True)),
    _fault("deaf-leader", one_way(out=False, of_leader=True)),
    _fault("mute-follower", one_way(out=True, of_leader=False)),
    _fault("deaf-follower", one_way(out=False, of_leader=False)),
    _fault("one-link", one_link),
    _fault("one-dialler", one_dialler),
    _fault("flapping", flapping, (3.0, 10.0)),
    _fault("lagging-follower", lagging_follower, (4.0, 8.0)),
    _fault("latency", poisoned("latency", {"latency": (10, 250), "jitter": (0, 150)})),
    _fault("bandwidth", poisoned("bandwidth", {"rate": (2, 60)})),
    _fault("slow-close", poisoned("slow_close", {"delay": (100, 3_000)}), weight=1),
    _fault("reset-peer", poisoned("reset_peer", {"timeout": (0, 500)}, share=0.5)),
    _fault(
        "slicer",
        poisoned("slicer", {"average_size": (1, 64), "size_variation": (0, 0), "delay": (10, 500)}),
        weight=1,
    ),
    _fault("timeout", poisoned("timeout", {"timeout": (50, 1_500)}, share=0.5)),
    _fault("limit-data", poisoned("limit_data", {"bytes": (200, 60_000)}, share=0.7)),
)
