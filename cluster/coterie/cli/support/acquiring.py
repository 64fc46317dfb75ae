"""Acquire the hold of a handle.

A waiter that has died can still get the grant, and keeps it until its session ends. So the session has a short
TTL, and is renewed for the TTL of the handle only after the grant.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Mapping, Sequence
from http import HTTPStatus

from coterie.api.schema.durations import roughly
from coterie.api.sessions import OUTER_SESSION, id_of
from coterie.cli.support.handles import VARIABLE, Handle, inherited_handle
from coterie.cli.support.options import echo_err
from coterie.cli.support.waiting import showing_wait
from coterie.client.leases.keepalives import RenewedSession, renew_session, renewal_policy
from coterie.client.leases.session import CLOSE_TIMEOUT_MS, open_session
from coterie.client.rpc import operations
from coterie.client.rpc.authorization import authorization
from coterie.client.rpc.connection import Connection
from coterie.client.rpc.requests import Response
from coterie.client.rpc.retry import Policy
from coterie.errors import (
    CoterieError,
    HoldEnded,
    LockHeld,
    NoTicketFree,
    Occupied,
    Refused,
    Revoked,
    SemaphoreFull,
    SessionExpired,
    StillWaiting,
)
from coterie.host.clock import wall_ms

WAITING_TTL_MS = 10_000
IDENTITY_TIMEOUT_MS = 1_000


async def acquire(
    connection: Connection,
    handle: Handle,
    wait_ms: int,
    *,
    session_name: str,
    meta: Mapping[str, object] | None = None,
    shown_from: Sequence[str] = (),
) -> tuple[Response, RenewedSession]:
    """Open the session of a handle, and return the grant and its renewal. Call `close` after an error.

    Args:
        shown_from: endpoints from which `showing_wait` reads the state of the wait.
    """
    until_ms, ttl_ms = connection.clock() + wait_ms, min(handle.ttl_ms, WAITING_TTL_MS)
    renewed_ms = 0
    if outer := next(iter(_outer_sessions()), None):
        meta = {OUTER_SESSION: outer, **(meta or {})}

    async def keep_alive() -> None:
        nonlocal renewed_ms
        policy = renewal_policy(ttl_ms // 2)
        while True:
            await asyncio.sleep(ttl_ms / 5_000)
            # The acquire reports the end of the session.
            with contextlib.suppress(CoterieError):
                renewed_ms = (
                    await renew_session(connection, handle.session, ttl_ms, policy)
                ).sent_ms

    while True:
        opened = await open_session(connection, ttl_ms, session_name, meta)
        handle.session, renewed_ms = opened.session, opened.sent_ms
        renewing = asyncio.create_task(keep_alive())
        showing = showing_wait(shown_from, {"session": handle.session})
        try:
            await _warn_of_expiry(connection)
            with showing if shown_from and wait_ms else contextlib.nullcontext():
                return await _wait_for_others(connection, handle, until_ms)
        except SessionExpired:
            # The user's longer TTL might have outlasted an outage, but not an operator's force.
            was_outage = connection.clock() - renewed_ms > ttl_ms * 0.9
            if not was_outage or ttl_ms == handle.ttl_ms or connection.clock() >= until_ms:
                raise
        finally:
            renewing.cancel()


async def extend(
    connection: Connection, handle: Handle, within_ms: int | None = None
) -> RenewedSession:
    """Renew the session for the TTL of the handle."""
    policy = None if within_ms is None else renewal_policy(within_ms)
    return await renew_session(connection, handle.session, within_ms, policy, ttl_ms=handle.ttl_ms)


async def close(connection: Connection, handle: Handle) -> None:
    """Close the session, which ends the hold in any state. If this fails, the session expires."""
    if handle.session:
        with contextlib.suppress(CoterieError):
            await connection.call(handle.close_request(), timeout_ms=CLOSE_TIMEOUT_MS)


async def _warn_of_expiry(connection: Connection) -> None:
    """Print a warning if the access token expires soon; cron sends it by mail."""
    if not authorization():
        return
    # A warning is not worth a delay or a failure.
    with contextlib.suppress(CoterieError):
        response = await connection.call(
            operations.get_identity(), timeout_ms=IDENTITY_TIMEOUT_MS, policy=Policy(attempts_max=1)
        )
        if (identity := response.body).get("expires_soon"):
            left = roughly(max(0, identity["expires_ms"] - wall_ms()))
            echo_err(
                f'coterie: warning: the access token of "{identity["principal"]}" expires in {left}; '
                "replace it: coterie tokens create"
            )


def _outer_sessions() -> dict[str, str]:
    """Return the sessions that hold something for this command, by id, each with its description."""
    own = {}
    if session := os.environ.get("COTERIE_SESSION_ID"):
        own[session] = "the coterie command that has started this one; run the program directly"
    if held := inherited_handle():
        own[id_of(held.session)] = (
            f"the handle in {VARIABLE}; to use it, leave out the name, or else release it first"
        )
    return own


async def _wait_for_others(
    connection: Connection, handle: Handle, until_ms: int
) -> tuple[Response, RenewedSession]:
    """Wait for the grant, unless the only holder is an earlier step or an outer `coterie lock`."""
    if own := _outer_sessions():
        try:
            return await _wait(connection, handle, 0)
        except Occupied as error:
            if why := own.get(_only_blocker(error)):
                detail = f'{handle.kind} "{handle.name}" is held by {why}'
                raise Refused(
                    detail, code="held_by_caller", status=HTTPStatus.CONFLICT, reason={}
                ) from None
    return await _wait(connection, handle, until_ms)


def _only_blocker(refusal: Occupied) -> str:
    """Return the session without whose release an acquire cannot succeed; empty if none is known."""
    match refusal:
        case SemaphoreFull(holders=1) | LockHeld():
            return refusal.holder or ""
        case NoTicketFree() if refusal.ticket or 1 in {refusal.claimed, refusal.matching}:
            return refusal.holder or ""
    return ""


async def _wait(
    connection: Connection, handle: Handle, until_ms: int
) -> tuple[Response, RenewedSession]:
    """Use one number after the other, until one has a usable grant or a refusal."""
    while True:
        handle.number += 1
        try:
            response = await connection.long_poll(
                handle.acquire_request(max(0, until_ms - connection.clock()))
            )
            return response, await extend(connection, handle)
        except StillWaiting:
            pass
        except HoldEnded:
            continue
        except Revoked as error:
            if any(grant["hold"] != handle.number for grant in error.grants):
                raise
        await connection.call(handle.release_request())
