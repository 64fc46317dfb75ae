"""`coterie quotas`: how many objects each team may have."""

from __future__ import annotations

from coterie.api.access import OPERATIONS
from coterie.cli.support.derived import derived
from coterie.cli.support.verbs import PrimitiveCommand, Verb
from coterie.client.rpc import operations

GROUP = PrimitiveCommand(
    name="quotas",
    summary="Limit how many objects can exist with certain names.",
    details='A quota is for "KIND/PREFIX", as in the paths of the HTTP API: rooms/team-a/ for all waiting '
    "rooms whose names begin with team-a/. With * as the kind, it limits each kind in the same way. "
    "job-bytes/team-a/ limits the size of all jobs in such tubes.",
    verbs=derived(
        OPERATIONS,
        Verb(
            name="set",
            operation=operations.set_quota,
            columns=("objects", "limit"),
            id_field="objects",
            examples=('coterie quotas set "*/team-a/" --limit 1000',),
        ),
        Verb(
            name="list",
            operation=operations.list_quotas,
            items="quotas",
            columns=("objects", "used", "limit"),
            id_field="objects",
            examples=("coterie quotas list",),
        ),
        Verb(
            name="delete",
            operation=operations.delete_quota,
            done_text="deleted",
            examples=('coterie quotas delete "*/team-a/"',),
        ),
    ),
)
