"""Requests that change only the settings that they name.

A setting that is absent from a body stays as it is, and null gives it its default. The body declares such a
field with the default `KEEP`.

The command has a value for every setting, with defaults in place of the absent ones, and marks these in its
field `kept`. If the object exists, the state machine replaces them by its current values. So two clients that
change different settings at the same time cannot undo each other's change. With `kept` 0, as from the fronts,
a command replaces all settings.
"""

from __future__ import annotations

from typing import Any, Final, TypeVar

import msgspec

T = TypeVar("T")

KEEP: Final[Any] = msgspec.UNSET
"""The value of a setting that a request does not name."""


class Settings:
    """The settings of one kind of object.

    Args:
        names: as in a command. A body has `x_ms` as `x`; for other differences, write `in_body=in_command`,
            with commas between several fields. `a.b` is a part of the setting `a`. The position of a name
            is its bit in `kept`, which is in the log: add new ones at the end.
    """

    def __init__(self, *names: str) -> None:
        self._members = [name.partition("=")[0].removesuffix("_ms").split(".") for name in names]
        self._fields = [
            (1 << bit, *field.rpartition(".")[::2])
            for bit, name in enumerate(names)
            for field in name.rpartition("=")[2].split(",")
        ]

    def split(self, body: T) -> tuple[T, int]:
        """Return a body with None for each absent setting, and `kept` for its command."""
        kept = 0
        absent: dict[str, dict[str, Any]] = {}
        for bit, (*outer, name) in enumerate(self._members):
            if getattr(getattr(body, outer[0]) if outer else body, name, None) is KEEP:
                kept |= 1 << bit
                absent.setdefault(outer[0] if outer else "", {})[name] = None
        return _changed(body, absent), kept

    def merge(self, new: T, kept: int, current: object | None) -> T:
        """Return `new` with the kept settings of an object, whose attributes have the same names."""
        if current is None:
            return new
        values: dict[str, dict[str, Any]] = {}
        for mask, outer, name in self._fields:
            if not kept & mask:
                continue
            source = getattr(current, outer) if outer else current
            if not outer or (source is not None and getattr(new, outer) is not None):
                values.setdefault(outer, {})[name] = getattr(source, name)
        return _changed(new, values)


def named(value: T | None, default: T) -> T | None:
    """Return a setting of a body for a command in which None already means "as before"."""
    if value is KEEP:
        return None
    return default if value is None else value


def _changed(whole: T, values: dict[str, dict[str, Any]]) -> T:
    """Replace fields of a Struct or named tuple, by the name of their part; "" is the whole."""
    own = values.pop("", {})
    parts = {name: _changed(getattr(whole, name), {"": part}) for name, part in values.items()}
    replace: Any = getattr(type(whole), "_replace", msgspec.structs.replace)
    changed: T = replace(whole, **(parts | own))
    return changed
