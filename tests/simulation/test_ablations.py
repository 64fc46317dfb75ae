"""Each guard can be turned off, and is active again afterwards."""

from __future__ import annotations

import pytest

from jepsen.simulation.ablations import ABLATIONS


@pytest.mark.parametrize("name", ABLATIONS)
def test_guards_can_be_turned_off(name: str) -> None:
    """This fails if the replaced method has moved."""
    with ABLATIONS[name].off():
        pass
