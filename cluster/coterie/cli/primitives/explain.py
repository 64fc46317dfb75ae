"""`coterie explain`: why a session or a job waits."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import click

from coterie.api.schema.durations import roughly
from coterie.cli.support.rendering import cell, cell_of, heading_of, styled, table
from coterie.cli.support.verbs import SESSIONS, CliParameter, Verb, command_alone, option, part
from coterie.client.rpc import operations

_COLUMNS = ("session", "token", "position", "since_ms_ago", "session_expires_in_ms")
_OPTIONAL = ("session_name", "note")


def render(response: dict[str, Any]) -> str:
    """Return each request with the advice, its holders and earlier waiters; then the deadlock."""
    parts = (
        [] if response["wants"] else [f"session {response['session']} does not wait for anything"]
    )
    for want in response["wants"]:
        lines = [styled(f"{want['want']}: {_state(want)}", bold=True), f"  {want['advice']}"]
        for group in ("holders", "ahead"):
            if want[group]:
                more = [name for name in _OPTIONAL if any(name in each for each in want[group])]
                columns = (*_COLUMNS, *more)
                head = ["", *map(heading_of, columns)]
                rows = [
                    [group, *(cell_of(name, each.get(name)) for name in columns)]
                    for each in want[group]
                ]
                lines.append(table(head, rows))
        if not want["shown_all"]:
            lines.append("  … and more")
        parts.append("\n".join(lines))
    if response["deadlock"] is not None:
        parts.append(
            styled("deadlock", fg="red", bold=True)
            + f": {cell(response['deadlock']['advice'], 500)}"
        )
    if not response["complete"]:
        parts.append(
            f"Only {response['looked_at']} sessions were checked; the result may be incomplete."
        )
    return "\n\n".join(parts)


def _state(want: dict[str, Any]) -> str:
    if want["holds"]:
        return "held by this session"
    if want["waits"]:
        return f"waits at position {want['position']} for {roughly(want['waited_ms'])}"
    return f"would be at position {want['position']}"


def _render_job(response: dict[str, Any]) -> str:
    text = cell(response["text"], 1_000)
    if response["part"] is not None:
        text = f"job {response['job']} waits for its parts: {text}"
    return f"{styled(text, bold=True)}\n  {cell(response['advice'], 1_000)}"


def _for_subject(verb: Verb, values: dict[str, Any]) -> Verb:
    """Return the verb for a session or for a job."""
    if values["job"] is None:
        if values["session"] is None:
            raise click.UsageError("name a SESSION, or a job with --job")
        return verb
    if values["want"] is not None:
        raise click.UsageError("--want is for a session; leave it out with --job")
    return replace(
        verb,
        operation=operations.explain_job,
        parameters=(part("job"),),
        render=_render_job,
        view=None,
        id_field="part",
    )


VERB = Verb(
    name="explain",
    summary="Explain why a session or a job waits: holders, waiters ahead, deadlocks, or parts.",
    operation=operations.explain_wait,
    parameters=(
        CliParameter(
            name="session",
            location="query",
            environ="COTERIE_SESSION",
            completion=SESSIONS,
        ),
        option(
            "want",
            "Also explain a request for this object, such as /locks/orders.",
            location="query",
            metavar="PATH",
        ),
        option(
            "job",
            "Explain this job instead: what it waits for, or which of its parts holds it up.",
            kind="job",
            metavar="JOB",
        ),
    ),
    variant=_for_subject,
    render=render,
    view=lambda response: response["wants"],
    id_field="want",
    details='-o json prints all details. To make a holder stop, use "coterie locks revoke" or '
    '"coterie sessions revoke".',
    examples=(
        "coterie explain $COTERIE_SESSION",
        "coterie explain $COTERIE_SESSION --want /locks/orders",
        "JOB=$(coterie jobs put reports monthly -o name)",
        "coterie explain --job $JOB",
    ),
)
command = command_alone(VERB)
