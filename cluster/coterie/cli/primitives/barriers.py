"""`coterie barriers`: enter and leave together with others."""

from __future__ import annotations

from coterie.api.barriers import OPERATIONS
from coterie.cli.primitives.revoking import only_your_own, revoke_verb
from coterie.cli.support.derived import derived
from coterie.cli.support.verbs import OPEN_SESSION, PrimitiveCommand, Verb
from coterie.client.rpc import operations

GROUP = PrimitiveCommand(
    name="barriers",
    summary="Wait until a number of sessions are there.",
    setup=(OPEN_SESSION,),
    verbs=derived(
        OPERATIONS,
        Verb(
            name="enter",
            operation=operations.enter_barrier,
            summary="Wait until --size sessions are there; exit code 1 if too few come in time.",
            columns=("name", "token", "size", "session"),
            id_field="token",
            examples=("TOKEN=$(coterie barriers enter import --size 1 --wait 30s -o name)",),
        ),
        Verb(
            name="show",
            operation=operations.get_barrier,
            id_field="name",
            examples=("coterie barriers show import",),
        ),
        Verb(
            name="list",
            operation=operations.list_barriers,
            items="barriers",
            id_field="name",
            columns=("name", "size", "inside", "waiters#"),
            examples=("coterie barriers list",),
        ),
        Verb(
            name="leave",
            operation=operations.leave_barrier,
            details=only_your_own("barriers revoke"),
            summary="Leave, and wait at most --wait until all have left.",
            columns=("remaining",),
            examples=("coterie barriers leave import --token $TOKEN --wait 30s",),
        ),
        revoke_verb(
            "barrier",
            operation=operations.revoke_barrier,
            examples=('coterie barriers revoke import --token $TOKEN --reason "it hangs"',),
        ),
    ),
)
