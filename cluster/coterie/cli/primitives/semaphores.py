"""`coterie semaphores`: create semaphores, acquire and release units."""

from __future__ import annotations

from coterie.api.semaphores import OPERATIONS
from coterie.cli.primitives.revoking import only_your_own, revoke_verb
from coterie.cli.support.completion import NameSource
from coterie.cli.support.derived import derived
from coterie.cli.support.verbs import OPEN_SESSION, PrimitiveCommand, Verb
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
        Verb(
            name="acquire",
            summary="Acquire units, waiting at most --wait; exit code 1 if too few are free.",
            operation=operations.acquire_semaphore,
            columns=("name", "token", "units", "session"),
            id_field="token",
            examples=("TOKEN=$(coterie semaphores acquire printers --units 2 --wait 30s -o name)",),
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
        Verb(
            name="release",
            summary="Release the units of a grant, or some of them with --units.",
            operation=operations.release_semaphore,
            details=only_your_own("semaphores revoke"),
            columns=("released", "units"),
            examples=(
                "coterie semaphores release printers --token $TOKEN --units 1",
                "coterie semaphores release printers --token $TOKEN",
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
