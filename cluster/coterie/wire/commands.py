"""Encode and decode commands.

A decoded command is valid: every field has the right type, range and length. On the wire, it is a
CBOR array that starts with the number of the command.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from functools import cache, reduce
from itertools import chain
from operator import attrgetter, or_
from typing import Any

import msgspec

from coterie.api import limits
from coterie.api.contract import COMMANDS
from coterie.api.schema import levels
from coterie.api.schema.base import Command
from coterie.wire import cbor
from coterie.wire.cbor import WireError

COMMAND_BYTES_MAX = 1024 * 1024 + 64 * 1024
"""The limit of one command, such as a put of many jobs. tests/node/test_entry_size.py checks that each entry then fits into an append."""

_DEPTH_MAX = 8

_KINDS: dict[int, type[Command]] = {
    kind.__struct_config__.tag: kind  # type: ignore[misc]  # the tags of commands are integers
    for kind in COMMANDS
}

_CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f]")

# For several commands, msgspec selects the type of each itself. For a single one, it would analyse
# the union at each call.
_Row: type[Any] = msgspec.defstruct(
    "_Row",
    [("commands", tuple[reduce(or_, COMMANDS), ...])],  # type: ignore[misc]
    frozen=True,
    array_like=True,
    forbid_unknown_fields=True,
)


class NewerThanLevel(WireError):
    """The command, or one of its fields, cannot be written at the level of the cluster."""


class Codec:
    """Encodes and decodes commands at one feature level. Use `at`, which keeps one for each level.

    Commands and fields that are newer than the level are refused, as by a version that does not know
    them.
    """

    def __init__(self, level: int) -> None:
        self._level = level
        self._is_earlier = level < levels.LEVEL
        # Commands that can contain something newer are missing here, so that the others need no test.
        self._least = {
            kind: _least_size(kind)
            for kind in COMMANDS
            if not (self._is_earlier and levels.is_changed(kind))
        }

    def encode(self, command: Command) -> bytes:
        """Encode one command.

        Ranges are not checked here: the gateway checks them, and a command with an invalid value has
        the outcome Undecodable on every node.

        Raises:
            NewerThanLevel: the level does not have this command, or a field with another value than
                its default.
            WireError: a text cannot be encoded as UTF-8.
        """
        least = self._least.get(type(command))
        try:
            if least is None:
                return self._encode_changed(command)
            values = [*msgspec.to_builtins(command, builtin_types=_BYTES)]
            while values[-1] is None and len(values) > least:
                values.pop()  # An optional field that is not used takes no space in the log.
            return cbor.encode_plain(values)
        except NewerThanLevel:
            raise
        except (TypeError, ValueError, OverflowError) as error:
            raise WireError(f"{type(command).__name__} cannot be encoded: {error}") from error

    def _encode_changed(self, command: Command) -> bytes:
        needed = levels.needed_by(command)
        if needed > self._level:
            raise NewerThanLevel(
                f"this request needs level {needed}, and the cluster has level {self._level}"
            )
        return cbor.encode(levels.plain(command, self._level))

    def decode(self, data: bytes | memoryview) -> Command:
        """Decode one command.

        Raises:
            WireError: the data is not a command known at this level. No other exception is raised.
        """
        return self._made(cbor.decode(data, max_bytes=COMMAND_BYTES_MAX, max_depth=_DEPTH_MAX))

    def decode_each(self, bodies: Sequence[bytes]) -> list[Command | None]:
        """Decode several commands in a third of the time; None for an invalid one."""
        if len(bodies) == 1:
            # With a single command, decoding it as a row takes longer.
            try:
                return [self.decode(bodies[0])]
            except WireError:
                return [None]
        values = cbor.decode_each(bodies, max_bytes=COMMAND_BYTES_MAX, max_depth=_DEPTH_MAX)
        try:
            row = cbor.convert((values,), _Row)
            if self._is_earlier:
                self._refuse_newer(values, row.commands)
            _check_texts(row.commands)
            return list(row.commands)
        except WireError:
            # An invalid command makes the whole row fail: decode each separately.
            return [self._made_or_none(value) for value in values]

    def _made_or_none(self, value: object) -> Command | None:
        try:
            return self._made(value)
        except WireError:
            return None

    def _made(self, value: object) -> Command:
        if type(value) is not list or not value or type(value[0]) is not int:
            raise WireError("a command must be an array that starts with its number")
        kind = _KINDS.get(value[0])
        if kind is None:
            raise WireError(f"unknown command number {value[0]}")
        command = cbor.convert(value, kind)
        if self._is_earlier:
            self._refuse_newer(value, command)
        _check_texts((command,))
        return command

    def _refuse_newer(self, encoded: object, decoded: object) -> None:
        if not levels.fits(encoded, decoded, self._level):
            raise WireError("a command or one of its fields is newer than the cluster's level")


at = cache(Codec)
"""Return the codec of a level."""


def encode(command: Command) -> bytes:
    """Encode one command at the newest level; see `Codec.encode`."""
    return at(levels.LEVEL).encode(command)


def decode(data: bytes | memoryview) -> Command:
    """Decode one command at the newest level; see `Codec.decode`."""
    return at(levels.LEVEL).decode(data)


def _check_texts(commands: Iterable[Command]) -> None:
    texts = [_texts_of(type(command))(command) for command in commands]
    names = [*filter(None, chain.from_iterable(texts))]
    # Nearly all names are plain ASCII, and their type already limits the length.
    joined = "".join(names)
    if not (joined.isascii() and joined.isprintable()):
        for name in names:
            _check_text(name)


@cache
def _texts_of(kind: Any) -> Callable[[Command], Iterable[str | None]]:
    """Return the function that returns the names in a command of this type."""
    if kind.texts and kind.texts_inside is Command.texts_inside:
        return attrgetter(kind.texts[0], *kind.texts)  # With one field, it would return no tuple.
    return lambda command: [*command.texts_inside(), *(getattr(command, one) for one in kind.texts)]


def is_name(text: str) -> bool:
    """Return whether a command can contain this text as a name."""
    try:
        _check_text(text)
    except (WireError, UnicodeEncodeError):
        return False
    return 0 < len(text) <= limits.NAME_BYTES_MAX


def _check_text(name: str) -> None:
    if name.isascii() and name.isprintable():
        return
    if len(name.encode()) > limits.NAME_BYTES_MAX:
        raise WireError(f"a name has more than {limits.NAME_BYTES_MAX} bytes of UTF-8")
    if _CONTROL.search(name):
        raise WireError("a name contains control characters")


def _least_size(kind: type[Command]) -> int:
    """Return the length of a command's array without the last fields whose default is None."""
    fields = enumerate(msgspec.structs.fields(kind), 2)
    return max((size for size, field in fields if field.default is not None), default=2)


_BYTES = (bytes, bytearray)
