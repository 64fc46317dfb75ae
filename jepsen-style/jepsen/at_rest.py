"""The law of rest: when no request is in progress, everything that counts work in progress is zero.

A forgotten decrement or removal changes no response, until a limit is reached days later. So `leftovers`
examines the objects themselves. Every collection must be empty, and every number that its module
decrements must be zero. The exceptions are listed here, so new fields are checked without any change.
"""

from __future__ import annotations

import functools
import inspect
import re
from collections import deque
from collections.abc import Container, Iterator, Mapping
from types import MethodType
from typing import Any, Final

from coterie.client.rpc import window

PACKAGES: Final = tuple(
    f"coterie.{name}"
    for name in ("node", "replication", "gateway", "net", "client", "shares", "testing.server")
)
"""The replicated state and the files are not work in progress."""

KEPT: Final[Mapping[str, str]] = {
    # A node: members, the log, and what it knows about its peers.
    "Capacity": "promotable",
    "Counters": "sync_buckets",
    "Digests": "_own awaited _agreed_at",
    "Engine": (
        "journal _peers _followed _voters _learners _votes _compactable_bytes "
        "_SyncObj__raftLog _SyncObj__properies "
        "_SyncObj__otherNodes _SyncObj__readonlyNodes _SyncObj__connectedNodes "
        "_SyncObj__lastResponseTime _SyncObj__raftMatchIndex _SyncObj__raftNextIndex"
    ),
    "LeaderState": "pipelines sent_snapshots responded_at counts_from",
    "LeaderTerm": "preferred_at",
    "Lag": "_ahead",
    "MembersLog": "_indexes _members",
    "Node": "_handlers _listeners",
    "NodeSettings": "peers",
    "Outbox": "_onUtilityMessageCallbacks",
    "Peers": "_connected _received",
    "Priorities": "_attempts",
    "ReadIndex": "echoed",
    "RecentRefusals": "_recent",
    "ReplayCheck": "_journal",
    "WallClock": "_seen",
    # A gateway: routes, caches and metrics.
    "Context": "operations route_metrics",
    "GatewaySettings": "trusted_proxies",
    "JwtIssuers": "_keys _names _texts",
    "Principal": "_prefixes",
    "Principals": "_known _secrets",
    "PathReader": "_positions",
    "QueryReader": "_known defaults",
    "Router": "_plans _words",
    "RequestLimits": "_ahead",
    "Scheduler": "_slow",
    "TimeShare": "_left_s",
    "TrendStore": "_objects _taken _counted",
    "Turns": "_heap _queues[]",
    "WorkerChecker": "_checked _tokens",
    "_Branch": "below methods",
    "_Calls": "_atomic _by_operation _randomizers",
    # A client.
    "AsyncClient": "_sessions",
    "Congestion": "closed _tubes",  # Only further calls show that an overload has ended.
    "LazyHttp": "_threads",
    "SharedTimer": "calls",  # The managed session of a client is still renewed.
    "Slots": "_free",
    "Transport": "_alarms[] _channels polls[] _http_until",
}
"""By class, the fields that keep more than work in progress. Objects in them are still examined.

With `[]`, only the keys are kept, and each value must be empty.
"""

NOT_ZERO: Final[Mapping[str, Mapping[str, Container[int]]]] = {
    "Window": {"_free": {window.PLACES}},
    "LeaseRenewer": {
        "_listeners": {0, 1}
    },  # The managed session of a client follows its own lease.
}
"""By class, the counters and collections that have another value or length at rest."""

_COLLECTIONS: Final = (list, dict, set, deque, bytearray)


def leftovers(root: object) -> list[str]:
    """Return the fields that show work in progress, in an object and in all that it refers to."""
    found: dict[str, str] = {}
    seen: set[int] = set()
    todo = [root]
    while todo:
        value = todo.pop()
        if isinstance(value, MethodType):
            value = value.__self__
        if id(value) in seen:
            continue
        seen.add(id(value))
        if isinstance(value, (tuple, list, deque, dict)):
            todo += filter(_may_refer, value.values() if isinstance(value, dict) else value)
        elif type(value).__module__.startswith(PACKAGES):
            for name, field in _fields(value):
                if _shows_work(value, name, field):
                    found[f"{type(value).__name__}.{name}"] = f"{field!r:.100}"
                elif _may_refer(field):
                    todo.append(field)
    return [f"{name} = {text}" for name, text in sorted(found.items())]


def _shows_work(owner: object, name: str, field: Any) -> bool:
    kind: type = type(owner)
    kept, counters = _rules(kind)
    if name in kept or not (isinstance(field, _COLLECTIONS) or name in counters):
        return False
    if getattr(field, "maxlen", None):
        return False  # A history of recent values.
    if f"{name}[]" in kept:
        return any(field.values())
    allowed = NOT_ZERO.get(kind.__name__, {}).get(name, (0, None))
    return (len(field) if isinstance(field, _COLLECTIONS) else field) not in allowed


def _may_refer(value: object) -> bool:
    return value is not None and type(value) not in {str, bytes, int, float, bool}


@functools.cache
def _rules(kind: type) -> tuple[frozenset[str], frozenset[str]]:
    """Return the fields of a class that are kept, and those that are counters."""
    ours = [base for base in kind.__mro__ if base.__module__.startswith(PACKAGES)]
    kept = " ".join(KEPT.get(base.__name__, "") for base in ours)
    source = "".join(inspect.getsource(inspect.getmodule(base) or base) for base in ours)
    return frozenset(kept.split()), frozenset(re.findall(r"\.(\w+) -= ", source))


def _fields(value: object) -> Iterator[tuple[str, object]]:
    yield from getattr(value, "__dict__", {}).items()
    kind: type = type(value)
    for name in _slots(kind):
        yield name, getattr(value, name, None)


@functools.cache
def _slots(kind: type) -> tuple[str, ...]:
    return tuple(name for base in kind.__mro__ for name in vars(base).get("__slots__", ()))
