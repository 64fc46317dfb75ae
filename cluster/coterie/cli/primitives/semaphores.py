"""`coterie semaphores`: create semaphores, acquire and release units."""

from __future__ import annotations

from coterie.api.semaphores import OPERATIONS
from coterie.cli.primitives.holds import acquire_verb, release_verb
from coterie.cli.primitives.revoking import revoke_verb
from coterie.cli.support.completion import NameSource
from coterie.cli.support.derived import derived
from coterie.cli.support.verbs import OPEN_SESSION, PrimitiveCommand, Verb, option
from coterie.client.rpc import operations

SEMAPHORES = NameSource(operations.list_semaphores.path, "semaphores")

GROUP = PrimitiveCommand(
    name="semaphores",
    summary="Create semaphores, acquire and release units.",
    setup=(OPEN_SESSION,),
    verbs=derived(
        OPERATIONS,
        Verb(
            name="set",
            summary="Create a semaphore, or change its limit.",
            operation=operations.set_semaphore,
            columns=("name", "limit", "previous_limit", "held", "free", "queue_length"),
            id_field="name",
            examples=("coterie semaphores set printers --limit 3",),
        ),
        acquire_verb(
            "semaphore",
            "semaphore",
            name="acquire",
            summary="Acquire units, waiting at most --wait; exit code 1 if too few are free.",
            operation=operations.acquire_semaphore,
            columns=("name", "token", "units", "session"),
            examples=(
                "TOKEN=$(coterie semaphores acquire printers --units 2 --wait 30s -o name)",
                "HOLD=$(coterie semaphores acquire printers --ttl 10m -o name)",
            ),
        ),
        Verb(
            name="check",
            summary="Check whether a token is still valid; exit code 1 if it is not.",
            operation=operations.check_semaphore,
            success="valid",
            columns=("valid", "current_token"),
            id_field="current_token",
            examples=("coterie semaphores check printers --token $TOKEN",),
        ),
        Verb(
            name="show",
            summary="Show a semaphore: its holders and waiters, in order.",
            operation=operations.get_semaphore,
            id_field="name",
            examples=("coterie semaphores show printers",),
        ),
        Verb(
            name="list",
            summary="List the semaphores.",
            operation=operations.list_semaphores,
            items="semaphores",
            id_field="name",
            columns=("name", "limit", "held", "free", "queue_length"),
            examples=("coterie semaphores list",),
        ),
        release_verb(
            "semaphore",
            SEMAPHORES,
            option("token", "Token of the grant.", kind="number"),
            summary="Release the units of a grant, or some of them with --units.",
            operation=operations.release_semaphore,
            columns=("released", "units"),
            examples=(
                "coterie semaphores release printers --token $TOKEN --units 1",
                "coterie semaphores release printers --token $TOKEN",
                'coterie semaphores release --hold "$HOLD"',
            ),
        ),
        revoke_verb(
            "semaphore",
            operation=operations.revoke_semaphore,
            examples=('coterie semaphores revoke printers --token $TOKEN --reason "paper jam"',),
        ),
        Verb(
            name="delete",
            summary="Delete a semaphore without holders and waiters.",
            operation=operations.delete_semaphore,
            columns=("deleted",),
            examples=("coterie semaphores delete printers",),
        ),
    ),
)
