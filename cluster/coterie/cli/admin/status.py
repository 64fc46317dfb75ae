"""`coterie status`: the health of the cluster."""

from __future__ import annotations

import itertools
import threading
import time
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

import click
import msgspec
from msgspec.structs import replace

from coterie.api import cluster
from coterie.api.cluster import mebibytes
from coterie.api.cluster_symptoms import START_NODES, symptoms_of
from coterie.api.conditions import Symptom, WarningGroup, grouped
from coterie.api.overview import Warnings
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
from coterie.client.rpc.addresses import families_differ, url_of
from coterie.client.rpc.environment import hosts_of
from coterie.client.rpc.known_cluster import conflict_of
from coterie.client.rpc.requests import Response
from coterie.client.rpc.resolved_endpoints import each_address
from coterie.client.rpc.responses import ClusterView, NodeView
from coterie.client.rpc.retry import UNREACHABLE_HINT, Policy
from coterie.errors import CoterieError, Refused, WrongCluster
from coterie.host.clock import wall_ms

POLL_S = 0.2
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
_DENIED = "access denied"
_SIGN_IN = 'set COTERIE_ACCESS_TOKEN to a token with the role "reader"'

EPILOG = """
\b
Examples:
  coterie status
  coterie status --wait 1m                        # after the restart of a node
  coterie status --endpoints 10.0.0.1:7101 -o json | jq -r .leader

Exit codes: 0 healthy, 1 degraded (it serves requests, but has a problem), 2 unknown (access is denied),
4 unavailable (no leader, no node responds, or the endpoints belong to different clusters). Healthy means that you
can stop a node, unless it is the only one. Other warnings, such as a failing tube or a full memory, are shown, but do not change the exit code.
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
    nodes = resolve_endpoints(endpoints)
    source = click.get_current_context().get_parameter_source("endpoints")
    end_s = time.monotonic() + wait_ms / 1000
    while True:
        states, failures = request_states(nodes, timeout_ms)
        if source is click.core.ParameterSource.DEFAULT:
            failures = failures_of_members(states, failures)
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
        nodes = each_address(endpoints)
    health = {"health": VERDICTS[verdict], "reasons": reasons, "failures": failures}
    view = health | ({} if best is None else msgspec.to_builtins(best))
    warnings, unchecked = request_warnings(states, failures, timeout_ms)
    view |= {"warnings": msgspec.to_builtins(warnings), "unchecked": unchecked}
    text = "\n".join((_as_table(best, verdict, reasons), *_warning_lines(warnings, unchecked)))
    rendering.echo(output, view, name=best.leader if best else None, text=text)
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
    problems += [Problem(reason, _advice_for(reason)) for reason in silent.values()]
    problems += [Problem(f"{url}: {why}", _SIGN_IN) for url, why in denied.items()]
    if best is None and denied:
        return UNKNOWN, problems
    if best is None or best.leader is None:
        return UNAVAILABLE, problems
    return (DEGRADED if problems else HEALTHY), problems


def _advice_for(failure: str) -> str:
    """Return the advice for an endpoint without a response. If it has sent a certificate, it runs."""
    return (
        "this is a problem of TLS; the node needs no restart"
        if "certificate" in failure
        else START_NODES
    )


def symptoms_in(best: ClusterView) -> list[Symptom]:
    """Return the symptoms of the cluster and its nodes."""
    return [*symptoms_of(msgspec.convert(best, cluster.ClusterView, from_attributes=True))]


def _problems(best: ClusterView, silent: dict[str, str]) -> Iterator[Problem]:
    """Yield the problems that make a cluster degraded.

    Args:
        silent: errors by endpoint. Those of unreachable nodes are removed, and reported with the node.
    """
    nodes = {node.id: node for node in best.nodes}
    for one in symptoms_in(best):
        if one.reason == "node_unreachable" and (why := silent.pop(nodes[one.name].http, None)):
            yield Problem(f"{one.name} is {nodes[one.name].state}: {why}", _advice_for(why))
        elif one.condition.degrades:
            yield Problem(one.text, one.advice)


def request_warnings(
    states: Mapping[str, ClusterView], failures: Mapping[str, str], timeout_ms: int
) -> tuple[list[WarningGroup], list[str]]:
    """Return the warnings that do not make the cluster degraded, and the things that could not be checked."""
    best = best_of([*states.values()])
    if several_clusters(states):
        return [], []
    groups = [group for group in grouped(symptoms_in(best) if best else ()) if not group.degrades]
    # The token of a team may not read the cluster, but its own objects.
    denied = [url for url, why in failures.items() if why.startswith(_DENIED)]
    if not (ready := [url for url, state in states.items() if state.ready] or denied):
        return groups, []
    leading = [url for url, state in states.items() if state.ready and state.node == state.leader]
    try:
        found = msgspec.convert(_list_warnings(leading, ready, timeout_ms).body, Warnings)
    except (CoterieError, msgspec.ValidationError) as error:
        is_denied_again = not states and _is_denied(error)
        return groups, [] if is_denied_again else [f"tubes, locks and other objects: {error}"]
    unchecked = [f"{kind} after the first 5,000" for kind in found.incomplete]
    if found.restricted:
        unchecked.append('objects that this token may not read; use one with the role "reader"')
    return groups + found.warnings, unchecked


def _is_denied(error: Exception) -> bool:
    return isinstance(error, Refused) and error.status in {401, 403}


def _list_warnings(leading: list[str], ready: list[str], timeout_ms: int) -> Response:
    """Prefer the leader: the alerts come from it, and a node that has restarted knows less of the past."""
    request = operations.list_warnings()
    if leading:
        with suppress(CoterieError):
            return blocking_client(leading, timeout_ms, Policy(attempts_max=1)).call(request)
    return blocking_client(ready, timeout_ms).call(request)


def warning_texts(group: WarningGroup) -> Iterator[tuple[str, str]]:
    """Yield the text and the advice for each thing in a group."""
    yield from ((one.text, one.advice) for one in group.worst)
    if more := group.count - len(group.worst):
        yield (
            f"{more:,} more with this problem",
            "the metric coterie_warning of the leader has their names",
        )


def is_empty(state: ClusterView) -> bool:
    """Return whether the responding node belongs to no cluster."""
    return state.cluster_id is None and bool(state.why_not_ready)


def can_finish_upgrade(best: ClusterView) -> bool:
    """Return whether all nodes support a higher feature level than the cluster uses."""
    supported = min((node.newest_level or 0 for node in best.nodes), default=0)
    return best.leader is not None and supported > best.level


def role_of(node: NodeView) -> str | None:
    """Return the state of a node, or that it is not a voter."""
    is_other = node.member in {"learner", "joining"} and node.state == "follower"
    return node.member if is_other or node.member == "lost" else node.state


def resolve_endpoints(
    endpoints: Sequence[str], timeout_s: float = DNS_S_MAX, *, unsplit: Container[str] = ()
) -> list[str]:
    """Wait for DNS, and return an endpoint for each address of a name.

    Call it before the requests, so that a slow lookup does not use up the time limit of a node.

    Args:
        unsplit: URLs that stay one endpoint, even if their name has several addresses.
    """
    from coterie.net import resolver

    resolver.prefetch(hosts_of(endpoints), timeout_s)
    return [at for url in endpoints for at in ([url] if url in unsplit else each_address([url]))]


def request_views(
    endpoints: Iterable[str], timeout_ms: int
) -> dict[str, ClusterView | CoterieError]:
    """Request one view from every endpoint, at the same time; return views or errors by endpoint."""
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
    """Request one view from every endpoint; return the views, and descriptions of the errors.

    If a name responds only with IPv4 or only with IPv6, as `localhost` often does, the errors of its addresses
    with the other IP version are left out.
    """
    states, failures = {}, {}
    for url, result in request_views(endpoints, timeout_ms).items():
        if isinstance(result, ClusterView):
            states[url] = result
            continue
        why = result.detail.removeprefix(f"{url}: ")
        # A node with TLS responds to plain HTTP with 400, and that error has its own hint.
        if result.code.startswith("http_") and result.code != "http_400":
            why = f"unexpected status {result.code[5:]}: this address is not that of a node"
        elif _is_denied(result):
            why = f"{_DENIED}: {why}"
        hint = exits.address_hint(result)
        failures[url] = why if hint is None else f"{why}; {hint}"
    for failed in [*failures]:
        responding = [at for at in states if url_of(at) == url_of(failed)]
        if responding and all(families_differ(at, failed) for at in responding):
            del failures[failed]
    return states, failures


def failures_of_members(
    states: Mapping[str, ClusterView], failures: dict[str, str]
) -> dict[str, str]:
    """Return the errors of those endpoints that belong to members; all errors if no node has responded.

    Use this for the default endpoints. They are a guess: this machine may have one node instead of three.
    """
    members = {node.http for state in states.values() for node in state.nodes}
    return {url: why for url, why in failures.items() if url in members or not states}


def check_one_cluster(endpoints: Sequence[str]) -> None:
    """Raise WrongCluster if the endpoints belong to several clusters. Clients check this only for writes."""
    nodes = resolve_endpoints(endpoints, 1.0)
    if len(nodes) > 1 and (conflict := several_clusters(request_states(nodes, 1_000)[0])):
        raise WrongCluster(f"{conflict}; use the endpoints of one cluster")


def _as_table(best: ClusterView | None, verdict: int, reasons: list[str]) -> str:
    lines = []
    if best is not None:
        is_full = any(one.reason == "cluster_full" for one in symptoms_in(best))
        full = ", but FULL" if is_full else ""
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
                None if node.lag_ms is None else roughly(node.lag_ms),
                None if node.last_heard_ms is None else roughly(node.last_heard_ms),
                node.version,
            )
            for node in best.nodes
        ]
        head = ("NODE", "STATE", "HTTP", "APPLIED", "LAG", "HEARD", "VERSION")
        lines += [table(head, rows), *_summary(best), *_memory(best)]
        if can_finish_upgrade(best):
            lines.append(f"the upgrade is not finished; {FINISH_UPGRADE}")
    else:
        lines.append(VERDICTS[verdict])
    lines.extend(f"! {reason}" for reason in reasons)
    return "\n".join(lines)


def _warning_lines(warnings: Iterable[WarningGroup], unchecked: Iterable[str]) -> Iterator[str]:
    for group in warnings:
        for text, advice in warning_texts(group):
            yield f"! {text}\n  → {advice}" if advice else f"! {text}"
    # A script that looks for warnings must not take a missing check for good news.
    yield from (f"! not checked: {what}" for what in unchecked)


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
    return lines
