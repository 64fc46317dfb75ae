"""`coterie locks`: acquire, release and show locks."""

from __future__ import annotations

from typing import Any

import click

from coterie.api.locks import OPERATIONS
from coterie.cli.primitives.holds import acquire_verb, release_verb
from coterie.cli.primitives.revoking import revoke_verb
from coterie.cli.support.completion import NameSource
from coterie.cli.support.derived import derived
from coterie.cli.support.session_names import name_or_id
from coterie.cli.support.verbs import (
    LOCK_TOKEN,
    OPEN_SESSION,
    PRIORITY,
    SESSION,
    WAIT,
    CliParameter,
    PrimitiveCommand,
    Verb,
    option,
    token_pairs,
)
from coterie.client.rpc import operations

LOCKS = NameSource(operations.list_locks.path, "locks")


def acquired(body: dict[str, Any]) -> dict[str, Any]:
    """Return the body of an acquire, from the names and those among them to share."""
    shared = set(body.pop("shared", ()))
    names = dict.fromkeys((*body.pop("names", ()), *shared))
    locks = [{"name": name, **({"mode": "shared"} if name in shared else {})} for name in names]
    if not locks:
        raise click.UsageError("missing NAME; name at least one lock")
    return {**body, "locks": locks}


def released(body: dict[str, Any]) -> dict[str, Any]:
    """Return the body of a release, from pairs `NAME=TOKEN`."""
    pairs = token_pairs(body.pop("names"), "NAME=TOKEN")
    return {**body, "locks": [{"name": name, "token": token} for name, token in pairs]}


def with_holders(response: dict[str, Any]) -> list[dict[str, Any]]:
    """Return each lock with its oldest holder."""
    return [
        lock | {"held_by": name_or_id(lock["holders"][0], "session") if lock["holders"] else None}
        for lock in response["locks"]
    ]


GROUP = PrimitiveCommand(
    name="locks",
    summary="Acquire, release, revoke and show locks.",
    details='To run a command under a lock, use "coterie lock NAME -- COMMAND". It renews the session, '
    "and stops the command before the lock is lost. Without --, "
    '"coterie lock acquire …" is the same as "coterie locks acquire …".',
    setup=(OPEN_SESSION,),
    verbs=derived(
        OPERATIONS,
        acquire_verb(
            "lock",
            "lock",
            name="acquire",
            summary="Acquire a lock, waiting at most --wait; exit code 1 if it is held.",
            operation=operations.acquire_lock,
            columns=("name", "token", "mode", "session"),
            examples=(
                "TOKEN=$(coterie locks acquire orders --wait 30s -o name)",
                "coterie locks acquire catalogue --mode shared",
                "HOLD=$(coterie locks acquire production --ttl 10m -o name)",
            ),
        ),
        Verb(
            name="check",
            summary="Check whether a token is still valid; exit code 1 if it is not.",
            operation=operations.check_lock,
            parameters=(LOCK_TOKEN,),
            success="valid",
            columns=("valid", "current_token"),
            id_field="current_token",
            examples=("coterie locks check orders --token $TOKEN",),
        ),
        Verb(
            name="show",
            summary="Show the holders of a lock and its waiters, in order.",
            operation=operations.get_lock,
            id_field="name",
            examples=("coterie locks show orders",),
        ),
        Verb(
            name="list",
            summary="List the locks that are held or waited for.",
            operation=operations.list_locks,
            parameters=(
                option(
                    "order",
                    "By name, or longest queue first.",
                    location="query",
                    kind=("name", "queue"),
                ),
            ),
            items="locks",
            view=with_holders,
            id_field="name",
            columns=("name", "mode", "holders#", "queue_length", "current_token", "held_by"),
            examples=(
                "coterie locks list --prefix ord -o json",
                "coterie locks list --order queue --search orders",
            ),
        ),
        release_verb(
            "lock",
            LOCKS,
            LOCK_TOKEN,
            summary="Release a lock, by its handle or its token.",
            operation=operations.release_lock,
            columns=("released",),
            examples=(
                "coterie locks release orders --token $TOKEN",
                'coterie locks release --hold "$HOLD" --after 1m',
            ),
        ),
        Verb(
            name="history",
            operation=operations.get_lock_history,
            parameters=(
                option(
                    "since",
                    "Only grants that were held at this time or later.",
                    location="query",
                    metavar="TIME",
                ),
                option(
                    "until",
                    "Only grants that were held at this time or earlier.",
                    location="query",
                    metavar="TIME",
                ),
            ),
            items="grants",
            id_field="session",
            columns=(
                "granted_at_ms",
                "ended_at_ms",
                "end",
                "session",
                "session_name",
                "token",
                "note",
            ),
            details="Each node keeps a limited history in memory. With -o json, the field complete "
            "shows since when no grant is missing.",
            examples=(
                "coterie locks history orders",
                "coterie locks history orders --since 2026-03-01T03:12Z --until 2026-03-01T03:13Z",
            ),
        ),
        acquire_verb(
            "locks",
            "lock",
            CliParameter(name="names", is_many=True, completion=LOCKS, metavar="[NAME]..."),
            option(
                "shared",
                "Acquire this lock in shared mode; can be repeated.",
                is_many=True,
                metavar="NAME",
            ),
            WAIT,
            PRIORITY,
            name="acquire-all",
            summary="Acquire several locks in one step, all or none.",
            operation=operations.acquire_locks,
            make_body=acquired,
            items="locks",
            columns=("name", "token", "mode"),
            examples=("set -- $(coterie locks acquire-all account/1 account/2 --wait 5s -o name)",),
        ),
        Verb(
            name="release-all",
            summary="Release several locks, all or none.",
            operation=operations.release_locks,
            parameters=(
                CliParameter(name="names", is_required=True, is_many=True, metavar="NAME=TOKEN..."),
                SESSION,
            ),
            make_body=released,
            columns=("names", "released"),
            examples=("coterie locks release-all account/1=$1 account/2=$2",),
        ),
        revoke_verb(
            "lock",
            operation=operations.revoke_lock,
            examples=(
                'coterie locks revoke catalogue --reason "deploy 812"',
                "coterie locks revoke orders --force  # only if you know that the holder is dead",
            ),
        ),
    ),
)
