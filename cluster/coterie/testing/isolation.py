"""Keep the clients of a test away from real clusters.

A client with other endpoints fails; it is not redirected. Its sessions, clock and event loop would outlive the cluster
of the test.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator

from coterie.client.rpc import environment
from coterie.client.rpc.retry import parse_endpoints

# A test cluster uses plain HTTP.
_TLS_VARIABLES = ("COTERIE_CA", "COTERIE_CERT", "COTERIE_CERT_KEY")
_VARIABLES = ("COTERIE_ENDPOINTS", environment.ALLOWED_VARIABLE, *_TLS_VARIABLES)
# This process may itself belong to a test.
_INHERITED = environment.allowed_endpoints

# The endpoints of the open blocks. Fixtures of different scopes end their blocks in any order.
_allowed: list[tuple[str, ...]] = []
_isolations: list[tuple[str, ...]] = []
_saved_variables: dict[str, str] = {}


@contextlib.contextmanager
def allow_endpoints(*endpoints: str) -> Iterator[None]:
    """Within the block, let clients also use these endpoints while a fixture is active.

    This is for a proxy in front of a test cluster, or an address at which no node runs.

    Examples:
        >>> from coterie.testing import allow_endpoints
        >>> with allow_endpoints("127.0.0.1:8101"):
        ...     pass
    """
    urls = parse_endpoints(",".join(endpoints))
    _allowed.append(urls)
    _update_allowed()
    try:
        yield
    finally:
        _allowed.remove(urls)
        _update_allowed()


@contextlib.contextmanager
def isolated(*defaults: str) -> Iterator[None]:
    """Within the block, restrict this process and its children to the allowed endpoints.

    Args:
        defaults: the endpoints of new clients that name none.
    """
    if not _isolations:
        _saved_variables.update(_remove_variables())
    _isolations.append(defaults)
    _update_defaults()
    _update_allowed()
    try:
        yield
    finally:
        _isolations.remove(defaults)
        if not _isolations:
            _remove_variables()
            os.environ.update(_saved_variables)
            _saved_variables.clear()
        _update_defaults()
        _update_allowed()


def has_fixture() -> bool:
    """Return whether a fixture provides the cluster for new clients."""
    return any(_isolations)


def _remove_variables() -> dict[str, str]:
    return {name: os.environ.pop(name) for name in _VARIABLES if name in os.environ}


def _update_defaults() -> None:
    if newest := next(filter(None, reversed(_isolations)), None):
        os.environ["COTERIE_ENDPOINTS"] = ",".join(newest)


def _update_allowed() -> None:
    if _isolations or _INHERITED is not None:
        environment.allowed_endpoints = urls = frozenset(_INHERITED or ()).union(*_allowed)
        os.environ[environment.ALLOWED_VARIABLE] = ",".join(sorted(urls))
    else:
        environment.allowed_endpoints = None
