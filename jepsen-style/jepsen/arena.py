"""The environment of the clients of a workload."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Mapping, Sequence

from jepsen.history import Recorder


class Arena:
    """The environment of the clients.

    A *slot* is a place for clients. It has its own link to every node, so it can be separated from
    a single node. It can also be paused, like the machine of a client.

    Args:
        recorder: records requests and responses.
        rng: the only source of random numbers; use `rng_for` for independent ones.
        endpoints: base URLs by node, one for each slot: `"n1" -> ("http://127.0.0.1:4101", …)`.

    Attributes:
        stop: set when workloads must end.
        outside: nodes that do not belong to the cluster now; clients do not use them.
        secrets: of all sessions, by id. Workloads and histories have only the ids.
    """

    def __init__(
        self, recorder: Recorder, rng: random.Random, endpoints: Mapping[str, Sequence[str]]
    ):
        counts = {len(urls) for urls in endpoints.values()}
        if len(counts) != 1 or not min(counts):
            raise ValueError(f"every node needs one URL per slot: {dict(endpoints)}")
        self.recorder = recorder
        self.rng = rng
        self.endpoints = {node: tuple(urls) for node, urls in endpoints.items()}
        self.stop = asyncio.Event()
        self.outside: set[str] = set()
        self.secrets: dict[str, str] = {}
        self._seed = rng.getrandbits(64)
        self._awake = [asyncio.Event() for _ in range(min(counts))]
        for event in self._awake:
            event.set()

    @property
    def slots(self) -> int:
        """Return the number of slots; they are numbered from 0."""
        return len(self._awake)

    @property
    def nodes(self) -> tuple[str, ...]:
        """Return the names of the nodes in order."""
        return tuple(node for node in self.endpoints if node not in self.outside)

    def url(self, slot: int, node: str) -> str:
        """Return the base URL of a node for the clients of a slot."""
        return self.endpoints[node][slot]

    def rng_for(self, name: str) -> random.Random:
        """Return a random number generator that only depends on the seed and the name."""
        return random.Random(f"{self._seed}/{name}")

    def pause(self, slot: int) -> None:
        """Pause the clients of a slot when they call `wait_resumed`. Used by nemeses."""
        self._awake[slot].clear()

    def resume(self, slot: int) -> None:
        """Resume the clients of a slot."""
        self._awake[slot].set()

    def is_paused(self, slot: int) -> bool:
        """Return whether the clients of a slot are paused."""
        return not self._awake[slot].is_set()

    async def wait_resumed(self, slot: int) -> None:
        """Wait while the slot is paused. Clients call this wherever their machine could be
        suspended, especially between receiving a grant and using it.
        """
        await self._awake[slot].wait()

    async def rest(self, seconds: float) -> bool:
        """Wait, but at most until the end of the run.

        Returns:
            Whether the run continues.
        """
        try:
            async with asyncio.timeout(seconds):
                await self.stop.wait()
        except TimeoutError:
            return True
        return False
