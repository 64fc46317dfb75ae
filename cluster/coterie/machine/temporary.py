"""Temporary sessions: an acquire with a TTL opens its own session, which ends with the release.

The TTL counts from the grant. Until then, the client does not know the session and cannot renew it, so
its deadline allows for the whole wait. Otherwise it is an ordinary session.
"""

from __future__ import annotations

from functools import partial
from typing import TypeAlias, get_args

from msgspec.structs import replace

from coterie.api.locks import AcquireLock
from coterie.api.schema.base import Command, Outcome, Refusal
from coterie.api.semaphores import AcquireSemaphore
from coterie.api.sessions import OpenSession
from coterie.api.tickets import ClaimTicket
from coterie.machine.kernel.core import TEMPORARY, Core
from coterie.machine.kernel.entry import RequestId
from coterie.machine.kernel.primitive import Handler, Primitive
from coterie.machine.kernel.waits import Wait

Acquire: TypeAlias = AcquireLock | AcquireSemaphore | ClaimTicket


class TemporarySessions(Primitive):
    """Opens and closes temporary sessions."""

    kind = TEMPORARY

    def __init__(self, core: Core) -> None:
        self._core = core
        self.handlers = {}
        self.tables = ()

    def __len__(self) -> int:
        return 0

    def precede_acquires(self, handlers: dict[type[Command], Handler]) -> None:
        """Replace the handlers of acquires by ones that can open the session first."""
        for acquire in get_args(Acquire):
            handlers[acquire] = partial(self._acquire, handlers[acquire])

    def settle(self, name: str) -> None:
        """Close the session with this id, unless it holds, waits for, or has yet to release something."""
        session = self._core.sessions.get(name)
        if session is not None and not session.size and not session.revoked:
            self._core.end(session, "closed")

    def _acquire(self, handler: Handler, command: Acquire, request: RequestId) -> Outcome | Wait:
        if command.ttl_ms is None:
            return handler(command, request)
        core = self._core
        if refusal := core.refusal_to_open() or core.no_room("sessions", 1, core.limited):
            return refusal
        opening = OpenSession(command.session, command.ttl_ms)
        session = core.sessions.open(opening, core.now_ms, core.principal)
        session.is_temporary = True
        first_event = len(core.events)
        outcome = handler(replace(command, session=session.id, hold=None), request)
        if isinstance(outcome, Refusal):
            core.sessions.remove(session)
            return outcome
        if isinstance(outcome, Wait):
            session.is_opening = True
            session.extend(outcome.deadline_ms + session.ttl_ms)
        core.events.insert(first_event, core.start(session))
        return outcome
