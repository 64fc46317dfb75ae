"""`coterie tokens`: the access tokens of clients."""

from __future__ import annotations

import hashlib
import secrets
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from coterie.api.access import OPERATIONS
from coterie.cli.support.derived import derived
from coterie.cli.support.verbs import CliParameter, PrimitiveCommand, Verb, option
from coterie.client.rpc import operations
from coterie.client.rpc.requests import Request

if TYPE_CHECKING:
    from coterie.client.rpc.blocking import BlockingClient


def _with_id(values: dict[str, Any]) -> dict[str, Any]:
    return values | {"id": values["id"] or secrets.token_hex(4)}


def _create(client: BlockingClient, request: Request) -> dict[str, Any]:
    """Choose the secret here, so that the cluster never knows it."""
    secret = secrets.token_hex(32)
    digest = hashlib.sha256(secret.encode()).hexdigest()
    made = client.call(replace(request, body={**(request.body or {}), "digest": digest})).body
    return {"token": f"ct_{made['id']}_{secret}", **made}


GROUP = PrimitiveCommand(
    name="tokens",
    summary="Create and delete the access tokens of clients.",
    setup=('coterie roles set mailer "use jobs/mail"',),
    verbs=derived(
        OPERATIONS,
        Verb(
            name="create",
            summary="Create a token, and print it. It cannot be shown again.",
            operation=operations.set_token,
            parameters=(
                CliParameter(name="principal", is_required=True),
                CliParameter(
                    name="roles",
                    flag="--role",
                    help="A role of the token; can be repeated.",
                    is_many=True,
                ),
                option("ttl", "The token expires after this time; default: never.", kind="time"),
                option("id", "Id of the token; default: a random one.", location="path"),
            ),
            prepare=_with_id,
            make_body=lambda body: {"roles": [], **body},
            run=_create,
            id_field="token",
            examples=("coterie tokens create worker --id a7 --role mailer --ttl 90d -o name",),
        ),
        Verb(
            name="list",
            operation=operations.list_tokens,
            items="tokens",
            columns=("id", "principal", "roles", "expires_ms"),
            id_field="id",
            examples=("coterie tokens list",),
        ),
        Verb(
            name="delete",
            details='The schedules of its principal continue; see "coterie schedules pause --principal".',
            operation=operations.delete_token,
            parameters=(
                option(
                    "revoke_sessions",
                    "Also revoke all sessions of its principal, including those of its other tokens.",
                    location="query",
                    kind="switch",
                ),
            ),
            done_text="deleted",
            examples=("coterie tokens delete a7",),
        ),
    ),
)
