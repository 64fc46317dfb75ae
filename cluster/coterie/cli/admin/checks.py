"""Checks of `coterie doctor`. Each returns findings; none leaves anything behind."""

from __future__ import annotations

import errno
import os
import resource
import shutil
import socket
import statistics
import tempfile
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Literal, NamedTuple

from coterie.api.cluster_symptoms import lack_of_cpu
from coterie.api.conditions import CONDITIONS, WarningGroup, reaches
from coterie.api.schema.durations import roughly
from coterie.cli.admin.status import (
    FINISH_UPGRADE,
    KEEP_ONE_CLUSTER,
    best_of,
    can_finish_upgrade,
    judge,
    role_of,
    several_clusters,
    symptoms_in,
    warning_texts,
)
from coterie.client.rpc.responses import ClusterView
from coterie.config.certificates import EXPIRES_SOON_S, load_all, validity_text
from coterie.config.settings import Config, ConfigError
from coterie.config.values import Address
from coterie.fronts.registry import RIGHTS
from coterie.gateway.credentials.principals import Principal
from coterie.host import cpu, floors
from coterie.host.clock import SKEW_MS_MAX, monotonic
from coterie.node.peers import round_trip_problems, why_round_trips_are_long
from coterie.storage.disk import DiskFailed, DiskLocked, OsDisk
from coterie.storage.identity import OtherFormat, check_format, why_refused
from coterie.version import describe_format

State = Literal["ok", "warning", "wrong"]

SYNCS = 20
SYNC_MS_SLOW = CONDITIONS["disk_slow"].threshold
"""Every write waits for one sync on a majority of nodes."""
SYNC_MS_BAD = 200.0
"""Half of the shortest default election timeout."""
FILES_FEW = 4_096


class Finding(NamedTuple):
    """The result of one check.

    Attributes:
        hint: how to fix it; may be empty if the state is ok.
    """

    check: str
    state: State
    found: str
    hint: str = ""


def data_folder(config: Config) -> list[Finding]:
    """Check that the current user can write to the data folder, or create it, and its format."""
    try:
        check_format(config.data)
    except OtherFormat as error:
        return [Finding("data folder", "wrong", f"it {describe_format(error.found)}", error.advice)]
    if why := why_refused(config.data):
        return [Finding("data folder", "wrong", why)]
    folder = nearest(config.data)
    if not os.access(folder, os.W_OK | os.X_OK):
        fix = (
            "make the node's user its owner"
            if config.data.exists()
            else f"create {config.data} for the node's user"
        )
        return [
            Finding(
                "data folder",
                "wrong",
                f"{folder} is not writable for user {os.getuid()}",
                f"{fix}, and run the doctor as that user",
            )
        ]
    note = "" if config.data.exists() else " (created at the first start)"
    return [Finding("data folder", "ok", f"{config.data}{note}")]


def disk_space(config: Config) -> list[Finding]:
    """Check that there is space for the journal and for two snapshots."""
    usage = shutil.disk_usage(nearest(config.data))
    needed = 2 * (config.segment_bytes + config.snapshot_bytes)
    found = f"{usage.free / 2**30:.1f} of {usage.total / 2**30:.1f} GiB free"
    hint = "free some space, or use a larger disk: a node stops when its disk is full"
    if usage.free < needed:
        found = f"{found}; the node needs {needed / 2**30:.1f} GiB"
        return [Finding("disk space", "wrong", found, hint)]
    state: State = "warning" if reaches("disk_low", -usage.free) else "ok"
    return [Finding("disk space", state, found, hint if state != "ok" else "")]


def sync_speed(config: Config) -> list[Finding]:
    """Measure how long the disk takes to sync 4 KiB, without the waits for a processor."""
    folder = nearest(config.data)
    times_ms = []
    try:
        with tempfile.TemporaryDirectory(prefix=".coterie-doctor-", dir=folder) as scratch:
            disk = OsDisk(Path(scratch))
            try:
                file = disk.create("probe")
                for _ in range(SYNCS):
                    file.append(bytes(4_096))
                    waited_s, began_s = cpu.waited_seconds(), monotonic()
                    file.sync()
                    took_s = monotonic() - began_s - (cpu.waited_seconds() - waited_s)
                    times_ms.append(max(took_s, 0.0) * 1_000)
                file.close()
            finally:
                disk.close()
    except (OSError, DiskFailed, DiskLocked) as error:
        return [Finding("disk sync", "wrong", str(error), "check that the node can write there")]
    median_ms, worst_ms = statistics.median(times_ms), max(times_ms)
    found = f"median {median_ms:.1f} ms, maximum {worst_ms:.1f} ms"
    hint = "use a separate disk for data, ideally an SSD with power-loss protection"
    if median_ms >= SYNC_MS_BAD:
        return [Finding("disk sync", "wrong", f"{found}: this causes elections", hint)]
    state: State = "warning" if median_ms >= SYNC_MS_SLOW else "ok"
    return [Finding("disk sync", state, found, hint if state != "ok" else "")]


def certificate(config: Config, now_s: float) -> list[Finding]:
    """Check the certificates for other nodes and for clients."""
    check = "certificate"
    try:
        certificates = load_all(config)
    except ConfigError as error:
        return [Finding(check, "wrong", "; ".join(error.problems))]
    findings = []
    for each in certificates.values():
        left_s = each.expires_s - now_s
        found = f"{each.expiring} {validity_text(each.expires_s, now_s)}"
        state: State = "ok" if left_s >= EXPIRES_SOON_S else "warning" if left_s > 0 else "wrong"
        hint = "renew it on every node; running nodes load the new files within seconds"
        findings.append(Finding(check, state, found, "" if state == "ok" else hint))
    return findings


def libraries() -> list[Finding]:
    """Report libraries with which `coterie serve` does not start."""
    problem = floors.problem()
    return [Finding("libraries", "wrong", problem.found, problem.fix)] if problem else []


def open_files() -> list[Finding]:
    """Check the limit of open files: each client uses one."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if hard != resource.RLIM_INFINITY and hard < FILES_FEW:
        hint = "increase the limit (LimitNOFILE= of the unit, or ulimit -Hn)"
        return [Finding("open files", "warning", f"limit {hard}", hint)]
    limit = "no limit" if hard == resource.RLIM_INFINITY else f"limit {hard}"
    return [Finding("open files", "ok", limit)]


def addresses(config: Config, *, is_running: bool) -> list[Finding]:
    """Check that the node can listen on its addresses.

    Args:
        is_running: the node is running, so that its addresses are in use.
    """
    listeners = {"http": config.http, "listen": config.listen}
    listeners |= {f"front {name}": address for name, address in config.fronts.items()}
    return [_address(name, at, is_running=is_running) for name, at in listeners.items()]


def _address(name: str, address: Address, *, is_running: bool) -> Finding:
    check = f"port {name}"
    try:
        (family, _, _, _, where), *_ = socket.getaddrinfo(
            address.host, address.port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )
        with socket.socket(family, socket.SOCK_STREAM) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind(where)
            # Without this, two sockets could bind to the same port.
            probe.listen(1)
    except socket.gaierror as error:
        return Finding(check, "wrong", f"{address}: {error.strerror}", "correct the host name")
    except OSError as error:
        if error.errno == errno.EADDRINUSE and is_running:
            return Finding(check, "ok", f"{address}, in use by the running node")
        hints = {
            errno.EADDRINUSE: "stop the process that uses it (ss -ltnp), or choose another port",
            errno.EADDRNOTAVAIL: "use the address of an interface of this machine",
            errno.EACCES: "use a port above 1023, or grant CAP_NET_BIND_SERVICE",
        }
        why = error.strerror or str(error)
        return Finding(check, "wrong", f"{address}: {why}", hints.get(error.errno or 0, ""))
    return Finding(check, "ok", f"{address}, free")


def cluster_health(
    states: Mapping[str, ClusterView], failures: Mapping[str, str], config: Config | None
) -> list[Finding]:
    """Check the leader, missing and slow nodes, versions, round trips, and whether all states are equal.

    Args:
        states: view of the cluster by endpoint.
        failures: errors of the other endpoints.
        config: settings of this node, if it is checked as well.
    """
    if conflict := several_clusters(states):
        return [Finding("cluster", "wrong", conflict, KEEP_ONE_CLUSTER)]
    best = best_of(list(states.values()))
    findings = [Finding("cluster", "wrong", *problem) for problem in judge(best, failures)[1]]
    if best is None:
        return findings
    if config is not None and best.cluster != config.cluster:
        found = f"the cluster's name is {best.cluster}, but this node has {config.cluster}"
        findings.append(
            Finding("cluster", "wrong", found, "use the same cluster name on all nodes")
        )
    if not findings:
        names = ", ".join(
            f"{node.id} (learner)" if role_of(node) in {"learner", "joining"} else node.id
            for node in best.nodes
        )
        found = f"leader {best.leader}, term {best.term}; nodes: {names}"
        findings.append(Finding("cluster", "ok", found))
    findings += _lags(best) + _versions(best) + _round_trips(best)
    # For a node that is down, the view still has the index and the digest from before its failure.
    responding = {state.node for state in states.values()}
    current = [node for node in best.nodes if node.state != "unreachable" or node.id in responding]
    compared = sum(node.applied == best.applied and bool(node.digest) for node in current)
    if all(one.reason != "node_diverged" for one in symptoms_in(best)):
        found = (
            f"no state differs; {compared} of {len(best.nodes)} nodes are at index {best.applied}"
        )
        findings.append(Finding("digests", "ok", found))
    return findings


def front_rights(config: Config, rights: Iterable[str] | None) -> list[Finding]:
    """Check that `front_role` allows all requests of the fronts.

    Args:
        rights: the rights of that role; None if it does not exist.
    """
    check, role = "front role", config.front_role
    needed = {name: RIGHTS[name] for name in config.fronts if name in RIGHTS}
    words = " ".join(f'"{right}"' for right in dict.fromkeys((*(rights or ()), *needed.values())))
    hint = f"to allow all requests: coterie roles set {role} {words}"
    if rights is None:
        return [Finding(check, "wrong", f'there is no role "{role}"', hint)]
    principal, findings = Principal(role, rights), []
    for name, right in needed.items():
        verb, _, objects = right.partition(" ")
        kind, _, prefix = objects.partition("/")
        if not principal.may(verb, kind, prefix):
            found = f'"{role}" lacks the right "{right}", so {name} refuses some or all requests'
            findings.append(Finding(check, "warning", found, hint))
    return findings or [Finding(check, "ok", f'"{role}" allows all requests')]


def warnings(groups: Iterable[WarningGroup], unchecked: Iterable[str]) -> list[Finding]:
    """Return the warnings of the overview as findings."""
    findings = [
        Finding(group.title.lower(), "wrong" if group.severity == "critical" else "warning", *texts)
        for group in groups
        for texts in warning_texts(group)
    ]
    return findings + [Finding("not checked", "warning", what) for what in unchecked]


def _has_late_node(best: ClusterView) -> bool:
    return any(one.reason in {"node_lags", "node_not_ready"} for one in symptoms_in(best))


def _lags(best: ClusterView) -> list[Finding]:
    """Return the lag, unless it is unknown or has a warning with its cause."""
    lags_ms = [node.lag_ms for node in best.nodes if node.lag_ms is not None]
    if _has_late_node(best) or not lags_ms:
        return []
    return [Finding("lag", "ok", f"at most {roughly(max(lags_ms))}" if any(lags_ms) else "none")]


def _versions(best: ClusterView) -> list[Finding]:
    found: dict[str, list[str]] = {}
    for node in best.nodes:
        if node.version:
            found.setdefault(node.version, []).append(node.id)
    text = "; ".join(f"{version}: {', '.join(nodes)}" for version, nodes in sorted(found.items()))
    if len(found) > 1:
        hint = "finish the upgrade, one node at a time, the leader last"
        return [Finding("versions", "warning", text, hint)]
    if can_finish_upgrade(best):
        text += "; the upgrade is not finished, so some fixes and features are off"
        return [Finding("versions", "warning", text, FINISH_UPGRADE)]
    return [Finding("versions", "ok", text or "unknown")]


def _round_trips(best: ClusterView) -> list[Finding]:
    hint = (
        "set round_trip_ms to the longest round trip, the same on all voters; restart one at a time"
    )
    problems = round_trip_problems(best.nodes).values()
    findings = [Finding("distance", "warning", problem, hint) for problem in problems]
    measured = [ms for node in best.nodes if (ms := node.measured_round_trip_ms) is not None]
    if findings or not measured:
        return findings
    causes = {why_round_trips_are_long(node, best.nodes) for node in best.nodes} - {None}
    if not causes:
        return [Finding("distance", "ok", f"round trips of at most {max(measured)} ms")]
    # The warning about a late node names its cause already.
    if _has_late_node(best):
        return []
    found = f"round trips take {max(measured)} ms"
    reached = (node for node in best.nodes if node.state != "unreachable")
    node = max(reached, key=lambda node: node.measures.get("cpu_wait", -1))
    if causes == {"cpu"} and (cause := lack_of_cpu(node.id, node.measures)):
        return [Finding("cpu", "warning", f"{found}, and {cause[0]}", cause[1])]
    return [
        Finding(
            "network", "warning", found, "check the bandwidth between the nodes, and their load"
        )
    ]


def clock_skew(ahead_ms: Mapping[str, int]) -> list[Finding]:
    """Compare wall clocks. Schedules depend on them, leases do not.

    Args:
        ahead_ms: how far the clock of each node is ahead of this machine's, precise to a second.
    """
    off = {name: ms for name, ms in ahead_ms.items() if abs(ms) > SKEW_MS_MAX}
    hint = "synchronize the clocks with NTP (timedatectl set-ntp true); locks do not depend on it"
    findings = [
        Finding("clock", "warning", f"{name} differs by {off_ms / 1_000:+.0f} s", hint)
        for name, off_ms in off.items()
    ]
    if not findings and ahead_ms:
        found = f"less than {SKEW_MS_MAX / 1_000:.0f} s difference: {', '.join(ahead_ms)}"
        return [Finding("clock", "ok", found)]
    return findings


def nearest(path: Path) -> Path:
    """Return the path, or its closest parent that exists."""
    path = path.absolute()
    while not path.exists():
        path = path.parent
    return path


def worst(findings: Iterable[Finding]) -> State:
    """Return the worst state of all findings."""
    states = {finding.state for finding in findings}
    return "wrong" if "wrong" in states else "warning" if "warning" in states else "ok"
