"""goyaad's methods: PutWithID, Cancel, Next, InspectN and Ping.

The requests of a connection are executed concurrently. Clients that wait in Next wait in the cluster,
in order of their arrival at any node.

Clients can see these differences from the original:

- `Next` reserves a job, sends it, and then deletes it. If the client has disconnected, the node has
  failed, or the job could not be sent, another client gets it. So no job is lost, but a job may be
  delivered twice if a node fails in between. Waiting clients use the session of their connection, so
  that the requests of a failed node leave the queue after its TTL.
- Jobs are delivered in the order in which they became ready, in milliseconds, and then in order of
  arrival. Jobs of beanstalkd's clients with a priority of at most 0 are first.
- A put waits while the cluster has too many jobs, as the original does at its limit.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final, TypeAlias

import structlog

from coterie.api import limits
from coterie.api.jobs import (
    STATES,
    CancelJob,
    CancelKey,
    Cancelled,
    DeleteJob,
    DuplicateKey,
    JobPut,
    JobView,
    PutJob,
    Reserved,
    ReserveJobs,
    ReturnJob,
)
from coterie.api.schema.base import Command, Outcome, QueueFull, Refusal
from coterie.config.settings import Config
from coterie.errors import CoterieError, ShuttingDown
from coterie.fronts.gob.kinds import INT, STRING, Kind
from coterie.fronts.goyaad.names import id_of, key_of, number_of
from coterie.fronts.goyaad.rpc import (
    JOB,
    JOBS,
    BadCall,
    BrokenStream,
    RpcCall,
    RpcReader,
    RpcRequest,
    RpcWriter,
)
from coterie.fronts.shared.front import Front, FrontContext
from coterie.fronts.shared.node_client import NodeClient, is_forbidden
from coterie.fronts.shared.sessions import ConnectionSession, SessionKeeper, SessionRefused, name_of
from coterie.fronts.shared.tcp import READ_BYTES, ClientReader, TcpServer
from coterie.machine.primitives.jobs.tubes import RESERVED
from coterie.node.pending import Reply, RequestFailed

TUBE: Final = "default"
TIMED_OUT: Final = "No new jobs available in given timeout"

CALLS_MAX: Final = 4_096
CALL_BYTES_MAX: Final = 16 * 1024 * 1024
"""Limits of the requests in progress on a connection; above them, no more data is read."""

DELIVERY_S: Final = 5.0
"""How long a job may wait to be written, and then to be sent."""

HOLD_MS: Final = 15_000
"""How long a job is reserved for its delivery: longer than the delivery and its confirmation take."""

RESPONSE_S: Final = 60.0
"""The same limit as DELIVERY_S for other responses; slower clients are disconnected."""

RESERVED_S: Final = 2.0
"""How long a put or a cancel waits for a delivery in progress."""

INSPECT_MAX: Final = 10_000
INSPECT_BYTES_MAX: Final = 16 * 1024 * 1024
_INSPECT_PAGE = 250

MESSAGE_S: Final = 60.0
"""How long a client may take to send more data of an incomplete message."""

_CHECK_EVERY_S = 1.0
_RETRY_EVERY_S = 0.05
_NS_PER_MS = 1_000_000

# The first byte of struct tcp_info is the state. It is not ESTABLISHED after the client has closed.
_TCP_INFO: Final[int | None] = getattr(socket, "TCP_INFO", None)
_ESTABLISHED = 1

_log = structlog.get_logger("coterie.fronts")

Result: TypeAlias = tuple[Kind, Any]


class CallError(Exception):
    """The error message for a client."""


class _Disconnected(Exception):
    """The client has disconnected."""


def make(_: Config, context: FrontContext) -> GoyaadFront:
    """Create the front; it has no settings."""
    return GoyaadFront(context)


class GoyaadFront(Front):
    """Serves clients of goyaad."""

    def __init__(self, context: FrontContext):
        self._context = context
        self._server = TcpServer("goyaad", self._serve)
        self._sessions = SessionKeeper(context)
        self._connections: set[_GoyaadConnection] = set()
        self._is_draining = False

    def drain(self) -> None:
        """Accept no new requests; close each connection when its requests are complete."""
        self._is_draining = True
        super().drain()
        for connection in self._connections:
            connection.drain()

    async def stop(self, grace_s: float) -> None:
        """Close all connections."""
        self.drain()
        await super().stop(grace_s)
        await self._sessions.stop()

    async def _serve(self, reader: ClientReader, writer: asyncio.StreamWriter) -> None:
        connection = _GoyaadConnection(self._context, self._sessions, self._confirm, reader, writer)
        self._connections.add(connection)
        try:
            if self._is_draining:
                connection.drain()
            await connection.serve()
        finally:
            self._connections.discard(connection)

    def _confirm(self, command: Command) -> None:
        """Delete or return a delivered job, even if its connection is closed.

        This must be submitted before the next request of the client.
        """
        self._context.client.issue(command, self._on_confirmed)

    def _on_confirmed(self, reply: Reply) -> None:
        if isinstance(reply, RequestFailed):
            # The reservation expires.
            _log.warning(
                "cannot confirm a delivery; the job may be delivered twice",
                reason=reply.error.detail,
            )
        elif isinstance(reply.outcome, Refusal):
            _log.warning("delivery took too long; the job may be delivered twice")


class _GoyaadConnection:
    """Serves one client; its requests are executed concurrently."""

    def __init__(
        self,
        context: FrontContext,
        sessions: SessionKeeper,
        confirm: Callable[[Command], None],
        reader: ClientReader,
        writer: asyncio.StreamWriter,
    ):
        self._node = context.node
        self._client: NodeClient = context.client
        self._clock = context.clock
        self._session = ConnectionSession(sessions, name_of("goyaad", writer))
        self._confirm = confirm
        self._reader = reader
        self._writer = writer
        self._requests = RpcReader()
        reader.parsing = lambda: self._requests.buffered
        self._responses = RpcWriter()
        self._write_lock = asyncio.Lock()
        self._calls: set[asyncio.Task[None]] = set()
        self._call_bytes = 0
        # Requests that wait for a job; they are cancelled when the client disconnects.
        self._waits: set[asyncio.Task[Reserved]] = set()
        self._has_capacity = asyncio.Event()
        self._ended = asyncio.Event()
        self._reading: asyncio.Task[None] | None = None
        self._is_draining = False
        self._methods: Mapping[str, Callable[[RpcCall], Awaitable[Result]]] = {
            "RPCServer.PutWithID": self._put,
            "RPCServer.Cancel": self._cancel,
            "RPCServer.InspectN": self._inspect,
            "RPCServer.Ping": self._ping,
        }
        # So that the writer's `drain` returns when all data has been sent.
        writer.transport.set_write_buffer_limits(high=0)

    async def serve(self) -> None:
        """Serve requests until the client disconnects, or this node shuts down."""
        self._reading = asyncio.get_running_loop().create_task(self._read_requests())
        if self._is_draining:
            self._reading.cancel()
        try:
            await asyncio.wait({self._reading})
            self._ended.set()
            for wait in tuple(self._waits):
                wait.cancel()
            if self._calls:
                await asyncio.wait(tuple(self._calls))
            if not self._reading.cancelled():
                self._reading.result()
        finally:
            for task in (self._reading, *self._calls):
                task.cancel()
            if self._calls:
                self._writer.transport.abort()
                await asyncio.wait(tuple(self._calls))
            self._session.close()

    def drain(self) -> None:
        """Read no more requests, cancel those that wait, and close after the other responses."""
        self._is_draining = True
        if self._reading is not None:
            self._reading.cancel()

    # Requests.

    async def _read_requests(self) -> None:
        try:
            while data := await self._read():
                for request in self._requests.feed(data):
                    await self._wait_for_capacity()
                    self._start(request)
        except BrokenStream as error:
            _log.info("invalid data from a client", front="goyaad", reason=str(error)[:200])
            return
        except (ConnectionError, TimeoutError):
            return
        last = self._requests.end()
        if last is not None:
            self._start(last)

    async def _read(self) -> bytes:
        if self._requests.is_between:
            return await self._reader.read(READ_BYTES)
        # Limit how long an incomplete message is buffered.
        async with asyncio.timeout(MESSAGE_S):
            return await self._reader.read(READ_BYTES)

    async def _wait_for_capacity(self) -> None:
        """Wait until another request may be started."""
        while len(self._calls) >= CALLS_MAX or self._call_bytes >= CALL_BYTES_MAX:
            self._has_capacity.clear()
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._has_capacity.wait(), _CHECK_EVERY_S)
            if self._is_disconnected():
                # The reader only notices it after all data has been read.
                raise ConnectionAbortedError

    def _start(self, request: RpcRequest) -> None:
        task = asyncio.get_running_loop().create_task(self._respond(request))
        self._calls.add(task)
        size = request.size if isinstance(request, RpcCall) else 0
        self._call_bytes += size

        def ended(task: asyncio.Task[None]) -> None:
            self._calls.discard(task)
            self._call_bytes -= size
            self._has_capacity.set()
            if not task.cancelled() and task.exception() is not None:
                _log.error(
                    "internal error; connection closed", front="goyaad", exc_info=task.exception()
                )
                self._writer.transport.abort()

        task.add_done_callback(ended)

    async def _respond(self, request: RpcRequest) -> None:
        with contextlib.suppress(ConnectionError, TimeoutError, _Disconnected):
            try:
                if isinstance(request, BadCall):
                    raise CallError(request.error)
                if request.method == "RPCServer.Next":
                    await self._next(request)
                    return
                kind, value = await self._methods[request.method](request)
            except (CallError, CoterieError) as error:
                text = error.detail if isinstance(error, CoterieError) else str(error)
                await self._write(lambda: self._responses.error(request, text), RESPONSE_S)
            else:
                call = request
                await self._write(lambda: self._responses.result(call, kind, value), RESPONSE_S)

    async def _write(self, encode: Callable[[], bytes], within_s: float) -> None:
        """Write a response, and wait until it has been sent.

        Raises:
            ConnectionError, TimeoutError: it was not sent.
        """
        try:
            # The time for earlier responses does not count.
            async with self._write_lock, asyncio.timeout(within_s):
                if self._writer.transport.is_closing():
                    raise ConnectionResetError  # The writer would silently drop the response.
                # Encode in the order of writing: the first value of a type contains its definition.
                self._writer.write(encode())
                await self._writer.drain()
        except BaseException:
            self._writer.transport.abort()
            raise

    def _is_disconnected(self) -> bool:
        """Return whether the client has closed the connection, even if there is unread data."""
        transport = self._writer.transport
        if transport.is_closing() or self._reader.at_eof():
            return True
        sock = transport.get_extra_info("socket")
        if _TCP_INFO is None or sock is None:
            return False
        try:
            state: bytes = sock.getsockopt(socket.IPPROTO_TCP, _TCP_INFO, 1)
        except OSError:
            return False
        return state[0] != _ESTABLISHED

    # Methods.

    async def _ping(self, _: RpcCall) -> Result:
        return STRING, "pong"

    async def _put(self, call: RpcCall) -> Result:
        argument: dict[str, Any] = call.argument
        id_, body = argument.get("ID", ""), argument.get("Body", b"")
        delay_ns: int = argument.get("Delay", 0)
        key = key_of(id_) if id_ else None
        if id_ and key is None:
            raise CallError(f"Rejecting job. Its ID is longer than {limits.JOB_KEY_LENGTH_MAX}")
        if len(body) > limits.JOB_BODY_BYTES_MAX:
            raise CallError(
                f"Rejecting job. {len(body)} bytes are more than {limits.JOB_BODY_BYTES_MAX}"
            )
        command = PutJob(
            TUBE,
            body,
            is_text=_is_text(body),
            delay_ms=_length_ms(delay_ns, limits.JOB_LENGTH_MS_MAX),
            key=key,
            overdue_ms=min(max(0, -delay_ns) // _NS_PER_MS, limits.JOB_LENGTH_MS_MAX),
            is_id=True,
            counts_downtime=True,
        )
        until_s = self._clock() + RESERVED_S
        while True:
            outcome = await self._client.execute(command)
            if isinstance(outcome, JobPut):
                return STRING, "" if id_ else str(outcome.job)
            is_in_delivery = (
                isinstance(outcome, DuplicateKey)
                and outcome.state == STATES[RESERVED]
                and self._clock() < until_s
            )
            if not is_in_delivery and not isinstance(outcome, QueueFull):
                raise CallError(f"Rejecting job. Job with ID: {id_} already exists")
            await self._sleep()

    async def _cancel(self, call: RpcCall) -> Result:
        id_: str = call.argument
        key, until_s = key_of(id_), self._clock() + RESERVED_S
        while id_ and key is not None:
            outcome = await self._client.execute(CancelKey(TUBE, key))
            assert isinstance(outcome, Cancelled)
            number = number_of(id_)
            if outcome.job is None and number is not None:
                outcome = await self._cancel_number(number)
            if outcome.state != STATES[RESERVED] or self._clock() >= until_s:
                break
            # A delivery may fail and return the job, which must then be cancelled.
            await self._sleep()
        return INT, 0

    async def _cancel_number(self, number: int) -> Cancelled:
        """Cancel a job without a key. The local state includes this client's last command."""
        job = self._client.machine.jobs.views.job(number, 0)
        if job is None or job.tube != TUBE or job.key is not None:
            return Cancelled(None, False, "gone", None)
        outcome = await self._client.execute(CancelJob(number))
        assert isinstance(outcome, Cancelled)
        return outcome

    async def _inspect(self, call: RpcCall) -> Result:
        left, size = min(call.argument, INSPECT_MAX), 0
        found: list[dict[str, Any]] = []
        # Both states come from one read. Between two, a job could become ready, and be in neither.
        machine = await self._client.read(TUBE)
        for states in (("ready",), ("delayed", "retrying")):
            after: int | None = None
            while left > 0 and size < INSPECT_BYTES_MAX:
                if after is not None:
                    # Other requests run between the pages of a long list.
                    machine = await self._client.read(TUBE)
                now_ms, count = self._node.now_ms(), min(left, _INSPECT_PAGE)
                page = machine.jobs.views.jobs(TUBE, states, now_ms, after=after, limit=count)
                for job in page:
                    size += len(job.body)
                    if found and size > INSPECT_BYTES_MAX:
                        break
                    found.append(_inspected(job, machine.core.wall_ms))
                left -= len(page)
                if len(page) < count:
                    break
                after = page[-1].entry
        return JOBS, found

    async def _next(self, call: RpcCall) -> None:
        reserved = await self._wait_for_job(_length_ms(call.argument, limits.LENGTH_MS_MAX))
        if not reserved.jobs:
            raise CallError(TIMED_OUT)
        job = reserved.jobs[0]
        result = {"Body": job.body, "ID": id_of(job.key, job.job)}

        until_s = self._clock() + DELIVERY_S
        undo: Command = ReturnJob(job.job, job.token)
        end = undo

        def encode() -> bytes:
            nonlocal end
            if self._is_disconnected() or self._clock() > until_s:
                return self._responses.error(call, TIMED_OUT)
            end = DeleteJob(job.job, job.token)
            return self._responses.result(call, JOB, result)

        try:
            await self._write(encode, DELIVERY_S)
        except BaseException:
            end = undo
            raise
        finally:
            self._confirm(end)

    async def _wait_for_job(self, wait_ms: int) -> Reserved:
        """Reserve a job; return nothing after the timeout or if the client disconnects."""
        if self._ended.is_set():
            return Reserved(())
        waiting = asyncio.get_running_loop().create_task(self._reserve(wait_ms))
        self._waits.add(waiting)
        try:
            return await waiting
        except asyncio.CancelledError:
            if not self._ended.is_set():
                raise
            # The client may have closed only its side of the connection: respond with a timeout.
            return Reserved(())
        finally:
            self._waits.discard(waiting)

    async def _reserve(self, wait_ms: int) -> Reserved:
        """Retry until there is a job or the time is over.

        Only a missing right is reported, because clients only expect the error for a timeout.
        A job that was reserved without a response becomes ready again.
        """
        until_s = self._clock() + wait_ms / 1000
        while True:
            outcome: Outcome | None = None
            try:
                session = await self._open_session() if wait_ms > 0 else None
                command = ReserveJobs(
                    (TUBE,), session, limit=1, wait_ms=wait_ms, hold_ms=HOLD_MS, is_front=True
                )
                outcome = await self._client.execute(command)
            except ShuttingDown:
                return Reserved(())
            except CoterieError as error:
                if is_forbidden(error):
                    raise
                _log.info("retrying to reserve a job", front="goyaad", reason=error.detail)
            if isinstance(outcome, Reserved):
                return outcome
            wait_ms = round((until_s - self._clock()) * 1000)
            if wait_ms <= 0:
                return Reserved(())
            if not (outcome and session and self._session.has_ended(session, outcome)):
                await self._sleep()  # Too many clients wait, or the cluster does not respond.

    async def _open_session(self) -> str | None:
        """Return the session of this connection, or None if there are too many sessions."""
        try:
            return await self._session.open()
        except SessionRefused:
            return None

    async def _sleep(self) -> None:
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self._ended.wait(), _RETRY_EVERY_S)
            raise _Disconnected


def _length_ms(length_ns: int, most_ms: int) -> int:
    """Return milliseconds, rounded up; 0 for less than one millisecond."""
    if length_ns < _NS_PER_MS:
        return 0
    return min(-(-length_ns // _NS_PER_MS), most_ms)


def _is_text(body: bytes) -> bool:
    try:
        body.decode()
    except UnicodeDecodeError:
        return False
    return True


def _inspected(job: JobView, wall_ms: int) -> dict[str, Any]:
    """Return a job for InspectN; its delay is relative to now, and may be negative."""
    # The wall time is that of the last entry, which is old in an idle cluster. The age of the job continues.
    now_ms = max(wall_ms, job.created_at_ms + job.age_ms)
    due_in_ms = job.time_left_ms or min(0, job.due_at_ms - now_ms)
    return {
        "Body": job.body,
        "ID": id_of(job.key, job.job),
        "Delay": due_in_ms * _NS_PER_MS,
    }
