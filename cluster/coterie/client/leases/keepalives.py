"""Renew several sessions of a client with one request.

When a session is due, sessions that are due soon are renewed with it. Sessions with similar TTLs therefore
stay synchronized: a program with a hundred sessions sends one request instead of a hundred, and the
cluster writes one command to its log.
"""

from __future__ import annotations

import asyncio
import os
import weakref
from typing import TypeAlias

import msgspec

from coterie.api.sessions import id_of
from coterie.client.leases.renewer import LeaseRenewer
from coterie.client.rpc import operations
from coterie.client.rpc.connection import Connection
from coterie.client.rpc.responses import SessionRenewed, SessionsRenewed
from coterie.client.rpc.retry import Policy
from coterie.errors import Indefinite, Refused, Revoked, SessionExpired

# Limit of one request.
SESSIONS_MAX = 1_000


class RenewedSession(SessionRenewed, frozen=True, kw_only=True):
    """A renewed session. `sent_ms` is the client's time when the renewal was sent."""

    sent_ms: int = 0


Renewals: TypeAlias = dict[str, RenewedSession | Refused]
"""The result for each session."""


class _Waiter(msgspec.Struct, frozen=True, eq=False):
    """A session to be renewed within a time, and the future for its result."""

    session: str
    within_ms: int
    result: asyncio.Future[RenewedSession]


class KeepaliveBatcher:
    """Collects the renewals of one client. Use it in one event loop."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._pid = os.getpid()
        self._renewers: weakref.WeakSet[LeaseRenewer] = weakref.WeakSet()
        self._waiters: list[_Waiter] = []

    def add(self, renewer: LeaseRenewer) -> None:
        """Renew this session together with others from now on."""
        if self._pid != os.getpid():
            # In a fork, the earlier sessions belong to the parent process.
            self._pid, self._renewers, self._waiters = os.getpid(), weakref.WeakSet(), []
        self._renewers.add(renewer)

    async def renew(self, session: str, *, within_ms: int) -> RenewedSession:
        """Renew a session, and with it those that are due soon.

        Args:
            within_ms: time limit; it is enough to ask two nodes.

        Raises:
            Refused: `session_expired` or `session_not_found`: everything it held is lost.
                `revoked`: it has a revoked grant.
        """
        waiter = _Waiter(session, within_ms, asyncio.get_running_loop().create_future())
        self._waiters.append(waiter)
        if len(self._waiters) == 1:
            for renewer in list(self._renewers):
                if renewer.is_due_within(within_ms // 2):
                    renewer.renew_early()
            self._connection.until_closed(self._send()).add_done_callback(self._on_sent)
        return await waiter.result

    def _on_sent(self, sending: asyncio.Task[None]) -> None:
        """Cancel the waiters if the client was closed, which can cancel `_send` before it has taken them."""
        while sending.cancelled() and self._waiters:
            self._waiters.pop().result.cancel()

    async def _send(self) -> None:
        # The other sessions call `renew` in their own tasks, which start after this one was created.
        await asyncio.sleep(0)
        waiters, self._waiters = self._waiters, []
        await asyncio.gather(
            *(
                self._send_some(waiters[at : at + SESSIONS_MAX])
                for at in range(0, len(waiters), SESSIONS_MAX)
            )
        )

    async def _send_some(self, waiters: list[_Waiter]) -> None:
        waiters = [waiter for waiter in waiters if not waiter.result.done()]
        if not waiters:
            return
        within_ms = min(waiter.within_ms for waiter in waiters)
        sessions = [waiter.session for waiter in waiters]
        policy = renewal_policy(within_ms)
        try:
            renewed = await renew_sessions(self._connection, sessions, within_ms, policy)
        except asyncio.CancelledError:
            for waiter in waiters:
                waiter.result.cancel()
            raise
        except Exception as error:  # noqa: BLE001 - raised where the result is awaited
            for waiter in waiters:
                if not waiter.result.done():
                    waiter.result.set_exception(error)
            return
        for waiter in waiters:
            if waiter.result.done():
                continue
            if isinstance(result := renewed[waiter.session], Refused):
                waiter.result.set_exception(result)
            else:
                waiter.result.set_result(result)


def renewal_policy(within_ms: int) -> Policy:
    """Return the policy with which a renewal can ask two nodes within this time."""
    attempt_ms = max(50, within_ms // 2)
    return Policy(attempt_ms=attempt_ms, connect_ms=attempt_ms)


async def renew_session(
    connection: Connection,
    session: str,
    timeout_ms: int | None = None,
    policy: Policy | None = None,
    **fields: object,
) -> RenewedSession:
    """Renew one session; see `AsyncClient.keepalive`."""
    request = operations.renew_session(id_of(session), session=session, **fields)
    response = await connection.call(request, timeout_ms=timeout_ms, policy=policy)
    renewed = msgspec.structs.asdict(request.decode(response))
    return RenewedSession(**renewed, sent_ms=response.last_sent_ms)


async def renew_sessions(
    connection: Connection, sessions: list[str], timeout_ms: int, policy: Policy | None = None
) -> Renewals:
    """Renew sessions, and return the result for each.

    Raises:
        Indefinite: the response does not contain the result for each session.
    """
    if len(sessions) == 1:
        [session] = sessions
        return {session: await renew_session(connection, session, timeout_ms, policy)}
    request = operations.renew_sessions(sessions=sessions)
    response = await connection.call(request, timeout_ms=timeout_ms, policy=policy)
    results = request.decode(response)
    if not set(map(id_of, sessions)) <= results.alive.keys() | set(results.expired):
        raise Indefinite("the response does not contain each session", code="bad_answer")
    return {
        session: _result_of(id_of(session), results, response.last_sent_ms) for session in sessions
    }


def _result_of(session: str, results: SessionsRenewed, sent_ms: int) -> RenewedSession | Refused:
    if session in results.alive:
        return RenewedSession(
            session=session,
            expires_in_ms=results.alive[session],
            holds_revision=results.holds_revisions.get(session, 0),
            sent_ms=sent_ms,
        )
    if session in results.revoked:
        reason: dict[str, object] = {"session": session, "grants": []}
        return Revoked(f"session {session} has a revoked grant", status=409, reason=reason)
    return SessionExpired(f"session {session} has expired", status=410, reason={"session": session})
