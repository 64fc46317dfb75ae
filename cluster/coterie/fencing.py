"""Fencing: a protected resource rejects writes with outdated tokens.

This module does not depend on the client or the cluster. Source: Kleppmann, "How to do distributed
locking" (fencing tokens); Chubby (sequencers).

A lock alone cannot prevent a paused process from writing when it resumes; only the resource itself
can. The token increases with every grant in the whole cluster and is never reused. If a resource
has seen a newer token, a writer with an older one no longer holds the lock.

    fence = Fence()                                 # for a service with one process
    fence.admit("orders", token)                    # raises TokenStale

    app = FencingMiddleware(app, fence)             # ASGI: headers Coterie-Lock, Coterie-Token
    web.Application(middlewares=[aiohttp_middleware(fence)])

    admit_sql(cursor, "orders", token)              # in the transaction of the write

A token may be used for any number of writes.
"""

from __future__ import annotations

import threading
from collections.abc import Awaitable, Callable, Iterable, MutableMapping, Sequence
from typing import TYPE_CHECKING, Any, Literal, Protocol, TypeAlias

import msgspec

from coterie.errors import Overloaded, TokenStale

if TYPE_CHECKING:
    from aiohttp import web

LOCK_HEADER = "Coterie-Lock"
TOKEN_HEADER = "Coterie-Token"  # noqa: S105 - the name of a header

# Methods without side effects do not need a token.
SAFE_METHODS = frozenset({"GET", "HEAD", "OPTIONS", "TRACE"})
TOKEN_MAX = 2**63 - 1


class Fence:
    """Stores the newest token of each resource in this process. Thread-safe.

    It is lost when the process ends, and not shared with other processes. If several processes
    write to one place, that place must check the tokens (`admit_sql`, `put_fenced`).

    Args:
        resources_max: maximum number of resources. None is removed, because outdated tokens would
            then be accepted.

    Examples:
        >>> fence = fencing.Fence()
        >>> fence.admit("orders", 34)
        >>> fence.newest("orders")
        34
    """

    def __init__(self, *, resources_max: int = 100_000) -> None:
        self._resources_max = resources_max
        self._newest: dict[str, int] = {}
        self._lock = threading.Lock()

    def admit(self, resource: str, token: int) -> None:
        """Accept a token, and reject older ones from now on.

        Write before the next `await`, because a newer token may be accepted in the meantime.

        Raises:
            TokenStale: a newer token was accepted before.
            Overloaded: there are too many resources.

        Examples:
            >>> fence = fencing.Fence()
            >>> fence.admit("orders", 34)
            >>> try:
            ...     fence.admit("orders", 33)
            ... except errors.TokenStale as refusal:
            ...     refusal.newest
            34
        """
        _checked(token)
        with self._lock:
            newest = self._newest.get(resource, 0)
            if newest == 0 and len(self._newest) >= self._resources_max:
                raise Overloaded(f"the limit of {self._resources_max} resources is reached")
            if token < newest:
                raise TokenStale(resource, token, newest)
            self._newest[resource] = token

    def newest(self, resource: str) -> int | None:
        """Return the newest accepted token, or None.

        Examples:
            >>> fence = fencing.Fence()
            >>> fence.admit("orders", 34)
            >>> fence.newest("orders")
            34
        """
        return self._newest.get(resource)


# HTTP.

Scope: TypeAlias = MutableMapping[str, Any]
Receive: TypeAlias = Callable[[], Awaitable[MutableMapping[str, Any]]]
Send: TypeAlias = Callable[[MutableMapping[str, Any]], Awaitable[None]]
App: TypeAlias = Callable[[Scope, Receive, Send], Awaitable[None]]


class _Refusal(msgspec.Struct, frozen=True):
    status: int
    body: bytes


def _check_request(
    fence: Fence,
    method: str,
    locks: Sequence[str],
    tokens: Sequence[str],
    *,
    resource: str | None,
    is_required: bool,
) -> _Refusal | None:
    """Check the headers of a request; return None if it is allowed."""
    if method in SAFE_METHODS:
        return None
    if not tokens:
        if not is_required:
            return None
        return _refusal(
            428,
            "token_missing",
            f"the token of the lock is missing; send a header such as {TOKEN_HEADER}: 42",
        )
    # If the header is repeated, the token is ambiguous.
    token = tokens[0].strip() if len(tokens) == 1 else ""
    lock = locks[0].strip() if len(locks) == 1 else ""
    name = lock if resource is None else resource
    if not name:
        return _refusal(
            400,
            "bad_request",
            f"the name of the lock is missing; send a header such as {LOCK_HEADER}: orders",
        )
    # A text with more digits than any token could be read as a different number.
    is_token = token.isascii() and token.isdecimal() and len(token) <= len(str(TOKEN_MAX))
    if not is_token or not 0 < int(token) <= TOKEN_MAX:
        return _refusal(400, "bad_request", f"{TOKEN_HEADER} is not a valid token")
    try:
        fence.admit(name, int(token))
    except TokenStale as error:
        return _refusal(409, error.code, error.detail, newest=error.newest)
    except Overloaded as error:
        return _refusal(503, error.code, error.detail)
    return None


def _refusal(status: int, code: str, detail: str, newest: int | None = None) -> _Refusal:
    problem: dict[str, object] = {
        "title": "The token was not accepted",
        "status": status,
        "detail": detail,
        "code": code,
        "retryable": False,
        "definite": True,
    }
    if newest is not None:
        problem["current_token"] = newest
    return _Refusal(status, msgspec.json.encode(problem))


class FencingMiddleware:
    """ASGI middleware that requires a token for requests that write, and rejects outdated tokens.

    For Starlette, FastAPI, Django (ASGI) and Quart: use `app.add_middleware(FencingMiddleware,
    fence=fence)`, or wrap the app.

    Args:
        resource: returns the resource for the scope of a request; by default, the client sends it
            in a header.
        is_required: whether writes without a token are rejected (428).

    Examples:
        >>> from starlette.applications import Starlette
        >>> app = fencing.FencingMiddleware(Starlette(), fencing.Fence())
    """

    def __init__(
        self,
        app: App,
        fence: Fence,
        *,
        resource: Callable[[Scope], str] | None = None,
        is_required: bool = True,
    ):
        self._app = app
        self._fence = fence
        self._resource = resource
        self._is_required = is_required

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Pass a request to the app, or reject it."""
        if scope["type"] == "http":
            headers: Iterable[tuple[bytes, bytes]] = scope["headers"]
            refusal = _check_request(
                self._fence,
                scope["method"],
                _asgi_headers(headers, LOCK_HEADER),
                _asgi_headers(headers, TOKEN_HEADER),
                resource=None if self._resource is None else self._resource(scope),
                is_required=self._is_required,
            )
            if refusal is not None:
                about = [
                    (b"content-type", b"application/problem+json"),
                    (b"content-length", str(len(refusal.body)).encode()),
                ]
                start = {"type": "http.response.start", "status": refusal.status, "headers": about}
                await send(start)
                await send({"type": "http.response.body", "body": refusal.body})
                return
        await self._app(scope, receive, send)


def _asgi_headers(headers: Iterable[tuple[bytes, bytes]], name: str) -> list[str]:
    wanted = name.lower().encode()
    return [value.decode("latin-1") for header, value in headers if header.lower() == wanted]


def aiohttp_middleware(
    fence: Fence,
    *,
    resource: Callable[[web.Request], str] | None = None,
    is_required: bool = True,
) -> Any:
    """Return the same middleware for aiohttp.

    Examples:
        >>> from aiohttp import web
        >>> app = web.Application(middlewares=[fencing.aiohttp_middleware(fencing.Fence())])
    """
    from aiohttp import web  # noqa: PLC0415 - only aiohttp servers need it

    @web.middleware
    async def middleware(
        request: web.Request,
        handler: Callable[[web.Request], Awaitable[web.StreamResponse]],
    ) -> web.StreamResponse:
        refusal = _check_request(
            fence,
            request.method,
            request.headers.getall(LOCK_HEADER, []),
            request.headers.getall(TOKEN_HEADER, []),
            resource=None if resource is None else resource(request),
            is_required=is_required,
        )
        if refusal is None:
            return await handler(request)
        return web.Response(
            status=refusal.status,
            body=refusal.body,
            content_type="application/problem+json",
        )

    return middleware


def headers_of(lock: str, token: int) -> dict[str, str]:
    """Return the headers for a write.

    Examples:
        >>> fencing.headers_of("orders", 34)
        {'Coterie-Lock': 'orders', 'Coterie-Token': '34'}
    """
    return {LOCK_HEADER: lock, TOKEN_HEADER: str(_checked(token))}


# SQL.

SQL_TABLE = """\
CREATE TABLE IF NOT EXISTS coterie_fence (
    resource TEXT PRIMARY KEY,
    token BIGINT NOT NULL
)"""
"""Creates the table of the newest tokens in PostgreSQL or SQLite. Create it once, in the database
of the protected tables."""

_SQL_ADMIT = """\
INSERT INTO coterie_fence (resource, token) VALUES ({0}, {1})
ON CONFLICT (resource) DO UPDATE SET token = excluded.token
WHERE coterie_fence.token <= excluded.token"""

SQL_ADMIT_SQLITE = _SQL_ADMIT.format("?", "?")
SQL_ADMIT_POSTGRES = _SQL_ADMIT.format("%s", "%s")
"""Changes one row if the token is valid, and none if it is outdated. The row stays locked until the
end of the transaction, so no newer token can be accepted before the write."""

SQL_GUARD_POSTGRES = """\
CREATE OR REPLACE FUNCTION coterie_refuse_stale() RETURNS trigger AS $$
BEGIN
    IF NEW.fence IS NULL OR NEW.fence < OLD.fence THEN
        RAISE EXCEPTION 'token % is stale, current %', NEW.fence, OLD.fence
            USING ERRCODE = 'serialization_failure';
    END IF;
    RETURN NEW;
END
$$ LANGUAGE plpgsql;
CREATE OR REPLACE TRIGGER coterie_fence BEFORE UPDATE ON {table}
    FOR EACH ROW EXECUTE FUNCTION coterie_refuse_stale()"""
"""For a table with a column `fence BIGINT NOT NULL DEFAULT 0` that every update sets to the token:
the database itself rejects outdated writes. It cannot check an update that leaves `fence` out. Replace
`{table}`."""

SQL_GUARD_SQLITE = """\
CREATE TRIGGER IF NOT EXISTS coterie_fence_{table} BEFORE UPDATE ON {table}
WHEN NEW.fence IS NULL OR NEW.fence < OLD.fence
BEGIN
    SELECT RAISE(ABORT, 'token is stale');
END"""
"""The same for SQLite."""


class Cursor(Protocol):
    """A cursor of the DB-API (PEP 249)."""

    @property
    def rowcount(self) -> int:
        """Number of rows affected by the last statement."""

    def execute(self, operation: str, parameters: Any, /) -> Any:
        """Execute a statement."""


def admit_sql(
    cursor: Cursor,
    resource: str,
    token: int,
    *,
    paramstyle: Literal["qmark", "format"] = "qmark",
) -> None:
    """Accept a token in the transaction of the write.

    Args:
        cursor: a cursor in a transaction, from `sqlite3` (in its default mode), psycopg or another
            driver.
        paramstyle: `paramstyle` of the driver's module: qmark for `sqlite3`, format for psycopg.

    Raises:
        TokenStale: a newer token was accepted before; roll back.

    Examples:
        >>> import sqlite3
        >>> database = sqlite3.connect(":memory:")
        >>> cursor = database.execute(fencing.SQL_TABLE)
        >>> with database:  # the transaction of the write
        ...     fencing.admit_sql(cursor, "orders", 34)
        >>> database.close()
    """
    _checked(token)
    statement = SQL_ADMIT_SQLITE if paramstyle == "qmark" else SQL_ADMIT_POSTGRES
    cursor.execute(statement, (resource, token))
    if cursor.rowcount != 1:
        raise TokenStale(resource, token, None)


def _checked(token: int) -> int:
    if isinstance(token, bool) or not isinstance(token, int) or not 0 < token <= TOKEN_MAX:
        raise ValueError(f"{token!r} is not a valid token")
    return token
