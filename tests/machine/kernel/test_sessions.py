"""Sessions: their TTL, their end, and their ids."""

from __future__ import annotations

import pytest

from coterie.api import limits
from coterie.api.locks import AcquireLock, LockGranted, ReleaseLock
from coterie.api.schema.base import Queued, QueueFull, SessionExpired, SessionNotFound
from coterie.api.sessions import (
    CloseSession,
    KeepAlive,
    KeepAliveMany,
    OpenSession,
    SessionClosed,
    SessionHold,
    SessionOpened,
    SessionRenewed,
    SessionsRenewed,
    SessionWait,
)
from coterie.api.tickets import ClaimTicket, IssueTicket, ReleaseTicket, RemoveTicket
from tests.machine.drive import Drive, set_steps


def test_open_gives_an_id_made_of_token_and_nonce() -> None:
    """The id is the token in hex and the nonce of the command."""
    drive = Drive()
    drive.machine.skip(30)
    assert drive.one(OpenSession("abc", 500)) == SessionOpened("1f-abc", ttl_ms=500, token=31)


def test_lives_until_its_deadline_and_not_a_millisecond_longer() -> None:
    """It ends at the first entry at or after its deadline, never before."""
    drive = Drive()
    (session,) = drive.open(100, now_ms=1000)
    assert drive.machine.next_deadline_ms() == 1100
    drive.at(1099)
    assert drive.machine.sessions.view(session, 1099) is not None
    drive.at(1100)
    assert drive.machine.sessions.view(session, 1100) is None
    assert drive.machine.next_deadline_ms() is None


def test_keepalive_counts_the_whole_ttl_from_its_entry() -> None:
    """With a TTL of 100, a renewal at 50 sets the deadline to 150."""
    drive = Drive()
    (session,) = drive.open(100, now_ms=0)
    assert drive.one(KeepAlive(session), now_ms=50) == SessionRenewed(session, 100)
    drive.at(149)
    assert drive.machine.sessions.get(session) is not None
    assert drive.machine.next_deadline_ms() == 150
    drive.at(150)
    assert drive.machine.sessions.get(session) is None


def test_a_keepalive_at_the_deadline_is_late() -> None:
    """Deadlines come before the commands of the same entry."""
    drive = Drive()
    (session,) = drive.open(100, now_ms=0)
    assert drive.one(KeepAlive(session), now_ms=100) == SessionExpired(session)


def test_time_that_goes_back_changes_nothing() -> None:
    """The time of an entry may be behind, after a change of leader."""
    drive = Drive()
    (session,) = drive.open(100, now_ms=1000)
    assert drive.one(KeepAlive(session), now_ms=10) == SessionRenewed(session, 100)
    assert drive.machine.now_ms == 1000
    assert drive.machine.next_deadline_ms() == 1100


def test_an_ended_session_is_expired_and_an_unknown_one_not_found() -> None:
    """The token in the id shows whether the session existed."""
    drive = Drive()
    expired, closed = drive.open(50, 1000, now_ms=0)
    drive.at(50)
    assert drive.one(CloseSession(closed)) == SessionClosed(closed)
    for session in (expired, closed, "1-another-nonce"):
        assert drive.one(KeepAlive(session)) == SessionExpired(session)
        assert drive.machine.sessions.existed(session)
    for session in (
        "ffff-s",
        "x",
        "",
        "-",
        "1",
        "1-",
        "-s",
        "01-s",
        "0-s",
        "1F-s",
        "0x1-s",
        " 1-s",
    ):
        assert drive.one(KeepAlive(session)) == SessionNotFound(session)
        assert not drive.machine.sessions.existed(session)


def test_closing_frees_and_leaves_everything_in_one_entry() -> None:
    """Its grants go to the next waiters, and its own waits end, before the next command."""
    drive = Drive()
    first, second, third = drive.open(1000, 1000, 1000)
    drive.ask(AcquireLock(first, "a"), AcquireLock(first, "b"), AcquireLock(third, "c"))
    drive.ask(
        AcquireLock(second, "a", wait_ms=500),
        AcquireLock(third, "b", wait_ms=500),
        AcquireLock(first, "c", wait_ms=500),
    )
    assert drive.ask(CloseSession(first)) == [
        SessionExpired(first),
        SessionClosed(first),
        LockGranted("a", second, token=7, shared=False),
        LockGranted("b", third, token=8, shared=False),
    ]
    assert drive.machine.locks.view("c", 0).waiters == []


def test_expiry_frees_in_order_of_grant() -> None:
    """Grants are released in their order, not by name."""
    drive = Drive()
    first, second = drive.open(100, 1000, now_ms=0)
    drive.ask(AcquireLock(first, "z"), AcquireLock(first, "a"))
    drive.ask(AcquireLock(second, "a", wait_ms=500), AcquireLock(second, "z", wait_ms=500))
    granted = drive.at(100)
    assert [g.name for g in granted if isinstance(g, LockGranted)] == ["z", "a"]


def test_a_lock_is_never_granted_to_a_session_that_ends_in_the_same_entry() -> None:
    """If the holder and the first waiter expire together, the second waiter is granted."""
    drive = Drive()
    holder, doomed, heir = drive.open(100, 150, 1000, now_ms=0)
    drive.ask(AcquireLock(holder, "door"))
    drive.ask(AcquireLock(doomed, "door", wait_ms=900), AcquireLock(heir, "door", wait_ms=900))
    token = drive.machine.tokens.last
    assert drive.at(200) == [
        SessionExpired(doomed),
        LockGranted("door", heir, max(token + 1, drive.machine.index), False),
    ]


def test_thousands_of_waiters_that_end_together_need_no_deep_stack(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A long chain of expired waiters does not exceed the recursion limit."""
    drive = Drive()
    set_steps(monkeypatch, 10**9)
    count = 3000
    sessions = drive.open(*range(100, 100 + count), now_ms=0)
    drive.ask(*(AcquireLock(session, "door", wait_ms=10**6) for session in sessions))
    outcomes = drive.at(100 + count)
    assert len(outcomes) == count - 1
    assert drive.machine.counts().waiters == 0
    assert drive.machine.counts().locks == 0


def test_shows_what_a_session_owns() -> None:
    """Grants are in their order, and waits in order of arrival with their positions."""
    drive = Drive()
    (owner,) = drive.open(500, now_ms=0)
    drive.ask(OpenSession("x", 700, "worker 7", b"{}"))
    other = "2-x"
    drive.ask(AcquireLock(owner, "z"), AcquireLock(owner, "a"), AcquireLock(other, "m"))
    assert drive.one(AcquireLock(owner, "m", wait_ms=50)) == Queued("m", 1)
    info = drive.machine.sessions.view(owner, 100)
    assert info is not None
    assert info.holds == [SessionHold("lock", "z", 3), SessionHold("lock", "a", 4)]
    assert info.waits == [SessionWait("lock", "m", 1)]
    assert info.expires_in_ms == 400
    named = drive.machine.sessions.view(other, 10**6)
    assert named is not None
    assert (named.name, bytes(named.meta), named.expires_in_ms) == ("worker 7", b"{}", 0)


def test_a_renewal_reports_changed_grants() -> None:
    """The revision changes with every grant, release and revocation, whoever caused it."""
    drive = Drive()
    holder, waiter, provider = drive.open(10_000, 10_000, 10_000)
    revisions: list[int] = []

    def changed(session: str) -> bool:
        one, many = drive.one(KeepAlive(session)), drive.one(KeepAliveMany((session,)))
        assert isinstance(one, SessionRenewed)
        assert isinstance(many, SessionsRenewed)
        info = drive.machine.sessions.view(session, 0)
        assert info is not None
        assert many.renewed == ((session, 10_000, one.holds_revision),)
        assert info.holds_revision == one.holds_revision
        revisions.append(one.holds_revision)
        return one.holds_revision != before

    before = 0
    assert not changed(waiter)
    grant = drive.one(AcquireLock(holder, "door"))
    assert isinstance(grant, LockGranted)
    drive.ask(AcquireLock(waiter, "door", wait_ms=5_000))
    assert not changed(waiter)
    drive.ask(ReleaseLock(holder, "door", grant.token))
    assert changed(waiter)
    before = revisions[-1]
    assert not changed(waiter)
    drive.ask(ReleaseLock(waiter, "door", drive.machine.tokens.last))
    assert changed(waiter)

    drive.ask(IssueTicket(provider, "seats", "1a", b""))
    drive.ask(ClaimTicket(waiter, "seats"))
    changed(waiter)
    before = revisions[-1]
    drive.ask(RemoveTicket(provider, "seats", "1a"), ReleaseTicket(waiter, "seats", "1a"))
    assert changed(waiter)
    drive.ask(IssueTicket(provider, "seats", "1b", b""))
    changed(provider)
    before = revisions[-1]
    drive.ask(IssueTicket(holder, "seats", "1b", b""))
    assert changed(provider)


def test_lists_in_order_of_opening_page_by_page() -> None:
    """A page starts after the last id of the previous one, even if that session has ended."""
    drive = Drive()
    sessions = drive.open(*[1000] * 7)
    listing = drive.machine.sessions
    assert [info.session for info in listing.list(0, limit=3)] == sessions[:3]
    drive.ask(CloseSession(sessions[2]), CloseSession(sessions[4]))
    after = [info.session for info in listing.list(0, after=sessions[2], limit=3)]
    assert after == [sessions[3], sessions[5], sessions[6]]
    assert listing.list(0, after=sessions[6]) == []
    drive.ask(*(CloseSession(session) for session in sessions[:6]))
    assert [info.session for info in listing.list(0)] == sessions[6:]


def test_refuses_more_sessions_than_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    """The limit counts live sessions."""
    monkeypatch.setattr(limits, "SESSIONS_MAX", 2)
    drive = Drive()
    first, _ = drive.open(1000, 1000)
    assert drive.one(OpenSession("s", 1000)) == QueueFull("sessions", 2)
    drive.ask(CloseSession(first))
    assert isinstance(drive.one(OpenSession("s", 1000)), SessionOpened)
