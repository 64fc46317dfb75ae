"""Checkers for locks, their tokens, and fenced stores: valid and invalid histories."""

from __future__ import annotations

import pytest

from jepsen.checkers.fenced_store import FencedStore, UnfencedStore
from jepsen.checkers.locks import MutualExclusion, Tokens
from tests.jepsen.builder import HistoryBuilder

EXCLUSION, TOKENS = MutualExclusion(), Tokens()


@pytest.fixture
def history() -> HistoryBuilder:
    """Create two sessions with a long TTL, and one with a short TTL."""
    history = HistoryBuilder()
    for name in ("a", "b", "c"):
        history.session(name, 1_000 if name == "c" else 60_000)
    return history


def acquire(
    history: HistoryBuilder, lock: str, session: str, token: int, mode: str = "exclusive"
) -> None:
    """Acquire a lock immediately."""
    history.did("lock.acquire", lock, {"session": session, "mode": mode}, token=token, mode=mode)


def release(history: HistoryBuilder, lock: str, session: str, token: int) -> None:
    """Release a lock."""
    history.did("lock.release", lock, {"session": session, "token": token}, released=True)


def test_successive_holders_are_valid(history: HistoryBuilder) -> None:
    """Even if the second client got the response before the first one got that to its release."""
    acquire(history, "x", "a", 5)
    leaving = history.begin("lock.release", "x", session="a", token=5)
    acquire(history, "x", "b", 6)
    history.ok(leaving, released=True)
    assert EXCLUSION.check(history.lines).passed
    assert TOKENS.check(history.lines).passed


def test_two_holders_at_a_time_are_found(history: HistoryBuilder) -> None:
    """The counterexample contains the two grants, and the proof that both sessions were alive."""
    acquire(history, "x", "a", 5)
    acquire(history, "y", "a", 6)
    acquire(history, "x", "b", 7)
    verdict = EXCLUSION.check(history.lines)
    assert verdict.valid is False
    recorded = [line for line in verdict.counterexample if line.f == "lock.acquire"]
    assert [line.key for line in recorded] == ["x"] * 4
    assert len(verdict.counterexample) <= 8


def test_a_session_that_may_have_expired_is_not_a_certain_holder(history: HistoryBuilder) -> None:
    """After the TTL since its last renewal, another session may have the lock, but not before."""
    acquire(history, "x", "c", 5)
    history.wait(2_000)
    acquire(history, "x", "a", 6)
    assert EXCLUSION.check(history.lines).passed


def test_a_renewal_extends_the_certain_hold(history: HistoryBuilder) -> None:
    """A session that is renewed later was alive all the time before."""
    acquire(history, "x", "c", 5)
    history.wait(700)
    history.did("session.keepalive", "c", expires_in_ms=1_000)
    history.wait(700)
    acquire(history, "x", "a", 6)
    assert EXCLUSION.check(history.lines).valid is False


def test_a_fast_clock_of_a_node_is_allowed_for(history: HistoryBuilder) -> None:
    """At a rate of 2, a TTL ends after half its time; the verdict mentions this."""
    history.fact("fast-clock", rate=2.0, phase="begin")
    acquire(history, "x", "c", 5)
    history.wait(600)
    acquire(history, "x", "a", 6)
    verdict = EXCLUSION.check(history.lines)
    assert verdict.passed
    assert any("1 to 2" in note for note in verdict.notes)


def test_sharers_may_be_many_but_not_with_one_alone(history: HistoryBuilder) -> None:
    """Two shared holders are correct, an additional exclusive one is not."""
    acquire(history, "x", "a", 5, "shared")
    acquire(history, "x", "b", 6, "shared")
    assert EXCLUSION.check(history.lines).passed
    history.did(
        "lock.acquire_many",
        "",
        {"session": "c", "locks": [{"name": "x"}]},
        locks=[{"name": "x", "token": 7, "mode": "exclusive"}],
    )
    assert EXCLUSION.check(history.lines).valid is False


def test_attempts_of_one_request_are_one_grant(history: HistoryBuilder) -> None:
    """The second attempt gets the token of the first."""
    history.lose(history.begin("lock.acquire", "x", session="a", request_id="r"))
    acquire_again = history.begin("lock.acquire", "x", session="a", request_id="r")
    history.ok(acquire_again, token=5)
    release(history, "x", "a", 5)
    acquire(history, "x", "b", 6)
    assert EXCLUSION.check(history.lines).passed
    assert TOKENS.check(history.lines).passed


def test_a_token_given_to_two_is_found(history: HistoryBuilder) -> None:
    """Even for different locks, because tokens are unique in the cluster."""
    acquire(history, "x", "a", 5)
    history.did("semaphore.acquire", "s", {"session": "b"}, token=5, units=1)
    verdict = TOKENS.check(history.lines)
    assert verdict.valid is False
    assert len(verdict.counterexample) == 4


def test_a_token_that_falls_is_found(history: HistoryBuilder) -> None:
    """A later grant has a larger token."""
    acquire(history, "x", "a", 9)
    release(history, "x", "a", 9)
    acquire(history, "x", "b", 8)
    assert TOKENS.check(history.lines).valid is False


def test_tokens_rise_over_all_that_is_locked(history: HistoryBuilder) -> None:
    """Also between different locks."""
    acquire(history, "x", "a", 9)
    acquire(history, "y", "b", 8)
    assert TOKENS.check(history.lines).valid is False


def test_one_token_for_two_acquires_of_a_session_is_found(history: HistoryBuilder) -> None:
    acquire(history, "x", "a", 5)
    acquire(history, "x", "a", 5)
    assert TOKENS.check(history.lines).valid is False


def test_a_writer_beside_a_reader_of_its_session_is_found(history: HistoryBuilder) -> None:
    acquire(history, "x", "a", 5, "shared")
    acquire(history, "x", "a", 6)
    assert EXCLUSION.check(history.lines).valid is False


def test_nothing_to_judge_is_not_passed(history: HistoryBuilder) -> None:
    """A run without a grant is undecided."""
    assert EXCLUSION.check(history.lines).valid is None
    assert TOKENS.check(history.lines).valid is None


def write(
    history: HistoryBuilder, item: str, token: int, read: int, value: int, previous: int
) -> None:
    """Update the store."""
    history.did(
        "store.write", item, {"token": token, "read": read, "value": value}, previous=previous
    )


def test_updates_based_on_the_latest_value_are_valid(history: HistoryBuilder) -> None:
    """A refused write is ignored."""
    write(history, "fenced/x", 1, 0, 1, 0)
    history.was_refused("store.write", "fenced/x", "fenced", token=0, read=0, value=7)
    write(history, "fenced/x", 2, 1, 2, 1)
    assert FencedStore().check(history.lines).passed


def test_a_lost_update_is_found_and_the_control_wants_one(history: HistoryBuilder) -> None:
    """Two writes based on the same value, in a store with a check and in one without."""
    for item in ("fenced/x", "unfenced/x"):
        write(history, item, 1, 0, 1, 0)
        write(history, item, 2, 0, 2, 1)
    verdict = FencedStore().check(history.lines)
    assert verdict.valid is False
    assert len(verdict.counterexample) == 4
    assert UnfencedStore().check(history.lines).passed


def test_an_old_token_that_is_accepted_is_found(history: HistoryBuilder) -> None:
    """Even if no update was lost."""
    write(history, "fenced/x", 2, 0, 1, 0)
    write(history, "fenced/x", 1, 1, 2, 1)
    assert FencedStore().check(history.lines).valid is False


def test_a_control_that_loses_nothing_is_not_passed(history: HistoryBuilder) -> None:
    """It could not have shown that fencing is necessary."""
    write(history, "unfenced/x", 1, 0, 1, 0)
    assert UnfencedStore().check(history.lines).valid is None
