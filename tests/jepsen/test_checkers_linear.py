"""The conversion of histories to calls, and of calls to operations of a model."""

from __future__ import annotations

import pytest

from jepsen.checkers.linear import LinearJobs, LinearLocks, LinearSemaphores
from jepsen.checkers.reading import FOR_EVER_NS, Rates, calls
from tests.jepsen.builder import HistoryBuilder

LOCKS, SEMAPHORES, JOBS = LinearLocks(), LinearSemaphores(), LinearJobs()


@pytest.fixture
def history() -> HistoryBuilder:
    """Create a session with a long TTL, and one with a short TTL."""
    history = HistoryBuilder()
    history.session("a", 60_000)
    history.session("c", 1_000)
    return history


def acquire(history: HistoryBuilder, session: str, token: int, mode: str = "exclusive") -> None:
    """Acquire a lock."""
    history.did("lock.acquire", "x", {"session": session, "mode": mode}, token=token, mode=mode)


def test_attempts_of_one_request_are_one_call() -> None:
    """From its first start to its first response from the cluster."""
    history = HistoryBuilder()
    history.lose(history.begin("job.put", "t", request_id="r"))
    history.was_refused("job.put", "t", "no_leader", request_id="r")
    history.did("job.put", "t", {"request_id": "r"}, job=1)
    history.did("job.put", "t", {"request_id": "r"}, job=1)
    (call,) = calls(history.lines)
    assert (call.is_ok, call.start, call.end) == (True, 0, 5)
    assert call.is_repeated


def test_a_request_without_an_answer_by_the_cluster_is_open_if_any_attempt_is() -> None:
    """A refusal by a node proves nothing about earlier attempts."""
    history = HistoryBuilder()
    history.was_refused("job.put", "t", "no_leader", request_id="r")
    (call,) = calls(history.lines)
    assert not call.is_open
    assert not call.code
    history.lose(history.begin("job.put", "t", request_id="r"))
    (call,) = calls(history.lines)
    assert call.is_open
    assert call.end_ns == FOR_EVER_NS


@pytest.mark.parametrize("was_refused", [False, True])
@pytest.mark.parametrize(("code", "valid"), [("grant_ended", True), ("session_expired", False)])
def test_an_acquire_whose_grant_has_ended_did_happen(
    history: HistoryBuilder, was_refused: bool, code: str, valid: bool
) -> None:
    if was_refused:
        history.was_refused("lock.acquire", "x", "queue_full", session="c", request_id="r")
    repeated = history.begin("lock.acquire", "x", session="c", request_id="r")
    history.refuse(history.begin("lock.acquire", "x", session="a"), "lock_held", holder_token=5)
    history.wait(2_000)
    history.refuse(repeated, code)
    assert LOCKS.check(history.lines).valid is valid


def test_the_end_of_a_grant_does_not_hide_its_response(history: HistoryBuilder) -> None:
    history.did("lock.acquire", "x", {"session": "c", "request_id": "r"}, token=5)
    acquire(history, "a", 6)
    history.wait(2_000)
    history.was_refused("lock.acquire", "x", "grant_ended", session="c", request_id="r")
    assert LOCKS.check(history.lines).valid is False


def test_a_refusal_may_be_recorded_as_an_answer() -> None:
    """The error code is then a member of the ok."""
    history = HistoryBuilder()
    history.did("lock.acquire", "x", {"session": "a"}, code="lock_held", holder_token=5)
    (call,) = calls(history.lines)
    assert not call.is_ok
    assert call.code == "lock_held"


def test_only_clocks_have_rates() -> None:
    """A bandwidth has a rate too, which is ignored."""
    history = HistoryBuilder()
    history.fact("bandwidth", rate=40)
    assert Rates.of(history.lines) == Rates()
    history.fact("slow-clock", rate=0.8, phase="begin")
    assert Rates.of(history.lines) == Rates(1.0, 0.8)


def test_a_session_may_end_once_its_ttl_may_be_over() -> None:
    """Then another session may get its lock, but not before."""
    for wait_ms, valid in ((0, False), (1_500, True)):
        recorded = HistoryBuilder()
        recorded.session("a", 60_000)
        recorded.session("c", 1_000)
        acquire(recorded, "c", 5)
        recorded.wait(wait_ms)
        acquire(recorded, "a", 6)
        assert LOCKS.check(recorded.lines).valid is valid


def test_a_closed_session_gives_up_everything(history: HistoryBuilder) -> None:
    """Its grants end during the close, and not without it."""
    acquire(history, "a", 5)
    closing = history.begin("session.close", "a")
    acquire(history, "c", 6)
    history.ok(closing)
    assert LOCKS.check(history.lines).passed
    history.did("lock.read", "x", holders=[{"session": "a", "token": 5, "mode": "exclusive"}])
    assert LOCKS.check(history.lines).valid is False


def test_several_locks_are_each_one_lock(history: HistoryBuilder) -> None:
    """Locks granted together are held separately."""
    locks = [{"name": "x", "mode": "exclusive"}, {"name": "y", "mode": "shared"}]
    given = [{**lock, "token": token} for token, lock in enumerate(locks, 5)]
    history.did("lock.acquire_many", "", {"session": "a", "locks": locks}, locks=given)
    history.did("lock.check", "y", {"token": 6}, valid=True, current_token=6)
    assert LOCKS.check(history.lines).passed
    acquire(history, "c", 7)
    verdict = LOCKS.check(history.lines)
    assert verdict.valid is False
    assert '"x"' in verdict.summary


def test_a_refusal_names_a_holder(history: HistoryBuilder) -> None:
    """The refusal must contain a holder at that time."""
    acquire(history, "a", 5)
    asked = history.begin("lock.acquire", "x", session="c")
    history.refuse(asked, "lock_held", holder_token=5)
    assert LOCKS.check(history.lines).passed
    history.did("lock.release", "x", {"session": "a", "token": 5})
    asked = history.begin("lock.acquire", "x", session="c")
    history.refuse(asked, "lock_held", holder_token=5)
    assert LOCKS.check(history.lines).valid is False


def test_a_stale_token_is_refused_only_when_it_is_stale(history: HistoryBuilder) -> None:
    """The holder with this token may release the lock."""
    acquire(history, "a", 5)
    history.was_refused("lock.release", "x", "stale_token", session="a", token=4)
    assert LOCKS.check(history.lines).passed
    history.was_refused("lock.release", "x", "stale_token", session="a", token=5)
    assert LOCKS.check(history.lines).valid is False


@pytest.mark.parametrize(("mode", "token"), [("shared", 6), ("exclusive", 5)])
def test_an_upgrade_or_the_same_grant_again_is_found(
    history: HistoryBuilder, mode: str, token: int
) -> None:
    acquire(history, "a", 5, mode)
    acquire(history, "a", token)
    assert not LOCKS.check(history.lines).passed


def test_stale_reads_are_not_checked(history: HistoryBuilder) -> None:
    """Such reads accept outdated data."""
    acquire(history, "a", 5)
    history.did("lock.read", "x", {"consistency": "stale"}, holders=[])
    assert LOCKS.check(history.lines).passed


def test_units_that_are_not_there_are_found(history: HistoryBuilder) -> None:
    """A refusal must contain the correct number of free units."""
    history.did("semaphore.set", "s", {"limit": 2}, limit=2)
    history.did("semaphore.acquire", "s", {"session": "a", "units": 2}, token=5, units=2)
    asked = history.begin("semaphore.acquire", "s", session="c", units=1)
    history.refuse(asked, "semaphore_full", free=0)
    assert SEMAPHORES.check(history.lines).passed
    asked = history.begin("semaphore.acquire", "s", session="c", units=1)
    history.refuse(asked, "semaphore_full", free=1)
    assert SEMAPHORES.check(history.lines).valid is False


def test_a_job_whose_put_was_lost_may_live(history: HistoryBuilder) -> None:
    """Its body identifies the put; a deleted job no longer exists."""
    history.lose(history.begin("job.put", "t", body="b"))
    history.did("job.reserve", "t", {}, jobs=[{"job": 1, "body": "b", "token": 5}])
    history.did("job.touch", "t", {"job": 1, "token": 5})
    history.did("job.delete", "t", {"job": 1, "token": 5})
    history.was_refused("job.read", "t", "job_not_found", job=1)
    assert JOBS.check(history.lines).passed
    history.did("job.reserve", "t", {}, jobs=[{"job": 1, "body": "b", "token": 6}])
    verdict = JOBS.check(history.lines)
    assert verdict.valid is False
    assert len(verdict.counterexample) <= 8
