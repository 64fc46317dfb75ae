"""The number of random walks, simulated seeds and generated examples in tests.

`COTERIE_WALKS=10` runs ten times as many (`make walks`).
"""

from __future__ import annotations

import os
import random

import pytest

FACTOR = int(os.environ.get("COTERIE_WALKS", "1"))


def scaled(count: int) -> int:
    """Return the number to run if the default is `count`."""
    return count * FACTOR


def mostly_long(numbers: range) -> list[object]:
    """Return the numbers of walks as parameters. The first eighth are short tests, and the others are long."""
    return [
        pytest.param(number, marks=() if number < len(numbers) / 8 else pytest.mark.long)
        for number in numbers
    ]


def walk_rng(seed: int, number: int) -> random.Random:
    """Return the random generator of one walk. Each seed has other walks."""
    return random.Random(seed * 10_000 + number)
