"""`coterie rooms`: create waiting rooms, join them and check passes."""

from __future__ import annotations

import re
from typing import Any

import click

from coterie.api.rooms import OPERATIONS
from coterie.cli.support.completion import NameSource
from coterie.cli.support.derived import derived
from coterie.cli.support.verbs import (
    CliParameter,
    PrimitiveCommand,
    Verb,
    option,
    part,
)
from coterie.client.rpc import operations


def with_rate(values: dict[str, Any]) -> dict[str, Any]:
    """Make `--rate 300/1m` the rate of the API. `300/m` means the same."""
    if (text := values["rate"]) is None:
        return values
    if not (found := re.fullmatch(r"([0-9]{1,18})/([0-9.]*)([a-z][0-9a-z.]*)", text)):
        raise click.UsageError(
            f'--rate: invalid rate "{text}"; write visitors/time, such as 300/1m'
        )
    return values | {"rate": {"limit": int(found[1]), "per": (found[2] or "1") + found[3]}}


def _pause_verb(name: str, summary: str, *, paused: bool) -> Verb:
    return Verb(
        name=name,
        summary=summary,
        operation=operations.set_room,
        parameters=(part("room", NameSource(operations.list_rooms.path, "rooms", "room")),),
        make_body=lambda _: {"paused": paused},
        columns=("room", "paused"),
        id_field="room",
        examples=(f"coterie rooms {name} sale",),
    )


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
                option("rate", "Visitors to admit in a time, spread evenly.", metavar="COUNT/TIME"),
                option(
                    "opens_at",
                    "Time of the opening, such as 2026-03-01T08:00:00Z. Earlier visitors get a random order.",
                    metavar="TIME",
                ),
            ),
            prepare=with_rate,
            columns=("room", "rate.limit", "rate.per_ms", "gate", "stay_ms", "stay_max_ms"),
            id_field="room",
            examples=(
                "coterie rooms set sale --gate --rate 300/1m --stay 30m",
                "coterie rooms set sale --rate 600/1m",
            ),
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
        _pause_verb(
            "pause", "Stop admissions. Visitors can join, and keep their places.", paused=True
        ),
        _pause_verb("resume", "Continue admissions after a pause.", paused=False),
        Verb(
            name="key",
            operation=operations.get_admission_key,
            id_field="key",
            examples=("coterie rooms key sale -o name",),
        ),
        Verb(
            name="rotate-key",
            operation=operations.rotate_admission_key,
            render=lambda _: "rotated",
            id_field="room",
            examples=("coterie rooms rotate-key sale",),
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
            columns=("room", "waiting", "active", "rate.limit", "rate.per_ms", "gate"),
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
