"""Find an attribute that an object loses in a job, because only the fields of its class are sent.

An attribute that is not a field does no harm if the worker gets the same value anyway: from `__post_init__`, from a
default of the class, or from a cached property.
"""

from __future__ import annotations

import marshal
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import is_dataclass
from functools import cache
from types import FunctionType, MemberDescriptorType, MethodType
from typing import Any

import msgspec

_MISSING = object()


def lost_attribute(sent: object, arrived: object, fields: Collection[str]) -> str | None:
    """Return the name of an attribute that is not one of the fields, and has another value in the decoded object."""
    if type(sent) is type(arrived) and _has_fields(sent):
        for name, value in _attributes_of(sent, fields).items():
            if not _is_same(value, getattr(arrived, name, _MISSING)):
                return name
    return None


def is_plain_copy(sent: object, arrived: object) -> bool:
    """Return whether two values of one type certainly lose nothing: they contain only equal built-in values.

    This runs in C, and so saves the walk through most large arguments.
    """
    old: Any = sent
    new: Any = arrived
    kind: Any = type(sent)
    if _has_only_dict(kind):
        old, new = vars(old), vars(new)
    try:
        # Later versions of the format also record which parts are one object.
        return marshal.dumps(old, 2) == marshal.dumps(new, 2)
    except ValueError:
        return False


@cache
def _has_only_dict(kind: type) -> bool:
    """Return whether a class is a dataclass whose instances have all their values in `__dict__`."""
    if not is_dataclass(kind):
        return False
    return all(is_dataclass(each) and "__slots__" not in vars(each) for each in kind.__mro__[:-1])


def _has_fields(value: object) -> bool:
    """Return whether a value is an instance of a dataclass, of a class of attrs, or of a `Struct`."""
    kind = type(value)
    return (
        is_dataclass(kind) or hasattr(kind, "__attrs_attrs__") or issubclass(kind, msgspec.Struct)
    )


def _attributes_of(value: object, without: Collection[str] = ()) -> dict[str, Any]:
    """Return the attributes in the dict and the slots of an object, without its caches and some names."""
    kind: Any = type(value)
    found = dict(getattr(value, "__dict__", ()))
    for name, slot in _slots_of(kind).items():
        with suppress(AttributeError):
            found[name] = slot.__get__(value)
    return {
        name: each
        for name, each in found.items()
        if name not in without and not _is_cache(kind, name)
    }


@cache
def _slots_of(kind: type) -> dict[str, Any]:
    members = (each for base in kind.__mro__ for each in vars(base).items())
    return {name: each for name, each in members if isinstance(each, MemberDescriptorType)}


def _is_cache(kind: type, name: str) -> bool:
    # For example, `Box[int](1)` has `__orig_class__`. Django and Werkzeug have their own `cached_property`.
    return (
        name.startswith("__")
        or name == "_attrs_cached_hash"
        or type(getattr(kind, name, None)).__name__ == "cached_property"
    )


def _is_same(sent: object, arrived: object) -> bool:
    """Return whether two values have equal parts. They can have cycles, such as a link to their owner."""
    pairs, seen = [(sent, arrived)], {}
    while pairs:
        old, new = pair = pairs.pop()
        if old is new or (id(old), id(new)) in seen:
            continue
        # An id is unique only while its object exists.
        seen[id(old), id(new)] = pair
        if type(old) is type(new) and (parts := _parts_of(old)) is not None:
            others = _parts_of(new) or {}
            if parts.keys() != others.keys():
                return False
            pairs += [(part, others[key]) for key, part in parts.items()]
        elif not _is_equal(old, new):
            return False
    return True


def _parts_of(value: Any) -> Mapping[Any, Any] | None:
    """Return the items or the attributes of a value, or None if its own `==` decides."""
    if isinstance(value, dict):
        return value
    if isinstance(value, list | tuple):
        return dict(enumerate(value))
    # Each call of `__post_init__` creates a new lambda.
    if isinstance(value, FunctionType):
        return {"code": value.__code__}
    if isinstance(value, MethodType):
        return {"function": value.__func__, "object": value.__self__}
    # An object without `__eq__`, such as a new lock, would equal only itself.
    kind: Any = type(value)
    if _has_fields(value) or (kind.__eq__ is object.__eq__ and not isinstance(value, type)):
        return _attributes_of(value)
    return None


def _is_equal(old: Any, new: Any) -> bool:
    try:
        return bool(old == new)
    except (TypeError, ValueError):
        # The arrays of NumPy compare item by item.
        return repr(old) == repr(new)
