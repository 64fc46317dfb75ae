"""The output and the log of the commands `coterie worker` and `coterie_worker`, which own their process."""

from __future__ import annotations

import io
import logging
import os
import re
import sys
import traceback
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import copy_context
from typing import Any

from coterie.api.schema.fields import printable
from coterie.client.rpc.connection import LOG
from coterie.client.rpc.native_threads import is_gevent

_FORMAT = "%(asctime)s %(levelname)s %(message)s"
# If this many records wait for a slow reader, new ones below WARNING are dropped.
BACKLOG_MAX = 10_000


class _Formatter(logging.Formatter):
    """Keeps the message of an error, which can contain a job's arguments, from forging a line or controlling a terminal."""

    def formatException(self, ei: Any) -> str:  # noqa: N802 - overrides
        lines = []
        for part in traceback.format_exception(*ei):
            # Indent the further lines of a message. Python's own sentence between two errors begins with an empty line.
            indented = part if part.startswith("\n") else re.sub(r"\n(?=[^ \n])", "\n  ", part)
            lines += indented.removesuffix("\n").split("\n")
        return "\n".join(printable(line.expandtabs()) for line in lines)


def console_handler() -> logging.Handler:
    """Return a handler for standard error, for an application that has not set up its own log."""
    handler = logging.StreamHandler()
    handler.setFormatter(_Formatter(_FORMAT))
    return handler


def print_at_once() -> None:
    """Write each printed line at once. In a pipe or a file, Python would collect 8 KiB, and lose them in a crash."""
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)


def show_log() -> None:
    """Let the logger `coterie` show INFO, unless the application has set its level. Without a handler, use standard error."""
    # By default, `dictConfig` disables all loggers that exist. Flask's documentation uses it so, and a job may call it
    # at any time, in `create_app`. The worker would then log nothing, not even errors.
    always_enabled = {"disabled": property(lambda _: False, lambda *_: None)}
    LOG.__class__ = type("WorkerLogger", (type(LOG),), always_enabled)
    if LOG.level == logging.NOTSET and not LOG.isEnabledFor(logging.INFO):
        LOG.setLevel(logging.INFO)
    # Django's own logger reports a failed task too. If it has no handler, Python uses this one.
    if logging.lastResort is not None:
        logging.lastResort.setFormatter(_Formatter())
    if not LOG.hasHandlers():
        LOG.addHandler(handler := console_handler())
        # If a job calls `logging.warning`, Python adds a handler to the root logger. Each line would then appear twice.
        handler.addFilter(lambda _: not (LOG.propagate and _has_console(logging.getLogger())))


def _has_console(logger: logging.Logger) -> bool:
    return any(
        getattr(each, "stream", None) in (sys.stdout, sys.stderr) for each in logger.handlers
    )


def log_in_background() -> None:
    """Call the handlers of our log in a thread, with the context variables of each record.

    A job can fill the pipe of the output, and a handler can send mail. In the event loop, that would stop the renewals.
    """
    # Under gevent, the executor would start a greenlet, which cannot be used from the thread of the event loop.
    if is_gevent():
        return
    thread, pid = ThreadPoolExecutor(1, "coterie log"), os.getpid()
    waiting: set[Future[None]] = set()
    has_warned = False

    def pass_on(record: logging.LogRecord) -> bool:
        """Return whether the caller has to handle the record itself."""
        nonlocal has_warned
        # A fork that a job has made does not have the thread.
        if os.getpid() != pid:
            return True
        # Warn again only after the reader has caught up.
        has_warned &= bool(waiting)
        if len(waiting) < BACKLOG_MAX or record.levelno >= logging.WARNING:
            try:
                waiting.add(writing := thread.submit(copy_context().run, LOG.callHandlers, record))
            except RuntimeError:  # The program is ending.
                return True
            writing.add_done_callback(waiting.discard)
        elif not has_warned:
            has_warned = True
            text = "the log is read too slowly, so lines below WARNING are dropped while %d are waiting"
            LOG.warning(text, BACKLOG_MAX)
        return False

    LOG.addFilter(pass_on)
