"""A small file system that really fills up. It needs Linux, but no privileges."""

from __future__ import annotations

import contextlib
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

_SCRIPT = """
mount -t tmpfs -o "size=$2" tmpfs "$1" && echo mounted &&
while read -r size; do mount -o "remount,size=$size" "$1"; done
"""


class CannotMountError(Exception):
    """This user may not mount a file system, even in a namespace."""


@contextlib.contextmanager
def small_disk(link: Path, size: int) -> Iterator[Callable[[int], object]]:
    """Create a link to an empty file system of `size` bytes in memory, and yield a function that changes its size.

    It is mounted in a namespace of its own, which ends with the block or with this process.

    Raises:
        CannotMountError: the system does not allow that.
    """
    pipe, unshare = subprocess.PIPE, ("unshare", "--map-root-user", "--mount")
    with (
        tempfile.TemporaryDirectory() as folder,
        subprocess.Popen(
            [*unshare, "sh", "-c", _SCRIPT, "sh", folder, str(size)],
            stdin=pipe,
            stdout=pipe,
            text=True,
        ) as owner,
    ):
        sizes = owner.stdin
        assert sizes is not None
        assert owner.stdout is not None
        if not owner.stdout.readline():
            raise CannotMountError("this user cannot mount a file system")
        link.parent.mkdir(parents=True, exist_ok=True)
        link.symlink_to(f"/proc/{owner.pid}/root{folder}")
        yield lambda size: print(size, file=sizes, flush=True)
