"""The memory limit of a node."""

from __future__ import annotations

import platform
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


@pytest.mark.skipif(
    platform.libc_ver()[0] != "glibc", reason="other allocators have no malloc_trim"
)
def test_freed_memory_is_returned() -> None:
    """The few blocks that remain would keep all others resident."""
    memory.release_freed()
    resident = memory.ResidentMemory(surplus_max=10_000_000)
    blocks = [b"%50000d" % number for number in range(800)]
    full = resident.measure(sum(map(len, blocks)))
    blocks = blocks[::-100]
    assert resident.measure(sum(map(len, blocks))) < full - 20_000_000
