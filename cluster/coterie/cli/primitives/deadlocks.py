"""`coterie deadlocks`: the sessions that wait for each other."""

from __future__ import annotations

from typing import Any

from coterie.cli.support.rendering import rows
from coterie.cli.support.verbs import Verb, command_alone
from coterie.client.rpc import operations

_COLUMNS = ("session", "want", "blocked_by")


def render(response: dict[str, Any]) -> str:
    """Return each cycle with its advice."""
    parts = [
        f"{rows(deadlock['circle'], (*_COLUMNS, 'session_name'), 'table')}\n{deadlock['advice']}"
        for deadlock in response["deadlocks"]
    ] or ["no deadlocks found"]
    if response["deadlocks"]:
        parts.append("To end one of these sessions, run: coterie sessions revoke SESSION")
    if not response["complete"]:
        parts.append('Not all sessions were checked; "coterie explain" checks a certain one.')
    return "\n\n".join(parts)


VERB = Verb(
    name="deadlocks",
    summary="List the sessions that wait for each other.",
    operation=operations.list_deadlocks,
    render=render,
    view=lambda response: [step for one in response["deadlocks"] for step in one["circle"]],
    columns=_COLUMNS,
    id_field="session",
    examples=("coterie deadlocks",),
)
command = command_alone(VERB)
