"""Sizes of values in memory, which are the same on every node."""

from __future__ import annotations

from coterie.api.failures import LastError


def text_bytes(*texts: str | None) -> int:
    """Return the maximum memory of the characters of texts. One wide character makes all of them wide."""
    size = 0
    for text in texts:
        if text:
            size += len(text) if text.isascii() else 4 * len(text)
    return size


def error_bytes(error: LastError | None) -> int:
    """Return the memory of the last error of a job or a task."""
    return 0 if error is None else 250 + text_bytes(error.type, error.message, error.worker)
