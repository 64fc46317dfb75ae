"""The commands and options of `coterie jobs` for the parts of a job."""

from __future__ import annotations

import os
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, cast

import click
import msgspec

from coterie.api.jobs import STATES
from coterie.cli.primitives.job_selection import LIST
from coterie.cli.support.rendering import user_text
from coterie.cli.support.verbs import LIMIT, FieldValues, Verb, option, part, payload
from coterie.client.rpc import operations
from coterie.client.rpc.batches import in_requests
from coterie.client.rpc.requests import Request

if TYPE_CHECKING:
    from coterie.client.rpc.blocking import BlockingClient

OPTIONS = (
    option(
        "part_of",
        "Add the jobs as parts of this reserved job. They start when it is deleted with its token.",
        kind="job",
        metavar="JOB",
    ),
    option(
        "token",
        "With --part-of: the token of that reservation.  [COTERIE_FENCING_TOKEN]",
        kind="number",
    ),
    option(
        "step",
        "With --part-of: the parts start when all those of lower steps are done; default: 0.",
        kind="number",
    ),
    option(
        "always",
        "With --part-of: the step also starts if an earlier part has failed or was cancelled.",
        kind="switch",
    ),
)
_OF_REQUEST = ("tube", "token", "step", "always")


def as_parts(verb: Verb, values: FieldValues) -> Verb:
    """Return the verb for `put`, which adds parts if it has `--part-of`."""
    if values["part_of"] is None:
        if values["always"] or values["token"] is not None or values["step"] is not None:
            raise click.UsageError("--token, --step and --always need --part-of")
        return verb
    if values["key"] is not None or values["at"] is not None:
        raise click.UsageError("a part cannot have --job-key or --at; give them to its job")
    own = {"part_of": part("job"), "tube": option("tube", ""), "body": option("body", "")}
    return replace(
        verb,
        operation=operations.put_parts,
        parameters=tuple(own.get(one.name, one) for one in verb.parameters),
        prepare=partial(_with_job, verb),
        one_request_per=None,
        run=_put_parts,
        columns=("job", "total"),
    )


def _with_job(put: Verb, values: FieldValues) -> FieldValues:
    """Name the job and its token, and read the bodies as `put` does."""
    if (token := values["token"]) is None:
        if not (text := os.environ.get("COTERIE_FENCING_TOKEN", "")).isdecimal():
            raise click.UsageError("--part-of needs --token, or COTERIE_FENCING_TOKEN")
        token = int(text)
    assert put.prepare is not None
    return put.prepare(values) | {"job": values["part_of"], "token": token}


def _put_parts(client: BlockingClient, whole: Request) -> FieldValues:
    """Send the parts with as many requests as they need, and return the last response."""
    members = {**cast("FieldValues", whole.body)}
    shared = {name: members.pop(name) for name in _OF_REQUEST if name in members}
    parts = [
        msgspec.json.encode(members | {"body": payload(one)}) for one in members.pop("body", ())
    ]
    response: FieldValues = {}
    for at, some in enumerate(in_requests(parts)):
        request = msgspec.structs.replace(
            whole, body=shared | {"jobs": some}, key=f"{whole.key}/{at}"
        )
        response = client.call(request).body
    return response


PARTS = replace(
    LIST,
    name="parts",
    summary="List the parts of a job that have started and not ended.",
    details='"coterie explain --job JOB" names the part that holds the job up.',
    operation=operations.list_parts,
    parameters=(
        option("state", "Only parts in this state.", location="query", kind=STATES),
        LIMIT,
    ),
    prepare=None,
    table_columns=("job", "tube", *LIST.table_columns[1:]),
    columns=(*LIST.columns, "tube"),
    examples=(
        "coterie jobs put albums holiday",
        "set -- $(coterie jobs reserve albums)",
        "coterie jobs put photos a.jpg b.jpg --part-of $1 --token $2",
        "coterie jobs put albums publish --part-of $1 --token $2 --step 1",
        "coterie jobs delete $1 --token $2",
        "coterie jobs parts $1",
    ),
)
RESULTS = Verb(
    name="results",
    summary="List the results of the parts of a job, until that job has ended.",
    operation=operations.list_results,
    parameters=(option("name", "Only parts with this name.", location="query"),),
    items="results",
    view=lambda page: [
        one | {"result": user_text("result", one["result"])} for one in page["results"]
    ],
    columns=("name", "result"),
    id_field="result",
    examples=("coterie jobs results $1",),
)
