"""`coterie whoami`: the principal of your access token."""

from __future__ import annotations

from coterie.api.access import OPERATIONS
from coterie.cli.support.derived import derived
from coterie.cli.support.verbs import Verb, command_alone
from coterie.client.rpc import operations

[VERB] = derived(
    OPERATIONS,
    Verb(
        name="whoami",
        operation=operations.get_identity,
        columns=("principal", "roles", "rights", "expires_ms"),
        id_field="principal",
        details="The principal is empty if the cluster has no access control and you have no token.",
        examples=("coterie whoami",),
    ),
)

command = command_alone(VERB)
