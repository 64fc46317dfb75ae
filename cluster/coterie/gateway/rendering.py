"""Encode responses as HTTP/1.1 messages."""

from __future__ import annotations

from collections.abc import Mapping
from http import HTTPStatus
from typing import Final

from coterie.gateway import replies
from coterie.gateway.replies import Problem, Response
from coterie.http.dates import date

INDEX_HEADER: Final = "Coterie-Index"
TOKEN_HEADER: Final = "Coterie-Token"  # noqa: S105 - a fencing token
STALE_HEADER: Final = "Coterie-Stale-Ms"
SERVER: Final = "Coterie"


def of_problem(problem: Problem, cbor: bool) -> Response:
    """Return the response that reports a problem."""
    fields = tuple(problem.headers.items())
    if problem.kind.retry_after_s is not None:
        fields += (("Retry-After", str(problem.kind.retry_after_s)),)
    content_type = replies.PROBLEM_CBOR if cbor else replies.PROBLEM_JSON
    document = replies.encode(problem.document(), cbor)
    return Response(problem.status, raw=(document, content_type), fields=fields)


def stream_head(index: int, content_type: str = "text/event-stream; charset=utf-8") -> bytes:
    """Return the head of a stream, by default of events, that starts at a log position.

    The end of the connection is the end of the stream, because some proxies support only HTTP/1.0.
    """
    # Without this header, some proxies buffer responses and delay events.
    rest = f"X-Accel-Buffering: no\r\nDate: {date()}\r\nConnection: close\r\n\r\n"
    return f"{_start(200, content_type)}{index}\r\n{rest}".encode()


def server_timing(start: float, ends: Mapping[str, float]) -> tuple[str, str]:
    """Return a header field with the durations of consecutive steps (W3C Server Timing).

    Args:
        start, ends: times in seconds. A step that ended before the previous one is left out.
    """
    metrics, before = [], start
    for step, end in ends.items():
        if end >= before:
            metrics.append(f"{step};dur={(end - before) * 1000:.3f}")
            before = end
    return "Server-Timing", ", ".join((*metrics, f"total;dur={(before - start) * 1000:.3f}"))


def message(
    response: Response,
    index: int,
    *,
    cbor: bool = False,
    is_last: bool = False,
    without_body: bool = False,
) -> bytes:
    """Return the bytes of a response.

    Args:
        index: log position of the state that the response reflects.
        is_last: the connection is closed after this response.
        without_body: for responses to HEAD requests.
    """
    status = response.status
    content_type: str | None
    if response.raw is not None:
        body, content_type = response.raw
    elif response.body is None:
        body, content_type = b"", None
    else:
        body = replies.encode(response.body, cbor)
        content_type = replies.CBOR if cbor else replies.JSON
    start = _starts.get((status, content_type))
    if start is None:
        start = _starts[status, content_type] = _start(status, content_type)
    lines = ""
    for name, value in response.fields:
        lines += f"{name}: {value}\r\n"
    if response.token is not None:
        lines += f"{TOKEN_HEADER}: {response.token}\r\n"
    if response.location is not None:
        lines += f"Location: {response.location}\r\n"
    if status != _NO_CONTENT:
        lines += f"Content-Length: {len(body)}\r\n"
    end = "Connection: close\r\n\r\n" if is_last else "\r\n"
    head = f"{start}{index}\r\n{lines}Date: {date()}\r\n{end}".encode()
    return head if without_body else head + body


def _start(status: int, content_type: str | None) -> str:
    """Return the part of the head that all responses with this status and type share."""
    lines = [f"HTTP/1.1 {status} {HTTPStatus(status).phrase}"]
    lines += [f"{name}: {value}" for name, value in _common(content_type)]
    return "\r\n".join((*lines, f"{INDEX_HEADER}: "))


def _common(content_type: str | None) -> tuple[tuple[str, str], ...]:
    return _COMMON if content_type is None else (("Content-Type", content_type), *_COMMON)


# A plain number: an IntEnum compares ten times slower.
_NO_CONTENT: Final = HTTPStatus.NO_CONTENT.value
_COMMON: Final = (
    ("Server", SERVER),
    # Responses change at any time, so proxies must not cache them.
    ("Cache-Control", "no-store"),
    ("X-Content-Type-Options", "nosniff"),
)
# Cache of `_start`; there are only a few statuses and types.
_starts: Final[dict[tuple[int, str | None], str]] = {}
