"""The cluster and its nodes: foundation, members, leadership, backups and health.

These operations are not commands of the state machine.
"""

from __future__ import annotations

from typing import Annotated, Any

import msgspec

from coterie.api.conditions import WarningGroup
from coterie.api.schema.fields import Count, Payload
from coterie.api.schema.operations import (
    CONSISTENCY,
    Body,
    Operation,
)

PIECE_BYTES_MAX = 1 << 20
LIMITS_REACHED_MAX = 16
_UploadName = Annotated[str, msgspec.Meta(min_length=1, max_length=64)]


class Init(Body, frozen=True):
    """Found a cluster of this node and its `peers`, which must all run and be empty.

    To restore a backup, upload it to this node, and give the name of the upload in `backup`. Fencing tokens
    then continue above `above`. If the backup has access tokens, `keep_tokens` must list the ids of those
    that stay valid, or `*` for all. A backup whose objects contradict each other is refused, unless
    `accept_broken_rules` is true.
    """

    backup: _UploadName | None = None
    above: Annotated[int, msgspec.Meta(ge=0, le=2**52)] = 0
    keep_tokens: list[str] | None = None
    accept_broken_rules: bool = False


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

    It becomes a voter when it has the log, unless `voter` is false.
    """

    name: str
    address: str
    voter: bool = True


class Storage(msgspec.Struct, frozen=True):
    """The disk of a node, its log, and its newest snapshot, which was written at `snapshot_at_ms` since 1970.

    `snapshot_error` is null unless the last attempt to write a snapshot has failed. The node then keeps its
    log, and tries again. `missing_file` is null unless a file of the data folder was deleted or replaced while
    the node runs: it still serves, but cannot restart. `temporary_bytes` are in use only until the snapshot in
    progress has replaced the previous one.
    """

    disk_bytes: Count
    disk_free_bytes: Count
    log_bytes: Count
    snapshot_bytes: Count | None
    snapshot_at_ms: Count | None
    snapshot_error: str | None = None
    missing_file: str | None = None
    temporary_bytes: Count = 0


class LimitReached(msgspec.Struct, frozen=True):
    """A limit that has refused requests at one node in the last minute.

    `code` is that of the errors. `what` is the thing that is limited, such as "jobs" or "waiters of a lock", and `limit` its
    maximum if that is a number. `kind` and `name` say whose limit it is: that of the cluster, a node, a principal, or an
    object such as a lock. `name` is empty if the client may not read that object. `count` is the number of refusals since
    the last minute without any, and `last_ms` the time since the last one.
    """

    code: str
    what: str
    kind: str
    name: str
    limit: Count | None
    count: Count
    last_ms: Count


class NodeView(msgspec.Struct, frozen=True):
    """One node, as seen by the node that responds.

    `state` is leader, follower, candidate or unreachable. `lag` is the number of committed entries
    that it has not applied, and `lag_ms` the time by which its state is later than usual, or null if it does not
    know that. `last_heard_ms` is the time since its last message, or null.
    `newest_level` is the newest feature level that its version reads; null if it has not reported
    recently. A node that is `diverged` has a wrong state, and does not serve requests.

    `member` is voter, learner, joining (a learner that becomes a voter when it has the log), lost (a
    member that came back without its data, or with an old copy) or none. `address` is that for its peers.
    `why_not_promoted` is null unless a joining node has to stay a learner because voters are unreachable, or it is too small for the state.

    `memory` is its resident memory, as a share of its `memory_max`. `backup_at_ms` is the start of the last complete
    backup of the cluster that it knows of, in milliseconds since 1970. `access`: it requires access tokens.
    `expired_certificates` names their settings. `leader_priority` and `round_trip_ms` are its settings, and
    `measured_round_trip_ms` is the longest round trip from it to a voter. `why_not_ready` is null if it serves requests.
    `problems` are faults that a restart or a lost connection would turn into a failure, such as an unreadable
    certificate, or a secret that a peer does not accept. `measures` has the values of warnings that only the node itself
    can measure, by reason; and `cpu_used` and `cpu_wait` in percent, if it lacks CPU time. `limits_reached` has at most
    16 limits. These and `storage` are as last reported.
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
    why_not_promoted: str | None
    memory: float | None
    storage: Storage | None
    backup_at_ms: int | None
    access: bool | None
    expired_certificates: list[str]
    round_trip_ms: int | None
    measured_round_trip_ms: int | None
    leader_priority: int | None
    why_not_ready: str | None
    problems: list[str]
    measures: dict[str, int] = {}
    lag_ms: Count | None = None
    limits_reached: list[LimitReached] = []


def mebibytes(size: int) -> str:
    """Return a number of bytes as a text, such as `1.5 MiB`."""
    return f"{size / (1 << 20):,.1f} MiB"


class MemoryItem(msgspec.Struct, frozen=True):
    """The counted memory of a kind of objects, such as "jobs"."""

    name: str
    bytes: Count


class TubeMemory(MemoryItem, frozen=True):
    """The counted memory of the jobs of a tube. It `has_workers` if any holds or awaits a job."""

    has_workers: bool = False


class LimitUse(msgspec.Struct, frozen=True):
    """The number of things of one kind in the cluster, such as sessions, and their maximum.

    `prefix` is the beginning that at least half of their names have; it is empty unless the client may read those.
    """

    what: str
    used: Count
    limit: Count
    prefix: str = ""


class MemoryUse(msgspec.Struct, frozen=True):
    """The counted memory of the state. New data is refused if `used_bytes` would exceed `limit_bytes`.

    `kinds` has the largest first. Its `finished jobs`, `errors`, `keys` and `slots` have their own limits, and are
    not part of `used_bytes`. `tubes` has the five largest, as far as the client may read them. `numbers` has the
    limits that are numbers, if half of them is used. `finished_kept_ms` is null unless finished jobs had to make room in the last
    hour; it then is the time for which the last of them had stayed. `shares` has the five largest principals that have
    a `memory_limit`, with the used part of their room for data in percent.
    """

    used_bytes: Count
    limit_bytes: Count
    kinds: list[MemoryItem]
    tubes: list[TubeMemory]
    finished_kept_ms: Count | None
    shares: dict[str, int] = {}
    numbers: list[LimitUse] = []


class ClusterView(msgspec.Struct, frozen=True):
    """The cluster, as seen by `node`. `leader` is null if it is unknown.

    Two nodes with the same `applied` must have the same `digest`. `level` is the feature level of the
    cluster; see the operations guide, Upgrades. `cluster_id` is random; it is null if this node belongs
    to no cluster yet. `failures_tolerated` is how many more of the `voters` may fail; those that are
    unreachable, not ready, diverged or without their data have failed already. `missing_connections` has the pairs of members that
    reach this node, but not each other; one of each pair also counts as failed. `refusals` says why
    the last connection with an unreachable member was refused, if it was. `why_full` is null unless new data is refused
    because the memory or a disk is full.

    `uncommitted_voters` is empty unless this node has a change of the members that it does not know to be
    committed. It then has the voters after that change; this node already needs a majority of them.

    `warnings` has the problems of the cluster and its nodes; `GET /v1/warnings` has those of objects.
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
    why_full: str | None
    level: int
    voters: list[str]
    uncommitted_voters: list[str]
    failures_tolerated: int
    missing_connections: list[list[str]]
    refusals: dict[str, str]
    nodes: list[NodeView]
    memory_use: MemoryUse | None = None
    warnings: list[WarningGroup] = []


class LeaderView(msgspec.Struct, frozen=True):
    """The leader after the transfer, as seen by this node."""

    leader: str | None
    term: int


class LevelView(msgspec.Struct, frozen=True):
    """The feature level of the cluster."""

    level: int


class Liveness(msgspec.Struct, frozen=True):
    """The process runs."""

    live: bool = True


class Readiness(msgspec.Struct, frozen=True):
    """The node can serve requests."""

    ready: bool = True


# Clients may send this parameter with every read.
ANY_CONSISTENCY = CONSISTENCY._replace(
    meaning="has no effect: the response is always the current state of this node"
)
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


def _member(*, codes: tuple[str, ...] = (), method: str = "POST", **more: Any) -> Operation:
    """Return an operation that changes the members."""
    return Operation(method=method, codes=(*_MEMBER_CODES, *codes), **more)


OPERATIONS = (
    Operation(
        method="GET",
        path="/v1/cluster",
        summary="Show the leader and the progress of each node, as seen by this node.",
        response=ClusterView,
        query=(ANY_CONSISTENCY,),
    ),
    Operation(
        method="POST",
        path="/v1/cluster/init",
        summary="Found a cluster from running empty nodes, or restore one.",
        body=Init,
        response=ClusterView,
        codes=(
            "already_initialized",
            "init_running",
            "peers_missing",
            "peers_differ",
            "backup_invalid",
            "tokens_undecided",
        ),
    ),
    Operation(
        method="POST",
        path="/v1/cluster/upload",
        summary="Send a piece of a backup to an empty node, to restore it.",
        body=UploadPiece,
        body_bytes_max=2 * PIECE_BYTES_MAX,
        codes=("already_initialized", "init_running", "backup_invalid"),
    ),
    Operation(
        method="GET",
        path="/v1/cluster/backup",
        summary="Download a backup of the whole state; `coterie backup verify` checks that it is complete.",
    ),
    Operation(
        method="POST",
        path="/v1/cluster/upgrade/finish",
        summary="Raise the feature level of the cluster after all nodes have a new version.",
        response=LevelView,
        codes=("nodes_not_upgraded", "no_leader", "timeout"),
    ),
    Operation(
        method="POST",
        path="/v1/cluster/transfer",
        summary="Transfer leadership to another node.",
        body=Transfer,
        response=LeaderView,
        codes=(
            "node_not_found",
            "no_candidate",
            "transfer_running",
            "transfer_timed_out",
            "not_leader",
            "no_leader",
            "timeout",
        ),
    ),
    _member(
        path="/v1/cluster/members",
        summary="Add a node; it becomes a voter when it has the log.",
        body=AddMember,
        codes=("member_exists",),
    ),
    _member(
        method="DELETE",
        path="/v1/cluster/members/{name}",
        summary="Remove a node.",
    ),
    _member(
        path="/v1/cluster/members/{name}/update",
        summary="Change the address of a node.",
        body=UpdateMember,
        codes=("member_exists",),
    ),
    _member(
        path="/v1/cluster/members/{name}/promote",
        summary="Make a learner a voter when it has the log.",
    ),
    _member(
        path="/v1/cluster/members/{name}/demote",
        summary="Make a voter a learner, which does not count in majorities.",
    ),
    _member(
        path="/v1/cluster/members/{name}/replace",
        summary="Replace a node that has lost its data.",
    ),
)

LIVENESS = Operation(
    method="GET", path="/livez", summary="Respond while the process runs.", response=Liveness
)
READINESS = Operation(
    method="GET",
    path="/readyz",
    summary="Check whether this node can serve requests.",
    response=Readiness,
    codes=("not_ready",),
)
METRICS = Operation(method="GET", path="/metrics", summary="Get metrics for Prometheus.")
