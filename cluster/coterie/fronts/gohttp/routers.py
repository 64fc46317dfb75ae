"""The routers of the original systems: net/http's ServeMux, as of Go 1.22, and httprouter 1.3.0.

Patterns are `METHOD /path` or `/path`. They consist of literal segments and `{name}`, which matches
one segment that is not empty. No front needs the other kinds of patterns.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from http import HTTPStatus
from typing import NamedTuple

from coterie.fronts.gohttp import queries
from coterie.fronts.gohttp.messages import (
    GoRequest,
    GoResponse,
    Handler,
    method_not_allowed,
    not_found,
    redirect,
)


class _Route(NamedTuple):
    method: str
    segments: tuple[str, ...]
    handler: Handler

    def match(self, segments: Sequence[str], *, ignore_case: bool = False) -> dict[str, str] | None:
        """Return the parameters if the segments match."""
        if len(segments) != len(self.segments):
            return None
        parameters: dict[str, str] = {}
        for expected, segment in zip(self.segments, segments, strict=True):
            if expected.startswith("{"):
                # ServeMux treats a segment that is only an escaped slash as the end of the path.
                if segment in {"", "/"}:
                    return None
                parameters[expected[1:-1]] = segment
            elif expected != segment and not (ignore_case and expected.lower() == segment.lower()):
                return None
        return parameters


def _routes(handlers: Mapping[str, Handler]) -> list[_Route]:
    routes = []
    for pattern, handler in handlers.items():
        method, _, path = pattern.rpartition(" ")
        assert path.startswith("/"), pattern
        routes.append(_Route(method, tuple(path.split("/")[1:]), handler))
    return routes


class ServeMux:
    """net/http's router.

    Args:
        handlers: the handlers by pattern; the first pattern that matches is used.
    """

    def __init__(self, handlers: Mapping[str, Handler]):
        self._routes = _routes(handlers)

    async def serve(self, request: GoRequest) -> GoResponse:
        """Respond to a request."""
        if request.path == "*":
            return GoResponse(HTTPStatus.BAD_REQUEST, closes=True)
        raw = queries.escaped_path(request.raw_path, request.path)
        path = queries.clean_path(raw)
        # Split before decoding: an escaped slash does not separate segments.
        segments = [queries.unescape(segment) for segment in path.split("/")[1:]]
        allowed: set[str] = set()
        for route in self._routes:
            parameters = route.match(segments)
            if parameters is None:
                continue
            methods = {"GET", "HEAD"} if route.method == "GET" else {route.method}
            if not route.method or request.method in methods:
                if path != raw:
                    break
                return await route.handler(request, parameters)
            allowed |= methods
        if path != raw:
            return redirect(request, path, HTTPStatus.MOVED_PERMANENTLY)
        if allowed:
            return method_not_allowed(", ".join(sorted(allowed)))
        return not_found()


class HttpRouter:
    """The router of julienschmidt/httprouter, with its default settings.

    It matches the decoded path, so an escaped slash separates segments.

    Args:
        handlers: the handlers by pattern; every pattern has a method.
    """

    def __init__(self, handlers: Mapping[str, Handler]):
        self._by_method: dict[str, list[_Route]] = {}
        for route in _routes(handlers):
            self._by_method.setdefault(route.method, []).append(route)

    async def serve(self, request: GoRequest) -> GoResponse:
        """Respond to a request."""
        method, path = request.method, request.path
        routes = self._by_method.get(method)
        if routes is not None:
            for route in routes:
                parameters = route.match(path.split("/")[1:])
                if parameters is not None:
                    return await route.handler(request, parameters)
            corrected = _corrected(routes, path)
            if corrected is not None:
                is_get = method == "GET"
                status = HTTPStatus.MOVED_PERMANENTLY if is_get else HTTPStatus.TEMPORARY_REDIRECT
                return redirect(request, corrected, status)
        allow = self._allowed(path, method)
        if not allow:
            return not_found()
        if method == "OPTIONS":
            return GoResponse(headers=(("Allow", allow),))
        return method_not_allowed(allow)

    def _allowed(self, path: str, method: str) -> str:
        """Return the other methods of a path, with OPTIONS; "" if it has none."""
        if path == "*":
            methods = set(self._by_method)
        else:
            methods = {
                other
                for other, routes in self._by_method.items()
                if other not in {method, "OPTIONS"} and _has_match(routes, path)
            }
        return ", ".join(sorted({*methods, "OPTIONS"})) if methods else ""


def _has_match(routes: list[_Route], path: str) -> bool:
    return any(route.match(path.split("/")[1:]) is not None for route in routes)


def _corrected(routes: list[_Route], path: str) -> str | None:
    """Return the path without a trailing slash, cleaned, and in the case of a matching pattern."""
    if path == "/":
        return None
    without = path.removesuffix("/")
    if without != path and _has_match(routes, without):
        return without
    clean = queries.clean_path(path).removesuffix("/")
    if not clean:
        # httprouter redirects to the root even if it has no handler.
        return "/"
    segments = clean.split("/")[1:]
    for route in routes:
        if route.match(segments, ignore_case=True) is not None:
            pairs = zip(route.segments, segments, strict=True)
            return "".join(
                f"/{segment if expected.startswith('{') else expected}"
                for expected, segment in pairs
            )
    return None
