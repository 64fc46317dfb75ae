"""Coterie: a Raft-replicated coordination cluster.

This package exports every public class and exception. They are imported when they are first used.

    from coterie import AsyncClient, Client, LockHeld, LockLost, fencing
"""

from __future__ import annotations

from coterie.version import __version__ as __version__

# Type checkers know this name; importing `typing` would take longer than everything else here.
TYPE_CHECKING = False
if TYPE_CHECKING:
    from coterie import fencing as fencing
    from coterie.client import otel as otel
    from coterie.client.public import *  # noqa: F403
    from coterie.client.refusals import *  # noqa: F403
    from coterie.client.rpc.responses import *  # noqa: F403
    from coterie.client.sync import *  # noqa: F403
    from coterie.errors import *  # noqa: F403
else:
    _MODULES = {"fencing": "coterie.fencing", "otel": "coterie.client.otel"}
    # In this order, exceptions and responses are found without loading aiohttp.
    _SOURCES = (
        "coterie.errors",
        "coterie.client.refusals",
        "coterie.client.rpc.responses",
        "coterie.client.public",
        "coterie.client.sync",
    )

    def __getattr__(name: str) -> object:
        if name in _MODULES:
            globals()[name] = _import(_MODULES[name])
        elif name == "__all__":
            # Without `otel`, which needs an extra.
            exports = (each for source in _SOURCES for each in _exports(source))
            globals()[name] = sorted([*exports, "__version__", "fencing"])
        elif name[:1].isupper():
            # Other names may be modules of this package that are being imported.
            for source in _SOURCES:
                if name in _exports(source):
                    globals()[name] = getattr(_import(source), name)
                    break
        if name not in globals():
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return globals()[name]

    def __dir__() -> list[str]:
        return __getattr__("__all__")

    def _exports(source: str) -> list[str]:
        """Return `__all__` of a module, or else the classes that it defines."""
        members = vars(_import(source))
        return members.get("__all__") or [
            name
            for name, value in members.items()
            if isinstance(value, type) and value.__module__ == source
        ]

    def _import(module: str) -> object:
        return __import__(module, fromlist=["__name__"])
