"""Renew several sessions of a client with one request.

When a session is due, sessions that are due soon are renewed with it. Sessions with similar TTLs therefore
stay synchronized: a program with a hundred sessions sends one request instead of a hundred, and the
cluster writes one command to its log.
"""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Awaitable, Callable
from typing import TypeAlias

import msgspec

from coterie.client.leases.renewer import LeaseRenewer
from coterie.client.refusals import Revoked, SessionExpired
from coterie.client.responses import RenewedSession
from coterie.client.rpc.retry import Policy
from coterie.errors import Indefinite, Refused

# Limit of one request.
SESSIONS_MAX = 1_000

Renewals: TypeAlias = dict[str, RenewedSession | Refused]
"""The result for each session."""

SendKeepalives: TypeAlias = Callable[[list[str], int, Policy], Awaitable[Renewals]]
"""Renews sessions within so many milliseconds."""


class _Waiter(msgspec.Struct, frozen=True, eq=False):
    """A session to be renewed within a time, and the future for its result."""

    session: str
    within_ms: int
    result: asyncio.Future[RenewedSession]


class KeepaliveBatcher:
    """Collects the renewals of one client. Use it in one event loop.

    Args:
        send: a method of the client; only a weak reference is kept.
    """

    def __init__(self, send: SendKeepalives) -> None:
        self._send_keepalives = weakref.WeakMethod(send)
        self._renewers: weakref.WeakSet[LeaseRenewer] = weakref.WeakSet()
        self._waiters: list[_Waiter] = []
        self._sending: set[asyncio.Task[None]] = set()

    def add(self, renewer: LeaseRenewer) -> None:
        """Renew this session together with others from now on."""
        self._renewers.add(renewer)

    async def renew(self, session: str, *, within_ms: int) -> RenewedSession:
        """Renew a session, and with it those that are due soon.

        Args:
            within_ms: time limit; it is enough to ask two nodes.

        Raises:
            Refused: `session_expired` or `session_not_found`: everything it held is lost.
                `revoked`: it must release a grant first.
        """
        loop = asyncio.get_running_loop()
        waiter = _Waiter(session, within_ms, loop.create_future())
        self._waiters.append(waiter)
        if len(self._waiters) == 1:
            for renewer in list(self._renewers):
                if renewer.is_due_within(within_ms // 2):
                    renewer.renew_early()
            sending = loop.create_task(self._send())
            self._sending.add(sending)
            sending.add_done_callback(self._sending.discard)
        return await waiter.result

    def close(self) -> list[asyncio.Task[None]]:
        """Cancel the requests in progress, and return their tasks."""
        sending = list(self._sending)
        for task in sending:
            task.cancel()
        return sending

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
        send = self._send_keepalives()
        waiters = [waiter for waiter in waiters if not waiter.result.done()]
        if send is None or not waiters:
            return
        within_ms = min(waiter.within_ms for waiter in waiters)
        attempt_ms = max(50, within_ms // 2)
        policy = Policy(attempt_ms=attempt_ms, connect_ms=attempt_ms)
        try:
            renewed = await send([waiter.session for waiter in waiters], within_ms, policy)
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


def renewed_in(body: dict[str, object], sessions: list[str], sent_ms: int) -> Renewals:
    """Return the result that a response reports for each session.

    Raises:
        Indefinite: the response does not contain the result for each session.
    """
    try:
        results = msgspec.convert(body, _Renewed)
    except msgspec.ValidationError as error:
        raise Indefinite(f"invalid response to a renewal: {error}", code="bad_answer") from error
    if not set(sessions) <= results.alive.keys() | set(results.expired):
        raise Indefinite("the response does not contain each session", code="bad_answer")
    return {session: results.of(session, sent_ms) for session in sessions}


class _Renewed(msgspec.Struct, frozen=True):
    alive: dict[str, int]
    expired: list[str]
    holds_revisions: dict[str, int] = {}
    revoked: frozenset[str] = frozenset()

    def of(self, session: str, sent_ms: int) -> RenewedSession | Refused:
        if session in self.alive:
            revision = self.holds_revisions.get(session, 0)
            return RenewedSession(session, self.alive[session], sent_ms, revision)
        if session in self.revoked:
            reason: dict[str, object] = {"session": session, "grants": []}
            return Revoked(f"session {session} has a revoked grant", status=409, reason=reason)
        return SessionExpired(
            f"session {session} has expired", status=410, reason={"session": session}
        )
