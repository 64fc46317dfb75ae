"""The simulated network: delays, lost, repeated and reordered messages, partitions and resets.

Each ordered pair of nodes has its own random generator, so that pairs do not affect each other.

*Streams* behave like TCP: messages of a connection are in order. When it breaks, messages are lost,
but some can still arrive after the next connection was opened. *Datagrams* can be lost, repeated,
reordered and very late, and can arrive after a restart of the receiver.
"""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Protocol

MS = 1_000
SECOND = 1_000_000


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


class Receiver(Protocol):
    """The callbacks of the network."""

    def deliver(self, source: str, target: str, frame: bytes) -> None: ...

    def connected(self, source: str, target: str) -> None: ...

    def disconnected(self, source: str, target: str) -> None: ...

    def is_listening(self, name: str) -> bool: ...

    def admits(self, source: str, target: str) -> bool: ...

    def at(
        self, time_us: int, act: Callable[..., None], *args: object, lane: int = ...
    ) -> None: ...

    @property
    def now_us(self) -> int: ...


class _Link:
    """One direction between two nodes, with at most one connection."""

    __slots__ = (
        "clogged_us",
        "cut",
        "epoch",
        "free_us",
        "held",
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
        self.up = False
        self.epoch = 0  # number of connections
        self.free_us = 0  # arrival time of the last message of the stream
        self.cut = False
        self.clogged_us = 0  # extra delay
        self.held: deque[bytes] = deque()  # messages sent during a partition
        self.in_progress: deque[tuple[int, bytes]] = deque()


class Network:
    """All links. The faults block, slow down and reset them."""

    def __init__(
        self,
        receiver: Receiver,
        names: Iterable[str],
        weather: LinkQuality,
        lots: Callable[[str], random.Random],
    ) -> None:
        """`lots` returns the random generator for a name."""
        self._receiver = receiver
        self._names = list(names)
        self.weather = weather
        pairs = [(a, b) for a in self._names for b in self._names if a != b]
        self._links = {
            (a, b): _Link(a, b, lots(f"link {a} {b}"), 100 + number)
            for number, (a, b) in enumerate(pairs)
        }
        self._is_calm = False
        self.sent = 0
        self.dropped = 0

    # ---- nodes ------------------------------------------------------------------------------

    def send(self, source: str, target: str, frame: bytes, at_us: int) -> None:
        """Send a message at a given time. Without a connection, it is lost."""
        link = self._links[source, target]
        self.sent += 1
        if not link.up:
            self.dropped += 1
        elif self.weather.stream:
            self._send_stream(link, frame, at_us)
        else:
            self._send_datagram(link, frame, at_us)

    def node_up(self, name: str) -> None:
        """Connect a node that has started with its peers."""
        for link in self._links_of(name):
            self._dial(link, 1 * MS)

    def node_down(self, name: str) -> None:
        """Break all connections of a node that has died."""
        for link in self._links_of(name):
            self._break(link, is_noticed=link.source != name, survives=link.source == name)

    # ---- faults -----------------------------------------------------------------------------

    def cut(self, source: str, target: str) -> None:
        """Block all messages from source to target until `mend`."""
        link = self._links[source, target]
        if link.cut or self._is_calm:
            return
        link.cut = True
        if link.up:
            # The sender only notices a missing peer when its pings time out.
            after_us = link.rng.randrange(200 * MS, 3 * SECOND)
            epoch = link.epoch
            self._receiver.at(
                self._receiver.now_us + after_us, self._give_up, link, epoch, lane=link.lane
            )

    def mend(self, source: str, target: str) -> None:
        """End a blockade. Messages that a stream has kept are delivered."""
        link = self._links[source, target]
        if not link.cut:
            return
        link.cut = False
        now_us = self._receiver.now_us
        held, link.held = link.held, deque()
        for frame in held:
            self._send_stream(link, frame, now_us)
        if not link.up:
            self._dial(link, 50 * MS)

    def mend_all(self) -> None:
        """End all blockades and delays."""
        for source, target in self._links:
            self.mend(source, target)
            self._links[source, target].clogged_us = 0

    def clog(self, source: str, target: str, delay_us: int) -> None:
        """Delay all messages of a link by up to this time."""
        if not self._is_calm:
            self._links[source, target].clogged_us = delay_us

    def reset(self, source: str, target: str) -> None:
        """Reset a connection, which is soon opened again."""
        if not self._is_calm:
            self._break(self._links[source, target], is_noticed=True, survives=False)

    def recheck(self, name: str) -> None:
        """Break the connections of a node that one side no longer accepts."""
        for link in self._links_of(name):
            if link.up and not self._receiver.admits(link.source, link.target):
                self._break(link, is_noticed=True, survives=False)

    def connections_of(self, name: str) -> list[tuple[str, str]]:
        """Return the established connections of a node."""
        return [(link.source, link.target) for link in self._links_of(name) if link.up]

    def is_cut(self, source: str, target: str) -> bool:
        """Return whether a direction is blocked."""
        return self._links[source, target].cut

    def calm(self, weather: LinkQuality) -> None:
        """Change the behaviour, and end all faults. Messages in transit are not affected."""
        self._is_calm = True
        self.weather = weather

    # ---- internal -----------------------------------------------------------------------------

    def _links_of(self, name: str) -> list[_Link]:
        return [link for link in self._links.values() if name in (link.source, link.target)]

    def _delay_us(self, link: _Link, tag: int) -> int:
        weather, rng = self.weather, link.rng
        least, most = weather.delay_us
        delay_us = least + int((most - least) * rng.random())
        lot = rng.random()
        if lot < weather.slow:
            delay_us += int(weather.slow_us * rng.random())
        elif lot < weather.slow + weather.very_slow:
            delay_us += int(weather.very_slow_us * rng.random())
        if link.clogged_us:
            delay_us += int(link.clogged_us * rng.random())
        special = weather.special.get(tag)
        if special is not None and special.late and rng.random() < special.late:
            delay_us += int(special.late_us * rng.random())
        return delay_us

    def _send_stream(self, link: _Link, frame: bytes, at_us: int) -> None:
        if link.cut:
            link.held.append(frame)
            return
        arrival_us = at_us + self._delay_us(link, frame[1])
        link.free_us = arrival_us = max(arrival_us, link.free_us)
        link.in_progress.append((arrival_us, frame))
        self._receiver.at(arrival_us, self._arrive_stream, link, link.epoch, lane=link.lane)

    def _arrive_stream(self, link: _Link, epoch: int) -> None:
        if link.epoch != epoch:
            return
        _, frame = link.in_progress.popleft()
        if link.cut:
            # The message was sent before the blockade: TCP repeats it later, or it is lost.
            link.held.append(frame)
            return
        self._receiver.deliver(link.source, link.target, frame)

    def _send_datagram(self, link: _Link, frame: bytes, at_us: int) -> None:
        weather, rng, tag = self.weather, link.rng, frame[1]
        if link.cut or rng.random() < weather.lost:
            self.dropped += 1
            return
        self._receiver.at(
            at_us + self._delay_us(link, tag), self._arrive, link, frame, lane=link.lane
        )
        repeated = weather.repeated
        special = weather.special.get(tag)
        if special is not None:
            repeated = max(repeated, special.repeated)
        if repeated and rng.random() < repeated:
            self._receiver.at(
                at_us + self._delay_us(link, tag), self._arrive, link, frame, lane=link.lane
            )

    def _arrive(self, link: _Link, frame: bytes) -> None:
        """Deliver a datagram, or a late message of a broken stream, to the current process."""
        if not link.cut and self._receiver.is_listening(link.target):
            self._receiver.deliver(link.source, link.target, frame)
        else:
            self.dropped += 1

    def _dial(self, link: _Link, within_us: int) -> None:
        now_us = self._receiver.now_us
        after_us = link.rng.randrange(within_us) + 100
        self._receiver.at(now_us + after_us, self._connect, link, link.epoch, lane=link.lane)

    def _connect(self, link: _Link, epoch: int) -> None:
        if link.up or link.epoch != epoch or not self._receiver.is_listening(link.source):
            return
        if link.cut or not self._receiver.is_listening(link.target):
            if not link.cut:
                return  # The connection is opened again when the target is up.
            self._dial(link, 300 * MS)
            return
        if not self._receiver.admits(link.source, link.target):
            self._dial(link, 300 * MS)
            return
        link.up = True
        link.epoch += 1
        link.free_us = 0
        self._receiver.connected(link.source, link.target)

    def _give_up(self, link: _Link, epoch: int) -> None:
        if link.cut and link.epoch == epoch:
            self._break(link, is_noticed=True, survives=False)

    def _break(self, link: _Link, *, is_noticed: bool, survives: bool) -> None:
        """End a connection. With `survives`, all messages in transit can still arrive."""
        now_us = self._receiver.now_us
        rest = [frame for _, frame in link.in_progress]
        link.in_progress.clear()
        link.held.clear()
        was_up, link.up = link.up, False
        link.epoch += 1
        if not self._receiver.is_listening(link.target):
            self.dropped += len(rest)  # The messages were in the kernel buffers of the receiver.
        elif rest and not link.cut:
            # The kernel of the receiver has these. It reads them before or after the next
            # connection.
            kept = link.rng.randrange(len(rest) + 1)
            self.dropped += len(rest) - kept
            arrival_us = now_us
            for frame in rest[:kept]:
                most_us = 400 * MS if survives or link.rng.random() < 0.2 else 5 * MS
                arrival_us = max(arrival_us, now_us + int(most_us * link.rng.random()))
                self._receiver.at(arrival_us, self._arrive, link, frame, lane=link.lane)
        if was_up and is_noticed and self._receiver.is_listening(link.source):
            self._receiver.disconnected(link.source, link.target)
        if self._receiver.is_listening(link.source):
            self._dial(link, 100 * MS)
