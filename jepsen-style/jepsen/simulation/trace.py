"""The trace of a run, and a hash to check that a run can be repeated.

The simulation must not depend on whether lines are kept.
"""

from __future__ import annotations

import zlib


class Trace:
    """Lines for people, and a hash of the run.

    The hash covers every step and every sent byte, even if no lines are kept. Two runs with the
    same hash were equal.
    """

    __slots__ = ("hash", "lines", "tail_max")

    def __init__(self, *, keep: bool = False, tail_max: int | None = None) -> None:
        """With `keep`, keep all lines; otherwise, the last `tail_max`."""
        self.hash = 0
        self.lines: list[str] | None = [] if keep else None
        self.tail_max = tail_max

    @property
    def wanted(self) -> bool:
        """Return whether lines are kept, so that others need not be created."""
        return self.lines is not None

    def mark(self, time_us: int, what: bytes) -> None:
        """Add a step to the hash."""
        self.hash = zlib.crc32(what, zlib.crc32(b"%d" % time_us, self.hash))

    def log(self, time_us: int, who: str, text: str) -> None:
        """Add a line: virtual time, actor, event."""
        if self.lines is None:
            return
        self.lines.append(f"{time_us / 1e6:10.6f}  {who:<8} {text}")
        if self.tail_max is not None and len(self.lines) > 2 * self.tail_max:
            del self.lines[: -self.tail_max]

    def text(self) -> str:
        """Return all kept lines in order."""
        lines = self.lines or []
        if self.tail_max is not None:
            lines = lines[-self.tail_max :]
        return "\n".join(lines)
