"""Change the clocks of a node by libfaketime (Debian package `libfaketime`).

The *wall* clock can be changed at any time: it jumps, or runs at another rate. The *monotonic*
clock must never go back, so its rate is set before the process starts, and does not change.

Coterie guarantees that no wall clock affects a session. A leader whose monotonic clock runs fast or
slow measures TTLs by it: at a rate of r, a TTL lasts 1/r of its length in real time, and checkers
must allow this.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

_PLACES: Final = (
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/faketime/libfaketimeMT.so.1",
    "/usr/local/lib/faketime/libfaketimeMT.so.1",
    "/usr/lib64/faketime/libfaketimeMT.so.1",
)


_SHARED: Final = Path("/dev/shm")


def find() -> Path | None:
    """Return the library for programs with threads; None if it is not installed."""
    return next((Path(place) for place in _PLACES if Path(place).exists()), None)


class NodeClock:
    """The clocks of one node.

    Args:
        file: contains the time; the node's process reads it about once a second.

    Attributes:
        monotonic_rate: rate for the next process; 1.0 does not change the monotonic clock.
    """

    def __init__(self, file: Path):
        self._file = file
        self.monotonic_rate = 1.0

    def prepare(self) -> None:
        """Create the file with the correct time."""
        self._file.parent.mkdir(parents=True, exist_ok=True)
        self.reset_faults()

    def reset_faults(self) -> None:
        """Correct the wall clock. The monotonic clock keeps the rate of its process."""
        self.set_wall(offset_s=0)

    def set_wall(self, *, offset_s: float = 0.0, rate: float = 1.0) -> None:
        """Change the wall clock (within a second).

        Args:
            offset_s: difference to the correct time; negative if behind.
            rate: rate relative to the correct time, since the start of the process.
        """
        if self.monotonic_rate != 1.0:
            # The file sets both clocks, and the rate must not change while the process runs.
            rate, offset_s = self.monotonic_rate, 0.0
        text = f"{offset_s:+.3f}" + (f" x{rate:.4f}" if rate != 1.0 else "")
        fresh = self._file.with_suffix(".new")
        fresh.write_text(text + "\n", encoding="ascii")
        fresh.replace(self._file)

    def environ(self) -> dict[str, str]:
        """Return the environment variables for a new process, in addition to LD_PRELOAD."""
        self.reset_faults()
        environ = {
            "FAKETIME_TIMESTAMP_FILE": str(self._file),
            "FAKETIME_CACHE_DURATION": "1",
        }
        if self.monotonic_rate == 1.0:
            environ["FAKETIME_DONT_FAKE_MONOTONIC"] = "1"
            environ["DONT_FAKE_MONOTONIC"] = "1"
        return environ


def clear_after(pid: int) -> None:
    """Remove the shared memory of a killed process, which the library creates."""
    for name in (f"faketime_shm_{pid}", f"sem.faketime_sem_{pid}"):
        (_SHARED / name).unlink(missing_ok=True)
