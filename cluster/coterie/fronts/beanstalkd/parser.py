"""Parse requests without I/O, and continue after an invalid request as the original does."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from types import MappingProxyType
from typing import Any, Final, TypeAlias

from coterie.fronts.beanstalkd import replies

LINE_BYTES_MAX: Final = 224
"""Maximum length of a command line, including CR LF."""

_UINT32_MAX: Final = 2**32 - 1
_UINT64_MAX: Final = 2**64 - 1
_TIMEOUT_S_MAX: Final = 2**31 - 1

_NAME: Final = re.compile(rb"(?!-)[A-Za-z0-9\-+/;.$_()]{1,200}")
_NUMBER: Final = re.compile(rb" *([0-9]+)")
# Like strtoul: white space, a sign, digits, and anything after them.
_COUNT: Final = re.compile(rb"[ \t\n\v\f\r]*([+-]?)([0-9]+)")
_PAUSED: Final = re.compile(rb" *([A-Za-z0-9\-+/;.$_()]++) *([0-9]+)")


@dataclass(frozen=True, slots=True)
class BeanstalkdRequest:
    """One request.

    Attributes:
        op: name of the command, as in `cmd-*` of the statistics; empty if it is not known.
        number: the id, limit or timeout in seconds, depending on the command.
        reply: the reply to an invalid request, which is not executed.
    """

    op: str
    number: int = 0
    priority: int = 0
    delay_s: int = 0
    ttr_s: int = 0
    tube: str = ""
    body: bytes = b""
    reply: bytes | None = None


@dataclass(frozen=True, slots=True)
class _PutLine:
    priority: int
    delay_s: int
    ttr_s: int
    size: int
    is_exact: bool


_Parse: TypeAlias = Callable[[str, bytes], "BeanstalkdRequest | _PutLine"]
BAD: Final = BeanstalkdRequest("", reply=replies.BAD_FORMAT)
_UNKNOWN: Final = BeanstalkdRequest("", reply=replies.UNKNOWN_COMMAND)
_HTTP: Final = BeanstalkdRequest("quit")
_EXPECTED_CRLF: Final = BeanstalkdRequest("put", reply=replies.EXPECTED_CRLF)
_BAD_PUT: Final = BeanstalkdRequest("put", reply=replies.BAD_FORMAT)
_TOO_BIG: Final = BeanstalkdRequest("put", reply=replies.JOB_TOO_BIG)


class _BadFormat(Exception):
    """The arguments of a command are not valid."""


class Parser:
    """Converts bytes to requests. It buffers at most one line or job.

    Args:
        job_bytes_max: maximum size of a job.
    """

    def __init__(self, job_bytes_max: int) -> None:
        self._job_bytes_max = job_bytes_max
        self._buffer = bytearray()
        self._at = 0
        self._put: _PutLine | None = None
        self._skip = 0
        self._is_overlong = False

    @property
    def buffered(self) -> int:
        """Number of bytes that have not been parsed yet."""
        return len(self._buffer) - self._at

    def feed(self, data: bytes) -> None:
        """Add received data."""
        if self._at:
            del self._buffer[: self._at]
            self._at = 0
        self._buffer += data

    def next(self) -> BeanstalkdRequest | None:
        """Return the next request, or None if more data is needed."""
        while True:
            if self._skip:
                count = min(self._skip, self.buffered)
                self._skip -= count
                self._at += count
                return None if self._skip else _TOO_BIG
            if self._put is not None:
                return self._body(self._put)
            line = self._line()
            if line is None:
                return None
            if line is _OVERLONG:
                return BAD
            request = _parse(line)
            if isinstance(request, BeanstalkdRequest):
                return request
            if request.size > self._job_bytes_max:
                self._skip = request.size + 2
            elif not request.is_exact:
                return _BAD_PUT
            else:
                self._put = request

    def _body(self, put: _PutLine) -> BeanstalkdRequest | None:
        if self.buffered < put.size + 2:
            return None
        end = self._at + put.size
        body = bytes(memoryview(self._buffer)[self._at : end])
        is_whole = self._buffer.startswith(b"\r\n", end)
        self._at = end + 2
        self._put = None
        if not is_whole:
            return _EXPECTED_CRLF
        return BeanstalkdRequest(
            "put",
            priority=put.priority,
            delay_s=put.delay_s,
            ttr_s=put.ttr_s,
            body=body,
        )

    def _line(self) -> bytes | None:
        """Return a line without its end; _OVERLONG for one that was too long, when it is complete."""
        buffer, at = self._buffer, self._at
        limit = len(buffer) if self._is_overlong else at + LINE_BYTES_MAX
        end = buffer.find(b"\r\n", at, limit)
        if end >= 0:
            self._at = end + 2
            if self._is_overlong:
                self._is_overlong = False
                return _OVERLONG
            return bytes(memoryview(buffer)[at:end])
        if self._is_overlong or self.buffered >= LINE_BYTES_MAX:
            # Discard the data, except for a CR that may be followed by LF.
            was_overlong, self._is_overlong = self._is_overlong, True
            seen = len(buffer) if was_overlong else limit
            self._at = seen - buffer.endswith(b"\r", at, seen)
            return None if was_overlong else self._line()
        return None


_OVERLONG: Final = b"\r\n"
"""A marker; lines do not contain CR LF."""


def _parse(line: bytes) -> BeanstalkdRequest | _PutLine:
    if b"\0" in line:
        return BAD
    for op, word, parse in _TABLE:
        if line.startswith(word):
            try:
                return parse(op, line[len(word) :])
            except _BadFormat:
                return BAD
    if line.endswith(b" HTTP/1.1") or line[:5].lower() == b"host:":
        # The body could contain commands from any web page.
        return _HTTP
    return _UNKNOWN


def _read_numbers(rest: bytes, limits: Iterable[int]) -> tuple[list[int], bytes]:
    """Read one number for each limit; return them, and the rest of the line."""
    numbers = []
    for maximum in limits:
        match = _NUMBER.match(rest)
        if match is None or (number := int(match[1])) > maximum:
            raise _BadFormat
        numbers.append(number)
        rest = rest[match.end() :]
    return numbers, rest


def _put(_: str, rest: bytes) -> _PutLine:
    (priority, delay_s, ttr_s, size), rest = _read_numbers(rest, (_UINT32_MAX,) * 4)
    return _PutLine(priority, delay_s, ttr_s, size, is_exact=not rest)


def _numeric(**limits: int) -> _Parse:
    """Return the parser of a command that has only numbers: these fields, with their maxima."""

    def parse(op: str, rest: bytes) -> BeanstalkdRequest:
        numbers, rest = _read_numbers(rest, limits.values())
        if rest:
            raise _BadFormat
        fields: dict[str, Any] = dict(zip(limits, numbers, strict=True))
        return BeanstalkdRequest(op, **fields)

    return parse


_bare = _numeric()
_job = _numeric(number=_UINT64_MAX)


def _quit(op: str, _: bytes) -> BeanstalkdRequest:
    return BeanstalkdRequest(op)


def _kick(op: str, rest: bytes) -> BeanstalkdRequest:
    match = _COUNT.match(rest)
    if match is None:
        raise _BadFormat
    count = int(match[2])
    if count > _UINT64_MAX:
        raise _BadFormat
    if match[1] == b"-":
        count = -count
    return BeanstalkdRequest(op, number=count & _UINT32_MAX)


def _tube(op: str, rest: bytes) -> BeanstalkdRequest:
    if _NAME.fullmatch(rest) is None:
        raise _BadFormat
    return BeanstalkdRequest(op, tube=rest.decode())


def _pause(op: str, rest: bytes) -> BeanstalkdRequest:
    match = _PAUSED.fullmatch(rest)
    if match is None or (delay_s := int(match[2])) > _UINT32_MAX:
        raise _BadFormat
    if _NAME.fullmatch(match[1]) is None:
        return BeanstalkdRequest(op, reply=replies.BAD_FORMAT)
    return BeanstalkdRequest(op, tube=match[1].decode(), delay_s=delay_s)


_PARSERS: Final[Mapping[bytes, _Parse]] = MappingProxyType(
    {
        b"put ": _put,
        b"peek ": _job,
        b"peek-ready": _bare,
        b"peek-delayed": _bare,
        b"peek-buried": _bare,
        b"reserve-with-timeout ": _numeric(number=_TIMEOUT_S_MAX),
        b"reserve-job ": _job,
        b"reserve": _bare,
        b"delete ": _job,
        b"release ": _numeric(number=_UINT64_MAX, priority=_UINT32_MAX, delay_s=_UINT32_MAX),
        b"bury ": _numeric(number=_UINT64_MAX, priority=_UINT32_MAX),
        b"kick ": _kick,
        b"kick-job ": _job,
        b"touch ": _job,
        b"stats-job ": _job,
        b"stats-tube ": _tube,
        b"stats": _bare,
        b"use ": _tube,
        b"watch ": _tube,
        b"ignore ": _tube,
        b"list-tubes-watched": _bare,
        b"list-tube-used": _bare,
        b"list-tubes": _bare,
        b"quit": _quit,
        b"pause-tube": _pause,
    }
)
# If a word is a prefix of another one, it must be after it.
_TABLE: Final = tuple((word.strip().decode(), word, parse) for word, parse in _PARSERS.items())
