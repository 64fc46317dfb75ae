"""The corpus of the fuzzer: no parser raises an unexpected exception."""

from __future__ import annotations

import pytest

from tests.fuzz import TARGETS
from tests.fuzzer import inputs


@pytest.mark.parametrize("name", TARGETS)
def test_inputs_of_the_fuzzer(name: str) -> None:
    found = inputs(name)
    assert found
    for data in found:
        TARGETS[name](data)
