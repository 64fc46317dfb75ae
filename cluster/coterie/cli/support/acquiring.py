"""Acquire the hold of a handle.

A waiter that has died can still get the grant, and keeps it until its session ends. So the session has a short
TTL, and is renewed for the TTL of the handle only after the grant.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Mapping, Sequence

from coterie.cli.support.handles import Handle
from coterie.cli.support.waiting import showing_wait
from coterie.client.leases.keepalives import RenewedSession, renew_session, renewal_policy
from coterie.client.leases.session import CLOSE_TIMEOUT_MS, open_session
from coterie.client.rpc.connection import Connection
from coterie.client.rpc.requests import Response
from coterie.errors import CoterieError, HoldEnded, Revoked, SessionExpired, StillWaiting

WAITING_TTL_MS = 10_000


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
        shown_from: endpoints from which to read the position for a terminal.
    """
    until_ms, ttl_ms = connection.clock() + wait_ms, min(handle.ttl_ms, WAITING_TTL_MS)
    renewed_ms = 0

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
            with showing if shown_from and wait_ms else contextlib.nullcontext():
                return await _wait(connection, handle, until_ms)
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
