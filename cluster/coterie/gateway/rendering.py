"""Encode responses as HTTP/1.1 messages."""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from http import HTTPStatus
from typing import Final

from coterie.gateway import replies
from coterie.gateway.replies import Problem, Response
from coterie.net.dates import date

CLUSTER_HEADER: Final = "Coterie-Cluster"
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


def stream_head(
    cluster_id: str | None, index: int, content_type: str = "text/event-stream; charset=utf-8"
) -> bytes:
    """Return the head of a stream, by default of events, that starts at a log position.

    The end of the connection is the end of the stream, because some proxies support only HTTP/1.0.
    """
    # Without this header, some proxies buffer responses and delay events.
    rest = b"X-Accel-Buffering: no\r\nConnection: close\r\n\r\n"
    return b"%b%d\r\n%b" % (_start(200, content_type, cluster_id, date()), index, rest)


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
    cluster_id: str | None,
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
    lines = b""
    for name, value in response.fields:
        lines += f"{name}: {value}\r\n".encode()
    if response.token is not None:
        lines += _TOKEN_LINE % response.token
    if response.location is not None:
        lines += f"Location: {response.location}\r\n".encode()
    if is_last:
        lines += b"Connection: close\r\n"
    start = _start(status, content_type, cluster_id, date())
    if status == _NO_CONTENT:
        return b"%b%d\r\n%b\r\n" % (start, index, lines)
    sent = b"" if without_body else body
    return b"%b%d\r\n%bContent-Length: %d\r\n\r\n%b" % (start, index, lines, len(body), sent)


@lru_cache(maxsize=64)
def _start(status: int, content_type: str | None, cluster_id: str | None, now: str) -> bytes:
    """Return the head up to the log position. It is the same for many responses of one second."""
    lines = (
        f"HTTP/1.1 {status} {HTTPStatus(status).phrase}",
        *(() if content_type is None else (f"Content-Type: {content_type}",)),
        f"Server: {SERVER}",
        # Responses change at any time, so proxies must not cache them.
        "Cache-Control: no-store",
        "X-Content-Type-Options: nosniff",
        f"Date: {now}",
        *(() if cluster_id is None else (f"{CLUSTER_HEADER}: {cluster_id}",)),
        f"{INDEX_HEADER}: ",
    )
    return "\r\n".join(lines).encode()


# A plain number: an IntEnum compares ten times slower.
_NO_CONTENT: Final = HTTPStatus.NO_CONTENT.value
_TOKEN_LINE: Final = f"{TOKEN_HEADER}: %d\r\n".encode()
