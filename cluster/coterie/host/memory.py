"""How much memory a node may use, and how much it uses."""

from __future__ import annotations

import contextlib
import ctypes
import os
import resource
import sys
from pathlib import Path, PurePosixPath


def available_bytes(root: Path = Path("/")) -> int:
    """Return the memory limit of the container, or else the memory of the machine.

    Args:
        root: the root of the file system; only tests change it.
    """
    found = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    with contextlib.suppress(OSError):
        for line in (root / "proc/self/cgroup").read_text().splitlines():
            _, controllers, path = line.split(":", 2)
            if controllers not in {"", "memory"}:
                continue
            # Version 2 of cgroups has one tree for all controllers. In a container, the path may only
            # exist outside, and its limit is that of the root.
            tree, name = (
                ("", "memory.max") if not controllers else ("memory", "memory.limit_in_bytes")
            )
            group = PurePosixPath(path)
            for folder in (group, *group.parents):
                file = root / "sys/fs/cgroup" / tree / folder.relative_to("/") / name
                with contextlib.suppress(OSError, ValueError):
                    found.append(int(file.read_text()))
    return min(found)


class ResidentMemory:
    """Measures the resident memory, and returns freed memory to the system when there may be much of it.

    Args:
        surplus_max: growth of the uncounted memory, in bytes, that causes this.
    """

    def __init__(self, surplus_max: int) -> None:
        self._surplus_max = surplus_max
        self._least_surplus = resident_bytes()

    def measure(self, counted_bytes: int) -> int:
        """Return the resident bytes, given those that the state and the log need."""
        resident = resident_bytes()
        if resident - counted_bytes > self._least_surplus + self._surplus_max:
            release_freed()
            resident = resident_bytes()
            self._least_surplus = resident - counted_bytes
        self._least_surplus = min(self._least_surplus, resident - counted_bytes)
        return resident


def release_freed() -> None:
    """Return freed memory to the system. Otherwise, glibc keeps it for the thread that has allocated it."""
    if trim := getattr(ctypes.CDLL(None), "malloc_trim", None):
        trim(0)


def resident_bytes() -> int:
    """Return the resident memory of this process: its peak on macOS, and 0 if it is unknown."""
    if sys.platform == "darwin":
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    try:
        pages = int(Path("/proc/self/statm").read_text().split()[1])
    except OSError:
        return 0
    return pages * os.sysconf("SC_PAGE_SIZE")
