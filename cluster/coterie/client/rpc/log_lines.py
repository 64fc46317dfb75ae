"""Keep each message of the client's log on one line.

The message of an error can contain a part of a job's body. With a line break, the client that has put the job could
forge a line of the log. With an escape sequence, it could control the terminal of the reader.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from contextlib import suppress

from coterie.api.schema.fields import printable


def escape_arguments(record: logging.LogRecord) -> bool:
    """Escape the control characters in the arguments of a record. As a filter, it keeps every record."""
    if isinstance(record.args, tuple):
        record.args = tuple(map(_escaped, record.args))
    return True


def _escaped(argument: object) -> object:
    # If the `__str__` of an error raises, the handler reports that. An exception of a filter would reach the worker.
    with suppress(Exception):
        if not (text := str(argument)).isprintable():
            return printable(text)
    return argument


def first_few(names: Sequence[str], count: int) -> str:
    """Return the first names for a log, and the number of the others."""
    rest = f" and {len(names) - count} more" if len(names) > count else ""
    return ", ".join(names[:count]) + rest
