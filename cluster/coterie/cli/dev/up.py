"""`coterie dev`: run a cluster on this machine for development."""

from __future__ import annotations

import asyncio
import contextlib
import shlex
import signal
from pathlib import Path
from typing import TYPE_CHECKING

import click

from coterie.cli.support.options import echo_err, exit_with, setting
from coterie.cli.support.rendering import table
from coterie.cli.support.strict import refuse_option
from coterie.client.rpc.responses import ClusterView
from coterie.client.rpc.retry import DEFAULT_ENDPOINTS
from coterie.launcher.logs import parse_record, readable

if TYPE_CHECKING:
    from coterie.launcher.cluster import LocalCluster

EPILOG = """
\b
Examples:
  coterie dev
  coterie dev --nodes 5 --data /tmp/five --http-base 8101 --peer-base 8201

The command prints warnings of the nodes and changes of the leader, or their complete output with
--verbose. Kill a node with kill -9 to see a failover; it is restarted after 10 s. A node that ends in any
other way stays down, and the command that starts it is printed. The data is kept for the next start.
Ctrl-C stops all nodes; a second Ctrl-C kills them.
"""

READY_WITHIN_S = 60.0
POLL_EVERY_S = 0.5
# Long enough to type a command, and to see that the cluster works without the node.
RESTART_AFTER_S = 10.0
ENABLED_UNIT = Path("/etc/systemd/system/multi-user.target.wants/coterie.service")


@click.command("dev", epilog=EPILOG)
@setting("--nodes", click.IntRange(1, 9), 3, "Number of nodes.")
@setting(
    "--data",
    click.Path(path_type=Path, file_okay=False),
    ".coterie",
    "Data folder of the cluster; it is kept.",
)
@setting("--http-base", click.IntRange(1, 65_000), 7101, "HTTP port of the first node.")
@setting("--peer-base", click.IntRange(1, 65_000), 7201, "Peer port of the first node.")
@setting(
    "--front-base",
    click.IntRange(1, 65_000),
    7301,
    "First port for the protocols of other systems; the next one starts ten higher.",
)
@click.option(
    "--fronts/--no-fronts",
    default=True,
    help="Also serve the gate and the protocols of other systems.",
)
@click.option("-v", "--verbose", is_flag=True, help="Show the complete log output of the nodes.")
def command(
    nodes: int,
    data: Path,
    http_base: int,
    peer_base: int,
    front_base: int,
    fronts: bool,
    verbose: bool,
) -> None:
    """Run a cluster on this machine until Ctrl-C."""
    from coterie.fronts.registry import MODULES
    from coterie.launcher import cluster as local

    if not fronts:
        refuse_option("--front-base", "cannot be used together with --no-fronts")
    members = local.members_from_ports(
        nodes,
        http_base=http_base,
        peer_base=peer_base,
        fronts=tuple(MODULES) if fronts else (),
        front_base=front_base,
    )
    # If the real node of this machine is down, its application would put jobs into this cluster instead.
    if ENABLED_UNIT.exists() and any(str(m.http) in DEFAULT_ENDPOINTS.split(",") for m in members):
        exit_with(
            1,
            "coterie dev: this machine has a node for production; if it is down, run systemctl start coterie. "
            "For a second cluster, add --http-base 8101 --peer-base 8201",
        )
    screen = Screen(is_verbose=verbose)
    running = local.LocalCluster(data, members, on_line=screen.line)
    try:
        running.prepare()
        for name in running.members:
            # So that the audit log shows the clients of a proxy on this machine.
            running.configure(name, trusted_proxies=local.HOST)
    except (local.CannotStart, OSError) as error:
        exit_with(1, f"coterie dev: {error}")
    exit_with(asyncio.run(_run(running, screen)))


class Screen:
    """Prints the output of the nodes.

    Output before the cluster is ready is only printed if the start fails: until all nodes have
    started, they warn that others are unreachable.
    """

    def __init__(self, *, is_verbose: bool):
        self.is_ready = False
        self.is_stopping = False
        self._is_verbose = is_verbose
        self._buffered: list[tuple[str, str]] = []

    def line(self, name: str, line: str) -> None:
        """Print a node's line if it is relevant."""
        if not self.is_ready and not self._is_verbose:
            self._buffered.append((name, line))
            return
        shown = line if self._is_verbose else relevant(line, is_stopping=self.is_stopping)
        if shown is not None:
            _print(f"{name} | {shown}")

    def print_buffered(self) -> None:
        """Print the output of the nodes during a failed start."""
        for name, line in self._buffered:
            click.echo(f"{name} | {readable(line)}", err=True)


async def _run(cluster: LocalCluster, screen: Screen) -> int:
    loop = asyncio.get_running_loop()
    signals: asyncio.Queue[int] = asyncio.Queue()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        loop.add_signal_handler(number, signals.put_nowait, number)
    stopping = asyncio.ensure_future(signals.get())
    showing = asyncio.ensure_future(_show(cluster, screen))
    try:
        await asyncio.wait({stopping, showing}, return_when=asyncio.FIRST_COMPLETED)
        if showing.done():
            return showing.result()
        screen.is_stopping = True
        echo_err("stopping")
        return 0
    finally:
        showing.cancel()
        await asyncio.gather(showing, return_exceptions=True)
        ending = asyncio.ensure_future(cluster.stop())
        again = asyncio.ensure_future(signals.get())
        await asyncio.wait({ending, again}, return_when=asyncio.FIRST_COMPLETED)
        if not ending.done():
            await cluster.kill()
        killed = await ending
        for future in (stopping, again):
            future.cancel()
        if killed:
            echo_err(f"killed, because they did not stop in time: {', '.join(killed)}")


async def _show(cluster: LocalCluster, screen: Screen) -> int:
    """Start the nodes, and print changes of the leader; return when all nodes have ended."""
    from coterie.launcher.cluster import CannotStart

    await cluster.start()
    try:
        await cluster.init(within_s=READY_WITHIN_S)
        state = await cluster.until_ready(within_s=READY_WITHIN_S)
    except (CannotStart, TimeoutError) as error:
        screen.is_stopping = True
        screen.print_buffered()
        echo_err(f"coterie dev: {str(error) or f'no leader within {READY_WITHIN_S:.0f} s'}")
        return 1
    screen.is_ready = True
    _print(welcome(cluster, state))
    leader = (state.leader, state.term)
    async with asyncio.TaskGroup() as group:
        supervisors = [group.create_task(_supervise(cluster, name)) for name in cluster.members]
        while not all(supervisor.done() for supervisor in supervisors):
            await asyncio.sleep(POLL_EVERY_S)
            states = await asyncio.gather(*(cluster.state(name) for name in cluster.running))
            leader = _print_leader(leader, [state for state in states if state is not None])
    echo_err("coterie dev: all nodes have ended")
    return 1


async def _supervise(cluster: LocalCluster, name: str) -> None:
    """Restart a node after each SIGKILL; return when it ends in another way.

    Such a node was stopped on purpose, or has failed and would probably fail again.
    """
    from coterie.launcher.processes import ending_of

    while (returncode := await cluster.ended(name)) == -signal.SIGKILL:
        _print(f"{name} {ending_of(returncode)}; restarting it in {RESTART_AFTER_S:.0f} s")
        await asyncio.sleep(RESTART_AFTER_S)
        await cluster.start(name)
        _print(f"{name} was restarted")
    command = shlex.join(cluster.command_of(name))
    _print(f"{name} {ending_of(returncode)}; to restart it, run: {command}")


def _print(text: str) -> None:
    """Print a line; the nodes continue if the output was closed."""
    with contextlib.suppress(BrokenPipeError):
        click.echo(text)


def _print_leader(
    before: tuple[str | None, int], states: list[ClusterView]
) -> tuple[str | None, int]:
    """Report a new leader, or its loss; return the leader and the term."""
    if not states:
        return before
    newest = max(states, key=lambda state: (state.term, state.leader is not None))
    now = (newest.leader, newest.term)
    if now[0] is None and before[0] is not None:
        _print("no leader: writes wait until a majority of the nodes is connected again")
    elif now[0] is not None and now != before:
        _print(f"new leader: {now[0]}, term {now[1]}")
    return now


def welcome(cluster: LocalCluster, state: ClusterView) -> str:
    """Return the address of the dashboard, the first request of the README, and the other addresses."""
    members = [member for member in cluster.members.values() if member.name in state.voters]
    rows = [
        (member.name, member.url, "leader" if member.name == state.leader else "follower")
        for member in members
    ]
    first, middle = members[0], members[len(members) // 2]
    lines = [
        f"Dashboard: {first.url}/",
        "",
        "Try it in a second terminal:",
        f"""  curl -s {middle.http}/v1/locks/orders/acquire -d '{{"ttl": "5m"}}'""",
        f"  {_status(cluster)}",
        "",
        table(("NODE", "HTTP", "ROLE"), rows),
        f"data: {cluster.folder}",
        f"API reference: {first.url}/docs",
    ]
    if first.fronts:
        ports = ", ".join(f"{name} {address.port}" for name, address in first.fronts.items())
        lines.append(f"other ports of {first.name}: {ports}")
    return "\n".join((*lines, "", "Ctrl-C stops all nodes."))


def _status(cluster: LocalCluster) -> str:
    """Return the command that shows the status of this cluster."""
    from coterie.launcher.cluster import own_command

    endpoints = ",".join(str(member.http) for member in cluster.members.values())
    is_default = endpoints == DEFAULT_ENDPOINTS
    return shlex.join(
        (*own_command(), "status", *(() if is_default else ("--endpoints", endpoints)))
    )


def relevant(line: str, *, is_stopping: bool) -> str | None:
    """Return a readable line if it is a warning, an error or not a log record; else None."""
    event = parse_record(line)
    if event is None:
        return line if line.strip() else None
    if event.get("level") in {"error", "critical"}:
        return readable(line)
    return readable(line) if event.get("level") == "warning" and not is_stopping else None
