"""The waiting page.

The proxy shows it at the address that the visitor wanted, and it reloads itself. It contains nothing from the
request.
"""

from __future__ import annotations

import html
from pathlib import Path
from string import Template
from typing import Final

from coterie.fronts.gate.keeper import View
from coterie.text import read_text

TEMPLATE_BYTES_MAX: Final = 64 * 1024

_DEFAULT: Final = Path(__file__).with_name("waiting.html")
# If the address has a fragment, Chromium ignores the header Refresh. The script keeps the fragment, and is a
# little earlier than the tag, which is for pages without scripts. A URL of one control character counts as
# empty, which is the address without its fragment.
_RELOAD: Final = (
    "<script>if (location.hash) setTimeout(() => location.reload(), {0}000 - 300)</script>"
    """<meta http-equiv="refresh" content="{0}; url=&#1;">"""
)
# If the gate is busy or down, the visitor may or may not have a place. The proxies' own pages have the same text.
_RETRYING: Final = (
    "Keep this page open. It reloads by itself. If you have a place in the queue, you keep it."
)
_TEXTS: Final = {
    "joining": ("One moment, please", "Keep this page open. It continues by itself."),
    "waiting": ("You are in the queue", "Keep this page open. It continues when it is your turn."),
    "early": (
        "We open soon",
        "Keep this page open. Everyone who is here at the opening gets a random place in the queue.",
    ),
    "paused": ("The queue is paused", "Keep this page open. You keep your place."),
    "limited": (
        "Too many visitors from your network",
        "Keep this page open. It tries again within a minute.",
    ),
    "busy": ("One moment, please", _RETRYING),
    "down": ("The queue is not available", _RETRYING),
    "admitted": ("It is your turn", "This page continues by itself."),
}


class WaitingPage:
    """A template with placeholders such as `$position`; see `_values`. Other dollar signs stay.

    Raises:
        OSError, ValueError: the file cannot be read, is too large, or is not UTF-8.
    """

    def __init__(self, file: Path | None = None):
        self._template = Template(read_text(file or _DEFAULT, TEMPLATE_BYTES_MAX))

    def render(self, room: str, view: View) -> bytes:
        """Return the page for a visitor."""
        return self._template.safe_substitute(_values(room, view)).encode()


def _values(room: str, view: View) -> dict[str, object]:
    title, message = _TEXTS[view.status]
    minutes = None if view.eta_ms is None else max(1, -(-view.eta_ms // 60_000))
    return {
        "room": html.escape(room),
        "status": view.status,
        "title": title,
        "message": message,
        "position": "" if view.ahead is None else f"{view.ahead + 1:,}",
        "minutes": minutes or "",
        "eta": "" if minutes is None else _duration(minutes),
        "progress": view.progress or 0,
        "refresh": view.refresh_ms // 1000,
        "reload": _RELOAD.format(view.refresh_ms // 1000),
    }


def _duration(minutes: int) -> str:
    return f"{minutes} min" if minutes < 60 else f"{minutes // 60:,} h {minutes % 60} min"
