"""Sessions for connections that hold something: it is released when the connection or the node ends."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from coterie.api import limits
from coterie.api.revocations import Revoked
from coterie.api.schema.base import Outcome, SessionExpired, SessionNotFound
from coterie.api.sessions import (
    CloseSession,
    KeepAliveMany,
    OpenSession,
    SessionOpened,
    SessionsRenewed,
)
from coterie.errors import CoterieError, ShuttingDown
from coterie.fronts.shared.front import FrontContext

TTL_MS: Final = 10_000
"""After this time, the jobs of a node that has failed are ready again."""

_RENEW_EVERY_S: Final = 3.0
_NONCE_BYTES: Final = 12

OnLost = Callable[[], None]


class SessionRefused(Exception):
    """No session was opened because a limit is reached; see `outcome`."""

    def __init__(self, outcome: Outcome) -> None:
        super().__init__(outcome)
        self.outcome = outcome


class SessionKeeper:
    """Opens sessions for the connections of this node, and renews all of them together."""

    def __init__(self, context: FrontContext) -> None:
        self._client = context.client
        self._random_bytes = context.random_bytes
        self._open: dict[str, OnLost] = {}
        self._is_closed = asyncio.Event()
        self._renewal: asyncio.Task[None] | None = None

    async def open(self, name: str, on_lost: OnLost) -> str:
        """Open a session, renew it until it is closed, and return its id.

        Args:
            name: shown in lists of holders.
            on_lost: called once if the session ends without `close`.

        Raises:
            SessionRefused: there are too many sessions.
            CoterieError: no response.
        """
        if self._is_closed.is_set():
            raise ShuttingDown("this node is shutting down; ask another one")
        nonce = self._random_bytes(_NONCE_BYTES).hex()
        opening = asyncio.ensure_future(self._client.execute(OpenSession(nonce, TTL_MS, name)))
        try:
            outcome = await asyncio.shield(opening)
        except asyncio.CancelledError:
            opening.add_done_callback(self._close_abandoned)
            raise
        if not isinstance(outcome, SessionOpened):
            raise SessionRefused(outcome)
        if self._is_closed.is_set():
            self._close(outcome.session)
            raise ShuttingDown("this node is shutting down; ask another one")
        self._open[outcome.session] = on_lost
        if self._renewal is None:
            self._renewal = asyncio.create_task(self._renew_regularly())
        return outcome.session

    def close(self, session: str) -> None:
        """Close a session in the background; if that fails, it expires."""
        if self._open.pop(session, None) is not None:
            self._close(session)

    def close_all(self) -> None:
        """Close all sessions, and open no new ones."""
        self._is_closed.set()
        for session in tuple(self._open):
            self.close(session)

    async def stop(self) -> None:
        """Stop renewing."""
        self._is_closed.set()
        if self._renewal is not None:
            self._renewal.cancel()
            with suppress(asyncio.CancelledError):
                await self._renewal

    async def renew(self) -> None:
        """Renew all sessions, and report those that have ended.

        Raises:
            CoterieError: no response.
        """
        sessions = tuple(self._open)
        batch_size = limits.SESSIONS_PER_KEEPALIVE_MAX
        for first in range(0, len(sessions), batch_size):
            outcome = await self._client.execute(
                KeepAliveMany(sessions[first : first + batch_size])
            )
            if isinstance(outcome, SessionsRenewed):
                for session in outcome.expired:
                    self.lost(session)

    def lost(self, session: str) -> None:
        """Report that a session has ended."""
        on_lost = self._open.pop(session, None)
        if on_lost is not None:
            on_lost()

    async def _renew_regularly(self) -> None:
        while not self._is_closed.is_set():
            with suppress(TimeoutError):
                await asyncio.wait_for(self._is_closed.wait(), _RENEW_EVERY_S)
            if self._open:
                with suppress(CoterieError):
                    await self.renew()

    def _close_abandoned(self, opening: asyncio.Future[Outcome]) -> None:
        if not opening.cancelled() and opening.exception() is None:
            outcome = opening.result()
            if isinstance(outcome, SessionOpened):
                self._close(outcome.session)

    def _close(self, session: str) -> None:
        self._client.issue(CloseSession(session))


class ConnectionSession:
    """A session that is opened when it is first needed, and again after it has expired."""

    def __init__(self, keeper: SessionKeeper, name: str, on_lost: OnLost = lambda: None) -> None:
        self._keeper = keeper
        self._name = name
        self._on_lost = on_lost
        self._lock = asyncio.Lock()
        self.id: str | None = None

    async def open(self) -> str:
        """Return the id of the session; open it if necessary. See `SessionKeeper.open`."""
        async with self._lock:
            if self.id is None:
                self.id = await self._keeper.open(self._name, self._lost)
            return self.id

    def close(self) -> None:
        """Close the session if it is open."""
        session, self.id = self.id, None
        if session is not None:
            self._keeper.close(session)

    def has_ended(self, session: str, outcome: Outcome) -> bool:
        """Return whether this outcome means that the session has ended, or will because it is revoked."""
        if not isinstance(outcome, (SessionExpired, SessionNotFound, Revoked)):
            return False
        self._keeper.lost(session)
        if self.id == session:
            self._lost()  # It was closed by `close_all`.
        return True

    def _lost(self) -> None:
        self.id = None
        self._on_lost()


def name_of(protocol: str, writer: asyncio.StreamWriter) -> str:
    """Return the name for the session of a connection."""
    host, port = (writer.get_extra_info("peername") or ("?", 0))[:2]
    return f"{protocol} {host} {port}"
