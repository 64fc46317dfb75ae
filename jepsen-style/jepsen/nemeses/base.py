"""Definitions of faults and nemeses, and the schedule of faults.

The faults themselves are in the modules of their families.

A *fault* is an async context manager: it lasts as long as the block, and is completely undone at
its end. It yields its parameters. The history contains it as a pair of lines of process -1,
which share `f` and `value` except for `value["phase"]`. Facts without a pair (a node refused its
folder, a probe) are lines of process -2.

Faults of one family exclude each other; those of different families may overlap. Faults that stop
and start the same nodes exclude each other by `FaultContext.nodes`.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from typing import Any, Final, Protocol

from jepsen.arena import Arena
from jepsen.history import Recorder, Type
from jepsen.testbed import Testbed

NEMESIS: Final = -1
FACTS: Final = -2

Touched = dict[str, Any]


@dataclass(slots=True)
class FaultContext:
    """The environment of a fault.

    Attributes:
        rng: random numbers for this occurrence.
        arena: the environment of the clients; None without a workload.
        nodes: lock for stopping and starting nodes.
        stop: set when the nemesis must end.
    """

    bed: Testbed
    rng: random.Random
    recorder: Recorder
    arena: Arena | None = None
    nodes: asyncio.Lock = field(default_factory=asyncio.Lock)
    stop: asyncio.Event = field(default_factory=asyncio.Event)

    def fact(self, f: str, key: str = "", **value: Any) -> None:
        """Record an observation."""
        self.recorder.note(FACTS, Type.INFO, f, key, value)

    def some_nodes(self, count: int) -> list[str]:
        """Return random nodes, in order of their names."""
        return sorted(self.rng.sample(self.bed.names, count))

    def seconds(self, least: float, most: float) -> float:
        """Return a random duration, rounded to hundredths."""
        return round(self.rng.uniform(least, most), 2)

    async def rest(self, seconds: float) -> bool:
        """Wait, but at most until the end of the run.

        Returns:
            Whether the run continues.
        """
        return await rest(self.stop, seconds)


Make = Callable[[FaultContext], AbstractAsyncContextManager[Touched]]


@dataclass(frozen=True, slots=True)
class Fault:
    """A type of fault.

    Attributes:
        name: as in the history and on the command line.
        family: faults of one family never overlap.
        make: creates the context manager.
        hold_s: minimum and maximum duration.
        needs: libraries that must be loaded into the nodes ("shim", "faketime"), or "spares": nodes
            that do not belong to the cluster at first.
        nodes_least: minimum size of the cluster.
        weight: relative frequency.
        loses_writes: even a correct cluster may lose acknowledged writes, so the fault needs a workload
            that `allows_lost_writes`.
    """

    name: str
    family: str
    make: Make
    hold_s: tuple[float, float]
    needs: frozenset[str] = frozenset()
    nodes_least: int = 3
    weight: int = 2
    loses_writes: bool = False


class Nemesis(Protocol):
    """Causes faults in a cluster, and ends them."""

    name: str

    @property
    def needs(self) -> frozenset[str]:
        """Return the libraries that must be loaded into the nodes."""

    async def run(
        self, bed: Testbed, rng: random.Random, recorder: Recorder, stop: asyncio.Event
    ) -> None:
        """Cause faults until `stop` is set; all of them have ended on return."""

    async def heal(self, bed: Testbed) -> None:
        """End all remaining faults."""


class Lanes:
    """A nemesis with one or more lanes; each lane causes one fault after another.

    Args:
        lanes: the faults of each lane.
        rest_s: minimum and maximum pause between two faults of a lane.
        arena: the environment of the clients.
    """

    def __init__(
        self,
        name: str,
        lanes: Sequence[Sequence[Fault]],
        *,
        rest_s: tuple[float, float] = (1.0, 4.0),
        arena: Arena | None = None,
    ):
        self.name = name
        self.lanes = tuple(tuple(lane) for lane in lanes if lane)
        self.rest_s = rest_s
        self.arena = arena
        self.counts: dict[str, int] = {}

    @property
    def needs(self) -> frozenset[str]:
        """Return the libraries needed by all faults."""
        return frozenset().union(*(fault.needs for lane in self.lanes for fault in lane))

    async def run(
        self, bed: Testbed, rng: random.Random, recorder: Recorder, stop: asyncio.Event
    ) -> None:
        """Run all lanes until `stop` is set. The first exception ends all of them."""
        nodes = asyncio.Lock()
        seeds = [rng.getrandbits(64) for _ in self.lanes]
        async with asyncio.TaskGroup() as group:
            for lane, seed in zip(self.lanes, seeds, strict=True):
                group.create_task(
                    self._lane(
                        lane,
                        seed,
                        lambda rng: FaultContext(bed, rng, recorder, self.arena, nodes, stop),
                    )
                )

    async def heal(self, bed: Testbed) -> None:
        """Restore all links, nodes and clients."""
        if self.arena is not None:
            for slot in range(self.arena.slots):
                self.arena.resume(slot)
        await bed.heal()

    async def _lane(
        self,
        faults: Sequence[Fault],
        seed: int,
        context_of: Callable[[random.Random], FaultContext],
    ) -> None:
        remaining: list[Fault] = []
        rng = random.Random(seed)
        number = 0
        while True:
            context = context_of(random.Random(f"{seed}/{number}"))
            number += 1
            if not await context.rest(rng.uniform(*self.rest_s)):
                return
            if not remaining:
                # Draw from a shuffled deck, so that every fault occurs before others are repeated
                # too often.
                remaining = [fault for fault in faults for _ in range(fault.weight)]
                rng.shuffle(remaining)
            await self._bring(remaining.pop(), context)

    async def _bring(self, fault: Fault, context: FaultContext) -> None:
        if fault.nodes_least > len(context.bed.names):
            return
        hold_s = context.seconds(*fault.hold_s)
        touched: Touched = {}
        begun = False
        try:
            async with fault.make(context) as touched:
                begun = True
                note = context.recorder.note
                note(NEMESIS, Type.INFO, fault.name, "", {"phase": "begin", **touched})
                self.counts[fault.name] = self.counts.get(fault.name, 0) + 1
                await context.rest(hold_s)
        finally:
            if begun:
                context.recorder.note(
                    NEMESIS, Type.INFO, fault.name, "", {"phase": "end", **touched}
                )


async def rest(stop: asyncio.Event, seconds: float) -> bool:
    """Wait for this time or until the event is set; return whether it is not set."""
    try:
        async with asyncio.timeout(seconds):
            await stop.wait()
    except TimeoutError:
        return True
    return False


@contextlib.asynccontextmanager
async def meanwhile(work: Coroutine[Any, Any, None]) -> AsyncIterator[None]:
    """Run something in the background of the block; it is cancelled at the end.

    Raises:
        Exception: any exception of the background task, at the end of the block.
    """
    task = asyncio.create_task(work)
    try:
        yield
    finally:
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task
