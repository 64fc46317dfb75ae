"""The OpenAPI 3.1 document, made from the routes."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from http import HTTPStatus
from importlib import resources
from typing import Any, Final
from urllib.parse import parse_qs, unquote

import msgspec

from coterie.api import watch
from coterie.api.contract import URGENT_CALLS
from coterie.api.limits import NAME_BYTES_MAX
from coterie.api.primitives import PRIMITIVES
from coterie.api.problems import KINDS
from coterie.api.schema.fields import NAME_SCHEMA, SESSION_ID_SCHEMA
from coterie.api.schema.operations import WAIT
from coterie.gateway import replies
from coterie.gateway.operations.parsing import KEY_LENGTH_MAX
from coterie.gateway.operations.route import Backup, Local, Read, Route, Stream, Write
from coterie.gateway.routes.batch import is_allowed

_EVENTS: Final = "text/event-stream"
_REF: Final = "#/components/schemas/{name}"


class ProblemDocument(msgspec.Struct, frozen=True):
    """A problem document (RFC 9457).

    `definite`: the request certainly did not take effect. `retryable`: the same request may succeed later.
    `hint`: the HTTP request or header that solves the problem, if there is one.
    `instance`: for an unknown path, that path as the node has received it.
    """

    type: str
    title: str
    status: int
    detail: str
    code: str
    retryable: bool
    definite: bool
    hint: str = ""
    instance: str = ""


def document(routes: Iterable[Route], version: str) -> bytes:
    """Return the document as JSON.

    Args:
        routes: all routes, in the order of the documentation.
        version: the version of Coterie.
    """
    all_routes = tuple(routes)
    structs: list[type[msgspec.Struct]] = [ProblemDocument, *replies.REASONS.values()]
    structs += [*watch.MESSAGES.values(), *watch.PUSHES.values()]
    for route in all_routes:
        structs.append(route.body)
        if route.answer is not None:
            structs.append(route.answer)
    unique = list(dict.fromkeys(structs))
    schemas, components = msgspec.json.schema_components(unique, ref_template=_REF)
    schema_of = dict(zip(unique, schemas, strict=True))
    _add_batch_commands(components, all_routes)
    examples = _examples()
    paths: dict[str, dict[str, Any]] = {}
    for route in all_routes:
        operation = _operation(route, schema_of)
        _add_examples(operation, route, examples.get(route.operation, []))
        paths.setdefault(route.path, {})[route.method.lower()] = operation
    text = msgspec.json.encode(
        {
            "openapi": "3.1.0",
            "info": {
                "title": "Coterie",
                "version": version,
                "summary": "Sessions, locks, queues and jobs, replicated by Raft. Any node accepts any request.",
                "description": _DESCRIPTION,
                "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
            },
            "tags": [
                {"name": tag, "description": _TAGS.get(tag, "")}
                for tag in dict.fromkeys(route.tag for route in all_routes)
            ],
            "paths": _for_generators(paths),
            "x-coterie-pushes": {name: schema_of[kind] for name, kind in watch.PUSHES.items()},
            # A token is needed only with access control.
            "security": [{}, {"accessToken": []}],
            "components": {
                "schemas": _for_generators(components | _problem_schemas(schema_of)),
                "securitySchemes": {"accessToken": {"type": "http", "scheme": "bearer"}},
            },
        }
    )
    return text + b"\n"


def _for_generators(value: Any) -> Any:
    """Return a part of the document with the details that code generators need."""
    if not isinstance(value, dict):
        return [_for_generators(item) for item in value] if isinstance(value, list) else value
    found = {key: _for_generators(item) for key, item in value.items()}
    if found.get("type") == "object" and "properties" not in found:
        # This is the default, but generators for Java and Go require it.
        found.setdefault("additionalProperties", True)
    if found.get("type") == "integer":
        # They would use 32 bits, which is too little for tokens and times.
        found.setdefault("format", "int64")
    return found


def _add_batch_commands(components: dict[str, Any], routes: Iterable[Route]) -> None:
    """Add a schema for each operation as a command of a batch, and let the body of a batch refer to them."""
    if (batch := components.get("BatchBody")) is None:
        return
    commands = batch["properties"]["commands"]
    named = {"PathCommand": commands["items"]}
    for route in filter(is_allowed, routes):
        body = components[route.body.__name__]
        members = [one for one in _parameters(route) if one["in"] != "header"]
        properties = {
            "call": {"type": "string", "const": route.operation},
            **{one["name"]: one["schema"] for one in members},
            **body["properties"],
        }
        properties.pop("wait", None)
        if "{job}" in route.path:
            properties["job"] = {"type": "integer", "minimum": 1}  # As in responses.
        required = [one["name"] for one in members if one["required"]]
        named[f"{route.operation[0].upper()}{route.operation[1:]}Command"] = {
            "description": route.summary,
            "type": "object",
            "properties": properties,
            "required": ["call", *required, *body["required"]],
        }
    components |= named
    components["BatchCommand"] = {
        "description": "A command of a batch. Its `call` is an operation id, or method and path.",
        "oneOf": [{"$ref": _REF.format(name=name)} for name in named],
    }
    commands["items"] = {"$ref": _REF.format(name="BatchCommand")}


class Example(msgspec.Struct, frozen=True, omit_defaults=True):
    """A request and its real response, as `make generate` records them in `answers.json`.

    Attributes:
        target: path and query.
        body, response: decoded JSON; None if there is none to show.
    """

    title: str
    target: str
    status: int
    body: Any = None
    response: Any = None


def _examples() -> dict[str, list[Example]]:
    """Return the examples by operation id."""
    text = resources.files("coterie.gateway.openapi").joinpath("answers.json").read_bytes()
    return msgspec.json.decode(text, type=dict[str, list[Example]])


def _add_examples(operation: dict[str, Any], route: Route, examples: list[Example]) -> None:
    """Add the examples of bodies, responses and parameters."""
    for example in examples:
        # An invalid body is not an example of the schema.
        is_valid = example.body is not None and example.status != HTTPStatus.BAD_REQUEST
        if is_valid and "requestBody" in operation:
            content = operation["requestBody"]["content"][replies.JSON]
            content.setdefault("examples", {})[example.title] = {"value": example.body}
        content = operation["responses"][str(example.status)].get("content", {})
        for kind in (replies.JSON, replies.PROBLEM_JSON, _EVENTS):
            if example.response is not None and kind in content:
                content[kind].setdefault("examples", {})[example.title] = {
                    "value": example.response
                }
    successful = [example for example in examples if example.status < HTTPStatus.BAD_REQUEST]
    for parameter in operation.get("parameters", ()) if successful else ():
        value = _parameter_of(route, successful[0], parameter)
        if value is not None:
            parameter["example"] = value


def _parameter_of(route: Route, example: Example, parameter: Mapping[str, Any]) -> object:
    path, _, query = example.target.partition("?")
    if parameter["in"] == "path":
        position = route.path.split("/").index(f"{{{parameter['name']}}}")
        return unquote(path.split("/")[position])
    if parameter["in"] == "query":
        values = parse_qs(query).get(parameter["name"])
        if values is not None:
            is_text = parameter["schema"].get("type") == "string"
            return values[0] if is_text else msgspec.json.decode(values[0])
    return None


def _operation(
    route: Route, schema_of: dict[type[msgspec.Struct], dict[str, Any]]
) -> dict[str, Any]:
    operation: dict[str, Any] = {
        "summary": route.summary,
        "operationId": route.operation,
        "tags": [route.tag],
        "responses": _responses(route, schema_of),
    }
    if WAIT in route.query:
        operation["x-coterie-waits"] = True
    if isinstance(route, Write) and route.renews:
        operation["x-coterie-renews"] = True
    if f"{route.method} {route.path}" in URGENT_CALLS:
        operation["x-coterie-urgent"] = True
    if isinstance(route, Stream):
        operation["x-coterie-messages"] = {
            name: schema_of[kind] for name, kind in watch.MESSAGES.items()
        }
    if parameters := list(_parameters(route)):
        operation["parameters"] = parameters
    if route.method not in {"GET", "DELETE"} and route.body.__struct_fields__:
        schema = schema_of[route.body]
        required = any(field.required for field in msgspec.structs.fields(route.body))
        operation["requestBody"] = {"required": required, "content": _content(schema)}
    return operation


def _parameters(route: Route) -> Iterator[dict[str, Any]]:
    for name in re.findall(r"\{(\w+)\}", route.path):
        meaning = f"1..{NAME_BYTES_MAX} bytes of UTF-8, percent-encoded"
        yield _parameter(name, "path", True, meaning, _PATH_SCHEMAS.get(name, NAME_SCHEMA))
    for query in route.query:
        yield _parameter(query.name, "query", query.is_required, query.meaning, query.schema)
    if isinstance(route, Read) and route.wants_pass:
        meaning = "Bearer, followed by the pass returned by join"
        yield _parameter("Authorization", "header", False, meaning, {"type": "string"})
    if isinstance(route, Write):
        meaning = (
            "requests with the same key and body take effect once and get the same response, also after "
            "a failover; refused ones are tried again, unless the key begins with ~. A request that opens "
            "a session ignores it"
        )
        schema = {"type": "string", "pattern": f"^[!-~]{{1,{KEY_LENGTH_MAX}}}$"}
        yield _parameter("Idempotency-Key", "header", False, meaning, schema)


def _parameter(
    name: str, where: str, required: bool, meaning: str, schema: Mapping[str, object]
) -> dict[str, Any]:
    return {
        "name": name,
        "in": where,
        "required": required,
        "description": meaning,
        "schema": schema,
    }


def _responses(
    route: Route, schema_of: dict[type[msgspec.Struct], dict[str, Any]]
) -> dict[str, Any]:
    success: dict[str, Any] = {"description": route.summary, "headers": _headers(route)}
    if route.answer is not None:
        success["content"] = _content(schema_of[route.answer])
    elif isinstance(route, Local) and route.status != HTTPStatus.NO_CONTENT:
        success["content"] = {"*/*": {}}
    elif isinstance(route, Stream):
        success["content"] = {_EVENTS: {"schema": {"type": "string"}}}
    elif isinstance(route, Backup):
        success["content"] = {"application/octet-stream": {}}
    responses: dict[str, Any] = {str(status): success for status in (route.status, *route.also)}
    by_status: dict[int, list[str]] = {}
    for code in dict.fromkeys((*route.all_codes, *(() if route.is_open else replies.ACCESS_CODES))):
        by_status.setdefault(KINDS[code].status, []).append(code)
    for status, codes in sorted(by_status.items()):
        schema = {"schema": _problem(codes)}
        responses[str(status)] = {
            "description": "; ".join(f"{code}: {KINDS[code].title}" for code in codes),
            "headers": _problem_headers(codes),
            "content": {replies.PROBLEM_JSON: schema, replies.PROBLEM_CBOR: schema},
        }
    return responses


def _problem(codes: list[str]) -> dict[str, Any]:
    refs = {code: _REF.format(name=_problem_name(code)) for code in codes}
    choices = [{"$ref": ref} for ref in refs.values()]
    if len(choices) == 1:
        return choices[0]
    return {"oneOf": choices, "discriminator": {"propertyName": "code", "mapping": refs}}


def _problem_schemas(schema_of: dict[type[msgspec.Struct], dict[str, Any]]) -> dict[str, Any]:
    """Return a named schema for each code, so that generated clients have one type for it."""
    return {
        _problem_name(code): {
            "allOf": [
                schema_of[ProblemDocument],
                *([schema_of[replies.REASONS[code]]] if code in replies.REASONS else []),
                {"properties": {"code": {"type": "string", "const": code}}},
            ]
        }
        for code in KINDS
    }


def _problem_name(code: str) -> str:
    return f"{code.title().replace('_', '')}Problem"


def _headers(route: Route) -> dict[str, Any]:
    headers = {"Coterie-Cluster": _CLUSTER, "Coterie-Index": _INDEX}
    if isinstance(route, Write) and _has_token(route.answer):
        headers["Coterie-Token"] = _header("the fencing token given")
    if isinstance(route, Write) and 201 in (route.status, *route.also):
        headers["Location"] = _header("path of the new object", "string", format="uri-reference")
    if isinstance(route, (Stream, Backup)):
        headers["X-Accel-Buffering"] = _header(
            "no: proxies must pass the data on at once", "string"
        )
    if isinstance(route, Read):
        headers["Coterie-Stale-Ms"] = _header(
            "for stale reads: maximum age of the state of this node"
        )
    return headers


def _header(meaning: str, kind: str = "integer", **schema: str) -> dict[str, Any]:
    return {"description": meaning, "schema": {"type": kind, **schema}}


def _has_token(answer: type[msgspec.Struct] | None) -> bool:
    fields = () if answer is None else msgspec.structs.fields(answer)
    return any(item.name == "token" and item.type is not str for item in fields)


def _problem_headers(codes: list[str]) -> dict[str, Any]:
    headers = {"Coterie-Cluster": _CLUSTER, "Coterie-Index": _INDEX}
    if any(KINDS[code].retry_after_s is not None for code in codes):
        headers["Retry-After"] = _header("seconds to wait before the next attempt")
    if any(KINDS[code].status == HTTPStatus.UNAUTHORIZED for code in codes):
        headers["WWW-Authenticate"] = _header("the expected authorization scheme", "string")
    return headers


def _content(schema: dict[str, Any]) -> dict[str, Any]:
    return {replies.JSON: {"schema": schema}, replies.CBOR: {"schema": schema}}


# Parameters that are not names.
_PATH_SCHEMAS: Final[Mapping[str, Mapping[str, object]]] = {
    "session": SESSION_ID_SCHEMA,
    "job": {"type": "string", "pattern": "^[1-9][0-9]{0,17}$"},
}
_DESCRIPTION: Final = (
    "Every node accepts every request. Bodies are JSON or CBOR (`Content-Type`, `Accept`). Durations are "
    "text such as `30s`, or numbers of seconds. Errors are problem documents (RFC 9457): `code` is "
    "stable, `definite` means that the operation certainly did not happen, `retryable` that it may "
    "succeed later. A write with an `Idempotency-Key` takes effect once, even if it is repeated at other "
    "nodes; a refused write is tried again with each repeat. Tokens are fencing tokens, which always "
    "increase in the whole cluster. Any request may have the header `Coterie-Cluster` of an earlier "
    "response: a node of another cluster then refuses it with 409 `wrong_cluster`, and a node without a "
    "cluster with 503 `not_ready`. The WebSocket `/v1/channel` carries the same operations; see "
    "the page Channel protocol of the documentation. `x-coterie-pushes` has the data of its pushes, and "
    "`x-coterie-messages` that of the messages of a watch. An operation with `x-coterie-waits` can wait, so "
    "the timeout of a client must allow for `wait`. One with `x-coterie-renews` extends a lease, and can be "
    "repeated without a key. One with `x-coterie-urgent` keeps or ends a lease, and should not wait behind others."
)

_TAGS: Final[Mapping[str, str]] = {
    **{
        module.__name__.rpartition(".")[2]: (module.__doc__ or "").partition("\n")[0]
        for module in PRIMITIVES
    },
    "batch": "Several commands in one log entry.",
    "watch": "Events as they happen, starting from any recent log position.",
    "explain": "The reasons why a session waits.",
    "overview": "Warnings, workers, and the recent values for charts.",
    "cluster": "The nodes and their leader.",
    "health": "Health checks, metrics and documentation.",
}

_CLUSTER: Final = _header("id of the cluster; missing if the node belongs to none yet", "string")
_INDEX: Final = {
    "description": "log position that the response reflects",
    "required": True,
    "schema": {"type": "integer"},
}
