"""The arguments of a function as the body of a job: a JSON object with one member for each.

msgspec converts each value by the annotation of its parameter. A put decodes its own body as a worker will, so a wrong
argument is an error in the caller, and not a job that no worker can run.
"""

from __future__ import annotations

import inspect
import typing
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from itertools import starmap
from pathlib import PurePath
from types import SimpleNamespace
from typing import Any

import msgspec

from coterie.api.schema.converting import prepare

_MEMBERS = msgspec.json.Decoder(dict[str, msgspec.Raw])


class Arguments:
    """Encodes and decodes the arguments of one function.

    Args:
        name: the name of its jobs, for errors.

    Raises:
        TypeError: the function has a parameter without a name, or an annotation that JSON cannot represent.
    """

    def __init__(self, name: str, function: Callable[..., object]):
        self._name, self._signature = name, inspect.signature(function)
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
            if _is_changed(value, arrived := self._decode(name, text)):
                raise self._invalid(
                    name,
                    f"the worker would get {arrived!r:.100} instead of {value!r:.100}; "
                    "annotate the parameter with its exact type, or pass JSON values",
                )
            body[name] = msgspec.json.decode(text)
        return body

    def decode(self, body: bytes) -> dict[str, object]:
        """Return the arguments in the body of a job. An empty body has none.

        Raises:
            TypeError: they do not fit the function.
        """
        try:
            members = _MEMBERS.decode(body or b"{}")
        except ValueError as error:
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
        try:
            value = self._decoders[name if name in self._decoders else self._others].decode(text)
        except msgspec.ValidationError as error:
            raise self._invalid(name, error) from None
        # Classes ignore unknown members, so an old worker would run the job without a new field.
        if b"{" in bytes(text) and (
            lost := _lost_member(msgspec.json.decode(text), json_of(value))
        ):
            raise self._invalid(name, f'unknown field "{lost}"')
        return value

    def _invalid(self, name: str, problem: object) -> TypeError:
        return TypeError(f'{self._name}: invalid argument "{name}": {problem}')

    @cached_property
    def _decoders(self) -> dict[str, msgspec.json.Decoder[Any]]:
        decoders = {}
        for name, each in self._signature.parameters.items():
            # One at a time, so that an error names its parameter, and the return type is not evaluated.
            hint = Any if each.annotation is each.empty else each.annotation
            annotated = SimpleNamespace(__annotations__={name: hint})
            try:
                kind = typing.get_type_hints(annotated, self._globals, include_extras=True)[name]
                prepare(kind)
                decoders[name] = msgspec.json.Decoder(kind, dec_hook=_decode_other)
            except NameError as error:
                raise NameError(
                    f'{self._name}: invalid annotation of "{name}": {error}; '
                    "import this type at the top of the module, outside of TYPE_CHECKING"
                ) from None
            except TypeError as error:
                raise TypeError(f'{self._name}: invalid annotation of "{name}": {error}') from None
        return decoders


def json_of(value: object) -> Any:
    """Return an argument or a result as a JSON value, or raise `TypeError` or `ValueError`."""
    return msgspec.json.decode(msgspec.json.encode(value, enc_hook=_encode_other))


def _lost_member(sent: Any, kept: Any) -> str | None:
    """Return the name of a member, at any depth, that only the first of two JSON values has."""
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


def _is_changed(sent: Any, arrived: Any) -> bool:
    """Return whether JSON has silently changed a value, such as a UUID without an annotation into text.

    Not `!=`, which is also true for a tuple that arrives as a list, and for a time in the repeated hour of autumn.
    """
    if _is_model(type(arrived)):
        # A secret arrives as asterisks.
        return _is_model(type(sent)) and bool(sent != arrived)
    if fields := getattr(arrived, "__dataclass_fields__", None):
        if isinstance(sent, Mapping):
            return False
        return type(sent) is not type(arrived) or any(
            _is_changed(getattr(sent, name, None), getattr(arrived, name, None)) for name in fields
        )
    if isinstance(arrived, dict):
        if not isinstance(sent, Mapping):
            return True
        return _is_changed([*sent.items()], [*arrived.items()])
    if isinstance(arrived, list | tuple):
        return not isinstance(sent, list | tuple) or any(map(_is_changed, sent, arrived))
    if arrived is None:
        # Such as a number that is not finite.
        return sent is not None
    if isinstance(arrived, bytes):
        # Text is read as base64.
        return isinstance(sent, str)
    return isinstance(arrived, str) and not isinstance(sent, str)
