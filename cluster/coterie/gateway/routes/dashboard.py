"""Serve the files of the dashboard and of `/docs`. They contain no data: the pages are clients of the API."""

from __future__ import annotations

import base64
import gzip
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
_LARGE_BYTES: Final = 100_000


def _page(name: str, images: str = "'self'") -> Response:
    """Return a page, with a policy that keeps names and job bodies from ever running as scripts."""
    page = (FOLDER / name).read_bytes()
    import_maps = "".join(
        f" 'sha256-{base64.b64encode(hashlib.sha256(text).digest()).decode()}'"
        for text in re.findall(rb'<script type="importmap">(.*?)</script>', page, re.DOTALL)
    )
    policy = (
        f"default-src 'none'; script-src 'self'{import_maps}; style-src 'self'; img-src {images}; "
        "connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
        "require-trusted-types-for 'script'; trusted-types 'none'"
    )
    fields = (("Content-Security-Policy", policy), ("Referrer-Policy", "same-origin"))
    return Response(200, raw=(page, "text/html; charset=utf-8"), fields=fields)


def _file(file: Path) -> Response:
    """Return a file. A large one is always compressed, because any client may request it without a token."""
    data, kind = file.read_bytes(), _TYPES[file.suffix]
    if len(data) < _LARGE_BYTES:
        return Response(200, raw=(data, kind))
    data = gzip.compress(data, compresslevel=1)  # Higher levels would delay the start of a node.
    return Response(200, raw=(data, kind), fields=(("Content-Encoding", "gzip"),))


# Read at the start: an upgrade replaces the files while the old version still runs.
DOCS: Final = _page("docs.html", images="'self' data:")
_FILES: Final = {(): _page("index.html")} | {
    file.relative_to(FOLDER).parts: _file(file)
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
