"""Fencing: lost updates without it, and rejected writes with it."""

from __future__ import annotations

import asyncio
import contextlib
import os
import sqlite3
import threading
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import closing
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from aiohttp import web
from multidict import CIMultiDict

from coterie import fencing
from coterie.client.aio import AsyncClient
from coterie.errors import Overloaded, TokenStale
from coterie.fencing import (
    Fence,
    FencingMiddleware,
    admit_sql,
    aiohttp_middleware,
    headers_of,
)
from coterie.testing.served_node import ServedNode, running_node


@pytest.fixture
async def served() -> AsyncIterator[ServedNode]:
    """Run a single node whose time stands still."""
    async with running_node() as served:
        served.flows = False
        yield served


class Account:
    """A service that stores a number, with or without a fence."""

    def __init__(self, fence: Fence | None) -> None:
        self.balance = 0
        self._fence = fence

    def write(self, balance: int, token: int) -> None:
        if self._fence is not None:
            self._fence.admit("account", token)
        self.balance = balance


async def two_deposits(served: ServedNode, account: Account) -> None:
    """Two clients add one each, under a lock. The first is paused between reading and writing until
    its session has expired and the second has written.

    The pause could be a SIGSTOP, a long garbage collection, or a suspended laptop. A check of the
    token before the pause does not help.
    """
    async with AsyncClient(served.endpoint) as client:
        first = await client.session(ttl="10s", owner="process").open()
        lock = first.lock("account")
        await lock.acquire()
        token, seen = lock.token, account.balance
        # The pause: the session expires, and the next client gets the lock.
        served.node.advance(10_001)
        async with client.session(ttl="10s") as second, second.lock("account") as mine:
            account.write(account.balance + 1, mine.token)
        # The first client resumes, and does not know this.
        try:
            account.write(seen + 1, token)
        except TokenStale:
            # Repeat the update with a valid lock.
            async with client.session(ttl="10s") as again, again.lock("account") as mine:
                account.write(account.balance + 1, mine.token)


async def test_without_a_fence_an_update_is_lost(served: ServedNode) -> None:
    """One of two deposits is lost: a lock alone is not sufficient."""
    account = Account(fence=None)
    await two_deposits(served, account)
    assert account.balance == 1


async def test_with_a_fence_none_is_lost(served: ServedNode) -> None:
    """The same sequence, but the late write is rejected and repeated."""
    account = Account(Fence())
    await two_deposits(served, account)
    assert account.balance == 2


class TestFence:
    """In one process."""

    def test_tokens_may_repeat_and_rise(self) -> None:
        """A holder may write any number of times."""
        fence = Fence()
        for token in (3, 3, 7, 7):
            fence.admit("a", token)
        fence.admit("b", 1)
        assert (fence.newest("a"), fence.newest("b"), fence.newest("c")) == (7, 1, None)

    def test_an_older_token_is_refused(self) -> None:
        """The message contains the newest token and a solution."""
        fence = Fence()
        fence.admit("a", 7)
        with pytest.raises(
            TokenStale, match='"a": token 6 is stale, the newest one is 7'
        ) as caught:
            fence.admit("a", 6)
        assert (caught.value.token, caught.value.newest, caught.value.definite) == (6, 7, True)

    @pytest.mark.parametrize("token", [0, -1, True, "7", 2**63])
    def test_an_invalid_token_is_an_error(self, token: Any) -> None:
        """Such a value is never accepted."""
        with pytest.raises(ValueError, match="is not a valid token"):
            Fence().admit("a", token)

    def test_it_forgets_nothing(self) -> None:
        """Removing a resource would allow an old token, so a full fence accepts no new resources."""
        fence = Fence(resources_max=1)
        fence.admit("a", 2)
        fence.admit("a", 3)
        with pytest.raises(Overloaded):
            fence.admit("b", 4)


async def serve_asgi(app: Any, method: str, headers: Mapping[str, str]) -> tuple[int, bytes]:
    """Send a request to an ASGI app."""
    sent: list[dict[str, Any]] = []
    scope = {
        "type": "http",
        "method": method,
        "path": "/",
        "headers": [(name.lower().encode(), value.encode()) for name, value in headers.items()],
    }

    async def receive() -> dict[str, Any]:
        return {"type": "http.request", "body": b"", "more_body": False}

    async def send(message: Any) -> None:
        sent.append(message)

    await app(scope, receive, send)
    return sent[0]["status"], sent[1]["body"]


async def asgi_app(scope: Any, receive: Any, send: Any) -> None:
    """Respond to every request with success."""
    await send({"type": "http.response.start", "status": 200, "headers": []})
    await send({"type": "http.response.body", "body": b"written"})


TWICE: CIMultiDict[str] = CIMultiDict(headers_of("orders", 6))
TWICE.add("Coterie-Token", "6")

REQUESTS: list[tuple[str, Mapping[str, str], int]] = [
    ("GET", {}, 200),
    ("POST", headers_of("orders", 7), 200),
    ("POST", headers_of("orders", 7), 200),
    ("PUT", headers_of("orders", 6), 409),
    ("PUT", headers_of("others", 6), 200),
    ("POST", {}, 428),
    ("POST", {"Coterie-Token": "8"}, 400),
    ("POST", {"Coterie-Lock": "orders", "Coterie-Token": "0"}, 400),
    ("POST", {"Coterie-Lock": "orders", "Coterie-Token": "9" * 40}, 400),
    ("POST", {"Coterie-Lock": "orders", "Coterie-Token": "-8"}, 400),
    ("POST", {"Coterie-Lock": "orders", "Coterie-Token": "0" * 19 + "1" + "9" * 20}, 400),
    ("POST", {"Coterie-Lock": "orders", "Coterie-Token": "1" + "9" * 5_000}, 400),
    ("POST", TWICE, 400),
    ("GET", headers_of("orders", 6), 200),
]


async def test_asgi_middleware_refuses_stale_writers() -> None:
    """The app does not receive them."""
    app = FencingMiddleware(asgi_app, Fence())
    for method, headers, status in REQUESTS:
        found, body = await serve_asgi(app, method, headers)
        assert found == status, (method, headers, body)
        assert (b'"current_token":7' in body) == (status == 409)


async def test_asgi_middleware_lets_everything_else_through() -> None:
    """Lifespan and websockets are not writes; the path may determine the resource."""
    fence = Fence()
    app = FencingMiddleware(
        asgi_app, fence, resource=lambda scope: scope["path"], is_required=False
    )
    assert (await serve_asgi(app, "POST", {}))[0] == 200
    assert (await serve_asgi(app, "POST", {"Coterie-Token": "3"}))[0] == 200
    assert fence.newest("/") == 3
    # A repeated header is ambiguous, so a stale token must not be accepted.
    assert (await serve_asgi(app, "POST", TWICE))[0] == 400
    seen: list[str] = []

    async def lifespan(scope: Any, receive: Any, send: Any) -> None:
        seen.append(scope["type"])

    async def nothing(*_: Any) -> None:
        raise AssertionError

    await FencingMiddleware(lifespan, fence)({"type": "lifespan"}, nothing, nothing)
    assert seen == ["lifespan"]


async def test_aiohttp_middleware_refuses_stale_writers() -> None:
    """With a real connection."""

    async def handle(request: web.Request) -> web.Response:
        return web.Response(text="written")

    app = web.Application(middlewares=[aiohttp_middleware(Fence())])
    app.router.add_route("*", "/", handle)
    runner = web.AppRunner(app)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    host, port = runner.addresses[0][:2]
    async with aiohttp.ClientSession() as http:
        for method, headers, status in REQUESTS:
            async with http.request(method, f"http://{host}:{port}/", headers=headers) as answer:
                body = await answer.read()
                assert answer.status == status, (method, headers, body)
                if status >= 400:
                    assert answer.content_type == "application/problem+json"
    await runner.cleanup()


class TestSql:
    """Tokens are checked in the transaction of the write; the same statement works for SQLite and
    PostgreSQL.
    """

    @pytest.fixture
    def database(self, tmp_path: Path) -> Path:
        """Create a file with a table and the table of tokens."""
        path = tmp_path / "shop.db"
        with closing(sqlite3.connect(path)) as connection:
            connection.execute(fencing.SQL_TABLE)
            connection.execute(
                "CREATE TABLE orders (id INTEGER PRIMARY KEY, state TEXT, "
                "fence BIGINT NOT NULL DEFAULT 0)"
            )
            connection.execute("INSERT INTO orders (id, state) VALUES (1, 'new')")
            connection.commit()
        return path

    def write(self, database: Path, state: str, token: int) -> None:
        """Check the token and write, in one transaction."""
        with closing(sqlite3.connect(database, timeout=30)) as connection, connection:
            cursor = connection.cursor()
            admit_sql(cursor, "orders", token)
            cursor.execute("UPDATE orders SET state = ? WHERE id = 1", (state,))

    def state(self, database: Path) -> str:
        with closing(sqlite3.connect(database)) as connection:
            [state] = connection.execute("SELECT state FROM orders").fetchone()
            return str(state)

    def test_a_stale_writer_changes_nothing(self, database: Path) -> None:
        """From any process that uses the database."""
        self.write(database, "paid", 5)
        self.write(database, "sent", 9)
        with pytest.raises(TokenStale):
            self.write(database, "paid again", 5)
        assert self.state(database) == "sent"
        self.write(database, "delivered", 9)
        assert self.state(database) == "delivered"

    def test_writers_at_the_same_time_never_go_back(self, database: Path) -> None:
        """The write with the newest token remains, whatever the order."""

        def write(token: int) -> None:
            try:
                self.write(database, f"by {token}", token)
            except TokenStale:
                return

        threads = [threading.Thread(target=write, args=(token,)) for token in range(8, 0, -1)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert self.state(database) == "by 8"

    def test_a_trigger_refuses_writes_that_skip_the_check(self, database: Path) -> None:
        """The table checks a column itself."""
        guard = fencing.SQL_GUARD_SQLITE.format(table="orders")
        update = "UPDATE orders SET state = ?, fence = ? WHERE id = 1"
        with closing(sqlite3.connect(database)) as connection:
            connection.execute(guard)
            connection.execute(update, ("paid", 7))
            connection.execute(update, ("sent", 7))
            with pytest.raises(sqlite3.IntegrityError, match="stale"):
                connection.execute(update, ("late", 6))
            connection.commit()
        assert self.state(database) == "sent"


class TestPostgres:
    """The same with a real server: set COTERIE_TEST_POSTGRES to its conninfo."""

    @pytest.fixture
    def conninfo(self) -> Iterator[str]:
        """Create the tables, and remove them afterwards."""
        conninfo = os.environ.get("COTERIE_TEST_POSTGRES")
        if conninfo is None:
            pytest.skip("COTERIE_TEST_POSTGRES names no PostgreSQL")
        psycopg = pytest.importorskip("psycopg")
        with psycopg.connect(conninfo) as connection:
            connection.execute(fencing.SQL_TABLE)
            connection.execute(
                "CREATE TABLE fenced_orders (id INTEGER PRIMARY KEY, state TEXT, "
                "fence BIGINT NOT NULL DEFAULT 0)"
            )
            connection.execute("INSERT INTO fenced_orders (id, state) VALUES (1, 'new')")
            connection.execute(fencing.SQL_GUARD_POSTGRES.format(table="fenced_orders"))
        yield conninfo
        with psycopg.connect(conninfo) as connection:
            connection.execute("DROP TABLE fenced_orders, coterie_fence")

    def test_writers_at_the_same_time_never_go_back(self, conninfo: str) -> None:
        """The row of the token is locked until the end of each transaction; the trigger rejects old
        tokens too.
        """
        import psycopg

        def write(token: int) -> None:
            with contextlib.suppress(TokenStale), psycopg.connect(conninfo) as connection:
                cursor = connection.cursor()
                admit_sql(cursor, "orders", token, paramstyle="format")
                cursor.execute(
                    "UPDATE fenced_orders SET state = %s, fence = %s WHERE id = 1",
                    (f"by {token}", token),
                )

        threads = [threading.Thread(target=write, args=(token,)) for token in range(12, 0, -1)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        with psycopg.connect(conninfo) as connection:
            found = connection.execute("SELECT state, fence FROM fenced_orders").fetchone()
            assert found == ("by 12", 12)
            with pytest.raises(psycopg.errors.SerializationFailure, match="stale"):
                connection.execute("UPDATE fenced_orders SET state = 'late', fence = 3")


async def test_the_fence_is_of_one_loop_turn() -> None:
    """Tasks that check and write without an `await` in between never write in the wrong order."""
    fence, written = Fence(), [0]

    async def write(token: int) -> None:
        await asyncio.sleep(0)
        try:
            fence.admit("a", token)
        except TokenStale:
            return
        written.append(token)

    await asyncio.gather(*(write(token) for token in (5, 3, 9, 1, 9, 7)))
    assert written == sorted(written)
