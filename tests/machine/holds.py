"""Commands for numbered holds of any primitive."""

from __future__ import annotations

from coterie.api.locks import AcquireLock, AcquireLocks, ReleaseLock, ReleaseLocks
from coterie.api.semaphores import AcquireSemaphore, ReleaseSemaphore
from coterie.api.tickets import ClaimTicket, ReleaseTicket
from coterie.machine.holds import Acquire, Release


def release_by_number(command: Acquire) -> Release:
    """Return the command that ends the hold of an acquire with a number."""
    match command:
        case AcquireLock():
            return ReleaseLock(command.session, command.name, hold=command.hold)
        case AcquireLocks():
            return ReleaseLocks(command.session, hold=command.hold)
        case AcquireSemaphore():
            return ReleaseSemaphore(command.session, command.name, hold=command.hold)
        case ClaimTicket():
            return ReleaseTicket(command.session, command.name, hold=command.hold)
