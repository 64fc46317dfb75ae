"""The asyncio client passes the conformance suite."""

import sys

from tests.integration.clients.suite import SUITE, assert_conforms


def test_conformance() -> None:
    assert_conforms([sys.executable, SUITE / "python_driver.py"])
