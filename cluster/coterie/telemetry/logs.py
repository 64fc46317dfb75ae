"""Configure logging: one line per event, as JSON or as readable columns."""

from __future__ import annotations

import atexit
import json
import logging
import os
import sys
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any, TextIO

import msgspec
import structlog

from coterie.telemetry.log_queue import LogQueue

LEVELS = ("debug", "info", "warning", "error")
FORMATS = ("auto", "console", "json")

_STDERR = 2

DRAIN_S = 2.0
"""How long a process that ends waits for the reader of its log."""


class AuditWriter:
    """Writes the audit log, whatever the log level is.

    Attributes:
        stream: gets the lines; None: they go through `logging`. There is one for every write, so JSON
            bypasses `logging`, which takes many times as long.
        formatter: the formatter for lines that are not JSON.
    """

    def __init__(self, name: str) -> None:
        self.stream: TextIO | LogQueue | None = None
        self.formatter: logging.Formatter | None = None
        self._name = name
        self._logger = logging.getLogger(name)
        self._logger.setLevel(logging.INFO)

    def write(self, event: str, fields: Mapping[str, object], *, is_routine: bool = False) -> None:
        """Write one line; for `is_routine`, see `LogQueue.write`."""
        if self.stream is None:
            self._logger.info(event, extra=fields)
            return
        if self.formatter is None:
            now = datetime.now(UTC)
            line = {
                "event": event,
                "logger": self._name,
                "level": "info",
                "timestamp": now,
                **fields,
            }
            try:
                text = _to_json(line)
            except UnicodeEncodeError:
                text = json.dumps(line, default=datetime.isoformat)  # A path was not UTF-8.
        else:
            make = self._logger.makeRecord
            record = make(self._name, logging.INFO, "", 0, event, (), None, extra=fields)
            text = self.formatter.format(record)
        if isinstance(self.stream, LogQueue):
            self.stream.write(text + "\n", is_routine=is_routine)
        else:
            self.stream.write(text + "\n")


AUDIT = AuditWriter("coterie.audit")

# Local variables are left out, because they can contain secrets and clients' data.
_TRACEBACKS = structlog.processors.ExceptionRenderer(
    structlog.tracebacks.ExceptionDictTransformer(show_locals=False)
)


def queue_stderr() -> None:
    """Replace standard error by a queue, which then also gets warnings and tracebacks of libraries.

    Call it before any file is opened.
    """
    # If a standard descriptor is closed, the next file gets its number, and the log would overwrite it.
    while (descriptor := os.open(os.devnull, os.O_RDWR)) <= _STDERR:
        pass
    os.close(descriptor)
    sys.stderr = queue = LogQueue(_STDERR, _describe_gap)
    atexit.register(queue.finish, DRAIN_S)


def _describe_gap(count: int) -> str:
    line = {"event": "log lines dropped", "logger": "coterie", "level": "error"}
    return _to_json({**line, "timestamp": datetime.now(UTC), "count": count}) + "\n"


def configure(
    *, log_format: str = "auto", level: str = "info", stream: TextIO | None = None
) -> None:
    """Configure structlog, and route the standard library's logging through it.

    Args:
        log_format: "json", "console", or "auto": console in a terminal, otherwise json.
        level: minimum level, one of LEVELS. It does not apply to the audit log.
        stream: output; by default standard error.

    Raises:
        ValueError: unknown format or level.
    """
    if log_format not in FORMATS or level not in LEVELS:
        raise ValueError(
            f"log format {log_format!r} or level {level!r} is unknown: use one of {FORMATS} and "
            f"one of {LEVELS}"
        )
    target = sys.stderr if stream is None else stream
    is_json = log_format == "json" or (log_format == "auto" and not target.isatty())
    shared: list[structlog.typing.Processor] = [
        structlog.contextvars.merge_contextvars,
        structlog.stdlib.add_logger_name,
        structlog.stdlib.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
    ]
    last: list[structlog.typing.Processor] = (
        [_TRACEBACKS, structlog.processors.JSONRenderer(_to_json)]
        if is_json
        else [
            structlog.dev.ConsoleRenderer(
                colors=target.isatty(), exception_formatter=structlog.dev.plain_traceback
            )
        ]
    )
    formatter = structlog.stdlib.ProcessorFormatter(
        foreign_pre_chain=[*shared, structlog.stdlib.ExtraAdder()],
        processors=[structlog.stdlib.ProcessorFormatter.remove_processors_meta, *last],
    )
    handler = logging.StreamHandler(target)
    handler.setFormatter(formatter)
    AUDIT.stream, AUDIT.formatter = target, None if is_json else formatter
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(level.upper())
    structlog.configure(
        processors=[
            structlog.stdlib.filter_by_level,
            *shared,
            structlog.stdlib.ProcessorFormatter.wrap_for_formatter,
        ],
        logger_factory=structlog.stdlib.LoggerFactory(),
        wrapper_class=structlog.stdlib.BoundLogger,
        cache_logger_on_first_use=True,
    )


class Sampler:
    """Limit the number of log messages per second for each kind of event, and count the rest.

    Args:
        per_second: limit for each kind.
    """

    def __init__(self, per_second: int = 5):
        self._per_second = per_second
        self._seen: dict[str, tuple[float, int, int]] = {}

    def admit(self, kind: str, now_s: float) -> int | None:
        """Return whether to log an event.

        Args:
            kind: the kind of the event; from a small, fixed set.
            now_s: monotonic time in seconds.
        Returns:
            None: do not log it. Otherwise the number of events of this kind that were left out
                since the last message.
        """
        since, seen, left_out = self._seen.get(kind, (float("-inf"), 0, 0))
        if now_s - since >= 1.0:
            since, seen = now_s, 0
        if seen >= self._per_second:
            self._seen[kind] = (since, seen, left_out + 1)
            return None
        self._seen[kind] = (since, seen + 1, 0)
        return left_out


def _to_json(event: Any, **_options: Any) -> str:
    return msgspec.json.encode(event, enc_hook=repr).decode()
