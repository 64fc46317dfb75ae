"""The verb `revoke` of sessions and of all kinds of grants."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any
from urllib.parse import unquote

import click

from coterie.api.schema.durations import MS_MAX, roughly
from coterie.api.sessions import KEEPER_NONCE
from coterie.cli.support.options import echo_err
from coterie.cli.support.session_names import id_with_name
from coterie.cli.support.verbs import WAIT, CliParameter, FieldValues, Verb
from coterie.client.rpc.clock import now_ms
from coterie.client.rpc.requests import Request
from coterie.errors import Definite, Indefinite

if TYPE_CHECKING:
    from coterie.client.rpc.blocking import BlockingClient

LISTED_MAX = 10
FORCE_HINT = "If the holder is dead, add --force to end the wait. If it still runs, --force causes two holders at a time."


def revoke_verb(kind: str, *parameters: CliParameter, **more: Any) -> Verb:
    """Return the verb for a kind of object, such as `lock`; `more` has other fields of `Verb`."""
    effect = (
        "The client is asked to stop, and its session cannot be renewed any more. So the session ends "
        "when the client has closed it, or when its TTL is over."
        if kind == "session"
        else "The holder is asked to stop, and renewals do not extend the grant any more. So the grant ends "
        "when the holder has stopped, or when its TTL is over."
    )
    return Verb(
        name="revoke",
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
    body = request.body or {}
    until_ms = now_ms() + request.wait_ms if "wait" in body else None
    status = client.call(request.with_wait(0)).body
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
        if holder["session"].endswith(KEEPER_NONCE):
            what = "is revoked with --force; it only keeps the lock after its release"
        echo_err(f"  session {id_with_name(client, holder['session'])} {what}")
    if len(holders) > LISTED_MAX:
        echo_err(f"  … and {len(holders) - LISTED_MAX} more")
    echo_err(FORCE_HINT)
    # With the same key, the cluster reports on the same grants.
    rest = request.with_wait(MS_MAX if until_ms is None else max(0, until_ms - now_ms()))
    try:
        return client.call(rest).body if rest.wait_ms else status
    except Definite as error:
        # A definite error would invite a repeat without the key, which could hit the next holder.
        raise Indefinite(f"cannot wait for the end: {error.detail}", code=error.code) from error
