"""`coterie resources`: issue, claim and release tickets of shared resources."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from coterie.api.tickets import OPERATIONS
from coterie.cli.primitives.revoking import only_your_own, revoke_verb
from coterie.cli.support.completion import NameSource
from coterie.cli.support.derived import derived
from coterie.cli.support.session_names import name_or_id
from coterie.cli.support.verbs import (
    JSON_DATA,
    OPEN_SESSION,
    SESSION,
    CliParameter,
    PrimitiveCommand,
    Verb,
    with_json_data,
)
from coterie.client.rpc import operations

RESOURCES = NameSource(operations.list_resources.path, "resources")
_TICKET = CliParameter(name="ticket", is_required=True)


def brief_resource(resource: dict[str, Any]) -> dict[str, Any]:
    """Return a resource with the main fields of its tickets."""
    tickets = [
        {
            "ticket": ticket["ticket"],
            "data": ticket["data"],
            "issuer": name_or_id(ticket, "issuer"),
            "claimant": name_or_id(ticket, "claimant"),
            "claim_token": ticket["claim_token"],
            "held_for_ms": ticket["held_for_ms"],
        }
        for ticket in resource["tickets"]
    ]
    return resource | {"tickets": tickets}


GROUP = PrimitiveCommand(
    name="resources",
    summary="Issue, claim and release tickets of shared resources.",
    details="A ticket represents a resource that one client at a time can use. It exists until the "
    "session that issued it ends, and a claim until the session that claimed it ends.",
    setup=(OPEN_SESSION,),
    verbs=derived(
        OPERATIONS,
        Verb(
            name="issue",
            operation=operations.issue_ticket,
            parameters=(_TICKET, JSON_DATA),
            prepare=with_json_data,
            columns=("name", "ticket", "token", "session", "created", "claimant"),
            id_field="ticket",
            examples=("coterie resources issue gpus gpu-1 --data 10.0.0.7:9000",),
        ),
        Verb(
            name="claim",
            summary="Claim a ticket, waiting at most --wait; exit code 1 if none is free.",
            operation=operations.claim_ticket,
            columns=("name", "ticket", "token", "data", "issuer"),
            id_field="token",
            details="-o name prints the token; -o json prints all fields.",
            examples=("TOKEN=$(coterie resources claim gpus --wait 30s -o name)",),
        ),
        Verb(
            name="check",
            summary="Check whether a token is still valid; exit code 1 if it is not.",
            operation=operations.check_ticket,
            success="valid",
            columns=("valid", "current_token"),
            id_field="current_token",
            examples=("coterie resources check gpus gpu-1 --token $TOKEN",),
        ),
        Verb(
            name="ticket",
            operation=operations.get_ticket,
            id_field="ticket",
            examples=("coterie resources ticket gpus gpu-1",),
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
        Verb(
            name="release",
            summary="Release a claimed ticket.",
            operation=operations.release_ticket,
            details=only_your_own("resources revoke-claim"),
            parameters=(_TICKET,),
            columns=("released",),
            examples=("coterie resources release gpus gpu-1 --token $TOKEN",),
        ),
        revoke_verb(
            "resource",
            name="revoke-claim",
            operation=operations.revoke_claim,
            examples=('coterie resources revoke-claim gpus --ticket gpu-1 --reason "new driver"',),
        ),
        Verb(
            name="revoke",
            operation=operations.revoke_ticket,
            parameters=(replace(SESSION, location="query"),),
            details='To end only the claim, use "coterie resources revoke-claim".',
            columns=("revoked", "claimant"),
            examples=("coterie resources revoke gpus gpu-1",),
        ),
    ),
)
