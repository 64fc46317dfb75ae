"""Requests without a command: reads, watches, and requests to this node itself."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress

from msgspec.structs import replace

from coterie.errors import NoLeader
from coterie.gateway import replies
from coterie.gateway.auth.access import check
from coterie.gateway.events.watchers import GOODBYE, NEW_RIGHTS, NO_LEADER, NO_LEADER_MS, Watcher
from coterie.gateway.exchange.base import Exchange, wait_for_reply
from coterie.gateway.operations.parsing import ParsedRequest
from coterie.gateway.operations.route import (
    Lane,
    Local,
    Read,
    ReadContext,
    Stream,
)
from coterie.gateway.replies import Response
from coterie.node.pending import Reply, RequestAnswered


class LocalExchange(Exchange, eq=False):
    """A request that needs no view of the replicated state."""

    route: Local

    def _begin(self, request: ParsedRequest) -> None:
        self._continue_with(self._act, self._authorize(request))

    async def _act(self, request: ParsedRequest) -> None:
        if self.route.lane is not Lane.FREE:
            self._enter(self.route.lane)
        self._finish(await self.route.act(self.context.node, request))


class _StateExchange(Exchange, eq=False):
    """A request for the local state, with the parameter `consistency`."""

    def _accepted_age_ms(self, request: ParsedRequest) -> int | None:
        """Return the age of the local state if the client accepts it; None if it needs the newest.

        Raises:
            NoLeader: this node has no state yet.
        """
        if not request.query["consistency"]:
            return None
        node = self.context.node
        if (stale_ms := node.stale_ms()) is None:
            why = node.status().why_not_ready or "it has just started"
            raise NoLeader(f"this node has no state to read: {why}", definite=True)
        return stale_ms

    async def _start_watching(self, request: ParsedRequest) -> None:
        """Wait until the local state is as new as the client needs it, and begin a wait."""
        self._enter(self.route.lane)
        if self._accepted_age_ms(request) is None:
            await wait_for_reply(self._when_current, self.context.loop)
        self.leave_lane()
        self._begin_wait()


class ReadExchange(_StateExchange, eq=False):
    """A request for a view."""

    route: Read
    _request: ParsedRequest | None = None
    # The age of the local state, if the client accepts it.
    _stale_ms: int | None = None

    def _begin(self, request: ParsedRequest) -> None:
        self._request = request = self._authorize(request)
        if self.route.pending and request.query["wait"]:
            self._continue_with(self._wait, request)
            return
        self._enter(self.route.lane)
        self._stale_ms = self._accepted_age_ms(request)
        if self._stale_ms is None:
            self._when_current(self.on_reply)
        else:
            self.on_reply(RequestAnswered(None, 0))

    async def _wait(self, request: ParsedRequest) -> None:
        """Respond when nothing is pending any more, or `wait` is over."""
        context, pending = self.context, self.route.pending
        assert pending is not None
        await self._start_watching(request)
        with suppress(TimeoutError):
            async with asyncio.timeout(request.query["wait"] / 1000):
                while wanted := pending(context.node.machine, request):
                    await context.hub.next_event(wanted, self.owner)
        self._enter(Lane.WAIT)
        if self._is_guarded:
            principal = self._principal_after_wait()
            check(context.node.machine, self.route, replace(request, principal=principal), None)
        self._stale_ms = self._accepted_age_ms(request)
        self.on_reply(RequestAnswered(None, 0))

    def on_reply(self, reply: Reply) -> None:
        assert self.names is not None
        self.reply = reply
        if not self.is_abandoned:
            subject = self.route, *self.names.values()
            self.context.scheduler.read_later(self, subject, self.context.queue_timeout_s)

    def _response_of(self, outcome: None) -> Response:
        route, context, request, stale_ms = self.route, self.context, self._request, self._stale_ms
        assert request is not None
        state = ReadContext(
            context.node.machine,
            context.node.now_ms(),
            context.node.wall_ms,
            context.usage,
            context.trends,
            context.confirmations.confirm,
        )
        body = route.view(state, request)
        fields = () if stale_ms is None else ((replies.STALE_HEADER, str(stale_ms)),)
        return Response(200, body, fields=fields)


class WatchExchange(_StateExchange, eq=False):
    """A stream of events."""

    route: Stream

    def _begin(self, request: ParsedRequest) -> None:
        self._continue_with(self._stream, self._authorize(request))

    async def _stream(self, request: ParsedRequest) -> None:
        """Send events until the client, or the server, ends the stream."""
        route, hub, client = self.route, self.context.hub, self.client
        after = route.position(request, self.headers.last_event_id)
        await self._start_watching(request)
        watcher = hub.enter(route.wanted(request), after, self.owner)
        try:
            events = self._events(watcher, is_stale=request.query["consistency"])
            await client.send_events(self, events)
            self._finish(Response(200))
        except ConnectionError:
            self.force_close()
        finally:
            # The client reconnects with its position.
            hub.too_slow += client.connection.is_slow
            hub.leave(watcher)

    async def _events(self, watcher: Watcher, *, is_stale: bool) -> AsyncIterator[bytes]:
        data = watcher.opening()
        while True:
            yield data
            if data in {GOODBYE, NO_LEADER, NEW_RIGHTS}:
                return
            data = await self._next(watcher, is_stale=is_stale)

    async def _next(self, watcher: Watcher, *, is_stale: bool) -> bytes:
        """Wait for events, or until a heartbeat is due.

        Args:
            is_stale: the client accepts a node without a leader.
        """
        context = self.context
        while True:
            watcher.woken.clear()
            data = await self._chunk(watcher)
            if context.has_new_rights(self.credentials()):
                return NEW_RIGHTS
            if data:
                return data
            if context.hub.is_closing:
                return GOODBYE
            try:
                async with asyncio.timeout(context.heartbeat_s):
                    await watcher.woken.wait()
            except TimeoutError:
                stale_ms = context.node.stale_ms()
                if not is_stale and (stale_ms is None or stale_ms >= NO_LEADER_MS):
                    return NO_LEADER
                return watcher.heartbeat()

    async def _chunk(self, watcher: Watcher) -> bytes:
        """Return the next events. Principals take turns, because each may have hundreds of watchers."""
        if watcher.is_current or not self.owner:
            return watcher.chunk()
        chunk: asyncio.Future[bytes] = self.context.loop.create_future()
        self.context.scheduler.long.run_later(self, lambda: chunk.set_result(watcher.chunk()))
        try:
            return await chunk
        finally:
            self.context.scheduler.cancel(self)
