"""The verbs that acquire and release locks, units and tickets.

Each has two forms. With `--session`, it sends one request, like all other verbs. With `--ttl`, the acquire opens a
session of its own and prints a handle, which the release takes with `--hold`. The `variant` of a verb looks at the
options, and returns the verb for the second form if they ask for it.
"""

from __future__ import annotations

import os
import signal
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from coterie.api.schema.durations import spell
from coterie.api.schema.fields import TTL_MS_MAX, TTL_MS_MIN
from coterie.cli.support.completion import NameSource
from coterie.cli.support.handles import (
    VARIABLE,
    Handle,
    HoldKind,
    inherited_handle,
    parse_handle,
    refuse_handles,
)
from coterie.cli.support.options import async_client, echo_err, exit_with
from coterie.cli.support.strict import refuse_option
from coterie.cli.support.verbs import (
    SESSION,
    CliParameter,
    FieldValues,
    Verb,
    items_of,
    option,
    part,
)
from coterie.client.rpc.process_name import process_name
from coterie.client.rpc.requests import Request
from coterie.errors import CoterieError

if TYPE_CHECKING:
    from coterie.client.rpc.blocking import BlockingClient

_SESSION = replace(SESSION, is_required=False)
_TTL = option(
    "ttl",
    "Instead of a session: hold it until this long after the last use of its handle.",
    kind="time",
)
_HOLD = option(
    "hold",
    f"Handle from an acquire with --ttl, instead of NAME.  [{VARIABLE}]",
    environ=VARIABLE,
    metavar="HANDLE",
)


def acquire_verb(kind: HoldKind, wrapper: str, *parameters: CliParameter, **more: Any) -> Verb:
    """Return the verb that acquires; `wrapper` is the command that runs a program under the handle."""
    return Verb(
        parameters=(*parameters, _SESSION, _TTL),
        variant=partial(_with_ttl, kind),
        id_field="token",
        details=f'With --ttl, -o name prints a handle for "coterie {wrapper} --hold" and "release --hold". '
        "The handle is a secret: keep it out of logs. The wait keeps its position through failures.\n\n"
        "With a session, -o name prints the fencing token. The wait then begins at the end of the queue "
        "again if its connection fails, and after each hour.",
        **more,
    )


def release_verb(kind: HoldKind, names: NameSource, *parameters: CliParameter, **more: Any) -> Verb:
    """Return the verb `release`. Its `parameters` are required, unless there is a handle."""
    needed = (part("name", names), SESSION, *parameters)
    return Verb(
        name="release",
        parameters=(*(replace(each, is_required=False) for each in needed), _HOLD),
        variant=partial(_with_handle, kind, needed),
        details="With a handle, the exit code is 1 if the hold was revoked, and 3 if it had ended. To stop "
        'another client, use "revoke".',
        **more,
    )


def _with_ttl(kind: HoldKind, verb: Verb, values: FieldValues) -> Verb:
    """Return the verb for --ttl, which takes precedence over a session from the environment."""
    for each in verb.parameters:
        if not each.flag:
            refuse_handles(*(values[each.name] if each.is_many else [values[each.name]]))
    if values["ttl"] is None:
        if values["session"] is None:
            raise click.UsageError(
                "Missing option '--session' or '--ttl'. Use a session from \"coterie sessions open\", or "
                "--ttl 30s for one that ends with the release."
            )
        return verb
    if not TTL_MS_MIN <= values["ttl"] <= TTL_MS_MAX:
        raise click.BadParameter(
            f"use {spell(TTL_MS_MIN)} to {spell(TTL_MS_MAX)}", param_hint="--ttl"
        )
    for flag in ("--session", "--key"):
        refuse_option(flag, "cannot be used together with --ttl")

    def view(response: FieldValues) -> list[FieldValues]:
        first, *rest = items_of(verb, response)
        return [
            {**first, "handle": response["handle"]},
            *({**each, "handle": None} for each in rest),
        ]

    def undo(client: BlockingClient, response: FieldValues) -> None:
        # The handle could not be printed. If this fails, the hold ends with its TTL.
        with suppress(CoterieError):
            client.call(parse_handle(response["handle"], kind).close_request())

    return replace(
        verb,
        run=partial(_acquire, kind, values),
        undo=undo,
        is_repeatable=True,
        view=view,
        columns=(*verb.columns, "handle"),
        id_field="handle",
    )


def _acquire(
    kind: HoldKind, values: FieldValues, _: BlockingClient, request: Request
) -> FieldValues:
    import asyncio

    from coterie.cli.support import acquiring
    from coterie.client.aio import connection_of

    given = click.get_current_context().params
    body: FieldValues = dict(request.body or {})
    wanted = {name: body[name] for name in body if name not in {"session", "ttl", "wait"}}
    name = " ".join(each["name"] for each in body["locks"]) if kind == "locks" else values["name"]
    handle = Handle(kind, name, wanted, values["ttl"])

    async def acquire() -> FieldValues:
        if (task := asyncio.current_task()) is not None:
            # CI systems cancel jobs with it. Only the main thread can handle signals.
            with suppress(RuntimeError):
                asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
        async with async_client(given["endpoints"], given["timeout_ms"]) as client:
            connection = connection_of(client)
            try:
                granted, _ = await acquiring.acquire(
                    connection,
                    handle,
                    request.wait_ms,
                    session_name=process_name("coterie", os.getppid()),
                    shown_from=given["endpoints"],
                )
            except BaseException:
                await acquiring.close(connection, handle)
                raise
        # A repeat does not need it, and the handle should be short.
        wanted.pop("note", None)
        return granted.body | {"handle": handle.text()}

    try:
        return asyncio.run(acquire())
    except asyncio.CancelledError:
        exit_with(128 + signal.SIGTERM)


def _with_handle(
    kind: HoldKind, needed: tuple[CliParameter, ...], verb: Verb, values: FieldValues
) -> Verb:
    """Return the verb for --hold. Another NAME, or --token, takes precedence over a handle from the environment."""
    refuse_handles(values["name"])
    text = values.pop("hold")
    if values["name"] is not None:
        refuse_option("--hold", "cannot be used together with NAME")
        held = inherited_handle()
        if not held or (held.kind, held.name) != (kind, values["name"]) or values["token"]:
            text = None
    if text is None:
        for each in needed:
            if values[each.name] is None:
                missing = (
                    f"option '{each.flag}'" if each.flag else f"argument '{each.name.upper()}'"
                )
                raise click.UsageError(f"Missing {missing}. With a handle, give only --hold.")
        return verb
    handle = parse_handle(text, kind)
    for flag in ("--key", *(each.flag for each in verb.parameters)):
        if flag not in {"", "--hold", "--after"}:
            refuse_option(flag, "cannot be used together with --hold")
    if handle.kind == "locks":
        refuse_option("--after", "works only for a single lock, not for a handle of acquire-all")
    values["name"] = handle.name

    def release(client: BlockingClient, _: Request) -> FieldValues:
        released = client.call(handle.release_request(values.get("after"))).body
        # If this fails, the empty session expires.
        with suppress(CoterieError):
            client.call(handle.close_request())
        if released.get("revoked"):
            echo_err(f"{click.get_current_context().command_path}: the hold had been revoked")
        return released

    return replace(
        verb, run=release, is_repeatable=True, success=lambda body: not body.get("revoked")
    )
