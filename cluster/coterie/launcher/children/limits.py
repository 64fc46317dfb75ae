"""When a healthy child is replaced, for example because a library leaks memory."""

from __future__ import annotations

from typing import NamedTuple

# Less than any child needs. Celery reads a plain number as KiB, and such a number would replace the child after each job.
MEMORY_BYTES_MIN = 16 << 20


class ChildLimits(NamedTuple):
    """A child is replaced between two jobs: after this many attempts, or once it has used more than this memory."""

    jobs: int | None = None
    memory_bytes: int | None = None

    def checked(self) -> ChildLimits:
        """Return these limits, or raise `ValueError`."""
        if self.jobs is not None and self.jobs < 1:
            raise ValueError(f"invalid maximum of attempts per child: {self.jobs}; use 1 or more")
        if self.memory_bytes is not None and self.memory_bytes < MEMORY_BYTES_MIN:
            raise ValueError(
                f"invalid --max-memory-per-child: {self.memory_bytes} bytes; use at least 16MiB, and add a unit"
            )
        return self

    def reached_by(self, jobs: int, peak_bytes: int) -> str | None:
        """Return the reason to replace a child, or None."""
        if self.memory_bytes is not None and peak_bytes > self.memory_bytes:
            return f"it has used {peak_bytes >> 20} MiB of memory"
        if self.jobs is not None and jobs >= self.jobs:
            return f"it has run {jobs} job{'s' * (jobs > 1)}"
        return None
