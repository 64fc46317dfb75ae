"""Percentiles, tables, and a description of the machine."""

from __future__ import annotations

import math
import os
import platform
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Iterable, Sequence
from importlib import metadata
from pathlib import Path
from statistics import median
from time import perf_counter_ns, strftime


def percentile(ordered: Sequence[float], share: float) -> float:
    """Return the smallest value that is not exceeded by a share of all values (nearest rank)."""
    return ordered[max(0, math.ceil(share * len(ordered)) - 1)]


def spread(ratios: Sequence[float]) -> str:
    """Return the median and the range."""
    return f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"


def progress(text: str) -> None:
    """Print a line that is not part of the report."""
    print(text, file=sys.stderr, flush=True)


def table(head: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    """Return a Markdown table; all columns except for the first are right-aligned."""
    lines = [list(head), ["---", *("---:" for _ in head[1:])]]
    lines += [[str(cell) for cell in row] for row in rows]
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)


def sync_us(folder: Path, count: int = 300) -> dict[str, float]:
    """Return the time of a small append with `fdatasync` in a folder, in microseconds."""
    costs = []
    with tempfile.NamedTemporaryFile(dir=folder) as file:
        for _ in range(count):
            started = perf_counter_ns()
            os.write(file.fileno(), b"\0" * 256)
            os.fdatasync(file.fileno())
            costs.append((perf_counter_ns() - started) / 1000)
    costs.sort()
    return {"p50": percentile(costs, 0.5), "p99": percentile(costs, 0.99)}


NOT_OPTIMIZED = "built without profile-guided optimization"


def python_build() -> str:
    """Return the package of this Python, or else whether its build was optimized. Debian's is, although its options do not show that."""
    owner = _output_of(["dpkg-query", "--search", os.path.realpath(sys.executable)])
    if owner is not None and owner.startswith("python3"):
        system = platform.freedesktop_os_release()
        return f"package of {system['ID'].title()} {system.get('VERSION_ID', '')}".strip()
    options = sysconfig.get_config_var("CONFIG_ARGS") or ""
    return (
        "built with profile-guided optimization"
        if "--enable-optimizations" in options
        else NOT_OPTIMIZED
    )


def machine(folder: Path, repository: Path) -> dict[str, object]:
    """Return a description of the machine: processor, kernel, disk, versions."""
    known = ("aiohttp", "cbor2", "msgspec", "pysyncobj", "uvloop")
    return {
        "date": strftime("%Y-%m-%d"),
        "processors": os.cpu_count(),
        "processor": _processor(),
        "kernel": platform.release(),
        "file_system": _output_of(["stat", "--file-system", "--format=%T", str(folder)]),
        "fdatasync_us": sync_us(folder),
        "load_average": os.getloadavg(),
        "python": f"{platform.python_version()} ({python_build()})",
        "commit": _output_of(["git", "-C", str(repository), "describe", "--always", "--dirty"]),
        **{name: _version(name) for name in known},
    }


def _processor() -> str:
    for line in Path("/proc/cpuinfo").read_text().splitlines():
        if line.startswith("model name"):
            return line.partition(":")[2].strip()
    return platform.machine()


def _output_of(command: Sequence[str]) -> str | None:
    try:
        done = subprocess.run(command, capture_output=True, text=True, check=True, timeout=10)
    except (OSError, subprocess.SubprocessError):
        return None
    return done.stdout.strip()


def _version(name: str) -> str | None:
    try:
        return metadata.version(name)
    except metadata.PackageNotFoundError:
        return None
