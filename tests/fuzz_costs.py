"""Measure the cost of an input of a fuzz target, and make inputs more expensive."""

from __future__ import annotations

import cProfile
import random
import re
import time
import tracemalloc
from collections.abc import Callable
from typing import NamedTuple

Parse = Callable[[bytes], None]

CALLS_PER_US = 4
"""About the speed of the interpreter. Tests convert a limit of time to a limit of calls."""


class TooExpensive(AssertionError):
    """An input exceeds a limit of its target."""


class Limit(NamedTuple):
    """A cost that grows with the size of the input."""

    base: float
    per_byte: float

    def check(self, measure: Callable[[], float], size: int, unit: str) -> None:
        """Raise TooExpensive if three measurements exceed the limit; the first may import modules."""
        most = self.base + self.per_byte * size
        for _ in range(3):
            if (cost := measure()) <= most:
                return
        raise TooExpensive(f"{size:,} bytes need {cost:,.0f} {unit}; the limit is {most:,.0f}")


class Target(NamedTuple):
    """A parser and its limits.

    Attributes:
        bytes_max: the largest input that a node passes to it.
        cpu_us: CPU time in microseconds.
        memory: peak of the allocated bytes.
    """

    parse: Parse
    bytes_max: int
    cpu_us: Limit
    memory: Limit

    def check_cpu(self, data: bytes, slowdown: float = 1) -> None:
        """Check the CPU time, divided by `slowdown`. The result depends on the machine."""
        self.cpu_us.check(lambda: cpu_us(self.parse, data) / slowdown, len(data), "us")

    def check_calls(self, data: bytes) -> None:
        """Check the number of calls. It is deterministic, but omits the work within C functions."""
        limit = Limit(*(CALLS_PER_US * number for number in self.cpu_us))
        limit.check(lambda: calls(self.parse, data), len(data), "calls")

    def check_memory(self, data: bytes) -> None:
        self.memory.check(lambda: peak_bytes(self.parse, data), len(data), "bytes of memory")


def cpu_us(parse: Parse, data: bytes) -> float:
    start = time.thread_time()
    parse(data)
    return (time.thread_time() - start) * 1e6


def calls(parse: Parse, data: bytes) -> int:
    with cProfile.Profile() as profile:
        parse(data)
    return sum(entry.callcount for entry in profile.getstats())


def peak_bytes(parse: Parse, data: bytes) -> int:
    tracemalloc.start()
    try:
        parse(data)
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def stretched(data: bytes, size: int, rng: random.Random) -> bytes:
    """Return a random variant of an input that is larger or declares more, with at most `size` bytes."""
    start, other = rng.randint(0, len(data)), rng.randint(0, len(data))
    end = start + rng.choice((1, 1, 2, 3, 4, 8, rng.randint(1, len(data) + 1)))
    before, part, after = data[:start], data[start:end] or b"0", data[end:]
    room = size - len(data) - 1
    match rng.choice(("repeat", "repeat", "nest", "number", "length")):
        case "repeat":
            return before + part * (room // len(part)) + after
        case "nest":
            closing, depth = after[other : other + 1], room // (len(part) + 1)
            return before + part * depth + after[:other] + closing * depth + after[other + 1 :]
        case "number":
            digits = b"9" * rng.choice((9, 18, 900, 4_000, room))
            return before + re.sub(rb"[0-9]+", digits[:room], data[start:], count=1)
        case _:
            return (
                before + rng.choice((b"\x00", b"\x7f", b"\xff")) + b"\xff" * 3 + data[start + 4 :]
            )
