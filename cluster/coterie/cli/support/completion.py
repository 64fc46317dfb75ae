"""`coterie completion`: shell completion of commands, options, and names in the live cluster.

click generates the scripts for zsh and fish. Names come from one stale read of one node.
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
Nor are names that begin with - or ~.
"""

# zsh and fish quote a completion. bash inserts it as it is, so with click's script, a name such as `a $(b)` would run.
BASH = r"""_coterie_completion() {
    # bash replaces only $2. That is the current word without its opening quote, if it has one.
    local type value quote=${COMP_WORDS[COMP_CWORD]%"$2"}
    while IFS=, read -r type value; do
        case $type,$quote in
        dir,*) compopt -o dirnames ;;
        file,*) compopt -o default ;;
        plain, | plain,=)
            printf -v value %q "$value"
            # After a common prefix, the next Tab would begin a new word at these characters.
            value=${value//:/\\:}
            COMPREPLY+=("${value//=/\\=}") ;;
        # A completion that begins with the opening quote replaces it.
        plain,\') COMPREPLY+=("'$(sed "s/'/'\\\\''/g" <<< "$value")'") ;;
        plain,\") COMPREPLY+=("\"$(sed 's/[\\$`"]/\\&/g; s/!/"\\!"/g' <<< "$value")\"") ;;
        esac
    done < <(env COMP_WORDS="${COMP_WORDS[*]}" COMP_CWORD="$COMP_CWORD" _COTERIE_COMPLETE=bash_complete "$1")
}
complete -o nosort -F _coterie_completion coterie"""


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

    if shell == "bash":
        click.echo(BASH)
        return
    shell_class = get_completion_class(shell)
    assert shell_class is not None
    completion = shell_class(ctx.find_root().command, {}, "coterie", "_COTERIE_COMPLETE")
    # click 8.5's script for fish cuts names and help texts at their first comma.
    click.echo(completion.source().replace('string split ","', 'string split --max 1 ","'))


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
    # The command would take a name such as `--endpoints=other:7101` for an option, and fish would expand `~`.
    return [
        name for name in names if name.startswith(incomplete) and not name.startswith(("-", "~"))
    ]
