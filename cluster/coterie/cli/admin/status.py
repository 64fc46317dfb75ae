"""`coterie status`: the health of the cluster."""

from __future__ import annotations

import itertools
import threading
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

import click
import msgspec
from msgspec.structs import replace

from coterie.api.cluster import mebibytes
from coterie.api.schema.durations import roughly
from coterie.cli.support import exits, rendering
from coterie.cli.support.options import (
    Duration,
    blocking_client,
    cluster_options,
    exit_with,
    setting,
    timeout_option,
)
from coterie.cli.support.rendering import FORMATS, table
from coterie.client.rpc import operations
from coterie.client.rpc.environment import hosts_of
from coterie.client.rpc.known_cluster import conflict_of
from coterie.client.rpc.responses import ClusterView, NodeView
from coterie.client.rpc.retry import UNREACHABLE_HINT, Policy
from coterie.errors import CoterieError, Refused, WrongCluster
from coterie.host.clock import wall_ms

POLL_S = 0.2
DISK_FULL_BYTES = 1 << 20
# Two dead name servers delay a lookup by 10 s.
DNS_S_MAX = 15.0
HEALTHY, DEGRADED, UNKNOWN, UNAVAILABLE = 0, 1, 2, 4
VERDICTS = {
    HEALTHY: "healthy",
    DEGRADED: "degraded",
    UNKNOWN: "unknown",
    UNAVAILABLE: "unavailable",
}
KEEP_ONE_CLUSTER = (
    "each can grant the same lock: find the cluster with your data (coterie status --endpoints URL), and "
    "stop the nodes of the others, or correct the endpoints"
)
FINISH_UPGRADE = "if the new version works well, run: coterie upgrade finish"
_START_NODES = "start the nodes that are down, and check their logs"
_DENIED = "access denied"
_SIGN_IN = 'set COTERIE_ACCESS_TOKEN to a token with the right "read cluster"'

EPILOG = """
\b
Examples:
  coterie status
  coterie status --wait 1m                        # after the restart of a node
  coterie status --endpoints 10.0.0.1:7101 -o json | jq -r .leader

Exit codes: 0 healthy, 1 degraded (it serves requests, but has a problem), 2 unknown (access is denied),
4 unavailable (no leader, no node responds, or the endpoints belong to different clusters). A full cluster is
reported, but can be healthy, so that its nodes can be restarted one by one with more memory or disk.
"""


class Problem(NamedTuple):
    """Why the cluster is not healthy, and the advice that `coterie doctor` adds."""

    reason: str
    advice: str


@click.command("status", epilog=EPILOG)
@cluster_options
@timeout_option("Time limit for each endpoint.", "3s")
@setting("--wait wait_ms", Duration(), "0s", "Wait for a healthy cluster, at most this time.")
@setting(
    "-o --output",
    click.Choice(FORMATS),
    "table",
    "Output format; name prints only the name of the leader.",
)
def command(endpoints: tuple[str, ...], timeout_ms: int, wait_ms: int, output: str) -> None:
    """Show the state of the cluster: its leader, the progress of each node, and problems."""
    wait_for_dns(endpoints)
    end_s = time.monotonic() + wait_ms / 1000
    while True:
        states, failures = request_states(endpoints, timeout_ms)
        best = best_of(list(states.values()))
        verdict, problems = judge(best, failures)
        reasons = [problem.reason for problem in problems]
        lagging = [
            f"{state.node} at {url} is not ready: {state.why_not_ready}"
            for url, state in states.items()
            if state.ready is False
        ]
        if verdict == HEALTHY and lagging:
            verdict, reasons = DEGRADED, lagging
        if conflict := several_clusters(states):
            best, verdict, reasons = None, UNAVAILABLE, [conflict, KEEP_ONE_CLUSTER]
        if verdict in {HEALTHY, UNKNOWN} or time.monotonic() >= end_s:
            break
        time.sleep(POLL_S)
    health = {"health": VERDICTS[verdict], "reasons": reasons, "failures": failures}
    view = health | ({} if best is None else msgspec.to_builtins(best))
    leader = best.leader if best else None
    rendering.echo(output, view, name=leader, text=_as_table(best, verdict, reasons))
    if not states:
        click.echo(_SIGN_IN if verdict == UNKNOWN else UNREACHABLE_HINT, err=True)
    exit_with(verdict)


def several_clusters(states: Mapping[str, ClusterView]) -> str | None:
    """Describe which node belongs to which cluster, if there are several."""
    if conflict := conflict_of((f"{s.node} {url}", s.cluster_id) for url, s in states.items()):
        return conflict
    # An old copy has the id of its cluster, but leads the members of that time.
    ready = {url: state for url, state in states.items() if state.ready and state.leader}
    for (url, one), (other_url, other) in itertools.combinations(ready.items(), 2):
        if one.leader not in _names(other) and other.leader not in _names(one):
            return (
                f"the endpoints belong to two clusters with one id: {url} has the members "
                f"{', '.join(_names(one))}, and {other_url} has {', '.join(_names(other))}; one was "
                "started from an old copy of a data folder"
            )
    return None


def _names(state: ClusterView) -> list[str]:
    return [node.id for node in state.nodes]


def best_of(states: list[ClusterView]) -> ClusterView | None:
    """Return the most reliable view: with a leader, of the newest term, from the leader itself.

    It contains the position that each node reports of itself, which is newer than that at the leader.
    """
    if not states:
        return None
    best = max(
        states,
        key=lambda state: (
            state.leader is not None,
            state.term,
            state.leader == state.node,
            state.applied,
        ),
    )
    # Two processes may have one name.
    own = {(n.id, n.http): state for state in states for n in state.nodes if n.id == state.node}
    nodes = [
        replace(node, applied=at.applied, lag=max(0, best.commit - at.applied), digest=at.digest)
        if (at := own.get((node.id, node.http)))
        else node
        for node in best.nodes
    ]
    if best.leader is None:
        # The change that prevents an election may have reached only some nodes.
        changed = max((state.uncommitted_voters for state in states), key=len)
        best = replace(best, uncommitted_voters=changed)
    return replace(best, nodes=nodes)


def judge(best: ClusterView | None, failures: Mapping[str, str]) -> tuple[int, list[Problem]]:
    """Return the verdict and its reasons.

    Args:
        best: the most reliable view; None if no node responded.
        failures: errors by endpoint.
    """
    denied = {url: why for url, why in failures.items() if why.startswith(_DENIED)}
    silent = {
        url: f"{url} does not respond: {why}" for url, why in failures.items() if url not in denied
    }
    problems = [] if best is None else list(_problems(best, silent))
    problems += [Problem(reason, _START_NODES) for reason in silent.values()]
    problems += [Problem(f"{url}: {why}", _SIGN_IN) for url, why in denied.items()]
    if best is None and denied:
        return UNKNOWN, problems
    if best is None or best.leader is None:
        return UNAVAILABLE, problems
    return (DEGRADED if problems else HEALTHY), problems


def _problems(best: ClusterView, silent: dict[str, str]) -> Iterator[Problem]:
    """Yield the problems in a view.

    Args:
        silent: errors by endpoint. Those of unreachable nodes are removed, and reported with the node.
    """
    if is_empty(best):
        yield Problem(
            f"{best.node} knows no members: {best.why_not_ready}",
            "see coterie init --help, and coterie members --help",
        )
        return
    if best.leader is None:
        yield Problem(f"no leader, according to {best.node}: writes are not possible", _START_NODES)
    yield from _unfinished_changes(best)
    for node in best.nodes:
        if node.member == "lost":
            hint = f"run coterie members replace {node.id}"
            if best.leader is None:
                hint += (
                    " when there is a leader; if most voters have lost theirs, run coterie recover"
                )
            yield Problem(
                f"{node.id} has lost its data: {hint}",
                "or start it with its own disk, if that still exists; never with a copy",
            )
        elif node.state in {"unreachable", "candidate"} or node.connected is False:
            reason = f"{node.id} is {node.state or 'unreachable'}"
            if why := silent.pop(node.http or "", None):
                yield Problem(f"{reason}: {why}", _START_NODES)
            elif why := best.refusals.get(node.id):
                yield Problem(f"{reason}: {why}", "check its address, settings and data folder")
            else:
                yield Problem(reason, _START_NODES)
        elif node.why_not_ready and best.leader and node.member != "joining" and not node.diverged:
            yield Problem(
                f"{node.id} is not ready: {node.why_not_ready}",
                "wait before you stop another node; if this does not end, see its log",
            )
    for one, other in best.missing_connections:
        yield Problem(
            f"{one} and {other} have no connection, and may elect no leader if this one fails: compare "
            "their addresses with coterie members, and run coterie members update after a move",
            "correct the addresses, or the firewall between them",
        )
    for index, names in diverged(best).items():
        yield Problem(
            f"nodes have diverged at index {index}: {', '.join(names)} differ",
            "if you have just upgraded the node that differs from the others, go back to the earlier "
            "version; otherwise stop it, keep its data, and replace it",
        )
    for node in best.nodes:
        yield from _reported_by(node, best)
    if best.failures_tolerated == 0 and best.voters and len(best.nodes) > 1:
        yield Problem(
            f"the cluster tolerates no failure of a voter ({', '.join(best.voters)}): repair failed "
            "voters, or have at least three (coterie members promote, coterie members add)",
            "coterie members shows the role of each node",
        )


def _unfinished_changes(best: ClusterView) -> Iterator[Problem]:
    """Yield the changes of the members that wait for unreachable voters."""
    if voters := best.uncommitted_voters:
        yield Problem(
            f"a change of the members is not committed: with it, the voters are {', '.join(voters)}, "
            f"and {len(voters) // 2 + 1} of them must run",
            f"{_START_NODES}; if too many are lost for good, run coterie recover",
        )
    for node in best.nodes:
        if node.why_not_promoted and best.leader is not None:
            yield Problem(
                f"{node.id} cannot become a voter: {node.why_not_promoted}",
                "it is then promoted automatically; see coterie members remove --help",
            )


def _reported_by(node: NodeView, best: ClusterView) -> Iterator[Problem]:
    """Yield the problems that a node has reported about itself."""
    is_outvoted = node.why_not_ready and (best.ready or node.id == best.node)
    if node.diverged and not is_outvoted:
        yield Problem(
            f"{node.id} and {best.node} have different states, and no majority has decided which is "
            "right: start all other nodes; during an upgrade, with the earlier version",
            "do not restart these two before",
        )
    elif node.diverged:
        advice = (
            "after an upgrade, go back; otherwise restart it, and replace it if this comes back"
        )
        versions = {one.version for one in best.nodes if one.version and not one.diverged}
        if others := versions - {node.version}:
            advice = (
                f"version {node.version} gives other results than {min(others)}, which most nodes run; "
                f"install {min(others)} on {node.id}, even if you have to go back"
            )
        yield Problem(
            f"{node.id} has a wrong state and does not serve requests: {advice}",
            "keep its data folder and its log for a bug report",
        )
    elif node.storage and node.storage.snapshot_error:
        yield Problem(
            f"{node.id} cannot write a snapshot, so its log grows: {node.storage.snapshot_error}",
            "nothing is lost, and it tries again; check its disk and memory, or report a bug",
        )
    elif node.storage and node.storage.disk_free_bytes < DISK_FULL_BYTES:
        yield Problem(f"the disk of {node.id} is full, so it may stop soon", "free some space")
    if node.storage and node.storage.missing_file:
        yield Problem(
            f"the file {node.storage.missing_file} of {node.id} was deleted or replaced, so a restart "
            "loses its data: run coterie backup now",
            "then start it with an empty data folder and replace it, one node at a time; or restore the backup",
        )
    if node.state != "unreachable":
        for problem in node.problems:
            yield Problem(f"{node.id}: {problem}", "correct this before you restart any node")
    if node.access is False and any(other.access for other in best.nodes):
        yield Problem(
            f"{node.id} has no access control, unlike other nodes: its clients may do everything",
            "set access = true, and restart it",
        )
    for name in node.expired_certificates:
        yield Problem(
            f"the certificate in {name} of {node.id} has expired: new connections fail",
            "replace the files; running nodes load them within seconds",
        )


def is_empty(state: ClusterView) -> bool:
    """Return whether the responding node belongs to no cluster."""
    return state.cluster_id is None and bool(state.why_not_ready)


def can_finish_upgrade(best: ClusterView) -> bool:
    """Return whether all nodes support a higher feature level than the cluster uses."""
    supported = min((node.newest_level or 0 for node in best.nodes), default=0)
    return best.leader is not None and supported > best.level


def diverged(best: ClusterView) -> dict[int, list[str]]:
    """Return, by log position, nodes that have applied the same entries but have different states."""
    digests: dict[int, dict[str, str]] = {}
    for node in best.nodes:
        if node.applied and node.digest:
            digests.setdefault(node.applied, {})[node.digest] = node.id
    return {index: sorted(found.values()) for index, found in digests.items() if len(found) > 1}


def role_of(node: NodeView) -> str | None:
    """Return the state of a node, or that it is not a voter."""
    is_other = node.member in {"learner", "joining"} and node.state == "follower"
    return node.member if is_other or node.member == "lost" else node.state


def wait_for_dns(endpoints: Iterable[str]) -> None:
    """Resolve the names of the endpoints before the time limit of a node begins."""
    from coterie.net import resolver

    resolver.prefetch(hosts_of(endpoints), DNS_S_MAX)


def request_each(
    endpoints: Iterable[str], timeout_ms: int
) -> dict[str, ClusterView | CoterieError]:
    """Request the view of every endpoint at the same time; return views or errors by URL."""
    # A retry would hide a problem.
    policy = Policy(attempt_ms=timeout_ms, connect_ms=timeout_ms, attempts_max=1)
    clients = {url: blocking_client([url], timeout_ms, policy) for url in endpoints}
    results: dict[str, ClusterView | CoterieError] = {}

    def request(url: str) -> None:
        try:
            results[url] = clients[url].send(operations.get_cluster())
        except CoterieError as error:
            results[url] = error

    threads = [threading.Thread(target=request, args=(url,), daemon=True) for url in clients]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return {url: results[url] for url in clients}


def request_states(
    endpoints: Iterable[str], timeout_ms: int
) -> tuple[dict[str, ClusterView], dict[str, str]]:
    """Like `request_each`, but return the views apart from descriptions of the errors."""
    states, failures = {}, {}
    for url, result in request_each(endpoints, timeout_ms).items():
        if isinstance(result, ClusterView):
            states[url] = result
            continue
        why = result.detail.removeprefix(f"{url}: ")
        if result.code.startswith("http_"):
            why = f"unexpected status {result.code[5:]}: this address is not that of a node"
        elif isinstance(result, Refused) and result.status in {401, 403}:
            why = f"{_DENIED}: {why}"
        hint = exits.address_hint(result)
        failures[url] = why if hint is None else f"{why}; {hint}"
    return states, failures


def check_one_cluster(endpoints: Sequence[str]) -> None:
    """Raise WrongCluster if the endpoints belong to several clusters. Clients check this only for writes."""
    if len(endpoints) > 1 and (conflict := several_clusters(request_states(endpoints, 1_000)[0])):
        raise WrongCluster(f"{conflict}; use the endpoints of one cluster")


def _as_table(best: ClusterView | None, verdict: int, reasons: list[str]) -> str:
    lines = []
    if best is not None:
        full = ", but FULL" if best.why_full else ""
        lines.append(
            f"cluster {best.cluster}: {VERDICTS[verdict]}{full}, leader {best.leader or '-'}, "
            f"term {best.term}, commit {best.commit} (source: {best.node})"
        )
        rows = [
            (
                node.id,
                role_of(node),
                node.http,
                node.applied,
                node.lag,
                None if node.last_heard_ms is None else roughly(node.last_heard_ms),
                node.version,
            )
            for node in best.nodes
        ]
        head = ("NODE", "STATE", "HTTP", "APPLIED", "LAG", "HEARD", "VERSION")
        lines += [table(head, rows), *_summary(best), *_memory(best)]
        if can_finish_upgrade(best):
            lines.append(f"the upgrade is not finished; {FINISH_UPGRADE}")
        if best.why_full:
            lines.append(f"! new data is refused: {best.why_full}")
    else:
        lines.append(VERDICTS[verdict])
    lines.extend(f"! {reason}" for reason in reasons)
    return "\n".join(lines)


def _summary(best: ClusterView) -> list[str]:
    """Return lines about the voters, the last backup and priorities; none if the node does not know them."""
    voters, tolerated = len(best.voters), best.failures_tolerated
    if not voters:
        return []
    backup = "none"
    if at_ms := max(node.backup_at_ms or 0 for node in best.nodes):
        backup = f"{roughly(max(0, wall_ms() - at_ms))} ago"
    failures = f"{tolerated} failures" if tolerated > 1 else f"{tolerated or 'no'} failure"
    lines = [
        f"{voters} voter{'s' * (voters > 1)}, tolerates {failures}; cluster id {best.cluster_id}",
        f"last backup: {backup}",
    ]
    if priorities := [f"{n.id} has {n.leader_priority}" for n in best.nodes if n.leader_priority]:
        lines.append(f"leader priority: {', '.join(priorities)}")
    return lines


def _memory(best: ClusterView) -> list[str]:
    """Return lines about the memory of the state, without amounts that are too small to matter."""
    use = best.memory_use
    if use is None or not best.voters:
        return []
    lines = [f"memory: objects use {mebibytes(use.used_bytes)} of {mebibytes(use.limit_bytes)}"]
    for label, items in ("by kind", use.kinds), ("largest tubes", use.tubes):
        if large := [f"{one.name} {mebibytes(one.bytes)}" for one in items if one.bytes >= 1 << 20]:
            lines.append(f"  {label}: {', '.join(large)}")
    if use.finished_kept_ms is not None:
        lines.append(
            f"  finished jobs have room for only {roughly(use.finished_kept_ms)}, less than their keep"
        )
    return lines + [f"! {warning}" for warning in use.warnings]
