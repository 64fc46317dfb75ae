"""Fixtures: servers with a node in the same process."""

from tests.gateway.conftest import api, make_api

__all__ = ["api", "make_api"]
