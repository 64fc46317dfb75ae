"""`coterie serve`: run one node."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import click

from coterie.api.schema.durations import spell
from coterie.cli.support.options import exit_with, output_option
from coterie.cli.support.rendering import table
from coterie.cli.support.strict import refuse_option
from coterie.config import settings
from coterie.config.loading import load
from coterie.host import floors

EPILOG = """
Every setting can be an option, an environment variable (COTERIE_HTTP for --http), or a key of the
TOML file (http); the first of these wins. Examples:

\b
  coterie serve --node n1 --data /var/lib/coterie
  coterie serve --config /etc/coterie/n1.toml --print-config
  coterie serve --node n1 --data n1 --listen 10.0.0.1:7201 --http 10.0.0.1:7101 \\
      --secret-file secret --access on \\
      --peers n2=10.0.0.2:7201,n3=10.0.0.3:7201

A node with an empty data folder waits: run "coterie init" once for a new cluster, or "coterie members add"
for a new node of a running one.

The secret itself has no option, because all users can read the arguments of a process. Use
--secret-file or COTERIE_SECRET.

If the installed aiohttp or PyJWT lacks security fixes, the node does not start, and prints the command
that upgrades it. --print-config checks this too.

Exit codes: 0 stopped normally, 2 invalid settings or a library that is too old, 65 the data folder
cannot be used, 70 a fatal error while serving, 71 the node cannot listen on an address.
"""


def add_settings(command: click.Command) -> None:
    """Add one option for each setting of `Config`."""
    for entry in settings.SETTINGS:
        if entry.flag is None:
            continue
        default = entry.default
        shown = "" if default in (settings.REQUIRED, None, "", {}) else default
        if isinstance(default, bool):
            shown = "on" if default else "off"
        elif entry.shape == "TIME":
            shown = spell(default)
        elif entry.shape == "SIZE" and default % 2**20 == 0:
            shown = f"{default >> 20}MiB"
        meaning = entry.meaning[0].upper() + entry.meaning[1:]
        command.params.append(
            click.Option(
                [entry.flag, entry.key],
                metavar=entry.shape,
                hidden=entry.is_hidden,
                multiple=entry.key == "peers",
                help=meaning + (f"  [{shown}]" if shown != "" else ""),
            )
        )


config_option = click.option(
    "--config",
    "file",
    type=click.Path(path_type=Path, dir_okay=False),
    metavar="FILE",
    help="TOML file of settings (COTERIE_CONFIG).",
)


@click.command("serve", epilog=EPILOG)
@config_option
@click.option("--print-config", is_flag=True, help="Print every setting with its source, and exit.")
@output_option
def command(file: Path | None, print_config: bool, output: str, **flags: Any) -> None:
    """Run one node of a cluster until SIGTERM or Ctrl-C.

    Before it stops, the node completes the requests in progress and transfers its leadership.
    """
    if not print_config:
        refuse_option("--output", "needs --print-config; for the log, use --log-format")
    try:
        config = load(flags, os.environ, file=file)
    except settings.ConfigError as error:
        exit_with(2, f"coterie serve: {error}")
    if os.environ.get(floors.STARTED_BY) != floors.ITSELF and (problem := floors.problem()):
        exit_with(2, f"coterie serve: {problem}")
    if print_config:
        if output == "json":
            click.echo(config.to_json())
            return
        click.echo(table(("KEY", "VALUE", "FROM"), config.rows()))
        for warning in config.warnings:
            click.echo(f"warning: {warning}", err=True)
        return
    from coterie.app import serve

    exit_with(serve(config))


add_settings(command)
