"""A group of engines in memory, with a simulated clock, disks and network.

The test controls everything. Time advances only in `step`, messages are only lost by a rule of the
test, and all random numbers come from seeds. After every round, three properties are checked: one
leader per term, no transfer flag of the library, and no entry applied twice or skipped.
"""

from __future__ import annotations

import abc
import contextlib
import json
import random
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any

from pysyncobj import syncobj

from coterie.replication.base import MEMBERS
from coterie.replication.engine import Engine, EngineSettings, RestartNeeded, use_clock
from coterie.storage.journal import Journal
from coterie.storage.snapshots import Dump, InlineDumper, SnapshotStore
from coterie.wire import frames
from coterie.wire.frames import PeerMessage, RaftMessage, SnapshotHead
from coterie.wire.members import Member as ClusterMember
from coterie.wire.members import Members, encode_members
from jepsen.simulation.disk import SimDisk, Stopped

STEP_S = 0.002
"""Seconds of simulated time per step; by default, a message takes one step."""
START_S = 1000.0


class FakeMachine:
    """A simple state machine that records applied entries, with a queue of payloads to propose.

    Attributes:
        log: (index, payload) of the state; the payload of an empty entry is None.
        applied: all calls of `apply` since the start, in order.
        raise_on: payload for which `apply` raises.
    """

    def __init__(self) -> None:
        self.log: list[tuple[int, bytes | None]] = []
        self.applied: list[tuple[int, bytes]] = []
        self.queue: deque[bytes] = deque()
        self.loads: list[int] = []
        self.has_copy = False
        self.raise_on: bytes | None = None

    @property
    def payloads(self) -> list[bytes]:
        """Return the contents of the state, without empty entries."""
        return [payload for _, payload in self.log if payload is not None]

    # Called by the engine.

    level = 1

    def apply_members(self, index: int, members: Members) -> None:
        self._append(index, None)

    def follow_members(self, members: Members | None, settled: Members | None) -> None:
        pass

    def apply(self, index: int, payload: bytes) -> None:
        self.applied.append((index, payload))
        if payload == self.raise_on:
            raise ArithmeticError(f"apply of {payload!r}")
        self._append(index, payload)

    def skip(self, index: int) -> None:
        self._append(index, None)

    def _append(self, index: int, payload: bytes | None) -> None:
        last = self.log[-1][0] if self.log else 1
        assert index == last + 1, f"entry {index} applied after entry {last}"
        self.log.append((index, payload))

    def dump(self) -> Iterable[bytes]:
        for index, payload in self.log:
            text = None if payload is None else payload.decode("latin-1")
            yield json.dumps([index, text]).encode()

    def decode(self, chunks: Iterable[bytes]) -> list[tuple[int, str | None]]:
        return [json.loads(chunk) for chunk in chunks]

    def load(self, index: int, rows: list[tuple[int, str | None]]) -> None:
        self.log = [(at, None if text is None else text.encode("latin-1")) for at, text in rows]
        self.loads.append(index)
        assert self.log[-1][0] == index

    def on_dump(self) -> None:
        pass

    @property
    def state_bytes(self) -> int:
        return sum(map(len, self.payloads))

    level = newest_level = 1

    def next_payload(self) -> bytes | None:
        return self.queue.popleft() if self.queue else None


class ManualDumper:
    """An inline dumper whose result is available only when the test allows it.

    Attributes:
        is_held: `poll` returns no result yet.
        cancelled: number of cancelled snapshots.
    """

    def __init__(self, store: SnapshotStore) -> None:
        self._inline = InlineDumper(store)
        self.is_held = False
        self.cancelled = 0

    @property
    def busy(self) -> bool:
        return self._inline.busy

    def start(self, head: SnapshotHead, dump: Dump) -> None:
        self._inline.start(head, dump)

    def poll(self) -> SnapshotHead | None:
        return None if self.is_held else self._inline.poll()

    def cancel(self) -> None:
        self.cancelled += self._inline.busy
        self._inline.cancel()


@dataclass(slots=True, eq=False)
class Packet:
    """A message in transit. `due`: the step of its arrival."""

    source: str
    target: str
    message: Any
    frame: bytes
    due: int = 0


@dataclass(slots=True)
class SlowLink:
    """One direction of a TCP connection: frames arrive in order, one byte after the other.

    Attributes:
        sent_bytes: total size of all frames so far.
        paused_until: the step before which no byte is transmitted.
    """

    bytes_per_step: float
    latency_steps: int
    sent_bytes: int = 0
    paused_until: int = 0
    queue: deque[Packet] = field(default_factory=deque)
    _transmitted: float = 0.0

    def transmit(self, step: int) -> list[Packet]:
        """Return the packets whose last byte arrives in this step."""
        arrived = []
        if self.is_busy(step):
            self._transmitted += self.bytes_per_step
        while self.is_busy(step) and len(self.queue[0].frame) <= self._transmitted:
            self._transmitted -= len(self.queue[0].frame)
            arrived.append(self.queue.popleft())
        if not self.queue:
            self._transmitted = 0.0
        return arrived

    def is_busy(self, step: int) -> bool:
        """Return whether bytes arrive in this step."""
        return bool(self.queue) and step >= max(self.queue[0].due, self.paused_until)


Predicate = Callable[[Packet], bool]
Kind = type[PeerMessage] | tuple[type[PeerMessage], ...]


@dataclass(slots=True, eq=False)
class Rule:
    """An action of the network on matching messages; the first matching rule applies.

    Attributes:
        caught: messages that were dropped, delayed or copied, in order of sending.
        limit: maximum number of messages, or None.
    """

    network: Network
    matches: Predicate
    passes: bool
    limit: int | None = None
    caught: list[Packet] = field(default_factory=list)

    def end(self) -> None:
        """Stop matching messages."""
        if self in self.network.rules:
            self.network.rules.remove(self)

    def release(self, *, backwards: bool = False) -> None:
        """Stop matching messages, and send the delayed ones."""
        self.end()
        caught, self.caught = self.caught, []
        for packet in reversed(caught) if backwards else caught:
            self.network.send_again(packet)


class Network(abc.ABC):
    """Members a, b, c, ..., the messages between them, and the common clock.

    Args:
        size: number of members.
        latency_steps: number of steps that a message takes.
    """

    def __init__(self, size: int, *, latency_steps: int = 1) -> None:
        self.names = tuple("abcdefg"[:size])
        self.steps = 0
        self.latency_steps = latency_steps
        self.rules: list[Rule] = []
        self.sent: list[Packet] = []
        self._flying: list[Packet] = []
        self._cuts: set[tuple[str, str]] = set()
        self._links: dict[tuple[str, str], SlowLink] = {}

    @property
    @abc.abstractmethod
    def running(self) -> list[str]:
        """Return the names of the running members."""

    @abc.abstractmethod
    def connected(self, source: str, target: str) -> None:
        """Notify a member that its connection to another one is established."""

    @abc.abstractmethod
    def disconnected(self, source: str, target: str) -> None:
        """Notify a member that its connection to another one is closed."""

    @abc.abstractmethod
    def arrive(self, packet: Packet) -> None:
        """Deliver a message to its target, which is running."""

    @abc.abstractmethod
    def receiving(self, source: str, target: str) -> None:
        """Notify a running member that a part of a frame has arrived."""

    @abc.abstractmethod
    def round(self, name: str) -> None:
        """Run a round of a member."""

    @abc.abstractmethod
    def describe(self) -> str:
        """Return the state of all members for error messages."""

    # ---- time -------------------------------------------------------------------------------

    def now(self) -> float:
        """The simulated time in seconds."""
        return START_S + self.steps * STEP_S

    def step(self) -> None:
        """Advance the time by a step: deliver messages, then run a round of each member.

        Raises:
            Exception: any exception of a round, which would end the member's process.
        """
        self.steps += 1
        arriving = [packet for packet in self._flying if packet.due <= self.steps]
        self._flying = [packet for packet in self._flying if packet.due > self.steps]
        for (source, target), link in self._links.items():
            arriving += link.transmit(self.steps)
            if link.is_busy(self.steps) and target in self.running:
                self.receiving(source, target)
        for packet in arriving:
            if packet.target in self.running:
                self.arrive(packet)
        for name in self.running:
            self.round(name)

    def run(self, seconds: float) -> None:
        """Advance the time."""
        for _ in range(round(seconds / STEP_S)):
            self.step()

    def until(self, condition: Callable[[], object], *, within: float = 10.0) -> None:
        """Advance the time until a condition holds.

        Raises:
            AssertionError: it does not hold within `within` seconds of simulated time.
        """
        deadline = self.steps + round(within / STEP_S)
        while not condition():
            assert self.steps < deadline, f"not so after {within} s: {self.describe()}"
            self.step()

    # ---- messages ---------------------------------------------------------------------------

    def drop(self, matches: Predicate, *, limit: int | None = None) -> Rule:
        """Drop matching messages."""
        return self._rule(matches, passes=False, limit=limit)

    def hold(self, matches: Predicate, *, limit: int | None = None) -> Rule:
        """Delay matching messages until the rule is released."""
        return self._rule(matches, passes=False, limit=limit)

    def copy(self, matches: Predicate, *, limit: int | None = None) -> Rule:
        """Deliver matching messages and keep a copy, to be sent again."""
        return self._rule(matches, passes=True, limit=limit)

    def _rule(self, matches: Predicate, *, passes: bool, limit: int | None) -> Rule:
        rule = Rule(self, matches, passes, limit)
        self.rules.append(rule)
        return rule

    def cut(self, source: str, target: str, *, noticed: bool = False) -> None:
        """Drop all messages in one direction; noticed: the sender is notified that its connection
        is closed.
        """
        self._cuts.add((source, target))
        if noticed and source in self.running:
            self.disconnected(source, target)

    def slow_down(self, source: str, target: str, *, mbit_per_s: float, ms: int) -> SlowLink:
        """Limit the bandwidth of one direction, and set its latency."""
        link = SlowLink(mbit_per_s * 1e6 / 8 * STEP_S, round(ms / 1000 / STEP_S))
        self._links[source, target] = link
        return link

    def isolate(self, name: str, *, noticed: bool = False) -> None:
        """Drop all messages from and to a member."""
        for other in self.names:
            if other != name:
                self.cut(name, other, noticed=noticed)
                self.cut(other, name, noticed=noticed)

    def heal(self) -> None:
        """Remove all rules and interruptions; connect all running members."""
        self._cuts.clear()
        self.rules.clear()
        for name in self.running:
            for other in self.running:
                if other != name:
                    self.connected(name, other)

    def inject(self, source: str, target: str, message: PeerMessage) -> None:
        """Deliver a message from the test in the next step."""
        frame = frames.encode(message)
        self._flying.append(Packet(source, target, message, frame, self.steps + 1))

    def send_again(self, packet: Packet) -> None:
        """Deliver a caught message in the next step, regardless of rules."""
        copy = Packet(packet.source, packet.target, packet.message, packet.frame, self.steps + 1)
        self._flying.append(copy)

    def sent_by(self, source: str, kind: Kind = PeerMessage) -> list[Packet]:
        """Return all messages of a type that a member has sent, including lost ones."""
        return [p for p in self.sent if p.source == source and isinstance(p.message, kind)]

    def send(self, source: str, target: str, frame: bytes) -> Packet:
        """Accept a frame of a member, and apply the rules to it."""
        packet = Packet(
            source, target, frames.decode(frame), frame, self.steps + self.latency_steps
        )
        self.sent.append(packet)
        for rule in self.rules:
            if (rule.limit is None or len(rule.caught) < rule.limit) and rule.matches(packet):
                rule.caught.append(packet)
                if not rule.passes:
                    return packet
                break
        if (source, target) in self._cuts:
            return packet
        link = self._links.get((source, target))
        if link is None:
            self._flying.append(packet)
        else:
            packet.due = self.steps + link.latency_steps
            link.sent_bytes += len(frame)
            link.queue.append(packet)
        return packet

    def forget_messages_to(self, name: str) -> None:
        """Remove the messages to a member whose process has ended."""
        self._flying = [packet for packet in self._flying if packet.target != name]


@dataclass(slots=True, eq=False)
class Member:
    """A member of the group, whose disk remains when its engine ends.

    Attributes:
        doings: its visible actions, in order: "sync", or a packet that it sent.
    """

    name: str
    disk: SimDisk
    machine: FakeMachine = field(default_factory=FakeMachine)
    engine: Engine | None = None
    dumper: ManualDumper | None = None
    doings: list[str | Packet] = field(default_factory=list)


class Group(Network):
    """Engines with simulated disks.

    Args:
        seed: of disks, election timeouts and nonces.
        started: start all members immediately.
        founders: number of initial voters; the others wait until they are added. Default: all.
    """

    def __init__(
        self,
        size: int = 3,
        *,
        seed: int = 0,
        settings: EngineSettings | None = None,
        latency_steps: int = 1,
        segment_bytes: int = 16_384,
        started: bool = True,
        founders: int | None = None,
    ) -> None:
        super().__init__(size, latency_steps=latency_steps)
        initial = self.names[:founders]
        self.founders = founders_of(initial)
        self._wiped = set(self.names) - set(initial)
        self.settings = settings or EngineSettings()
        self.leaders: dict[int, str] = {}
        self.members = {
            name: Member(name, SimDisk(random.Random(f"{seed} disk {name}"))) for name in self.names
        }
        self.identities: dict[str, str] = {}
        self._seed = seed
        self._segment_bytes = segment_bytes
        for name in self.names if started else ():
            self.start(name)

    # ---- state ------------------------------------------------------------------------------

    def engine(self, name: str) -> Engine:
        """Return the engine of a running member."""
        engine = self.members[name].engine
        assert engine is not None, f"{name} does not run"
        return engine

    def machine(self, name: str) -> FakeMachine:
        """Return the state machine of a member."""
        return self.members[name].machine

    def disk(self, name: str) -> SimDisk:
        """Return the disk of a member."""
        return self.members[name].disk

    @property
    def running(self) -> list[str]:
        return [name for name in self.names if self.members[name].engine is not None]

    @property
    def leader(self) -> str | None:
        """Return the leader of the highest term."""
        leading = [name for name in self.running if self.engine(name).is_leader]
        return max(leading, key=lambda name: self.engine(name).term, default=None)

    def is_level(self) -> bool:
        """Return whether there is a leader, and all running members have and have applied the same
        entries. Other nodes do not matter.
        """
        leader = self.leader
        if leader is None:
            return False
        last = self.engine(leader).last_index
        nodes = self.engine(leader).members.nodes  # type: ignore[union-attr]
        return all(
            self.engine(name).last_index == self.engine(name).applied_index == last
            for name in self.running
            if name in nodes
        )

    def describe(self) -> str:
        lines = []
        for name in self.names:
            engine = self.members[name].engine
            lines.append(
                f"{name} is down"
                if engine is None
                else f"{name} {engine.role} term={engine.term} leader={engine.leader} "
                f"log={engine.first_index}..{engine.last_index} commit={engine.commit_index} "
                f"applied={engine.applied_index}"
            )
        return "; ".join(lines)

    # ---- start and crash --------------------------------------------------------------------

    def start(self, name: str) -> Engine:
        """Start a member on its disk, and connect it in both directions.

        Raises:
            EngineFault, JournalCorrupt, SnapshotCorrupt: the disk is refused.
        """
        member = self.members[name]
        assert member.engine is None, f"{name} runs already"
        machine = FakeMachine()
        machine.queue = member.machine.queue
        member.machine = machine
        member.disk.on_sync = lambda _: member.doings.append("sync")
        store = SnapshotStore(member.disk)
        dumper = ManualDumper(store)
        journal = Journal.open(member.disk, segment_bytes=self._segment_bytes, reserve=False)
        if name not in self._wiped and store.latest is None:
            add_founders(journal, self.founders)
        engine = Engine(
            node=name,
            identity=self.identities.get(name, ""),
            journal=journal,
            snapshots=store,
            dumper=dumper,
            application=machine,
            rng=random.Random(f"{self._seed} {name} {member.disk.life}"),
            settings=self.settings,
        )
        engine.source = machine
        member.engine, member.dumper = engine, dumper
        for other in self.running:
            if other != name:
                self.connected(name, other)
                self.connected(other, name)
        return engine

    def crash(self, name: str, *, power: bool = True) -> None:
        """End a member's process; with `power`, its disk loses unsynced data."""
        member = self.members[name]
        member.engine = None
        member.disk.crash(power=power)
        member.disk.stop_at = None
        self.forget_messages_to(name)
        for other in self.running:
            self.disconnected(other, name)

    def wipe(self, name: str) -> None:
        """Replace the disk of a stopped member by an empty one, which can found no cluster."""
        member = self.members[name]
        assert member.engine is None
        member.disk = SimDisk(random.Random(f"{self._seed} new disk {name}"))
        self._wiped.add(name)

    def restart(self, name: str, *, power: bool = True) -> Engine:
        """Crash and start a member."""
        if self.members[name].engine is not None:
            self.crash(name, power=power)
        return self.start(name)

    # ---- called by the network --------------------------------------------------------------

    def connected(self, source: str, target: str) -> None:
        self.engine(source).connected(target)

    def disconnected(self, source: str, target: str) -> None:
        self.engine(source).disconnected(target)

    def arrive(self, packet: Packet) -> None:
        with self._dies_at_its_disk(packet.target):
            message = frames.decode(packet.frame)
            assert isinstance(message, RaftMessage)
            self.engine(packet.target).receive(packet.source, message)

    def receiving(self, source: str, target: str) -> None:
        self.engine(target).receiving(source)

    def round(self, name: str) -> None:
        engine, doings = self.engine(name), self.members[name].doings

        def send(peer: str, frame: bytes) -> None:
            doings.append(self.send(name, peer, frame))

        with self._dies_at_its_disk(name):
            engine.tick(lambda: engine.send_ahead(send, lambda: None))
            engine.flush(send)
        assert engine._SyncObj__transferInProgress is False, f"{name}: the flag of o3 is set"
        if engine.is_leader:
            first = self.leaders.setdefault(engine.term, name)
            assert first == name, f"{first} and {name} both lead in term {engine.term}"

    @contextlib.contextmanager
    def _dies_at_its_disk(self, name: str) -> Iterator[None]:
        try:
            yield
        except Stopped:
            self.crash(name, power=True)
        except RestartNeeded:
            self.crash(name, power=False)  # The test decides when it is back.

    # ---- common steps -----------------------------------------------------------------------

    def elect(self, name: str = "a") -> Engine:
        """Make one member the leader, with all members level."""
        self.until(self.is_level)
        if self.leader != name:
            assert self.leader is not None
            self.engine(self.leader).transfer(name, lambda _: None)
            self.until(lambda: self.engine(name).is_leader and self.is_level())
        return self.engine(name)

    def propose(self, name: str, *payloads: bytes) -> None:
        """Queue payloads at a member, which appends them while it is the leader."""
        self.machine(name).queue.extend(payloads)

    def commit(self, *payloads: bytes) -> None:
        """Let the leader append payloads, and all running members apply them."""
        leader = self.leader
        assert leader is not None
        self.propose(leader, *payloads)
        self.until(lambda: not self.machine(leader).queue and self.is_level())


def founders_of(names: Iterable[str], prefix: str = "") -> Members:
    """Return the members of a new cluster; `prefix` and the name are the identity of a node. Without
    it, any data folder is accepted.
    """
    return Members("cluster", {n: ClusterMember("", prefix and prefix + n) for n in names})


def add_founders(journal: Journal, founders: Members) -> None:
    """Give an empty journal a first entry with the members, so that a test needs no founding."""
    if not journal:
        journal.add(MEMBERS + encode_members(founders), 1, 0)


def numbered(count: int, prefix: str = "p") -> list[bytes]:
    """Payloads p0, p1, ..."""
    return [f"{prefix}{number}".encode() for number in range(count)]


def carries(kind: Kind, source: str | None = None, target: str | None = None) -> Predicate:
    """Match messages of a type, optionally by sender and receiver."""
    return lambda packet: (
        isinstance(packet.message, kind)
        and source in (None, packet.source)
        and target in (None, packet.target)
    )


@contextlib.contextmanager
def library_clock() -> Iterator[list[Network]]:
    """Let the newest network in the returned list control the library's clock; restore it at the
    end.
    """
    before = syncobj.monotonicTime
    networks: list[Network] = []
    # Engines read the clock in their constructor.
    use_clock(lambda: networks[-1].now() if networks else START_S)
    try:
        yield networks
    finally:
        use_clock(before)


Make = Callable[..., Group]
"""The type of the fixture `make`."""
