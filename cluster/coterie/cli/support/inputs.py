"""The input of commands, from files or standard input."""

from __future__ import annotations

import io
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import click

from coterie import text

STANDARD_INPUT = "-"


def read_bytes(file: str, parameter: str, bytes_max: int) -> bytes:
    """Read the file that a parameter names; `-` is standard input.

    Raises:
        click.UsageError: it cannot be read, is too large, or is a terminal.
    """
    with _reading(file, parameter):
        if file != STANDARD_INPUT:
            return text.read_bytes(Path(file), bytes_max)
        if sys.stdin.isatty():
            raise click.UsageError(f"missing {parameter}: use an argument, or standard input")
        return text.read_limited(sys.stdin.buffer, bytes_max)


def read_text(file: str, parameter: str, bytes_max: int = text.FILE_BYTES_MAX) -> str:
    """Do the same as `read_bytes`, and also refuse a file that is not UTF-8."""
    with _reading(file, parameter):
        return text.decoded(read_bytes(file, parameter, bytes_max))


def lines_of(content: str) -> list[str]:
    """Return the lines of a text, without the blank ones at its end."""
    # `splitlines` would also split at characters that a JSON string may contain, such as U+2028.
    lines = [line.removesuffix("\n") for line in io.StringIO(content, newline=None)]
    while lines and not lines[-1].strip():
        lines.pop()
    return lines


@contextmanager
def _reading(file: str, parameter: str) -> Iterator[None]:
    name = "standard input" if file == STANDARD_INPUT else file
    try:
        yield
    except OSError as error:
        raise click.BadParameter(f"{name}: {error.strerror}", param_hint=parameter) from None
    except ValueError as error:
        raise click.BadParameter(f"{name} {error}", param_hint=parameter) from None
