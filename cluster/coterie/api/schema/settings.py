"""Requests that change only the settings that they name.

A setting that is absent from a body stays as it is, and null gives it its default. The body declares such a
field with the default `KEEP`.

The command has a value for every setting, with defaults in place of the absent ones. Its field `named` has a bit
for each setting that the request names. If the object exists, the state machine replaces the others by its current
values. So two clients that change different settings at the same time cannot undo each other's change.

An absent setting leaves no trace in the command. So a version that has a further setting makes the same command from
the same request, which a rolling upgrade needs.
"""

from __future__ import annotations

from typing import Annotated, Any, Final, TypeVar

import msgspec
from msgspec.structs import replace

T = TypeVar("T")
S = TypeVar("S", bound=msgspec.Struct)

KEEP: Final[Any] = msgspec.UNSET
"""The value of a setting that a request does not name."""

ALL: Final = -1
"""The value of `named` with which a command replaces all settings, as those of the fronts do."""

Named = Annotated[int, msgspec.Meta(ge=ALL, le=2**62)]
"""The type of the field `named`."""


class Settings:
    """The settings of one kind of object.

    Args:
        names: the names of the settings, as in a command. A body has `x_ms` as `x`; for other differences, write `in_body=in_command`,
            with commas between several fields. `a.b` is a part of the setting `a`, and comes after it. The position
            of a name is its bit in `named`, which is in the log: add new ones at the end.
    """

    def __init__(self, *names: str) -> None:
        self._bits = {name.partition("=")[0]: 1 << bit for bit, name in enumerate(names)}
        # Bit and name in the body, and in the command, by part; "" is the whole.
        self._members: dict[str, list[tuple[int, str]]] = {}
        self._fields: dict[str, list[tuple[int, str]]] = {}
        for name, (path, bit) in zip(names, self._bits.items(), strict=True):
            part, _, member = path.removesuffix("_ms").rpartition(".")
            self._members.setdefault(part, []).append((bit, member))
            for field in name.rpartition("=")[2].split(","):
                self._fields.setdefault(part, []).append((bit, field.rpartition(".")[2]))

    def keeps(self, named: int, name: str) -> bool:
        """Return whether a command leaves a setting as it is."""
        return not named & self._bits[name]

    def names_part(self, named: int, part: str) -> bool:
        """Return whether a command names any setting `part.x`."""
        return any(named & bit for bit, _ in self._members[part])

    def named_fields(self, named: int, part: str) -> list[str]:
        """Return the fields `x` of a command for all settings `part.x` that it names."""
        return [name for bit, name in self._fields[part] if named & bit]

    def split(self, body: S) -> tuple[S, int]:
        """Return a body with None for each absent setting, and `named` for its command."""
        named = 0
        for part, members in self._members.items():
            if given := _part_of(body, part):
                absent = {name: None for _, name in members if getattr(given, name) is KEEP}
                named |= sum(bit for bit, name in members if name not in absent)
                body = _changed(body, part, absent)
        return body, named

    def merge(self, new: S, named: int, current: object | None) -> S:
        """Return `new` with the kept settings of an object, whose attributes have the same names."""
        for part, fields in self._fields.items() if current is not None else ():
            given, old = _part_of(new, part), _part_of(current, part)
            # A request can have 1,000 tasks, and most of them are usually unchanged.
            if given is not None and old is not None and given != old:
                kept = {name: getattr(old, name) for bit, name in fields if not named & bit}
                new = _changed(new, part, kept)
        return new


def _part_of(value: Any, part: str) -> Any:
    """Return the attribute with a path such as "job.retry", or None; for "", the value itself."""
    for name in part.split(".") if part else ():
        value = value and getattr(value, name)
    return value


def _changed(value: S, part: str, changes: dict[str, Any]) -> S:
    """Return a value with changes to the part with this path."""
    if part and changes:
        name, _, inner = part.partition(".")
        changes = {name: _changed(getattr(value, name), inner, changes)}
    return replace(value, **changes) if changes else value


def if_named(value: T | None, default: T) -> T | None:
    """Return a setting of a body for a command in which None already means "as before"."""
    if value is KEEP:
        return None
    return default if value is None else value
