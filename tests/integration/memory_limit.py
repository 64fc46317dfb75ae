"""Limit and measure the memory of processes together with their children, as a container does."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path


@contextlib.contextmanager
def control_group(name: str, limit: int) -> Iterator[Path | None]:
    """Yield the file that takes the process ids of a new cgroup within our own; None if the machine gives none."""
    with contextlib.ExitStack() as cleanup:
        processes = None
        for line in Path("/proc/self/cgroup").read_text().splitlines():
            _, controllers, path = line.split(":", 2)
            own = Path("/sys/fs/cgroup", controllers, path.lstrip("/"))
            file = "memory.limit_in_bytes" if controllers else "memory.max"
            if processes is None and (own / file).exists():
                with contextlib.suppress(OSError):
                    (group := own / f"coterie-test-{os.getpid()}-{name}").mkdir()
                    cleanup.callback(group.rmdir)
                    (group / file).write_text(str(limit))
                    processes = group / "cgroup.procs"
        yield processes


def proportional_bytes(pid: int) -> int:
    """Return the summed PSS of a process and its children; 0 if it has ended."""
    try:
        children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
        own = int(Path(f"/proc/{pid}/smaps_rollup").read_text().partition("Pss:")[2].split()[0])
    except (OSError, IndexError):
        return 0
    return (own << 10) + sum(proportional_bytes(int(child)) for child in children)
