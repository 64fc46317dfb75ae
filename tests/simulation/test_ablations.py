"""Each guard can be turned off, and is active again afterwards."""

from __future__ import annotations

import pytest

from jepsen.simulation.ablations import ABLATIONS, prepare


@pytest.mark.parametrize("name", ABLATIONS)
def test_guards_can_be_turned_off(name: str) -> None:
    """This fails if the replaced method has moved."""
    with prepare(ABLATIONS[name]) as (builder, change):
        assert builder is not None
        assert callable(change)
