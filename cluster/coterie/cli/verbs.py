"""Subcommands that send requests to the cluster, such as `coterie locks acquire`.

A `Verb` declares the operation, its parameters and the output. The code here runs all of them.
The client is imported when a command runs, because that takes longer than printing `--help`.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Literal, TypeAlias, TypeVar

import click

from coterie.cli import exits, rendering
from coterie.cli.completion import NameSource, completer
from coterie.cli.options import (
    Duration,
    cluster_options,
    echo_err,
    exit_with,
    format_option,
    timeout_option,
    tls_context,
)
from coterie.durations import roughly

if TYPE_CHECKING:
    from coterie.client.blocking import BlockingClient
    from coterie.client.core import Request

F = TypeVar("F", bound=Callable[..., Any])
FieldValues: TypeAlias = dict[str, Any]
Kind: TypeAlias = Literal["text", "number", "time", "switch", "payload", "pair"] | tuple[str, ...]

SILENCE_S = 2.0
"""Time without a response after which a message is shown on terminals."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CliParameter:
    """An argument or option of a subcommand.

    Attributes:
        name: of the field in the request.
        flag: such as `--session`; empty for an argument.
        place: part of the request; `bearer` is the header Authorization.
        kind: type of the value. A `payload` is text, or bytes as base64; a `time` is in milliseconds.
        completion: source of names for shell completion.
    """

    name: str
    flag: str = ""
    help: str = ""
    place: Literal["path", "query", "body", "bearer"] = "body"
    kind: Kind = "text"
    default: Any = None
    is_required: bool = False
    is_many: bool = False
    environ: str | None = None
    completion: NameSource | None = None
    metavar: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Verb:
    """A subcommand that sends requests to one operation of the API.

    Attributes:
        call: method and path of the operation.
        columns: of the table of items; without columns, all fields of each item are shown.
        items: field of the response that contains the items; None: the response is the only item.
        id_field: field of each item that `-o name` prints.
        done_text: output if the response is empty.
        render: returns the output for people, instead of a table.
        view: returns the items of a response, instead of `items`.
        success: returns whether the exit code is 0 instead of 1; or a field that must be true.
        one_request_per: parameter with several values; a request is sent for each value.
        prepare: completes the values of the parameters, for example from standard input.
        make_body: returns the request body if it differs from the parameters.
        run: sends the requests, and returns the response to show.
        is_query: the operation changes nothing, although its method is not GET.
        is_repeatable: the operation can be repeated without an Idempotency-Key.
        has_pages: request all pages of the response.
        examples: shell commands that succeed in this order.
        details: more help text.
    """

    name: str
    call: str
    summary: str = ""
    parameters: tuple[CliParameter, ...] = ()
    columns: tuple[str, ...] = ()
    items: str | None = None
    id_field: str = ""
    done_text: str = ""
    render: Callable[[FieldValues], str] | None = None
    view: Callable[[FieldValues], list[FieldValues]] | None = None
    success: str | Callable[[FieldValues], bool] | None = None
    one_request_per: str | None = None
    prepare: Callable[[FieldValues], FieldValues] | None = None
    make_body: Callable[[FieldValues], FieldValues] | None = None
    run: Callable[[BlockingClient, Request], FieldValues] | None = None
    is_query: bool = False
    is_repeatable: bool = False
    has_pages: bool = False
    examples: tuple[str, ...] = ()
    details: str = ""

    @property
    def is_read(self) -> bool:
        """Whether the operation changes nothing."""
        return self.method == "GET" or self.is_query

    def is_success(self, response: FieldValues) -> bool:
        """Return whether a response means exit code 0."""
        if self.success is None:
            return True
        return (
            self.success(response) if callable(self.success) else bool(response.get(self.success))
        )

    @property
    def method(self) -> str:
        """HTTP method."""
        return self.call.partition(" ")[0]

    @property
    def path(self) -> str:
        """Path, with names in braces."""
        return self.call.partition(" ")[2]


@dataclass(frozen=True, slots=True, kw_only=True)
class PrimitiveCommand:
    """The subcommands of a primitive.

    Attributes:
        aliases: other names of the command.
        setup: shell commands to run before the examples.
    """

    name: str
    summary: str
    verbs: tuple[Verb, ...]
    aliases: tuple[str, ...] = ()
    details: str = ""
    setup: tuple[str, ...] = field(default=())

    @property
    def examples(self) -> tuple[str, ...]:
        """All examples, in an order in which they succeed."""
        return (*self.setup, *(line for verb in self.verbs for line in verb.examples))


def part(name: str, completion: NameSource | None = None, *, is_many: bool = False) -> CliParameter:
    """Return an argument that is part of the path."""
    return CliParameter(
        name=name, place="path", is_required=True, completion=completion, is_many=is_many
    )


def option(name: str, text: str, **more: Any) -> CliParameter:
    """Return an option with the name of its field."""
    return CliParameter(name=name, flag=f"--{name.replace('_', '-')}", help=text, **more)


SESSIONS = NameSource("/v1/sessions", "sessions", "session")
SESSION = option(
    "session",
    'Your session, from "coterie sessions open".  [COTERIE_SESSION]',
    is_required=True,
    environ="COTERIE_SESSION",
    completion=SESSIONS,
)
SESSION_IF_ANY = option(
    "session",
    "Return the jobs when this session ends.  [COTERIE_SESSION]",
    environ="COTERIE_SESSION",
)
TOKEN = option("token", "Token of the grant.", kind="number", is_required=True)
LOCK_TOKEN = option(
    "token",
    "Token of the grant.  [COTERIE_TOKEN]",
    kind="number",
    is_required=True,
    environ="COTERIE_TOKEN",
)
WAIT = option("wait", "How long to wait; default: do not wait.", kind="time")
PRIORITY = option(
    "priority", "Priority in the queue; smaller numbers are served first.", kind="number"
)
PREFIX = option("prefix", "Only names with this prefix.", place="query")
SEARCH = option(
    "search",
    "Only results with this text in a name, or in the id or meta of a session.",
    place="query",
)
LIMIT = option("limit", "Maximum number of results; default: all.", place="query", kind="number")


def command_of(group: PrimitiveCommand) -> click.Group:
    """Return the command of a primitive."""
    command = click.Group(
        group.name,
        help=group.summary + (f"\n\n{group.details}" if group.details else ""),
        short_help=group.summary,
        epilog=_epilog((*group.setup, *(verb.examples[0] for verb in group.verbs[:4]))),
    )
    for verb in group.verbs:
        command.add_command(command_alone(verb))
    return command


def command_alone(verb: Verb) -> click.Command:
    """Return the command of a verb."""

    def run(**values: Any) -> None:
        context = click.get_current_context()
        options = CallOptions(
            endpoints=values.pop("endpoints"),
            output=values.pop("output"),
            timeout_ms=values.pop("timeout_ms"),
            key=values.pop("request_key", None),
            is_stale=values.pop("is_stale", False),
        )
        exit_with(execute(verb, values, options, command=context.command_path))

    command = click.Command(
        verb.name,
        callback=run,
        params=[_parameter(parameter) for parameter in verb.parameters],
        help=verb.summary + (f"\n\n{verb.details}" if verb.details else ""),
        short_help=verb.summary,
        epilog=_epilog(verb.examples),
    )
    return request_options(command, is_read=verb.is_read, has_key=not verb.is_repeatable)


def _epilog(examples: Iterable[str]) -> str:
    lines = "\n".join(f"  {line}" for line in examples)
    return f"\b\nExamples:\n{lines}\n\nExit codes: see coterie --help"


def request_options(command: F, *, is_read: bool, has_key: bool = False) -> F:
    """Add the options of all commands that send requests."""
    if is_read:
        click.option(
            "--stale",
            "is_stale",
            is_flag=True,
            help="Read the state of one node, which may be stale; its age is printed to standard error.",
        )(command)
    elif has_key:
        click.option(
            "--key",
            "request_key",  # A job has a key as well.
            metavar="TEXT",
            help="Idempotency-Key: a repeat with the same key takes effect once.",
        )(command)
    timeout_option()(command)
    cluster_options(command)
    format_option(command)
    return command


def _parameter(parameter: CliParameter) -> click.Parameter:
    settings: dict[str, Any] = {"type": _type_of(parameter.kind), "envvar": parameter.environ}
    if parameter.completion is not None:
        settings["shell_complete"] = completer(parameter.completion)
    if not parameter.flag:
        return click.Argument(
            [parameter.name],
            required=parameter.is_required,
            nargs=-1 if parameter.is_many else 1,
            metavar=parameter.metavar,
            **settings,
        )
    if parameter.kind == "switch":
        return click.Option([parameter.flag, parameter.name], is_flag=True, help=parameter.help)
    if parameter.default is not None:
        # An explicit default of None would hide that a required option is missing.
        settings["default"] = parameter.default
    return click.Option(
        [parameter.flag, parameter.name],
        required=parameter.is_required,
        show_default=parameter.default is not None,
        multiple=parameter.is_many,
        metavar=parameter.metavar,
        help=parameter.help,
        **settings,
    )


def _type_of(kind: Kind) -> Any:
    if isinstance(kind, tuple):
        return click.Choice(kind)
    if kind == "number":
        return click.INT
    return Duration() if kind == "time" else click.STRING


@dataclass(frozen=True, slots=True, kw_only=True)
class CallOptions:
    """Values of the options of all commands that send requests.

    Attributes:
        output: of `-o`.
        timeout_ms: including retries.
        key: Idempotency-Key; None: a random one.
        is_stale: allow stale reads.
    """

    endpoints: tuple[str, ...]
    output: str | None = None
    timeout_ms: int = 10_000
    key: str | None = None
    is_stale: bool = False


def execute(verb: Verb, values: FieldValues, options: CallOptions, *, command: str) -> int:
    """Send the requests, print the responses, and return the exit code."""
    from coterie.client.blocking import BlockingClient
    from coterie.errors import CoterieError

    form = rendering.format_of(options.output)
    responses: list[FieldValues] = []
    if verb.prepare is not None:
        values = verb.prepare(values)
    requests = list(requests_of(verb, values, options))
    at = 0

    client = BlockingClient(options.endpoints, timeout_ms=options.timeout_ms, tls=tls_context())
    reminder_text = f"{command}: no response yet; trying for {roughly(options.timeout_ms)}"
    reminder = threading.Timer(SILENCE_S, echo_err, [reminder_text])
    reminder.daemon = True
    if sys.stderr.isatty() and not any(request.wait_ms for request in requests):
        reminder.start()
    try:
        for at, request in enumerate(requests):  # noqa: B007 - used after a failure
            responses.append(send(client, request, verb, values))
    except CoterieError as error:
        show(verb, responses, form)
        click.echo(exits.describe(error, form, command=command, key=requests[at].key), err=True)
        return exits.code_of(error, is_read=verb.is_read)
    except KeyboardInterrupt:
        return exits.INTERRUPTED
    finally:
        reminder.cancel()
    show(verb, responses, form)
    return exits.DONE if all(map(verb.is_success, responses)) else exits.REFUSED


def requests_of(verb: Verb, values: FieldValues, options: CallOptions) -> Iterator[Request]:
    """Yield the requests for these values of the parameters."""
    if verb.one_request_per is None:
        yield _request(verb, values, options, options.key)
        return
    each = values[verb.one_request_per]
    for index, value in enumerate(each):
        # Each request needs its own key. Otherwise, the second one would be a repeat of the first.
        key = options.key if options.key is None or len(each) == 1 else f"{options.key}:{index}"
        yield _request(verb, values | {verb.one_request_per: value}, options, key)


def _request(verb: Verb, values: FieldValues, options: CallOptions, key: str | None) -> Request:
    from urllib.parse import quote, urlencode

    from coterie.client.core import Request, new_key

    places: dict[str, FieldValues] = {"path": {}, "query": {}, "body": {}, "bearer": {}}
    for parameter in verb.parameters:
        value = values.get(parameter.name)
        if value is None or (value is False and parameter.kind == "switch") or value == ():
            continue
        places[parameter.place][parameter.name] = _api_value(parameter, value)
    body: FieldValues | None = places["body"]
    if verb.make_body is not None:
        body = verb.make_body(places["body"])
    query = places["query"]
    if verb.is_read and options.is_stale:
        query["consistency"] = "stale"
    path = verb.path.format_map({k: quote(str(v), safe="") for k, v in places["path"].items()})
    return Request(
        verb.method,
        path + (f"?{urlencode(query, doseq=True)}" if query else ""),
        body if verb.method in {"POST", "PUT"} else None,
        key=None if verb.is_read or verb.is_repeatable else key or new_key(),
        wait_ms=values.get("wait") or 0,
        is_repeatable=verb.is_read or verb.is_repeatable,
        bearer=next(iter(places["bearer"].values()), None),
    )


def _api_value(parameter: CliParameter, value: Any) -> Any:
    """Return a value in the format of the API."""
    if parameter.kind == "payload":
        return payload(value)
    if parameter.kind == "time":
        return f"{value}ms"
    if parameter.place == "query" and isinstance(value, bool):
        return "true"
    return list(value) if isinstance(value, tuple) else value


def send(client: BlockingClient, request: Request, verb: Verb, values: FieldValues) -> FieldValues:
    """Send a request, and those for further pages; return the complete response.

    Raises:
        CoterieError: the request failed.
    """
    if verb.run is not None:
        return verb.run(client, request)
    answer = client.call(request)
    if answer.stale_ms is not None:
        echo_err(f"state of {answer.endpoint}, up to {roughly(answer.stale_ms)} old")
    response = answer.body
    if not verb.has_pages or verb.items is None:
        return response
    if values.get("limit") is not None:
        # The pages of a search can be empty.
        while not response[verb.items] and "next" in response:
            response = client.call(_page(request, response["next"])).body
        return response
    following = response.get("next")
    while following is not None:
        page = client.call(_page(request, str(following)))
        response[verb.items] += page.body[verb.items]
        following = page.body.get("next")
    response.pop("next", None)
    return response


def _page(request: Request, after: str) -> Request:
    from urllib.parse import quote

    from msgspec.structs import replace

    mark = "&" if "?" in request.path else "?"
    return replace(request, path=f"{request.path}{mark}after={quote(after, safe='')}")


def show(verb: Verb, responses: Sequence[FieldValues], form: str) -> None:
    """Print the responses."""
    if not responses:
        return
    if form in {"json", "yaml"}:
        whole = (
            responses[0]
            if verb.one_request_per is None or len(responses) == 1
            else {"answers": responses}
        )
        click.echo(rendering.dump(whole, form))
        return
    items = [item for response in responses for item in _items_of(verb, response)]
    if form == "name":
        names = [rendering.field_of(item, verb.id_field) for item in items if verb.id_field]
        text = "\n".join(str(name) for name in names if name is not None)
    elif verb.render is not None:
        text = "\n\n".join(map(verb.render, responses))
    elif verb.columns:
        text = rendering.rows(items, verb.columns, form) if items or form == "table" else ""
        text += _rest(verb, responses, form)
    else:
        text = "\n\n".join(rendering.detail(item, form) for item in items if item)
    if not any(responses) and verb.done_text and form == "table":
        text = verb.done_text
    if text:
        click.echo(text)


def _items_of(verb: Verb, response: FieldValues) -> Sequence[Mapping[str, Any]]:
    if verb.view is not None:
        return verb.view(response)
    if verb.items is None:
        return [response] if response else []
    found = response.get(verb.items)
    if found is None:
        return []
    if isinstance(found, Mapping):
        return [found]
    return [each if isinstance(each, Mapping) else {verb.id_field: each} for each in found]


def _rest(verb: Verb, responses: Sequence[FieldValues], form: str) -> str:
    """Return a line that says where the next page starts, if there is one."""
    following = responses[-1].get("next") if verb.has_pages else None
    return f"\n… more after {following}" if following is not None and form == "table" else ""


def payload(value: str | bytes) -> str | FieldValues:
    """Return text as it is, and other bytes as the object that the API expects."""
    if isinstance(value, str):
        try:
            value.encode()
            return value
        except UnicodeEncodeError:
            # Python decodes invalid UTF-8 in arguments to surrogates.
            value = value.encode(errors="surrogateescape")
    try:
        return value.decode()
    except UnicodeDecodeError:
        import base64

        return {"base64": base64.b64encode(value).decode()}


def standard_input(missing: str) -> bytes:
    """Read standard input.

    Raises:
        click.UsageError: it is a terminal. The message starts with `missing`.
    """
    if sys.stdin.isatty():
        raise click.UsageError(f"{missing}: use an argument, or standard input")
    return sys.stdin.buffer.read()
