"""Compare the live objects of two state machines. A second dump would not show what dumps leave out."""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Callable, Iterator
from operator import attrgetter
from typing import Any

from sortedcontainers import SortedList

from coterie.machine.machine import Machine

NOT_REPLICATED = {
    # Of the current entry.
    "Core": {"level", "decisions", "answers", "events", "tallies"},
    "Budget": {"left", "_given"},
    # Of this node.
    "Machine": {"history", "_key_min_age_ms"},
    "LockTable": {"history"},
    "LockGrant": {"wall_ms"},
    "Access": {"revision"},
    # A cache.
    "Amounts": {"_heap"},
    "JobTable": {"_last_read", "_quota", "_room"},
}
"""Attributes that may differ after a snapshot, by class. All others are compared."""

NORMALIZED: dict[str, Callable[[Any], object]] = {
    "Deadlines": lambda timers: sorted(
        (entry[3].deadline_ms, *entry[1:])
        for entry in timers._heap
        if entry[3] not in timers._dead_of or timers._valid.get(entry[3]) is entry
    ),
    "Names": lambda names: (len(names), [*names]),
    "Lock.entries": lambda lock: lock.entries or None,
    "Session.revoked": lambda session: session.revoked or None,
    "Session.revoked_in": lambda session: session.revoked_in or None,
    "Fifo.queue": lambda fifo: fifo.queue or None,
    "OriginOutcomes.undelivered": lambda origin: (
        [*origin.undelivered.values()],
        {**origin.undelivered},
    ),
    "RequestMemory._by_principal": lambda memory: {
        principal: [key for key in keys if memory.keys.get(key.text) is key]
        for principal, keys in memory._by_principal.items()
    },
    "Resource.sweep": lambda resource: resource.is_swept and resource.sweep,
    # Pages end at other places.
    **dict.fromkeys(("Numbers", "JobQueue", "Keys", "Records"), lambda pages: [*pages.dump()]),
    "set": lambda tickets: sorted(tickets, key=attrgetter("order")),
    "frozenset": sorted,
}
"""Removes the remains of earlier states from the objects of a class, or from an attribute."""

SCALARS = (str, bytes, int, float, type(None))


def differences(original: Machine, loaded: Machine) -> Iterator[str]:
    """Describe each value that differs, among all that can be reached from the machines."""
    todo: deque[tuple[str, Any, Any]] = deque([("machine", original, loaded)])
    counterparts: dict[int, tuple[object, object]] = {}
    while todo:
        path, one, other = todo.popleft()
        if type(one) is not type(other) or isinstance(one, SCALARS):
            if one != other or type(one) is not type(other):
                yield f"{path}: {one!r:.80} became {other!r:.80}"
        elif id(one) in counterparts:
            if type(one).__hash__ is object.__hash__ and counterparts[id(one)][1] is not other:
                yield f"{path}: a shared object became two"
        elif not callable(one):
            counterparts[id(one)] = one, other
            mine, theirs = parts_of(one), parts_of(other)
            if mine.keys() == theirs.keys():
                todo += ((f"{path}/{key}", part, theirs[key]) for key, part in mine.items())
            else:
                yield f"{path}: keys {[*mine]} became {[*theirs]}"


def parts_of(value: Any) -> dict[Any, Any]:
    """Return the items or attributes of an object."""
    kind = type(value).__name__
    if kind in NORMALIZED:
        return {"": NORMALIZED[kind](value)}
    if isinstance(value, OrderedDict):
        return dict(enumerate(value.items()))
    if isinstance(value, dict):
        return value
    if isinstance(value, list | tuple | deque | SortedList):
        return dict(enumerate(value))
    names = [name for base in type(value).__mro__ for name in vars(base).get("__slots__", ())]
    names += getattr(value, "__dict__", ())
    assert names or hasattr(value, "__struct_fields__"), f"cannot compare a {kind}"
    return {
        name: NORMALIZED.get(f"{kind}.{name}", attrgetter(name))(value)
        for name in names
        if name not in NOT_REPLICATED.get(kind, ())
    }
