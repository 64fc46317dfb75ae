"""Checkers for locks, their tokens, and fenced stores: valid and invalid histories."""

from __future__ import annotations

import pytest

from jepsen.checkers.fenced_store import FencedStore, UnfencedStore
from jepsen.checkers.locks import MutualExclusion, Tokens
from tests.jepsen.story import Story

EXCLUSION, TOKENS = MutualExclusion(), Tokens()


@pytest.fixture
def story() -> Story:
    """Create two sessions with a long TTL, and one with a short TTL."""
    story = Story()
    for name in ("a", "b", "c"):
        story.session(name, 1_000 if name == "c" else 60_000)
    return story


def acquire(story: Story, lock: str, session: str, token: int, mode: str = "exclusive") -> None:
    """Acquire a lock immediately."""
    story.did("lock.acquire", lock, {"session": session, "mode": mode}, token=token, mode=mode)


def release(story: Story, lock: str, session: str, token: int) -> None:
    """Release a lock."""
    story.did("lock.release", lock, {"session": session, "token": token}, released=True)


def test_successive_holders_are_valid(story: Story) -> None:
    """Even if the second client got the response before the first one got that to its release."""
    acquire(story, "x", "a", 5)
    leaving = story.begin("lock.release", "x", session="a", token=5)
    acquire(story, "x", "b", 6)
    story.ok(leaving, released=True)
    assert EXCLUSION.check(story.lines).passed
    assert TOKENS.check(story.lines).passed


def test_two_holders_at_a_time_are_found(story: Story) -> None:
    """The counterexample contains the two grants, and the proof that both sessions were alive."""
    acquire(story, "x", "a", 5)
    acquire(story, "y", "a", 6)
    acquire(story, "x", "b", 7)
    verdict = EXCLUSION.check(story.lines)
    assert verdict.valid is False
    told = [line for line in verdict.counterexample if line.f == "lock.acquire"]
    assert [line.key for line in told] == ["x"] * 4
    assert len(verdict.counterexample) <= 8


def test_a_session_that_may_have_expired_is_not_a_certain_holder(story: Story) -> None:
    """After the TTL since its last renewal, another session may have the lock, but not before."""
    acquire(story, "x", "c", 5)
    story.wait(2_000)
    acquire(story, "x", "a", 6)
    assert EXCLUSION.check(story.lines).passed


def test_a_renewal_extends_the_certain_hold(story: Story) -> None:
    """A session that is renewed later was alive all the time before."""
    acquire(story, "x", "c", 5)
    story.wait(700)
    story.did("session.keepalive", "c", expires_in_ms=1_000)
    story.wait(700)
    acquire(story, "x", "a", 6)
    assert EXCLUSION.check(story.lines).valid is False


def test_a_fast_clock_of_a_node_is_allowed_for(story: Story) -> None:
    """At a rate of 2, a TTL ends after half its time; the verdict mentions this."""
    story.fact("fast-clock", rate=2.0, phase="begin")
    acquire(story, "x", "c", 5)
    story.wait(600)
    acquire(story, "x", "a", 6)
    verdict = EXCLUSION.check(story.lines)
    assert verdict.passed
    assert any("1 to 2" in note for note in verdict.notes)


def test_sharers_may_be_many_but_not_with_one_alone(story: Story) -> None:
    """Two shared holders are correct, an additional exclusive one is not."""
    acquire(story, "x", "a", 5, "shared")
    acquire(story, "x", "b", 6, "shared")
    assert EXCLUSION.check(story.lines).passed
    story.did(
        "lock.acquire_many",
        "",
        {"session": "c", "locks": [{"name": "x"}]},
        locks=[{"name": "x", "token": 7, "mode": "exclusive"}],
    )
    assert EXCLUSION.check(story.lines).valid is False


def test_attempts_of_one_request_are_one_grant(story: Story) -> None:
    """The second attempt gets the token of the first."""
    story.lose(story.begin("lock.acquire", "x", session="a", request_id="r"))
    acquire_again = story.begin("lock.acquire", "x", session="a", request_id="r")
    story.ok(acquire_again, token=5)
    release(story, "x", "a", 5)
    acquire(story, "x", "b", 6)
    assert EXCLUSION.check(story.lines).passed
    assert TOKENS.check(story.lines).passed


def test_a_token_given_to_two_is_found(story: Story) -> None:
    """Even for different locks, because tokens are unique in the cluster."""
    acquire(story, "x", "a", 5)
    story.did("semaphore.acquire", "s", {"session": "b"}, token=5, units=1)
    verdict = TOKENS.check(story.lines)
    assert verdict.valid is False
    assert len(verdict.counterexample) == 4


def test_a_token_that_falls_is_found(story: Story) -> None:
    """A later grant has a larger token."""
    acquire(story, "x", "a", 9)
    release(story, "x", "a", 9)
    acquire(story, "x", "b", 8)
    assert TOKENS.check(story.lines).valid is False


def test_tokens_rise_over_all_that_is_locked(story: Story) -> None:
    """Also between different locks."""
    acquire(story, "x", "a", 9)
    acquire(story, "y", "b", 8)
    assert TOKENS.check(story.lines).valid is False


def test_a_holder_that_acquires_again_gets_its_old_token(story: Story) -> None:
    """Even if it never received the first response."""
    acquire(story, "x", "a", 5, "shared")
    story.lose(story.begin("lock.acquire", "x", session="b", mode="shared"))
    acquire(story, "x", "c", 7, "shared")
    acquire(story, "x", "a", 5, "shared")
    acquire(story, "x", "b", 6, "shared")
    assert TOKENS.check(story.lines).passed


def test_nothing_to_judge_is_not_passed(story: Story) -> None:
    """A run without a grant is undecided."""
    assert EXCLUSION.check(story.lines).valid is None
    assert TOKENS.check(story.lines).valid is None


def write(story: Story, item: str, token: int, read: int, value: int, previous: int) -> None:
    """Update the store."""
    story.did(
        "store.write", item, {"token": token, "read": read, "value": value}, previous=previous
    )


def test_updates_based_on_the_latest_value_are_valid(story: Story) -> None:
    """A refused write is ignored."""
    write(story, "fenced/x", 1, 0, 1, 0)
    story.was_refused("store.write", "fenced/x", "fenced", token=0, read=0, value=7)
    write(story, "fenced/x", 2, 1, 2, 1)
    assert FencedStore().check(story.lines).passed


def test_a_lost_update_is_found_and_the_control_wants_one(story: Story) -> None:
    """Two writes based on the same value, in a store with a check and in one without."""
    for item in ("fenced/x", "unfenced/x"):
        write(story, item, 1, 0, 1, 0)
        write(story, item, 2, 0, 2, 1)
    verdict = FencedStore().check(story.lines)
    assert verdict.valid is False
    assert len(verdict.counterexample) == 4
    assert UnfencedStore().check(story.lines).passed


def test_an_old_token_that_is_accepted_is_found(story: Story) -> None:
    """Even if no update was lost."""
    write(story, "fenced/x", 2, 0, 1, 0)
    write(story, "fenced/x", 1, 1, 2, 1)
    assert FencedStore().check(story.lines).valid is False


def test_a_control_that_loses_nothing_is_not_passed(story: Story) -> None:
    """It could not have shown that fencing is necessary."""
    write(story, "unfenced/x", 1, 0, 1, 0)
    assert UnfencedStore().check(story.lines).valid is None
