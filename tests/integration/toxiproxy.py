"""Fixtures for toxiproxy: its server, and the proxies."""

from __future__ import annotations

import os
from collections.abc import Iterator

import pytest

from jepsen.tools import toxiproxy_server as tool
from jepsen.toxiproxy import Address, Link, NotAsAskedError, Server, serve

__all__ = ["Address", "Link", "NotAsAskedError", "Server", "serve"]


@pytest.fixture(scope="session")
def toxiproxy_server() -> Iterator[Server]:
    """Run toxiproxy-server for the whole test run. Tests use the fixture `toxiproxy`."""
    program = tool.find()
    if program is None:
        missing = (
            "toxiproxy-server is not on this machine: run `make toxiproxy` and see what it says"
        )
        if os.environ.get("CI") == "true":
            pytest.fail(missing)
        pytest.skip(missing)
    with serve(program) as server:
        yield server


@pytest.fixture
def toxiproxy(toxiproxy_server: Server) -> Iterator[Server]:
    """Return the server, without any links before and after the test."""
    toxiproxy_server.clear()
    yield toxiproxy_server
    toxiproxy_server.clear()
