"""Read the audit log in tests."""

from __future__ import annotations

import io
import json
from typing import Any

import pytest

from coterie.telemetry import logs


class AuditLines:
    """The lines that are written from now on."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self._stream = io.StringIO()
        monkeypatch.setattr(logs.AUDIT, "stream", self._stream)

    def take(self) -> list[dict[str, Any]]:
        """Return the lines since the last call."""
        lines = self._stream.getvalue().splitlines()
        self._stream.seek(0)
        self._stream.truncate()
        return [json.loads(line) for line in lines]
