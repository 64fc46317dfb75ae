"""`coterie recover`: make a new cluster from the data folders that are left of a lost one."""

from __future__ import annotations

import tempfile
from pathlib import Path
from typing import Any

import click

from coterie.cli.admin.init import found_cluster, restore_options
from coterie.cli.support import exits
from coterie.cli.support.options import echo_err, exit_with

EPILOG = """
Use it only if a majority of the nodes is lost for good; otherwise, start the remaining nodes. Writes that
were acknowledged by the lost nodes may be missing.

Stop all old nodes, and move their data folders aside. Start the new nodes with empty ones, as for
coterie init. Then run this command once, on a machine that has the old folders.

\b
Examples:
  coterie recover --from /var/lib/coterie.old --endpoints 10.0.0.1:7101
  coterie recover --from n2-data --from n3-data --keep-tokens all

Exit codes: see coterie --help
"""


@click.command("recover", epilog=EPILOG)
@click.option(
    "--from",
    "old",
    type=click.Path(path_type=Path, file_okay=False, exists=True),
    multiple=True,
    required=True,
    help="Data folder of a stopped node; repeat it for each. The newest one is used.",
)
@restore_options
def command(old: tuple[Path, ...], **options: Any) -> None:
    """Found a new cluster with the state in the data folders that are left after a disaster.

    The old folders are not changed. It works like `coterie init --from-backup`.
    """
    from coterie.node.recovery import FolderUnusable, back_up_newest

    with tempfile.TemporaryFile() as backup:
        try:
            warnings = back_up_newest(old, backup.fileno())
        except (FolderUnusable, OSError) as error:
            exit_with(exits.REFUSED, f"coterie recover: {error}")
        # These folders are the last copy, so a broken rule must not stop the recovery.
        for warning in warnings:
            echo_err(f"warning: {warning}")
        backup.seek(0)
        found_cluster("coterie recover", backup, accept_broken_rules=True, **options)
