"""The asyncio client passes the conformance suite."""

import sys

import pytest

from tests.integration.clients.suite import SUITE, assert_conforms


@pytest.mark.alone
def test_conformance() -> None:
    assert_conforms([sys.executable, SUITE / "python_driver.py"])
