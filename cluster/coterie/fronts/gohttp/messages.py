"""Requests as Go's handlers get them, and responses as they write them."""

from __future__ import annotations

import html
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, replace
from http import HTTPStatus
from typing import Final, TypeAlias

from coterie.errors import CoterieError, ShuttingDown
from coterie.fronts.gohttp import gojson, queries
from coterie.fronts.shared.node_client import is_forbidden

TEXT: Final = "text/plain; charset=utf-8"
JSON: Final = "application/json"
HTML: Final = "text/html; charset=utf-8"

FORM_BYTES_MAX: Final = 1024 * 1024
"""Maximum size of a form. Go accepts ten times as much, but no known client needs that."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GoRequest:
    """One request. Bytes that are not valid UTF-8 are surrogates, as with `os.fsdecode`.

    Attributes:
        path: percent-decoded.
        raw_path: the path as received.
        raw_query: the query as received, without the question mark.
        headers: first value of each field; names are case-insensitive.
        peer: the client's address and port, like Go's `RemoteAddr`.
    """

    method: str
    path: str
    raw_path: str
    raw_query: str
    headers: Mapping[str, str]
    peer: str
    body: bytes = b""

    def query(self, name: str) -> str:
        """Return the first value of a query parameter, or ""."""
        return queries.first(queries.parse(self.raw_query), name)

    def form(self) -> dict[str, list[str]]:
        """Return the values of the form in the body and of the query, in the order of FormValue."""
        content_type = self.headers.get("Content-Type", "")
        first, second = {}, queries.parse(self.raw_query)
        if queries.is_multipart(content_type):
            # ParseMultipartForm adds its values after those of the query.
            first, second = second, queries.parse_multipart(content_type, self.body)
        elif queries.is_form(content_type) and self.method in {"POST", "PUT", "PATCH"}:
            first = queries.parse(self.body.decode("utf-8", "surrogateescape"))
        return {name: first.get(name, []) + second.get(name, []) for name in {**first, **second}}


@dataclass(frozen=True, slots=True)
class GoResponse:
    """One response, without the fields Content-Length and Date.

    Attributes:
        closes: close the connection after it.
    """

    status: int = 200
    body: bytes = b""
    headers: tuple[tuple[str, str], ...] = ()
    closes: bool = False

    def with_header(self, name: str, value: str) -> GoResponse:
        """Return a copy with another header field."""
        return replace(self, headers=(*self.headers, (name, value)))


Handler: TypeAlias = Callable[[GoRequest, Mapping[str, str]], Awaitable[GoResponse]]
"""Responds to a request; the second argument contains the path parameters."""

Serve: TypeAlias = Callable[[GoRequest], Awaitable[GoResponse]]
"""Responds to any request, such as the method `serve` of a router."""


def error_response(text: str, status: int, *, closes: bool = False) -> GoResponse:
    """Return a line of text, as `http.Error` writes it."""
    return GoResponse(
        status,
        text.encode("utf-8", "surrogateescape") + b"\n",
        (("Content-Type", TEXT), ("X-Content-Type-Options", "nosniff")),
        closes,
    )


def text_response(body: str, status: int = 200) -> GoResponse:
    """Return a text whose content type Go has detected."""
    return GoResponse(status, body.encode("utf-8", "surrogateescape"), (("Content-Type", TEXT),))


def json_response(value: object, status: int = 200) -> GoResponse:
    """Return a JSON value, as Go's `Encoder` writes it: with a newline."""
    return encoded_json_response(gojson.encode(value), status)


def encoded_json_response(value: bytes, status: int = 200) -> GoResponse:
    """Return a value that is already JSON."""
    return GoResponse(status, value + b"\n", (("Content-Type", JSON),))


def not_found() -> GoResponse:
    """Return the response of `http.NotFound`."""
    return error_response("404 page not found", HTTPStatus.NOT_FOUND)


def method_not_allowed(allow: str) -> GoResponse:
    """Return the response of both routers if a path only has other methods."""
    return error_response("Method Not Allowed", HTTPStatus.METHOD_NOT_ALLOWED).with_header(
        "Allow", allow
    )


def redirect(request: GoRequest, path: str, status: int) -> GoResponse:
    """Redirect to another, percent-decoded path with the same query, as `http.Redirect` does."""
    url = queries.clean_path(queries.escape_path(path))
    if request.raw_query:
        url += f"?{request.raw_query}"
    url = queries.escape_beyond_ascii(url)
    location = ("Location", url)
    if request.method not in {"GET", "HEAD"}:
        return GoResponse(status, headers=(location,))
    # Go escapes quotes as numbers.
    link = html.escape(url, quote=False).replace('"', "&#34;").replace("'", "&#39;")
    page = f'<a href="{link}">{HTTPStatus(status).phrase}</a>.\n\n'
    body = b"" if request.method == "HEAD" else page.encode()
    return GoResponse(status, body, (("Content-Type", HTML), location))


def failure(error: CoterieError, text: str, status: int = 500) -> GoResponse:
    """Return the response to a request that the cluster could not execute.

    Raises:
        ShuttingDown: the server then closes the connection, like a process that ends.
        Refused: a right is missing; the server then responds with status 403.
    """
    if isinstance(error, ShuttingDown) or is_forbidden(error):
        raise error
    return error_response(text, status)
