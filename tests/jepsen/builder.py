"""Histories written by hand: requests, responses and their times."""

from __future__ import annotations

from typing import Any

from jepsen.history import Line, Type

MS = 1_000_000


class Asked:
    """A request without a response yet."""

    def __init__(self, process: int, f: str, key: str, node: str) -> None:
        self.process = process
        self.f = f
        self.key = key
        self.node = node


class HistoryBuilder:
    """A history with its own clock.

    Attributes:
        lines: all lines so far.
        now_ms: time since the start.
    """

    def __init__(self) -> None:
        self.lines: list[Line] = []
        self.now_ms = 0.0
        self._processes = 0

    def wait(self, ms: float) -> None:
        """Advance the time."""
        self.now_ms += ms

    def begin(self, f: str, key: str = "", /, node: str = "n1", **value: Any) -> Asked:
        """Add a request."""
        self._processes += 1
        asked = Asked(self._processes, f, key, node)
        self._note(asked, Type.INVOKE, value)
        return asked

    def ok(self, asked: Asked, /, **answer: Any) -> None:
        """Add its successful response."""
        self._note(asked, Type.OK, answer)

    def refuse(self, asked: Asked, code: str, /, **problem: Any) -> None:
        """Add its refusal."""
        self._note(asked, Type.FAIL, {"code": code, **problem}, error=code)

    def lose(self, asked: Asked) -> None:
        """The client never receives a response."""
        self._note(asked, Type.INFO, None, error="late")

    def did(
        self, f: str, key: str = "", asked: dict[str, Any] | None = None, /, **answer: Any
    ) -> None:
        """Add a request with an immediate response."""
        self.ok(self.begin(f, key, **(asked or {})), **answer)

    def was_refused(self, f: str, key: str, code: str, /, **value: Any) -> None:
        """Add a request with an immediate refusal."""
        self.refuse(self.begin(f, key, **value), code)

    def session(self, name: str, ttl_ms: int = 10_000) -> None:
        """Open a session."""
        self.did("session.open", "", {"ttl_ms": ttl_ms}, session=name, ttl_ms=ttl_ms)

    def fact(self, f: str, key: str = "", /, **value: Any) -> None:
        """Add a fact without a client."""
        self._add(Line(len(self.lines), 0, -2, Type.INFO, f, key, value))

    def _note(self, asked: Asked, kind: Type, value: Any, error: str = "") -> None:
        self._add(
            Line(
                len(self.lines),
                0,
                asked.process,
                kind,
                asked.f,
                asked.key,
                value,
                asked.node,
                error,
            )
        )

    def _add(self, line: Line) -> None:
        self.now_ms += 1
        made = Line(
            line.index,
            int(self.now_ms * MS),
            line.process,
            line.type,
            line.f,
            line.key,
            line.value,
            line.node,
            line.error,
        )
        self.lines.append(made)
