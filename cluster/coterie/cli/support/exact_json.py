"""JSON whose numbers keep all their digits, so that payloads pass through the command line unchanged."""

from __future__ import annotations

import json
from typing import Any

import msgspec


def loads(text: str | bytes) -> Any:
    """Parse JSON. A number that a float would change stays its text, as `msgspec.Raw`.

    Raises:
        ValueError: it is not valid JSON.
    """
    try:
        return json.loads(text, parse_float=_number, parse_constant=_refuse)
    except RecursionError:
        raise ValueError("it is nested too deeply") from None


def dumps(value: object, indent: int = 0) -> str:
    """Return JSON; without `indent`, in one line."""
    return msgspec.json.format(msgspec.json.encode(value), indent=indent).decode()


def _number(text: str) -> object:
    number = float(text)
    return number if repr(number) == text else msgspec.Raw(text)


def _refuse(text: str) -> None:
    raise ValueError(f"JSON has no {text}")
