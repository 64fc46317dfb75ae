"""The sorted names of locks."""

from __future__ import annotations

import random

import pytest

from coterie.machine.kernel import names
from coterie.machine.kernel.names import Names
from tests.walks import scaled


@pytest.mark.parametrize("seed", range(scaled(10)))
def test_names_are_a_sorted_set(monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    """They can be removed and added again in any order."""
    monkeypatch.setattr(names, "_NEW_MAX", 5)
    rng, listed, expected = random.Random(seed), Names(), set[str]()
    for _ in range(500):
        name = str(rng.randrange(60))
        if name in expected:
            expected.remove(name)
            listed.remove(name)
        else:
            expected.add(name)
            listed.add(name)
        assert list(listed) == sorted(expected)
        after = listed.irange(minimum=name, inclusive=(False, True))
        assert list(after) == sorted(found for found in expected if found > name)
