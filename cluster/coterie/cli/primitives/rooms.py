"""`coterie rooms`: create waiting rooms, join them and check passes."""

from __future__ import annotations

from coterie.api.rooms import OPERATIONS
from coterie.cli.support.derived import derived
from coterie.cli.support.verbs import CliParameter, PrimitiveCommand, Verb, option

GROUP = PrimitiveCommand(
    name="rooms",
    summary="Create waiting rooms, join them and check passes.",
    verbs=derived(
        OPERATIONS,
        Verb(
            name="set",
            summary="Create a waiting room, or change its settings.",
            call="PUT /v1/rooms/{room}",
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
            call="POST /v1/rooms/{room}/join",
            columns=("room", "position", "status", "ahead", "eta_ms"),
            id_field="token",
            details="-o name prints the pass. Keep it: it contains your position.",
            examples=("PASS=$(coterie rooms join sale -o name)",),
        ),
        Verb(
            name="status",
            summary="Show the position and status of a pass; exit code 1 unless it is active.",
            call="GET /v1/rooms/{room}/status",
            parameters=(
                CliParameter(
                    name="pass",
                    flag="--pass",
                    help="The pass printed by join.",
                    place="bearer",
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
            call="GET /v1/rooms/{room}",
            id_field="room",
            examples=("coterie rooms show sale",),
        ),
        Verb(
            name="list",
            summary="List the waiting rooms.",
            call="GET /v1/rooms",
            items="rooms",
            id_field="room",
            columns=("room", "waiting", "active", "window_size", "window_interval_ms"),
            examples=("coterie rooms list",),
        ),
        Verb(
            name="delete",
            call="DELETE /v1/rooms/{room}",
            done_text="deleted",
            examples=("coterie rooms delete sale",),
        ),
    ),
)
