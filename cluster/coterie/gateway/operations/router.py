"""Find the route of a path."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final, Generic, TypeVar
from urllib.parse import unquote

T = TypeVar("T")

_WORD_LENGTH_MAX: Final = 3 * 16
"""Of a fixed word, with every letter encoded. Longer segments are not decoded, because that is slow."""

_NAME_AT: Final = 3
"""The segment in which most paths have their only name."""


class Router(Generic[T]):
    """Finds the handlers of a path, by method.

    A name in braces stands for one whole segment of any text, even none. A fixed word takes
    precedence over a name, method by method.

    Args:
        rows: method, path with names in braces, and handler.
    """

    __slots__ = ("_plans", "_root", "_words")

    def __init__(self, rows: Iterable[tuple[str, str, T]]):
        self._root: _Branch[T] = _Branch()
        # Handler and field by the segments of a path, with the method in place of its only name.
        self._plans: dict[tuple[str, ...], tuple[T, str]] = {}
        # Fixed words in that position.
        self._words: set[str] = set()
        for method, path, leaf in rows:
            branch, segments = self._root, path.split("/")
            for segment in segments:
                word = None if segment.startswith("{") else segment
                branch = branch.below.setdefault(word, _Branch())
            branch.methods[method] = leaf
            first = segments[_NAME_AT] if len(segments) > _NAME_AT else ""
            if not first.startswith("{"):
                self._words.add(first)
            elif path.count("{") == 1:
                segments[_NAME_AT] = method
                self._plans[tuple(segments)] = leaf, first[1:-1]
        self._root.share()

    def find_plain(self, method: str, path: str) -> tuple[T, dict[str, str]] | None:
        """Return the handler and the decoded name of a usual path, such as /v1/locks/orders%2F1/acquire.

        This is faster than `find` with a `PathReader`. For all other paths, it returns None.
        """
        segments = path.split("/")
        if len(segments) <= _NAME_AT:
            return None
        name, segments[_NAME_AT] = segments[_NAME_AT].replace("%2F", "/"), method
        plan = self._plans.get(tuple(segments))
        if plan is None or "%" in name or name in self._words or not name.isascii():
            return None
        return plan[0], {plan[1]: name}

    def find(self, path: str) -> Mapping[str, T]:
        """Return the handlers of a path by method; none if the path is unknown.

        Args:
            path: still percent-encoded. An encoded letter is the same as the letter (RFC 3986,
                section 6.2.2).
        """
        branch = self._root
        for segment in path.split("/"):
            is_encoded = "%" in segment and len(segment) <= _WORD_LENGTH_MAX
            word = unquote(segment, "latin-1") if is_encoded else segment
            found = branch.below.get(word) or branch.below.get(None)
            if found is None:
                return {}
            branch = found
        return branch.methods


class _Branch(Generic[T]):
    __slots__ = ("below", "methods")

    def __init__(self) -> None:
        self.below: dict[str | None, _Branch[T]] = {}
        self.methods: dict[str, T] = {}

    def share(self) -> None:
        """Add the handlers below a name to the fixed words beside it."""
        named = self.below.get(None)
        for word, branch in self.below.items():
            if named is not None and word is not None:
                branch.inherit(named)
            branch.share()

    def inherit(self, other: _Branch[T]) -> None:
        """Add the handlers of another branch, except for methods that have one here."""
        self.methods = other.methods | self.methods
        for word, branch in other.below.items():
            self.below.setdefault(word, _Branch()).inherit(branch)
