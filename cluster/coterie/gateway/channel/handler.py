"""Open channels, and share the time of the node between them."""

from __future__ import annotations

from collections import OrderedDict
from http import HTTPStatus
from typing import Final, NamedTuple

import msgspec
import structlog

from coterie.api.channel import CBOR, JSON, PATH
from coterie.gateway import replies
from coterie.gateway.channel.connection import Channel
from coterie.gateway.channel.messages import Headers, Item
from coterie.gateway.channel.pushes import SessionPushes
from coterie.gateway.exchange import ApiHandler, RoutePlan, UnknownRoute
from coterie.gateway.operations.parsing import bad_request
from coterie.gateway.operations.route import Stream
from coterie.gateway.rendering import CLUSTER_HEADER
from coterie.gateway.replies import Problem
from coterie.net import browsers, websocket
from coterie.net.connection import CACHED_HEAD_BYTES_MAX, CACHED_HEADS_MAX, Connection
from coterie.net.heads import RequestHead

_TURNS_S: Final = 0.005
"""Time for the operations of all channels in each iteration of the event loop."""


class ChannelPlan(NamedTuple):
    """The plan for a request that opens a channel."""

    handler: ChannelHandler
    response: bytes
    authorization: str | None
    is_cbor: bool
    body_bytes_max: int = 0
    is_cacheable: bool = False
    wants_body: bool = False
    is_health_check: bool = False

    def start(self, connection: Connection, body: bytes, own: str | None) -> None:
        """Open the channel. It needs no token, because each operation is checked."""
        channel = Channel(self.handler, connection, self.authorization, self.is_cbor)
        self.handler.channels.add(channel)
        connection.upgrade(self.response, channel)


class ChannelHandler:
    """Adds the channel to the routes of a server; see `http.connection.Handler`."""

    def __init__(self, site: ApiHandler) -> None:
        self.site = site
        self.channels: set[Channel] = set()
        self.pushes = SessionPushes(site)
        self._context = site.context
        self._plans: dict[tuple[str, Headers | None, str | None, bool], RoutePlan] = {}
        # Channels with work, in order of their turns.
        self._busy: OrderedDict[Channel, None] = OrderedDict()

    def plan(self, head: RequestHead) -> RoutePlan | UnknownRoute | ChannelPlan:
        """Return how to answer an HTTP request."""
        if head.target != PATH:
            return self.site.plan(head)
        # Browsers let any page open a WebSocket to any address.
        if reason := browsers.refusal(head, self._context.hosts, reads_are_safe=False):
            problem = Problem("cross_site", reason, {"field": reason.partition(":")[0]})
        elif head.method != "GET" or head.length or head.is_last:
            problem = bad_request(
                "Upgrade",
                "expected a WebSocket handshake: GET, with HTTP/1.1 and Connection: Upgrade",
            )
        elif self._context.is_draining:
            problem = Problem("shutting_down", "this node is shutting down; use another node")
        elif refused := self.site.cluster_problem(head):
            problem = refused
        else:
            cluster_id = self._context.node.cluster_id
            more = {} if cluster_id is None else {CLUSTER_HEADER: cluster_id}
            try:
                response, chosen = websocket.accept(head.fields, (JSON, CBOR), more)
                return ChannelPlan(self, response, head.field(b"authorization"), chosen == CBOR)
            except ValueError as error:
                problem = bad_request(*str(error).split(": ", 1))
                problem.headers = {"Sec-WebSocket-Version": "13"}
        return UnknownRoute(self.site, problem, cbor=False)

    def refuse(self, status: HTTPStatus, detail: str) -> bytes:
        """Return the response to an invalid HTTP request."""
        return self.site.refuse(status, detail)

    def plan_of(self, item: Item[bytes], channel: Channel) -> RoutePlan:
        """Return the plan of the HTTP request that is equal to an operation.

        Raises:
            Problem: there is no such operation.
        """
        key = (item.call, item.headers, channel.authorization, channel.is_cbor)
        plan = self._plans.get(key)
        if plan is None:
            plan = self._new_plan(*key)
            if len(item.call) <= CACHED_HEAD_BYTES_MAX and b"traceparent" not in plan.head.fields:
                if len(self._plans) >= CACHED_HEADS_MAX:
                    self._plans.clear()
                self._plans[key] = plan
        return plan

    def _new_plan(
        self, call: str, headers: Headers | None, authorization: str | None, is_cbor: bool
    ) -> RoutePlan:
        method, _, target = call.partition(" ")
        if not target.startswith("/") or not target.isprintable():
            raise bad_request(
                "call", "expected method and path, as in POST /v1/locks/orders/acquire"
            )
        fields = {b"content-type": (replies.CBOR if is_cbor else replies.JSON).encode()}
        if authorization is not None:
            fields[b"authorization"] = authorization.encode("latin-1")
        if headers is not None:
            given = msgspec.structs.asdict(headers).items()
            fields |= {name.encode(): value.encode() for name, value in given if value is not None}
        plan = self.site.plan(RequestHead(method, target, fields, 0, False))
        if isinstance(plan, UnknownRoute):
            raise plan.problem
        route = plan.service.route
        is_file = route.method == "GET" and route.answer is None and not isinstance(route, Stream)
        if is_file or plan.without_body:
            raise bad_request("call", "is not available on a channel; send an HTTP request")
        return plan

    def schedule(self, channel: Channel) -> None:
        """Give a channel turns until it has no more work.

        Turns take a limited part of each loop iteration, so a flood delays neither the log nor the
        keepalives of other clients.
        """
        if not self._busy:
            self._context.loop.call_soon(self._run_turns)
        self._busy[channel] = None

    def _run_turns(self) -> None:
        busy, clock = self._busy, self._context.clock
        until = clock() + _TURNS_S
        while busy:
            channel, _ = busy.popitem(last=False)
            try:
                if channel.take_turn():
                    busy[channel] = None
            except Exception:  # noqa: BLE001 - logged; the other channels continue
                _log.exception("a channel failed")
                channel.connection.force_close()
            if busy and clock() >= until:
                self._context.loop.call_soon(self._run_turns)
                return

    def drain(self) -> None:
        """Send the clients to other nodes. Each channel is closed after its last response."""
        self.pushes.close()
        if self.channels:
            status = self._context.node.status()
            others = [node for node in status.nodes if node.id != status.node]
            data = {"nodes": [node.http for node in others if node.connected and node.http]}
            for channel in self.channels:
                channel.push(0, "draining", data, None)


_log = structlog.get_logger("coterie.gateway")
