"""Sizes of values in memory, which are the same on every node."""

from __future__ import annotations

from coterie.api import limits
from coterie.api.failures import LastError

WIDE_CHARACTER_BYTES = 6
"""For a text that is not ASCII. It also keeps a copy in UTF-8, once it has been encoded."""

_STRING_BYTES = 64


def text_bytes(*texts: str | None) -> int:
    """Return the memory of the characters of texts. One wide character makes all of them wide."""
    size = 0
    for text in texts:
        if text:
            size += len(text) if text.isascii() else WIDE_CHARACTER_BYTES * len(text)
    return size


def error_bytes(error: LastError | None, traceback: str | None = None) -> int:
    """Return the memory of an error beyond that of `without_texts`, which counts as part of its job or task."""
    if error is None:
        return 0
    size = max(0, text_bytes(error.type) - limits.SHORT_ERROR_TYPE_LENGTH)
    for text in error.message, error.worker, traceback:
        if text:
            size += _STRING_BYTES + text_bytes(text)
    return size


def without_texts(error: LastError) -> LastError:
    """Return the form of an error that always has room."""
    return LastError(error.type[: limits.SHORT_ERROR_TYPE_LENGTH], "", None, error.at_ms)
