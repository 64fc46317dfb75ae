"""When a healthy child is replaced, for example because a library leaks memory."""

from __future__ import annotations

from typing import NamedTuple


class ChildLimits(NamedTuple):
    """A child is replaced between two jobs: after this many attempts, or once it has used more than this memory."""

    jobs: int | None = None
    memory_bytes: int | None = None

    def reached_by(self, jobs: int, peak_bytes: int) -> str | None:
        """Return the reason to replace a child, or None."""
        if self.memory_bytes is not None and peak_bytes > self.memory_bytes:
            return f"it has used {peak_bytes >> 20} MiB of memory"
        if self.jobs is not None and jobs >= self.jobs:
            return f"it has run {jobs} job{'s' * (jobs > 1)}"
        return None
