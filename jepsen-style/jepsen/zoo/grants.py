"""Planted bugs that give one grant to two clients, although the state machine has one holder, or cost a position.

Only the laws that ask the real clients can find them.
"""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Any, Final

from coterie.api.sessions import KeepAlive
from coterie.client.leases.grants import NumberedHold
from coterie.client.leases.holds import Hold
from coterie.client.leases.session import SessionLease
from coterie.client.rpc import polls
from coterie.gateway.operations import session_secrets
from coterie.machine.holds import Holds
from coterie.machine.kernel.core import Core
from coterie.machine.primitives.tickets.store import TicketStore
from coterie.machine.revocations import Revocations
from jepsen.checkers.uses import OneHolder
from jepsen.simulation import fairness
from jepsen.zoo.bug import Plant, Real, Simulated, edited, replaced

Off = AbstractContextManager[Any]

_HANDLES: Final = Simulated(frozenset({"one holder"}), "calm", "handles", nodes=3, budget=30)
_FAIR: Final = Simulated(frozenset({fairness.LAW}), "calm", "handles", nodes=3, budget=30)
_NAIVE: Final = Real(frozenset({OneHolder.name}), "naive", "none", 15.0)


def _renewal_from_storage() -> Off:
    return replaced(KeepAlive, renews=False)


def _revoke_takes_at_once() -> Off:
    return edited(Revocations, "revoke", ("force=command.force", "force=True"))


def _claim_ends_with_ticket() -> Off:
    return edited(TicketStore, "drop", ("not claimant.sweep_ms", "False"))


def _closed_before_the_work_stops() -> Off:
    return edited(SessionLease, "on_revoked", ("self._closes_last = True", "pass"))


def _first_reader_releases() -> Off:
    return edited(NumberedHold, "start_release", ("len(session.holds[self.number]) > 1", "False"))


def _force_is_forgotten() -> Off:
    taken = "session.remove_grant(owned_key)"
    return edited(Core, "take_away", (taken, f"{taken}; session.remove_revocation(grant.token)"))


def _released_before_the_work_stops() -> Off:
    def revoke(self: NumberedHold, reason: str | None, *, force: bool) -> None:
        original(self, reason, force=force)
        self.session.until_closed(self.session.connection.call(self.release_request()))

    original = Hold.revoke
    return replaced(Hold, revoke=revoke)


def _an_id_is_enough() -> Off:
    return replaced(session_secrets, _id_of=lambda secret, field="": secret.partition(".")[0])


def _release_ends_the_newest() -> Off:
    return edited(
        Holds,
        "_release",
        ("by_number.get(number)", "by_number.get(max(holds.by_number, default=0))"),
    )


def _a_number_for_each_poll() -> Off:
    def one_poll(request: Any, clock: Any) -> Any:
        left_ms = request.wait_ms
        wait_ms = min(left_ms, polls.POLL_MS_MAX)
        return (yield request.with_wait(wait_ms, left_ms - wait_ms))

    return replaced(polls, _hold=one_poll)


def _a_wait_ends_early() -> Off:
    return edited(Core, "park", ("self.now_ms + wait_ms", "self.now_ms + min(wait_ms, 200)"))


PLANTS = (
    Plant(
        "grants-first-reader",
        "a nested reader releases the grant of the outer one",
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
        "grants-public-id",
        "the public id of a session is enough to release its grants",
        "grants",
        _an_id_is_enough,
        _HANDLES,
    ),
    Plant(
        "grants-polls",
        "the SDK uses a new number for each poll",
        "client",
        _a_number_for_each_poll,
        _FAIR,
    ),
    Plant(
        "grants-short-wait",
        "a hold leaves its queue before its wait is over",
        "grants",
        _a_wait_ends_early,
        _FAIR,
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
        "grants-newest",
        "a release ends the newest hold of its session",
        "grants",
        _release_ends_the_newest,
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
