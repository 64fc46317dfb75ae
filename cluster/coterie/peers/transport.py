"""Authenticated connections between the nodes, which carry frames.

The transport does not interpret frames. The handshake identifies the sender, and a tag protects the
integrity of each frame.

Every node opens a connection to every peer whose address it knows, and sends on it. Without one, it
sends on the connection that the peer has opened (`dialling.py`). The address of a peer is independent
of its identity, so there may be a proxy.

A frame consists of its length (u32), a tag of 16 bytes (keyed BLAKE2b over a frame counter and the
payload), and the payload. A frame without payload is a ping: the dialler sends one every `ping_s`
unless it has sent other frames, and the listener confirms received bytes at the same rate. A dialler
that receives nothing for `silence_s` closes the connection, so a peer that hangs or is unreachable is
not reported as connected. A node that stops sends a frame of length 2**32 - 1 without a payload, and the
peer then closes the connection.

A connection outlasts a change of secrets, certificates or firewalls that would prevent the next one. So a dialler
regularly makes a trial handshake beside it, and reports a failure while the cluster still works.
"""

from __future__ import annotations

import asyncio
import hmac
import logging
import os
import socket
import ssl
import struct
from collections import defaultdict
from collections.abc import Callable, KeysView, Mapping
from dataclasses import dataclass
from functools import partial
from hashlib import blake2b
from typing import Protocol, cast

from coterie.net.resolver import NotResolved, last_error, resolve_async
from coterie.peers.admission import Admission, PeerHello, Probe, Reason
from coterie.peers.dialling import Addresses, Observer, Senders, addresses_to_probe
from coterie.peers.handshake import (
    NONCE_BYTES,
    Dialler,
    HandshakeRefused,
    Listener,
    PeerSession,
)
from coterie.wire.frames import FRAME_BYTES_MAX
from coterie.wire.members import FormerAddress, split_address

logger = logging.getLogger(__name__)

BUFFER_BYTES_MAX = 64 * 2**20
"""Limit of unsent bytes for one peer. If it is exceeded, the connection is reset."""
STRANGERS_MAX = 64
"""Limit of simultaneous handshakes; a new one replaces the oldest."""
LOGGED_ERRORS_MAX = 8
"""Number of different errors per peer that are logged until it is connected again."""

_HEAD_BYTES = 20
_HEAD = struct.Struct(">I16s").pack
_TAG_BYTES = 16
_END_OF_STREAM = 2**32 - 1
# Payloads from this size on are written separately instead of being copied into a buffer.
_ALONE_BYTES = 64 * 1024
# Limit of unsent pings for a peer that sends but does not read.
_UNREAD_BYTES_MAX = 16 * 1024


@dataclass(frozen=True, slots=True)
class TransportTimeouts:
    """Timeouts and intervals of the transport in seconds.

    Attributes:
        ping_s: interval between two pings.
        silence_s: a dialler that receives nothing for this time closes the connection; a listener
            waits twice as long.
        handshake_s: time limit for the handshake.
        redial_min_s: delay after the first failed attempt to connect; it doubles with each further
            one.
        redial_max_s: maximum delay between two attempts.
        steady_s: a connection that was open for at least this time is reopened without a delay.
        trial_s: interval between two trial handshakes with a connected peer.
        goodbye_s: time limit for sending buffered data when the transport is closed.
    """

    ping_s: float = 0.5
    silence_s: float = 2.0
    handshake_s: float = 2.0
    redial_min_s: float = 0.05
    redial_max_s: float = 0.5
    steady_s: float = 0.5
    trial_s: float = 5.0
    goodbye_s: float = 0.5


class RandomSource(Protocol):
    """The part of `random.Random` that the transport needs."""

    def random(self) -> float:
        """Return a number of at least 0 and less than 1."""


class Receiver(Observer, Protocol):
    """Receives frames and connection events. It is called in the event loop; an exception closes
    the connection.
    """

    def on_frame(self, sender: PeerHello, data: bytes) -> None:
        """Receive a frame from an authenticated peer. Several frames may arrive in direct
        succession.
        """

    def on_receiving(self, peer: str) -> None:
        """A part of a frame has arrived from an authenticated peer."""


@dataclass(slots=True)
class PeerStats:
    """Counters of one peer, never reset. They count payload bytes without pings.

    Attributes:
        connects: number of outbound connections established.
        accepts: number of inbound connections established.
        last_error: reason for the last failure of an outbound connection, or None.
        last_refusal: reason for the last refusal of an inbound connection, or None.
    """

    bytes_in: int = 0
    bytes_out: int = 0
    frames_in: int = 0
    frames_out: int = 0
    connects: int = 0
    accepts: int = 0
    last_error: str | None = None
    last_refusal: str | None = None

    @property
    def reconnects(self) -> int:
        """Number of times that the outbound connection was reestablished."""
        return max(0, self.connects - 1)


@dataclass(slots=True)
class UnknownPeerStats:
    """Counters of connections that were not authenticated as a peer.

    Attributes:
        refused: number of refused connections since the start.
        last_error: reason for the last refusal.
    """

    refused: int = 0
    last_error: str | None = None


class PeerTransport:
    """All connections of one node to its peers. It runs in one event loop without threads.

    Args:
        admission: introduces this node, and decides which peers are accepted.
        listen: (host, port) with port 0 for any free port, or a bound socket.
        connect_to: for some addresses of peers, that of a proxy to connect to instead.
        receiver: receives frames and connection events.
        clock: monotonic seconds.
        rng: random numbers for the delay between attempts to connect; not used for secrets.
        ssl_server: TLS context for inbound connections; it should require certificates
            (`ssl.CERT_REQUIRED`).
        ssl_client: TLS context for outbound connections. The certificate is checked against the
            *name of the peer*, not its address, unless the context has `check_hostname = False`.
        frame_bytes_max: maximum length of a payload, the same on all nodes.
        buffer_bytes_max: limit of unsent bytes for one peer.
        pace: see `TransportTimeouts`.

    Attributes:
        flushes_itself: set it to False while the caller of `send` will also call `flush`.
    """

    def __init__(
        self,
        *,
        admission: Admission,
        listen: tuple[str, int] | socket.socket,
        receiver: Receiver,
        clock: Callable[[], float],
        rng: RandomSource,
        connect_to: Mapping[str, str] | None = None,
        ssl_server: ssl.SSLContext | None = None,
        ssl_client: ssl.SSLContext | None = None,
        frame_bytes_max: int = FRAME_BYTES_MAX,
        buffer_bytes_max: int = BUFFER_BYTES_MAX,
        pace: TransportTimeouts | None = None,
    ):
        self.stats: defaultdict[str, PeerStats] = defaultdict(PeerStats)
        self.strangers = UnknownPeerStats()
        # The connection errors logged for each peer since it was last connected.
        self._logged_errors: defaultdict[str, set[str]] = defaultdict(set)
        self._admission = admission
        self._listen = listen
        self._dial_addresses: Addresses = {}
        self._connect_to = connect_to or {}
        self._receiver = receiver
        self._clock = clock
        self._rng = rng
        self._ssl_server = ssl_server
        self._ssl_client = ssl_client
        self._frame_bytes_max = frame_bytes_max
        self._buffer_bytes_max = buffer_bytes_max
        self._pace = pace or TransportTimeouts()
        self._socket: socket.socket | None = None
        self._outbound: dict[str, _Outbound] = {}
        self._inbound: dict[str, _Inbound] = {}
        self._senders: Senders[_Wire] = Senders(receiver)
        self._open: dict[_Wire, None] = {}
        # Handshakes in progress, oldest first.
        self._welcoming: dict[asyncio.Task[None], None] = {}
        self._pinging: asyncio.Task[None] | None = None
        self._dialling: dict[str, asyncio.Task[None]] = {}
        self._probing: dict[FormerAddress, asyncio.Task[None]] = {}
        self._redial_now: defaultdict[str, asyncio.Event] = defaultdict(asyncio.Event)
        self._unflushed: list[_Wire] = []
        self._flush_is_due = False
        self.flushes_itself = True
        self._is_closed = False

    async def start(self) -> None:
        """Listen, and start to connect to all peers. Returns before any peer is connected.

        Raises:
            OSError: the address cannot be used.
        """
        self._socket = _listening_socket(self._listen)
        self._listen_again()
        self._pinging = asyncio.create_task(self._send_pings())
        self.follow(self._dial_addresses)

    def follow(self, peers: Addresses) -> None:
        """Dial these peers from now on, and close the connections that are no longer admitted."""
        moved = {peer for peer, at in peers.items() if self._dial_addresses.get(peer) != at}
        self._dial_addresses = peers
        for peer in peers:
            self.stats.setdefault(peer, PeerStats())
        if self._pinging is None or self._is_closed:
            return
        for peer in self._dialling.keys() - peers.keys():
            self._dialling.pop(peer).cancel()
        for wire in (*self._outbound.values(), *self._inbound.values()):
            assert wire.session is not None
            refusal = self._admission.check(wire.session.hello, wire.session.own)
            if refusal is not None:
                wire.fail(refusal.detail)
        for peer in peers:
            if peer not in self._dialling:
                self._dialling[peer] = asyncio.create_task(self._keep_dialling(peer))
            elif peer in moved:
                self._redial_now[peer].set()
        wanted = addresses_to_probe(self._admission.node, self._admission.members)
        for former in self._probing.keys() - wanted:
            self._probing.pop(former).cancel()
        for former in wanted:
            if former not in self._probing:
                self._probing[former] = asyncio.create_task(self._keep_probing(former))

    async def close(self) -> None:
        """Close all connections after a short time for sending buffered frames. May be called
        twice.

        The receiver is not called afterwards.
        """
        if self._is_closed:
            return
        self.flush()
        self._is_closed = True
        self._senders.chosen.clear()
        if self._socket is not None:
            asyncio.get_running_loop().remove_reader(self._socket)
            self._socket.close()
        tasks = [*self._dialling.values(), *self._probing.values(), *self._welcoming]
        if self._pinging is not None:
            tasks.append(self._pinging)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        wires = list(self._open)
        for wire in wires:
            wire.end_stream()
        try:
            async with asyncio.timeout(self._pace.goodbye_s):
                for wire in wires:
                    await wire.lost.wait()
        except TimeoutError:
            pass
        for wire in wires:
            wire.abort()
            await wire.lost.wait()
        self._outbound.clear()
        self._inbound.clear()

    @property
    def port(self) -> int:
        """The port in use; available after `start`."""
        assert self._socket is not None
        port: int = self._socket.getsockname()[1]
        return port

    @property
    def connected(self) -> KeysView[str]:
        """The peers to which frames can be sent, as a live view."""
        return self._senders.chosen.keys()

    @property
    def problems(self) -> list[str]:
        """Why this node could not connect again to peers that it is connected to."""
        return [
            f"it could not connect to {peer} again: {wire.trial_error}"
            for peer, wire in sorted(self._outbound.items())
            if wire.trial_error is not None
        ]

    def send(self, peer: str, frame: bytes) -> bool:
        """Queue a frame for a peer. Never blocks.

        All frames of one event loop iteration are sent together, at its end or by `flush`.

        Returns:
            False if the frame is certainly not sent: the peer is not connected; the frame is too long
            (an internal error, which is logged); or the buffer for this peer is full (then the
            connection is reset, and Raft repeats the messages). True does not guarantee delivery.
        """
        wire = self._senders.chosen.get(peer)
        if wire is None or wire.is_dead:
            return False
        size = len(frame)
        if not 0 < size <= self._frame_bytes_max:
            self._note(
                peer, f"a frame of {size} bytes; the limits are 1 and {self._frame_bytes_max}"
            )
            return False
        if wire.waiting_bytes() + size > self._buffer_bytes_max:
            wire.fail(f"more than {self._buffer_bytes_max} unsent bytes")
            return False
        if not wire.outbox:
            self._unflushed.append(wire)
            if self.flushes_itself and not self._flush_is_due:
                self._flush_is_due = True
                asyncio.get_running_loop().call_soon(self._flush_later)
        wire.put(frame)
        stats = wire.stats
        stats.frames_out += 1
        stats.bytes_out += size
        return True

    def flush(self) -> None:
        """Pass queued frames to the sockets now: before a sync blocks the event loop, and at the
        end of a round. Otherwise, this happens in the next iteration of the event loop.
        """
        wires, self._unflushed = self._unflushed, []
        for wire in wires:
            wire.flush()

    def _flush_later(self) -> None:
        self._flush_is_due = False
        self.flush()

    def _choose_sender(self, peer: str) -> None:
        if self._is_closed:
            return
        self._senders.choose(peer, self._outbound.get(peer), self._inbound.get(peer))

    # Inbound connections.

    def _listen_again(self) -> None:
        if self._socket is not None and not self._is_closed:
            asyncio.get_running_loop().add_reader(self._socket, self._accept, self._socket)

    def _accept(self, listener: socket.socket) -> None:
        """Accept one connection per event loop iteration, so that handshakes in progress can
        continue.
        """
        # `loop.sock_accept` is not used, because cancelling it at the wrong moment loses an open
        # socket.
        try:
            connection, address = listener.accept()
        except (BlockingIOError, InterruptedError, ConnectionAbortedError):
            return
        except OSError as error:
            # All descriptors are in use: the client stays in the queue, and the listener stays
            # open.
            self._note_stranger(f"accept failed: {error}")
            loop = asyncio.get_running_loop()
            loop.remove_reader(listener)
            loop.call_later(self._pace.redial_min_s, self._listen_again)
            return
        if len(self._welcoming) >= STRANGERS_MAX:
            # A peer needs only milliseconds for its handshake. The oldest connection is therefore
            # not a peer, and many unknown clients cannot lock out the peers.
            next(iter(self._welcoming)).cancel("too many simultaneous handshakes")
        wire = _Inbound(self, _text(address), Listener(self._admission, os.urandom(NONCE_BYTES)))
        task = asyncio.create_task(self._welcome(wire, connection))
        self._welcoming[task] = None
        task.add_done_callback(partial(self._welcomed, wire, connection))

    def _welcomed(
        self, wire: _Inbound, connection: socket.socket, task: asyncio.Task[None]
    ) -> None:
        self._welcoming.pop(task, None)
        if not wire.is_taken:
            connection.close()
        if not task.cancelled() and (error := task.exception()) is not None:
            raise error

    async def _welcome(self, wire: _Inbound, connection: socket.socket) -> None:
        """Run TLS and the handshake of one connection within the time limit."""
        loop = asyncio.get_running_loop()
        try:
            connection.setblocking(False)
            # asyncio only sets this on sockets that it connected or accepted itself.
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            # From here on, the event loop closes the socket in all cases.
            wire.is_taken = True
            async with asyncio.timeout(self._pace.handshake_s):
                await loop.connect_accepted_socket(
                    lambda: wire,
                    connection,
                    ssl=self._ssl_server,
                    ssl_handshake_timeout=self._pace.handshake_s if self._ssl_server else None,
                )
                await wire.ready.wait()
        except TimeoutError:
            wire.given_up("the handshake timed out")
        except asyncio.CancelledError as cancelled:
            wire.given_up(str(cancelled) or "this node is closing")
            raise
        except OSError as error:
            wire.fail(f"TLS: {str(error) or 'it disconnected'}" if self._ssl_server else str(error))
        finally:
            if not wire.was_open:
                self._note_refusal(wire)

    def _adopt(self, wire: _Inbound, session: PeerSession) -> None:
        """Use an authenticated inbound connection; it replaces the previous one of this peer."""
        peer = session.peer
        old = self._inbound.get(peer)
        self._inbound[peer] = wire
        wire.stats.accepts += 1
        if old is not None:
            # Drop the old connection's buffered frames, because they must not arrive after newer
            # ones.
            old.fail("replaced by a newer connection of the same peer")
        logger.info("peer %s connected to us from %s", peer, wire.address)
        # The peer is running, so connect without a delay.
        self._redial_now[peer].set()
        self._choose_sender(peer)

    def _left(self, wire: _Inbound) -> None:
        session = wire.session
        if session is None:
            self._note_refusal(wire)
        elif self._inbound.get(session.peer) is wire:
            del self._inbound[session.peer]
            logger.info("peer %s has disconnected from us: %s", session.peer, wire.error)
            self._choose_sender(session.peer)

    def _note_refusal(self, wire: _Inbound) -> None:
        if wire.is_probe:
            return
        error = wire.error or "it disconnected"
        if wire.refused_peer is None:
            self._note_stranger(f"{wire.address}: {error}")
        elif self.stats[wire.refused_peer].last_refusal != error:
            self.stats[wire.refused_peer].last_refusal = error
            fields = {"peer": wire.refused_peer, "address": wire.address, "reason": error}
            logger.warning("peer refused", extra=fields)

    def _note_stranger(self, error: str) -> None:
        if self._is_closed:
            return
        strangers = self.strangers
        strangers.refused += 1
        # Anyone can connect, so log only refusals whose number is a power of two.
        if strangers.refused & (strangers.refused - 1) == 0:
            fields = {"refused": strangers.refused, "reason": error}
            logger.warning("unknown peer refused", extra=fields)
        strangers.last_error = error

    # Outbound connections.

    async def _keep_dialling(self, peer: str) -> None:
        pace, redial_now, wait_s = self._pace, self._redial_now[peer], self._pace.redial_min_s
        while True:
            redial_now.clear()
            # The connection remains if a peer is not dialled for a while.
            wire = self._outbound.get(peer)
            for address in self._dial_addresses[peer]:
                wire = wire or await self._dial(peer, address)
            if wire is not None:
                since = self._clock()
                await self._try_until_lost(wire)
                if self._clock() - since >= pace.steady_s:
                    wait_s = pace.redial_min_s
                    continue
            # Wait between half and the whole delay, so that nodes that were disconnected together
            # do not reconnect at the same time.
            pause_s = wait_s * (1 + self._rng.random()) / 2
            wait_s = min(wait_s * 2, pace.redial_max_s)
            if wire is not None:
                # Two nodes that accept and then close each other's connections must not do so
                # without a pause.
                await asyncio.sleep(pause_s)
                continue
            try:
                async with asyncio.timeout(pause_s):
                    await redial_now.wait()
            except TimeoutError:
                pass

    async def _try_until_lost(self, wire: _Outbound) -> None:
        """Wait until a connection is lost, and check meanwhile that a new one would be accepted."""

        async def keep_trying() -> None:
            own, has_failed = self._admission, False
            while True:
                is_unconfirmed = has_failed and wire.trial_error is None
                await asyncio.sleep(self._pace.trial_s / (5 if is_unconfirmed else 1))
                probe = Probe(own.identity.cluster, own.node, own.secrets, {})
                trial = await self._open_to(wire.peer, wire.address, probe)
                # After a restart, this node would not know the last address.
                host = split_address(self._connect_to.get(wire.address, wire.address))[0]
                error = last_error(host) if trial.has_reached else trial.error
                # One failure may be a pause of a machine, or a peer that is stopping.
                wire.trial_error = error if has_failed else None
                has_failed = error is not None

        trying = asyncio.create_task(keep_trying())
        try:
            await wire.lost.wait()
        finally:
            trying.cancel()
            await asyncio.wait([trying])

    async def _keep_probing(self, former: FormerAddress) -> None:
        """Look for an old copy as often as for a peer that is down. No outcome is an error."""
        while True:
            await asyncio.sleep(self._pace.redial_max_s * (1 + self._rng.random()) / 2)
            if all(wire.address != former.address for wire in self._outbound.values()):
                await self._open_to(former.name, former.address, self._admission.probe(former))

    async def _dial(self, peer: str, address: str) -> _Outbound | None:
        """Try once to connect; return the established connection, or None after storing the reason."""
        wire = await self._open_to(peer, address, self._admission)
        if wire.session is None:
            self._note(
                peer, f"connecting to {self._connect_to.get(address, address)}: {wire.error}"
            )
            return None
        return wire

    async def _open_to(self, peer: str, address: str, admission: Admission) -> _Outbound:
        """Try each IP address of a peer until it is reached; return the most informative attempt."""
        host, port = split_address(self._connect_to.get(address, address))
        attempt = partial(_Outbound, self, peer, address, admission)
        try:
            ips = await resolve_async(host, self._pace.handshake_s)
        except NotResolved as error:
            (wire := attempt()).fail(str(error))
            return wire
        failed = []
        for ip in ips:
            await self._connect(wire := attempt(), ip, port)
            if wire.has_reached:
                return wire
            failed.append(wire)
        return max(failed, key=lambda wire: wire.was_open)

    async def _connect(self, wire: _Outbound, ip: str, port: int) -> None:
        """Open a connection, and run its handshake within the time limit."""
        try:
            async with asyncio.timeout(self._pace.handshake_s):
                await asyncio.get_running_loop().create_connection(
                    lambda: wire,
                    ip,
                    port,
                    ssl=self._ssl_client,
                    server_hostname=wire.peer if self._ssl_client else None,
                )
                await wire.ready.wait()
        except TimeoutError:
            wire.given_up("the handshake timed out" if wire.was_open else f"no response from {ip}")
        except asyncio.CancelledError:
            if wire.session is None:
                wire.given_up("this node is closing")
            raise
        except OSError as error:
            # The error has no text if the peer closes during the TLS handshake.
            wire.fail(str(error) or "it closed the connection")

    def _established(self, wire: _Outbound) -> None:
        self._outbound[wire.peer] = wire
        wire.stats.connects += 1
        self._logged_errors[wire.peer].clear()
        logger.info("connected to peer %s", wire.peer)
        self._choose_sender(wire.peer)

    def _lost(self, wire: _Outbound) -> None:
        if self._is_closed or self._outbound.get(wire.peer) is not wire:
            return
        del self._outbound[wire.peer]
        self._note(wire.peer, wire.error or "it closed the connection")
        self._choose_sender(wire.peer)

    def _note(self, peer: str, error: str) -> None:
        self.stats[peer].last_error = error
        # The node tries to connect to a stopped peer twice a second, and behind a proxy the errors
        # alternate. Log each error only once until the peer is connected.
        logged = self._logged_errors[peer]
        if error not in logged and len(logged) < LOGGED_ERRORS_MAX:
            logged.add(error)
            logger.warning("not connected to peer %s: %s", peer, error)

    # Pings.

    async def _send_pings(self) -> None:
        ping_s, silence_s = self._pace.ping_s, self._pace.silence_s
        before = self._clock()
        while True:
            await asyncio.sleep(ping_s)
            now = self._clock()
            if now - before > silence_s / 2:
                # This process was suspended, so data from the peers may still be unread.
                for wire in (*self._outbound.values(), *self._inbound.values()):
                    wire.received_s = now
            before = now
            for outbound in tuple(self._outbound.values()):
                if now - outbound.received_s > silence_s:
                    outbound.fail(f"nothing received for {silence_s:g} s")
                else:
                    outbound.ping()
            for inbound in tuple(self._inbound.values()):
                if now - inbound.received_s > 2 * silence_s:
                    inbound.fail(f"nothing received for {2 * silence_s:g} s")
                elif inbound.has_received:
                    inbound.has_received = False
                    inbound.ping()


class _Wire(asyncio.Protocol):
    """One connection: first a handshake, then frames in both directions."""

    hello: PeerHello
    """Of the peer, after the handshake."""

    def __init__(self, owner: PeerTransport, side: Dialler | Listener):
        self.ready = asyncio.Event()
        """Set when the handshake has ended; if it succeeded, `session` is set."""
        self.lost = asyncio.Event()
        self.session: PeerSession | None = None
        self.error: str | None = None
        self.refused_peer: str | None = None
        """The authenticated name of a peer that was refused for another reason."""
        self.refusal: Reason | None = None
        self.is_dead = False
        self.received_s = owner._clock()
        self.has_received = False
        self.stats = PeerStats()
        self._owner = owner
        self._side = side
        self._transport: asyncio.Transport | None = None
        self._buffer = bytearray()
        self._needed = _HEAD_BYTES
        self._sent = 0
        self._received = 0
        self.outbox: list[bytes] = []
        self._outbox_bytes = 0

    @property
    def was_open(self) -> bool:
        """Whether the connection was established, including TLS if it is used."""
        return self._transport is not None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._owner._open[self] = None
        if self.is_dead:
            self._transport.abort()
        elif isinstance(self._side, Dialler):
            self._transport.write(self._side.hello())

    def data_received(self, data: bytes) -> None:
        if self.is_dead:
            return
        if self.session is None:
            data = self._shake_hands(data)
            if not data or self.is_dead:
                return
        self.received_s = self._owner._clock()
        self.has_received = True
        buffer = self._buffer
        if buffer:
            buffer += data
            if len(buffer) < self._needed:
                if not self._owner._is_closed:
                    self._owner._receiver.on_receiving(self.hello.node)
                return
            data = bytes(buffer)
            buffer.clear()
        self._take_frames(data)

    def connection_lost(self, exc: Exception | None) -> None:
        if self.lost.is_set():
            return  # `given_up` has already reported it.
        if self.error is None:
            self.error = str(exc) if exc else "it closed the connection"
        self.is_dead = True
        self._buffer.clear()
        del self._owner._open[self]
        self.on_lost()
        self.ready.set()
        self.lost.set()

    def fail(self, error: str) -> None:
        """Close the connection and report the reason; callbacks follow in a later iteration."""
        if not self.is_dead:
            self.error = error
            self.is_dead = True
        self.abort()

    def abort(self) -> None:
        """Close the connection immediately; may be called after it has ended."""
        # asyncio's transports must not be called after they have reported the end of the
        # connection.
        if self._transport is not None and not self.lost.is_set():
            self._transport.abort()

    def given_up(self, error: str) -> None:
        """Handle a connection that was cancelled while it was passed to the event loop. uvloop
        (0.23) does not report its end.
        """
        self.fail(error)
        if self.was_open:
            self.connection_lost(None)

    def close(self) -> None:
        """Close the connection after sending buffered data."""
        self.is_dead = True
        if self._transport is not None and not self.lost.is_set():
            self._transport.close()

    def end_stream(self) -> None:
        """Ask the peer to close the connection after it has read all frames.

        If this side closed it, the next ping of the peer would reset it and drop the unsent bytes
        (RFC 1122, 4.2.2.13). asyncio has no half-close with TLS.
        """
        assert self._transport is not None
        if self.is_dead or self.session is None or self._transport.is_closing():
            self.close()
        else:
            self._transport.write(_HEAD(_END_OF_STREAM, b""))

    def waiting_bytes(self) -> int:
        """Number of bytes that the socket has not accepted yet."""
        assert self._transport is not None
        return self._outbox_bytes + self._transport.get_write_buffer_size()

    def put(self, payload: bytes) -> None:
        """Queue a frame."""
        self.outbox += (self.seal(payload), payload)
        self._outbox_bytes += _HEAD_BYTES + len(payload)

    def flush(self) -> None:
        """Write the queued frames to the socket, with few calls and copies."""
        outbox, self.outbox = self.outbox, []
        size, self._outbox_bytes = self._outbox_bytes, 0
        transport = self._transport
        if not outbox or self.is_dead or transport is None:
            return
        if size < _ALONE_BYTES:
            transport.write(b"".join(outbox))
            return
        together: list[bytes] = []
        for part in outbox:
            if len(part) < _ALONE_BYTES:
                together.append(part)
                continue
            transport.write(b"".join(together))
            together.clear()
            transport.write(part)
        if together:
            transport.write(b"".join(together))

    def ping(self) -> None:
        """Send a ping, unless the other side does not read, or is receiving data anyway."""
        assert self._transport is not None
        # Tags include a counter, so frames must be sent in the order in which they were created.
        self.flush()
        waiting = self._transport.get_write_buffer_size()
        if not self.is_dead and waiting < _UNREAD_BYTES_MAX:
            self._transport.write(self.seal(b""))

    def seal(self, payload: bytes) -> bytes:
        """Return the length and the tag of the next frame."""
        tag = self._send_tag.copy()
        tag.update(self._sent.to_bytes(8, "big"))
        tag.update(payload)
        self._sent += 1
        return _HEAD(len(payload), tag.digest())

    def on_session(self, session: PeerSession) -> None:
        raise NotImplementedError

    def on_lost(self) -> None:
        raise NotImplementedError

    def _shake_hands(self, data: bytes) -> bytes:
        """Pass received data to the handshake; return the data that follows it."""
        assert self._transport is not None
        try:
            answer = self._side.receive(data)
        except HandshakeRefused as refused:
            if refused.final_bytes:
                self._transport.write(refused.final_bytes)
            self.error = str(refused)
            self.refused_peer, self.refusal = refused.peer, refused.reason
            self.close()
            return b""
        if answer:
            self._transport.write(answer)
        session = self._side.session
        if session is None:
            return b""
        self.session, self.hello = session, session.hello
        self._send_tag = blake2b(key=session.send_key, digest_size=_TAG_BYTES)
        self._receive_tag = blake2b(key=session.receive_key, digest_size=_TAG_BYTES)
        self.received_s = self._owner._clock()
        self.stats = self._owner.stats[session.peer]
        self.on_session(session)
        self.ready.set()
        return self._side.rest

    def _take_frames(self, data: bytes) -> None:
        """Process all complete frames at the start of `data`, and keep the rest."""
        position, end = 0, len(data)
        longest, receive_tag = self._owner._frame_bytes_max, self._receive_tag
        needed = _HEAD_BYTES
        while end - position >= _HEAD_BYTES:
            size = int.from_bytes(data[position : position + 4], "big")
            if size == _END_OF_STREAM:
                self.fail("it closed the connection")
                return
            if size > longest:
                self.fail(f"a frame of {size} bytes; the limit is {longest}")
                return
            start = position + _HEAD_BYTES
            if end - start < size:
                needed = _HEAD_BYTES + size
                break
            payload = data[start : start + size]
            tag = receive_tag.copy()
            tag.update(self._received.to_bytes(8, "big"))
            tag.update(payload)
            if not hmac.compare_digest(tag.digest(), data[position + 4 : start]):
                self.fail(f"frame {self._received} has a wrong tag")
                return
            self._received += 1
            position = start + size
            if size and not self._owner._is_closed:
                self.stats.frames_in += 1
                self.stats.bytes_in += size
                self._owner._receiver.on_frame(self.hello, payload)
                if self.is_dead:
                    return
        self._needed = needed
        if position < end:
            self._buffer += memoryview(data)[position:]


class _Inbound(_Wire):
    """A connection opened by a peer."""

    def __init__(self, owner: PeerTransport, address: str, side: Listener):
        super().__init__(owner, side)
        self.address = address
        self.is_taken = False
        """Whether the event loop manages the socket."""
        self._listener = side

    @property
    def is_probe(self) -> bool:
        """Whether the other side knows the secret, and does not want a connection."""
        return self._listener.folder == ""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        certificate = transport.get_extra_info("peercert")
        if certificate is not None:
            names = certificate.get("subjectAltName", ())
            self._listener.certified = [name for kind, name in names if kind == "DNS"]
        super().connection_made(transport)

    def on_session(self, session: PeerSession) -> None:
        self._owner._adopt(self, session)

    def on_lost(self) -> None:
        self._owner._left(self)


class _Outbound(_Wire):
    """A connection opened by this node."""

    def __init__(self, owner: PeerTransport, peer: str, address: str, admission: Admission):
        self._dialler = Dialler(admission, peer, os.urandom(NONCE_BYTES))
        super().__init__(owner, self._dialler)
        self.peer = peer
        self.address = address
        self.trial_error: str | None = None
        """Why the latest trial handshakes beside this connection have failed."""
        self._sent_at_ping = 0

    @property
    def has_reached(self) -> bool:
        """Whether the peer has accepted it, or everything but the missing identity of a probe."""
        return self.session is not None or (
            self._dialler.has_proved and self.refusal is Reason.MALFORMED
        )

    def ping(self) -> None:
        if self._sent == self._sent_at_ping:
            super().ping()
        self._sent_at_ping = self._sent

    def on_session(self, session: PeerSession) -> None:
        self._owner._established(self)

    def on_lost(self) -> None:
        self._owner._lost(self)


def _listening_socket(listen: tuple[str, int] | socket.socket) -> socket.socket:
    if isinstance(listen, socket.socket):
        listener = listen
        listener.listen(128)
    else:
        family = socket.AF_INET6 if ":" in listen[0] else socket.AF_INET
        listener = socket.create_server(listen, family=family, backlog=128)
    listener.setblocking(False)
    return listener


def _text(address: tuple[object, ...] | str) -> str:
    return f"{address[0]}:{address[1]}" if isinstance(address, tuple) else address
