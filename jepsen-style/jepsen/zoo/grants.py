"""Planted bugs that give one grant to two clients, although the state machine has one holder.

Only the law *one holder* can find them, which asks the clients.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any, Final

from coterie.api.sessions import KeepAlive
from coterie.client.leases.grants import HeldBySession
from coterie.client.leases.local_locks import LocalHold
from coterie.client.leases.session import SessionLease
from coterie.machine.kernel.core import Core
from coterie.machine.primitives.tickets.store import TicketStore
from coterie.machine.primitives.tickets.tickets import Tickets
from coterie.machine.repeats import Repeats
from coterie.machine.revocations import Revocations
from jepsen.checkers.uses import OneHolder
from jepsen.zoo.bug import Plant, Real, Simulated, edited, replaced

Off = AbstractContextManager[Any]

_HANDLES: Final = Simulated(frozenset({"one holder"}), "calm", "handles", nodes=3, budget=30)
_NAIVE: Final = Real(frozenset({OneHolder.name}), "naive", "none", 15.0)


def _renewal_from_storage() -> Off:
    return replaced(KeepAlive, renews=False)


def _repeat_keeps_ttl() -> Off:
    return edited(Repeats, "answer", (" or command.opens_session", ""))


def _revoke_takes_at_once() -> Off:
    return edited(Revocations, "revoke", ("force=command.force", "force=True"))


def _force_is_forgotten() -> Off:
    return edited(
        Core,
        "revoke",
        (
            "session.remove_grant(owned_key)",
            "session.remove_grant(owned_key); del session.revoked[token]",
        ),
    )


def _claim_ends_with_ticket() -> Off:
    return edited(TicketStore, "drop", ("not claimant.sweep_ms", "False"))


def _same_claim_twice() -> Off:
    return edited(Tickets, "_find", ("if entry.another:", "if entry.another and wanted is None:"))


@contextmanager
def _released_before_the_work_stops() -> Iterator[None]:
    lose = HeldBySession._lose

    def lose_and_release(self: HeldBySession, reason: str) -> None:
        lose(self, reason)
        if self._grant is not None:
            self._in_background(self._send_release(self._grant), [])

    with replaced(HeldBySession, _lose=lose_and_release):
        yield


def _closed_before_the_work_stops() -> Off:
    return edited(SessionLease, "_on_revoked", ("renewer.is_revoked = True", "pass"))


def _first_reader_releases() -> Off:
    return edited(LocalHold, "leave_to_others", ("len(self._lock.holders) > 1", "False"))


PLANTS = (
    Plant(
        "grants-first-reader",
        "the first reader that leaves releases the grant of all readers",
        "grants",
        _first_reader_releases,
        _HANDLES,
    ),
    Plant(
        "grants-stored",
        "a repeated keepalive gets its stored response",
        "grants",
        _renewal_from_storage,
        real=_NAIVE,
    ),
    Plant(
        "grants-own-ttl",
        "a repeated acquire with a TTL does not renew its session",
        "grants",
        _repeat_keeps_ttl,
        real=_NAIVE,
    ),
    Plant(
        "grants-revoke",
        "a revocation does not wait for the holder",
        "grants",
        _revoke_takes_at_once,
        _HANDLES,
        _NAIVE,
    ),
    Plant(
        "grants-force",
        "renewals succeed after a grant was taken by force",
        "grants",
        _force_is_forgotten,
        real=_NAIVE,
    ),
    Plant(
        "grants-ticket",
        "a claim ends with its ticket, which is then issued again",
        "grants",
        _claim_ends_with_ticket,
        real=_NAIVE,
    ),
    Plant(
        "grants-another",
        "two tasks of a session get the same claim",
        "grants",
        _same_claim_twice,
        _HANDLES,
    ),
    Plant(
        "grants-release",
        "the SDK releases a revoked grant while its work continues",
        "client",
        _released_before_the_work_stops,
        _HANDLES,
    ),
    Plant(
        "grants-close",
        "the SDK closes a revoked session while its work continues",
        "client",
        _closed_before_the_work_stops,
        tested="tests/client/leases/test_revocations.py",
    ),
)
