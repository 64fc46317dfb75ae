"""The history of a run: all requests, responses and faults, with their times, in order.

All times come from the monotonic clock of the process that runs the clients, so the order of two
lines is their real order.

An operation has an *invoke* and at most one completion: *ok* (it was executed, with this response),
*fail* (it was not executed), or *info* (it may have been executed, or may be at any later time). A
process performs one operation at a time. After an operation that ended as info, it gets a new
number, because the old operation remains open.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from enum import StrEnum
from pathlib import Path
from typing import Any

import msgspec


class Type(StrEnum):
    """The type of a line."""

    INVOKE = "invoke"
    OK = "ok"
    FAIL = "fail"
    INFO = "info"


class Line(msgspec.Struct, frozen=True, omit_defaults=True):
    """One line of a history.

    Attributes:
        index: position in the history, from 0.
        time_ns: time since the start of the history.
        process: number of the client; -1 is the nemesis, whose lines all have type `info`. A fault
            has two lines with the same `f` and `value`; `value["phase"]` is "begin" or "end".
        type: see the module.
        f: name of the operation or fault: "acquire", "put", "kill".
        key: name of the object, by which checkers divide the history.
        value: arguments of an invoke, response of an ok; only JSON types.
        node: the node that received the request.
        error: error code of a completion that is not an ok.
    """

    index: int
    time_ns: int
    process: int
    type: Type
    f: str
    key: str = ""
    value: Any = None
    node: str = ""
    error: str = ""


class Operation(msgspec.Struct, frozen=True):
    """An invoke with its completion.

    Attributes:
        end: None while it is open: the run ended before, or the outcome is unknown (`info`).
        outcome: INVOKE without a completion; treat it as INFO.
        result: value of the ok, otherwise None.
    """

    process: int
    f: str
    key: str
    value: Any
    result: Any
    outcome: Type
    start: int
    end: int | None
    start_ns: int
    end_ns: int | None
    node: str = ""
    error: str = ""

    @property
    def is_open(self) -> bool:
        """Return whether it may take effect at any time after its start."""
        return self.outcome in (Type.INFO, Type.INVOKE)


class Recorder:
    """Records lines as they occur.

    Args:
        file: every line is immediately written to it as JSON, so that an interrupted run has a
            history.
    """

    def __init__(self, file: Path | None = None):
        self.began_ns = time.monotonic_ns()
        self.lines: list[Line] = []
        self._processes = 0
        self._file = None if file is None else file.open("wb", buffering=1 << 16)

    def process(self) -> int:
        """Return a new process number."""
        self._processes += 1
        return self._processes - 1

    def note(
        self,
        process: int,
        kind: Type,
        f: str,
        key: str = "",
        value: Any = None,
        *,
        node: str = "",
        error: str = "",
    ) -> Line:
        """Add a line with the current time."""
        now = time.monotonic_ns() - self.began_ns
        line = Line(len(self.lines), now, process, kind, f, key, value, node, error)
        self.lines.append(line)
        if self._file is not None:
            self._file.write(msgspec.json.encode(line) + b"\n")
        return line

    def close(self) -> None:
        """Write the remaining lines and close the file."""
        if self._file is not None:
            self._file.close()


def load(file: Path) -> list[Line]:
    """Read a history from a file.

    Raises:
        msgspec.DecodeError: a line is invalid.
    """
    decoder = msgspec.json.Decoder(Line)
    with file.open("rb") as lines:
        return [decoder.decode(line) for line in lines]


def operations(lines: Iterable[Line]) -> list[Operation]:
    """Combine invokes with their completions, in order of the invokes; lines of the nemesis are
    left out.

    Raises:
        ValueError: a process performs two operations at once, or completes one that it did not
            start.
    """
    begun: dict[int, Line] = {}
    ends: dict[int, Line] = {}
    order: list[Line] = []
    for line in lines:
        if line.process < 0:
            continue
        if line.type is Type.INVOKE:
            if line.process in begun:
                raise ValueError(
                    f"process {line.process} starts a second operation: line {line.index}"
                )
            begun[line.process] = line
            order.append(line)
            continue
        start = begun.pop(line.process, None)
        if start is None:
            raise ValueError(
                f"process {line.process} completes an operation that it did not start: line "
                f"{line.index}"
            )
        ends[start.index] = line
    return list(_operations(order, ends))


def _operations(order: list[Line], ends: dict[int, Line]) -> Iterator[Operation]:
    for start in order:
        end = ends.get(start.index)
        is_open = end is None or end.type is Type.INFO
        yield Operation(
            process=start.process,
            f=start.f,
            key=start.key,
            value=start.value,
            result=end.value if end is not None and end.type is Type.OK else None,
            outcome=Type.INVOKE if end is None else end.type,
            start=start.index,
            end=None if is_open or end is None else end.index,
            start_ns=start.time_ns,
            end_ns=None if is_open or end is None else end.time_ns,
            node=start.node,
            error="" if end is None else end.error,
        )
