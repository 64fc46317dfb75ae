"""A log that never blocks its writers.

A write to standard error blocks while its reader is slow, as journald or a container runtime can be. In the
event loop, this would stop the node. So the lines wait in a bounded queue, and a thread writes them. If the
queue is full, new lines are dropped and counted.
"""

from __future__ import annotations

import io
import os
import select
import threading
from collections.abc import Callable
from typing import Final

LENGTH_MAX: Final = 8 << 20
"""Characters that may wait."""


class LogQueue(io.TextIOBase):
    """A text stream whose thread writes to a file descriptor. Any thread may use it.

    Args:
        describe_gap: returns the line that reports a number of dropped lines.

    Attributes:
        dropped: number of lines that did not fit, or that the descriptor has refused.
    """

    def __init__(
        self, descriptor: int, describe_gap: Callable[[int], str], *, length_max: int = LENGTH_MAX
    ) -> None:
        self._describe_gap = describe_gap
        self.dropped = 0
        self._descriptor = descriptor
        self._length_max = length_max
        self._texts: list[str] = []
        # It includes the texts that the thread is writing.
        self._length = 0
        self._changed = threading.Condition()
        threading.Thread(target=self._run, name="log", daemon=True).start()

    def write(self, text: str, *, is_routine: bool = False) -> int:
        """Queue a text, or drop it.

        Args:
            is_routine: it may use only half of the queue, so that a flood leaves room for rare events.
        """
        with self._changed:
            if self._length + len(text) > self._length_max // (2 if is_routine else 1):
                self.dropped += text.count("\n")
            else:
                self._texts.append(text)
                self._length += len(text)
                self._changed.notify_all()
        return len(text)

    def drain(self, timeout_s: float) -> bool:
        """Wait until all texts are written; return False if the time has run out."""
        with self._changed:
            return self._changed.wait_for(lambda: not self._length, timeout_s)

    def isatty(self) -> bool:
        """Return whether the descriptor is a terminal."""
        return os.isatty(self._descriptor)

    def _run(self) -> None:
        reported = 0
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._texts)
                texts, self._texts = self._texts, []
            # One write for all: after each, this thread may wait 5 ms for the interpreter.
            text = "".join(texts)
            lost = self._write_all(text.encode(errors="backslashreplace")).count(b"\n")
            with self._changed:
                self._length -= len(text)
                self.dropped += lost
                if not lost and self.dropped > reported:
                    self.write(self._describe_gap(self.dropped - reported))
                    reported = self.dropped
                self._changed.notify_all()

    def _write_all(self, data: bytes) -> bytes:
        """Write the data; return the rest after an error, such as a full disk or a closed pipe."""
        rest = memoryview(data)
        while rest:
            try:
                rest = rest[os.write(self._descriptor, rest) :]
            except BlockingIOError:
                # Another process shares the descriptor, and has made it non-blocking.
                select.select([], [self._descriptor], [])
            except OSError:
                break
        return bytes(rest)
