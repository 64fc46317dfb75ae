"""The transport with real connections.

No test measures time: each waits for a condition, with a long time limit.
"""

from __future__ import annotations

import asyncio
import dataclasses
import errno
import logging
import os
import pickle
import random
import socket
import ssl
import struct
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from hashlib import blake2b
from pathlib import Path
from typing import Any

import pytest
import trustme
from msgspec.structs import replace

from coterie.peers import transport as transport_module
from coterie.peers.admission import PeerHello
from coterie.peers.handshake import Dialler, Listener, PeerSession
from coterie.peers.transport import (
    LOGGED_ERRORS_MAX,
    STRANGERS_MAX,
    PeerTransport,
    TransportTimeouts,
)
from coterie.version import FORMAT
from coterie.wire.members import FormerAddress
from tests.name_server import name_server
from tests.peers.introductions import SECRET, admission, members_of
from tests.polling import until

DEADLINE_S = 20.0
HASTY = TransportTimeouts(
    ping_s=0.02,
    silence_s=0.4,
    handshake_s=0.4,
    redial_min_s=0.01,
    redial_max_s=0.05,
    steady_s=0.01,
    goodbye_s=0.2,
)

# Long timeouts, so that no connection is closed for being silent or slow.
PATIENT = TransportTimeouts(silence_s=600.0, handshake_s=600.0, goodbye_s=DEADLINE_S)


class Recorder:
    """A receiver that records all calls."""

    def __init__(self) -> None:
        self.frames: list[tuple[str, bytes]] = []
        self.events: list[str] = []

    def on_frame(self, sender: PeerHello, data: bytes) -> None:
        assert type(data) is bytes
        self.frames.append((sender.node, data))

    def on_receiving(self, peer: str) -> None:
        pass

    def on_connected(self, peer: str) -> None:
        # Not again for its own connection, if that of the peer was first.
        if f"+{peer}" not in [event for event in self.events if event[1:] == peer][-1:]:
            self.events.append(f"+{peer}")

    def on_disconnected(self, peer: str) -> None:
        self.events.append(f"-{peer}")


class Node:
    """A transport, its received frames, and the reported state of its peers."""

    def __init__(
        self,
        name: str,
        listen: tuple[str, int] | socket.socket,
        peers: dict[str, tuple[str, int]],
        **changes: object,
    ):
        self.name = name
        self.received = Recorder()
        who: dict[str, Any] = {}
        for key in ("cluster", "identity", "secret", "starts"):
            if key in changes:
                who[key] = changes.pop(key)
        self.admission = admission(name, **who)
        values: dict[str, object] = {"clock": time.monotonic, "rng": random.Random(name)}
        self.transport = PeerTransport(
            admission=self.admission,
            listen=listen,
            receiver=self.received,
            **{**values, **changes},  # type: ignore[arg-type]
        )
        self.transport.follow({peer: (f"{host}:{port}",) for peer, (host, port) in peers.items()})

    @property
    def frames(self) -> list[tuple[str, bytes]]:
        return self.received.frames

    @property
    def events(self) -> list[str]:
        return self.received.events


@asynccontextmanager
async def running(*nodes: Node) -> AsyncIterator[None]:
    """Start the nodes, and close them at the end."""
    try:
        for node in nodes:
            await node.transport.start()
        yield
    finally:
        for node in nodes:
            await node.transport.close()


def bound() -> socket.socket:
    """Return a socket bound to a free loopback port, which does not listen yet."""
    listener = socket.socket()
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    listener.bind(("127.0.0.1", 0))
    return listener


def address(listener: socket.socket) -> tuple[str, int]:
    """Return the address of a bound socket."""
    host, port = listener.getsockname()
    return host, port


def pair(**changes: object) -> tuple[Node, Node]:
    """Create two nodes, n1 and n2, that connect to each other."""
    one, two = bound(), bound()
    return (
        Node("n1", one, {"n2": address(two)}, **changes),
        Node("n2", two, {"n1": address(one)}, **changes),
    )


async def connected(*nodes: Node) -> None:
    """Wait until every node has opened its connections to all its peers."""
    await until(
        lambda: all(
            node.transport._outbound.keys() == node.transport.stats.keys() for node in nodes
        )
    )


class Relay:
    """A proxy for one address, which can interrupt, drop, delay, record and change data."""

    def __init__(self, target: tuple[str, int]):
        self.target = target
        self.listener = bound()
        self.address = address(self.listener)
        self.is_cut = False
        self.swallows_forth = False
        self.swallows_back = False
        self.holds = asyncio.Event()
        self.holds.set()
        self.change: Callable[[bytes], bytes] = lambda data: data
        self.forth = b""
        self.writers: set[asyncio.StreamWriter] = set()

    async def __aenter__(self) -> Relay:
        self.server = await asyncio.start_server(self._serve, sock=self.listener)
        return self

    async def __aexit__(self, *_: object) -> None:
        self.server.close()
        self.cut()
        await until(lambda: not self.writers)
        await self.server.wait_closed()

    def cut(self) -> None:
        """Reset all connections, and refuse new ones."""
        self.is_cut = True
        for writer in self.writers:
            writer.transport.abort()

    def heal(self) -> None:
        """Allow connections again."""
        self.is_cut = False

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.writers.add(writer)
        try:
            if self.is_cut:
                return
            back_reader, back_writer = await asyncio.open_connection(*self.target)
            self.writers.add(back_writer)
            try:
                await asyncio.gather(
                    self._forth(reader, back_writer), self._back(back_reader, writer)
                )
            finally:
                await self._end(back_writer)
        except OSError:
            pass
        finally:
            await self._end(writer)

    async def _end(self, writer: asyncio.StreamWriter) -> None:
        writer.transport.abort()
        try:
            await writer.wait_closed()
        except OSError:
            pass
        self.writers.discard(writer)

    async def _forth(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while data := await reader.read(65536):
            await self.holds.wait()
            self.forth += data
            if not self.swallows_forth:
                writer.write(self.change(data))
                await writer.drain()
        raise ConnectionError

    async def _back(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while data := await reader.read(65536):
            if not self.swallows_back:
                writer.write(data)
                await writer.drain()
        raise ConnectionError


class Caller:
    """A test client that acts as n2 on a plain socket, to send invalid data."""

    def __init__(self, node: Node, *, secret: bytes = SECRET):
        self.node = node
        self.party = admission("n2", secret=secret)
        self.sent = 0

    async def __aenter__(self) -> Caller:
        self.reader, self.writer = await asyncio.open_connection(*address_of(self.node))
        return self

    async def __aexit__(self, *_: object) -> None:
        self.writer.transport.abort()
        try:
            await self.writer.wait_closed()
        except OSError:
            pass

    async def enter(self) -> PeerSession:
        """Perform the handshake."""
        side = Dialler(self.party, self.node.name, os.urandom(32))
        self.writer.write(side.hello())
        while side.session is None:
            self.writer.write(side.receive(await self.reader.read(1000)))
        self.session = side.session
        return side.session

    def frame(self, payload: bytes, counter: int | None = None) -> bytes:
        """Return the bytes of the next frame, or of the one with this number."""
        if counter is None:
            counter, self.sent = self.sent, self.sent + 1
        return seal(self.session.send_key, counter, payload)

    async def is_closed(self) -> bool:
        """Wait until the other side closes the connection."""
        async with asyncio.timeout(DEADLINE_S):
            try:
                while await self.reader.read(65536):
                    pass
            except ConnectionError:
                pass
        return True


def seal(key: bytes, counter: int, payload: bytes) -> bytes:
    """Encode a frame by the documented format, independently of the transport."""
    tag = blake2b(counter.to_bytes(8, "big") + payload, key=key, digest_size=16).digest()
    return len(payload).to_bytes(4, "big") + tag + payload


def lonely(**changes: object) -> Node:
    """Create a node n1 whose peer n2 does not exist."""
    nobody = bound()
    where = address(nobody)
    nobody.close()
    return Node("n1", ("127.0.0.1", 0), {"n2": where}, **changes)


# Normal operation.


@pytest.mark.both_loops
async def test_frames_arrive_whole_and_in_order() -> None:
    """In both directions, with several frames per iteration and sizes from one byte to megabytes."""
    one, two = pair()
    lots = random.Random(1)
    sizes = [1, 2, 19, 20, 21, 65_535, 65_536, 65_537, 3_000_000, 1, 1_000_000]
    sizes += [lots.randrange(1, 3000) for _ in range(300)]
    frames = [lots.randbytes(size) for size in sizes]
    async with running(one, two):
        await connected(one, two)
        for at, frame in enumerate(frames):
            assert one.transport.send("n2", frame)
            assert two.transport.send("n1", frame[::-1])
            if at % 7 == 0:
                await asyncio.sleep(0)
        await until(lambda: len(one.frames) == len(two.frames) == len(frames))
    assert two.frames == [("n1", frame) for frame in frames]
    assert one.frames == [("n2", frame[::-1]) for frame in frames]
    stats = one.transport.stats["n2"]
    assert (stats.frames_out, stats.bytes_out) == (len(frames), sum(sizes))
    assert (stats.frames_in, stats.bytes_in) == (len(frames), sum(sizes))


@pytest.mark.both_loops
async def test_three_nodes_find_each_other_in_any_order() -> None:
    """Nodes try to connect until the others have started; each stores all identities."""
    sockets = {name: bound() for name in ("n1", "n2", "n3")}
    nodes = [
        Node(
            name,
            listener,
            {peer: address(other) for peer, other in sockets.items() if peer != name},
        )
        for name, listener in sockets.items()
    ]
    async with running(*nodes):
        await connected(*nodes)
        known = {name: hello.identity for name, hello in nodes[0].admission.peers.items()}
        assert known == {"n2": "disk-of-n2", "n3": "disk-of-n3"}
        assert sorted(nodes[0].events) == ["+n2", "+n3"]


async def test_frames_of_one_turn_leave_together() -> None:
    """A hundred small frames are sent with one write, and received with one read."""
    async with sent_to_by_hand() as (node, session, connection):
        for number in range(100):
            node.transport.send("n2", b"%03d" % number)
        node.transport.flush()
        # The event loop has not run, so the received data was sent by this call.
        data = connection.recv(65536)
    # Pings have numbers too; only the number of earlier ones is unknown.
    expected = [
        b"".join(
            seal(session.receive_key, first + number, b"%03d" % number) for number in range(100)
        )
        for first in range(10)
    ]
    assert any(data.endswith(frames) for frames in expected)


@asynccontextmanager
async def sent_to_by_hand() -> AsyncIterator[tuple[Node, PeerSession, socket.socket]]:
    """Create a node n1 that is connected to a plain socket, which acts as the listener n2."""
    listener = bound()
    listener.listen()
    listener.setblocking(False)
    node = Node("n1", ("127.0.0.1", 0), {"n2": address(listener)}, pace=PATIENT)
    loop = asyncio.get_running_loop()
    async with running(node):
        connection, _ = await loop.sock_accept(listener)
        with listener, connection:
            side = Listener(admission("n2"), os.urandom(32))
            while side.session is None:
                data = await loop.sock_recv(connection, 1000)
                await loop.sock_sendall(connection, side.receive(data))
            await connected(node)
            connection.setblocking(True)
            connection.settimeout(DEADLINE_S)
            yield node, side.session, connection


@pytest.mark.both_loops
async def test_small_frames_are_not_delayed_by_the_kernel() -> None:
    """TCP_NODELAY is set for outbound and inbound connections."""
    one, two = pair()
    async with running(one, two):
        await connected(one, two)
        wires = [*one.transport._outbound.values(), *one.transport._inbound.values()]
        for wire in wires:
            assert wire._transport is not None
            connection = wire._transport.get_extra_info("socket")
            assert connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)


async def test_send_reports_a_frame_that_it_cannot_send() -> None:
    """Without a connection, with an unknown name, or with a frame that is too long, `send` returns
    False and stores nothing.
    """
    one, two = pair(frame_bytes_max=1000)
    assert not one.transport.send("n2", b"early")
    async with running(one, two):
        await connected(one, two)
        assert not one.transport.send("n3", b"who?")
        assert not one.transport.send("n2", b"x" * 1001)
        assert not one.transport.send("n2", b"")
        assert one.transport.send("n2", b"x" * 1000)
        await until(lambda: two.frames)
        assert two.frames == [("n1", b"x" * 1000)]
    assert not one.transport.send("n2", b"late")


@pytest.mark.both_loops
@pytest.mark.parametrize("has_tls", [False, True])
async def test_frames_sent_before_closing_arrive(has_tls: bool) -> None:
    """The last messages of a leader, which transfer its leadership, are not lost."""
    authority, at = trustme.CA(), {"n1": bound(), "n2": bound()}
    # A ping that reaches a closed socket resets the connection, which drops the unsent bytes.
    pace = dataclasses.replace(PATIENT, ping_s=0.001)
    one, two = (
        Node(
            name,
            at[name],
            {peer: address(at[peer])},
            pace=pace,
            **(contexts(authority, name) if has_tls else {}),
        )
        for name, peer in (("n1", "n2"), ("n2", "n1"))
    )
    # More than the kernel's buffers.
    last_frame = b"farewell" * 2_000_000
    async with running(one, two):
        await connected(one, two)
        one.transport.send("n2", last_frame)
        await one.transport.close()
        await until(lambda: two.frames)
        assert two.frames == [("n1", last_frame)]
        # A node that closes its transport gets no more callbacks.
        assert one.events == ["+n2"]


async def test_closing_does_not_wait_for_a_peer_that_reads_nothing() -> None:
    async with sent_to_by_hand() as (node, _, _):
        node.transport._pace = HASTY
        assert node.transport.send("n2", b"farewell" * 2_000_000)
        await asyncio.wait_for(node.transport.close(), DEADLINE_S)
        assert not node.transport._open


async def test_closing_twice_or_before_anything_happened_is_harmless() -> None:
    """A node may be stopped at any moment."""
    node = lonely()
    await node.transport.start()
    await node.transport.close()
    await node.transport.close()


# Lost connections.


@pytest.mark.both_loops
async def test_a_peer_that_dies_is_missed_and_found_again() -> None:
    """The connection closes when the process ends; a new process with the same name is connected
    again.
    """
    one, two = pair()
    async with running(one, two):
        await connected(one, two)
        where = two.transport.port
        await two.transport.close()
        await until(lambda: not one.transport.connected)
        # It may have used the connection of the peer for a moment.
        assert one.events in (["+n2", "-n2"], ["+n2", "-n2"] * 2)
        one.events.clear()
        assert not one.transport.send("n2", b"nobody hears this")
        peers = {"n1": ("127.0.0.1", one.transport.port)}
        again = Node("n2", ("127.0.0.1", where), peers, starts=2)
        async with running(again):
            await connected(one, again)
            assert one.events == ["+n2"]
            assert one.transport.stats["n2"].reconnects == 1
            assert one.transport.send("n2", b"welcome back")
            await until(lambda: again.frames)
            assert again.frames == [("n1", b"welcome back")]


async def test_one_connection_is_enough() -> None:
    """n1 cannot reach n2, but n2 can reach n1: n1 sends on that connection meanwhile."""
    one, two = bound(), bound()
    async with Relay(address(two)) as relay:
        first = Node("n1", one, {"n2": relay.address}, pace=HASTY)
        second = Node("n2", two, {"n1": address(one)}, pace=HASTY)
        async with running(first, second):
            await connected(first, second)
            relay.cut()
            await until(lambda: "-n2" in first.events)
            assert first.events[-2:] == ["-n2", "+n2"]
            assert second.transport.send("n1", b"still here")
            assert first.transport.send("n2", b"me too")
            await until(lambda: first.frames and second.frames)
            assert (first.frames, second.frames) == ([("n2", b"still here")], [("n1", b"me too")])
            assert "-n1" not in second.events
            relay.heal()
            await connected(first, second)
            assert first.transport.send("n2", b"back")
            await until(lambda: b"back" in relay.forth)


async def test_the_next_address_is_tried_and_proxies_are_used() -> None:
    one, two = bound(), bound()
    async with Relay(address(two)) as relay:
        first = Node("n1", one, {}, connect_to={"n2.invalid:1": f"127.0.0.1:{relay.address[1]}"})
        first.transport.follow({"n2": ("127.0.0.1:1", "n2.invalid:1")})
        async with running(first, Node("n2", two, {})):
            await connected(first)
            assert relay.forth


@pytest.mark.parametrize("swallow", ["swallows_forth", "swallows_back"])
async def test_a_silent_cut_is_noticed(swallow: str) -> None:
    """Packets are lost, but no connection closes: missing pings show this, in both directions."""
    one, two = bound(), bound()
    async with Relay(address(two)) as relay:
        first = Node("n1", one, {"n2": relay.address}, pace=HASTY)
        second = Node("n2", two, {"n1": address(one)}, pace=HASTY)
        async with running(first, second):
            await connected(first, second)
            setattr(relay, swallow, True)
            await until(lambda: "-n2" in first.events)
            assert "nothing received" in (first.transport.stats["n2"].last_error or "")
            setattr(relay, swallow, False)
            await connected(first, second)


async def test_a_long_silence_of_our_own_loop_is_not_the_peers() -> None:
    """After the process was suspended or blocked, healthy peers stay connected."""
    one, two = pair(pace=HASTY)
    async with running(one, two):
        await connected(one, two)
        # The clock jumps, as for a suspended process.
        leap, clock = 100.0, one.transport._clock
        one.transport._clock = lambda: clock() + leap
        rounds = one.transport._outbound["n2"]._sent + 5
        await until(lambda: one.transport._outbound["n2"]._sent > rounds)
        assert one.events == ["+n2"]


async def test_the_reason_of_a_lost_connection_is_kept() -> None:
    async with sent_to_by_hand() as (node, _, connection):
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        connection.close()
        await until(lambda: node.events == ["+n2", "-n2"])
        assert any("reset by peer" in error for error in node.transport._logged_errors["n2"])


async def test_a_peer_that_reads_nothing_is_given_up() -> None:
    """If the send buffer is full, `send` returns False and the connection is reset."""
    async with sent_to_by_hand() as (node, _, _):
        node.transport._buffer_bytes_max = 10_000_000
        sent = 0
        while node.transport.send("n2", bytes(100_000)):
            sent += 100_000
            await asyncio.sleep(0)
        # In addition to the kernel's buffers.
        assert sent < 40_000_000
        await until(lambda: node.events == ["+n2", "-n2"])
        assert "unsent bytes" in (node.transport.stats["n2"].last_error or "")


async def test_a_newer_connection_replaces_the_older() -> None:
    """There is one connection per direction: buffered frames of the old one are dropped."""
    node = lonely()
    async with running(node), Caller(node) as old, Caller(node) as new:
        await old.enter()
        old.writer.write(old.frame(b"one"))
        await until(lambda: node.frames)
        # A frame is incomplete when the new connection is established.
        half = old.frame(b"residue" * 1000)
        old.writer.write(half[:3000])
        await new.enter()
        old.writer.write(half[3000:])
        new.writer.write(new.frame(b"two"))
        await until(lambda: len(node.frames) > 1)
        assert await old.is_closed()
        assert node.frames == [("n2", b"one"), ("n2", b"two")]
        assert node.transport.stats["n2"].accepts == 2


# Unauthenticated connections.


class Trap:
    """An object whose unpickling creates a file."""

    def __init__(self, path: Path):
        self.path = path

    def __reduce__(self) -> tuple[object, ...]:
        return Path.touch, (self.path,)


async def test_a_pickle_does_nothing(tmp_path: Path) -> None:
    """Neither before the handshake nor in a frame of an authenticated peer."""
    bomb = pickle.dumps(Trap(tmp_path / "loaded"))
    node = lonely()
    async with running(node):
        for data in (bomb, len(bomb).to_bytes(4, "big") + bomb):
            async with Caller(node) as stranger:
                stranger.writer.write(data)
                assert await stranger.is_closed()
        async with Caller(node) as caller:
            await caller.enter()
            caller.writer.write(caller.frame(bomb))
            await until(lambda: node.frames)
        assert node.frames == [("n2", bomb)]
    assert not (tmp_path / "loaded").exists()
    # The object itself works.
    pickle.loads(bomb)
    assert (tmp_path / "loaded").exists()


@pytest.mark.both_loops
@pytest.mark.parametrize(
    "data",
    [
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
        bytes(2_000_000),
        b"\xff" * 2_000_000,
        b"coterie\x01\xff\xff",
        b"coterie\x03\x00\x00",
        b"coterie\x01\x00\x00",
        b"\x16\x03\x01\x02\x00\x01",
    ],
    ids=["HTTP", "zeros", "ones", "long", "proof first", "empty hello", "TLS"],
)
async def test_garbage_is_closed_at_once(data: bytes) -> None:
    """Without waiting for a timeout, and without an effect on other connections."""
    one, two = pair(pace=PATIENT)
    async with running(one, two):
        await connected(one, two)
        async with Caller(one) as stranger:
            stranger.writer.write(data)
            assert await stranger.is_closed()
        await until(lambda: one.transport.strangers.refused == 1)
        assert one.events == ["+n2"]
        assert two.events == ["+n1"]


@pytest.mark.parametrize(
    "said",
    [b"", b"cot", b"coterie\x01\x00\x22" + FORMAT.to_bytes(2) + bytes(32)],
    ids=["", "half", "hello"],
)
async def test_a_stalled_handshake_is_closed(said: bytes) -> None:
    """Silence after nothing, after an incomplete head, or after a complete hello is limited in
    time.
    """
    node = lonely(pace=HASTY)
    async with running(node), Caller(node) as stranger:
        stranger.writer.write(said)
        assert await stranger.is_closed()
        await until(lambda: node.transport.strangers.refused == 1)
        assert "the handshake timed out" in (node.transport.strangers.last_error or "")
        assert not node.transport._open


async def test_a_slow_trickle_gains_no_time() -> None:
    """Single bytes do not extend the time limit of the handshake."""
    node = lonely(pace=HASTY)
    async with running(node), Caller(node) as stranger:
        for byte in b"coterie\x01\x00\x22\x00\x02" + bytes(32):
            stranger.writer.write(bytes((byte,)))
            await asyncio.sleep(0.02)
        assert await stranger.is_closed()


async def test_many_unauthenticated_connections_do_not_lock_a_peer_out() -> None:
    """The number of connections without a handshake is limited, and the oldest are closed first."""
    one, two = bound(), bound()
    node = Node("n1", one, {"n2": address(two)}, pace=PATIENT)
    async with running(node):
        crowd = [await asyncio.open_connection(*address(one)) for _ in range(3 * STRANGERS_MAX)]
        await until(lambda: node.transport.strangers.refused >= 2 * STRANGERS_MAX)
        assert len(node.transport._open) <= STRANGERS_MAX
        assert node.transport.strangers.last_error.endswith(": too many simultaneous handshakes")
        peer = Node("n2", two, {"n1": address(one)})
        async with running(peer):
            await connected(node, peer)
        for _, writer in crowd:
            writer.transport.abort()
            try:
                await writer.wait_closed()
            except OSError:
                pass


@pytest.mark.both_loops
async def test_a_node_out_of_descriptors_listens_on() -> None:
    """A failed accept causes a pause, but the listener stays open, and no client is lost."""
    node = lonely(pace=HASTY)
    async with running(node):
        listener = node.transport._socket
        assert listener is not None

        class Exhausted:
            getsockname = listener.getsockname
            fileno = listener.fileno

            def accept(self) -> tuple[socket.socket, object]:
                raise OSError(errno.EMFILE, "Too many open files")

        asyncio.get_running_loop().remove_reader(listener)
        node.transport._socket = Exhausted()  # type: ignore[assignment]
        node.transport._listen_again()
        async with Caller(node) as caller:
            await until(lambda: node.transport.strangers.refused)
            assert "Too many open files" in (node.transport.strangers.last_error or "")
            node.transport._socket = listener
            await caller.enter()
            caller.writer.write(caller.frame(b"patience"))
            await until(lambda: node.frames)


@pytest.mark.both_loops
@pytest.mark.parametrize("side", ["_Outbound", "_Inbound"])
async def test_closing_during_a_new_connection_does_not_hang(
    side: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also on uvloop, which does not report the end of a connection that was cancelled so early."""
    one, two = pair()
    node = one if side == "_Outbound" else two
    kind = getattr(transport_module, side)
    made: list[object] = []
    tell = kind.connection_made

    def connection_made(wire: object, transport: object) -> None:
        tell(wire, transport)
        if not made:
            made.append(wire)
            for task in (*node.transport._tasks, *node.transport._welcoming):
                task.cancel()

    monkeypatch.setattr(kind, "connection_made", connection_made)
    async with running(one, two):
        await until(lambda: made)
        async with asyncio.timeout(DEADLINE_S):
            await node.transport.close()
        assert made[0].lost.is_set()  # type: ignore[attr-defined]


async def test_closing_while_peers_knock_loses_no_socket() -> None:
    """A connection is closed whenever it arrives (a lost one would cause a warning)."""
    for turns in range(12):
        node = lonely()
        await node.transport.start()
        knocker = asyncio.create_task(asyncio.open_connection(*address_of(node)))
        for _ in range(turns):
            await asyncio.sleep(0)
        await node.transport.close()
        try:
            _, writer = await knocker
        except OSError:
            continue
        writer.transport.abort()
        try:
            await writer.wait_closed()
        except OSError:
            pass


def address_of(node: Node) -> tuple[str, int]:
    """Return the address of a node's listener."""
    return "127.0.0.1", node.transport.port


async def test_a_replayed_handshake_is_refused() -> None:
    """All recorded bytes of a valid dialler are useless when they are repeated."""
    one, two = bound(), bound()
    async with Relay(address(two)) as relay:
        first = Node("n1", one, {"n2": relay.address})
        second = Node("n2", two, {"n1": address(one)})
        async with running(first, second):
            await connected(first, second)
            first.transport.send("n2", b"once")
            await until(lambda: second.frames)
            async with Caller(second) as replayer:
                replayer.writer.write(relay.forth)
                assert await replayer.is_closed()
            async with Caller(second) as replayer:
                # It waits for the challenge before it repeats the proof.
                replayer.writer.write(relay.forth[:44])
                await replayer.reader.readexactly(44)
                replayer.writer.write(relay.forth[44:])
                assert await replayer.is_closed()
            assert second.frames == [("n1", b"once")]
            assert second.transport.stats["n1"].accepts == 1


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"secret": b"another"}, "it has another cluster secret"),
        ({"cluster": "prod"}, "another cluster"),
        ({"identity": "a-new-disk"}, "this node has lost its data"),
    ],
    ids=["secret", "cluster", "identity"],
)
async def test_a_wrong_peer_is_refused_with_a_reason(
    changes: dict[str, object], reason: str, caplog: pytest.LogCaptureFixture
) -> None:
    """Neither connection is established, and both logs contain the reason, without the secret."""
    caplog.set_level(logging.DEBUG)
    one, two = bound(), bound()
    first = Node("n1", one, {"n2": address(two)}, pace=HASTY)
    second = Node("n2", two, {"n1": address(one)}, **{"pace": HASTY, **changes})  # type: ignore[arg-type]
    first.admission.members = members_of("n1", "n2")
    async with running(first, second):
        await until(lambda: reason in (second.transport.stats["n1"].last_error or ""))
        await until(
            lambda: first.transport.strangers.last_error or first.transport.stats["n2"].last_refusal
        )
        assert not first.transport.connected
        assert not first.frames
    assert reason in caplog.text
    assert "correct horse" not in caplog.text


# Damage on an authenticated connection.


async def test_a_flipped_byte_closes_the_connection() -> None:
    """The frame is not delivered; after reconnecting, later frames arrive."""
    one, two = bound(), bound()
    async with Relay(address(two)) as relay:
        first = Node("n1", one, {"n2": relay.address})
        second = Node("n2", two, {"n1": address(one)})
        async with running(first, second):
            await connected(first, second)
            relay.change = lambda data: data.replace(b"true", b"trve")
            first.transport.send("n2", b"this is true")
            await until(lambda: "-n2" in first.events)
            await connected(first)
            first.transport.send("n2", b"this is news")
            await until(lambda: second.frames)
            assert second.frames == [("n1", b"this is news")]


async def test_frames_repeated_swapped_or_too_long_close_the_connection() -> None:
    """Each frame has a number, and a length that is checked before the data arrives."""
    node = lonely(pace=PATIENT)
    async with running(node):
        async with Caller(node) as caller:
            await caller.enter()
            frame = caller.frame(b"once")
            caller.writer.write(frame + frame)
            assert await caller.is_closed()
        async with Caller(node) as caller:
            await caller.enter()
            caller.writer.write(caller.frame(b"second", counter=1))
            assert await caller.is_closed()
        async with Caller(node) as caller:
            await caller.enter()
            caller.writer.write((16 * 2**20 + 1).to_bytes(4, "big") + bytes(16))
            assert await caller.is_closed()
        assert node.frames == [("n2", b"once")]


async def test_a_frame_without_the_key_closes_the_connection() -> None:
    """A connection that is taken over without its key is useless."""
    node = lonely()
    async with running(node), Caller(node) as caller:
        session = await caller.enter()
        caller.writer.write(seal(session.receive_key, 0, b"reflected"))
        assert await caller.is_closed()
        assert node.frames == []


async def test_frames_also_arrive_on_the_connection_that_this_node_has_opened() -> None:
    async with sent_to_by_hand() as (node, session, connection):
        connection.sendall(seal(session.send_key, 0, b""))
        connection.sendall(seal(session.send_key, 1, b"a response"))
        await until(lambda: node.frames)
        assert node.frames == [("n2", b"a response")]


async def test_a_frame_in_many_small_pieces_arrives() -> None:
    """The frame may arrive in any pieces."""
    node = lonely()
    async with running(node), Caller(node) as caller:
        await caller.enter()
        expected = [("n2", b"x" * size) for size in (1, 30, 2)]
        for byte in b"".join(caller.frame(frame) for _, frame in expected):
            caller.writer.write(bytes((byte,)))
            await asyncio.sleep(0)
        await until(lambda: node.frames == expected)


# TLS.


def contexts(authority: trustme.CA, name: str | None) -> dict[str, ssl.SSLContext]:
    """Return the TLS contexts of a node with a certificate for this name, or without one."""
    server = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    server.verify_mode = ssl.CERT_REQUIRED
    client = ssl.create_default_context(ssl.Purpose.SERVER_AUTH)
    for context in (server, client):
        authority.configure_trust(context)
        if name is not None:
            authority.issue_cert(name).configure_cert(context)
    return {"ssl_server": server, "ssl_client": client}


@pytest.mark.both_loops
async def test_peers_with_certificates_meet() -> None:
    """Certificates are checked for the names of the nodes, whatever their addresses."""
    authority = trustme.CA()
    one, two = bound(), bound()
    first = Node("n1", one, {"n2": address(two)}, **contexts(authority, "n1"))
    second = Node("n2", two, {"n1": address(one)}, **contexts(authority, "n2"))
    async with running(first, second):
        await connected(first, second)
        first.transport.send("n2", b"x" * 2_000_000)
        await until(lambda: second.frames)
        assert second.frames == [("n1", b"x" * 2_000_000)]


@pytest.mark.both_loops
@pytest.mark.parametrize("name", [None, "n3"])
async def test_a_peer_without_its_certificate_is_refused(name: str | None) -> None:
    """The secret is not sufficient: the certificate is missing, or belongs to another node."""
    authority = trustme.CA()
    one, two = bound(), bound()
    first = Node("n1", one, {"n2": address(two)}, pace=HASTY, **contexts(authority, "n1"))
    second = Node("n2", two, {"n1": address(one)}, pace=HASTY, **contexts(authority, name))
    async with running(first, second):
        await until(lambda: first.transport.stats["n2"].last_error)
        await until(lambda: second.transport.stats["n1"].last_error)
        assert not second.transport.connected
        assert not first.transport.connected


@pytest.mark.both_loops
async def test_a_close_in_the_tls_handshake_has_a_reason() -> None:
    """A proxy does this while its node is down."""
    with bound() as proxy:
        proxy.listen()
        proxy.setblocking(False)
        tls = contexts(trustme.CA(), "n1")
        node = Node("n1", bound(), {"n2": address(proxy)}, pace=PATIENT, **tls)
        async with running(node):
            connection, _ = await asyncio.get_running_loop().sock_accept(proxy)
            with connection:
                connection.shutdown(socket.SHUT_WR)
                await until(lambda: node.transport.stats["n2"].last_error)
            assert str(node.transport.stats["n2"].last_error).endswith(": it closed the connection")


async def test_errors_that_take_turns_are_logged_once_each(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """Behind a proxy, the errors of a stopped peer may alternate for hours; each is logged once."""
    caplog.set_level(logging.INFO)
    proxy = bound()
    at = address(proxy)
    node = Node("n1", ("127.0.0.1", 0), {"n2": at}, pace=HASTY)
    loop = asyncio.get_running_loop()
    async with running(node):
        for _ in range(4):
            # Refused without a listener, and closed immediately with one.
            await until(lambda: "Connect call" in (node.transport.stats["n2"].last_error or ""))
            proxy.listen()
            proxy.setblocking(False)
            connection, _ = await loop.sock_accept(proxy)
            connection.close()
            await until(lambda: "Connect call" not in (node.transport.stats["n2"].last_error or ""))
            proxy.close()
            proxy = socket.socket()
            proxy.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            proxy.bind(at)
        said = [r.getMessage() for r in caplog.records if "not connected" in r.getMessage()]
        assert len(said) == len(set(said))
        assert 2 <= len(said) <= LOGGED_ERRORS_MAX
        # Connected and disconnected again, which is a new event.
        second = Node("n2", proxy, {"n1": ("127.0.0.1", node.transport.port)}, pace=HASTY)
        async with running(second):
            await until(lambda: "n2" in node.transport.connected)
        await until(lambda: "n2" not in node.transport.connected)
        await until(lambda: "Connect call" in (node.transport.stats["n2"].last_error or ""))
        again = [r.getMessage() for r in caplog.records if "not connected" in r.getMessage()]
        assert len(again) > len(said)


async def test_a_plain_dial_to_a_tls_port_is_refused() -> None:
    """In the other direction, a TLS handshake on a plain port is invalid data (see above)."""
    authority = trustme.CA()
    node = lonely(pace=HASTY, **contexts(authority, "n1"))
    async with running(node), Caller(node) as stranger:
        stranger.writer.write(b"coterie\x01\x00\x22\x00\x02" + bytes(32))
        assert await stranger.is_closed()
        await until(lambda: node.transport.strangers.refused == 1)


@pytest.mark.parametrize("user", ["n2", "n1", "n9"])
async def test_a_probe_of_a_former_address_leaves_no_trace(
    user: str, caplog: pytest.LogCaptureFixture
) -> None:
    """An empty node uses one address now, and could not found a cluster in contact with a member."""
    met: list[PeerHello] = []
    with bound() as unused, caplog.at_level(logging.INFO, "coterie"):
        used = bound()
        places = [
            FormerAddress("n2", f"127.0.0.1:{address(at)[1]}", "old") for at in (unused, used)
        ]
        member, empty = Node("n1", bound(), {}, pace=HASTY), Node(user, used, {}, pace=HASTY)
        member.admission.members = replace(members_of("n1"), former=tuple(places))
        meet = empty.admission.meet
        empty.admission.meet = lambda peer: (meet(peer), met.append(peer))  # type: ignore[method-assign,assignment]
        async with running(empty, member):
            await until(lambda: len(met) >= 3)
    assert (caplog.messages, empty.admission.contact) == ([], None)
    for node in (member, empty):
        assert (node.events, node.transport.stats, node.admission.refused_by) == ([], {}, {})


async def test_a_slow_name_server_delays_only_the_first_connection() -> None:
    """Each lookup takes longer than an attempt to connect. The first address refuses connections."""
    listener = bound()
    with name_server() as dns:
        dns.addresses = ["::1", "127.0.0.1"]
        pace = dataclasses.replace(HASTY, silence_s=600.0)
        one = Node("n1", bound(), {"n2": (dns.name, address(listener)[1])}, pace=pace)
        two = Node("n2", listener, {}, pace=PATIENT)
        async with running(one, two):
            stats = one.transport.stats["n2"]
            await until(lambda: stats.last_error)
            assert f"DNS: cannot resolve {dns.name}" in (stats.last_error or "")
            await until(lambda: dns.lookups)
            dns.responds.set()
            dns.responds.clear()
            await until(lambda: stats.connects == 1)
            one.transport._outbound["n2"].fail("a test")
            await until(lambda: stats.connects == 2)


async def test_a_secret_that_would_prevent_the_next_connection_is_reported() -> None:
    """The open connections continue, and trial handshakes do not count as refusals."""
    one, two = pair(pace=dataclasses.replace(PATIENT, trial_s=0.01, redial_max_s=0.01))
    async with running(one, two):
        await until(lambda: all(node.transport._outbound for node in (one, two)))
        one.admission.secrets = [b"a new secret", SECRET]
        await until(lambda: one.transport.problems)
        assert one.transport.problems == [
            "it could not connect to n2 again: refused by the other side: it has another cluster secret"
        ]
        assert (two.transport.problems, one.transport.strangers.refused) == ([], 0)
        one.admission.secrets = [SECRET]
        await until(lambda: not one.transport.problems)
        assert one.events == ["+n2"]


async def test_a_name_that_a_restart_could_not_resolve_is_reported() -> None:
    listener = bound()
    with name_server() as dns:
        dns.responds.set()
        pace = dataclasses.replace(PATIENT, trial_s=0.01)
        one = Node("n1", bound(), {"n2": (dns.name, address(listener)[1])}, pace=pace)
        async with running(one, Node("n2", listener, {}, pace=PATIENT)):
            await until(lambda: one.events)
            dns.addresses = []
            await until(lambda: one.transport.problems)
            assert f"n2 again: DNS: cannot resolve {dns.name}" in one.transport.problems[0]
