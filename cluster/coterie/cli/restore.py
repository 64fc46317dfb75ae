"""`coterie restore`: make a new cluster from a backup."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from coterie.cli import exits
from coterie.cli.options import exit_with, stacked
from coterie.node.config import parse_address, parse_name

if TYPE_CHECKING:
    from coterie.node.restoring import SavedState


EPILOG = """
\b
Examples:
  coterie restore orders.backup --data /var/lib/coterie --node n1
  coterie restore orders.backup --data restored --node n1 --node n2 --node n3

With several nodes, each one gets a folder below --data: copy them to their machines before you start any
node. Stop the nodes of the old cluster first; the new nodes refuse them.

Exit codes: 0 success, 1 the backup or the folder cannot be used, 2 invalid arguments.
"""


def _name(ctx: click.Context, param: click.Parameter, value: str | None) -> str | None:
    try:
        return None if value is None else parse_name(value)
    except ValueError as error:
        raise click.BadParameter(f'"{value}" {error}') from None


def _nodes(ctx: click.Context, param: click.Parameter, value: tuple[str, ...]) -> dict[str, str]:
    """Return the addresses by name; empty if they are not given."""
    nodes = {}
    for text in value:
        name, equals, address = text.partition("=")
        _name(ctx, param, name)
        try:
            nodes[name] = str(parse_address(address)) if equals else ""
        except ValueError as error:
            raise click.BadParameter(f'"{address}" {error}') from None
    return nodes


new_cluster_options = stacked(
    click.option(
        "--data",
        type=click.Path(path_type=Path, file_okay=False),
        required=True,
        help="New data folder.",
    ),
    click.option(
        "--node",
        "nodes",
        multiple=True,
        required=True,
        callback=_nodes,
        metavar="NAME[=HOST:PORT]",
        help="A node of the new cluster; repeat it for each. With its listen address, nodes that are "
        "added later find it without an entry in their peers.",
    ),
    click.option("--cluster", callback=_name, help="Name of the new cluster.  [as before]"),
)


@click.command("restore", epilog=EPILOG)
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False, exists=True))
@new_cluster_options
def command(file: Path, **options: Any) -> None:
    """Make the data folders of a new cluster from a backup.

    Log positions and fencing tokens continue above all earlier ones, so resources accept the next holder
    of each lock. Everything that was written after the backup is lost.
    """
    from coterie.node.restoring import read_backup

    make_cluster("restore", lambda: read_backup(file)[1], **options)


def make_cluster(
    verb: str,
    read: Callable[[], SavedState],
    *,
    data: Path,
    nodes: dict[str, str],
    cluster: str | None,
) -> None:
    """Read a state, write the folders of a new cluster, and report both."""
    from coterie.node import restoring
    from coterie.node.clock import wall_ms
    from coterie.replication.backups import BackupInvalid
    from coterie.replication.disk import DiskFailed
    from coterie.replication.identity import IdentityMismatch
    from coterie.replication.journal import JournalCorrupt
    from coterie.replication.snapshots import SnapshotCorrupt

    folders = {name: data / name if len(nodes) > 1 else data for name in nodes}
    try:
        restoring.check_empty(data)
        saved = read()
        before = f"position {saved.machine.index}, term {saved.term}"
        sessions = len(saved.machine.sessions)
        restoring.renew(saved, now_ms=wall_ms())
        restoring.write_folders(saved, folders, cluster or saved.cluster, nodes)
    except (
        *(restoring.FolderUnusable, BackupInvalid, DiskFailed, IdentityMismatch),
        *(JournalCorrupt, SnapshotCorrupt, OSError, ValueError),
    ) as error:
        exit_with(exits.REFUSED, f"coterie {verb}: {error}")
    at = datetime.fromtimestamp(saved.wall_ms / 1_000, UTC)
    click.echo(
        f"state of {saved.node} at {before}, {at:%Y-%m-%d %H:%M:%SZ}; "
        "all later writes are lost\n"
        f"sessions closed: {sessions}\n"
        f"the new cluster {cluster or saved.cluster} starts at position {saved.machine.index}"
    )
    for name, folder in folders.items():
        click.echo(f"data folder of {name}: {folder}")
