"""Options and helpers that several commands share.

The clients are imported when they are used, so that every command starts quickly.
"""

from __future__ import annotations

import logging
import os
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn, TypeVar

import click

from coterie.api.schema.durations import MS_MAX, ms_of
from coterie.cli.support.rendering import FORMATS
from coterie.client.rpc import operations
from coterie.client.rpc.authorization import authorization
from coterie.client.rpc.responses import ClusterView
from coterie.client.rpc.retry import DEFAULT_ENDPOINTS, Policy, parse_endpoints

if TYPE_CHECKING:
    import ssl

    from coterie.client.aio import AsyncClient
    from coterie.client.rpc.blocking import BlockingClient
    from coterie.config.settings import Config

F = TypeVar("F", bound=Callable[..., Any])

NOT_A_HEADER = "has a line break or another invisible character; remove it"

# Commands report errors themselves; the client's log is for programs.
logging.getLogger("coterie").addHandler(logging.NullHandler())


class Duration(click.ParamType):  # type: ignore[type-arg]  # generic from click 8.5 on
    """A duration within limits; the value is an integer of milliseconds."""

    name = "time"

    def __init__(self, least_ms: int = 0, most_ms: int = MS_MAX):
        self._least_ms = least_ms
        self._most_ms = most_ms

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        """Parse `30s`, `250ms` or a number of seconds."""
        try:
            return ms_of(value, least_ms=self._least_ms, most_ms=self._most_ms)
        except ValueError as error:
            self.fail(str(error), param, ctx)


class Wait(Duration):
    """A duration, or `forever`."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        """Parse a duration; the longest one stands for `forever`."""
        return MS_MAX if value == "forever" else super().convert(value, param, ctx)


class Size(click.ParamType):  # type: ignore[type-arg]
    """A size; the value is an integer of bytes."""

    name = "size"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        """Parse `200MiB` or a number of bytes."""
        from coterie.config.values import parse_bytes

        try:
            return parse_bytes(value)
        except ValueError as error:
            self.fail(f'"{value}" {error}', param, ctx)


class HeaderText(click.ParamType):  # type: ignore[type-arg]
    """A text that is sent in a header of HTTP."""

    name = "text"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Refuse control characters, without showing the text: it can be a secret."""
        if not value.isprintable():
            self.fail(NOT_A_HEADER, param, ctx)
        return str(value)


class Label(click.ParamType):  # type: ignore[type-arg]
    """A label of a ticket; the value is a pair of its name and value."""

    name = "name=value"

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> tuple[str, str]:
        """Split at the first `=`."""
        name, _, text = value.partition("=")
        # `os!=ios` would select the label "os!", and the claim would wait for a ticket that does not exist.
        is_comparison = name.endswith(("!", "<", ">", "~", " ")) or text.startswith("=")
        if not name or not text or is_comparison:
            note = (
                ". Labels can only be compared for equality, without spaces"
                if is_comparison
                else ""
            )
            message = f'invalid label "{value}"; expected NAME=VALUE, such as os=android{note}'
            self.fail(message, param, ctx)
        return name, text


def labels_of(pairs: Sequence[tuple[str, str]]) -> dict[str, str] | None:
    """Return the values of `--label` by name; None without any."""
    labels = dict(pairs)
    for name, value in pairs:
        if labels[name] != value:
            raise click.UsageError(
                f'--label: "{name}" has two values; a ticket has one for each name'
            )
    return labels or None


def label_option(text: str) -> Callable[[F], F]:
    """Return a decorator that adds `--label`, with this help text."""
    return click.option(
        "--label",
        "labels",
        type=Label(),
        multiple=True,
        callback=lambda _context, _option, pairs: labels_of(pairs),
        help=f"{text}; repeat it for several.",
    )


class EndpointList(click.ParamType):  # type: ignore[type-arg]
    """Nodes of a cluster; the value is a tuple of base URLs."""

    name = "host:port,…"

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> tuple[str, ...]:
        """Parse comma-separated addresses or URLs; with `--ca` or `--cert`, an address means https."""
        try:
            return parse_endpoints(value, is_secure=bool(_tls_files()))
        except ValueError as error:
            self.fail(str(error), param, ctx)


_TLS = f"{__name__}.tls"
_TLS_OPTIONS = {
    "ca": "Authorities to trust for https (PEM); host:port means https then.  [COTERIE_CA, else those of "
    "the system]",
    "cert": "Certificate of this client for https (PEM).  [COTERIE_CERT]",
    "cert-key": "Key of that certificate.  [COTERIE_CERT_KEY, else in the same file]",
}


def _tls_files() -> dict[str, str]:
    """Return the files given to the current command, by option."""
    context = click.get_current_context(silent=True)
    return {} if context is None else context.meta.setdefault(_TLS, {})


def use_certificate_of(config: Config) -> None:
    """Connect to the cluster with the certificate of a node, unless there are options for TLS."""
    given = {"ca": config.tls_ca, "cert": config.http_tls_cert, "cert-key": config.http_tls_key}
    if not _tls_files():
        _tls_files().update({name: str(path) for name, path in given.items() if path is not None})


def tls_context() -> ssl.SSLContext | None:
    """Return the TLS settings given to the current command; None without any."""
    files = _tls_files()
    if not files:
        return None
    if "cert-key" in files and "cert" not in files:
        raise click.UsageError("--cert-key needs --cert")
    import ssl

    option, hint = (
        "ca",
        "use a PEM file with the certificates of the authorities to trust, in UTF-8",
    )
    try:
        context = ssl.create_default_context(cafile=files.get("ca"))
        if cert := files.get("cert"):
            option, hint = "cert", "use PEM files with a certificate and its key, in UTF-8"
            context.load_cert_chain(cert, files.get("cert-key"))
    except OSError as error:
        is_wrong = isinstance(error, ssl.SSLError)
        why = "has the wrong content" if is_wrong else f"cannot be read: {error.strerror}"
        # OpenSSL does not report which of the two files it is.
        named = " or ".join(f'"{path}"' for name, path in files.items() if name.startswith(option))
        message = f"{named} {why}; {hint}"
        raise click.BadParameter(message, param_hint=f"'--{option}'") from None
    return context


def async_client(endpoints: Sequence[str], timeout_ms: int = 10_000) -> AsyncClient:
    """Return an asyncio client with the TLS settings of the current command."""
    from coterie.client.aio import AsyncClient

    return AsyncClient(endpoints, timeout_ms=timeout_ms, tls=tls_context())


def blocking_client(
    endpoints: Sequence[str], timeout_ms: int, policy: Policy | None = None
) -> BlockingClient:
    """Return a client for single requests, with the TLS settings of the current command."""
    from coterie.client.rpc.blocking import BlockingClient

    return BlockingClient(endpoints, timeout_ms=timeout_ms, tls=tls_context(), policy=policy)


def cluster_state(client: BlockingClient) -> ClusterView:
    """Request the state of the cluster."""
    return client.send(operations.get_cluster())


def stacked(*decorators: Callable[[Any], Any]) -> Callable[[F], F]:
    """Return one decorator with the effect of these, written one below the other."""

    def decorate(command: F) -> F:
        for decorator in reversed(decorators):
            command = decorator(command)
        return command

    return decorate


def setting(names: str, kind: Any, default: object, text: str) -> Callable[[F], F]:
    """Return an option whose help shows its default.

    Args:
        names: its flags and, if it has another name, its parameter: "--ttl ttl_ms".
    """
    return click.option(*names.split(), type=kind, default=default, show_default=True, help=text)


def _variable_of(option: str) -> str:
    return f"COTERIE_{option.upper().replace('-', '_')}"


def _tls_option(name: str, text: str) -> Callable[[F], F]:
    def keep(ctx: click.Context, param: click.Parameter, value: str | None) -> None:
        if value is not None:
            _tls_files()[name] = str(Path(value).absolute())

    return click.option(
        f"--{name}",
        metavar="FILE",
        envvar=_variable_of(name),
        expose_value=False,
        # EndpointList depends on it.
        is_eager=True,
        callback=keep,
        help=text,
    )


def _check_access_token(_: click.Context, __: click.Parameter, endpoints: object) -> object:
    """Refuse an access token that cannot be sent; otherwise, a write would seem to have an unknown outcome."""
    file = os.environ.get("COTERIE_ACCESS_TOKEN_FILE")
    # A pipe can be read only once, and a missing file may appear later.
    if os.environ.get("COTERIE_ACCESS_TOKEN") or (file and os.path.isfile(file)):  # noqa: PTH113 - never raises
        try:
            if not all(map(str.isprintable, authorization().values())):
                raise click.UsageError(f"the access token {NOT_A_HEADER}")
        except (OSError, ValueError) as error:
            raise click.UsageError(str(error)) from None
    return endpoints


# Commands use them by `tls_context()`.
tls_options = stacked(*(_tls_option(name, text) for name, text in _TLS_OPTIONS.items()))
cluster_options = stacked(
    click.option(
        "--endpoints",
        type=EndpointList(),
        envvar="COTERIE_ENDPOINTS",
        default=DEFAULT_ENDPOINTS,
        callback=_check_access_token,
        help="Nodes of the cluster; any of them will do.  [COTERIE_ENDPOINTS, else ports 7101 to "
        "7103 of this machine]",
    ),
    tls_options,
)


def child_environ(environ: Mapping[str, str], endpoints: Sequence[str]) -> dict[str, str]:
    """Return the environment of a user's command, with the address of the cluster."""
    files = {_variable_of(name): path for name, path in _tls_files().items()}
    return {**environ, "COTERIE_ENDPOINTS": ",".join(endpoints), **files}


def timeout_option(
    text: str = "Time limit of the whole command, not counting --wait.", default: str = "10s"
) -> Callable[[F], F]:
    """Return a decorator that adds `--timeout`, with this help text."""
    return setting("--timeout timeout_ms", Duration(10, 3_600_000), default, text)


# For commands that keep running while the cluster is away.
connect_timeout_option = timeout_option(
    "Time limit for the first connection; later, the command retries forever."
)
format_option = click.option(
    "-o",
    "--output",
    type=click.Choice(FORMATS),
    help="Output format.  [a table in a terminal, otherwise tab-separated lines]",
)
# For commands that print only a table or JSON.
output_option = setting("-o --output", click.Choice(["table", "json"]), "table", "Output format.")
request_options = stacked(timeout_option(), cluster_options, format_option)
command_argument = click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)


class WrapperCommand(click.Command):
    """A command that runs another one: `coterie lock NAME -- COMMAND ARGUMENT…`."""

    def collect_usage_pieces(self, ctx: click.Context) -> list[str]:
        """Include the `--` in the usage line."""
        *before, command = super().collect_usage_pieces(ctx)
        return [*before, "--", command]

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Reject options after the command if `--` is missing: it is unclear whose they are."""
        starts = [] if "--" in args else self._positionals(args)
        # The first positional argument is the name, and the wrapped command begins with the second.
        words = args[starts[1] :] if len(starts) > 1 else []
        if any(word.startswith("-") and word != "-" for word in words):
            example = " ".join(("…", "--", *words[:2]))
            ctx.fail(f"options after the command need -- before the command: {example} …")
        return super().parse_args(ctx, args)

    def _positionals(self, args: Sequence[str]) -> list[int]:
        """Return the indexes of the arguments that are neither an option nor its value."""
        valued = {
            flag
            for option in self.params
            if isinstance(option, click.Option) and not option.is_flag
            for flag in option.opts
        }
        found, words = [], iter(enumerate(args))
        for at, word in words:
            if word in valued:
                next(words, None)
            elif not word.startswith("-"):
                found.append(at)
        return found


def echo_err(text: str) -> None:
    """Print a message to standard error."""
    click.echo(text, err=True)


def exit_with(code: int, text: str | None = None) -> NoReturn:
    """Exit with this code, after printing a message to standard error."""
    if text is not None:
        echo_err(text)
    sys.exit(code)
