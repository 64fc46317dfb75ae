"""`coterie barriers`: enter and leave together with others."""

from __future__ import annotations

from coterie.api.barriers import OPERATIONS
from coterie.cli.primitives.revoking import only_your_own, revoke_verb
from coterie.cli.support.derived import derived
from coterie.cli.support.verbs import OPEN_SESSION, PrimitiveCommand, Verb

GROUP = PrimitiveCommand(
    name="barriers",
    summary="Wait until a number of sessions are there.",
    setup=(OPEN_SESSION,),
    verbs=derived(
        OPERATIONS,
        Verb(
            name="enter",
            call="POST /v1/barriers/{name}/enter",
            summary="Wait until --size sessions are there; exit code 1 if too few come in time.",
            columns=("name", "token", "size", "session"),
            id_field="token",
            examples=("TOKEN=$(coterie barriers enter import --size 1 --wait 30s -o name)",),
        ),
        Verb(
            name="show",
            call="GET /v1/barriers/{name}",
            id_field="name",
            examples=("coterie barriers show import",),
        ),
        Verb(
            name="list",
            call="GET /v1/barriers",
            items="barriers",
            id_field="name",
            columns=("name", "size", "inside", "waiters#"),
            examples=("coterie barriers list",),
        ),
        Verb(
            name="leave",
            call="POST /v1/barriers/{name}/leave",
            details=only_your_own("barriers revoke"),
            summary="Leave, and wait at most --wait until all have left.",
            columns=("remaining",),
            examples=("coterie barriers leave import --token $TOKEN --wait 30s",),
        ),
        revoke_verb(
            "barrier",
            call="POST /v1/barriers/{name}/revoke",
            examples=('coterie barriers revoke import --token $TOKEN --reason "it hangs"',),
        ),
    ),
)
