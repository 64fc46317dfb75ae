"""`coterie rooms`: create waiting rooms, join them and check passes."""

from __future__ import annotations

from coterie.api.rooms import OPERATIONS
from coterie.cli.support.derived import derived
from coterie.cli.support.verbs import CliParameter, PrimitiveCommand, Verb, option
from coterie.client.rpc import operations

GROUP = PrimitiveCommand(
    name="rooms",
    summary="Create waiting rooms, join them and check passes.",
    verbs=derived(
        OPERATIONS,
        Verb(
            name="set",
            summary="Create a waiting room, or change its settings.",
            operation=operations.set_room,
            parameters=(
                option(
                    "active_windows",
                    "Number of admitted groups that are active at the same time.",
                    kind="number",
                    default=2,
                ),
            ),
            columns=("room", "window_size", "window_interval_ms", "active_windows"),
            id_field="room",
            examples=("coterie rooms set sale --window-size 100 --window-interval 30s",),
        ),
        Verb(
            name="join",
            operation=operations.join_room,
            columns=("room", "position", "status", "ahead", "eta_ms"),
            id_field="token",
            details="-o name prints the pass. Keep it: it contains your position.",
            examples=("PASS=$(coterie rooms join sale -o name)",),
        ),
        Verb(
            name="status",
            summary="Show the position and status of a pass; exit code 1 unless it is active.",
            operation=operations.get_place,
            parameters=(
                CliParameter(
                    name="pass",
                    flag="--pass",
                    help="The pass printed by join.",
                    location="bearer",
                    is_required=True,
                ),
            ),
            columns=("position", "status", "ahead", "eta_ms"),
            id_field="status",
            success=lambda response: response["status"] == "active",
            examples=("coterie rooms status sale --pass $PASS",),
        ),
        Verb(
            name="show",
            operation=operations.get_room,
            id_field="room",
            examples=("coterie rooms show sale",),
        ),
        Verb(
            name="list",
            summary="List the waiting rooms.",
            operation=operations.list_rooms,
            items="rooms",
            id_field="room",
            columns=("room", "waiting", "active", "window_size", "window_interval_ms"),
            examples=("coterie rooms list",),
        ),
        Verb(
            name="delete",
            operation=operations.delete_room,
            done_text="deleted",
            examples=("coterie rooms delete sale",),
        ),
    ),
)
