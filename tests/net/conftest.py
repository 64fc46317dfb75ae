"""The fixtures of the gateway."""

from tests.gateway.conftest import api, make_api

__all__ = ["api", "make_api"]
