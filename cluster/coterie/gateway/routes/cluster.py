"""The cluster over HTTP: its foundation, its members, their progress, and leadership transfer.

The response has the information of this node, so that it is available without a leader.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import msgspec
from msgspec.structs import replace

from coterie.api.cluster import (
    OPERATIONS,
    PIECE_BYTES_MAX,
    ClusterView,
    LeaderView,
    LevelView,
    LimitReached,
)
from coterie.api.cluster_symptoms import symptoms_of
from coterie.api.conditions import grouped
from coterie.api.schema.operations import Operation
from coterie.config.values import parse_address, parse_name
from coterie.gateway.credentials.principals import KIND_OF
from coterie.gateway.exchange.base import wait_for_reply
from coterie.gateway.operations.derived import route_fields
from coterie.gateway.operations.parsing import ParsedRequest, bad_request
from coterie.gateway.operations.payloads import to_bytes
from coterie.gateway.operations.route import Backup, Local, Route
from coterie.gateway.replies import Response
from coterie.node.api import NodeApi
from coterie.node.memory_use import MayRead, memory_use
from coterie.node.recovery import RestoreOptions
from coterie.wire.frames import MembersRequest


def cluster_view(node: NodeApi, may_read: MayRead | None = None) -> ClusterView:
    """Return the cluster as this node sees it, without warnings; see `memory_use` for its names."""
    status = node.status()
    use = memory_use(node.machine, status.quota, node.now_ms(), may_read)
    return replace(msgspec.convert(status, ClusterView, from_attributes=True), memory_use=use)


async def show(node: NodeApi, request: ParsedRequest) -> Response:
    """Return the state of the cluster."""

    def may_read(kind: str, name: str) -> bool:
        return request.principal.may("read", KIND_OF.get(kind, "access"), name)

    view = cluster_view(node, may_read)
    nodes = [
        replace(one, limits_reached=[_readable(limit, may_read) for limit in one.limits_reached])
        for one in view.nodes
    ]
    view = replace(view, nodes=nodes)
    return Response(200, replace(view, warnings=grouped(symptoms_of(view))))


def _readable(limit: LimitReached, may_read: MayRead) -> LimitReached:
    """Return a limit without the name of its object, unless the client may read that."""
    is_shown = limit.kind in {"cluster", "node", "principal"} or may_read(limit.kind, limit.name)
    return limit if is_shown else replace(limit, name="")


async def init(node: NodeApi, request: ParsedRequest) -> Response:
    """Found a cluster, and return its state."""
    body, restore = request.body, None
    if body.backup is not None:
        restore = RestoreOptions(
            body.backup, body.above, body.keep_tokens, body.accept_broken_rules
        )
    elif body.above or body.keep_tokens is not None or body.accept_broken_rules:
        raise bad_request("backup", "is missing, and required with the options of a restore")
    await wait_for_reply(partial(node.init, restore), asyncio.get_running_loop())
    return await show(node, request)


async def upload(node: NodeApi, request: ParsedRequest) -> Response:
    """Store a piece of a backup."""
    body = request.body
    node.receive_backup(body.backup, body.offset, to_bytes(body.data, "data", PIECE_BYTES_MAX)[0])
    return Response(204)


async def finish_upgrade(node: NodeApi, _request: ParsedRequest) -> Response:
    """Raise the feature level, and return it."""
    await wait_for_reply(node.finish_upgrade, asyncio.get_running_loop())
    return Response(200, LevelView(node.status().level))


async def transfer(node: NodeApi, request: ParsedRequest) -> Response:
    """Transfer leadership, and return the new leader."""
    await wait_for_reply(partial(node.transfer, request.body.to), asyncio.get_running_loop())
    status = node.status()
    return Response(200, LeaderView(leader=status.leader, term=status.term))


async def add_member(node: NodeApi, request: ParsedRequest) -> Response:
    """Add a node."""
    body = request.body
    name, address = _parsed(parse_name, "name", body.name), _address(body.address)
    return await _change(node, "add", name, address, voter=body.voter)


async def update_member(node: NodeApi, request: ParsedRequest) -> Response:
    """Change the address of a node."""
    return await _change(node, "update", request.path["name"], _address(request.body.address))


def changing(action: str) -> Callable[[NodeApi, ParsedRequest], Awaitable[Response]]:
    """Return the handler of a change that needs only the name of the node."""

    async def act(node: NodeApi, request: ParsedRequest) -> Response:
        return await _change(node, action, request.path["name"])

    return act


async def _change(
    node: NodeApi, action: str, name: str, address: str = "", *, voter: bool = True
) -> Response:
    wanted = MembersRequest(0, action, name, address, voter)
    reply = await wait_for_reply(partial(node.change_members, wanted), asyncio.get_running_loop())
    # This node may not have received the change yet.
    return Response(204, fields=(("Coterie-Index", str(reply.index)),))


def _address(text: str) -> str:
    address = _parsed(parse_address, "address", text)
    if address.is_wildcard or address.port == 0:
        why = "cannot be used for connecting; use the address at which other nodes reach it"
        raise bad_request("address", f'"{address}" {why}')
    return str(address)


def _parsed(parse: Callable[[str], Any], field: str, text: str) -> Any:
    try:
        return parse(text)
    except ValueError as error:
        raise bad_request(field, f'"{text[:80]}" {error}') from None


_HANDLERS = {
    "GET /v1/cluster": show,
    "POST /v1/cluster/init": init,
    "POST /v1/cluster/upload": upload,
    "POST /v1/cluster/upgrade/finish": finish_upgrade,
    "POST /v1/cluster/transfer": transfer,
    "POST /v1/cluster/members": add_member,
    "DELETE /v1/cluster/members/{name}": changing("remove"),
    "POST /v1/cluster/members/{name}/update": update_member,
    "POST /v1/cluster/members/{name}/promote": changing("promote"),
    "POST /v1/cluster/members/{name}/demote": changing("demote"),
    "POST /v1/cluster/members/{name}/replace": changing("replace"),
}


def _route(operation: Operation) -> Route:
    fields, response = route_fields("cluster", operation), operation.response
    if operation.call == "GET /v1/cluster/backup":
        return Backup(**fields)
    status = 204 if response is None else 200
    return Local(**fields, answer=response, status=status, act=_HANDLERS[operation.call])


ROUTES = tuple(map(_route, OPERATIONS))
