"""Requests that change only the settings that they name.

A setting that is absent from a body stays as it is, and null gives it its default. The body declares such a
field with the default `KEEP`.

The command has a value for every setting, with defaults in place of the absent ones, and marks these in its
field `kept`. If the object exists, the state machine replaces them by its current values. So two clients that
change different settings at the same time cannot undo each other's change. With `kept` 0, as from the fronts,
a command replaces all settings.
"""

from __future__ import annotations

from typing import Any, Final, TypeVar, cast

import msgspec

T = TypeVar("T")

KEEP: Final[Any] = msgspec.UNSET
"""The value of a setting that a request does not name."""


class Settings:
    """The settings of one kind of object.

    Args:
        names: the names of the settings, as in a command. A body has `x_ms` as `x`; for other differences, write `in_body=in_command`,
            with commas between several fields. `a.b` is a part of the setting `a`. The position of a name
            is its bit in `kept`, which is in the log: add new ones at the end.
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

    def keeps(self, kept: int, name: str) -> bool:
        """Return whether a command leaves a setting as it is."""
        return bool(kept & self._bits[name])

    def split(self, body: T) -> tuple[T, int]:
        """Return a body with None for each absent setting, and `kept` for its command."""
        kept = 0
        changes: dict[str, Any] = {}
        for part, members in self._members.items():
            if given := getattr(body, part) if part else body:
                absent = {} if part else changes
                for bit, name in members:
                    if getattr(given, name) is KEEP:
                        kept |= bit
                        absent[name] = None
                if part:
                    changes[part] = _replace(given, absent)
        return _replace(body, changes), kept

    def merge(self, new: T, kept: int, current: object | None) -> T:
        """Return `new` with the kept settings of an object, whose attributes have the same names."""
        changes: dict[str, Any] = {}
        for part, fields in self._fields.items() if current is not None else ():
            given, old = (getattr(new, part), getattr(current, part)) if part else (new, current)
            # A request can have 1,000 tasks, and most of them are usually unchanged.
            if given is not None and old is not None and given != old:
                values = {name: getattr(old, name) for bit, name in fields if kept & bit}
                changes |= {part: _replace(given, values)} if part else values
        return cast(T, _replace(new, changes)) if changes else new


def named(value: T | None, default: T) -> T | None:
    """Return a setting of a body for a command in which None already means "as before"."""
    if value is KEEP:
        return None
    return default if value is None else value


def _replace(whole: Any, values: dict[str, Any]) -> Any:
    """Replace fields of a Struct or named tuple."""
    if isinstance(whole, tuple):
        return tuple.__new__(type(whole), map(values.get, whole._fields, whole))  # type: ignore[attr-defined]
    return msgspec.structs.replace(whole, **values)
