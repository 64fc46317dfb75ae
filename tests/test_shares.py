"""The rule for quotas, and turns."""

from __future__ import annotations

import random
from collections import Counter

import pytest

from coterie.shares import EVERYBODY, ROOT, FairQuota, Turns, stranger


def fill(quota: FairQuota, owner: str) -> int:
    while quota.take(owner):
        pass
    return quota.used.get(owner, 0)


def test_an_owner_takes_as_much_as_remains_for_the_others() -> None:
    quota = FairQuota(1_600)
    assert [fill(quota, name) for name in "abcd"] == [800, 400, 200, 100]
    assert (quota.limit_of("e"), quota.limit_of("a"), quota.refused) == (50, 450, 4)


def test_greedy_owners_end_with_equal_shares(rng: random.Random) -> None:
    """The first one has an advantage only until it gives something back."""
    quota = FairQuota(1_000)
    fill(quota, "a")
    for _ in range(20_000):
        if (owner := rng.choice("abcd")) in quota.used:
            quota.add(owner, -1)
        for owner in "abcd":
            quota.take(owner)
    assert all(195 <= used <= 205 for used in quota.used.values())


def test_without_access_control_one_client_takes_everything() -> None:
    assert fill(FairQuota(100), EVERYBODY) == 100


def test_strangers_divide_a_small_allowance_by_address() -> None:
    quota = FairQuota(1_600)
    assert [fill(quota, stranger(f"10.0.0.{number}")) for number in range(3)] == [50, 25, 12]
    for number in range(3, 200):
        fill(quota, stranger(f"10.0.0.{number}"))
    assert (quota.total, fill(quota, "a")) == (100, 750)


@pytest.mark.parametrize(
    ("first", "second", "is_same"),
    [
        ("2001:db8::1", "2001:db8::ffff:2", True),
        ("2001:db8::1", "2001:db8:0:1::1", False),
        ("::ffff:10.0.0.1", "10.0.0.1", True),
        ("::ffff:10.0.0.1", "::ffff:10.0.0.2", False),
        ("fe80::1%eth0", "fe80::2%eth0", True),
    ],
)
def test_a_network_of_ipv6_is_one_stranger(first: str, second: str, is_same: bool) -> None:
    assert (stranger(first) == stranger(second)) is is_same


def test_root_gets_in_when_many_principals_have_taken_everything() -> None:
    quota = FairQuota(1_600)
    for number in range(100):
        fill(quota, str(number))
    assert (quota.total, quota.take("late"), fill(quota, ROOT)) == (1_600, False, 100)


def test_one_large_item_may_exceed_a_share() -> None:
    quota = FairQuota(100)
    assert [quota.take("a", 70), quota.take("a", 1), quota.take("b", 15)] == [True, False, True]
    quota.add("a", -70)
    quota.add("b", -15)
    assert (quota.total, quota.used) == (0, {})


def test_owners_get_the_same_time_whatever_their_items_cost() -> None:
    turns: Turns[int, float] = Turns()
    for key in range(1_000):
        turns.add("slow", key, 20.0)
        turns.add("fast", key, 1.0)
    spent: Counter[str] = Counter()
    for _ in range(210):
        turn = turns.pop()
        assert turn is not None
        turns.done(turn[0], turn[2])
        spent[turn[0]] += int(turn[2])
    assert spent == {"slow": 200, "fast": 200}


def test_an_owner_has_no_turn_until_it_is_done() -> None:
    turns: Turns[int, str] = Turns()
    for key in (1, 2, 3, 2):
        turns.add("a", key, "x")
    assert [turns.pop(), turns.pop()] == [("a", 1, "x"), None]
    turns.discard("a", 3)
    turns.done("a", 1)
    assert (len(turns), turns.pop()) == (1, ("a", 2, "x"))
    turns.done("a", 1)
    assert turns.pop() is None
