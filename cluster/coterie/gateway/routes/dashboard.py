"""Serve the files of the dashboard. They contain no data: the page uses the API like any client."""

from __future__ import annotations

import base64
import hashlib
import re
from functools import partial
from pathlib import Path
from typing import Final

from coterie.gateway.operations.parsing import ParsedRequest
from coterie.gateway.operations.route import Lane, Local, Route
from coterie.gateway.replies import Problem, Response
from coterie.node.api import NodeApi

FOLDER: Final = Path(__file__).parents[2] / "dashboard"
_SCRIPT: Final = "text/javascript; charset=utf-8"
_TYPES: Final = {
    ".css": "text/css; charset=utf-8",
    ".js": _SCRIPT,
    ".mjs": _SCRIPT,
    ".svg": "image/svg+xml",
}


def _page() -> Response:
    """Return the page, with a policy that keeps names and job bodies from ever running as scripts."""
    page = (FOLDER / "index.html").read_bytes()
    [import_map] = re.findall(rb'<script type="importmap">(.*?)</script>', page, re.DOTALL)
    digest = base64.b64encode(hashlib.sha256(import_map).digest()).decode()
    policy = (
        f"default-src 'none'; script-src 'self' 'sha256-{digest}'; style-src 'self'; img-src 'self'; "
        "connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
        "require-trusted-types-for 'script'; trusted-types 'none'"
    )
    fields = (("Content-Security-Policy", policy), ("Referrer-Policy", "same-origin"))
    return Response(200, raw=(page, "text/html; charset=utf-8"), fields=fields)


# Read at the start: an upgrade replaces the files while the old version still runs.
_FILES: Final = {(): _page()} | {
    file.relative_to(FOLDER).parts: Response(200, raw=(file.read_bytes(), _TYPES[file.suffix]))
    for file in FOLDER.rglob("*")
    if file.suffix in _TYPES
}


async def _serve(_node: NodeApi, request: ParsedRequest) -> Response:
    response = _FILES.get(tuple(request.path.values()))
    if response is None:
        raise Problem("not_found", "unknown file; the dashboard is at /")
    return response


_route = partial(
    Local,
    method="GET",
    summary="Get a file of the dashboard.",
    tag="health",
    lane=Lane.FREE,
    ignores_query=True,
    is_open=True,
    act=_serve,
)
ROUTES: tuple[Route, ...] = (
    _route(path="/"),
    _route(path="/dashboard/{file}"),
    _route(path="/dashboard/{folder}/{file}"),
)
