"""`pytest -p jepsen.zoo.tested --plant NAME tests/…`: run tests with a planted bug in this process."""

from __future__ import annotations

from contextlib import ExitStack

import pytest

from jepsen.zoo.bug import planted
from jepsen.zoo.registry import ZOO


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add `--plant`."""
    parser.addoption("--plant", choices=sorted(ZOO), required=True)


def pytest_configure(config: pytest.Config) -> None:
    """Plant the bug until pytest ends."""
    stack = ExitStack()
    stack.enter_context(planted(ZOO[config.getoption("--plant")]))
    config.add_cleanup(stack.close)
