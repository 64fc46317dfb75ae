"""`coterie fifos`: create FIFO queues, take tickets and turns."""

from __future__ import annotations

from coterie.api.fifos import OPERATIONS
from coterie.cli.support.derived import derived
from coterie.cli.support.verbs import PrimitiveCommand, Verb, option
from coterie.client.rpc import operations

GROUP = PrimitiveCommand(
    name="fifos",
    summary="Create FIFO queues, take tickets and turns.",
    verbs=derived(
        OPERATIONS,
        Verb(
            name="new",
            summary="Create a FIFO queue, unless one with the same name and settings exists.",
            operation=operations.create_fifo,
            columns=("fifo", "wait_timeout_ms", "accept_timeout_ms", "done_timeout_ms"),
            id_field="fifo",
            examples=("FIFO=$(coterie fifos new --name checkout --accept-timeout 30s -o name)",),
        ),
        Verb(
            name="ticket",
            operation=operations.join_fifo,
            columns=("fifo", "ticket", "state", "position", "ahead", "eta_ms"),
            id_field="ticket",
            examples=('TICKET=$(coterie fifos ticket $FIFO --note "deploy 812" -o name)',),
        ),
        Verb(
            name="wait",
            summary="Wait for the ticket's turn and accept it; exit code 1 if --wait runs out.",
            operation=operations.await_turn,
            parameters=(
                option("wait", "How long to wait; 0: do not wait.", kind="time", default="forever"),
            ),
            is_repeatable=True,
            columns=("fifo", "state", "token"),
            id_field="token",
            examples=("TOKEN=$(coterie fifos wait $FIFO $TICKET --wait 30s -o name)",),
        ),
        Verb(
            name="extend",
            operation=operations.extend_turn,
            details="The exit code is 3 if the turn is over.",
            is_repeatable=True,
            columns=("fifo", "ticket", "ends_in_ms"),
            examples=("coterie fifos extend $FIFO $TICKET",),
        ),
        Verb(
            name="status",
            operation=operations.get_fifo_ticket,
            id_field="ticket",
            examples=("coterie fifos status $FIFO $TICKET",),
        ),
        Verb(
            name="done",
            operation=operations.finish_turn,
            columns=("done",),
            examples=("coterie fifos done $FIFO $TICKET --token $TOKEN",),
        ),
        Verb(
            name="leave",
            operation=operations.leave_fifo,
            parameters=(
                option(
                    "force",
                    "Remove the ticket of another client by its id. That client may still be working.",
                    location="query",
                    kind="switch",
                ),
            ),
            done_text="given up",
            examples=(
                "SECOND=$(coterie fifos ticket $FIFO -o name)",
                "coterie fifos leave $FIFO $SECOND",
            ),
        ),
        Verb(
            name="show",
            operation=operations.get_fifo,
            id_field="fifo",
            examples=("coterie fifos show $FIFO --limit 20",),
        ),
        Verb(
            name="list",
            summary="List the FIFO queues.",
            operation=operations.list_fifos,
            items="fifos",
            id_field="fifo",
            columns=("fifo", "length", "hold_times.mean_ms", "hold_times.p90_ms"),
            examples=("coterie fifos list",),
        ),
        Verb(
            name="delete",
            operation=operations.delete_fifo,
            parameters=(
                option("force", "Also if it has tickets.", location="query", kind="switch"),
            ),
            done_text="deleted",
            examples=("coterie fifos delete $FIFO --force",),
        ),
    ),
)
