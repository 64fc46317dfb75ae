"""Processes with an asyncio event loop in virtual time, and TCP connections between them.

The production SDK, aiohttp, the HTTP server, the channel and the gateway run unchanged in them.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import math
import os
import socket
from collections import deque
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from coterie.api.schema.base import Command
from coterie.client.leases.held import Held
from coterie.client.leases.renewer import LeaseRenewer
from coterie.client.leases.session import SessionLease
from coterie.client.rpc.slots import Slots
from coterie.errors import ShuttingDown
from coterie.machine.kernel.entry import RequestId
from coterie.net import websocket
from coterie.node.pending import OnReply, Reply, RequestAnswered
from coterie.testing.server import QuickGateway
from jepsen.simulation.network import MS, SECOND
from jepsen.simulation.world import Clock, Host, World

LANE = 60
ITERATIONS_MAX = 10_000
"""More iterations of an event loop at one moment are a busy loop."""


class _Future(asyncio.Future[Any]):
    """A future whose hash can be replaced."""


class _Task(asyncio.Task[Any]):
    """A task whose hash can be replaced."""


@contextlib.contextmanager
def deterministic(world: World) -> Iterator[None]:
    """Make random numbers, the order of sets, and what the SDK says about its process depend only on the seed."""
    rng, numbers = world.rng_for("system"), itertools.count()

    def numbered(self: Any) -> int:
        if not hasattr(self, "_hash"):
            self._hash = next(numbers)
        return int(self._hash)

    with contextlib.ExitStack() as stack:
        stack.enter_context(patch.dict(os.environ))  # `ClientProcess` changes it.
        for target, value in {
            "os.urandom": rng.randbytes,
            "secrets.token_bytes": lambda size=32: rng.randbytes(size),
            "coterie.client.rpc.backoff.random": SimpleNamespace(Random=lambda: rng),
            **dict.fromkeys(
                (
                    f"coterie.client.rpc.{module}.shuffled"
                    for module in ("connection", "resolved_endpoints")
                ),
                lambda urls: rng.sample(order := [*urls], len(order)),
            ),
            "coterie.client.rpc.connection.process_slots": _slots_of_running_process,
            "socket.gethostname": lambda: "host",
            "sys.argv": ["program"],
            "coterie.client.rpc.process_name.os": SimpleNamespace(getpid=lambda: 1),
            "coterie.client.rpc.process_name._START": "#000000",
            "coterie.client.rpc.payloads.os": SimpleNamespace(getpid=lambda: 1),
            "coterie.client.jobs.traceback_of": lambda error: error and "Traceback",
            "aiohttp.connector.monotonic": lambda: world.now_us / SECOND,
        }.items():
            stack.enter_context(patch(target, value))
        for kind in (_Future, _Task, SessionLease, Held, LeaseRenewer):
            stack.enter_context(patch.object(kind, "__hash__", numbered))
        yield


def _slots_of_running_process() -> Slots:
    process = asyncio.get_running_loop()
    assert isinstance(process, ClientProcess)
    return process.slots


class Process(asyncio.BaseEventLoop):
    """An event loop that runs as an event of the world whenever it has work."""

    # Internals of the base class.
    _run_once: Callable[[], None]
    _ready: deque[asyncio.Handle]
    _scheduled: list[asyncio.TimerHandle]

    def __init__(self, world: World, name: str, clock: Clock) -> None:
        super().__init__()
        self.world = world
        self.name = name
        self.paused_us = 0  # end of the pause
        self.streams: dict[Stream, None] = {}
        self.is_ending = False
        self._clock = clock
        self._skipped_s = 0.0
        self._wake_us = math.inf
        self._selector = SimpleNamespace(select=lambda _: ())

    def time(self) -> float:
        return self._clock.seconds(self.world.now_us) + self._skipped_s

    def create_future(self) -> asyncio.Future[Any]:
        return _Future(loop=self)

    def create_task(self, coro: Any, **options: Any) -> asyncio.Task[Any]:
        return _Task(coro, loop=self, **options)

    def call_soon(self, callback: Any, *args: Any, context: Any = None) -> asyncio.Handle:  # type: ignore[override]
        if asyncio._get_running_loop() is not self:
            self._wake(self.world.now_us)
        return super().call_soon(callback, *args, context=context)

    def default_exception_handler(self, context: dict[str, Any]) -> None:
        detail = f"{self.name}: {context['message']}: {context.get('exception')!r}"
        self.world.complain("no exception in an event loop", detail)

    def end(self) -> None:
        """Reset all connections, and let all tasks end at once, in a time of their own."""
        self.is_ending = True
        for stream in list(self.streams):
            stream.reset()
        for task in sorted(asyncio.all_tasks(self), key=hash):
            task.cancel()
        self._run()
        while asyncio.all_tasks(self):
            self._skipped_s += 1.0
            self._run()
        self.close()

    def _process_events(self, _: object) -> None:
        """There are no sockets."""

    def _wake(self, time_us: int) -> None:
        if time_us < self._wake_us:
            self._wake_us = time_us
            self.world.at(time_us, self._on_wake, time_us, lane=LANE)

    def _on_wake(self, time_us: int) -> None:
        if time_us == self._wake_us and not self.is_ending:
            self._wake_us = math.inf
            self._resume()

    def _resume(self) -> None:
        if self.paused_us > self.world.now_us:
            self._wake(self.paused_us)
        else:
            self._run()

    def _run(self) -> None:
        outer = asyncio._get_running_loop()
        asyncio._set_running_loop(self)
        try:
            for _ in range(ITERATIONS_MAX):
                self._run_once()
                if not self._ready:
                    break
            else:
                self.world.complain("no busy loop", f"the event loop of {self.name} never waits")
        finally:
            asyncio._set_running_loop(outer)
        if self._scheduled:
            left_s = max(0.0, self._scheduled[0].when() - self.time())
            self._wake(self.world.now_us + int(left_s * SECOND / self._clock.rate) + 1)


class Server(Process):
    """The gateway of a running node. It runs between the rounds of the node, and pauses with it."""

    def __init__(self, host: Host) -> None:
        super().__init__(host.world, host.name, host.clock)
        self._host = host
        self._node = host.subject
        self.gateway: QuickGateway | None = None

    @property
    def is_up(self) -> bool:
        """Return whether its node still runs, and is one that clients use."""
        host = self._host
        return host.subject is self._node and host.is_up and not (host.is_copy or host.is_apart)

    def accept(self) -> asyncio.Protocol:
        """Return the protocol of a new connection."""
        if self.gateway is None:
            self.gateway = QuickGateway(_CheckedNode(self._host, self), clock=self.time)
        return self.gateway.accept()

    def _resume(self) -> None:
        if self.is_up:
            self._host.post("do", lambda _: None if self.is_ending else self._run())


class _CheckedNode:
    """A node whose requests and replies are compared with the committed log."""

    def __init__(self, host: Host, server: Server) -> None:
        assert host.subject is not None
        self._node = host.subject
        self._server = server
        self._host = host
        self._world = host.world

    def __getattr__(self, name: str) -> Any:
        return getattr(self._node, name)

    def submit(self, command: Command, on_reply: OnReply, **options: Any) -> int:
        def replied(reply: Reply) -> None:
            # The timeline gets the entry at the end of this round.
            self._server.call_soon(self._check, request, reply, committed, asked_us)
            on_reply(reply)

        if self._server.is_ending:
            raise ShuttingDown("the process has ended")
        committed, asked_us = self._world.timeline.machine.index, self._world.now_us
        seq: int = self._node.submit(command, replied, **options)
        request = RequestId(self._host.name, self._node.replica.origin.boot, seq)
        self._world.timeline.submitted(request, asked_us)
        # A node that dies gives up its requests without a call.
        self._world.timeline.given_up(request)
        return seq

    def read(self, on_ready: OnReply, **options: Any) -> None:
        def ready(reply: Reply) -> None:
            if isinstance(reply, RequestAnswered):
                self._world.timeline.read_served(self._host.name, floor, self._node.applied_index)
                self._world.count("reads")
            on_ready(reply)

        floor = self._world.timeline.acknowledged
        if not self._server.is_ending:
            self._node.read(ready, **options)

    def abandon(self, seq: int, **options: Any) -> None:
        if not self._server.is_ending:
            self._node.abandon(seq, **options)

    def _check(self, request: RequestId, reply: Reply, committed: int, asked_us: int) -> None:
        if not self._server.is_ending:
            self._world.check_reply(request, reply, committed, asked_us)


class Servers:
    """The gateways of all nodes."""

    def __init__(self, world: World) -> None:
        # IP addresses, because names would be resolved in a thread.
        self.hosts = {f"10.0.0.{host.lane}": host for host in world.hosts.values()}
        self.running: dict[str, Server] = {}

    def find(self, address: str) -> Server | None:
        """Return the gateway that listens at an address."""
        self.end_stopped()
        if address not in self.running:
            self.running[address] = Server(self.hosts[address])
        return self.running[address] if self.running[address].is_up else None

    def end_stopped(self, *, everywhere: bool = False) -> None:
        """End the gateways whose nodes have stopped."""
        for address, server in list(self.running.items()):
            if everywhere or not server.is_up:
                self.running.pop(address).end()


class ClientProcess(Process):
    """A process that connects to gateways.

    Attributes:
        cut_us: nothing is delivered in either direction before this time.
        uses_channels: False if its environment restricts the SDK to plain HTTP.
    """

    def __init__(self, world: World, name: str, servers: Servers) -> None:
        self.rng = rng = world.rng_for(name)
        # The SDK allows for clocks that differ by a tenth.
        super().__init__(world, name, Clock(rng, min(world.plan.drift, 0.1 - world.plan.drift)))
        self.servers = servers
        self.cut_us = 0
        self.uses_channels = True
        self.slots = Slots()
        self._slept_s = 0.0
        self._fault_share = rng.choice((0.0, 0.01, 0.04))
        self._addresses: dict[socket.socket, str] = {}

    def _run(self) -> None:
        os.environ["COTERIE_NO_CHANNEL"] = "" if self.uses_channels else "1"
        super()._run()

    def boot_time(self) -> float:
        """Return the time of the clock of leases, which continues while the machine sleeps."""
        return self.time() + self._slept_s

    def sleep(self, for_us: int) -> None:
        """Suspend the machine. Unlike in a pause, the timers of the event loop stand still."""
        self.paused_us = self.world.now_us + for_us
        slept_s = self._clock.rate * for_us / SECOND
        self._skipped_s -= slept_s
        self._slept_s += slept_s

    def arrival_us(self) -> int:
        """Return when data that is sent now arrives. Some of it is delayed for seconds."""
        delay_us = self.rng.randrange(4 * SECOND if self.has_fault() else 2 * MS)
        return max(self.world.now_us, self.cut_us) + 50 + delay_us

    def has_fault(self) -> bool:
        """Return whether something goes wrong with the next data."""
        return not self.world.is_calm and self.rng.random() < self._fault_share

    async def sock_connect(self, sock: socket.socket, address: Any) -> None:
        self._addresses[sock] = address[0]

    async def create_connection(
        self, protocol_factory: Any, host: Any = None, port: Any = None, **options: Any
    ) -> Any:
        if (sock := options.get("sock")) is not None:
            host = self._addresses.pop(sock)
            sock.close()
        await asyncio.sleep((self.arrival_us() - self.world.now_us) / SECOND)
        server = None if self.is_ending else self.servers.find(host)
        if server is None:
            raise ConnectionRefusedError(111, "connection refused")
        near, far = Stream(self, self), Stream(server, self)
        near.peer, far.peer = far, near
        server.call_soon(far.open, server.accept)
        near.open(protocol_factory)
        return near, near.protocol


class Stream(asyncio.Transport):
    """One end of a TCP connection."""

    peer: Stream
    protocol = asyncio.Protocol()

    def __init__(self, process: Process, client: ClientProcess) -> None:
        super().__init__({"socket": _SOCKET})
        self._process = process
        self._client = client
        self._arrival_us = 0  # of the last data that was sent
        self._is_closing = False
        process.streams[self] = None

    def open(self, new_protocol: Callable[[], asyncio.Protocol]) -> None:
        """Start to pass data to a new protocol."""
        if not self._is_closing:
            self.protocol = new_protocol()
            self.protocol.connection_made(self)

    def reset(self) -> None:
        """Break the connection. Each end notices this at another time."""
        self._close(ConnectionResetError(104, "connection reset"))

    def write(self, data: Any) -> None:
        if self._is_closing:
            return
        if self._client.has_fault():
            self._process.world.count("handles: connections reset")
            self.reset()
        else:
            self._send(self.peer._receive, bytes(data))

    def close(self) -> None:
        self._close(None)

    def abort(self) -> None:
        self._close(None)

    def is_closing(self) -> bool:
        return self._is_closing

    def can_write_eof(self) -> bool:
        return False

    def _close(self, error: OSError | None) -> None:
        if not self._is_closing:
            self._is_closing = True
            del self._process.streams[self]
            self._process.call_soon(self.protocol.connection_lost, error)
            self._send(self.peer._receive, error)

    def _send(self, receive: Callable[[Any], None], what: bytes | OSError | None) -> None:
        def arrive() -> None:
            if not self.peer._process.is_ending:
                self.peer._process.call_soon(receive, what)

        self._arrival_us = max(self._arrival_us, self._client.arrival_us())
        self._process.world.at(self._arrival_us, arrive, lane=LANE)

    def _receive(self, what: bytes | OSError | None) -> None:
        """Receive data, a reset, or None for the end of the data."""
        if self._is_closing:
            return
        if isinstance(what, bytes):
            world = self._process.world
            if world.trace.wanted:
                world.log(self._process.name, f"from {self.peer._process.name}: {_text(what)}")
            self.protocol.data_received(what)
        elif what is not None or not self.protocol.eof_received():
            self._close(what)


def _text(data: bytes) -> str:
    """Return HTTP data or a WebSocket frame as a line of the trace."""
    if data[0] < 0x80:
        head, _, body = data.partition(b"\r\n\r\n")
        return repr(b" ".join((head.splitlines()[0], body)))[:400]
    frames = websocket.FrameReader(len(data), is_masked=data[1] >= 0x80)
    frames.feed(data)
    return repr(frames.next())[:400]


_SOCKET = SimpleNamespace(family=None, setsockopt=lambda *_: None)
