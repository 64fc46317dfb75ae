"""Configuration of logs, and sampling."""

from __future__ import annotations

import io
import json
import logging
import os
from collections.abc import Iterator

import pytest
import structlog

from coterie.telemetry import logs
from coterie.telemetry.log_queue import LogQueue


@pytest.fixture(autouse=True)
def as_it_was() -> Iterator[None]:
    """Restore the logging configuration."""
    root = logging.getLogger()
    handlers, level = root.handlers[:], root.level
    yield
    root.handlers[:] = handlers
    root.setLevel(level)
    structlog.reset_defaults()
    logs.AUDIT.stream = logs.AUDIT.formatter = None


def test_json_lines_contain_the_logged_fields() -> None:
    """One object per line with time, level and logger, also for the standard library."""
    stream = io.StringIO()
    logs.configure(log_format="json", level="info", stream=stream)
    structlog.get_logger("cluster.test").info("opened", session="1-a", odd=object)
    logging.getLogger("aiohttp").warning("slow %s", "peer")
    logging.getLogger("aiohttp").info("detail")
    structlog.get_logger("cluster.test").debug("not written")
    lines = [json.loads(line) for line in stream.getvalue().splitlines()]
    assert [line["event"] for line in lines] == ["opened", "slow peer", "detail"]
    assert (lines[0]["session"], lines[0]["level"], lines[0]["logger"]) == (
        "1-a",
        "info",
        "cluster.test",
    )
    assert lines[0]["timestamp"].endswith("Z")


def test_an_exception_is_one_line_of_json() -> None:
    """The traceback is part of the object."""
    stream = io.StringIO()
    logs.configure(log_format="json", stream=stream)
    try:
        raise RuntimeError("broken")
    except RuntimeError:
        structlog.get_logger("cluster.test").exception("failed")
    (line,) = stream.getvalue().splitlines()
    assert json.loads(line)["exception"][0]["exc_value"] == "broken"


@pytest.mark.parametrize("log_format", ["json", "console"])
def test_a_traceback_holds_no_values(log_format: str) -> None:
    """Local variables may contain secrets."""
    stream = io.StringIO()
    logs.configure(log_format=log_format, stream=stream)

    def fail(secret: str) -> None:
        raise RuntimeError(len(secret))

    try:
        fail("hush".join("||"))
    except RuntimeError:
        structlog.get_logger("cluster.test").exception("failed")
    assert "test_logs.py" in stream.getvalue()
    assert "|hush|" not in stream.getvalue()


def test_auto_is_json_without_a_terminal() -> None:
    """The output is not a terminal, so `auto` selects JSON; the console format must be requested."""
    stream = io.StringIO()
    logs.configure(stream=stream)
    structlog.get_logger("cluster.test").info("hello")
    assert stream.getvalue().startswith("{")
    stream = io.StringIO()
    logs.configure(log_format="console", stream=stream)
    structlog.get_logger("cluster.other").info("hello")
    assert "hello" in stream.getvalue()
    assert not stream.getvalue().startswith("{")


@pytest.mark.parametrize("log_format", ["json", "console"])
def test_the_audit_log_has_no_level(log_format: str) -> None:
    """A path that is not UTF-8 does not cost its line."""
    stream = io.StringIO()
    logs.configure(log_format=log_format, level="error", stream=stream)
    for call in ("/", "/\udcff"):
        logs.AUDIT.write("request", {"principal": "ann", "call": call})
    assert ["ann" in line for line in stream.getvalue().splitlines()] == [True, True]


@pytest.mark.parametrize("log_format", ["json", "console"])
def test_routine_lines_of_the_audit_log_are_dropped_first(log_format: str) -> None:
    with open(os.devnull, "wb") as null:  # noqa: PTH123 - only its descriptor is used
        queue = LogQueue(null.fileno(), lambda _: "", length_max=2_000)
        logs.configure(log_format=log_format, stream=queue)
        for is_routine in (False, True):
            logs.AUDIT.write("request", {"call": "x" * 1_000}, is_routine=is_routine)
            assert queue.drain(60)
            assert queue.dropped == is_routine


def test_an_invalid_setting_is_refused() -> None:
    """The message lists the valid values."""
    with pytest.raises(ValueError, match="console"):
        logs.configure(log_format="xml")
    with pytest.raises(ValueError, match="warning"):
        logs.configure(level="loud")


def test_a_flood_becomes_a_few_lines_and_a_count() -> None:
    """A limited number per second; the first message of the next second contains the number of
    omitted ones.
    """
    sampler = logs.Sampler(per_second=2)
    assert [sampler.admit("slow", 0.1 * tick) for tick in range(5)] == [0, 0, None, None, None]
    assert sampler.admit("failed", 0.5) == 0
    assert sampler.admit("slow", 1.0) == 3
    assert sampler.admit("slow", 1.1) == 0
