"""Pages of long lists.

An object can be large, such as a lock with ten thousand waiters, and a page is created without
yielding to the event loop. A page therefore ends early if its objects have many entries or
many bytes. It must take much less than `time_share.SLOW_S`: after such a read, the node rests for five times as long.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import cache
from typing import Any, TypeVar

from coterie.gateway.replies.base import encode_json
from coterie.gateway.replies.derived import Convert, response_type
from coterie.machine.kernel.names import Sorted, with_prefix

S = TypeVar("S")
T = TypeVar("T")

WEIGHT_MAX = 20_000
"""Maximum weight of a page; takes about ten milliseconds."""

BYTES_MAX = 1024 * 1024
"""Maximum size of the rows of a page, as JSON. A larger row has its own page."""

STEPS_MAX = 5_000
"""Maximum number of objects and sessions that a search checks for one page; takes about as long."""

# The weight of one step of a search, and that of creating, converting and encoding one field of a row.
_STEP_WEIGHT = WEIGHT_MAX // STEPS_MAX
_FIELD_WEIGHT = 2


def prefixes_of(query: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the requested prefix, or those parts of it that the client may read, in order."""
    return query.get("prefixes") or (query["prefix"],)


def requested(names: Sorted, query: Mapping[str, Any]) -> Iterator[str]:
    """Iterate over the names that the query parameters `prefix` and `after` select."""
    for prefix in prefixes_of(query):
        yield from with_prefix(names, prefix, query["after"])


def scan(
    candidates: Iterable[tuple[str, int, S | None]],
    view: Callable[[S], T],
    *,
    limit: int,
    weight: Callable[[T], int],
) -> tuple[list[T], str | None]:
    """Return a page of search results, and the key after which the search continues, if it does.

    The page also ends after STEPS_MAX, even if it is empty. The steps and the fields of the rows count as weight too.

    Args:
        candidates: the examined objects in order, each with its key, the steps that its check took, and the object if it matches.
        view: returns the row of an object.
        limit: maximum number of rows.
        weight: returns the number of entries in a row.
    """
    rows: list[T] = []
    last, steps_left, weight_left, bytes_left = None, STEPS_MAX, WEIGHT_MAX, BYTES_MAX
    for key, steps, match in candidates:
        if steps_left <= 0 or weight_left <= 0:
            return rows, last
        if match is not None:
            if len(rows) == limit:
                return rows, last
            row = view(match)
            weight_left -= weight(row) + _FIELD_WEIGHT * _fields_of(row)
            bytes_left -= _json_bytes(row)
            if rows and (weight_left < 0 or bytes_left < 0):
                return rows, last
            rows.append(row)
        last, steps_left = key, steps_left - steps
        weight_left -= _STEP_WEIGHT * steps
    return rows, None


def _json_bytes(row: Any) -> int:
    """Return the size of a row in a response. Escapes can make a text six times as long."""
    convert = _converter(row.__class__)
    return len(encode_json(row if convert is None else convert(row)))


def _fields_of(row: object) -> int:
    return len(row if isinstance(row, tuple) else getattr(row, "__struct_fields__", ()))


@cache
def _converter(kind: type) -> Convert | None:
    return response_type(kind)[1]


def page(
    rows: Iterable[tuple[str, T]], limit: int, weight: Callable[[T], int] = lambda _: 1
) -> tuple[list[T], str | None]:
    """Like `scan`, for rows with their keys that are all wanted."""
    return scan(((key, 0, row) for key, row in rows), lambda row: row, limit=limit, weight=weight)
