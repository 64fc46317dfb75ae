"""`coterie roles`: the rights of clients."""

from __future__ import annotations

from coterie.api.access import OPERATIONS
from coterie.cli.support.derived import derived
from coterie.cli.support.verbs import (
    CliParameter,
    FieldValues,
    PrimitiveCommand,
    Verb,
    unset_option,
)
from coterie.client.rpc import operations


def _with_unset_rights(values: FieldValues) -> FieldValues:
    """Replace `--unset rights` by an empty list, because the API accepts no null for rights."""
    if "rights" not in values["unset"] or values["rights"]:
        return values
    return values | {"rights": [], "unset": [one for one in values["unset"] if one != "rights"]}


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
            parameters=(
                CliParameter(name="rights", is_many=True, metavar="[RIGHT]…"),
                unset_option("rights", "rate", "memory_limit"),
            ),
            prepare=_with_unset_rights,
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
            details='This also lifts its memory limit. To keep that, use "coterie roles set ROLE --unset rights".',
            operation=operations.delete_role,
            done_text="deleted",
            examples=("coterie roles delete mailer",),
        ),
    ),
)
