"""The metrics of the node and the gateway, read from their counters when Prometheus scrapes them."""

from __future__ import annotations

import dataclasses
import time
from collections.abc import Iterator, Mapping
from operator import attrgetter

import msgspec

from coterie.api.cluster_symptoms import symptoms_of
from coterie.api.conditions import CONDITIONS
from coterie.config.certificates import Certificates
from coterie.gateway.events.watchers import Hub
from coterie.gateway.lanes import RequestLimits
from coterie.gateway.object_metrics import Reading
from coterie.gateway.object_symptoms import find_symptoms
from coterie.gateway.operations.route import Lane
from coterie.gateway.operations.usage import Usage
from coterie.gateway.routes.cluster import cluster_view
from coterie.net.limits import BUFFERS, UNSENT, Limits
from coterie.node.api import NodeApi
from coterie.node.capacity import measure_storage
from coterie.node.settings import SYNC_BOUNDS_S
from coterie.replication.engine import Engine
from coterie.storage.disk import OsDisk
from coterie.telemetry.log_queue import LogQueue
from coterie.telemetry.metrics import MetricValue

_SHARES_MAX = 10
"""Principals of each quota that have their own series."""

_WARNINGS_MAX = 100
"""Objects with the same problem that have a series."""


def node_metrics(node: NodeApi) -> Iterator[MetricValue]:
    """Yield the metrics of the node, its peers and the replicated state."""
    status = node.status()
    here = next(each for each in status.nodes if each.id == status.node)
    labels = {
        "cluster": status.cluster,
        "cluster_id": status.cluster_id or "",
        "version": here.version,
    }
    yield MetricValue("coterie_info", "The cluster and the version of this node.", 1, labels)
    members = sum(each.member != "none" for each in status.nodes)
    yield MetricValue("coterie_members", "Voters and learners.", members)
    yield MetricValue("coterie_voters", "Members that count in majorities.", len(status.voters))
    yield MetricValue(
        "coterie_failures_tolerated", "How many more voters may fail.", status.failures_tolerated
    )
    yield MetricValue(
        "coterie_last_backup_timestamp_seconds",
        "Start of the last complete backup of the cluster; 0 if there was none.",
        max(each.backup_at_ms or 0 for each in status.nodes) / 1000,
    )
    yield MetricValue("coterie_raft_term", "Term of this node.", status.term)
    yield MetricValue(
        "coterie_raft_commit_index",
        "Last log position that is known to be committed.",
        status.commit,
    )
    yield MetricValue("coterie_raft_applied_index", "Last applied log position.", status.applied)
    yield MetricValue(
        "coterie_raft_is_leader", "1 if this node is the leader.", status.role == "leader"
    )
    yield MetricValue(
        "coterie_raft_has_leader", "1 if this node knows a leader.", status.leader is not None
    )
    yield MetricValue("coterie_ready", "1 if this node can serve requests.", status.ready)
    yield MetricValue(
        "coterie_problems",
        "Faults that a restart or a lost connection would turn into a failure.",
        len(here.problems),
    )
    if status.stale_ms is not None:
        yield MetricValue(
            "coterie_stale_seconds",
            "Maximum age of the state of this node.",
            status.stale_ms / 1000,
        )
    yield MetricValue(
        "coterie_memory_ratio", "Resident memory, as a share of memory_max.", status.memory
    )
    yield MetricValue("coterie_level", "Feature level of the cluster.", status.level)
    yield MetricValue(
        "coterie_diverged_nodes",
        "Nodes whose state differs from that of this node, or 1 if this node has a wrong state.",
        sum(node.diverged for node in status.nodes),
    )
    peers = [peer for peer in status.nodes if peer.id != status.node]
    name, meaning = "coterie_peer_connected", "1 if this node is connected to the peer."
    yield from (MetricValue(name, meaning, peer.connected, {"peer": peer.id}) for peer in peers)
    name = "coterie_peer_lag_entries"
    meaning = "Committed entries that the peer has not applied, as last reported."
    yield from (MetricValue(name, meaning, peer.lag, {"peer": peer.id}) for peer in peers)
    name = "coterie_peer_clock_skew_seconds"
    meaning = "Difference between the wall clocks of the peer and of this node."
    for peer in peers:
        if peer.clock_skew_ms is not None:
            yield MetricValue(name, meaning, peer.clock_skew_ms / 1000, {"peer": peer.id})
    for kind, count in msgspec.structs.asdict(node.machine.counts()).items():
        yield MetricValue(f"coterie_machine_{kind}", f"Replicated state: {_words(kind)}.", count)
    oldest = node.machine.requests.keys.oldest
    yield MetricValue(
        "coterie_oldest_idempotency_key_age_seconds",
        "Age of the oldest Idempotency-Key that is stored, in cluster time.",
        0 if oldest is None else (node.machine.now_ms - oldest.settled_ms) / 1000,
    )
    yield MetricValue("coterie_requests_under_way", "Requests in progress.", node.in_progress)
    yield MetricValue(
        "coterie_requests_parked", "Requests that wait, for example for a lock.", node.parked
    )
    counts = dataclasses.asdict(node.counters)
    yield MetricValue(
        "coterie_disk_sync_seconds",
        "Duration of the disk syncs.",
        node.counters.sync_seconds,
        buckets=dict(zip(SYNC_BOUNDS_S, counts.pop("sync_buckets"), strict=True)),
    )
    for kind, count in counts.items():
        meaning = f"Since the start of the process: {_words(kind)}."
        yield _counter(f"coterie_node_{kind}", meaning, count)


def warning_metrics(node: NodeApi) -> Iterator[MetricValue]:
    """Yield the series for the alerts. The leader has the best view, so other nodes report only on themselves."""
    name, unchecked = "coterie_warning", "coterie_warnings_incomplete"
    yield MetricValue(name, "A problem of the overview, with its value.", None)
    yield MetricValue(unchecked, "1 if a kind has too many objects to examine them all.", None)
    view = cluster_view(node)
    is_leader = view.leader == view.node and view.ready
    # One thing can have several symptoms of a condition, but only one series.
    values = {
        (one.reason, one.name): one.value
        for one in symptoms_of(view)
        if is_leader or (one.condition.kind, one.name) == ("node", view.node)
    }
    if is_leader:
        found = find_symptoms(Reading(node.machine, node.now_ms(), node.wall_ms()))
        for reason in found.values:
            for thing, value in found.worst(reason, _WARNINGS_MAX).items():
                values[reason, thing] = value
        yield from (MetricValue(unchecked, "", 1, {"kind": kind}) for kind in found.incomplete)
    for (reason, thing), value in values.items():
        labels = {CONDITIONS[reason].kind: thing} if thing else {}
        yield MetricValue(name, "", value, {"reason": reason, **labels})


def storage_metrics(engine: Engine, disk: OsDisk) -> Iterator[MetricValue]:
    """Yield the metrics of the log, the newest snapshot and the disk."""
    yield MetricValue(
        "coterie_elections_started",
        "Elections in which this node was a candidate.",
        engine.elections_started,
        only_rises=True,
    )
    yield MetricValue(
        "coterie_snapshot_failing",
        "1 if the last attempt to write a snapshot has failed.",
        int(engine.snapshot_error is not None),
    )
    used = measure_storage(engine, disk)
    if used is None:
        return
    free_bytes, log_bytes, size = used.disk_free_bytes, used.log_bytes, used.snapshot_bytes
    yield MetricValue("coterie_disk_free_bytes", "Free space for the data folder.", free_bytes)
    yield MetricValue(
        "coterie_data_files_missing",
        "1 if files of the data folder were deleted or replaced.",
        int(used.missing_file is not None),
    )
    yield MetricValue("coterie_log_bytes", "Size of the log since the last snapshot.", log_bytes)
    if size is not None and used.snapshot_at_ms is not None:
        age_s = max(0.0, time.time() - used.snapshot_at_ms / 1000)
        yield MetricValue("coterie_snapshot_bytes", "Size of the newest snapshot.", size)
        yield MetricValue("coterie_snapshot_age_seconds", "Age of the newest snapshot.", age_s)


def log_metrics(queue: LogQueue) -> Iterator[MetricValue]:
    """Yield the metrics of the log messages."""
    yield _counter(
        "coterie_log_lines_dropped", "Log messages that could not be written.", queue.dropped
    )


def certificate_metrics(certificates: Mapping[str, Certificates]) -> Iterator[MetricValue]:
    """Yield the metrics of the certificates, which are given by setting."""
    for setting, certificate in certificates.items():
        yield MetricValue(
            "coterie_tls_certificate_expires_seconds",
            "Expiry time of the certificate, in seconds since 1970; 0 if it has expired.",
            certificate.expires_s,
            {"setting": setting},
        )


def gateway_metrics(
    connections: Limits, admission: RequestLimits, hub: Hub, channels: int
) -> Iterator[MetricValue]:
    """Yield the metrics of the HTTP server."""
    received, unsent = {BUFFERS, connections.received}, {UNSENT, connections.unsent}
    yield MetricValue("coterie_http_connections", "Open connections.", len(connections))
    yield MetricValue("coterie_http_channels", "Open connections that are channels.", channels)
    for number, lane in enumerate(admission.lanes):
        labels = {"lane": Lane(number).name.lower()}
        yield MetricValue(
            "coterie_http_in_progress", "Requests in progress, by lane.", lane.total, labels
        )
    yield _counter(
        "coterie_http_refused", "Requests refused because of a limit.", admission.all_refused
    )
    yield _counter(
        "coterie_http_rate_limited",
        "Requests refused because of the rate of a role.",
        admission.rate_limited,
    )
    yield _counter(
        "coterie_http_connections_refused",
        "Connections refused because of the limit.",
        connections.refused + connections.quota.refused,
    )
    yield _counter(
        "coterie_http_connections_evicted",
        "Slow or idle connections closed to accept others.",
        connections.evicted,
    )
    yield MetricValue(
        "coterie_buffered_request_bytes",
        "Memory of incomplete requests on all ports.",
        sum(buffers.quota.total for buffers in received),
    )
    yield _counter(
        "coterie_buffered_requests_evicted",
        "Connections closed because incomplete requests used too much memory.",
        sum(buffers.evicted for buffers in received),
    )
    yield MetricValue(
        "coterie_unsent_bytes",
        "Memory of responses that their clients have not read.",
        sum(buffers.quota.total for buffers in unsent),
    )
    yield _counter(
        "coterie_unsent_evicted",
        "Connections closed because unread responses used too much memory.",
        sum(buffers.evicted for buffers in unsent),
    )
    yield MetricValue("coterie_http_watchers", "Streams of events.", len(hub))
    yield _counter(
        "coterie_http_watchers_refused",
        "Streams of events refused because of the limit.",
        hub.quota.refused,
    )
    yield _counter(
        "coterie_http_watchers_cut",
        "Streams of events ended because their clients read too slowly.",
        hub.too_slow,
    )


def share_metrics(usage: Usage) -> Iterator[MetricValue]:
    """Yield the use of each quota, and the shares of the principals that use the most."""
    quotas = usage.quotas()
    for name, meaning, value_of in (
        ("coterie_shared_limit", "Size of a quota that clients share.", attrgetter("limit")),
        ("coterie_shared_used", "Use of a quota by all clients.", attrgetter("total")),
        ("coterie_shared_anonymous", "Use by clients without a token.", attrgetter("of_strangers")),
    ):
        for quota in quotas:
            yield MetricValue(name, meaning, value_of(quotas[quota]), {"quota": quota})
    shares = [share for share in usage.largest(_SHARES_MAX) if share.principal]
    for name, meaning, value_of in (
        (
            "coterie_principal_used",
            "Use of a quota by one of its largest users.",
            attrgetter("used"),
        ),
        (
            "coterie_principal_limit",
            "How much of a quota a principal may use now.",
            attrgetter("limit"),
        ),
    ):
        yield MetricValue(name, meaning, None)
        for share in shares:
            labels = {"quota": share.quota, "principal": share.principal}
            yield MetricValue(name, meaning, value_of(share), labels)


def _counter(name: str, meaning: str, value: int) -> MetricValue:
    return MetricValue(name, meaning, value, only_rises=True)


def _words(name: str) -> str:
    return name.replace("_", " ")
