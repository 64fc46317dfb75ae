"""`coterie completion`: shell completion of commands, options, and names in the live cluster.

click generates the scripts. Names come from one stale read of one node.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from dataclasses import dataclass
from urllib.parse import quote

import click

from coterie.cli.support.options import blocking_client, tls_context
from coterie.client.rpc import operations
from coterie.client.rpc.requests import Request
from coterie.client.rpc.retry import DEFAULT_ENDPOINTS, parse_endpoints
from coterie.errors import CoterieError

SHELLS = ("bash", "zsh", "fish")
NAMES_MAX = 50
TIMEOUT_MS = 500

EPILOG = """
\b
Examples:
  eval "$(coterie completion bash)"                # in ~/.bashrc
  eval "$(coterie completion zsh)"                 # in ~/.zshrc, after compinit
  coterie completion fish | source                 # in ~/.config/fish/config.fish

Names of locks, sessions, tubes and other objects come from the cluster at --endpoints or
COTERIE_ENDPOINTS. If it does not respond within half a second, they are not completed.
"""


@dataclass(frozen=True, slots=True)
class NameSource:
    """A list of the API that contains names: `items[].field` of `GET path?prefix=`."""

    path: str
    items: str
    field: str = "name"


def completer(source: NameSource) -> Callable[..., list[str]]:
    """Return a `shell_complete` callback for click that completes names of the live cluster."""

    def complete(ctx: click.Context, param: click.Parameter, incomplete: str) -> list[str]:
        # click calls this outside of the context that stores --ca.
        with ctx.scope(cleanup=False):
            return _names(source, incomplete, ctx.params.get("endpoints"))

    return complete


@click.command("completion", epilog=EPILOG)
@click.argument("shell", type=click.Choice(SHELLS))
@click.pass_context
def command(ctx: click.Context, shell: str) -> None:
    """Print a script that enables completion of commands, options and names in SHELL."""
    from click.shell_completion import get_completion_class

    shell_class = get_completion_class(shell)
    assert shell_class is not None
    completion = shell_class(ctx.find_root().command, {}, "coterie", "_COTERIE_COMPLETE")
    # Not `source()`: for bash, that runs a shell first to check its version.
    script = completion.source_template % completion.source_vars()
    # click 8.5's script for fish cuts names and help texts at their first comma.
    click.echo(script.replace('string split ","', 'string split --max 1 ","'))


def _names(source: NameSource, incomplete: str, endpoints: tuple[str, ...] | None) -> list[str]:
    """Return the names that start with `incomplete`; none if the cluster does not respond in time.

    Args:
        endpoints: base URLs; None for those of the environment.
    """
    path = f"{source.path}?consistency=stale&limit={NAMES_MAX}"
    if source.path != operations.list_sessions.path:  # It has no prefix parameter.
        path += f"&prefix={quote(incomplete, safe='')}"
    try:
        if endpoints is None:
            text = os.environ.get("COTERIE_ENDPOINTS") or DEFAULT_ENDPOINTS
            endpoints = parse_endpoints(text, is_secure=tls_context() is not None)
        body = blocking_client(endpoints, TIMEOUT_MS).call(Request("GET", path)).body
        names = [str(item[source.field]) for item in body[source.items]]
    except (click.UsageError, CoterieError, OSError, ValueError, KeyError, TypeError):
        return []
    return [name for name in names if name.startswith(incomplete)]
