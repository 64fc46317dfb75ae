"""The undocumented parts of aiohttp that `net/http.py` and the gate use. Any release may change them."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from operator import attrgetter
from typing import Final

import aiohttp
from aiohttp import web

TESTED_VERSION: Final = "3.14.5"

_ATTRIBUTES: Final = (
    "BaseRequest.protocol",
    "RequestHandler._messages",
    "RequestHandler.ssl_context",
    "RequestHandler.transport",
    "RequestHandler.writing_paused",
)
# With their parameters. If aiohttp renamed one, it would not call our override, and a limit would be lost.
_METHODS: Final = {
    "RequestHandler.close": "self",
    "RequestHandler.finish_response": "self, request, resp, start_time",
    "RequestHandler.force_close": "self",
    "RequestHandler.handle_error": "self, request, status, exc, message",
    "RequestHandler.start": "self",
    "Response._write_headers": "self",
}
_OPTIONS: Final = (
    "access_log",
    "auto_decompress",
    "keepalive_timeout",
    "lingering_time",
    "loop",
    "max_field_size",
    "max_headers",
    "max_line_size",
    "tcp_keepalive",
)


class UnsupportedAiohttp(Exception):
    """A node cannot run with the installed version of aiohttp."""


def check_aiohttp() -> None:
    """Raise `UnsupportedAiohttp` if one of these parts is missing, or has other parameters."""
    if changed := ", ".join(_changed_parts()):
        raise UnsupportedAiohttp(
            f"aiohttp {aiohttp.__version__} has changed internals that a node uses: {changed}; "
            f"install aiohttp=={TESTED_VERSION}, or a newer version of Coterie"
        )


def _changed_parts() -> Iterator[str]:
    for name in (*_ATTRIBUTES, *_METHODS):
        try:
            part = attrgetter(name)(web)
        except AttributeError:
            yield name
            continue
        if name in _METHODS and ", ".join(inspect.signature(part).parameters) != _METHODS[name]:
            yield name
    options = inspect.signature(web.RequestHandler).parameters
    yield from (f"RequestHandler({name}=)" for name in _OPTIONS if name not in options)
