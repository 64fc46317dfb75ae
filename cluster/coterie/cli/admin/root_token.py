"""`coterie tokens root`: the token that may do everything."""

from __future__ import annotations

import contextlib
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
    In the container of a node, where COTERIE_DATA and the secret are set, commands use it by default.
    """
    try:
        click.echo(_root_token(file))
    except ValueError as error:
        exit_with(2, f"coterie tokens root: {file or 'COTERIE_SECRET'} {error}")


def use_secret_of_node() -> None:
    """Use the root token in the environment of a node, as in its container, unless there are other credentials."""
    environ = os.environ
    if not any(
        environ.get(f"COTERIE_{name}") for name in ("ACCESS_TOKEN", "ACCESS_TOKEN_FILE", "CERT")
    ):
        file = environ.get("COTERIE_SECRET_FILE")
        with contextlib.suppress(ValueError):
            environ["COTERIE_ACCESS_TOKEN"] = _root_token(Path(file) if file else None)


def _root_token(file: Path | None) -> str:
    """Return the root token of the secrets in a file, or else in COTERIE_SECRET; raise ValueError without any."""
    from coterie.config.values import parse_keys, read_secrets
    from coterie.gateway.credentials.principals import root_token

    text = os.environ.get("COTERIE_SECRET", "")
    return root_token((parse_keys(text) if file is None else read_secrets(file))[0].encode())
