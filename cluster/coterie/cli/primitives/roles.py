"""`coterie roles`: the rights of clients."""

from __future__ import annotations

from coterie.api.access import OPERATIONS
from coterie.cli.support.derived import derived
from coterie.cli.support.verbs import CliParameter, PrimitiveCommand, Verb
from coterie.client.rpc import operations

GROUP = PrimitiveCommand(
    name="roles",
    summary="Show and change the rights of roles.",
    details='A right is "VERB KIND/PREFIX": read, use or admin; a kind such as locks, or * for all; and how '
    "the names begin.",
    verbs=derived(
        OPERATIONS,
        Verb(
            name="set",
            operation=operations.set_role,
            parameters=(CliParameter(name="rights", is_many=True, metavar="[RIGHT]…"),),
            columns=("role", "rights", "rate", "memory_limit"),
            id_field="role",
            details="The given rights replace all earlier ones. Without any, they stay as they are.",
            examples=('coterie roles set mailer "use jobs/mail" "read *"',),
        ),
        Verb(
            name="list",
            operation=operations.list_roles,
            items="roles",
            columns=("role", "rights", "rate", "memory_limit"),
            id_field="role",
            examples=("coterie roles list",),
        ),
        Verb(
            name="delete",
            operation=operations.delete_role,
            done_text="deleted",
            examples=("coterie roles delete mailer",),
        ),
    ),
)
