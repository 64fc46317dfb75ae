"""Pages of long lists.

An object can be large, such as a lock with ten thousand waiters, and a page is created without
yielding to the event loop. A page therefore ends early if its objects are large.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Protocol, TypeVar

S = TypeVar("S")
T = TypeVar("T")

WEIGHT_MAX = 20_000
"""Maximum weight of a page; takes about ten milliseconds."""

STEPS_MAX = 5_000
"""Maximum number of objects and sessions that a search checks for one page; takes about as long."""

_CHUNK = 2


class Pageable(Protocol[T]):
    """A primitive that lists its objects by name."""

    def list(
        self, now_ms: int, *, prefix: str = "", after: str | None = None, limit: int = 100
    ) -> list[T]: ...


def _light(_row: Any) -> int:
    return 1


def prefixes_of(query: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the requested prefix, or those parts of it that the client may read, in order."""
    return query.get("prefixes") or (query["prefix"],)


def named(
    things: Pageable[T],
    now_ms: int,
    query: Mapping[str, Any],
    *,
    key: Callable[[T], str],
    weight: Callable[[T], int] = _light,
) -> tuple[list[T], str | None]:
    """Return a page for the query parameters `prefix`, `after` and `limit`; see `page`."""

    def fetch(after: str | None, limit: int) -> list[T]:
        rows: list[T] = []
        for prefix in prefixes_of(query):
            rows += things.list(now_ms, prefix=prefix, after=after, limit=limit - len(rows))
            if len(rows) == limit:
                break
        return rows

    return page(
        fetch,
        after=query["after"],
        limit=query["limit"],
        key=key,
        weight=weight,
    )


def scan(
    candidates: Iterable[tuple[str, int, S | None]],
    view: Callable[[S], T],
    *,
    limit: int,
    weight: Callable[[T], int],
) -> tuple[list[T], str | None]:
    """Return a page of search results, and the key after which the search continues, if it does.

    The page also ends after STEPS_MAX, even if it is empty.

    Args:
        candidates: in order, each with its key, the steps that its check took, and the object if it matches.
        view: returns the row of an object.
        limit, weight: see `page`.
    """
    rows: list[T] = []
    last, steps_left, weight_left = None, STEPS_MAX, WEIGHT_MAX
    for key, steps, match in candidates:
        if steps_left <= 0:
            return rows, last
        if match is not None:
            if len(rows) == limit:
                return rows, last
            row = view(match)
            weight_left -= weight(row)
            if rows and weight_left < 0:
                return rows, last
            rows.append(row)
        last, steps_left = key, steps_left - steps
    return rows, None


def page(
    fetch: Callable[[str | None, int], list[T]],
    *,
    after: str | None,
    limit: int,
    key: Callable[[T], str],
    weight: Callable[[T], int],
) -> tuple[list[T], str | None]:
    """Return a page of rows, and the key after which the next page starts; None if there is none.

    Args:
        fetch: returns rows in order, given a key to start after (or None) and their maximum number.
        after: start after this key.
        limit: maximum number of rows.
        key: returns the key of a row.
        weight: returns the number of entries in a row.
    """
    rows: list[T] = []
    left = WEIGHT_MAX
    while True:
        # One more row shows whether there is a next page.
        wanted = min(_CHUNK, limit + 1 - len(rows))
        found = fetch(after, wanted)
        for row in found:
            if rows and (len(rows) == limit or left < weight(row)):
                return rows, key(rows[-1])
            rows.append(row)
            left -= weight(row)
        if len(found) < wanted:
            return rows, None
        after = key(rows[-1])
