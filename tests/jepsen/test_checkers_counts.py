"""Checkers for semaphores, tickets and rooms."""

from __future__ import annotations

from typing import Any

import pytest

from jepsen.checkers.rooms import Places
from jepsen.checkers.semaphores import Capacity
from jepsen.checkers.tickets import Claims
from tests.jepsen.builder import HistoryBuilder

CAPACITY, CLAIMS, PLACES = Capacity(), Claims(), Places()


@pytest.fixture
def history() -> HistoryBuilder:
    """Create sessions with a long TTL."""
    history = HistoryBuilder()
    for name in ("a", "b", "c"):
        history.session(name, 60_000)
    return history


def take(history: HistoryBuilder, session: str, token: int, units: int = 1) -> None:
    """Acquire units immediately."""
    history.did(
        "semaphore.acquire", "s", {"session": session, "units": units}, token=token, units=units
    )


def add_read(
    history: HistoryBuilder, limit: int, free: int, *holders: tuple[str, int, int]
) -> None:
    """Read the semaphore."""
    shown = [{"session": s, "token": t, "units": u} for s, t, u in holders]
    held = sum(units for _, _, units in holders)
    history.did("semaphore.read", "s", limit=limit, held=held, free=free, holders=shown, waiters=[])


def test_units_up_to_the_limit_are_valid(history: HistoryBuilder) -> None:
    """Released units can be acquired again."""
    history.did("semaphore.set", "s", {"limit": 3}, limit=3)
    take(history, "a", 5, 2)
    take(history, "b", 6)
    add_read(history, 3, 0, ("a", 5, 2), ("b", 6, 1))
    history.did("semaphore.release", "s", {"session": "a", "token": 5}, units=2)
    take(history, "c", 7, 2)
    assert CAPACITY.check(history.lines).passed


def test_one_unit_too_many_is_found(history: HistoryBuilder) -> None:
    """The counterexample contains the holders."""
    history.did("semaphore.set", "s", {"limit": 2}, limit=2)
    take(history, "a", 5, 2)
    take(history, "b", 6)
    verdict = CAPACITY.check(history.lines)
    assert verdict.valid is False
    assert [line.value.get("session") for line in verdict.counterexample][::2] == ["a", "b"]


def test_a_limit_that_sinks_takes_nothing_away(history: HistoryBuilder) -> None:
    """Existing grants remain, but new ones must not exceed the limit."""
    history.did("semaphore.set", "s", {"limit": 2}, limit=2)
    take(history, "a", 5, 2)
    history.did("semaphore.set", "s", {"limit": 1}, limit=1)
    add_read(history, 1, 0, ("a", 5, 2))
    assert CAPACITY.check(history.lines).passed
    history.did("semaphore.release", "s", {"session": "a", "token": 5}, units=2)
    take(history, "b", 6)
    take(history, "c", 7)
    assert CAPACITY.check(history.lines).valid is False


@pytest.mark.parametrize(
    ("limit", "free", "reported_held"),
    [(3, 2, 2), (3, 1, 1), (4, 2, 2)],
    ids=["free", "held", "limit"],
)
def test_a_read_that_does_not_add_up_is_found(
    history: HistoryBuilder, limit: int, free: int, reported_held: int
) -> None:
    """Held and free units add up to the limit, and the holders' units to the held ones."""
    history.did("semaphore.set", "s", {"limit": 3}, limit=3)
    take(history, "a", 5, 2)
    history.did(
        "semaphore.read",
        "s",
        limit=limit,
        held=reported_held,
        free=free,
        holders=[{"session": "a", "token": 5, "units": 2}],
    )
    assert CAPACITY.check(history.lines).valid is False


def issue(
    history: HistoryBuilder, ticket: str, session: str = "a", data: str = "d", token: int = 2
) -> None:
    """Issue a ticket."""
    history.did(
        "ticket.issue",
        "r",
        {"session": session, "ticket": ticket, "data": data},
        token=token,
        created=True,
        claimant=None,
    )


def claim(history: HistoryBuilder, ticket: str, session: str, token: int, data: str = "d") -> None:
    """Claim a ticket."""
    history.did(
        "ticket.claim",
        "r",
        {"session": session},
        ticket=ticket,
        token=token,
        issuer="a",
        data=data,
    )


def test_a_ticket_goes_from_one_to_the_next(history: HistoryBuilder) -> None:
    """A ticket is issued, claimed, released, claimed again, and read."""
    issue(history, "t")
    claim(history, "t", "b", 5)
    listed = {"ticket": "t", "issuer": "a", "token": 2, "claimant": "b", "claim_token": 5}
    history.did("ticket.read", "r", tickets=[listed], ticket_count=1, free_count=0)
    history.did("ticket.release", "r", {"session": "b", "ticket": "t", "token": 5}, released=True)
    claim(history, "t", "c", 6)
    assert CLAIMS.check(history.lines).passed


@pytest.mark.parametrize(("code", "valid"), [("grant_ended", True), ("session_expired", False)])
def test_an_issue_whose_grant_has_ended_did_happen(
    history: HistoryBuilder, code: str, valid: bool
) -> None:
    issue(history, "t")
    repeated = history.begin("ticket.issue", "r", session="a", ticket="t", data="new")
    claim(history, "t", "b", 5, data="new")
    history.refuse(repeated, code)
    assert CLAIMS.check(history.lines).valid is valid


def test_two_claimants_are_found(history: HistoryBuilder) -> None:
    """The first claim cannot have ended."""
    issue(history, "t")
    claim(history, "t", "b", 5)
    claim(history, "t", "c", 6)
    assert CLAIMS.check(history.lines).valid is False


def test_a_revoked_ticket_may_be_another_s_once_it_is_issued_again(history: HistoryBuilder) -> None:
    """The previous claim ended with the ticket."""
    issue(history, "t")
    claim(history, "t", "b", 5)
    history.did("ticket.remove", "r", {"session": "a", "ticket": "t"}, removed=True, claimant="b")
    issue(history, "t", token=6)
    claim(history, "t", "c", 7)
    assert CLAIMS.check(history.lines).passed


def test_a_claim_after_the_ticket_was_revoked_is_found(history: HistoryBuilder) -> None:
    """The ticket was not issued again."""
    issue(history, "t")
    history.did("ticket.remove", "r", {"session": "a", "ticket": "t"}, removed=True, claimant=None)
    claim(history, "t", "c", 7)
    assert CLAIMS.check(history.lines).valid is False


def test_a_ticket_that_was_never_issued_is_found(history: HistoryBuilder) -> None:
    """In a claim and in a list."""
    claim(history, "t", "b", 5)
    assert CLAIMS.check(history.lines).valid is False


def test_a_ticket_returns_to_its_previous_issuer_with_its_data(history: HistoryBuilder) -> None:
    """The claim names that issuer."""
    issue(history, "t", data="old")
    issue(history, "t", "c", data="new", token=3)
    history.did("session.close", "c")
    claim(history, "t", "b", 5, data="old")
    assert CLAIMS.check(history.lines).valid


def test_a_ticket_of_another_issuer_is_found(history: HistoryBuilder) -> None:
    """The session that the claim names has never issued it."""
    issue(history, "t", "c")
    claim(history, "t", "b", 5)
    assert CLAIMS.check(history.lines).valid is False


def test_data_of_a_former_issue_are_found(history: HistoryBuilder) -> None:
    """The data was replaced before the claim was requested."""
    issue(history, "t", data="old")
    issue(history, "t", data="new")
    claim(history, "t", "b", 5, data="old")
    assert CLAIMS.check(history.lines).valid is False


@pytest.mark.parametrize(
    "read",
    [
        {"tickets": ["t", "t"], "ticket_count": 2, "free_count": 2},
        {"tickets": ["t"], "ticket_count": 1, "free_count": 0},
        {"tickets": ["u"], "ticket_count": 1, "free_count": 1},
        {"tickets": ["t"], "ticket_count": 1, "free_count": 1, "queue_length": 1},
    ],
    ids=["twice", "sum", "unissued", "waits for what is free"],
)
def test_a_list_of_tickets_that_cannot_be_is_found(
    history: HistoryBuilder, read: dict[str, Any]
) -> None:
    """One line is sufficient."""
    issue(history, "t")
    claim(history, "t", "b", 5)
    history.did("ticket.release", "r", {"session": "b", "ticket": "t", "token": 5}, released=True)
    listed = [{"ticket": name, "issuer": "a", "claimant": None} for name in read["tickets"]]
    history.did("ticket.read", "r", **{**read, "tickets": listed})
    verdict = CLAIMS.check(history.lines)
    assert verdict.valid is False
    assert len(verdict.counterexample) == 2


ROOM = {"window_size": 2, "window_interval_ms": 1_000, "active_windows": 2}


def join(history: HistoryBuilder, position: int, status: str = "waiting", ahead: int = 0) -> None:
    """Join the room."""
    history.did("room.join", "w", position=position, status=status, ahead=ahead)


def show(history: HistoryBuilder, position: int, status: str, ahead: int = 0) -> None:
    """Request the status of a place."""
    history.did(
        "room.status", "w", {"position": position}, position=position, status=status, ahead=ahead
    )


def read_room(history: HistoryBuilder, waiting: int, active: int, expired: int, end: int) -> None:
    """Read the numbers of the room."""
    history.did(
        "room.read",
        "w",
        joined=waiting + active + expired,
        waiting=waiting,
        active=active,
        expired=expired,
        window_end=end,
    )


def test_a_room_that_advances_in_order_is_valid() -> None:
    """Places in order, and a window that moves at the configured rate."""
    history = HistoryBuilder()
    history.did("room.set", "w", ROOM)
    join(history, 1, "active")
    join(history, 2, "active")
    join(history, 3, ahead=1)
    read_room(history, 1, 2, 0, 2)
    history.wait(1_000)
    show(history, 3, "active")
    read_room(history, 0, 3, 0, 4)
    assert PLACES.check(history.lines).passed


def bad_rooms() -> dict[str, HistoryBuilder]:
    """Return a history for each violation by a room."""
    stories = {}

    def new(name: str) -> HistoryBuilder:
        history = stories[name] = HistoryBuilder()
        history.did("room.set", "w", ROOM)
        return history

    history = new("a place twice")
    join(history, 1)
    join(history, 1)
    history = new("who comes later is before")
    join(history, 2)
    join(history, 1)
    history = new("active, and waiting again")
    join(history, 1, "active")
    show(history, 1, "waiting")
    history = new("more are ahead")
    join(history, 5, ahead=2)
    show(history, 5, "waiting", ahead=3)
    history = new("a pass of another place")
    join(history, 1)
    history.did("room.status", "w", {"position": 1}, position=2, status="waiting", ahead=0)
    history = new("figures do not add up")
    join(history, 1, "active")
    history.did("room.read", "w", joined=1, waiting=1, active=1, expired=0, window_end=2)
    history = new("one who joined is not counted")
    join(history, 1, "active")
    read_room(history, 0, 0, 0, 2)
    history = new("more than have asked")
    join(history, 1, "active")
    read_room(history, 0, 2, 0, 2)
    history = new("more are active than may be")
    for position in range(1, 41):
        join(history, position)
    read_room(history, 0, 40, 0, 40)
    history = new("the window goes back")
    join(history, 1, "active")
    read_room(history, 0, 1, 0, 4)
    read_room(history, 0, 1, 0, 2)
    history = new("two steps of the window at once")
    join(history, 1, "active")
    read_room(history, 0, 1, 0, 2)
    read_room(history, 0, 1, 0, 6)
    return stories


@pytest.mark.parametrize("name", list(bad_rooms()))
def test_a_room_that_is_wrong_is_found(name: str) -> None:
    """With a short counterexample."""
    verdict = PLACES.check(bad_rooms()[name].lines)
    assert verdict.valid is False, verdict
    assert 0 < len(verdict.counterexample) <= 4
