"""The HTTP side of a gate: its cookie, and the waiting page.

The proxy shows the page at the address that the visitor wanted, and the page reloads itself. So there is no
redirect, and the response contains nothing from the request except a cookie with a valid signature.
"""

from __future__ import annotations

import html
from pathlib import Path
from string import Template
from typing import Final
from urllib.parse import quote

from coterie.api.rooms import GateView
from coterie.gateway.gate.keeper import Decision
from coterie.gateway.replies import Response
from coterie.net.http import RequestHead

TEMPLATE_BYTES_MAX: Final = 64 * 1024
COOKIES_MAX: Final = 3
"""Cookies of one name that are checked. Another host of the domain can set further ones."""

_DEFAULT: Final = Path(__file__).with_name("waiting.html")
_HTML: Final = "text/html; charset=utf-8"
_ATTRIBUTES: Final = "Path=/; Max-Age=604800; HttpOnly; SameSite=Lax"
# If the address has a fragment, Chromium ignores the header Refresh. The script keeps the fragment. A
# URL of one control character counts as empty, which is the address without its fragment.
_RELOAD: Final = (
    "<script>if (location.hash) setTimeout(() => location.reload(), {0}000)</script>"
    """<noscript><meta http-equiv="refresh" content="{0}; url=&#1;"></noscript>"""
)
_ADMITTED: Final = (f"<!doctype html>{_RELOAD.format(1)}".encode(), _HTML)
_TEXTS: Final = {
    "waiting": ("You are in the queue", "Keep this page open. It continues when it is your turn."),
    "early": (
        "We open soon",
        "Keep this page open. Everyone who is here at the opening gets a random place in the queue.",
    ),
    "paused": ("The queue is paused", "Keep this page open. You keep your place."),
    "limited": (
        "Too many visitors from your network",
        "Keep this page open, and allow cookies. It tries again within a minute.",
    ),
    "busy": ("One moment, please", "Keep this page open. It tries again in a few seconds."),
}


class WaitingPage:
    """A template with placeholders such as `$position`; see `_values`. Other dollar signs stay."""

    def __init__(self, template: str | None = None):
        self._template = Template(read_template(_DEFAULT) if template is None else template)

    def render(self, room: str, view: GateView) -> bytes:
        """Return the page for a visitor."""
        return self._template.safe_substitute(_values(room, view)).encode()


def read_template(file: Path) -> str:
    """Return the text of a template.

    Raises:
        OSError, ValueError: it cannot be read, is too large, or is not UTF-8.
    """
    if len(data := file.read_bytes()) > TEMPLATE_BYTES_MAX:
        raise ValueError(f"has more than {TEMPLATE_BYTES_MAX} bytes; link to images and styles")
    return data.decode()


def cookies_of(head: RequestHead, room: str) -> list[bytes]:
    """Return the values of the cookies for a room."""
    # Repeated header fields were joined with a comma.
    field = b";" + head.fields.get(b"cookie", b"").replace(b",", b";").replace(b" ", b"")
    _, *rests = field.split(f";{_cookie_name(room)}=".encode(), COOKIES_MAX)
    return [rest.partition(b";")[0] for rest in rests]


def response_of(decision: Decision, room: str, head: RequestHead, page: WaitingPage) -> Response:
    """Return 200, or 401 with the waiting page or JSON."""
    view, cookie = decision
    fields: tuple[tuple[str, str], ...] = ()
    if cookie is not None:
        secure = "; Secure" if head.fields.get(b"x-forwarded-proto") == b"https" else ""
        fields = (("Set-Cookie", f"{_cookie_name(room)}={cookie}; {_ATTRIBUTES}{secure}"),)
    if view is None:
        # Some proxies show this response to a visitor who has just been admitted.
        return Response(200, raw=_ADMITTED, fields=(*fields, ("Refresh", "1")))
    seconds = str(view.refresh_ms // 1000)
    fields += (("Retry-After", seconds), ("Refresh", seconds), ("WWW-Authenticate", "Cookie"))
    accept = head.fields.get(b"accept", b"")
    if b"application/json" in accept and b"text/html" not in accept:
        return Response(401, view, fields=fields)
    return Response(401, raw=(page.render(room, view), _HTML), fields=fields)


def _cookie_name(room: str) -> str:
    return f"coterie_{quote(room, safe='')}"


def _values(room: str, view: GateView) -> dict[str, object]:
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
