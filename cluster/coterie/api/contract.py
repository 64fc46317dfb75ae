"""All commands and outcomes of the state machine, and all operations of the API."""

from __future__ import annotations

from typing import Final

from coterie.api import batch, cluster, explain, holds, indirect, overview, revocations, watch
from coterie.api.primitives import PRIMITIVES
from coterie.api.schema import base, levels
from coterie.api.schema.base import Command, Outcome, declared

COMMANDS: Final = declared(Command, base, *PRIMITIVES, batch, indirect, levels)
OUTCOMES: Final = declared(Outcome, base, holds, revocations, *PRIMITIVES, batch, levels)
OPERATIONS: Final = (
    *(
        operation
        for module in (*PRIMITIVES, watch, explain, overview, cluster)
        for operation in module.OPERATIONS
    ),
    batch.OPERATION,
    cluster.LIVENESS,
    cluster.READINESS,
    cluster.METRICS,
)


URGENT_CALLS: Final = frozenset(
    each.call
    for each in OPERATIONS
    if each.command is not None and (each.command.is_urgent or each.command.renews is True)
)
"""The operations that keep or end a lease. Clients send them before those that wait for their window."""
