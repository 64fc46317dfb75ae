"""The verb `revoke` of sessions and of all kinds of grants."""

from __future__ import annotations

import contextlib
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any
from urllib.parse import unquote

import click
import msgspec

from coterie.api.schema.durations import roughly
from coterie.cli.support.options import echo_err
from coterie.cli.support.rendering import cell
from coterie.cli.support.verbs import WAIT, CliParameter, FieldValues, Verb
from coterie.client.rpc import operations
from coterie.client.rpc.clock import now_ms
from coterie.client.rpc.requests import Request, new_key
from coterie.client.rpc.retry import POLL_MS_MAX
from coterie.errors import CoterieError, Indefinite, Refused

if TYPE_CHECKING:
    from coterie.client.rpc.blocking import BlockingClient

LISTED_MAX = 10

_ENDED = frozenset({"stale_token", "session_expired"})
"""Refusals that show that a revoked grant or session has ended."""


def only_your_own(command: str) -> str:
    """Return the warning in the help of a verb that acts as the holder."""
    return (
        "Use this only for your own session: its client may still be working when the next holder "
        f'starts. For that of another client, use "coterie {command}".'
    )


def revoke_verb(kind: str, *parameters: CliParameter, name: str = "revoke", **more: Any) -> Verb:
    """Return the verb for a kind of object, such as `lock`; `more` has other fields of `Verb`."""
    effect = (
        "The client is asked to stop, and its session cannot be renewed any more. So the session ends "
        "when the client has closed it, or when its TTL is over."
        if kind == "session"
        else "The holder is asked to stop, and its session cannot be renewed until it has released the "
        "grant. So the grant ends when the holder has stopped, or when its TTL is over."
    )
    return Verb(
        name=name,
        parameters=(*parameters, replace(WAIT, help="How long to wait; default: until the end.")),
        details=f"{effect} The command waits for this; the exit code is 1 if --wait is over first. "
        "The revocation stays in effect then, and also after Ctrl-C.",
        run=partial(_revoke, kind),
        success="ended",
        columns=("ended", "ends_within_ms", "holders#"),
        **more,
    )


def _revoke(kind: str, client: BlockingClient, request: Request) -> FieldValues:
    """Revoke, print the holders, and wait until their grants have ended."""
    body = dict(request.body or {})
    until_ms = None if body.pop("wait", None) is None else now_ms() + request.wait_ms
    status = client.call(msgspec.structs.replace(request, body=body, wait_ms=0)).body
    command, holders = click.get_current_context().command_path, status["holders"]
    if not holders:
        name = unquote(request.path.split("/")[3])
        which = "".join(f" with {key} {body[key]}" for key in ("ticket", "task") if key in body)
        echo_err(f'{command}: nothing was revoked: {kind} "{name}" has no holder{which}')
    if status["ended"]:
        return status
    echo_err(f"{command}: revoked; ends within {roughly(status['ends_within_ms'])}, or when")
    for holder in holders[:LISTED_MAX]:
        what = "is closed" if kind == "session" else f"releases token {holder['token']}"
        echo_err(f"  session {_with_name(client, holder['session'])} {what}")
    if len(holders) > LISTED_MAX:
        echo_err(f"  … and {len(holders) - LISTED_MAX} more")
    # Without a token, a further request could revoke the grant of the next holder.
    bodies = [{} if kind == "session" else {"token": holder["token"]} for holder in holders]
    left = [_wait(client, request.path, each, until_ms) for each in bodies]
    left_ms = [ms for ms in left if ms is not None]
    return status | {"ended": not left_ms, "ends_within_ms": max(left_ms, default=0)}


def _wait(client: BlockingClient, path: str, body: FieldValues, until_ms: int | None) -> int | None:
    """Wait for the end of a revoked grant; return None, or its remaining time at the deadline."""
    while True:
        left_ms = POLL_MS_MAX + 1 if until_ms is None else max(0, until_ms - now_ms())
        wait_ms = min(left_ms, POLL_MS_MAX)
        try:
            status = client.call(Request("POST", path, body, key=new_key(), wait_ms=wait_ms)).body
        except CoterieError as error:
            if isinstance(error, Refused) and error.code in _ENDED:
                return None
            # A definite error would invite a repeat without the key, which could hit the next holder.
            raise Indefinite(f"cannot wait for the end: {error.detail}", code=error.code) from error
        if status["ended"]:
            return None
        if wait_ms == left_ms:
            return int(status["ends_within_ms"])


def _with_name(client: BlockingClient, session: str) -> str:
    """Return the id of a session, and its name if the user may read it."""
    with contextlib.suppress(CoterieError):
        view = client.call(operations.get_session(session, entries=1)).body
        if view["name"]:
            return f"{session} ({cell(view['name'], 200)})"
    return session
