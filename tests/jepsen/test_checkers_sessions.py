"""Checkers for sessions: their TTL, and the release of their grants."""

from __future__ import annotations

from jepsen.checkers.sessions import Sessions
from tests.jepsen.builder import HistoryBuilder

SESSIONS = Sessions(late_ms=500)


def history_of(ttl_ms: int = 1_000) -> HistoryBuilder:
    """Create a session."""
    history = HistoryBuilder()
    history.session("a", ttl_ms)
    return history


def gone(history: HistoryBuilder) -> None:
    """Add a response that reports its end."""
    history.was_refused("session.read", "a", "session_expired")


def test_an_end_after_the_ttl_is_valid() -> None:
    """The TTL counts from the time when the last renewal was sent."""
    history = history_of()
    history.wait(500)
    history.did("session.keepalive", "a", expires_in_ms=1_000)
    history.wait(1_000)
    gone(history)
    assert SESSIONS.check(history.lines).passed


def test_an_end_before_the_ttl_is_found() -> None:
    """The counterexample contains the renewal."""
    history = history_of()
    history.wait(500)
    history.did("session.keepalive", "a", expires_in_ms=1_000)
    history.wait(600)
    gone(history)
    verdict = SESSIONS.check(history.lines)
    assert verdict.valid is False
    assert "before the end of its TTL" in verdict.summary
    assert [line.f for line in verdict.counterexample] == ["session.keepalive"] * 2 + [
        "session.read"
    ] * 2


def test_an_early_event_is_as_good_as_an_answer() -> None:
    """Watchers receive the ends of sessions too."""
    history = history_of()
    history.fact("watch.event", "w", index=7, seq=0, what="expired", kind="session", name="a")
    assert SESSIONS.check(history.lines).valid is False


def test_a_session_that_was_closed_may_end_at_once() -> None:
    """Even if the response to the close was lost."""
    history = history_of()
    history.lose(history.begin("session.close", "a"))
    gone(history)
    assert SESSIONS.check(history.lines).passed


def test_a_renewal_after_the_end_is_found() -> None:
    """An ended session cannot be renewed."""
    history = history_of()
    history.wait(1_500)
    gone(history)
    history.did("session.keepalive", "a", expires_in_ms=1_000)
    assert SESSIONS.check(history.lines).valid is False


def test_many_renewed_at_once_count_for_each() -> None:
    """Both for sessions reported as alive and as expired."""
    history = history_of()
    history.session("b", 1_000)
    history.wait(900)
    history.did("session.keepalive_many", "", {"sessions": ["a", "b"]}, alive={"a": 1}, expired=[])
    history.wait(500)
    history.did(
        "session.keepalive_many", "", {"sessions": ["a", "b"]}, alive={"a": 1}, expired=["b"]
    )
    assert SESSIONS.check(history.lines).passed
    history.did("session.keepalive_many", "", {"sessions": ["a"]}, alive={}, expired=["a"])
    assert SESSIONS.check(history.lines).valid is False


def test_a_late_expiry_is_found_only_without_faults() -> None:
    """Cluster time may stand still during faults."""
    for is_healed, valid in ((False, True), (True, False)):
        history = history_of()
        if is_healed:
            history.fact("heal", election_ms=500)
        history.wait(1_600)
        history.did("session.read", "a", session="a", expires_in_ms=0)
        assert SESSIONS.check(history.lines).valid is valid


def test_all_of_the_ttl_may_be_left_at_the_healing() -> None:
    """The time is then measured from the end of the faults."""
    history = history_of()
    history.wait(5_000)
    history.fact("heal", election_ms=500)
    history.wait(1_200)
    history.did("session.read", "a", session="a", expires_in_ms=0)
    assert SESSIONS.check(history.lines).passed


def test_a_session_that_may_have_been_renewed_is_not_late() -> None:
    """A renewal without a response may have arrived late."""
    history = history_of()
    history.fact("heal", election_ms=500)
    history.lose(history.begin("session.keepalive", "a"))
    history.wait(5_000)
    history.did("session.read", "a", session="a", expires_in_ms=0)
    assert SESSIONS.check(history.lines).passed


def test_a_dead_session_that_still_holds_or_waits_is_found() -> None:
    """All grants end in the same step."""
    for shown in ({"holders": [{"session": "a", "token": 3}]}, {"waiters": [{"session": "a"}]}):
        history = history_of()
        history.wait(1_500)
        gone(history)
        history.did("lock.read", "x", **shown)
        verdict = SESSIONS.check(history.lines)
        assert verdict.valid is False
        assert len(verdict.counterexample) == 4


def test_a_grant_that_ends_apart_from_its_session_is_found() -> None:
    """The end of a session and of its grants are in one log entry."""
    for index, valid in ((7, True), (8, False)):
        history = history_of()
        history.wait(1_500)
        history.fact("watch.event", "w", index=7, seq=0, what="expired", kind="session", name="a")
        history.fact(
            "watch.event", "w", index=index, seq=1, what="lost", kind="lock", name="x", session="a"
        )
        assert SESSIONS.check(history.lines).valid is valid


def test_work_renews_its_session() -> None:
    """A request for work also renews the session."""
    history = history_of()
    history.wait(900)
    history.did("task.work", "p", {"session": "a"}, tasks=[], share=1)
    history.wait(500)
    gone(history)
    assert SESSIONS.check(history.lines).valid is False
