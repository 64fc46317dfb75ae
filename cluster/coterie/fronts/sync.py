"""The front for clients of katexochen/sync (FIFO queues).

Source: its Go server at 9567164; net/http's ServeMux; google/uuid 1.6.0.

A FIFO queue of sync is a native FIFO queue whose name is a UUID in canonical form, and so are the ids
of its tickets. The native API can use them as well. Native queues with other names cannot be used
here.

A client that waits on a ticket when it is marked as done must get 200, not 404. Requests of one node
are applied in the order in which they are submitted. Therefore a wait is submitted without checking
its ticket first, and a `done` lets the waits go first that have already reached this node.

Defects of the original that are not imitated: its timers may stop; it grants turns to clients that
have disconnected, and keeps what it created for them (Go's client repeats a GET after a broken
connection); it destroys queues with waiting clients; its code does not accept 0 for "no timeout" and
`d` for days, as its README says (it does with the setting `front_sync_strict`).
"""

from __future__ import annotations

import asyncio
import re
import uuid
from collections.abc import Coroutine, Mapping
from functools import partial
from typing import Final

from coterie.api import limits
from coterie.api.fifos import (
    NOTIFIED,
    AwaitTurn,
    CreateFifo,
    DeleteFifo,
    FifoCreated,
    FifoJoined,
    FifoLeft,
    FifoNotFound,
    FifoTicketView,
    JoinFifo,
    LeaveFifo,
    NotYourTicket,
    NotYourTurn,
    TurnAccepted,
    TurnDropped,
    TurnNotFound,
)
from coterie.api.schema.base import Command, Outcome
from coterie.config.settings import Config
from coterie.errors import CoterieError
from coterie.fronts.gohttp import durations, queries
from coterie.fronts.gohttp.messages import (
    GoRequest,
    GoResponse,
    error_response,
    failure,
    json_response,
)
from coterie.fronts.gohttp.routers import ServeMux
from coterie.fronts.gohttp.server import GoServer
from coterie.fronts.shared.front import Front, FrontContext
from coterie.net import browsers

# Defaults of the code; the README has 10 minutes for the third.
WAIT_TIMEOUT_MS: Final = 6 * 3_600_000
ACCEPT_TIMEOUT_MS: Final = 60_000
DONE_TIMEOUT_MS: Final = 20 * 60_000
UNUSED_DESTROY_TIMEOUT_MS: Final = 720 * 3_600_000

SHORTEST_MS: Final = 1
"""The shortest timeout; for the state machine, 0 means no timeout."""
QUIET_ITERATIONS: Final = 8
"""After this number of iterations of the event loop, a received request has reached its handler."""
ITERATIONS_MAX: Final = 400
NEW_CLIENTS_S: Final = 0.2
"""Maximum time between a connection and its first request, with many clients on a busy machine."""
COLLECT_EVERY_MS: Final = 5 * 60_000
"""The interval in which the original destroys unused queues."""

_OVERRIDES: Final = ("wait_timeout", "accept_timeout", "done_timeout")

_CANONICAL = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_HYPHENATED = re.compile(rb"[0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}")
_BARE = re.compile(rb"[0-9a-fA-F]{32}")

_NO_FIFO = error_response("fifo not found", 404)
_NO_TICKET = error_response("ticket not found", 404)
_BAD_TICKET = error_response("invalid ticket uuid", 400)
_OTHER_FIFO = error_response("ticket does not belong to fifo", 400)


def make(config: Config, context: FrontContext) -> SyncFront:
    """Create the front from the settings of a node."""
    return SyncFront(context, is_strict=config.front_sync_strict)


class SyncFront(Front):
    """Serves clients of sync.

    Args:
        is_strict: parse durations as the original's code does, not as its README says.
        new_clients_s: how long a `done` waits for the requests of new connections.
    """

    def __init__(
        self,
        context: FrontContext,
        *,
        is_strict: bool = False,
        new_clients_s: float = NEW_CLIENTS_S,
    ):
        self._node = context.node
        self._client = context.client
        self._random_bytes = context.random_bytes
        self._is_strict = is_strict
        self._new_clients_s = new_clients_s
        self._wait_count = 0  # Since the start.
        self._cleanups: set[asyncio.Task[None]] = set()
        mux = ServeMux(
            {
                "/fifo/new": self._new,
                "/fifo/{uuid}/ticket": self._ticket,
                "/fifo/{uuid}/wait/{ticket}": self._wait,
                "/fifo/{uuid}/done/{ticket}": self._done,
            }
        )
        self._http = GoServer(
            "sync",
            mux.serve,
            waits=lambda path: "/wait/" in path,
            # All its requests can be GET requests.
            refusal=partial(browsers.refusal, hosts=context.hosts, reads_are_safe=False),
            trusted_proxies=context.trusted_proxies,
        )
        self._server = self._http

    async def stop(self, grace_s: float) -> None:
        """Stop the server, and complete the cleanup for clients that have disconnected."""
        await super().stop(grace_s)
        if self._cleanups:
            await asyncio.wait(tuple(self._cleanups), timeout=grace_s)
        for task in tuple(self._cleanups):
            task.cancel()
        if self._cleanups:
            await asyncio.wait(tuple(self._cleanups))

    # Handlers.

    async def _new(self, request: GoRequest, _: Mapping[str, str]) -> GoResponse:
        form = request.form()
        try:
            times = self._timeouts_ms(form, *_OVERRIDES, "unused_destroy_timeout")
        except durations.BadDuration as error:
            return error_response(str(error), 400)
        unused_ms = times.get("unused_destroy_timeout", UNUSED_DESTROY_TIMEOUT_MS)
        fifo = self._new_uuid()
        command = CreateFifo(
            fifo,
            times.get("wait_timeout", WAIT_TIMEOUT_MS),
            times.get("accept_timeout", ACCEPT_TIMEOUT_MS),
            times.get("done_timeout", DONE_TIMEOUT_MS),
            COLLECT_EVERY_MS if unused_ms == SHORTEST_MS else unused_ms,
            allow_overrides=queries.first(form, "allow_overrides") == "true",
            drops_tickets=True,
        )
        try:
            outcome = await self._complete(command, undo=DeleteFifo(fifo, force=True))
        except CoterieError as error:
            return failure(error, "db create failed")
        if isinstance(outcome, FifoCreated):
            return json_response({"uuid": fifo})
        return error_response("db create failed", 500)

    async def _ticket(self, request: GoRequest, found: Mapping[str, str]) -> GoResponse:
        fifo = parse_uuid(found["uuid"])
        if fifo is None:
            return error_response("invalid uuid", 400)
        try:
            try:
                times = self._timeouts_ms(request.form(), *_OVERRIDES)
            except durations.BadDuration as invalid:
                machine = await self._client.read()
                info = machine.fifos.view(fifo, machine.now_ms)
                if info is None:
                    return _NO_FIFO
                if info.allow_overrides:
                    return error_response(str(invalid), 400)
                times = {}
            ticket = self._new_uuid()
            command = JoinFifo(
                fifo,
                ticket,
                times.get("wait_timeout"),
                times.get("accept_timeout"),
                times.get("done_timeout"),
                lenient=True,
            )
            outcome = await self._complete(command, undo=LeaveFifo(fifo, ticket))
        except CoterieError as error:
            return failure(error, "db query failed")
        if isinstance(outcome, FifoJoined):
            return json_response({"ticket": ticket})
        if isinstance(outcome, FifoNotFound):
            return _NO_FIFO
        return error_response("db create failed", 500)

    async def _wait(self, _: GoRequest, found: Mapping[str, str]) -> GoResponse:
        ticket, fifo = parse_uuid(found["ticket"]), found["uuid"]
        if ticket is None:
            return _BAD_TICKET
        try:
            if not _CANONICAL.fullmatch(fifo):
                return await self._other_name(ticket)
            began_ms = self._node.now_ms()
            turn = self._client.machine.fifos.turn(fifo, ticket, began_ms)
            self._wait_count += 1
            outcome = await self._client.execute(AwaitTurn(fifo, ticket, limits.LENGTH_MS_MAX))
        except CoterieError as error:
            return failure(error, "updating ticket queue failed")
        if isinstance(outcome, TurnAccepted | TurnDropped):
            # Dropped: the ticket was marked as done, which releases all clients that wait on it.
            return GoResponse()
        if isinstance(outcome, NotYourTurn):
            return error_response("wait timeout reached", 408)
        if not isinstance(outcome, TurnNotFound | NotYourTicket | FifoNotFound):
            return error_response("updating ticket queue failed", 500)
        reason = _timeout_of(turn, self._node.now_ms() - began_ms)
        if reason is None:
            return self._not_found(ticket)
        return error_response(f"ticket {ticket} {reason}", 410)

    async def _done(self, _: GoRequest, found: Mapping[str, str]) -> GoResponse:
        ticket, fifo = parse_uuid(found["ticket"]), found["uuid"]
        if ticket is None:
            return _BAD_TICKET
        try:
            if not _CANONICAL.fullmatch(fifo):
                return await self._other_name(ticket)
            # The client may disconnect immediately after this request.
            outcome = await self._complete(LeaveFifo(fifo, ticket), after=self._received_waits())
        except CoterieError as error:
            return failure(error, "db delete failed")
        return GoResponse() if isinstance(outcome, FifoLeft) else self._not_found(ticket)

    # Helpers.

    async def _other_name(self, ticket: str) -> GoResponse:
        """Return the response for a queue whose name is not a canonical UUID."""
        await self._client.read()
        return self._not_found(ticket)

    def _not_found(self, ticket: str) -> GoResponse:
        """Return the response for a ticket that is not in this queue. Local state must be current."""
        fifo = self._client.machine.fifos.fifo_of(ticket)
        return _NO_TICKET if fifo is None else _OTHER_FIFO

    async def _received_waits(self) -> None:
        """Return when the waits of all clients that have connected so far have been submitted."""
        await self._received_requests()
        await self._http.wait_for_new_clients(self._new_clients_s)
        await self._received_requests()

    async def _received_requests(self) -> None:
        """Return when all requests that this process has received have reached their handlers."""
        loop = asyncio.get_running_loop()
        quiet, count = 0, self._wait_count
        for _ in range(ITERATIONS_MAX):
            iteration = loop.create_future()
            loop.call_soon(iteration.set_result, None)
            await iteration
            quiet, count = (quiet + 1 if count == self._wait_count else 0), self._wait_count
            if quiet == QUIET_ITERATIONS:
                return

    async def _complete(
        self,
        command: Command,
        *,
        undo: Command | None = None,
        after: Coroutine[None, None, None] | None = None,
    ) -> Outcome:
        """Execute a command, even if its client disconnects in the meantime.

        Args:
            undo: executed if the client has disconnected.
            after: awaited before the command.

        Raises:
            CoterieError: no response.
            asyncio.CancelledError: the client has disconnected.
        """

        async def execute() -> Outcome:
            if after is not None:
                await after
            return await self._client.execute(command)

        running = asyncio.ensure_future(execute())
        try:
            return await asyncio.shield(running)
        except asyncio.CancelledError:
            cleanup = asyncio.ensure_future(self._clean_up(running, undo))
            self._cleanups.add(cleanup)
            cleanup.add_done_callback(self._cleanups.discard)
            raise

    async def _clean_up(self, running: asyncio.Future[Outcome], undo: Command | None) -> None:
        try:
            await running
            if undo is not None:
                await self._client.execute(undo)
        except CoterieError:
            # The new queue or ticket ends by its own timeouts.
            return
        finally:
            running.cancel()

    def _new_uuid(self) -> str:
        return str(uuid.UUID(bytes=self._random_bytes(16), version=4))

    def _timeouts_ms(self, form: dict[str, list[str]], *names: str) -> dict[str, int]:
        """Return the timeouts that a request has, by name.

        Raises:
            BadDuration: one of them is not valid; with the message for the client.
        """
        times = {}
        for name in names:
            if text := queries.first(form, name):
                try:
                    times[name] = self._timeout_ms(text)
                except durations.BadDuration:
                    raise durations.BadDuration(f"invalid {name.replace('_', ' ')}") from None
        return times

    def _timeout_ms(self, text: str) -> int:
        """Return a timeout for the state machine: 0 for no timeout."""
        length_ns = durations.parse(text, days=not self._is_strict)
        if length_ns == 0 and not self._is_strict:
            return 0
        if length_ns <= 0:
            return SHORTEST_MS
        return min(-(-length_ns // durations.MS), limits.LENGTH_MS_MAX)


def parse_uuid(text: str) -> str | None:
    """Return the canonical form of a UUID in any form that Go's uuid.Parse accepts, or None."""
    data = text.encode("utf-8", "surrogateescape")
    if len(data) == 45 and data[:9].lower() == b"urn:uuid:":
        data = data[9:]
    elif len(data) == 38:
        # Go does not check that these are braces.
        data = data[1:37]
    if _HYPHENATED.fullmatch(data) or _BARE.fullmatch(data):
        return str(uuid.UUID(data.decode()))
    return None


def _timeout_of(turn: FifoTicketView | None, after_ms: int) -> str | None:
    """Return which timeout has removed a ticket during a wait; None if there was another reason.

    Args:
        turn: the state of the ticket when the wait began.
        after_ms: time since then.
    """
    if turn is None or turn.ends_in_ms is None or after_ms < turn.ends_in_ms:
        return None
    if turn.state == NOTIFIED:
        return "was not accepted in time"
    return "was not marked as done in time"
