"""Read the log lines of nodes."""

from __future__ import annotations

import json


def readable(line: str) -> str:
    """Return a JSON log record as text, and any other line unchanged."""
    event = parse_record(line)
    if event is None:
        return line
    hidden = {"event", "level", "timestamp", "logger", "exception", "node"}
    fields = " ".join(f"{key}={value}" for key, value in event.items() if key not in hidden)
    parts = [str(event.get("level", "")), str(event.get("event", "")), fields]
    text = " ".join(part for part in parts if part)
    if (error := event.get("exception")) is not None:
        text += f"\n{error if isinstance(error, str) else json.dumps(error, indent=1)}"
    return text


def parse_record(line: str) -> dict[str, object] | None:
    """Return the fields of a JSON log record; None for any other line."""
    try:
        event = json.loads(line)
    except ValueError:
        return None
    return event if isinstance(event, dict) and "event" in event else None
