"""Tools for testing programs that use Coterie, and a pytest plugin.

Only tests use this package, also through the backend for Django. Only `plugin.py` imports pytest. Names are imported
when they are first used.

    from coterie.testing import ProcessCluster, VirtualCluster
"""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from coterie.testing.isolation import allow_endpoints
    from coterie.testing.processes import CannotStart, ProcessCluster
    from coterie.testing.virtual import VirtualCluster

__all__ = ["CannotStart", "ProcessCluster", "VirtualCluster", "allow_endpoints"]

_HOMES = {
    "CannotStart": "coterie.testing.processes",
    "ProcessCluster": "coterie.testing.processes",
    "VirtualCluster": "coterie.testing.virtual",
    "allow_endpoints": "coterie.testing.isolation",
}


def __getattr__(name: str) -> object:
    home = _HOMES.get(name)
    if home is None:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from importlib import import_module  # noqa: PLC0415 - every run of pytest loads this file

    return getattr(import_module(home), name)
