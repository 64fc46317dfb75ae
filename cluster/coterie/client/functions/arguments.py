"""The arguments of a function as the body of a job: a JSON object with one member for each.

msgspec converts each value by the annotation of its parameter. A put decodes its own body as a worker will, so a wrong
argument is an error in the caller, and not a job that no worker can run.

A put also compares each decoded argument with the original, part by part. Each part must arrive as an equal value,
unless it is a JSON value that its annotation converts, such as text for a UUID.
"""

from __future__ import annotations

import inspect
import json
import typing
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import date, datetime, time
from decimal import Decimal
from enum import Enum
from functools import cache, cached_property, reduce
from itertools import repeat, starmap
from operator import or_
from pathlib import PurePath
from types import SimpleNamespace, UnionType
from typing import Any, Literal, TypeAlias

import msgspec
from msgspec import inspect as types

from coterie.api.schema.converting import prepare
from coterie.api.schema.fields import printable
from coterie.client.functions.attributes import is_plain_copy, lost_attribute
from coterie.client.rpc.signatures import signature_of

_MEMBERS = msgspec.json.Decoder(dict[str, msgspec.Raw])
_SCALARS = frozenset({str, int, float, bool, type(None)})

Precision: TypeAlias = bool | None
"""Whether an annotation has no `Any`. None for a union that only pydantic supports, such as `UUID | str`."""


class Arguments:
    """Encodes and decodes the arguments of one function.

    Args:
        name: the name of its jobs, for errors.

    Raises:
        TypeError: the function has a parameter without a name, or an annotation that JSON cannot represent.
    """

    def __init__(self, name: str, function: Callable[..., object]):
        self._name, self._signature = name, signature_of(function)
        self._globals = getattr(inspect.unwrap(function), "__globals__", {})
        # The name of `**kwargs`, whose annotation applies to all other arguments.
        self._others = ""
        for each in self._signature.parameters.values():
            if each.kind in {each.POSITIONAL_ONLY, each.VAR_POSITIONAL}:
                raise TypeError(
                    f'{name}: a job cannot pass "{each}" by name; use an ordinary parameter'
                )
            if each.kind is each.VAR_KEYWORD:
                self._others = each.name
        # An annotation may name a class that the module defines later.
        with suppress(NameError):
            self.check_annotations()

    def check_annotations(self) -> None:
        """Raise `NameError` or `TypeError` if an annotation cannot be used."""
        _ = self._decoders

    def encode(self, args: Sequence[object], kwargs: Mapping[str, object]) -> dict[str, Any]:
        """Return the body for a call. It has no default values, so those of the worker's version apply.

        Raises:
            TypeError: the arguments do not fit the function, or a worker would get another value.
        """
        values = self._bind(args, kwargs)
        body = {}
        for name, value in values.items():
            try:
                text = msgspec.json.encode(value, enc_hook=_encode_other)
            except (TypeError, ValueError) as error:
                raise self._invalid(name, error) from None
            arrived = self._decode(name, text)
            if change := _first_change(value, arrived, self._precise[self._parameter_of(name)]):
                raise self._invalid(name, _describe(*change))
            body[name] = msgspec.json.decode(text)
        return body

    def decode(self, body: bytes) -> dict[str, object]:
        """Return the arguments in the body of a job. An empty body has none.

        Raises:
            TypeError: they do not fit the function.
        """
        try:
            members = _MEMBERS.decode(body or b"{}")
        except (ValueError, msgspec.DecodeError) as error:
            raise TypeError(
                f"{self._name}: invalid body: {error}; expected a JSON object of arguments"
            ) from None
        return {name: self._decode(name, text) for name, text in self._bind((), members).items()}

    def _bind(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[str, Any]:
        try:
            values = self._signature.bind(*args, **kwargs).arguments
        except TypeError as error:
            raise TypeError(f"{self._name}: {error}") from None
        others = values.pop(self._others, {})
        return {**values, **others}

    def _decode(self, name: str, text: bytes | msgspec.Raw) -> object:
        decoder = self._decoders[self._parameter_of(name)]
        try:
            value = decoder.decode(text)
        except msgspec.ValidationError as error:
            raise self._invalid(name, error) from None
        except Exception as error:
            # For example, `__post_init__` fails on a field that it has already converted.
            raise self._invalid(
                name, f"its class cannot be created from JSON: {error!r}"
            ) from error
        # Classes ignore unknown members, so an old worker would run the job without a new field.
        if b"{" in bytes(text) and (
            lost := _lost_member(msgspec.json.decode(text), json_of(value))
        ):
            raise self._invalid(name, f'unknown field "{lost}"')
        return value

    def _parameter_of(self, name: str) -> str:
        return name if name in self._decoders else self._others

    def _invalid(self, name: str, problem: object) -> TypeError:
        # In a worker, both can contain keys of the body, and the traceback in the log has this message.
        return TypeError(printable(f'{self._name}: invalid argument "{name}": {problem}'))

    @cached_property
    def _precise(self) -> dict[str, Precision]:
        return {name: _is_precise(decoder.type) for name, decoder in self._decoders.items()}

    @cached_property
    def _decoders(self) -> dict[str, msgspec.json.Decoder[Any]]:
        decoders = {}
        for name, each in self._signature.parameters.items():
            hint = Any if each.annotation is each.empty else each.annotation
            with _annotation_errors(self._name, f'"{name}"'):
                decoders[name] = _decoder_of(_evaluated(hint, self._globals))
        return decoders


def result_decoder(
    name: str, function: Callable[..., object], without: type
) -> Callable[[Any], Any]:
    """Return a function that converts a stored result to the return type of a function, or raises `TypeError`.

    Args:
        without: a member of a union that is never stored.

    Raises:
        NameError, TypeError: the annotation cannot be used.
    """
    signature, names = signature_of(function), getattr(inspect.unwrap(function), "__globals__", {})
    hint = Any if signature.return_annotation is signature.empty else signature.return_annotation
    with _annotation_errors(name, "the result"):
        kind = _evaluated(hint, names)
        is_union = typing.get_origin(kind) in {typing.Union, UnionType}
        members = [
            each for each in (typing.get_args(kind) if is_union else [kind]) if each is not without
        ]
        decoder = _decoder_of(reduce(or_, members) if members else Any)

    def decode(stored: Any) -> Any:
        try:
            return (
                stored if isinstance(stored, bytes) else decoder.decode(msgspec.json.encode(stored))
            )
        except msgspec.ValidationError as error:
            raise TypeError(printable(f"{name}: invalid result: {error}")) from None

    return decode


def _evaluated(hint: object, names: dict[str, Any]) -> Any:
    """Evaluate one annotation. The others may name types that only a type checker imports."""
    annotated = SimpleNamespace(__annotations__={"value": hint})
    return typing.get_type_hints(annotated, names, include_extras=True)["value"]


def _decoder_of(kind: Any) -> msgspec.json.Decoder[Any]:
    prepare(kind)
    return msgspec.json.Decoder(kind, dec_hook=_decode_other)


@contextmanager
def _annotation_errors(function: str, subject: str) -> Iterator[None]:
    """Add the place of an annotation to its errors."""
    try:
        yield
    except NameError as error:
        raise NameError(
            f"{function}: invalid annotation of {subject}: {error}; "
            "import this type at the top of the module, outside of TYPE_CHECKING"
        ) from None
    except TypeError as error:
        raise TypeError(f"{function}: invalid annotation of {subject}: {error}") from None


def json_of(value: object) -> Any:
    """Return an argument or a result as a JSON value, or raise `TypeError` or `ValueError`."""
    return msgspec.json.decode(msgspec.json.encode(value, enc_hook=_encode_other))


def result_json_of(value: object) -> Any:
    """Do the same as `json_of`, but refuse NaN and infinity, which msgspec would turn into null."""
    converted = json_of(value)
    # Only the numbers matter here, and they include subclasses such as those of NumPy.
    plain = msgspec.to_builtins(
        value, enc_hook=lambda each: float(each) if isinstance(each, float) else None
    )
    json.dumps(plain, allow_nan=False)
    return converted


def _lost_member(sent: Any, kept: Any) -> str | None:
    """Return the name of a member, at any depth, that only the first of two JSON values has."""
    if sent == kept:
        return None
    pairs: Iterable[tuple[Any, Any]] = ()
    if isinstance(sent, dict) and isinstance(kept, dict):
        if lost := sent.keys() - kept.keys():
            return str(min(lost))
        pairs = ((value, kept[name]) for name, value in sent.items())
    elif isinstance(sent, list) and isinstance(kept, list):
        pairs = zip(sent, kept, strict=False)
    return next(filter(None, starmap(_lost_member, pairs)), None)


def _is_model(kind: object) -> bool:
    """Return whether a class is a model of pydantic, which Coterie does not import."""
    return hasattr(kind, "model_validate_json")


def _encode_other(value: Any) -> object:
    """Return the JSON value of an object that msgspec does not support."""
    if _is_model(type(value)):
        text = value.model_dump_json(by_alias=True, round_trip=True, exclude=_unset_in(value))
        return msgspec.Raw(text)
    if isinstance(value, PurePath):
        return str(value)
    # Subclasses, such as rendered templates and the floats of NumPy.
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, float):
        return float(value)
    # Subclasses, such as those of freezegun and pendulum.
    if isinstance(value, date | time):
        return value.isoformat()
    raise TypeError(f"JSON does not support {type(value).__name__}; pass its id, or a dataclass")


def _unset_in(value: Any) -> dict[Any, Any]:
    """Return the fields of the models in a value that must arrive as unset, in the form of pydantic's `exclude`.

    Not `exclude_unset`, with which a worker would make another value for a default such as `uuid4`.
    """
    if _is_model(kind := type(value)):
        unset = {
            name: True
            for name, field in kind.model_fields.items()
            if name not in value.model_fields_set
            # The tag of a union, as in `kind: Literal["cat"] = "cat"`, must be sent.
            and typing.get_origin(field.annotation) is not Literal
            and getattr(value, name)
            in ((field.default,) if field.default_factory is None else ([], {}, set()))
        }
        return _unset_in(vars(value)) | unset
    if isinstance(value, list | tuple):
        value = dict(enumerate(value))
    members = value.items() if isinstance(value, dict) else ()
    return {key: unset for key, each in members if (unset := _unset_in(each))}


def _decode_other(kind: Any, value: Any) -> object:
    if _is_model(kind):
        return kind.model_validate_json(msgspec.json.encode(value))
    if inspect.isclass(kind) and issubclass(kind, PurePath):
        return kind(value)
    # msgspec checks that this is an instance of the class.
    return value


# The comparison of an argument with the value that a worker would get.


def _first_change(sent: Any, arrived: Any, is_precise: Precision) -> tuple[Any, Any] | None:
    """Return the first part of a value that has changed, together with its new value.

    Args:
        is_precise: for the annotation of the nearest parameter or field.
    """
    kind = type(sent)
    if kind is type(arrived):
        if kind in _SCALARS:
            return None if sent == arrived else (sent, arrived)
        if is_plain_copy(sent, arrived):
            return None
    elif not is_precise and (isinstance(sent, Enum) or hasattr(kind, "_fields")):
        # An IntEnum equals its number, and a named tuple has the same items as a list. But the function
        # would miss their attributes, unless its annotation asks for the plain value.
        return sent, arrived
    if (parts := _parts(sent, arrived, is_precise)) is None:
        return (sent, arrived) if _is_changed(sent, arrived, is_precise) else None
    if change := next(filter(None, starmap(_first_change, parts)), None):
        return change
    return (sent, arrived) if _lost_attribute(sent, arrived) else None


def _lost_attribute(sent: Any, arrived: Any) -> str | None:
    kind: Any = type(arrived)
    fields = _fields_of(kind)
    return None if fields is None else lost_attribute(sent, arrived, fields)


def _is_changed(sent: Any, arrived: Any, is_precise: Precision) -> bool:
    """Return whether a value without parts is neither equal, nor a JSON value that its annotation has converted."""
    if isinstance(arrived, msgspec.Raw) or sent == arrived:
        return False
    if isinstance(sent, datetime | Decimal) and isinstance(sent, type(arrived)):
        # NaN is not equal to itself, and a time in the repeated hour of autumn to no time of another zone.
        return str(sent) != str(arrived)
    # With `UUID | str`, the caller may really mean text.
    if isinstance(sent, Enum) or is_precise is None:
        return True
    if isinstance(sent, str):
        # Text can stand for a UUID or a date. But for bytes, it would be read as base64, and a value
        # of Flask's `request.form` would arrive as a list.
        return isinstance(arrived, str | bytes | bytearray | memoryview | list | dict | None)
    if isinstance(sent, float) and isinstance(arrived, Decimal):
        return sent != float(arrived)
    # A number can stand for the member of an enum.
    return not (isinstance(sent, int) and isinstance(arrived, Enum))


def _parts(
    sent: Any, arrived: Any, is_precise: Precision
) -> Iterable[tuple[Any, Any, Precision]] | None:
    """Return the arguments of `_first_change` for each field or item, or None if the values do not have the same parts."""
    if isinstance(arrived, dict) and isinstance(sent, dict) and len(sent) == len(arrived):
        # A class may reorder the keys. One that was converted, such as "1" into 1, is found by its position.
        keys = {key: key for key in arrived}
        pairs = zip(sent, map(keys.get, sent, arrived), strict=True)
        return (
            part
            for old, new in pairs
            for part in ((old, new, is_precise), (sent[old], arrived[new], is_precise))
        )
    kind: Any = type(arrived)
    if (fields := _fields_of(kind)) is not None:
        return _field_parts(sent, arrived, fields)
    if isinstance(arrived, list | tuple) and isinstance(sent, list | tuple):
        return zip(sent, arrived, repeat(is_precise)) if len(sent) == len(arrived) else None
    if isinstance(arrived, set | frozenset) and isinstance(sent, set | frozenset | list | tuple):
        if len(arrived) > len(sent):
            return None
        items = {each: each for each in arrived}
        return ((each, _counterpart(each, items, is_precise), is_precise) for each in sent)
    return None


def _field_parts(
    sent: Any, arrived: Any, fields: Mapping[str, Precision]
) -> Iterable[tuple[Any, Any, Precision]] | None:
    """Do the same as `_parts`, for a value that has arrived as an object with fields."""
    if type(sent) is type(arrived):
        return [
            (getattr(sent, name, None), getattr(arrived, name, None), is_precise)
            for name, is_precise in fields.items()
        ]
    if isinstance(sent, list | tuple) and isinstance(arrived, tuple):
        sent = dict(zip(fields, sent, strict=False))
    if isinstance(sent, dict):
        # A dict for a dataclass is converted only once, so the class may change its JSON values as it likes.
        return [
            (value, getattr(arrived, name, None), fields[name])
            for name, value in sent.items()
            if name in fields and repr(value) != repr(json_of(value))
        ]
    # Some classes are a list or a single value in JSON, such as a `RootModel` of pydantic.
    return [] if isinstance(sent, list | tuple | str | int | float) else None


def _counterpart(sent: Any, items: Mapping[Any, Any], is_precise: Precision) -> Any:
    """Return the item of a set that an item has become, or else any item."""
    with suppress(KeyError, TypeError):
        return items[sent]
    unchanged = (each for each in items if not _first_change(sent, each, is_precise))
    return next(unchanged, next(iter(items), None))


@cache
def _fields_of(kind: Any) -> dict[str, Precision] | None:
    """Return the fields of a class, such as a dataclass, and whether each annotation is precise."""
    if _is_model(kind):
        fields = {name: _is_precise(each.annotation) for name, each in kind.model_fields.items()}
        return fields | {"__pydantic_extra__": False, "__pydantic_private__": False}
    info = _info_of(kind)
    if isinstance(info, types.DataclassType | types.StructType | types.NamedTupleType):
        return {each.name: not _has_any(each.type) for each in info.fields}
    return None


def _is_precise(annotation: Any) -> Precision:
    info = _info_of(annotation)
    return None if info is None else not _has_any(info)


def _info_of(annotation: Any) -> types.Type | None:
    """Return msgspec's description of an annotation, or None for one that only pydantic supports."""
    try:
        prepare(annotation)
        return types.type_info(annotation)
    except (NameError, TypeError):
        return None


def _has_any(info: types.Type, outer: tuple[type, ...] = ()) -> bool:
    """Return whether a type leaves a part open, as `list` and `dict[str, Any]` do. The fields of a class do not count."""
    parts: Iterable[types.Type] = ()
    match info:
        case types.AnyType():
            return True
        case types.CustomType():
            return info.cls is object
        case types.Metadata(type=part) | types.CollectionType(item_type=part):
            parts = [part]
        case types.UnionType(types=parts) | types.TupleType(item_types=parts):
            pass
        case types.DictType():
            parts = [info.key_type, info.value_type]
        case types.TypedDictType() if info.cls not in outer:
            parts, outer = [each.type for each in info.fields], (*outer, info.cls)
    return any(_has_any(each, outer) for each in parts)


def _describe(sent: object, arrived: object) -> str:
    """Return the error for a part that has changed."""
    if name := _lost_attribute(sent, arrived):
        return (
            f'the attribute "{name}" of {type(sent).__name__} is not a field, so the worker would not get '
            "its value; declare it as a field with an annotation, or pass it as another argument"
        )
    advice = "annotate the parameter or the field with its exact type, or pass JSON values"
    if type(sent) is type(arrived) or {type(sent), type(arrived)} <= {int, float, Decimal}:
        advice = (
            "a worker creates each object again from its JSON, so its class must keep the values of its "
            "fields; move a conversion in __post_init__ or in a validator to a class method"
        )
    return f"the worker would get {arrived!r:.100} instead of {sent!r:.100}; {advice}"
