"""The memory limit of a node."""

from __future__ import annotations

from pathlib import Path

import pytest

from coterie.host import memory
from coterie.host.memory import available_bytes


@pytest.mark.parametrize(
    ("files", "limit"),
    [
        ({"proc/self/cgroup": "0::/\n", "sys/fs/cgroup/memory.max": "1000\n"}, 1_000),
        (
            {
                "proc/self/cgroup": "0::/system.slice/coterie.service\n",
                "sys/fs/cgroup/system.slice/memory.max": "2000\n",
                "sys/fs/cgroup/system.slice/coterie.service/memory.max": "max\n",
            },
            2_000,
        ),
        (
            {
                "proc/self/cgroup": "5:memory:/docker/ab\n1:cpu:/docker/ab\n",
                "sys/fs/cgroup/memory/memory.limit_in_bytes": "3000\n",
            },
            3_000,
        ),
    ],
)
def test_limit_of_the_container(tmp_path: Path, files: dict[str, str], limit: int) -> None:
    """Of both versions of cgroups, on the host and in a container."""
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert available_bytes(tmp_path) == limit


def test_memory_of_the_machine(tmp_path: Path) -> None:
    """Without a container."""
    assert available_bytes(tmp_path) > 2**20


def test_freed_memory_counts_as_free() -> None:
    """Although the process may not return it."""
    used = memory.used_bytes(2**60)
    assert used > 2**20
    assert memory.used_bytes(1_000) == 1_000
