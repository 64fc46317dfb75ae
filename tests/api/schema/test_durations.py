"""Durations: client, command line and node use the same parser."""

from __future__ import annotations

import json
import math
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import click
import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie.api.locks import AcquireLockBody
from coterie.api.schema.durations import MS_MAX, PATTERN, Length, ms_of, spell
from coterie.cli.support.options import Duration
from coterie.gateway.operations.parsing import BodyReader, length_ms
from coterie.gateway.replies import Problem

BODIES = BodyReader(AcquireLockBody)


@pytest.mark.parametrize(
    ("length", "ms"),
    [
        (30, 30_000),
        (0, 0),
        (0.25, 250),
        (0.07, 70),
        (1e-9, 0),
        (12.345678, 12_346),
        ("30", 30_000),
        ("2.5", 2_500),
        ("0", 0),
        ("250ms", 250),
        ("30s", 30_000),
        ("1h30m", 5_400_000),
        ("2d", 172_800_000),
        ("1w", 604_800_000),
        ("1.5s", 1_500),
        ("2000us", 2),
        ("PT30S", 30_000),
        ("PT0.25S", 250),
        ("PT1,25S", 1_250),
        ("P1DT2H", 93_600_000),
        ("P2W", 1_209_600_000),
        (timedelta(seconds=10), 10_000),
        (timedelta(microseconds=1_600), 2),
    ],
)
def test_a_duration_is_read(length: Length, ms: int) -> None:
    """A number without a unit is in seconds, also as text."""
    assert ms_of(length) == ms


@pytest.mark.parametrize(
    "text",
    [
        *(
            "",
            "5 parsecs",
            "-5s",
            "+5s",
            "-5",
            "5 s",
            "s",
            "1y",
            "1mm",
            "1e3s",
            "1e3",
            "٣s",
            "1s\n",
        ),
        *("P1Y", "P1M", "P", "PT", "P1DT", "PT-5S", "-PT1S", "PT1.5H", "pt5s", "1h 30m", "0x5s"),
        *("1..5s", ".5", "NaNs", "infs", "nan", "9" * 200 + "s"),
    ],
)
def test_other_texts_are_refused_with_examples(text: str) -> None:
    """Signs, calendar units, spaces and exponents are not accepted."""
    with pytest.raises(ValueError, match=r"(?s)^ttl: .* is not a duration; use seconds such as 30"):
        ms_of(text, "ttl")


@pytest.mark.parametrize("text", ["1us", "0.0001s", "PT0.0001S", "1.5ms", "0.0001"])
def test_a_text_finer_than_a_millisecond_is_refused(text: str) -> None:
    """Values entered by people are not rounded."""
    with pytest.raises(ValueError, match="more precise than a millisecond"):
        ms_of(text)


@pytest.mark.parametrize(
    "length",
    [
        *(
            -1,
            -0.5,
            math.inf,
            -math.inf,
            math.nan,
            1e300,
            1e307,
            10**400,
            pytest.param(10**5000, id="digits"),
            MS_MAX,
        ),
        *("999999999999w", "10ms20000000010s", timedelta.max, timedelta(seconds=-1)),
    ],
)
def test_a_duration_out_of_range_is_refused(length: Length) -> None:
    """Also infinite values, and integers too large for a float."""
    with pytest.raises(ValueError, match=r"^wait: .* is out of range; use 0ms to 50000d$"):
        ms_of(length, "wait")


@pytest.mark.parametrize("value", [True, None, b"30s", [30]])
def test_other_types_are_refused(value: Any) -> None:
    """The message contains the name of the parameter."""
    with pytest.raises(TypeError, match="wait: .* is not a duration"):
        ms_of(value, "wait")


@given(st.from_regex(PATTERN, fullmatch=True))
@pytest.mark.long
def test_the_documented_pattern_means_durations(text: str) -> None:
    """A matching text can only be too precise, too long or out of range."""
    try:
        ms_of(text)
    except ValueError as error:
        assert "is not a duration" not in str(error) or len(text) > 64


@given(st.integers(min_value=0, max_value=MS_MAX))
def test_a_spelled_duration_reads_back(ms: int) -> None:
    """Error messages contain valid values."""
    assert ms_of(spell(ms)) == ms
    assert ms_of(ms / 1_000) == ms


def read(reader: Callable[[Any], int], value: object) -> int | None:
    """Return the result of a parser; None if it refuses the value."""
    try:
        return reader(value)
    except (ValueError, Problem, click.BadParameter):
        return None


def read_by_node(value: object) -> int:
    """Parse a field of a JSON body, as a node does."""
    body = json.dumps({"session": "a", "wait": value}).encode()
    return length_ms(BODIES.read(body, None).wait, "wait", 0, MS_MAX)


@given(
    st.from_regex(PATTERN, fullmatch=True)
    | st.text("PTWDHMS0123456789.,usmhd", max_size=8)
    | st.floats()
    | st.integers()
    | st.just("10ms20000000010s")
)
def test_client_node_and_command_line_agree(length: str | float) -> None:
    """All of them accept a value with the same meaning, or all refuse it."""
    ms = read(ms_of, length)
    assert read(read_by_node, length) == ms
    if isinstance(length, str):
        assert read(lambda text: Duration().convert(text, None, None), length) == ms
