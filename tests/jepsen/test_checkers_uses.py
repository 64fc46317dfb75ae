"""The checker of what naive clients did: valid and invalid histories."""

from __future__ import annotations

import pytest

from jepsen.checkers.uses import OneHolder
from tests.jepsen.builder import MS, HistoryBuilder


def used(
    history: HistoryBuilder,
    token: int,
    began_ms: int,
    ended_ms: int,
    *,
    target: str = "x",
    **more: int,
) -> None:
    """Add a use with a TTL of 1 s. By default, it was renewed until its end."""
    history.now_ms = ended_ms
    value = {"token": token, "session": f"s{token}", "limit": 1, "ttl_ms": 1_000}
    times = {"began_ns": began_ms * MS, "renewed_ns": ended_ms * MS}
    history.did("grant.use", target, value | times | more)


def is_valid(history: HistoryBuilder) -> bool | None:
    return OneHolder().check(history.lines).valid


def test_a_history_without_uses_is_undecided() -> None:
    assert is_valid(HistoryBuilder()) is None


@pytest.mark.parametrize(
    ("began_ms", "target", "expected"), [(600, "x", True), (400, "y", True), (400, "x", False)]
)
def test_a_thing_has_one_user_at_a_time(began_ms: int, target: str, expected: bool) -> None:
    history = HistoryBuilder()
    used(history, 1, 0, 500)
    used(history, 2, began_ms, 900, target=target)
    assert is_valid(history) is expected


def test_a_semaphore_has_as_many_users_as_its_limit() -> None:
    history = HistoryBuilder()
    used(history, 1, 0, 500, limit=2)
    used(history, 2, 100, 600, limit=2)
    assert is_valid(history)
    used(history, 3, 400, 700, limit=2)
    verdict = OneHolder().check(history.lines)
    assert verdict.valid is False
    assert "3 users at 0.400 s, with the tokens 1, 2, 3" in verdict.summary


@pytest.mark.parametrize(
    ("began_ms", "rate", "expected"), [(1_100, 1.0, True), (900, 1.0, False), (900, 1.2, True)]
)
def test_a_use_ends_with_its_ttl(began_ms: int, rate: float, expected: bool) -> None:
    """Earlier, if the clock of a node was fast."""
    history = HistoryBuilder()
    history.fact("clock-rate", rate=rate)
    used(history, 2, began_ms, 2_000)
    used(history, 1, 0, 3_000, renewed_ns=0)
    assert is_valid(history) is expected


@pytest.mark.parametrize(
    ("f", "key", "value", "ended_ms", "expected"),
    [
        ("lock.revoke", "x", {"token": 1, "force": True}, 900, True),
        ("session.revoke", "s1", {"force": True}, 900, True),
        ("lock.revoke", "x", {"token": 1, "force": True}, 1_200, False),
        ("lock.revoke", "x", {"token": 1, "force": False}, 900, False),
        ("lock.revoke", "x", {"token": 7, "force": True}, 900, False),
    ],
)
def test_only_force_allows_two_users_and_only_for_a_ttl(
    f: str, key: str, value: dict[str, object], ended_ms: int, expected: bool
) -> None:
    history = HistoryBuilder()
    history.did(f, key, value)
    used(history, 1, 0, ended_ms)
    used(history, 2, 100, 2_000)
    assert is_valid(history) is expected


def test_force_without_a_response_may_happen_at_any_time() -> None:
    history = HistoryBuilder()
    history.lose(history.begin("lock.revoke", "x", token=1, force=True))
    used(history, 1, 0, 5_000)
    used(history, 2, 100, 6_000)
    assert is_valid(history)
