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
from collections import deque
from collections.abc import Callable
from typing import Final

LENGTH_MAX: Final = 8 << 20
"""Characters that may wait."""

_WRITE_LENGTH: Final = 32 << 10
"""Characters in one write. After each, the thread may wait 5 ms for the interpreter, so single lines are too slow."""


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
        # Each text, and whether it is routine.
        self._texts: deque[tuple[str, bool]] = deque()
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
                self._texts.append((text, is_routine))
                self._length += len(text)
                self._changed.notify_all()
        return len(text)

    def drain(self, timeout_s: float) -> bool:
        """Wait until all texts are written; return False if the time has run out."""
        with self._changed:
            return self._changed.wait_for(lambda: not self._length, timeout_s)

    def finish(self, timeout_s: float) -> None:
        """Wait before the process ends. If the reader is slow, drop routine lines, so that it gets the last others."""
        if not self.drain(timeout_s / 4):
            with self._changed:
                routine = [text for text, is_routine in self._texts if is_routine]
                self._texts = deque(each for each in self._texts if not each[1])
                self._length -= sum(map(len, routine))
                self.dropped += len(routine)
            self.drain(timeout_s * 3 / 4)

    def isatty(self) -> bool:
        """Return whether the descriptor is a terminal."""
        return os.isatty(self._descriptor)

    def _run(self) -> None:
        reported, separator = 0, b""
        while True:
            text = self._take()
            rest = self._write_all(separator + text.encode(errors="backslashreplace"))
            lost = min(rest.count(b"\n"), text.count("\n"))
            # An error may have cut a line.
            separator = b"\n" if rest else b""
            with self._changed:
                self._length -= len(text)
                self.dropped += lost
                if not lost and self.dropped > reported:
                    self.write(self._describe_gap(self.dropped - reported))
                    reported = self.dropped
                self._changed.notify_all()

    def _take(self) -> str:
        """Wait for texts, and remove those for one write."""
        texts, length = [], 0
        with self._changed:
            self._changed.wait_for(lambda: self._texts)
            while self._texts and length < _WRITE_LENGTH:
                texts.append(self._texts.popleft()[0])
                length += len(texts[-1])
        return "".join(texts)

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
