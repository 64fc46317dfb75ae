"""The cluster over HTTP: its foundation, its members, their progress, and leadership transfer.

The response has the information of this node, so that it is available without a leader.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Annotated, Any

import msgspec

from coterie.api.schema.fields import Payload
from coterie.api.schema.operations import CONSISTENCY, Body
from coterie.config.values import parse_address, parse_name
from coterie.gateway.exchange import wait_for_reply
from coterie.gateway.operations.parsing import ParsedRequest, bad_request
from coterie.gateway.operations.payloads import to_bytes
from coterie.gateway.operations.route import Backup, Local, Route
from coterie.gateway.replies import Response
from coterie.node.api import NodeApi
from coterie.node.recovery import RestoreOptions
from coterie.wire.frames import MembersRequest, Storage

_PIECE_BYTES_MAX = 1 << 20

_UploadName = Annotated[str, msgspec.Meta(min_length=1, max_length=64)]


class Init(Body, frozen=True):
    """Found a cluster of this node and its `peers`, which must all run and be empty.

    To restore a backup, upload it to this node, and give the name of the upload in `backup`. Fencing tokens
    then continue above `above`. If the backup has access tokens, `keep_tokens` must list the ids of those
    that stay valid, or `*` for all.
    """

    backup: _UploadName | None = None
    above: Annotated[int, msgspec.Meta(ge=0, le=2**52)] = 0
    keep_tokens: list[str] | None = None


class UploadPiece(Body, frozen=True):
    """The bytes of a backup from `offset` on, at most 1 MiB. The client chooses the name `backup`."""

    backup: _UploadName
    offset: Annotated[int, msgspec.Meta(ge=0)]
    data: Payload


class UpdateMember(Body, frozen=True):
    """The new `address` (host:port) at which its peers reach a node."""

    address: str


class Transfer(Body, frozen=True):
    """Transfer leadership to the node `to`, or to the one with the longest log."""

    to: Annotated[str, msgspec.Meta(min_length=1, max_length=63)] | None = None


class AddMember(Body, frozen=True):
    """Add the node `name`, which its peers reach at `address` (host:port).

    It becomes a voter when it has the log, unless `voter` is false. Then the node `replaces` is removed.
    """

    name: str
    address: str
    voter: bool = True
    replaces: str | None = None


class ReplaceMember(Body, frozen=True):
    """Replace a node that has lost its data, by itself or by the new node `by` at `address`."""

    by: str | None = None
    address: str | None = None


class NodeView(msgspec.Struct, frozen=True):
    """One node, as seen by the node that responds.

    `state` is leader, follower, candidate or unreachable. `lag` is the number of committed entries
    that it has not applied. `last_heard_ms` is the time since its last message, or null.
    `newest_level` is the newest feature level that its version reads; null if it has not reported
    recently. A node that is `diverged` has a wrong state, and does not serve requests.

    `member` is voter, learner, joining (a learner that becomes a voter when it has the log), lost (a
    member that came back without its data, or with an old copy) or none. `address` is that for its peers. `replaces` is the
    node that is removed when this one is a voter.

    `memory` is the used share of its `memory_max`. `backup_at_ms` is the start of its last complete
    backup since its process started, in milliseconds since 1970. `access`: it requires access tokens.
    `expired_certificates` names their settings. These and `storage` are as last reported.
    """

    id: str
    http: str
    state: str
    applied: int
    lag: int
    connected: bool
    last_heard_ms: int | None
    digest: str
    version: str
    fronts: dict[str, str]
    newest_level: int | None
    diverged: bool
    member: str
    address: str
    replaces: str | None
    memory: float | None
    storage: Storage | None
    backup_at_ms: int | None
    access: bool | None
    expired_certificates: list[str]


class ClusterView(msgspec.Struct, frozen=True):
    """The cluster, as seen by `node`. `leader` is null if it is unknown.

    Two nodes with the same `applied` must have the same `digest`. `level` is the feature level of the
    cluster; see the operations guide, Upgrades. `cluster_id` is random; it is null if this node belongs
    to no cluster yet. `failures_tolerated` is how many more of the `voters` may fail; those that are
    unreachable, lost or diverged have failed already. `missing_connections` has the pairs of members that
    reach this node, but not each other; one of each pair also counts as failed. `refusals` says why
    the last connection with an unreachable member was refused, if it was.
    """

    cluster: str
    cluster_id: str | None
    node: str
    leader: str | None
    role: str
    term: int
    commit: int
    applied: int
    digest: str
    ready: bool
    why_not_ready: str | None
    level: int
    voters: list[str]
    failures_tolerated: int
    missing_connections: list[list[str]]
    refusals: dict[str, str]
    nodes: list[NodeView]


class LeaderView(msgspec.Struct, frozen=True):
    """The leader after the transfer, as seen by this node."""

    leader: str | None
    term: int


class LevelView(msgspec.Struct, frozen=True):
    """The feature level of the cluster."""

    level: int


async def show(node: NodeApi, _request: ParsedRequest) -> Response:
    """Return the state of the cluster."""
    return Response(200, msgspec.convert(node.status(), ClusterView, from_attributes=True))


async def init(node: NodeApi, request: ParsedRequest) -> Response:
    """Found a cluster, and return its state."""
    body, restore = request.body, None
    if body.backup is not None:
        restore = RestoreOptions(body.backup, body.above, body.keep_tokens)
    elif body.above or body.keep_tokens is not None:
        raise bad_request("backup", "is missing, and required with above and keep_tokens")
    await wait_for_reply(partial(node.init, restore), asyncio.get_running_loop())
    return await show(node, request)


async def upload(node: NodeApi, request: ParsedRequest) -> Response:
    """Store a piece of a backup."""
    body = request.body
    node.receive_backup(body.backup, body.offset, to_bytes(body.data, "data", _PIECE_BYTES_MAX)[0])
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
    return await _change(node, "add", name, address, by=body.replaces, voter=body.voter)


async def replace_member(node: NodeApi, request: ParsedRequest) -> Response:
    """Replace a node."""
    by, address = request.body.by, request.body.address
    if by is not None:
        _parsed(parse_name, "by", by)
        if address is None:
            raise bad_request("address", "is missing, and required with by")
    address = "" if address is None else _address(address)
    return await _change(node, "replace", request.path["name"], address, by=by)


async def update_member(node: NodeApi, request: ParsedRequest) -> Response:
    """Change the address of a node."""
    return await _change(node, "update", request.path["name"], _address(request.body.address))


def changing(action: str) -> Callable[[NodeApi, ParsedRequest], Awaitable[Response]]:
    """Return the handler of a change that needs only the name of the node."""

    async def act(node: NodeApi, request: ParsedRequest) -> Response:
        return await _change(node, action, request.path["name"])

    return act


async def _change(
    node: NodeApi,
    action: str,
    name: str,
    address: str = "",
    *,
    by: str | None = None,
    voter: bool = True,
) -> Response:
    wanted = MembersRequest(0, action, name, address, by, voter)
    await wait_for_reply(partial(node.change_members, wanted), asyncio.get_running_loop())
    return Response(204)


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


# Clients may send this parameter with every read.
ANY_CONSISTENCY = CONSISTENCY._replace(
    meaning="has no effect: the response is always the current state of this node"
)


def _member(*, codes: tuple[str, ...] = (), method: str = "POST", **more: Any) -> Local:
    """Return a route that changes the members."""
    return Local(method=method, tag="cluster", status=204, codes=(*_MEMBER_CODES, *codes), **more)


_MEMBER_CODES = (
    "node_not_found",
    "last_voter",
    "members_changing",
    "no_majority",
    "no_candidate",
    "not_leader",
    "no_leader",
    "timeout",
)

ROUTES: tuple[Route, ...] = (
    Local(
        method="GET",
        path="/v1/cluster",
        summary="Show the leader and the progress of each node, as seen by this node.",
        tag="cluster",
        answer=ClusterView,
        query=(ANY_CONSISTENCY,),
        act=show,
    ),
    Local(
        method="POST",
        path="/v1/cluster/init",
        summary="Found a cluster from running empty nodes, or restore one.",
        tag="cluster",
        body=Init,
        answer=ClusterView,
        codes=(
            "already_initialized",
            "init_running",
            "peers_missing",
            "peers_differ",
            "backup_invalid",
            "tokens_undecided",
        ),
        act=init,
    ),
    Local(
        method="POST",
        path="/v1/cluster/upload",
        summary="Send a piece of a backup to an empty node, to restore it.",
        tag="cluster",
        body=UploadPiece,
        body_bytes_max=2 * _PIECE_BYTES_MAX,
        status=204,
        codes=("already_initialized", "init_running", "backup_invalid"),
        act=upload,
    ),
    Backup(
        method="GET",
        path="/v1/cluster/backup",
        summary="Download a backup of the whole state; `coterie backup verify` checks that it is complete.",
        tag="cluster",
    ),
    Local(
        method="POST",
        path="/v1/cluster/upgrade/finish",
        summary="Raise the feature level of the cluster after all nodes have a new version.",
        tag="cluster",
        answer=LevelView,
        codes=("nodes_not_upgraded", "no_leader", "timeout"),
        act=finish_upgrade,
    ),
    Local(
        method="POST",
        path="/v1/cluster/transfer",
        summary="Transfer leadership to another node.",
        tag="cluster",
        body=Transfer,
        answer=LeaderView,
        codes=(
            "node_not_found",
            "no_candidate",
            "transfer_running",
            "transfer_timed_out",
            "not_leader",
            "no_leader",
            "timeout",
        ),
        act=transfer,
    ),
    _member(
        path="/v1/cluster/members",
        summary="Add a node; it becomes a voter when it has the log.",
        body=AddMember,
        codes=("member_exists",),
        act=add_member,
    ),
    _member(
        method="DELETE",
        path="/v1/cluster/members/{name}",
        summary="Remove a node.",
        act=changing("remove"),
    ),
    _member(
        path="/v1/cluster/members/{name}/update",
        summary="Change the address of a node.",
        body=UpdateMember,
        codes=("member_exists", "not_supported"),
        act=update_member,
    ),
    _member(
        path="/v1/cluster/members/{name}/promote",
        summary="Make a learner a voter when it has the log.",
        act=changing("promote"),
    ),
    _member(
        path="/v1/cluster/members/{name}/demote",
        summary="Make a voter a learner, which does not count in majorities.",
        act=changing("demote"),
    ),
    _member(
        path="/v1/cluster/members/{name}/replace",
        summary="Replace a node that has lost its data.",
        body=ReplaceMember,
        codes=("member_exists",),
        act=replace_member,
    ),
)
