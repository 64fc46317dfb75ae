"""All fronts, and their settings."""

from __future__ import annotations

from coterie.config.loading import load
from coterie.config.settings import FRONTS
from coterie.config.values import Address
from coterie.fronts.registry import MODULES


def test_every_front_has_a_setting() -> None:
    """Its address enables it."""
    assert set(MODULES) <= set(FRONTS)
    for name in FRONTS:
        key = f"front_{name.replace('-', '_')}"
        settings = load({"node": "n1", "data": "d", key: "127.0.0.1:0"}, {})
        assert settings.fronts == {name: Address("127.0.0.1", 0)}
    assert load({"node": "n1", "data": "d"}, {}).fronts == {}
