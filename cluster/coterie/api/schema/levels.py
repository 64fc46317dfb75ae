"""Feature levels: what nodes of different versions may write to the log and to snapshots.

The level of a cluster is a number in its replicated state. It rises by the command `RaiseLevel` after
all nodes have a version that reads the new level. Until then, nothing that an earlier version cannot
read is written, so every node can go back to the earlier version.

A version that changes the log, the state or a rule of the state machine raises `LEVEL`, and declares what is new:

- a command or an outcome: `since = 2` in its class
- a field of a command, an outcome, a record or a `Value`, at the end, with a default: `newer = {"field": 2}`
- a limit: a table of its values, such as `{1: 1_000, 2: 5_000}`, read with `Core.at_level`
- any other rule: `if core.level >= 2`
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from itertools import repeat
from typing import Annotated, Any, ClassVar, TypeVar, get_args, get_type_hints

import msgspec

from coterie.api.schema.base import Command, Outcome

LEVEL = 2
"""The newest level that this version reads."""

LEAST = 1
"""The oldest level that this version reads."""

T = TypeVar("T")


class RaiseLevel(Command, frozen=True, tag=8):
    """Raise the level of the cluster after this log entry.

    `version` is a version that reads the level: a node that does not read it reports this version.
    """

    texts: ClassVar[tuple[str, ...]] = ("version",)

    level: Annotated[int, msgspec.Meta(ge=1, le=2**31)]
    version: Annotated[str, msgspec.Meta(max_length=64)]


class LevelRaised(Outcome, frozen=True, tag=19):
    """The cluster has this level after the log entry."""

    level: int


class LevelNotSupported(ValueError):
    """This version does not read the level of the cluster. Nothing was applied or replaced."""

    def __init__(self, level: int | str, *, since: str, newest: int, version: str = "") -> None:
        """Args: since describes the entry or snapshot. newest: level that this version reads."""
        hint = f"version {version} or newer" if version else "the version of the other nodes"
        super().__init__(
            f"this cluster uses level {level} since {since}; this version reads levels {LEAST} to "
            f"{newest}: install {hint}"
        )


def at_level(values: Mapping[int, T], level: int) -> T:
    """Return the value of a rule at a level, from a table of the levels that changed it."""
    return values[level if level in values else max(since for since in values if since < level)]


class _Changes(msgspec.Struct, frozen=True):
    """What later levels have changed in a class.

    Attributes:
        tag: number of the class, if it has one.
        since: the level that added the class.
        size: number of its first fields.
        newer, defaults: levels and defaults of the other fields.
        nested: positions of the fields whose values may contain changed classes.
    """

    tag: int | str | None
    since: int
    size: int
    newer: tuple[int, ...]
    defaults: tuple[object, ...]
    nested: tuple[int, ...]


@cache
def _changes(kind: Any) -> _Changes | None:
    """Return the changes of a class; None if the first level has it and everything inside."""
    if not is_changed(kind):
        return None
    fields, newer = msgspec.structs.fields(kind), getattr(kind, "newer", {})
    hints = get_type_hints(kind)
    return _Changes(
        tag=kind.__struct_config__.tag,
        since=getattr(kind, "since", 1),
        size=len(fields) - len(newer),
        newer=tuple(newer[one.name] for one in fields if one.name in newer),
        defaults=tuple(one.default for one in fields if one.name in newer),
        nested=tuple(at for at, one in enumerate(fields) if is_changed(hints[one.name])),
    )


@cache
def is_changed(kind: Any) -> bool:
    """Return whether a value of this type can contain anything that the first level does not have."""
    if not (isinstance(kind, type) and issubclass(kind, msgspec.Struct)):
        return any(map(is_changed, get_args(kind)))
    if getattr(kind, "since", 1) > 1 or getattr(kind, "newer", {}):
        return True
    return any(map(is_changed, (*kind.__subclasses__(), *get_type_hints(kind).values())))


@cache
def size_at(kind: type[msgspec.Struct], level: int) -> int:
    """Return the number of fields that are written at a level."""
    newer: Mapping[str, int] = getattr(kind, "newer", {})
    return sum(newer.get(name, 1) <= level for name in kind.__struct_fields__)


def plain(value: Any, level: int) -> Any:
    """Return a value whose encoding is that of a level: without newer fields."""
    if isinstance(value, (list, tuple)):
        return [plain(item, level) for item in value]
    changes = _changes(value.__class__)
    if changes is None:
        return value
    fields = [*msgspec.structs.astuple(value)[: size_at(value.__class__, level)]]
    for at in changes.nested:
        if at < len(fields):
            fields[at] = plain(fields[at], level)
    return fields if changes.tag is None else [changes.tag, *fields]


def needed_by(value: Any) -> int:
    """Return the lowest level at which a command can be written without a loss."""
    if isinstance(value, (list, tuple)):
        return max(map(needed_by, value), default=1)
    changes = _changes(value.__class__)
    if changes is None:
        return 1
    fields, needed = msgspec.structs.astuple(value), changes.since
    if fields[changes.size :] != changes.defaults:
        newer = zip(changes.newer, changes.defaults, fields[changes.size :], strict=True)
        needed = max(needed, *(level for level, default, field in newer if field != default))
    for at in changes.nested:
        needed = max(needed, needed_by(fields[at]))
    return needed


def fits(encoded: Any, value: Any, level: int) -> bool:
    """Return whether a version that reads only this level can decode arrays, which this one decodes as `value`."""
    if isinstance(value, (list, tuple)):
        return all(map(fits, encoded, value, repeat(level)))
    changes = _changes(value.__class__)
    if changes is None:
        return True
    items, fields = encoded if changes.tag is None else encoded[1:], msgspec.structs.astuple(value)
    return (
        changes.since <= level
        and len(items) <= size_at(value.__class__, level)
        and all(fits(items[at], fields[at], level) for at in changes.nested if at < len(items))
    )


def stable(value: Any) -> Any:
    """Return a value for digests and sizes that do not change when a version adds a field."""
    changes = _changes(value.__class__)
    if changes is None:
        return value
    fields = msgspec.structs.astuple(value)
    if not changes.nested and fields[changes.size :] == changes.defaults:
        return [changes.tag, *fields[: changes.size]]  # As below, but faster.
    return plain(value, needed_by(value))
