"""The fuzz targets: no parser raises an unexpected exception, or exceeds its limits."""

from __future__ import annotations

import random

import pytest

from tests.fuzz import KIB, TARGETS
from tests.fuzz_costs import Limit, Parse, Target, TooExpensive, cpu_us, stretched
from tests.fuzz_inputs import EXPENSIVE, Make, repeated
from tests.fuzzer import inputs

CASES = [(name, case) for name, cases in EXPENSIVE.items() for case in cases]


@pytest.mark.parametrize("name", TARGETS)
def test_inputs_of_the_fuzzer(name: str) -> None:
    found = inputs(name)
    assert found
    for data in found:
        TARGETS[name].check_calls(data)
        TARGETS[name].check_memory(data)


@pytest.mark.long
@pytest.mark.parametrize("name", TARGETS)
def test_stretched_inputs(name: str, rng: random.Random) -> None:
    target = TARGETS[name]
    for data in rng.choices(inputs(name), k=30):
        large = stretched(data, min(16 * KIB, target.bytes_max), rng)
        target.check_calls(large)
        target.check_memory(large)


@pytest.mark.long
@pytest.mark.parametrize(("name", "case"), CASES)
def test_expensive_inputs(name: str, case: str) -> None:
    target, make = TARGETS[name], EXPENSIVE[name][case]
    data = make(min(16 * KIB, target.bytes_max))
    target.check_calls(data)
    target.check_memory(data)
    # Above 100,000 bytes, the values of a body are counted first, which adds a cost per byte.
    check_linear(target.parse, make, min(96 * KIB, target.bytes_max))


@pytest.mark.parametrize(
    ("name", "case"),
    [
        ("api", "percent signs in a batch"),
        ("forms", "not ASCII"),
        ("sql", "comment"),
        ("sql", "escapes in an array"),
    ],
)
def test_one_long_value_is_cheap(name: str, case: str) -> None:
    """The limits of these targets are higher, because their inputs can have many values."""
    target = TARGETS[name]._replace(cpu_us=Limit(1_000, 0), memory=Limit(128 * KIB, 20))
    data = EXPENSIVE[name][case](16 * KIB)
    target.check_calls(data)
    target.check_memory(data)


def check_linear(parse: Parse, make: Make, size: int) -> None:
    """Compare the CPU time per byte with that of a smaller input. Unlike calls, it includes C code."""
    small, large = make(size // 16), make(size)
    per_byte = min(cpu_us(parse, small) for _ in range(3)) / len(small)
    noise_us = 5_000
    Limit(noise_us, 4 * per_byte).check(lambda: cpu_us(parse, large), len(large), "us")


def compare_all_pairs(data: bytes) -> None:
    for one in data:
        for other in data:
            max(one, other)


def copy_all_suffixes(data: bytes) -> None:
    while data:
        data = data[1:]


def allocate_declared_length(data: bytes) -> None:
    bytearray(int.from_bytes(data[:3]))


def test_a_quadratic_parser_exceeds_the_limit() -> None:
    target = Target(compare_all_pairs, KIB, Limit(100, 10), Limit(KIB, 0))
    target.check_calls(bytes(20))
    with pytest.raises(TooExpensive, match="calls"):
        target.check_calls(bytes(100))


@pytest.mark.long
def test_quadratic_time_in_c_code_is_found() -> None:
    with pytest.raises(TooExpensive, match="us"):
        check_linear(copy_all_suffixes, repeated(b"", b"a"), 256 * KIB)


def test_stretching_finds_a_parser_that_allocates_a_declared_length(rng: random.Random) -> None:
    target = Target(allocate_declared_length, KIB, Limit(100, 0), Limit(KIB, 10))
    target.check_memory(b"\0\0\1a")
    with pytest.raises(TooExpensive, match="memory"):  # noqa: PT012 - any of them
        for _ in range(200):
            target.check_memory(stretched(b"\0\0\1a", KIB, rng))
