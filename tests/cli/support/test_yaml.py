"""The YAML output."""

from __future__ import annotations

from typing import Any

import hypothesis.strategies as st
import pytest
import yaml
from hypothesis import given

from coterie.cli.support.yaml import emit

SCALARS = st.none() | st.booleans() | st.integers() | st.text(max_size=12)
VALUES = st.recursive(
    SCALARS,
    lambda inner: (
        st.lists(inner, max_size=4) | st.dictionaries(st.text(max_size=6), inner, max_size=4)
    ),
    max_leaves=12,
)


@given(VALUES)
def test_a_parser_returns_the_same_value(value: Any) -> None:
    """For any JSON value."""
    assert yaml.safe_load(emit(value)) == value


@pytest.mark.parametrize(
    "text",
    [
        "yes",
        "y",
        "0o17",
        "No",
        "null",
        "1e3",
        "0x1f",
        "12:30:00",
        "~",
        "- a",
        "a: b",
        "",
        " a",
        "#",
        "=",
    ],
)
def test_ambiguous_strings_are_quoted(text: str) -> None:
    """For parsers of YAML 1.1 and 1.2."""
    assert emit(text) in (f'"{text}"', f"'{text}'")


def test_the_layout_is_readable() -> None:
    """Lists are not indented; empty ones are on one line."""
    value = {"name": "orders", "holders": [{"token": 5, "meta": {}}, {"token": 6}], "waiters": []}
    assert emit(value).split("\n") == [
        "name: orders",
        "holders:",
        "- token: 5",
        "  meta: {}",
        "- token: 6",
        "waiters: []",
    ]
    assert emit({}) == "{}"
    assert emit([[1, [2]], "b c"]) == "- - 1\n  - - 2\n- b c"
