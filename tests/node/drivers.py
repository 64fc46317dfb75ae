"""Drivers with real loopback connections, in the test's own event loop.

Driver, transport and node are those used in production; by default, the disks are in memory. No
test measures time: each waits for a condition, with a long time limit.
"""

from __future__ import annotations

import random
import secrets
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from coterie.api.schema.base import Command, Outcome
from coterie.api.sessions import OpenSession, SessionOpened
from coterie.node.driver import Driver
from coterie.node.pending import Reply, RequestAnswered
from coterie.node.settings import NodeSettings
from coterie.replication.engine import EngineSettings
from coterie.storage.disk import Disk
from coterie.storage.identity import Identity
from coterie.storage.snapshots import InlineDumper
from jepsen.simulation.disk import SimDisk
from tests.polling import until

SECRET = b"correct horse battery staple"
SETTINGS = EngineSettings(snapshot_entries=50, snapshot_chunk_bytes=1000)


class Trio:
    """Three drivers a, b, c; each keeps its port and its disk over restarts.

    Attributes:
        fatal: the exceptions that ended rounds, by node, in order.
    """

    def __init__(self, disks: dict[str, Disk] | None = None) -> None:
        self.disks: dict[str, Disk] = disks or {
            name: SimDisk(random.Random(name)) for name in "abc"
        }
        self.names = tuple(self.disks)
        self.ports: dict[str, int] = {}
        self.drivers: dict[str, Driver] = {}
        self.fatal: list[tuple[str, BaseException]] = []
        # Kept until the first start, so that no other process gets the port.
        self._bound: dict[str, socket.socket] = {}
        for name in self.names:
            self._bound[name] = bound = socket.socket()
            bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            bound.bind(("127.0.0.1", 0))
            self.ports[name] = bound.getsockname()[1]

    def __getitem__(self, name: str) -> Driver:
        return self.drivers[name]

    async def start(self, name: str, *, disk: Disk | None = None) -> Driver:
        """Start a node on its disk; a given disk replaces it."""
        if disk is not None:
            self.disks[name] = disk
        identity = Identity.open(
            self.disks[name],
            cluster="test",
            node=name,
            fresh_unique=f"disk {id(self.disks[name])} of {name}",
            start=secrets.token_hex(4),
        )
        peers = {other: f"127.0.0.1:{port}" for other, port in self.ports.items() if other != name}
        listen: tuple[str, int] | socket.socket = ("127.0.0.1", self.ports[name])
        if name in self._bound:
            listen = self.take(name)
        driver = Driver(
            NodeSettings(
                node=name,
                peers=peers,
                address=f"127.0.0.1:{self.ports[name]}",
                listen_first=0.0,
                engine=SETTINGS,
                segment_bytes=1 << 16,
            ),
            identity=identity,
            disk=self.disks[name],
            dumper=InlineDumper,
            listen=listen,
            secrets=(SECRET,),
            on_fatal=lambda error: self.fatal.append((name, error)),
            rng=random.Random(f"{name} {identity.boot}"),
        )
        self.drivers[name] = driver
        await driver.start()
        return driver

    async def init(self) -> None:
        """Found the cluster; all nodes must run."""
        await found(self["a"])

    def take(self, name: str) -> socket.socket:
        """Return a socket bound to a node's port, for use by another server."""
        return self._bound.pop(name)

    async def close(self) -> None:
        """Stop all nodes and release the ports."""
        for name in list(self.drivers):
            await self.stop(name)
        for bound in self._bound.values():
            bound.close()

    async def stop(self, name: str) -> None:
        """Stop a node."""
        await self.drivers.pop(name).stop()

    @property
    def leader(self) -> str | None:
        """Return the leader of the highest term."""
        engines = {name: driver.node.engine for name, driver in self.drivers.items()}
        leading = [name for name, engine in engines.items() if engine.is_settled_leader]
        return max(leading, key=lambda name: engines[name].term, default=None)

    def is_level(self) -> bool:
        """Return whether there is a leader, and all nodes know it, have applied the same
        entries, and have the feature level of a new cluster.
        """
        leader = self.leader
        if leader is None:
            return False
        last = self[leader].node.engine.last_index
        return all(
            driver.node.engine.leader == leader
            and driver.node.applied_index == last
            and driver.node.replica.level >= driver.node.replica.first_level
            for driver in self.drivers.values()
        )

    async def ask(self, name: str, command: Command) -> Outcome | None:
        """Return the outcome of a command."""
        replies: list[Reply] = []
        self[name].node.submit(command, replies.append, timeout_ms=60_000)
        await until(lambda: replies)
        reply = replies[0]
        assert isinstance(reply, RequestAnswered), reply
        return reply.outcome

    async def session(self, name: str, nonce: str = "s") -> str:
        """Open a session; return its id."""
        opened = await self.ask(name, OpenSession(nonce, 600_000))
        assert isinstance(opened, SessionOpened)
        return opened.session


async def found(driver: Driver) -> None:
    """Found a cluster at an empty node."""
    replies: list[Reply] = []
    driver.node.init(None, replies.append)
    await until(lambda: replies)
    assert isinstance(replies[0], RequestAnswered), replies


@asynccontextmanager
async def trio(disks: dict[str, Disk] | None = None) -> AsyncIterator[Trio]:
    """Start three drivers and wait until they are level; stop them at the end."""
    three = Trio(disks)
    try:
        for name in three.names:
            await three.start(name)
        await three.init()
        await until(three.is_level)
        yield three
    finally:
        await three.close()
