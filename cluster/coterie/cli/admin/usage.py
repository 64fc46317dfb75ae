"""`coterie usage`: how much of a node's capacity you use, or who uses the most."""

from __future__ import annotations

from coterie.api.access import OPERATIONS
from coterie.cli.support.derived import derived
from coterie.cli.support.verbs import FieldValues, Verb, command_alone, option
from coterie.client.rpc import operations


def _brief(share: FieldValues) -> FieldValues:
    address = share["address"]
    return share if address is None else share | {"principal": f"(no token) {address}"}


[VERB] = derived(
    OPERATIONS,
    Verb(
        name="usage",
        operation=operations.get_usage,
        parameters=(
            option(
                "all",
                'Show the largest users of each quota; needs "read cluster".',
                location="query",
                kind="switch",
            ),
        ),
        items="shares",
        columns=("quota", "principal", "used", "limit"),
        id_field="quota",
        brief=_brief,
        details="A principal may take at most as much of each quota as remains for the others, so its limit "
        "changes with their use. Each node has its own quotas, except for memory-bytes; select the node "
        "with --endpoints.",
        examples=("coterie usage", "coterie usage --all"),
    ),
)

command = command_alone(VERB)
