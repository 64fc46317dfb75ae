"""The queue of the log, with a real pipe."""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import TextIO

import pytest

from coterie.telemetry.log_queue import LogQueue

LINE = "x" * 999 + "\n"
LINES_MAX = 1_000


@pytest.fixture(params=["blocking", "non-blocking"])
def piped(request: pytest.FixtureRequest) -> Iterator[tuple[LogQueue, TextIO]]:
    """Return a queue, and the other end of its pipe."""
    reading, writing = os.pipe()
    os.set_blocking(writing, request.param == "blocking")
    queue = LogQueue(writing, "dropped {}\n".format, length_max=LINES_MAX * len(LINE))
    with open(reading, encoding="utf-8") as reader:  # noqa: PTH123 - a descriptor
        yield queue, reader
    assert queue.drain(60)
    os.close(writing)


def test_each_line_is_written_or_counted(piped: tuple[LogQueue, TextIO]) -> None:
    """A flood of routine lines leaves room for others."""
    queue, reader = piped
    for _ in range(2 * LINES_MAX):
        queue.write(LINE, is_routine=True)
    queue.write("a new leader\n")
    assert not queue.drain(0)
    assert queue.dropped > LINES_MAX
    written = reported = 0
    rare = []
    while written + reported < 2 * LINES_MAX or not rare:
        line = reader.readline()
        if line == LINE:
            written += 1
        elif line.startswith("dropped "):
            reported += int(line.split()[1])
        else:
            rare.append(line)
    assert (rare, reported) == (["a new leader\n"], queue.dropped)


def test_routine_lines_do_not_delay_the_last_words(piped: tuple[LogQueue, TextIO]) -> None:
    queue, reader = piped
    for _ in range(LINES_MAX // 2):
        queue.write(LINE, is_routine=True)
    queue.write("fatal error\n")
    queue.finish(0)
    written = len(list(iter(reader.readline, "fatal error\n")))
    assert written <= LINES_MAX // 4 < queue.dropped


def test_a_closed_pipe_drops_all_lines(piped: tuple[LogQueue, TextIO]) -> None:
    queue, reader = piped
    reader.close()
    for text in (LINE, "not UTF-8: \udcff\n"):
        queue.write(text)
        assert queue.drain(60)
    assert queue.dropped == 2
