"""Limit and measure the memory of processes together with their children, as a container does."""

from __future__ import annotations

import contextlib
import os
import time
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
                    cleanup.callback(_remove, group)
                    (group / file).write_text(str(limit))
                    processes = group / "cgroup.procs"
        yield processes


def _remove(group: Path) -> None:
    # The child of a killed node ends a moment after it.
    deadline_s = time.monotonic() + 10
    while (group / "cgroup.procs").read_text() and time.monotonic() < deadline_s:
        time.sleep(0.05)
    group.rmdir()


def oom_kills(processes: Path) -> int:
    """Return how many processes the kernel has killed for memory, given the file from `control_group`."""
    files = (processes.with_name(name) for name in ("memory.events", "memory.oom_control"))
    lines = next(filter(Path.exists, files)).read_text().splitlines()
    return sum(int(line.split()[1]) for line in lines if line.startswith("oom_kill "))


def proportional_bytes(pid: int) -> int:
    """Return the summed PSS of a process and its children; 0 if it has ended."""
    try:
        children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
        own = int(Path(f"/proc/{pid}/smaps_rollup").read_text().partition("Pss:")[2].split()[0])
    except (OSError, IndexError):
        return 0
    return (own << 10) + sum(proportional_bytes(int(child)) for child in children)
