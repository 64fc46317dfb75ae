"""The simulated network: delays, lost, repeated and reordered messages, partitions and resets.

Each ordered pair of nodes has its own random generator, so that pairs do not affect each other.

*Streams* behave like TCP: messages of a connection are in order. When it breaks, messages are lost,
but some can still arrive after the next connection was opened. *Datagrams* can be lost, repeated,
reordered and very late, and can arrive after a restart of the receiver.

A node has a connection only where its own addresses and the real handshake lead to one, and it chooses
among them like the real transport.
"""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Protocol

from coterie.peers.admission import PeerHello
from coterie.peers.dialling import Senders
from coterie.peers.handshake import PeerSession
from coterie.peers.transport import TransportTimeouts

MS = 1_000
SECOND = 1_000_000

REDIAL_US = int(TransportTimeouts().redial_max_s * SECOND)


@dataclass(frozen=True, slots=True)
class MessageRule:
    """Different behaviour for one type of message: shares in 0..1, times in µs."""

    repeated: float = 0.0
    late: float = 0.0
    late_us: int = 0


@dataclass(frozen=True, slots=True)
class LinkQuality:
    """The behaviour of the network. Shares are fractions of all messages.

    Attributes:
        stream: simulate TCP connections; otherwise datagrams.
        delay_us: minimum and maximum normal delay.
        slow, slow_us: share of messages with delays of up to this.
        very_slow, very_slow_us: the same, only for datagrams.
        lost, repeated: shares, only for datagrams.
        special: by type of message.
    """

    name: str
    stream: bool
    delay_us: tuple[int, int] = (200, 3 * MS)
    slow: float = 0.0
    slow_us: int = 0
    very_slow: float = 0.0
    very_slow_us: int = 0
    lost: float = 0.0
    repeated: float = 0.0
    special: Mapping[int, MessageRule] = field(default_factory=dict)


TCP = LinkQuality("tcp", stream=True, slow=0.01, slow_us=200 * MS)
HARSH = LinkQuality(
    "harsh",
    stream=False,
    delay_us=(200, 8 * MS),
    slow=0.12,
    slow_us=100 * MS,
    very_slow=0.03,
    very_slow_us=3 * SECOND,
    lost=0.05,
    repeated=0.05,
)


Connection = Mapping[str, PeerSession]
"""The result of the handshake at each end, by node."""

_Message = tuple[PeerHello | None, bytes]


class Receiver(Protocol):
    """The callbacks of the network."""

    def deliver(self, source: str, target: str, hello: PeerHello | None, frame: bytes) -> None: ...

    def connected(self, source: str, target: str) -> None: ...

    def disconnected(self, source: str, target: str) -> None: ...

    def is_listening(self, name: str) -> bool: ...

    def is_answered(self, source: str, target: str) -> bool:
        """Return whether any process listens at an address that `source` dials for `target`."""

    def dial(self, source: str, target: str) -> Connection | None:
        """Try these addresses; return None if no handshake succeeds."""

    def at(
        self, time_us: int, callback: Callable[..., None], *args: object, lane: int = ...
    ) -> None: ...

    @property
    def now_us(self) -> int: ...


class _Link:
    """One direction between two nodes, and the connection that its source has opened."""

    __slots__ = (
        "clogged_us",
        "connection",
        "cut",
        "dial_us",
        "epoch",
        "free_us",
        "held",
        "hello",
        "in_progress",
        "lane",
        "rng",
        "source",
        "target",
        "up",
    )

    def __init__(self, source: str, target: str, rng: random.Random, lane: int) -> None:
        self.source = source
        self.lane = lane  # order of events with the same time
        self.target = target
        self.rng = rng
        self.connection: Connection | None = None
        self.dial_us = -1  # time of the next attempt to open it
        self.up = False  # the source can send, on this connection or on that of the target
        self.hello: PeerHello | None = None  # of the source, on the connection that it sends on
        self.epoch = 0  # changes when messages in transit are lost
        self.free_us = 0  # arrival time of the last message of the stream
        self.cut = False
        self.clogged_us = 0  # extra delay
        self.held: deque[_Message] = deque()  # messages sent during a partition
        self.in_progress: deque[_Message] = deque()


class _Observer:
    """Passes the choices of one node's `Senders` to the network."""

    def __init__(self, network: Network, name: str) -> None:
        self._network = network
        self._name = name

    def on_connected(self, peer: str) -> None:
        self._network._begin_sending(self._name, peer)

    def on_disconnected(self, peer: str) -> None:
        self._network._end_sending(self._name, peer)


class Network:
    """All links. The faults block, slow down and reset them."""

    def __init__(
        self,
        receiver: Receiver,
        names: Iterable[str],
        link_quality: LinkQuality,
        rng_for: Callable[[str], random.Random],
    ) -> None:
        """`rng_for` returns the random generator for a name."""
        self._receiver = receiver
        self._names = list(names)
        self.link_quality = link_quality
        pairs = [(a, b) for a in self._names for b in self._names if a != b]
        self._links = {
            (a, b): _Link(a, b, rng_for(f"link {a} {b}"), 100 + number)
            for number, (a, b) in enumerate(pairs)
        }
        self._senders = {name: Senders[Connection](_Observer(self, name)) for name in self._names}
        self.sent = 0
        self.dropped = 0

    # ---- nodes ------------------------------------------------------------------------------

    def send(self, source: str, target: str, frame: bytes, at_us: int) -> None:
        """Send a message at a given time. Without a connection, it is lost."""
        link = self._links[source, target]
        self.sent += 1
        if not link.up:
            self.dropped += 1
        elif self.link_quality.stream:
            self._send_stream(link, (link.hello, frame), at_us)
        else:
            self._send_datagram(link, (link.hello, frame), at_us)

    def node_up(self, name: str) -> None:
        """Let a node that has started dial at once. The others find it at their next attempt."""
        for link in self._links.values():
            self._dial(link, 1 * MS if link.source == name else REDIAL_US)

    def node_down(self, name: str) -> None:
        """Close all connections of a node that has died."""
        links = self._links_of(name)
        for link in links:
            link.connection = None
        for link in links:
            self._choose(link.source, link.target)

    def follow(
        self, name: str, moved: Iterable[str], is_allowed: Callable[[PeerSession], bool]
    ) -> None:
        """Close the connections that a node no longer allows, and dial the peers with new addresses."""
        for link in self._links_of(name):
            if link.connection and not is_allowed(link.connection[name]):
                self._close(link)
        for peer in moved:
            self._dial(self._links[name, peer], 1 * MS)

    # ---- faults -----------------------------------------------------------------------------

    def cut(self, source: str, target: str) -> None:
        """Block all messages from source to target until `repair`."""
        link = self._links[source, target]
        if link.cut:
            return
        link.cut = True
        if link.connection is not None:
            # The sender only notices a missing peer when its pings time out.
            at_us = self._receiver.now_us + link.rng.randrange(200 * MS, 3 * SECOND)
            self._receiver.at(at_us, self._give_up, link, link.connection, lane=link.lane)

    def repair(self, source: str, target: str) -> None:
        """End a blockade. Messages that a stream has kept are delivered."""
        link = self._links[source, target]
        if not link.cut:
            return
        link.cut = False
        now_us = self._receiver.now_us
        held, link.held = link.held, deque()
        for message in held:
            self._send_stream(link, message, now_us)
        self._dial(link, 50 * MS)

    def repair_all(self) -> None:
        """End all blockades and delays."""
        for source, target in self._links:
            self.repair(source, target)
            self._links[source, target].clogged_us = 0

    def clog(self, source: str, target: str, delay_us: int) -> None:
        """Delay all messages of a link by up to this time."""
        self._links[source, target].clogged_us = delay_us

    def reset(self, source: str, target: str) -> None:
        """Reset a connection, which is soon opened again."""
        self._close(self._links[source, target])

    def connections_of(self, name: str) -> list[tuple[str, str]]:
        """Return the established connections of a node."""
        links = self._links_of(name)
        return [(link.source, link.target) for link in links if link.connection is not None]

    def is_cut(self, source: str, target: str) -> bool:
        """Return whether a direction is blocked."""
        return self._links[source, target].cut

    # ---- internal -----------------------------------------------------------------------------

    def _links_of(self, name: str) -> list[_Link]:
        return [link for link in self._links.values() if name in (link.source, link.target)]

    def _delay_us(self, link: _Link, tag: int) -> int:
        link_quality, rng = self.link_quality, link.rng
        least, most = link_quality.delay_us
        delay_us = least + int((most - least) * rng.random())
        draw = rng.random()
        if draw < link_quality.slow:
            delay_us += int(link_quality.slow_us * rng.random())
        elif draw < link_quality.slow + link_quality.very_slow:
            delay_us += int(link_quality.very_slow_us * rng.random())
        if link.clogged_us:
            delay_us += int(link.clogged_us * rng.random())
        special = link_quality.special.get(tag)
        if special is not None and special.late and rng.random() < special.late:
            delay_us += int(special.late_us * rng.random())
        return delay_us

    def _send_stream(self, link: _Link, message: _Message, at_us: int) -> None:
        if link.cut:
            link.held.append(message)
            return
        arrival_us = at_us + self._delay_us(link, message[1][1])
        link.free_us = arrival_us = max(arrival_us, link.free_us)
        link.in_progress.append(message)
        self._receiver.at(arrival_us, self._arrive_stream, link, link.epoch, lane=link.lane)

    def _arrive_stream(self, link: _Link, epoch: int) -> None:
        if link.epoch != epoch:
            return
        message = link.in_progress.popleft()
        if link.cut:
            # The message was sent before the blockade: TCP repeats it later, or it is lost.
            link.held.append(message)
            return
        self._receiver.deliver(link.source, link.target, *message)

    def _send_datagram(self, link: _Link, message: _Message, at_us: int) -> None:
        link_quality, rng, tag = self.link_quality, link.rng, message[1][1]
        if link.cut or rng.random() < link_quality.lost:
            self.dropped += 1
            return
        self._receiver.at(
            at_us + self._delay_us(link, tag), self._arrive, link, message, lane=link.lane
        )
        repeated = link_quality.repeated
        special = link_quality.special.get(tag)
        if special is not None:
            repeated = max(repeated, special.repeated)
        if repeated and rng.random() < repeated:
            self._receiver.at(
                at_us + self._delay_us(link, tag), self._arrive, link, message, lane=link.lane
            )

    def _arrive(self, link: _Link, message: _Message) -> None:
        """Deliver a datagram, or a late message of a broken stream, to the current process."""
        if not link.cut and self._receiver.is_listening(link.target):
            self._receiver.deliver(link.source, link.target, *message)
        else:
            self.dropped += 1

    def _dial(self, link: _Link, within_us: int) -> None:
        if link.connection is not None:
            return
        at_us = self._receiver.now_us + link.rng.randrange(within_us // 2, within_us) + 100
        if link.dial_us < 0 or at_us < link.dial_us:
            link.dial_us = at_us
            self._receiver.at(at_us, self._connect, link, at_us, lane=link.lane)

    def _connect(self, link: _Link, at_us: int) -> None:
        if at_us != link.dial_us:
            return
        link.dial_us = -1
        source, target, receiver = link.source, link.target, self._receiver
        if not receiver.is_listening(source) or not receiver.is_answered(source, target):
            return  # It is dialled again when a node starts, or gets new addresses.
        link.connection = None if link.cut else receiver.dial(source, target)
        if link.connection is None:
            self._dial(link, REDIAL_US)
            return
        self._choose(source, target)
        self._choose(target, source)
        self._dial(self._links[target, source], 1 * MS)

    def _give_up(self, link: _Link, connection: Connection) -> None:
        if link.cut and link.connection is connection:
            self._close(link)

    def _close(self, link: _Link) -> None:
        link.connection = None
        self._choose(link.source, link.target)
        self._choose(link.target, link.source)
        self._dial(link, 100 * MS)

    def _choose(self, source: str, target: str) -> None:
        inbound = self._links[target, source].connection or None
        self._senders[source].choose(target, self._links[source, target].connection, inbound)

    def _begin_sending(self, source: str, target: str) -> None:
        link, connection = self._links[source, target], self._senders[source].chosen[target]
        link.up = True
        link.hello = connection[target].hello if connection else None
        self._receiver.connected(source, target)

    def _end_sending(self, source: str, target: str) -> None:
        """Lose some of the messages in transit. If the source has died, the others may be very late."""
        link, now_us = self._links[source, target], self._receiver.now_us
        has_died = not self._receiver.is_listening(source)
        rest = list(link.in_progress)
        link.in_progress.clear()
        link.held.clear()
        link.up, link.free_us = False, 0
        link.epoch += 1
        if not self._receiver.is_listening(target):
            self.dropped += len(rest)  # The messages were in the kernel buffers of the receiver.
        elif rest and not link.cut:
            # The kernel of the receiver has these. It reads them before or after the next
            # connection.
            kept = link.rng.randrange(len(rest) + 1)
            self.dropped += len(rest) - kept
            arrival_us = now_us
            for message in rest[:kept]:
                most_us = 400 * MS if has_died or link.rng.random() < 0.2 else 5 * MS
                arrival_us = max(arrival_us, now_us + int(most_us * link.rng.random()))
                self._receiver.at(arrival_us, self._arrive, link, message, lane=link.lane)
        if not has_died:
            self._receiver.disconnected(source, target)
