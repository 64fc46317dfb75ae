"""Three nodes in memory with the real state machine.

The nodes are those used in production, with simulated disks and a simulated network. Time advances
only in steps of the test. Every request must be answered at most once.
"""

from __future__ import annotations

import contextlib
import random
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

from coterie.api.locks import AcquireLock, LockGranted, ReleaseLock
from coterie.api.schema import levels
from coterie.api.schema.base import Command, Outcome
from coterie.api.sessions import OpenSession, SessionOpened
from coterie.errors import CoterieError
from coterie.node.node import Node
from coterie.node.pending import Reply, RequestAnswered, RequestFailed
from coterie.node.settings import NodeSettings
from coterie.peers.admission import Admission
from coterie.replication.engine import EngineSettings
from coterie.storage.identity import Identity
from coterie.storage.journal import Journal
from coterie.storage.snapshots import InlineDumper
from coterie.wire.frames import MembersRequest, Storage
from jepsen.simulation.disk import SimDisk
from tests.replication.group import Network, Packet, add_founders, founders_of, library_clock

WALL_MS = 1_700_000_000_000


@dataclass(slots=True, eq=False)
class Ask:
    """One request and its reply.

    Attributes:
        node: the node that received the request. handle: for `abandon`.
    """

    node: str
    handle: int = 0
    replies: list[Reply] = field(default_factory=list)

    def take(self, reply: Reply) -> None:
        """Receive the reply."""
        self.replies.append(reply)
        assert len(self.replies) == 1, f"answered twice: {self.replies}"

    @property
    def is_over(self) -> bool:
        return bool(self.replies)

    @property
    def outcome(self) -> Outcome | None:
        """The outcome of the request."""
        (reply,) = self.replies
        assert isinstance(reply, RequestAnswered), f"failed: {reply.error!r}"
        return reply.outcome

    @property
    def index(self) -> int:
        """The log position that the reply reflects."""
        (reply,) = self.replies
        assert isinstance(reply, RequestAnswered), f"failed: {reply.error!r}"
        return reply.index

    @property
    def error(self) -> CoterieError:
        """The error of a failed request."""
        (reply,) = self.replies
        assert isinstance(reply, RequestFailed), f"answered: {reply.outcome}"
        return reply.error


class Nodes(Network):
    """Nodes a, b, c with simulated disks.

    Args:
        empty: the nodes belong to no cluster until `init`.

    Attributes:
        newest: the newest feature level that each node reads after its next start.
        engine_settings: those of the next starts.
    """

    def __init__(
        self,
        size: int = 3,
        *,
        seed: int = 0,
        engine: EngineSettings | None = None,
        newest: int | dict[str, int] = levels.LEVEL,
        empty: bool = False,
        **settings: Any,
    ) -> None:
        super().__init__(size)
        self.newest = dict.fromkeys(self.names, newest) if isinstance(newest, int) else newest
        self._empty = empty
        self.admissions: dict[str, Admission] = {}
        self.disks = {name: SimDisk(random.Random(f"{seed} {name}")) for name in self.names}
        self.nodes: dict[str, Node] = {}
        self.wakes = dict.fromkeys(self.names, 0)
        # Duration of a disk sync. It is visible only to the node that measures it.
        self.sync_s = dict.fromkeys(self.names, 0.0)
        self.wall_ahead_ms = dict.fromkeys(self.names, 0)
        # Used shares of the memory limits.
        self.memory = dict.fromkeys(self.names, 0.0)
        self.storage: dict[str, Storage] = {}
        self._seed = seed
        self.engine_settings = engine or EngineSettings()
        self._settings = {name: dict(settings) for name in self.names}

    @property
    def running(self) -> list[str]:
        return sorted(self.nodes)

    def __getitem__(self, name: str) -> Node:
        return self.nodes[name]

    def wall_ms(self) -> int:
        """The correct wall clock."""
        return WALL_MS + round((self.now() - 1000) * 1000)

    # ---- start and crash --------------------------------------------------------------------

    def start(self, name: str) -> Node:
        """Start a node on its disk, and connect it in both directions."""
        assert name not in self.nodes, f"{name} runs already"
        disk = self.disks[name]
        identity = Identity.open(disk, cluster="test", node=name, fresh_unique=f"disk of {name}")
        if identity.boot == 1 and not self._empty:
            journal = Journal.open(disk, segment_bytes=1 << 16, on_used=identity.learn_segment)
            add_founders(journal, founders_of(self.names, "disk of "))
            journal.sync()
            journal.close()
        self.admissions[name] = Admission(identity, (b"secret",))

        def wake() -> None:
            self.wakes[name] += 1

        def send(peer: str, frame: bytes) -> None:
            self.send(name, peer, frame)

        synced_s = [0.0]

        def clock() -> float:
            took_s, synced_s[0] = synced_s[0], 0.0
            return self.now() + took_s

        def on_sync(_: float) -> None:
            synced_s[0] = self.sync_s[name]

        disk.on_sync = on_sync

        node = Node(
            NodeSettings(
                node=name,
                peers=dict.fromkeys((other for other in self.names if other != name), ""),
                http=f"http://{name}",
                engine=self.engine_settings,
                segment_bytes=1 << 16,
                newest_level=self.newest[name],
                **self._settings[name],
            ),
            admission=self.admissions[name],
            disk=disk,
            clock=clock,
            wall_ms=lambda: self.wall_ms() + self.wall_ahead_ms[name],
            rng=random.Random(f"{self._seed} {name} {identity.boot}"),
            send=send,
            dumper=InlineDumper,
            wake=wake,
            memory=lambda: self.memory[name],
            storage=lambda _: self.storage.get(name),
        )
        self.nodes[name] = node
        for other in self.running:
            if other != name:
                self.connected(name, other)
                self.connected(other, name)
        return node

    def crash(self, name: str, *, power: bool = True) -> None:
        """End a node's process; its requests get no reply."""
        del self.nodes[name]
        self.disks[name].crash(power=power)
        self.forget_messages_to(name)
        for other in self.running:
            self.disconnected(other, name)

    def restart(self, name: str, **settings: Any) -> None:
        """Restart a node; it keeps these settings from now on."""
        self.crash(name)
        self._settings[name] |= settings
        self.start(name)

    # ---- called by the network --------------------------------------------------------------

    def connected(self, source: str, target: str) -> None:
        self.admissions[source].reached.add(target)
        self.nodes[source].connected(target)

    def disconnected(self, source: str, target: str) -> None:
        self.nodes[source].disconnected(target)

    def arrive(self, packet: Packet) -> None:
        sender = self.admissions[packet.source].hello(packet.target)
        self.nodes[packet.target].receive(sender, packet.frame)

    def receiving(self, source: str, target: str) -> None:
        self.nodes[target].receiving(source)

    def round(self, name: str) -> None:
        self.nodes[name].round()

    def describe(self) -> str:
        return "; ".join(
            f"{name} {node.engine.role} term={node.engine.term} leader={node.engine.leader} "
            f"commit={node.engine.commit_index} applied={node.applied_index} "
            f"under way={node.in_progress} parked={node.parked}"
            for name, node in sorted(self.nodes.items())
        )

    # ---- common steps -----------------------------------------------------------------------

    @property
    def leader(self) -> str | None:
        """Return the leader of the highest term."""
        leading = [name for name in self.running if self.nodes[name].engine.is_leader]
        return max(leading, key=lambda name: self.nodes[name].engine.term, default=None)

    def is_level(self) -> bool:
        """Return whether there is a leader, and all running nodes know it and have applied the same
        entries.
        """
        leader = self.leader
        if leader is None:
            return False
        last = self.nodes[leader].engine.last_index
        return all(
            node.engine.leader == leader and node.engine.last_index == node.applied_index == last
            for node in self.nodes.values()
        )

    def init(self, name: str = "a") -> None:
        """Found the cluster at an empty node."""
        ask = Ask(name)
        self.nodes[name].init(None, ask.take)
        self.answer(ask)

    def elect(self, name: str = "a") -> Node:
        """Make one node the leader, with all nodes level."""
        self.until(self.is_level)
        if self.leader != name:
            assert self.leader is not None
            self.nodes[self.leader].engine.transfer(name, lambda _: None)
            self.until(lambda: self.leader == name and self.is_level())
        return self.nodes[name]

    def change_members(self, request: MembersRequest) -> None:
        """Change the members at the leader."""
        ask = Ask(self.leader or "")
        self.nodes[ask.node].change_members(request, ask.take)
        self.answer(ask)

    def submit(self, name: str, command: Command, **how: Any) -> Ask:
        """Submit a command to a node."""
        ask = Ask(name)
        ask.handle = self.nodes[name].submit(command, ask.take, **how)
        return ask

    def read(self, name: str, **how: Any) -> Ask:
        """Request a linearizable read at a node."""
        ask = Ask(name)
        self.nodes[name].read(ask.take, **how)
        return ask

    def answer(self, ask: Ask, *, within: float = 10.0) -> Outcome | None:
        """Wait for the outcome of a request."""
        self.until(lambda: ask.is_over, within=within)
        return ask.outcome

    def session(self, name: str, *, nonce: str = "s", ttl_ms: int = 60_000) -> str:
        """Open a session at a node; return its id."""
        opened = self.answer(self.submit(name, OpenSession(nonce, ttl_ms)))
        assert isinstance(opened, SessionOpened)
        return opened.session

    def acquire(self, name: str, session: str, lock: str, *, wait_ms: int = 0) -> Ask:
        """Request a lock."""
        return self.submit(name, AcquireLock(session, lock, wait_ms=wait_ms))

    def granted(self, name: str, session: str, lock: str) -> LockGranted:
        """Acquire a free lock."""
        outcome = self.answer(self.acquire(name, session, lock))
        assert isinstance(outcome, LockGranted), outcome
        return outcome

    def release(self, name: str, grant: LockGranted) -> Ask:
        """Release a lock."""
        return self.submit(name, ReleaseLock(grant.session, grant.name, grant.token))

    def holder(self, name: str, lock: str) -> str | None:
        """Return the holder of a lock in the local state of a node."""
        holders = self.nodes[name].machine.locks.view(lock, 0).holders
        return holders[0].session if holders else None

    def waiters(self, name: str, lock: str) -> list[str]:
        """Return the waiters of a lock in the local state of a node, in order."""
        return [one.session for one in self.nodes[name].machine.locks.view(lock, 0).waiters]


Make = Callable[..., Nodes]


@contextlib.contextmanager
def nodes_by_hand() -> Iterator[Make]:
    """Return a function that creates groups of started nodes; the newest group controls the
    library's clock.
    """
    with library_clock() as networks:

        def make(size: int = 3, **how: Any) -> Nodes:
            nodes = Nodes(size, **how)
            networks.append(nodes)
            for name in nodes.names:
                nodes.start(name)
            return nodes

        yield make
