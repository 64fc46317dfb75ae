"""`coterie resources`: issue, claim and release tickets of shared resources."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import click

from coterie.api.tickets import OPERATIONS
from coterie.cli.primitives.holds import acquire_verb, release_verb
from coterie.cli.primitives.revoking import revoke_verb
from coterie.cli.support.completion import NameSource
from coterie.cli.support.derived import derived
from coterie.cli.support.session_names import name_or_id
from coterie.cli.support.strict import refuse_option
from coterie.cli.support.verbs import (
    JSON_DATA,
    OPEN_SESSION,
    SESSION,
    CliParameter,
    FieldValues,
    PrimitiveCommand,
    Verb,
    option,
    part,
    with_json_data,
)
from coterie.client.rpc import operations
from coterie.client.rpc.requests import Request

if TYPE_CHECKING:
    from coterie.client.rpc.blocking import BlockingClient

RESOURCES = NameSource(operations.list_resources.path, "resources")
_TICKET = CliParameter(name="ticket", is_required=True)


def brief_resource(resource: dict[str, Any]) -> dict[str, Any]:
    """Return a resource with the main fields of its tickets."""
    tickets = [
        {
            "ticket": ticket["ticket"],
            "data": ticket["data"],
            "labels": ",".join(map("=".join, ticket.get("labels", {}).items())) or None,
            "state": _state_of(ticket),
            "issuer": "away"
            if ticket.get("orphaned")
            else name_or_id(ticket, "issuer") or "permanent",
            "claimant": name_or_id(ticket, "claimant"),
            "claim_token": ticket["claim_token"],
            "held_for_ms": ticket["held_for_ms"],
            "note": ticket.get("note"),
        }
        for ticket in resource["tickets"]
    ]
    return resource | {"tickets": tickets}


def _state_of(ticket: dict[str, Any]) -> str:
    if ticket.get("drained"):
        return "draining" if ticket["claimant"] else "drained"
    return "claimed" if ticket["claimant"] else "free"


def _session_or(flag: str) -> Callable[[FieldValues], FieldValues]:
    """Return a function that requires a session or a switch; the switch overrides COTERIE_SESSION."""

    def prepare(values: FieldValues) -> FieldValues:
        if not values.pop(flag):
            if values["session"] is None:
                raise click.UsageError(f"Missing option '--session' or '--{flag}'.")
            return values
        refuse_option("--session", f"cannot be used together with --{flag}")
        return values | {"session": None}

    return prepare


def _remove(client: BlockingClient, request: Request) -> FieldValues:
    """Remove a ticket as its issuer; without a session, delete it as an administrator."""
    if not request.body:
        request = Request("DELETE", request.path.removesuffix("/remove"), key=request.key)
    return client.call(request).body


GROUP = PrimitiveCommand(
    name="resources",
    summary="Issue, claim and release tickets of shared resources.",
    details="A ticket represents a resource that one client at a time can use. It is permanent, or "
    'exists until the session that issued it ends. "coterie provide" and "coterie claim" keep their '
    "sessions alive while a program runs.",
    setup=(OPEN_SESSION,),
    verbs=derived(
        OPERATIONS,
        Verb(
            name="issue",
            operation=operations.issue_ticket,
            parameters=(
                _TICKET,
                JSON_DATA,
                option(
                    "permanent", "The ticket needs no session; for administrators.", kind="switch"
                ),
            ),
            prepare=lambda values: with_json_data(_session_or("permanent")(values)),
            columns=("name", "ticket", "token", "session", "created", "claimant"),
            id_field="ticket",
            examples=(
                "coterie resources issue gpus host7-gpu1 --data 10.0.0.7:9000",
                "coterie resources issue phones pixel-7 --permanent --label os=android",
            ),
        ),
        acquire_verb(
            "ticket",
            "claim",
            name="claim",
            summary="Claim a ticket, waiting at most --wait; exit code 1 if none is free.",
            operation=operations.claim_ticket,
            view=lambda claim: [claim | one for one in claim.get("tickets") or [{}]],
            columns=("name", "ticket", "token", "data", "issuer"),
            examples=(
                "TOKEN=$(coterie resources claim gpus --wait 30s -o name)",
                "HOLD=$(coterie resources claim phones --ttl 10m -o name)",
            ),
        ),
        Verb(
            name="check",
            summary="Check whether a token is still valid; exit code 1 if it is not.",
            operation=operations.check_ticket,
            success="valid",
            columns=("valid", "current_token"),
            id_field="current_token",
            examples=("coterie resources check gpus host7-gpu1 --token $TOKEN",),
        ),
        Verb(
            name="ticket",
            operation=operations.get_ticket,
            id_field="ticket",
            examples=("coterie resources ticket gpus host7-gpu1",),
        ),
        Verb(
            name="show",
            operation=operations.get_resource,
            brief=brief_resource,
            id_field="name",
            examples=("coterie resources show gpus",),
        ),
        Verb(
            name="list",
            summary="List the resources that have tickets or waiters.",
            operation=operations.list_resources,
            items="resources",
            id_field="name",
            columns=("name", "ticket_count", "free_count", "queue_length"),
            examples=("coterie resources list",),
        ),
        release_verb(
            "ticket",
            RESOURCES,
            _TICKET,
            option("token", "Token of the claim.", kind="number"),
            summary="Release a claimed ticket.",
            operation=operations.release_ticket,
            columns=("released",),
            examples=(
                "coterie resources release gpus host7-gpu1 --token $TOKEN",
                'coterie resources release --hold "$HOLD"',
            ),
        ),
        revoke_verb(
            "resource",
            operation=operations.revoke_claim,
            examples=('coterie resources revoke gpus --ticket host7-gpu1 --reason "new driver"',),
        ),
        Verb(
            name="drain",
            operation=operations.drain_ticket,
            make_body=lambda _: {},
            parameters=(part("name", RESOURCES), part("ticket")),
            details='The drain lasts until "coterie resources resume" or "coterie resources remove --admin", '
            "also while the provider is away.",
            columns=("name", "ticket", "drained", "claimant"),
            examples=("coterie resources drain gpus host7-gpu1",),
        ),
        Verb(
            name="resume",
            operation=operations.resume_ticket,
            columns=("name", "ticket", "drained", "claimant"),
            examples=("coterie resources resume gpus host7-gpu1",),
        ),
        Verb(
            name="remove",
            operation=operations.remove_ticket,
            parameters=(
                replace(SESSION, is_required=False),
                option("admin", "Whoever issued it, or a permanent ticket.", kind="switch"),
            ),
            prepare=_session_or("admin"),
            run=_remove,
            details='To end only the claim, use "coterie resources revoke".',
            columns=("removed", "claimant"),
            examples=(
                "coterie resources remove gpus host7-gpu1",
                "coterie resources remove phones pixel-7 --admin",
            ),
        ),
    ),
)
