"""Fixtures of the tests of the simulator."""

from __future__ import annotations

import logging
from collections.abc import Iterator

import pytest


@pytest.fixture
def quiet() -> Iterator[None]:
    """Disable the log of the library, because errors are expected."""
    logging.disable(logging.CRITICAL)
    yield
    logging.disable(logging.NOTSET)
