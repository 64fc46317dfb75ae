"""Commands that undo a grant whose client has closed the connection.

A node submits them if the client sent no Idempotency-Key with which it could repeat the request. They
depend on the token of the grant, so they have no effect if it has ended meanwhile. Grants of sessions
are not undone: they end with the session.
"""

from __future__ import annotations

from coterie.api.base import Command, Outcome
from coterie.api.batch import Batched
from coterie.api.fifos import ReturnTurn, TurnAccepted
from coterie.api.jobs import OneReserved, Reserved, ReturnJob


def undo(outcome: Outcome) -> tuple[Command, ...]:
    """Return the commands that undo an outcome; empty for most."""
    match outcome:
        case TurnAccepted():
            return (ReturnTurn(outcome.fifo, outcome.ticket, outcome.token),)
        case Reserved():
            return tuple(ReturnJob(one.job, one.token) for one in outcome.jobs)
        case OneReserved():
            return (ReturnJob(outcome.reservation.job, outcome.reservation.token),)
        case Batched():
            return tuple(command for one in outcome.outcomes for command in undo(one))
    return ()
