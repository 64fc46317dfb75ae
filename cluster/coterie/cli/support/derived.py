"""Arguments, options and help of subcommands, derived from the operations in `api/`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from types import NoneType
from typing import get_args

import msgspec
from msgspec import inspect

from coterie.api.schema import durations
from coterie.api.schema.operations import Operation
from coterie.api.schema.settings import KEEP
from coterie.cli.support.completion import NameSource
from coterie.cli.support.verbs import (
    LIMIT,
    PREFIX,
    SEARCH,
    SESSION,
    CliParameter,
    Kind,
    Verb,
    part,
    unset_option,
)

_QUERY = {"prefix": PREFIX, "search": SEARCH, "limit": LIMIT}
# Only the process that has opened a session can number its holds. The `ids` of jobs come from a search.
_FOR_LIBRARIES = {"hold", "poll", "revoked", "ids"}
# Fields in bytes, whose options accept a unit.
_SIZES = {"memory_limit"}


def derived(operations: Iterable[Operation], *verbs: Verb) -> tuple[Verb, ...]:
    """Complete verbs with the summary and the parameters of their operations.

    Parameters that a verb has already replace those of the same name. A verb with `make_body` is
    left as it is, because its parameters are not those of the operation.
    """
    by_call = {operation.call: operation for operation in operations}
    return tuple(_complete(verb, by_call) for verb in verbs)


def _complete(verb: Verb, by_call: Mapping[str, Operation]) -> Verb:
    operation = by_call[verb.operation.call]
    if verb.make_body is None:
        own = {parameter.name: parameter for parameter in verb.parameters}
        derived = {parameter.name: parameter for parameter in _parameters(operation, by_call)}
        verb = replace(verb, parameters=tuple((derived | own).values()))
    return replace(
        verb,
        summary=verb.summary or operation.summary.replace("`", ""),
        has_pages=verb.items is not None
        and any(query.name == "after" for query in operation.query),
    )


def _parameters(operation: Operation, by_call: Mapping[str, Operation]) -> Iterator[CliParameter]:
    # One argument, the secret, gives both the id in the path and `session` in the body.
    path = operation.path.replace("/sessions/{id}", "/sessions/{session}")
    head, *rest = path.split("/{")
    for at, segment in enumerate(rest):
        name = segment.partition("}")[0]
        # The names of /v1/locks/{name} are listed by /v1/locks.
        is_listed = at == 0 and f"GET {head}" in by_call
        yield part(name, NameSource(head, head.rpartition("/")[2], name) if is_listed else None)
    info = inspect.type_info(operation.body)
    assert isinstance(info, inspect.StructType)
    for field in info.fields:
        if f"{{{field.name}}}" in path or field.name in _FOR_LIBRARIES:
            continue
        if field.name == "session":
            yield replace(SESSION, is_required=field.required)
        else:
            yield _option(field)
    fields = msgspec.structs.fields(operation.body)
    if names := [f.name for f in fields if f.default is KEEP and NoneType in get_args(f.type)]:
        yield unset_option(*names)
    for query in operation.query:
        if query.name in _QUERY:
            yield _QUERY[query.name]


def _option(field: inspect.Field) -> CliParameter:
    kind, meaning = field.type, ""
    if isinstance(kind, inspect.UnionType):
        kind = next(one for one in kind.types if not isinstance(one, inspect.NoneType))
    schema = {}
    if isinstance(kind, inspect.Metadata):
        schema, kind = kind.extra_json_schema or {}, kind.type
        meaning = str(schema.get("description", ""))
    if field.name == "labels":
        text = f"{meaning[:1].upper()}{meaning[1:]}; repeat it for several."
        return CliParameter(name="labels", flag="--label", help=text, kind="label", is_many=True)
    return CliParameter(
        name=field.name,
        flag=f"--{field.name.replace('_', '-')}",
        help=f"{meaning[:1].upper()}{meaning[1:]}." if meaning else "",
        kind="time" if schema.get("pattern") == durations.PATTERN else _kind_of(kind, field.name),
        is_required=field.required,
        is_many=isinstance(kind, (inspect.ListType, inspect.VarTupleType)),
    )


def _kind_of(kind: inspect.Type, name: str) -> Kind:
    if isinstance(kind, inspect.IntType):
        return "size" if name in _SIZES else "number"
    if isinstance(kind, inspect.BoolType):
        return "switch"
    if isinstance(kind, inspect.LiteralType):
        return tuple(str(value) for value in kind.values)
    return "payload" if isinstance(kind, inspect.AnyType) else "text"
