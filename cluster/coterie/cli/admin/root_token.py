"""`coterie tokens root`: the token that may do everything."""

from __future__ import annotations

import os
from pathlib import Path

import click

from coterie.cli.support.options import exit_with


@click.command("root")
@click.option(
    "--secret-file",
    "file",
    type=click.Path(path_type=Path, dir_okay=False),
    envvar="COTERIE_SECRET_FILE",
    help="File with the secrets of the cluster.  [COTERIE_SECRET_FILE, or the secret in COTERIE_SECRET]",
)
def command(file: Path | None) -> None:
    """Print the root token, which may do everything.

    It is derived from the secret of the cluster. It is stored nowhere, and changes with the secret.
    """
    from coterie.config.values import parse_keys, read_secrets
    from coterie.gateway.credentials.principals import root_token

    try:
        secrets = (
            parse_keys(os.environ.get("COTERIE_SECRET", "")) if file is None else read_secrets(file)
        )
    except ValueError as error:
        exit_with(2, f"coterie tokens root: {file or 'COTERIE_SECRET'} {error}")
    click.echo(root_token(secrets[0].encode()))
