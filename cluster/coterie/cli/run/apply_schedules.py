"""`coterie schedules apply`: the step of a deployment that sets the schedules and the limits of an app."""

from __future__ import annotations

import click

from coterie.cli.support import exits
from coterie.cli.support.modules import imported
from coterie.cli.support.options import cluster_options

EPILOG = """
\b
Examples:
  coterie schedules apply shop.jobs:app --dry-run
  coterie schedules apply shop.jobs:app

The schedules of the app "shop" have names that start with "shop.schedules/". Others are left alone.
A paused schedule stays paused. A limit of a tube changes only if app.tube names it; None removes it.

Exit codes: see coterie --help
"""


@click.command("apply", short_help="Set the schedules and limits of a Python app.", epilog=EPILOG)
@click.argument("target", metavar="MODULE:ATTRIBUTE")
@click.option("--dry-run", is_flag=True, help="Only show the changes.")
@cluster_options
def command(target: str, dry_run: bool, endpoints: tuple[str, ...]) -> None:
    """Create, change and remove schedules and the limits of tubes, as a coterie.App declares them.

    Run this once in each deployment. A worker only creates missing ones, because its
    code may be that of an older version.
    """
    from coterie.client.functions.app import App, declarations_of
    from coterie.client.functions.declarations import apply_and_describe

    if not isinstance(app := imported(target, endpoints), App):
        raise click.UsageError(f"{target} is a {type(app).__name__}; expected a coterie.App")
    try:
        declarations = declarations_of(app, app.client)
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    with exits.on_error("coterie schedules apply"):
        for line in apply_and_describe(declarations, dry_run=dry_run):
            click.echo(line)
