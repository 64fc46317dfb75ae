"""One channel and its operations.

An operation is an `Exchange` with another format of the response, so it takes the same steps as an
HTTP request.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable, Mapping
from functools import partial
from typing import Final, cast

from coterie.api.channel import (
    BODIES_BYTES_MAX,
    CANCEL,
    DRAINED,
    MESSAGE_BYTES_MAX,
    OPERATIONS_MAX,
    UNIDENTIFIED_CBOR_BYTES_MAX,
    WATCHES_MAX,
)
from coterie.api.schema.base import Command
from coterie.api.sessions import SessionOpened, SessionRenewed, SessionsRenewed
from coterie.gateway import replies
from coterie.gateway.channel import messages
from coterie.gateway.channel.messages import Item
from coterie.gateway.channel.pushes import SessionPushes
from coterie.gateway.context import Context, Credentials
from coterie.gateway.exchange import LARGE_BYTES, Exchange
from coterie.gateway.operations.parsing import bad_request
from coterie.gateway.operations.route import Route, Stream
from coterie.gateway.replies import ABANDONED_STATUS, Problem, Response
from coterie.machine.holds import Granted
from coterie.net import websocket
from coterie.net.http import UNREAD_BYTES_MAX, HttpConnection, RequestHead
from coterie.node.pending import Reply, RequestAnswered
from coterie.shares import EVERYBODY, is_stranger

_TURN_STEPS: Final = 16
"""Frames and operations that a channel processes before the next channel has its turn."""

_STEP_BYTES: Final = 1024
"""Larger operations, such as batches, count as several steps."""

_URGENT_WORK_MAX: Final = 128
"""A channel with this much work of urgent commands in progress gets no turn, because the keepalives of
all clients wait in the same queue. One command counts for at most half of it."""

_CANCELLED_MAX: Final = 2_048
"""Limit of cancelled commands that are still on their way to the log. No other limit counts them."""

_FLUSH_BYTES: Final = 64 * 1024


class Channel:
    """A connection after its upgrade; see `net.http.Upgraded`.

    Args:
        authorization: the header field of the handshake, for operations without their own.
        schedule: has `take_turn` called until there is no more work.

    Attributes:
        sessions: those whose pushes it gets.
        credentials: of the last renewal of each principal.
    """

    def __init__(
        self,
        context: Context,
        connection: HttpConnection,
        pushes: SessionPushes,
        *,
        authorization: bytes | None,
        is_cbor: bool,
        schedule: Callable[[Channel], None],
        on_closed: Callable[[Channel], None],
    ) -> None:
        self.connection = connection
        self.pushes = pushes
        self.is_cbor = is_cbor
        self.sessions: set[str] = set()
        self.credentials: dict[str, Credentials] = {}
        self._context = context
        self._schedule = schedule
        self._on_closed = on_closed
        self._fields = {} if authorization is None else {b"authorization": authorization}
        # Steps for the next turn; there is none while the client does not read.
        self._postponed: deque[Callable[[], None]] = deque()
        # Of keepalives, releases and other urgent commands in progress.
        self._urgent_work = 0
        self._watches: set[int] = set()
        self._watching = asyncio.Lock()
        self._frames = websocket.FrameReader(MESSAGE_BYTES_MAX)
        # The rest of the last message, and its whole size.
        self._items: deque[Item[bytes]] = deque()
        self._message_bytes = 0
        self._operations: dict[int, ChannelExchange] = {}
        self._bodies_bytes = 0
        # At most so many of the node's commands in progress were cancelled here.
        self._cancelled = 0
        self._unsent: list[bytes] = []
        self._unsent_bytes = 0
        self._is_closed = False
        self._closed = asyncio.Event()

    async def run(self) -> None:
        """Take over the connection, and return when the channel is closed."""
        self.connection.on_lost = self._abandon
        self.connection.upgrade(self)
        await self._closed.wait()

    # ---- called by the connection

    def data_received(self, data: bytes) -> None:
        """Buffer the data until this channel has its turn."""
        self._frames.feed(data)
        if self._frames.buffered > UNREAD_BYTES_MAX:
            self.connection.hold_reading(True)
        self._count_buffered()
        self._schedule(self)

    def resume_writing(self) -> None:
        """Continue, because the client reads again."""
        self._schedule(self)

    def _abandon(self) -> None:
        """Abandon all operations."""
        self._is_closed = True
        for operation in self._operations.values():
            operation.abandon()
        self._operations.clear()
        for session in list(self.sessions):
            self.pushes.unsubscribe(session)
        self._on_closed(self)

    # ---- receiving

    def take_turn(self) -> bool:
        """Do a limited amount of work; return whether there is more."""
        left = _TURN_STEPS
        try:
            while left > 0:
                left -= 1
                if self._is_closed or self.connection.writing_paused:
                    return False
                if self._postponed:
                    self._postponed.popleft()()
                elif self._urgent_work >= _URGENT_WORK_MAX:
                    return False
                elif self._items:
                    item = self._items.popleft()
                    left -= (len(item.call) + len(item.body)) // _STEP_BYTES
                    self._start(item)
                elif (frame := self._frames.next()) is not None:
                    # In JSON, the bodies are only skipped here.
                    left -= len(frame[1]) // (_STEP_BYTES if self.is_cbor else 64 * _STEP_BYTES)
                    self._receive(*frame)
                else:
                    self.connection.hold_reading(False)
                    self._count_buffered()
                    return False
        except websocket.BadMessage as error:
            self._close(error.code, str(error))
        return True

    async def until_turn(self) -> None:
        """Wait until a watch may continue. Hundreds of them may replay the history, so only one runs in
        each loop iteration.
        """
        async with self._watching:
            turn = asyncio.Event()
            self.postpone(turn.set)
            await turn.wait()

    def postpone(self, step: Callable[[], None]) -> None:
        """Run a step in a later turn, when the client reads."""
        self._postponed.append(step)
        self._schedule(self)

    def add_urgent_work(self, work: int) -> None:
        """Count the start of an urgent command, or with negative work, its end."""
        if self._urgent_work >= _URGENT_WORK_MAX:
            self._schedule(self)
        self._urgent_work += work

    def _count_buffered(self) -> None:
        message_bytes = self._message_bytes if self._items else 0
        self.connection.count_buffered(self._frames.buffered + message_bytes)

    def _receive(self, opcode: int, payload: bytes) -> None:
        if opcode in websocket.MESSAGES:
            limit = UNIDENTIFIED_CBOR_BYTES_MAX
            if self.is_cbor and is_stranger(self.connection.owner) and len(payload) > limit:
                reason = (
                    f"the message is longer than {limit} bytes; first send a short one with a token"
                )
                raise websocket.BadMessage(websocket.TOO_BIG, reason)
            self._items.extend(messages.parse(payload, self.is_cbor))
            self._message_bytes = len(payload)
        elif opcode == websocket.PING:
            self.connection.send(websocket.frame(websocket.PONG, payload))
        elif opcode == websocket.CLOSE:
            websocket.check_close(payload)
            self._close(websocket.NORMAL, "")

    def _start(self, item: Item[bytes]) -> None:
        operations, id, size = self._operations, item.id, len(item.body)
        if item.call == CANCEL:
            if id in operations:
                operations[id].cancel()
                self._cancelled += 1
                self.respond(id, Response(ABANDONED_STATUS), self._context.node.applied_index)
            return
        if id in operations:
            reason = f"id {id} is in use; give each operation its own id"
            raise websocket.BadMessage(websocket.INVALID_DATA, reason)
        fields = self._fields if item.headers is None else self._fields | item.headers.fields()
        try:
            route, names, head = self._parse_call(item.call, fields)
            self._check_limits(route, size)
        except Problem as problem:
            self._context.unrouted_metrics.done(problem.status, 0.0)
            self.respond(id, problem.response(self.is_cbor), self._context.node.applied_index)
            return
        if not operations:
            self.connection.set_idle(False)
        operation = operations[id] = ChannelExchange(
            self._context, self, route, head, names, id, size
        )
        self._bodies_bytes += size
        if type(route) is Stream:
            self._watches.add(id)
        if self.connection.owner:
            size += len(item.call) + (0 if item.headers is None else sum(map(len, fields.values())))
            if size > LARGE_BYTES and not operation.count_bytes(size):
                return
        operation.start(item.body, replies.CBOR if self.is_cbor else replies.JSON, item.key)

    def _parse_call(
        self, call: str, fields: dict[bytes, bytes]
    ) -> tuple[Route, Mapping[str, str] | None, RequestHead]:
        """Return the result of `Context.find_route` for an operation, and the head of the equal HTTP request.

        Raises:
            Problem: there is no such operation.
        """
        method, _, path = call.partition(" ")
        query = ""
        if path[:1] != "/" or not path.isprintable():
            raise bad_request(
                "call", "expected method and path, as in POST /v1/locks/orders/acquire"
            )
        if "?" in path or "#" in path:
            path, _, query = path.partition("#")[0].partition("?")
        route, names = self._context.find_route(method, path)
        is_file = route.method == "GET" and route.answer is None and type(route) is not Stream
        if is_file or method == "HEAD":
            raise bad_request("call", "is not available on a channel; send an HTTP request")
        return route, names, RequestHead(method, path, query, fields)

    def _check_limits(self, route: Route, size: int) -> None:
        if size > route.body_bytes_max:
            raise Problem("too_large", f"the body is longer than {route.body_bytes_max} bytes")
        if len(self._watches) >= WATCHES_MAX and type(route) is Stream:
            self._context.hub.pool.refused += 1
            detail = f"a channel can have {WATCHES_MAX} watches; give one watch several paths"
            raise Problem("overloaded", detail)
        if self._cancelled:
            self._cancelled = min(self._cancelled, self._context.node.in_progress)
        if (
            len(self._operations) >= OPERATIONS_MAX
            or self._cancelled >= _CANCELLED_MAX
            or self._bodies_bytes + size > BODIES_BYTES_MAX
        ):
            self._context.admission.refused += 1
            raise Problem(
                "overloaded",
                f"a channel can have {OPERATIONS_MAX} operations with {BODIES_BYTES_MAX} bytes in "
                "progress; wait for responses, or open another channel",
            )

    # ---- sending

    def respond(self, id: int, response: Response, index: int) -> None:
        """Send the last item of an operation."""
        operation = self._operations.pop(id, None)
        if operation is not None:
            self._bodies_bytes -= operation.size
            self._watches.discard(id)
            if not self._operations:
                self.connection.set_idle(True)
        self.send(messages.response_item(id, response, index, self.is_cbor))

    def push(self, id: int, name: str, data: object, index: int | None) -> None:
        """Send a push of a watch, or with id 0, of the channel."""
        self.send(messages.push_item(id, name, data, index, self.is_cbor))

    def send(self, item: bytes) -> None:
        """Send an encoded item with the next message."""
        if not self._unsent:
            self._context.scheduler.after_responses(self._flush_or_close)
        self._unsent.append(item)
        self._unsent_bytes += len(item)
        if self._unsent_bytes > _FLUSH_BYTES:
            self._flush()

    def _flush(self) -> None:
        items, self._unsent, self._unsent_bytes = self._unsent, [], 0
        if items:
            self.connection.send(messages.frame_of(items, self.is_cbor))

    def _flush_or_close(self) -> None:
        if self._context.is_draining and not self._operations and not self._is_closed:
            self._close(DRAINED, "this node is shutting down; use another node")
        else:
            self._flush()

    def _close(self, code: int, reason: str) -> None:
        self._flush()
        self._abandon()
        self.connection.send(websocket.close_frame(code, reason))
        self._closed.set()


class ChannelExchange(Exchange):
    """An operation in progress.

    Attributes:
        size: of the request body in bytes.
    """

    __slots__ = ("_id", "_opens_session", "_token", "_urgent_work", "channel", "size")

    def __init__(
        self,
        context: Context,
        channel: Channel,
        route: Route,
        head: RequestHead,
        names: Mapping[str, str] | None,
        id: int,
        size: int,
    ) -> None:
        super().__init__(context, channel.connection, route, head, channel.is_cbor, names)
        self.channel = channel
        self.size = size
        self._id = id
        self._urgent_work = 0
        self._opens_session = False

    def _on_identified(self) -> None:
        if is_stranger(self.connection.owner):
            self._context.assign(self.connection, self.owner)

    def _submit(self, command: Command, key: str | None, fingerprint: bytes | None) -> None:
        super()._submit(command, key, fingerprint)
        self._opens_session = command.opens_session
        if command.is_urgent and not self.waits:
            self._urgent_work = min(command.work, _URGENT_WORK_MAX // 2)
            self.channel.add_urgent_work(self._urgent_work)

    def cancel(self) -> None:
        """Abandon it. An urgent command continues, so that it counts until the node has replied."""
        if self._urgent_work:
            self._handle = None
        self.abandon(is_cancelled=True)

    def respond(self, reply: Reply) -> None:
        """Respond as soon as the client reads, and subscribe to the sessions that were renewed."""
        if self._urgent_work:
            self.channel.add_urgent_work(-self._urgent_work)
            self._urgent_work = 0
        if self.is_abandoned:
            return
        if self.connection.writing_paused:
            if self.owner == EVERYBODY:
                self._leave()  # Without shares, a slow client would use up the limits of the node.
            step = partial(self.respond, reply)
            self.channel.postpone(partial(self._context.scheduler.defer, self, step))
            return
        super().respond(reply)
        outcome = reply.outcome if type(reply) is RequestAnswered else None
        if type(outcome) is SessionRenewed or type(outcome) is SessionOpened:
            self._subscribe([outcome.session])
        elif type(outcome) is SessionsRenewed:
            self._subscribe([session for session, _, _ in outcome.renewed])
        elif self._opens_session and outcome is not None and outcome.granted():
            self._subscribe([cast(Granted, outcome).session])

    def _subscribe(self, sessions: list[str]) -> None:
        channel, principal = self.channel, self._principal.name
        channel.credentials[principal] = self.credentials()
        for session in sessions:
            channel.pushes.subscribe(session, channel, principal)

    def _send(self, response: Response, index: int) -> None:
        self.channel.respond(self._id, response, index)

    async def _send_events(self, events: AsyncIterator[bytes]) -> None:
        channel = self.channel
        async for data in events:
            await channel.until_turn()
            for item in messages.watch_items(self._id, data, channel.is_cbor):
                channel.send(item)
        self._finish(Response(200))
