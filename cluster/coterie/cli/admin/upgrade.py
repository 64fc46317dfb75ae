"""`coterie upgrade`: finish a rolling upgrade."""

from __future__ import annotations

import click

from coterie.cli.support import exits, rendering
from coterie.cli.support.options import blocking_client, cluster_state, request_options
from coterie.cli.support.strict import StrictGroup
from coterie.client.rpc import operations

EPILOG = """
\b
Examples:
  coterie upgrade status        # the versions of all nodes
  coterie upgrade finish        # after all nodes have the new version

Exit codes: see coterie --help
"""


@click.group("upgrade", cls=StrictGroup, epilog=EPILOG)
def command() -> None:
    """Finish a rolling upgrade.

    While nodes have different versions, the cluster does not use features that the earlier version
    cannot read, and every node can go back to it. Finish the upgrade to use them. Then the earlier
    version can no longer be used.
    """


@command.command("status")
@request_options
def status(timeout_ms: int, endpoints: tuple[str, ...], output: str | None) -> None:
    """Show the version of each node, and the feature level that it reads."""
    with exits.on_error("coterie upgrade", output):
        state = cluster_state(blocking_client(endpoints, timeout_ms))
    names = ("id", "version", "newest_level")
    nodes = [{name: getattr(node, name) for name in names} for node in state.nodes]
    rows = [tuple(node.values()) for node in nodes]
    text = f"cluster {state.cluster}: level {state.level}\n"
    text += rendering.table(("NODE", "VERSION", "READS LEVEL"), rows)
    if any((node.newest_level or 0) > (state.level or 0) for node in state.nodes):
        text += "\nwhen all nodes have the new version, run: coterie upgrade finish"
    rendering.echo(output, {"level": state.level, "nodes": nodes}, name=state.level, text=text)


@command.command("finish")
@request_options
def finish(timeout_ms: int, endpoints: tuple[str, ...], output: str | None) -> None:
    """Use the features of the new version.

    Going back is not possible afterwards. This is refused unless every node runs and has the new version.
    """
    request = operations.finish_upgrade()
    with exits.on_error("coterie upgrade", output):
        level = blocking_client(endpoints, timeout_ms).call(request).body["level"]
    rendering.echo(output, {"level": level}, name=level, text=f"the cluster has level {level}")
