"""`coterie batch`: several commands in one request."""

from __future__ import annotations

from typing import Any

import click

from coterie.cli.support import exact_json, inputs
from coterie.cli.support.verbs import CliParameter, Verb, command_alone, option
from coterie.client.rpc import operations


def read_commands(values: dict[str, Any]) -> dict[str, Any]:
    """Replace the name of the file by its commands.

    Raises:
        click.BadParameter: the file is not readable or not valid.
    """
    file = values["commands"]
    try:
        commands = parse_commands(inputs.read_text(file, "FILE"))
    except ValueError as error:
        raise click.BadParameter(f"{file}: {error}", param_hint="FILE") from None
    return {**values, "commands": commands}


def parse_commands(text: str) -> list[Any]:
    """Parse a JSON list, an object with the field `commands`, or one command per line.

    A line is an object, or `METHOD PATH` with an optional object of fields. Empty lines and lines
    that start with `#` are ignored.

    Raises:
        ValueError: a line is not valid; the message contains its number.
    """
    try:
        whole = exact_json.loads(text)
    except ValueError:
        whole = None
    if isinstance(whole, dict) and "call" not in whole:
        whole = whole.get("commands")
    if isinstance(whole, list):
        return whole
    return [
        _parse_line(line.strip(), number)
        for number, line in enumerate(inputs.lines_of(text), 1)
        if line.strip() and not line.lstrip().startswith("#")
    ]


def _parse_line(line: str, number: int) -> dict[str, Any]:
    at = line.find("{")
    head, body = (line, "") if at < 0 else (line[:at], line[at:])
    try:
        fields = exact_json.loads(body) if body else {}
    except ValueError as error:
        raise ValueError(f"line {number}: {error}") from None
    if not head.strip():
        if not isinstance(fields, dict) or "call" not in fields:
            raise ValueError(f'line {number}: "call" is missing')
        return fields
    if len(head.split()) != 2:
        raise ValueError(f"line {number}: expected an object, or METHOD PATH {{…}}")
    # Not in a "body" object: jobs have a field with that name.
    return {"call": " ".join(head.split()), **fields}


def numbered(response: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the number, status and summary of each response in the batch."""
    rows = []
    for number, each in enumerate(response["answers"], 1):
        body = each["body"] or {}
        summary = body.get("detail") or exact_json.dumps(body)
        rows.append({"at": number, "status": each["status"], "answer": summary})
    return rows


VERB = Verb(
    name="batch",
    summary="Run several commands in one step; exit code 1 if one of them is refused.",
    operation=operations.run_batch,
    parameters=(
        CliParameter(name="commands", is_required=True, metavar="FILE"),
        option("atomic", "Run all commands, or none if one would be refused.", kind="switch"),
    ),
    prepare=read_commands,
    view=numbered,
    columns=("at", "status", "answer"),
    id_field="status",
    success=lambda response: all(each["status"] < 400 for each in response["answers"]),
    details="FILE contains a JSON list of commands in the format of the API, or one command per line: "
    "an object, or METHOD PATH and an object with the fields. - is standard input.",
    examples=(
        'echo \'POST /v1/tubes/mail/jobs {"body": "hello"}\' > step.txt',
        'echo \'POST /v1/tubes/mail/jobs {"body": "world", "delay": "1h"}\' >> step.txt',
        "coterie batch step.txt --atomic",
        'echo \'[{"call": "PUT /v1/semaphores/printers", "limit": 3}]\' | coterie batch - -o json',
    ),
)
command = command_alone(VERB)
