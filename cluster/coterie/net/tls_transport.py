"""The server side of TLS, with limits for its time and its memory.

The TLS of the event loops does not fit: it processes everything that has arrived at once, keeps buffers of
several hundred KiB for each connection, and does not report all unsent data. Here, OpenSSL gets data in small
steps, which take turns. Its memory buffers never shrink, so the steps also keep them small.
"""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from collections.abc import Callable
from typing import Any, Final, cast

from coterie.host.clock import monotonic
from coterie.net.limits import Limits
from coterie.net.time_share import TimeShare
from coterie.shares import stranger

HANDSHAKE_S: Final = 10.0
CLOSE_S: Final = 1.0
"""Time limit for the client to confirm that a connection is closed."""

ITERATION_S: Final = 0.005
"""The time in each loop iteration for the handshakes of a server, and again for its received records."""

HANDSHAKES_IN_ORDER_MAX: Final = 1_000
"""A longer queue takes seconds, and clients give up in it.

With a lower limit, a flood from a client's own address keeps overtaking that client, until the node closes its connection
at the limit of connections. With 32, `test_attack_with_tls` failed in this way in 4 of 10 runs.
"""

STEP_BYTES: Final = 4 * 1024
OVERHEAD_BYTES_MAX: Final = 32 * 1024
"""Limit of a client's handshake, plus the responses to its key updates and refused renegotiations."""

INCOMPLETE_HANDSHAKE_BYTES: Final = 256 * 1024
"""OpenSSL allocates up to this much as soon as a handshake message announces its length."""

_READ_BYTES: Final = 16 * 1024
_USE_HTTPS: Final = (
    b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nContent-Length: 45\r\n"
    b"Connection: close\r\n\r\nthis port expects TLS (HTTPS); use https://\r\n"
)


class TlsServer:
    """What the TLS connections of a server share.

    Args:
        limits: counts the connections during their handshakes.
        make: returns the protocol of a new connection.
        negotiates_tls: connections are not encrypted until their protocol calls `start_tls`.
    """

    def __init__(
        self, limits: Limits, make: Callable[[], asyncio.Protocol], *, negotiates_tls: bool = False
    ) -> None:
        self.limits = limits
        self.make = make
        self.negotiates_tls = negotiates_tls
        loop = asyncio.get_running_loop()
        self.records = TimeShare(loop, monotonic, ITERATION_S, keeps_up=True)
        self.handshakes = TimeShare(
            loop,
            monotonic,
            ITERATION_S,
            group=lambda address: address,
            in_order_max=HANDSHAKES_IN_ORDER_MAX,
        )
        self.buffer = memoryview(bytearray(_READ_BYTES))


class TlsTransport(asyncio.BufferedProtocol, asyncio.Transport):
    """The protocol of a TCP connection, and the transport of its decrypted data.

    Until it has a protocol, it counts as a connection itself, so that clients cannot use up the descriptors
    with incomplete handshakes.

    Attributes:
        owner: the owner whose turns it uses: during the handshake, the address of the client; then as for its protocol.
    """

    _tcp: asyncio.Transport

    def __init__(self, server: TlsServer, context: ssl.SSLContext, host: str) -> None:
        super().__init__()
        self.owner = stranger(host)
        self._server = server
        self._context = context
        self._first_owner = server.limits.owner_at((host,))
        self._protocol: asyncio.Protocol | None = None
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls: ssl.SSLObject | None = None
        self._timer: asyncio.TimerHandle | None = None
        # Data that OpenSSL has not got yet. Meanwhile, reading usually pauses.
        self._unread = b""
        self._overhead_bytes = 0
        self._is_plain = True
        self._is_established = False
        self._is_queued = False
        self._is_paused = False
        self._is_closing = False

    # ---- called by the TCP transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Wait for the handshake, unless the protocol negotiates it."""
        self._tcp = cast(asyncio.Transport, transport)
        if self._server.negotiates_tls:
            self._make_protocol()
        else:
            self.start_tls()
            self._server.limits.opened(self, self._first_owner)

    def get_buffer(self, sizehint: int) -> memoryview:
        """Return the buffer of all connections."""
        return self._server.buffer

    def buffer_updated(self, nbytes: int) -> None:
        """Process received data, or drop it if the connection is closing."""
        if not self._is_closing:
            self._unread += self._server.buffer[:nbytes]
            self._continue()

    def eof_received(self) -> bool:
        """Return whether to keep the connection open; with TLS, it cannot be half closed."""
        if self._protocol is None or self._is_closing:
            return False
        if self._protocol.eof_received() and self._is_plain:
            return True
        self.close()
        return False

    def pause_writing(self) -> None:
        """Pause the protocol."""
        if self._protocol is None:
            self.abort()
        else:
            self._protocol.pause_writing()

    def resume_writing(self) -> None:
        """Resume the protocol."""
        if self._protocol is not None:
            self._protocol.resume_writing()

    def connection_lost(self, exc: Exception | None) -> None:
        """Free the memory at once, although the connection may still wait for a turn."""
        self._is_closing, self._unread, self._tls = True, b"", None
        self._end_handshake()
        protocol, self._protocol = self._protocol, None
        if protocol is not None:
            protocol.connection_lost(exc)

    # ---- called by the protocol; see `asyncio.Transport`

    def start_tls(self) -> None:
        """Expect a handshake. Until it is complete, written data is dropped."""
        self._is_plain = False
        self._abort_after(HANDSHAKE_S)

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return information about TLS or the socket."""
        if self._is_established and self._tls is not None:
            if name == "sslcontext":
                return self._context
            if name == "peercert":
                return self._tls.getpeercert()
        return self._tcp.get_extra_info(name, default)

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Encrypt and send data, so that all unsent bytes are in the buffer of the TCP transport."""
        if self.is_closing():
            return
        if self._is_plain:
            self._tcp.write(data)
        elif self._is_established and self._tls is not None:
            view, records = memoryview(data), []
            try:
                for start in range(0, len(view), STEP_BYTES):
                    self._tls.write(view[start : start + STEP_BYTES])
                    records.append(self._outgoing.read())
            except ssl.SSLError:
                self.abort()  # For example, the client has sent half of a handshake message.
            else:
                self._tcp.write(b"".join(records))

    def can_write_eof(self) -> bool:
        """Return False."""
        return False

    def get_write_buffer_size(self) -> int:
        """Return the number of unsent bytes."""
        return self._tcp.get_write_buffer_size()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Set when the protocol is paused and resumed."""
        self._tcp.set_write_buffer_limits(high, low)

    def pause_reading(self) -> None:
        """Pass no data to the protocol."""
        self._is_paused = True
        self._update_reading()

    def resume_reading(self) -> None:
        """Pass data to the protocol again, from the next loop iteration on."""
        if self._is_paused:
            self._is_paused = False
            asyncio.get_running_loop().call_soon(self._continue)

    def is_closing(self) -> bool:
        """Return whether the connection is closing or closed."""
        return self._is_closing or self._tcp.is_closing()

    def close(self) -> None:
        """Send the rest, and drop the data of the client until it closes too.

        Closing a socket with unread data would send a reset, which can overtake the rest.
        """
        if self.is_closing():
            return
        self._is_closing, self._unread = True, b""
        if self._is_established and self._tls is not None:
            with contextlib.suppress(ssl.SSLError):  # It does not wait for the client.
                self._tls.unwrap()
        self._abort_after(CLOSE_S)
        self._update_reading()
        self._tcp.write(self._outgoing.read())
        # After close_notify, an early end of the TCP stream makes clients with uvloop lose data.
        if not self._is_established and not self._tcp.is_closing():
            with contextlib.suppress(OSError):  # The client has disconnected.
                self._tcp.write_eof()

    def abort(self) -> None:
        """Close the connection without sending the rest."""
        self._is_closing = True
        self._tcp.abort()

    force_close = abort

    # ---- received data

    def _continue(self) -> None:
        server = self._server
        if not self._is_queued and self._has_step():
            self._is_queued = True
            (server.records if self._is_established else server.handshakes).run(self, self._turn)
            if self._is_queued and not self._is_established:
                server.limits.set_queued(self, True)
        self._update_reading()

    def _turn(self) -> bool:
        """Take one step, and return whether another one of the same kind follows."""
        was_established = self._is_established
        if self._has_step():
            self._step()
        if self._has_step() and self._is_established == was_established:
            return True
        self._is_queued = False
        if not self._is_established:
            self._server.limits.set_queued(self, False)
        self._continue()
        return False

    def _step(self) -> None:
        data, self._unread = self._unread[:STEP_BYTES], self._unread[STEP_BYTES:]
        try:
            self._receive(data)
        except ssl.SSLError as error:
            if error.reason == "HTTP_REQUEST":
                self._outgoing.write(_USE_HTTPS)
            self.close()

    def _has_step(self) -> bool:
        return bool(self._unread) and not self._is_paused and not self.is_closing()

    def _update_reading(self) -> None:
        if self._tcp.is_closing():
            return
        # A new connection is read while it waits, to notice if its client gives up.
        unread_max = STEP_BYTES if self._tls is None and not self._is_plain else 0
        if not self._is_closing and (self._is_paused or len(self._unread) > unread_max):
            self._tcp.pause_reading()
        else:
            self._tcp.resume_reading()

    def _receive(self, data: bytes) -> None:
        if self._is_plain:
            assert self._protocol is not None
            self._protocol.data_received(data)
            return
        if self._tls is None:
            self._tls = self._context.wrap_bio(self._incoming, self._outgoing, server_side=True)
            # Handshakes that have begun must not wait behind all new ones of their address.
            self.owner += "+"
        self._incoming.write(data)
        if not self._is_established:
            self._overhead_bytes += len(data)
            self._shake_hands(self._tls)
        if self._is_established and not self.is_closing():
            self._decrypt(self._tls)
        if self._overhead_bytes > OVERHEAD_BYTES_MAX:
            self.abort()

    def _shake_hands(self, tls: ssl.SSLObject) -> None:
        with contextlib.suppress(ssl.SSLWantReadError):
            tls.do_handshake()
            self._is_established = True
        response = self._outgoing.read()
        self._tcp.write(response)
        if self._is_established:
            self.owner = self._first_owner
            self._end_handshake()
            if self._protocol is None and not self.is_closing():
                self._make_protocol()
        elif not response or self._overhead_bytes > STEP_BYTES:
            self._server.limits.received.update(self, INCOMPLETE_HANDSHAKE_BYTES, self._first_owner)

    def _decrypt(self, tls: ssl.SSLObject) -> None:
        assert self._protocol is not None
        parts, is_ended = [], False
        with contextlib.suppress(ssl.SSLWantReadError):
            while part := tls.read(_READ_BYTES):
                parts.append(part)
            is_ended = True
        if response := self._outgoing.read():
            self._overhead_bytes += len(response)
            self._tcp.write(response)
        if data := b"".join(parts):
            self._protocol.data_received(data)
        if is_ended:
            self.eof_received()
            self._tcp.close()

    def _make_protocol(self) -> None:
        self._protocol = self._server.make()
        self._protocol.connection_made(self)

    def _end_handshake(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._server.limits.closed(self)
        self._server.limits.received.update(self, 0)

    def _abort_after(self, seconds: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_later(seconds, self.abort)
