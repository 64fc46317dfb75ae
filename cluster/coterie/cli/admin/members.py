"""`coterie members`: add, remove, move and replace nodes of a running cluster."""

from __future__ import annotations

import contextlib
import os
import time
from typing import Final

import click

from coterie.api.cluster_symptoms import CANNOT_INSTALL
from coterie.cli.admin.status import best_of, check_one_cluster, request_states
from coterie.cli.support import exits, rendering
from coterie.cli.support.options import (
    Duration,
    blocking_client,
    child_environ,
    cluster_options,
    cluster_state,
    echo_err,
    exit_with,
    request_options,
    setting,
    stacked,
    timeout_option,
)
from coterie.cli.support.strict import refuse_option
from coterie.client.rpc import operations
from coterie.client.rpc.requests import Request
from coterie.client.rpc.responses import ClusterView, NodeView
from coterie.errors import CoterieError

EPILOG = """
A new node starts with an empty data folder, the cluster's secret, and `peers` with at least one member.

\b
Examples:
  coterie members                                        # all nodes
  coterie members add n4 10.0.0.4:7201
  coterie members remove n4
  coterie members update n3 10.0.0.33:7201               # it has moved with its data
  coterie members replace n2                             # after it has lost its disk

Exit codes: see coterie --help
"""

POLL_S: Final = 0.5
REFUSED_POLLS_MAX: Final = 10
"""A promotion is reported as refused after this many polls; until then, a voter may be restarting."""
_COMPLETE: Final = ("voter", "learner")

wait_option = setting(
    "--wait wait_ms",
    Duration(),
    "10m",
    "Time limit for the node to receive the log; 0 does not wait.",
)
_options = stacked(timeout_option(), cluster_options)


@click.group("members", epilog=EPILOG, invoke_without_command=True)
@request_options
@click.pass_context
def command(
    context: click.Context, timeout_ms: int, endpoints: tuple[str, ...], output: str | None
) -> None:
    """Show the nodes of the cluster, or change them while it runs.

    A new node first receives the log, and then becomes a voter. Voters elect the leader and store each
    write; a majority of them must run. A learner receives the log and serves clients, but does not vote.
    """
    if context.invoked_subcommand is not None:
        refuse_option("--timeout", f'must follow "{context.invoked_subcommand}"')
        # Its options have the ones given here as defaults.
        os.environ.update(child_environ(os.environ, endpoints))
        return
    with exits.on_error("coterie members"):
        check_one_cluster(endpoints)
    members = _Members(endpoints, timeout_ms)
    state = members.state()
    if not state.ready:
        state = members.current() or state
    names = ("id", "member", "address", "state", "lag")
    nodes = [{name: getattr(node, name) for name in names} for node in state.nodes]
    rows = [tuple(node.values()) for node in nodes]
    if rendering.format_of(output) == "lines":
        text = "\n".join(
            "\t".join("" if cell is None else str(cell) for cell in row) for row in rows
        )
    else:
        text = rendering.table(("NODE", "MEMBER", "ADDRESS", "STATE", "MISSING ENTRIES"), rows)
    shown = {"cluster": state.cluster, "cluster_id": state.cluster_id, "nodes": nodes}
    rendering.echo(output, shown, name="\n".join(node.id for node in state.nodes), text=text)


@command.command("add")
@click.argument("name")
@click.argument("address", metavar="HOST:PORT")
@click.option(
    "--learner", is_flag=True, help="Keep it a learner: it serves clients, but does not vote."
)
@wait_option
@_options
def add(
    name: str,
    address: str,
    learner: bool,
    wait_ms: int,
    timeout_ms: int,
    endpoints: tuple[str, ...],
) -> None:
    """Add a node, and wait until it is a voter.

    Its peers reach it at HOST:PORT. If a voter is lost for good, remove it first: the new node stays a
    learner if one more failure would stop the cluster after its promotion.
    """
    members = _Members(endpoints, timeout_ms)
    members.change(operations.add_member(name=name, address=address, voter=not learner))
    members.wait(name, ("learner" if learner else "voter",), wait_ms)


@command.command("remove")
@click.argument("name")
@_options
def remove(name: str, timeout_ms: int, endpoints: tuple[str, ...]) -> None:
    """Remove a node. Stop it afterwards; its data folder cannot be used again."""
    members = _Members(endpoints, timeout_ms)
    is_member = members.node(name) is not None
    members.change(operations.remove_member(name), may_be_missing=is_member)
    click.echo(f"{name} is removed; stop it now")


@command.command("update")
@click.argument("name")
@click.argument("address", metavar="HOST:PORT")
@_options
def update(name: str, address: str, timeout_ms: int, endpoints: tuple[str, ...]) -> None:
    """Change the address at which the other nodes reach a node.

    The node keeps its data folder. Run this before or after it moves.
    """
    _Members(endpoints, timeout_ms).change(operations.update_member(name, address=address))
    click.echo(f"{name} has the address {address}")


@command.command("promote")
@click.argument("name")
@wait_option
@_options
def promote(name: str, wait_ms: int, timeout_ms: int, endpoints: tuple[str, ...]) -> None:
    """Make a learner a voter."""
    members = _Members(endpoints, timeout_ms)
    members.change(operations.promote_member(name))
    members.wait(name, ("voter",), wait_ms)


@command.command("demote")
@click.argument("name")
@_options
def demote(name: str, timeout_ms: int, endpoints: tuple[str, ...]) -> None:
    """Make a voter a learner, for example before a long maintenance."""
    _Members(endpoints, timeout_ms).change(operations.demote_member(name))
    click.echo(f"{name} is a learner")


@command.command("replace")
@click.argument("name")
@wait_option
@_options
def replace(name: str, wait_ms: int, timeout_ms: int, endpoints: tuple[str, ...]) -> None:
    """Accept an empty data folder for a node that has lost its data.

    The command waits until the node is a voter again. A learner stays a learner.

    To use another machine, run "add" and then "remove"; if the old one is lost, "remove" first.
    """
    members = _Members(endpoints, timeout_ms)
    node = members.node(name)
    if node is not None and node.connected and node.member in _COMPLETE:
        exit_with(
            exits.REFUSED,
            f"{name} runs and has its data; to give it an empty data folder, stop it first; to use "
            "another machine, run coterie members add, and then coterie members remove",
        )
    members.change(operations.replace_member(name))
    members.wait(name, _COMPLETE, wait_ms, replace_lost=True)


class _Members:
    """Changes the members, and follows the progress."""

    def __init__(self, endpoints: tuple[str, ...], timeout_ms: int) -> None:
        self._endpoints = endpoints
        self._timeout_ms = timeout_ms
        self._client = blocking_client(endpoints, timeout_ms)
        self._changed_at = 0

    def state(self) -> ClusterView:
        """Return the view of the first node that responds; exit if none does."""
        with exits.on_error("coterie members"):
            return cluster_state(self._client)

    def node(self, name: str) -> NodeView | None:
        """Return a node, if it is a member."""
        return _node(self.state(), name)

    def change(self, request: Request, *, may_be_missing: bool = False) -> None:
        """Change the members; exit if this is refused.

        Args:
            may_be_missing: an unknown node is not an error: the client repeats a request whose response was
                lost.
        """
        with exits.on_error("coterie members"):
            try:
                self._changed_at = self._client.call(request).index or 0
            except CoterieError as error:
                if not (may_be_missing and error.code == "node_not_found"):
                    raise

    def current(self) -> ClusterView | None:
        """Return the best view that includes the last change. A node that lags shows old roles."""
        with contextlib.suppress(CoterieError):
            state = cluster_state(self._client)
            if state.ready and state.applied >= self._changed_at:
                return state
        states, _ = request_states(self._endpoints, self._timeout_ms)
        return best_of([state for state in states.values() if state.applied >= self._changed_at])

    def _has_log(self, node: NodeView) -> bool:
        return _responds(node) and (node.applied or 0) >= self._changed_at

    def wait(
        self, name: str, wanted: tuple[str, ...], wait_ms: int, *, replace_lost: bool = False
    ) -> None:
        """Wait until a node has the log and one of these roles; exit if it takes too long.

        Args:
            replace_lost: replace the node if it turns out to be lost. Until then, the leader takes
                a new request for a repeated one while the node is joining or seems connected.
        """
        deadline_s, shown, polls = time.monotonic() + wait_ms / 1_000, "", 0
        has_responded = False
        while True:
            node = None
            if (state := self.current()) is None:
                progress = "the change is committed; waiting for an endpoint that has received it"
            elif (node := _node(state, name)) is None:
                exit_with(exits.REFUSED, f"{name} was removed by another command")
            elif node.member in _COMPLETE and node.member not in wanted:
                exit_with(exits.REFUSED, f"{name} was made a {node.member} by another command")
            elif node.member in wanted and self._has_log(node):
                click.echo(f"{name} is a {node.member}")
                return
            elif node.member == "lost" and replace_lost and state.ready:
                progress = f"{name} has lost its data; replacing it"
                self.change(operations.replace_member(name))
            elif node.why_not_promoted and state.ready:
                progress = f"{name} cannot become a voter: {node.why_not_promoted}"
                if progress == shown and polls >= REFUSED_POLLS_MAX:
                    exit_with(
                        exits.REFUSED, f"{name} becomes a voter automatically once this is fixed"
                    )
            elif has_responded and state.ready and node.member != "lost" and not _responds(node):
                progress = (
                    f"{name} has disconnected. A node restarts to load a large snapshot, "
                    "so leave it running; if it does not return, see its log."
                )
            else:
                progress = _progress(state, node, is_new=not replace_lost)
                has_responded |= node.member != "lost" and _responds(node)
            if progress != shown:
                echo_err(progress)
                shown, polls = progress, 0
            polls += 1
            if time.monotonic() >= deadline_s:
                goal = "a voter" if node is not None and node.member == "joining" else "ready"
                exit_with(
                    exits.DONE if wait_ms == 0 else exits.REFUSED,
                    f"{name} is not {goal} yet; this continues without this command, "
                    "unless coterie status reports the node as lost",
                )
            time.sleep(POLL_S)


def _node(state: ClusterView, name: str) -> NodeView | None:
    return next((node for node in state.nodes if node.id == name), None)


def _responds(node: NodeView) -> bool:
    return node.connected and node.state != "unreachable"


def _progress(state: ClusterView, node: NodeView, *, is_new: bool) -> str:
    if not state.ready:
        return f"the progress is unknown, because {state.node} is not ready: {state.why_not_ready}"
    if node.member == "lost":
        return f"{node.id} has lost its data; run coterie members replace {node.id}"
    if not _responds(node):
        waiting = f"waiting for {node.id} to connect at {node.address}"
        if not is_new:
            return (
                f"{waiting}. If it is stopped, start it with its usual settings and an empty data "
                "folder. If it runs but does not connect, see its log."
            )
        peers = ",".join(f"{one.id}={one.address}" for one in state.nodes if one.id != node.id)
        host = (node.address or "").rpartition(":")[0]
        return (
            f"{waiting}. If it runs but does not connect, its log and its "
            "/readyz show why. Otherwise, start it there with an empty data folder, the secret of the "
            "cluster, and the other nodes' settings for access and TLS:\n  coterie serve "
            f"--cluster {state.cluster} --node {node.id} --data DIR --secret-file FILE "
            f"--http {host}:PORT --listen {node.address} --peers {peers}"
        )
    if CANNOT_INSTALL in (node.why_not_ready or ""):
        return f"{node.id} {CANNOT_INSTALL}; coterie status shows why"
    if node.member == "joining" and node.applied >= state.commit:
        return f"{node.id} has the log; waiting for its promotion to voter"
    # In steps of ten percent.
    done = 10 * (10 * (node.applied or 0) // max(state.commit, 1))
    return f"{node.id} is receiving the log: {min(done, 100)} %"
