"""Subcommands that send requests to the cluster, such as `coterie locks acquire`.

A `Verb` declares the operation, its parameters and the output. The code here runs all of them.
"""

from __future__ import annotations

import base64
import re
import sys
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Literal, NoReturn, TypeAlias
from urllib.parse import quote

import click
import msgspec
from msgspec.structs import replace

from coterie.api.schema.durations import roughly
from coterie.api.sessions import id_of
from coterie.cli.admin.status import check_one_cluster
from coterie.cli.support import exact_json, exits, rendering
from coterie.cli.support.completion import NameSource, completer
from coterie.cli.support.options import (
    Duration,
    HeaderText,
    Label,
    Size,
    Wait,
    blocking_client,
    cluster_options,
    echo_err,
    exit_with,
    format_option,
    labels_of,
    timeout_option,
)
from coterie.cli.support.progress import progress_bar
from coterie.cli.support.session_names import add_session_names
from coterie.cli.support.strict import StrictGroup, check_text
from coterie.cli.support.waiting import showing_wait
from coterie.client.rpc import batches, operations
from coterie.client.rpc.requests import Operation, Request, Response, ResponseBody
from coterie.client.rpc.result_ids import KeyedJob, job_in
from coterie.client.rpc.retry import error_of
from coterie.client.rpc.slots import new_slot
from coterie.errors import BatchRefused, CoterieError, JobNotFound, RateLimited

if TYPE_CHECKING:
    from coterie.client.rpc.blocking import BlockingClient

FieldValues: TypeAlias = dict[str, Any]
Kind: TypeAlias = (
    Literal["text", "number", "size", "time", "switch", "boolean", "payload", "label", "job"]
    | tuple[str, ...]
)

SILENCE_S = 2.0
"""Time without a response after which a message is shown on terminals."""
QUICK_REQUESTS_MAX = 10
"""Commands with more requests show a progress bar."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CliParameter:
    """An argument or option of a subcommand.

    Attributes:
        name: the name of the field in the request.
        flag: such as `--session`; empty for an argument.
        location: part of the request; `bearer` is the header Authorization.
        kind: type of the value. A `payload` is text, or bytes as base64; a `time` is in milliseconds.
            A `switch` can only be turned on; a `boolean` has two flags, such as `--x/--no-x`.
        completion: source of names for shell completion.
    """

    name: str
    flag: str = ""
    help: str = ""
    location: Literal["path", "query", "body", "bearer"] = "body"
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
        columns: the columns of the table of items; without columns, all fields of each item are shown.
        table_columns: the columns in a terminal, if they differ from those in a pipe.
        items: field of the response that contains the items; None: the response is the only item.
        id_field: field of each item that `-o name` prints.
        done_text: output if the response is empty.
        render: returns the output for people, instead of a table.
        view: returns the items of a response, instead of `items`.
        brief: returns the part of an item that a table shows.
        footer: returns a text for standard error after a success, from the parameters and the last response.
        success: returns whether the exit code is 0 instead of 1; or a field that must be true.
        one_request_per: parameter with several values; a request is sent for each value.
        is_batched: several such requests are sent in atomic batches.
        select: completes the values of the parameters with names that it reads from the cluster.
        variant: returns the verb to run instead, for these values of the parameters.
        prepare: completes the values of the parameters, for example from standard input.
        make_body: returns the request body if it differs from the parameters.
        run: sends the requests, and returns the response to show.
        undo: called with the response if it cannot be printed.
        is_repeatable: the operation can be repeated without an Idempotency-Key.
        has_pages: request all pages of the response.
        examples: shell commands that succeed in this order.
        details: more help text.
    """

    name: str
    operation: Operation[Any]
    summary: str = ""
    parameters: tuple[CliParameter, ...] = ()
    columns: tuple[str, ...] = ()
    table_columns: tuple[str, ...] = ()
    items: str | None = None
    id_field: str = ""
    done_text: str = ""
    render: Callable[[FieldValues], str] | None = None
    view: Callable[[FieldValues], list[FieldValues]] | None = None
    brief: Callable[[FieldValues], FieldValues] | None = None
    footer: Callable[[BlockingClient, FieldValues, FieldValues], str] | None = None
    success: str | Callable[[FieldValues], bool] | None = None
    one_request_per: str | None = None
    is_batched: bool = False
    select: Callable[[BlockingClient, FieldValues], FieldValues] | None = None
    variant: Callable[[Verb, FieldValues], Verb] | None = None
    prepare: Callable[[FieldValues], FieldValues] | None = None
    make_body: Callable[[FieldValues], FieldValues] | None = None
    run: Callable[[BlockingClient, Request], FieldValues] | None = None
    undo: Callable[[BlockingClient, FieldValues], None] | None = None
    is_repeatable: bool = False
    has_pages: bool = False
    examples: tuple[str, ...] = ()
    details: str = ""

    @property
    def is_read(self) -> bool:
        """Whether the operation changes nothing."""
        return self.operation.kind == "read"

    def is_success(self, response: FieldValues) -> bool:
        """Return whether a response means exit code 0."""
        if self.success is None:
            return True
        return (
            self.success(response) if callable(self.success) else bool(response.get(self.success))
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class PrimitiveCommand:
    """The subcommands of a primitive.

    Attributes:
        setup: shell commands to run before the examples.
    """

    name: str
    summary: str
    verbs: tuple[Verb, ...]
    details: str = ""
    setup: tuple[str, ...] = ()

    @property
    def examples(self) -> tuple[str, ...]:
        """All examples, in an order in which they succeed."""
        return (*self.setup, *(line for verb in self.verbs for line in verb.examples))


def part(name: str, completion: NameSource | None = None, *, is_many: bool = False) -> CliParameter:
    """Return an argument that is part of the path."""
    return CliParameter(
        name=name,
        location="path",
        kind="job" if name == "job" else "text",
        is_required=True,
        completion=completion,
        is_many=is_many,
    )


def option(name: str, text: str, **more: Any) -> CliParameter:
    """Return an option with the name of its field."""
    return CliParameter(name=name, flag=f"--{name.replace('_', '-')}", help=text, **more)


def unset_option(*names: str) -> CliParameter:
    """Return `--unset`, which sends null for some of these settings."""
    flags = tuple(name.replace("_", "-") for name in names)
    text = (
        f"Remove a setting, or restore its default; can be repeated: {', '.join(flags)}. "
        "Settings that are not named stay as they are."
    )
    return option("unset", text, kind=flags, is_many=True, metavar="SETTING")


JSON_DATA = option("json", "--data is a JSON value, not text.", kind="switch")
OPEN_SESSION = "export COTERIE_SESSION=$(coterie sessions open --ttl 10m -o name)"
SESSIONS = NameSource(operations.list_sessions.path, "sessions", "session")
SESSION = option(
    "session",
    'The secret of your session, from "coterie sessions open".  [COTERIE_SESSION]',
    is_required=True,
    environ="COTERIE_SESSION",
)
SESSION_IF_ANY = option(
    "session",
    "Return the jobs when this session ends.  [COTERIE_SESSION]",
    environ="COTERIE_SESSION",
)
LOCK_TOKEN = option(
    "token",
    "Token of the grant.  [COTERIE_FENCING_TOKEN]",
    kind="number",
    is_required=True,
    environ="COTERIE_FENCING_TOKEN",
)
WAIT = option("wait", "How long to wait, or forever; default: do not wait.", kind="time")
PRIORITY = option(
    "priority", "Priority in the queue; smaller numbers are served first.", kind="number"
)
PREFIX = option("prefix", "Only names with this prefix.", location="query")
SEARCH = option(
    "search",
    "Only results with this text in a name, or in the id or meta of a session.",
    location="query",
)
LIMIT = option("limit", "Maximum number of results; default: all.", location="query", kind="number")

_STALE = click.option(
    "--stale",
    "is_stale",
    is_flag=True,
    help="Read the state of one node, which may be stale; its age is printed to standard error.",
)
_KEY = click.option(
    "--key",
    "request_key",  # A job has a key as well.
    type=HeaderText(),
    help="Idempotency-Key: a repeat with the same key takes effect once.",
)


def command_of(group: PrimitiveCommand) -> click.Group:
    """Return the command of a primitive."""
    command = StrictGroup(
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
    command = click.Command(
        verb.name,
        callback=partial(_execute, verb),
        params=[_parameter(parameter) for parameter in verb.parameters],
        help=verb.summary + (f"\n\n{verb.details}" if verb.details else ""),
        short_help=verb.summary,
        epilog=_epilog(verb.examples),
    )
    if verb.is_read:
        _STALE(command)
    elif not verb.is_repeatable:
        _KEY(command)
    return format_option(cluster_options(timeout_option()(command)))


def _epilog(examples: Iterable[str]) -> str:
    lines = "\n".join(f"  {line}" for line in examples)
    return f"\b\nExamples:\n{lines}\n\nExit codes: see coterie --help"


def _parameter(parameter: CliParameter) -> click.Parameter:
    settings: dict[str, Any] = {
        "type": _type_of(parameter),
        "envvar": parameter.environ,
    }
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
    if parameter.kind == "boolean":
        return click.Option([parameter.flag, parameter.name], default=None, help=parameter.help)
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


def _type_of(parameter: CliParameter) -> Any:
    kind = parameter.kind
    if parameter.name == "wait":
        return Wait()
    if parameter.location == "bearer":
        return HeaderText()
    if kind == "payload":
        # It may have any bytes, unlike a name; see `strict.check_text`.
        return click.UNPROCESSED
    if isinstance(kind, tuple):
        return click.Choice(kind)
    if kind == "number":
        return click.INT
    if kind == "size":
        return Size()
    if kind == "job":
        return _job_id
    if kind == "label":
        return Label()
    return Duration() if kind == "time" else click.STRING


def _job_id(text: str) -> KeyedJob | int:
    """Return the id of a job, or the job that the result id of a Django task names."""
    if re.fullmatch("[0-9]{1,19}", text):
        return int(text)
    if job := job_in(text):
        return job
    raise click.BadParameter(f'invalid job id "{text}"; expected a positive integer such as 17')


def _with_job_ids(client: BlockingClient, value: Any, is_stale: bool) -> Any:
    """Return the value of a parameter with the id of each job that it names by its key."""
    if isinstance(value, KeyedJob):
        consistency = "stale" if is_stale else None
        request = operations.list_jobs(value.tube, key=value.key, consistency=consistency)
        if not (jobs := client.send(request).jobs):
            raise JobNotFound(f'tube "{value.tube}" has no job with key "{value.key}"', status=404)
        return jobs[0].job
    if isinstance(value, tuple):
        return tuple(_with_job_ids(client, one, is_stale) for one in value)
    return value


def _execute(
    verb: Verb,
    *,
    endpoints: tuple[str, ...],
    output: str | None,
    timeout_ms: int,
    request_key: str | None = None,
    is_stale: bool = False,
    **values: Any,
) -> NoReturn:
    """Send the requests, print the responses, and exit."""
    command = click.get_current_context().command_path
    form = rendering.format_of(output)
    client = blocking_client(endpoints, timeout_ms)
    try:
        for name in (one.name for one in verb.parameters if one.kind == "job"):
            values[name] = _with_job_ids(client, values[name], is_stale)
        if verb.select is not None:
            values = verb.select(client, values)
    except CoterieError as error:
        exit_with(exits.code_of(error, is_read=True), exits.describe(error, form, command=command))
    if verb.variant is not None:
        verb = verb.variant(verb, values)
    if verb.prepare is not None:
        values = verb.prepare(values)
    key = None if verb.is_read or verb.is_repeatable else request_key or new_slot()
    requests = list(_requests(verb, values, key, is_stale))
    responses: list[FieldValues] = []
    reminder_text = f"{command}: no response yet; trying for {roughly(timeout_ms)}"
    reminder = threading.Timer(SILENCE_S, echo_err, [reminder_text])
    reminder.daemon = True
    if (
        sys.stderr.isatty()
        and verb.run is None
        and not any(request.wait_ms for request in requests)
    ):
        reminder.start()
    try:
        if verb.is_read:
            check_one_cluster(endpoints)
        with progress_bar(verb.name) as progress:
            for response in _responses(client, requests, verb, values, endpoints, reminder.cancel):
                responses.append(response)
                reminder.cancel()
                if len(requests) > QUICK_REQUESTS_MAX:
                    progress(len(responses), len(requests))
    except CoterieError as error:
        show(verb, responses, form)
        text = exits.describe(error, form, command=command, key=key)
        exit_with(exits.code_of(error, is_read=verb.is_read), text)
    finally:
        reminder.cancel()
    is_text = form in {"table", "lines"}
    if is_text and verb.is_read:
        add_session_names(client, responses)
    try:
        show(verb, responses, form)
    except OSError as error:
        if verb.undo is None:
            raise
        verb.undo(client, responses[0])
        exit_with(exits.REFUSED, f"{command}: cannot print the result: {error.strerror}")
    if (
        is_text
        and verb.footer is not None
        and (footer := verb.footer(client, values, responses[-1]))
    ):
        echo_err(footer)
    exit_with(exits.DONE if all(map(verb.is_success, responses)) else exits.REFUSED)


def _requests(
    verb: Verb, values: FieldValues, key: str | None, is_stale: bool
) -> Iterator[Request]:
    """Yield the requests for these values of the parameters."""
    if verb.one_request_per is None:
        yield _request(verb, values, key, is_stale)
        return
    each = values[verb.one_request_per]
    for index, value in enumerate(each):
        # Each request needs its own key. Otherwise, the second one would be a repeat of the first.
        # Numbers of one slot would not do: a repeat of the command needs all outcomes.
        own_key = key if key is None or len(each) == 1 else f"{key}/{index}"
        yield _request(verb, values | {verb.one_request_per: value}, own_key, is_stale)


def _request(verb: Verb, values: FieldValues, key: str | None, is_stale: bool) -> Request:
    locations: dict[str, FieldValues] = {"path": {}, "query": {}, "body": {}, "bearer": {}}
    for parameter in verb.parameters:
        value = values.get(parameter.name)
        if value is None or (value is False and parameter.kind == "switch") or value == ():
            continue
        locations[parameter.location][parameter.name] = _api_value(parameter, value)
    for flag in dict.fromkeys(locations["body"].pop("unset", ())):
        if (name := flag.replace("-", "_")) in locations["body"]:
            raise click.UsageError(f"--unset {flag} cannot be used together with a value for it")
        locations["body"][name] = None
    # A URL has only the id of a session, also if the user has given its secret.
    for location in ("path", "query"):
        if (session := locations[location].get("session")) is not None:
            locations[location]["session"] = id_of(session)
            if verb.operation in {operations.renew_session, operations.close_session}:
                locations["path"]["id"], locations["body"]["session"] = id_of(session), session
    body: FieldValues | None = locations["body"]
    if verb.make_body is not None:
        body = verb.make_body(locations["body"])
    query = locations["query"]
    if is_stale:
        query["consistency"] = "stale"
    operation = verb.operation
    names = [locations["path"][name] for name in re.findall(r"{(\w+)}", operation.path)]
    return Request(
        operation.method,
        operation.target(*names, **query),
        body if operation.method in {"POST", "PUT"} else None,
        key=key,
        wait_ms=values.get("wait") or 0,
        is_repeatable=verb.is_read or verb.is_repeatable,
        bearer=next(iter(locations["bearer"].values()), None),
    )


def _api_value(parameter: CliParameter, value: Any) -> Any:
    """Return a value in the format of the API."""
    if parameter.kind == "payload":
        return payload(value)
    if parameter.kind == "label":
        return labels_of(value)
    if parameter.kind == "time":
        return f"{value}ms"
    return list(value) if isinstance(value, tuple) else value


def _responses(
    client: BlockingClient,
    requests: Sequence[Request],
    verb: Verb,
    values: FieldValues,
    endpoints: tuple[str, ...],
    on_page: Callable[[], None],
) -> Iterator[FieldValues]:
    """Send the requests, and yield the response to each."""
    if verb.is_batched and len(requests) > 1:
        yield from _send_batches(client, requests)
        return
    for request in requests:
        # A verb with `run` prints its own messages.
        is_silent = request.wait_ms and verb.run is None
        with showing_wait(endpoints, values) if is_silent else nullcontext():
            response = send(client, request, verb, values, on_page)
        yield response


def _send_batches(client: BlockingClient, requests: Sequence[Request]) -> Iterator[FieldValues]:
    """Send the requests in atomic batches, each with the key of its first request."""
    sent = 0
    for commands in batches.split(requests):
        batch = replace(
            operations.run_batch(commands=commands, atomic=True), key=requests[sent].key
        )
        try:
            try:
                response = client.call(batch)
            except RateLimited:
                if not sent:
                    raise
                response = client.call(batch, timeout_ms=batches.RATE_PAUSE_MS_MAX)
        except BatchRefused as error:
            raise error_of(error.refusal["status"], error.refusal, "") from None
        yield from (each["body"] for each in response.body["answers"])
        sent += len(commands)


def send(
    client: BlockingClient,
    request: Request,
    verb: Verb,
    values: FieldValues,
    on_page: Callable[[], None],
) -> FieldValues:
    """Send a request, and those for further pages; return the complete response.

    Args:
        on_page: called when the first page of a list has arrived.

    Raises:
        CoterieError: the request failed.
    """
    if verb.run is not None:
        return verb.run(client, request)
    answer = client.call(request)
    if answer.stale_ms is not None:
        echo_err(f"state of {answer.endpoint}, up to {roughly(answer.stale_ms)} old")
    response = _exact(answer)
    if not verb.has_pages or verb.items is None:
        return response
    on_page()
    # A page can end before the limit, and those of a search can be empty.
    items, limit = response[verb.items], values.get("limit")
    while (limit is None or len(items) < limit) and (
        after := response.pop("next", None)
    ) is not None:
        rest = None if limit is None else limit - len(items)
        page = _exact(client.call(_page(request, str(after), rest)))
        items += page[verb.items]
        if "next" in page:
            response["next"] = page["next"]
    return response


def _page(request: Request, after: str, limit: int | None) -> Request:
    """Return the request for a later page, with the rest of its limit if it has one."""
    path = request.path
    if limit is not None:
        path = re.sub(r"(?<=[?&]limit=)\d+", str(limit), path)
    mark = "&" if "?" in path else "?"
    return replace(request, path=f"{path}{mark}after={quote(after, safe='')}")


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
    items = [item for response in responses for item in items_of(verb, response)]
    if form == "table" and verb.brief is not None:
        items = [verb.brief(dict(item)) for item in items]
    if form == "name":
        names = [rendering.field_of(item, verb.id_field) for item in items if verb.id_field]
        text = "\n".join(str(name) for name in names if name is not None)
    elif verb.render is not None:
        text = "\n\n".join(map(verb.render, responses))
    elif verb.columns:
        columns = (form == "table" and verb.table_columns) or verb.columns
        text = rendering.rows(items, columns, form) if items or form == "table" else ""
        text += _rest(verb, responses, form)
    else:
        text = "\n\n".join(rendering.detail(item, form) for item in items if item)
    if not any(responses) and verb.done_text and form == "table":
        text = verb.done_text
    if text:
        click.echo(text)


def items_of(verb: Verb, response: FieldValues) -> Sequence[Mapping[str, Any]]:
    """Return the rows of a response."""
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
    """Return the last line of a table that has further pages; otherwise, an empty text."""
    following = responses[-1].get("next") if verb.has_pages else None
    return "\n… there are more; raise --limit" if following is not None and form == "table" else ""


def _exact(answer: Response) -> dict[str, Any]:
    return ResponseBody(exact_json.loads(answer.text))


def parse_json(text: str) -> object:
    """Return the value of a payload that was given with `--json`."""
    check_text(text, "--json")
    try:
        value = exact_json.loads(text)
    except ValueError as error:
        raise click.BadParameter(f"invalid JSON: {error}", param_hint="--json") from None
    return value if value is None or isinstance(value, str) else msgspec.Raw(text.strip())


def with_json_data(values: FieldValues, name: str = "data") -> FieldValues:
    """Apply `--json` to the option with this name."""
    if not values.pop("json"):
        return values
    if values[name] is None:
        raise click.UsageError(f"--json needs --{name}")
    return values | {name: parse_json(values[name])}


def payload(value: object) -> object:
    """Return text and JSON values as they are, and other bytes as the object that the API expects."""
    if not isinstance(value, str | bytes):
        return value
    # Python decodes invalid UTF-8 in arguments to surrogates.
    data = value.encode(errors="surrogateescape") if isinstance(value, str) else value
    try:
        return data.decode()
    except UnicodeDecodeError:
        return {"base64": base64.b64encode(data).decode()}


def token_pairs(texts: Iterable[str], metavar: str) -> Iterator[tuple[str, int]]:
    """Parse arguments such as `orders=17`. A name may contain equals signs."""
    for text in texts:
        name, _, token = text.rpartition("=")
        if not name or not token.isdecimal():
            raise click.BadParameter(f'"{text}" is not {metavar}', param_hint=metavar)
        yield name, int(token)
