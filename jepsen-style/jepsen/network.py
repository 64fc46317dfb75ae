"""The toxiproxy links of a local cluster, and their faults.

Every connection from one node to another has its own link, because each node opens its own
connection to each peer. Without it, a node sends on the peer's connection, so each direction has
two streams (`streams`). The address of a link does not affect the peer's identity. Every *slot* of
clients has its own link to every node.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from coterie.config.values import Address
from coterie.launcher.cluster import LocalMember
from jepsen.toxiproxy import Link, Server, Stream

_LATE_NS: Final = 3_000_000_000
"""Delayed data may still arrive for this time after the end of a fault."""

_BOTH: Final[tuple[Stream, ...]] = ("upstream", "downstream")


class Network:
    """The links of a cluster. The calls of toxiproxy block, so they run in a thread, one at a time.

    Args:
        ports: reserved ports; each link takes one.
        slots: number of client slots.
        prefix: of the names of the links, if several clusters use the server.

    Attributes:
        peers: links between nodes by (source, target).
        clients: links of clients by (slot, node).
        moved: nodes that may listen at another address, where they are reached without links.
    """

    def __init__(
        self,
        server: Server,
        members: Mapping[str, LocalMember],
        ports: list[int],
        *,
        slots: int = 0,
        prefix: str = "",
    ):
        self.slots = slots
        self.peers = {
            (source, target): server.link(
                f"{prefix}{source}-{target}", member.listen, port=ports.pop()
            )
            for source in members
            for target, member in members.items()
            if source != target
        }
        self.clients = {
            (slot, name): server.link(f"{prefix}c{slot}-{name}", member.http, port=ports.pop())
            for slot in range(slots)
            for name, member in members.items()
        }
        self.moved: set[str] = set()
        self._members = tuple(members)
        # Since when a stream is closed (`time.monotonic_ns`).
        self._shut_ns: dict[tuple[str, Stream], int] = {}
        self._with_toxics: set[str] = set()
        self._changed: set[str] = set()
        self._late_until_ns = 0
        self._proxies = asyncio.Lock()

    @property
    def slot_endpoints(self) -> dict[str, tuple[str, ...]]:
        """Return the base URLs of each node for all slots, through their links."""
        return {
            name: tuple(
                f"http://{Address(*self.clients[slot, name].address)}" for slot in range(self.slots)
            )
            for name in self._members
        }

    def connect_to(self, name: str) -> dict[str, str]:
        """Return the setting `connect_to` with which a node uses its links."""
        return {
            str(Address(*link.upstream)): str(Address(*link.address))
            for (source, _), link in self.peers.items()
            if source == name
        }

    async def cut(self, *links: Link) -> None:
        """Close the connections of links, and refuse new ones."""
        await self._change(links, Link.cut)
        self._close(links, _BOTH)

    async def silence(self, *links: Link, stream: Stream | None = None) -> None:
        """Drop the data of one or both streams while connections stay open."""
        streams = _BOTH if stream is None else (stream,)

        def drop(link: Link) -> None:
            for one in streams:
                link.silence(one)

        await self._change(links, drop)
        self._close(links, streams)

    async def add_toxic(self, kind: str, *links: Link, stream: Stream, **attributes: int) -> None:
        """Add a toxic of any type."""
        self._with_toxics |= {link.name for link in links if link in self.peers.values()}
        await self._change(links, lambda link: link.add(kind, stream, **attributes))

    async def repair(self, *links: Link) -> None:
        """End all faults of these links."""
        names = {link.name for link in links}
        self._shut_ns = {key: at for key, at in self._shut_ns.items() if key[0] not in names}
        await self._in_thread(links, Link.heal)
        self._changed -= names
        if self._with_toxics & names:
            self._with_toxics -= names
            self._late_until_ns = time.monotonic_ns() + _LATE_NS

    async def repair_all(self) -> None:
        """End all faults of all links."""
        links = (*self.peers.values(), *self.clients.values())
        await self.repair(*(link for link in links if link.name in self._changed))

    async def repair_clients(self) -> None:
        """End all faults of the clients' links."""
        await self.repair(*(link for link in self.clients.values() if link.name in self._changed))

    def between(self, some: Iterable[str], others: Iterable[str]) -> list[Link]:
        """Return all links between two groups of nodes, in both directions."""
        others = tuple(others)
        return [
            self.peers[way]
            for one in some
            for other in others
            for way in ((one, other), (other, one))
        ]

    def streams(self, source: str, target: str) -> list[tuple[Link, Stream]]:
        """Return the streams on which one node can send to another one."""
        return [
            (self.peers[source, target], "upstream"),
            (self.peers[target, source], "downstream"),
        ]

    def shut_ms(self, one: str, other: str) -> int:
        """Return for how long at least one direction between two nodes has certainly been blocked; else 0."""
        if one == other or self.moved & {one, other}:
            return 0
        return max(
            min(since_ms(self._shut_ns.get((link.name, stream))) for link, stream in streams)
            for streams in (self.streams(one, other), self.streams(other, one))
        )

    @property
    def is_late(self) -> bool:
        """Return whether messages between nodes may be delayed."""
        return bool(self._with_toxics) or time.monotonic_ns() < self._late_until_ns

    async def _change(self, links: Sequence[Link], what: Callable[[Link], object]) -> None:
        self._changed |= {link.name for link in links}
        await self._in_thread(links, what)

    async def _in_thread(self, links: Sequence[Link], what: Callable[[Link], object]) -> None:
        """Change links in a thread. The change is complete on return, even if cancelled; otherwise,
        it could overwrite a later one.
        """
        async with self._proxies:
            # A thread of the default executor would outlive a test whose cluster is shared.
            with ThreadPoolExecutor(1) as pool:
                work = asyncio.wrap_future(pool.submit(_each, links, what))
                try:
                    await asyncio.shield(work)
                except asyncio.CancelledError:
                    await asyncio.wait({work})
                    raise

    def _close(self, links: Iterable[Link], streams: Sequence[Stream]) -> None:
        for link in links:
            for stream in streams:
                self._shut_ns.setdefault((link.name, stream), time.monotonic_ns())


def since_ms(began_ns: int | None) -> int:
    """Return the time since a value of `time.monotonic_ns`; 0 for None."""
    return 0 if began_ns is None else (time.monotonic_ns() - began_ns) // 1_000_000


def _each(links: Iterable[Link], what: Callable[[Link], object]) -> None:
    for link in links:
        what(link)
