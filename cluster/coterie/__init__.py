"""Coterie: a Raft-replicated coordination cluster.

The names for users are imported when they are first used.

    from coterie import Client, SyncClient, LockLost, fencing
"""

from __future__ import annotations

from coterie.version import __version__

# Type checkers know this name; importing `typing` would take longer than everything else here.
TYPE_CHECKING = False
if TYPE_CHECKING:
    import coterie.fencing as fencing  # noqa: PLR0402 - mypy follows this one only
    from coterie.client.aio import Client
    from coterie.client.sync import SyncClient
    from coterie.errors import CoterieError, Definite, Indefinite, LockLost, Refused

__all__ = [
    "Client",
    "CoterieError",
    "Definite",
    "Indefinite",
    "LockLost",
    "Refused",
    "SyncClient",
    "__version__",
    "fencing",
]

_HOMES = {
    "Client": "coterie.client.aio",
    "SyncClient": "coterie.client.sync",
    "fencing": "coterie.fencing",
    "CoterieError": "coterie.errors",
    "Definite": "coterie.errors",
    "Indefinite": "coterie.errors",
    "LockLost": "coterie.errors",
    "Refused": "coterie.errors",
}


def __getattr__(name: str) -> object:
    home = _HOMES.get(name)
    if home is None:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from importlib import import_module  # noqa: PLC0415 - most who import `coterie` need none of it

    module = import_module(home)
    found = module if home.endswith(f".{name}") else getattr(module, name)
    globals()[name] = found
    return found
