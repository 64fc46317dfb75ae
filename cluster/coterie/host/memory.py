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


def used_bytes(needed: int) -> int:
    """Return the memory that this process uses.

    Python does not return all memory after objects are deleted, but uses it for new ones, so the resident
    memory alone could be too large for ever.

    Args:
        needed: maximum that the present objects can need.
    """
    return min(resident_bytes(), needed)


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
