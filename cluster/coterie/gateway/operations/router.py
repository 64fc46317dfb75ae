"""Find the route of a path."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final, Generic, TypeVar
from urllib.parse import unquote

T = TypeVar("T")

_WORD_LENGTH_MAX: Final = 3 * 16
"""Of a fixed word, with every letter encoded. Longer segments are not decoded, because that is slow."""


class Router(Generic[T]):
    """Finds the handlers of a path, by method.

    A name in braces stands for one whole segment of any text, even none. A fixed word takes
    precedence over a name, method by method.

    Args:
        rows: method, path with names in braces, and handler.
    """

    __slots__ = ("_root",)

    def __init__(self, rows: Iterable[tuple[str, str, T]]):
        self._root: _Branch[T] = _Branch()
        for method, path, leaf in rows:
            branch = self._root
            for segment in path.split("/"):
                word = None if segment.startswith("{") else segment
                branch = branch.below.setdefault(word, _Branch())
            branch.methods[method] = leaf
        self._root.share()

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
