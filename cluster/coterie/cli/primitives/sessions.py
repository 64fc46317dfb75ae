"""`coterie sessions`: open, renew, show and close sessions."""

from __future__ import annotations

import json
import os
from typing import TYPE_CHECKING, Any

import click

from coterie.api.sessions import OPERATIONS
from coterie.cli.primitives.revoking import FORCE_HINT, revoke_verb
from coterie.cli.support.derived import derived
from coterie.cli.support.options import echo_err
from coterie.cli.support.verbs import CliParameter, PrimitiveCommand, Verb, option, part
from coterie.client.rpc import operations
from coterie.client.rpc.process_name import process_name
from coterie.client.rpc.requests import Request

if TYPE_CHECKING:
    from coterie.client.rpc.blocking import BlockingClient


def with_name(values: dict[str, Any]) -> dict[str, Any]:
    """Name the session after the calling process, which uses it when this command has ended."""
    if values["name"] is not None:
        return values
    return values | {"name": process_name("coterie", os.getppid())}


def _with_revoked(page: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the sessions, each with the kind of its first revocation: "session", "lock", …."""
    return [
        one | {"revoked": one["revoked"][0]["kind"]} if one.get("revoked") else one
        for one in page["sessions"]
    ]


def _revoke_all(client: BlockingClient, request: Request) -> dict[str, Any]:
    """Revoke the sessions of a principal; warn if it has none, because its name may be misspelled."""
    revoked = client.call(request).body
    command = click.get_current_context().command_path
    if not revoked["sessions"]:
        echo_err(f'{command}: nothing was revoked: "{revoked["principal"]}" has no sessions')
    elif not (request.body or {}).get("force"):
        echo_err(f"{command}: revoked; each session ends when it is closed, or after its TTL")
        echo_err(FORCE_HINT)
    return revoked


def with_meta(body: dict[str, Any]) -> dict[str, Any]:
    """Return the body, with the pairs of `--meta host=a7` as an object. Values may be JSON.

    Raises:
        click.BadParameter: a pair is not KEY=VALUE.
    """
    meta: dict[str, Any] = {}
    for pair in body.pop("meta", ()):
        key, equals, value = pair.partition("=")
        if not key or not equals:
            raise click.BadParameter(f'"{pair}" is not KEY=VALUE', param_hint="--meta")
        if key in meta:
            raise click.BadParameter(f'"{key}" is given more than once', param_hint="--meta")
        try:
            meta[key] = json.loads(value)
        except ValueError:
            meta[key] = value
        except RecursionError:
            raise click.BadParameter(f'"{key}" is nested too deeply', param_hint="--meta") from None
    return {**body, "meta": meta} if meta else body


def renewed(response: dict[str, Any]) -> list[dict[str, Any]]:
    """Return a row for each session. A revoked one is not renewed, although it has not ended."""
    revoked = set(response.get("revoked", ()))
    return [
        {
            "session": session,
            "expires_in_ms": response["alive"].get(session),
            "alive": session in response["alive"],
            "revoked": session in revoked,
        }
        for session in (*response["alive"], *response["expired"])
    ]


GROUP = PrimitiveCommand(
    name="sessions",
    summary="Open, renew, close and revoke sessions. A session holds locks, tickets and tasks.",
    details="A session expires if it is not renewed within its TTL, and everything it holds is "
    "released. A script that opens a session has to renew it, or needs a TTL that covers its whole "
    'run. "coterie lock NAME -- COMMAND" does all of this automatically.',
    verbs=derived(
        OPERATIONS,
        Verb(
            name="open",
            summary="Open a session; it expires --ttl after its last renewal.",
            operation=operations.open_session,
            parameters=(
                option("ttl", "Time to live.", kind="time", default="60s"),
                option(
                    "name",
                    "Name to show in lists of holders; default: host and id of the calling process.",
                ),
                option(
                    "meta",
                    "Additional data to show; can be repeated.",
                    is_many=True,
                    metavar="KEY=VALUE",
                ),
            ),
            details="SESSION is the secret, which acts for the session: keep it out of logs. Other "
            "clients see only the ID, with which they can show and revoke it.",
            is_repeatable=True,
            prepare=with_name,
            make_body=with_meta,
            id_field="session",
            columns=("session", "id", "ttl_ms", "expires_in_ms", "token"),
            examples=(
                'export COTERIE_SESSION=$(coterie sessions open --ttl 10m --name "shift 1" -o name)',
                "OTHER=$(coterie sessions open --ttl 30s --meta host=a7 --meta pid=4711 -o name)",
            ),
        ),
        Verb(
            name="keepalive",
            summary="Renew sessions for their whole TTL; exit code 1 if one has ended or is revoked.",
            operation=operations.renew_sessions,
            parameters=(
                CliParameter(
                    name="sessions",
                    is_required=True,
                    is_many=True,
                    metavar="SESSION...",
                ),
            ),
            is_repeatable=True,
            success=lambda response: not response["expired"],
            columns=("session", "expires_in_ms", "alive", "revoked"),
            view=renewed,
            id_field="session",
            examples=("coterie sessions keepalive $COTERIE_SESSION $OTHER",),
        ),
        Verb(
            name="extend",
            summary="Renew a session once for longer than its TTL. Its deadline never becomes earlier.",
            operation=operations.renew_session,
            is_repeatable=True,
            parameters=(
                option(
                    "ttl", "It lasts at least this long from now.", kind="time", is_required=True
                ),
            ),
            columns=("session", "expires_in_ms"),
            id_field="session",
            examples=("coterie sessions extend $COTERIE_SESSION --ttl 1h",),
        ),
        Verb(
            name="show",
            operation=operations.get_session,
            id_field="session",
            examples=("coterie sessions show $COTERIE_SESSION",),
        ),
        Verb(
            name="list",
            operation=operations.list_sessions,
            items="sessions",
            id_field="session",
            parameters=(
                option("principal", "Only the sessions of this principal.", location="query"),
            ),
            columns=(
                "session",
                "name",
                "ttl_ms",
                "expires_in_ms",
                "holds#",
                "waits#",
                "meta",
                "principal",
                "revoked",
            ),
            view=_with_revoked,
            examples=("coterie sessions list", "coterie sessions list -o name | head -1"),
        ),
        Verb(
            name="close",
            summary="Close sessions, and release everything they hold.",
            operation=operations.close_session,
            parameters=(part("session", is_many=True),),
            one_request_per="session",
            done_text="closed",
            examples=("coterie sessions close $COTERIE_SESSION",),
        ),
        revoke_verb(
            "session",
            operation=operations.revoke_session,
            examples=('coterie sessions revoke $OTHER --reason "host a7 hangs"',),
        ),
        Verb(
            name="revoke-all",
            operation=operations.revoke_sessions,
            run=_revoke_all,
            details="They end when their clients close them, or after their TTL. --force ends them now, "
            "which frees their memory.",
            examples=('coterie sessions revoke-all --principal worker --reason "token leaked"',),
        ),
    ),
)
