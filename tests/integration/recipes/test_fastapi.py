"""FastAPI on two servers: stock, a queue, and background jobs."""

from __future__ import annotations

import asyncio
import contextlib
import signal
import sqlite3
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

import aiohttp
import pytest

from coterie.client.aio import AsyncClient
from coterie.client.rooms import AsyncRoom
from jepsen.progress import progress, until
from tests.integration.cluster import Cluster
from tests.integration.recipes.programs import Program, Programs, asked, module, running

pytestmark = pytest.mark.asyncio(loop_scope="package")

STOCK = 5
BUYERS = 9
MAILS = 6
UVICORN = module("uvicorn")
# Does not wait a minute for a handler that hangs.
IMPATIENT_UVICORN = """
import uvicorn
from coterie.client.workers import supervisor
supervisor.BLOCKED_S = 0.1
uvicorn.main()
"""


async def start(
    programs: Programs, name: str, uvicorn: Sequence[str] = UVICORN
) -> tuple[Program, str]:
    """A server and its address."""
    server = await programs.start(
        name,
        *(*uvicorn, "shop:app", "--port", "0"),
        SHOP_DATABASE=str(programs.folder / "shop.db"),
    )
    return server, (await server.until_printed(r"running on (http://127\.0\.0\.1:\d+)")).group(1)


async def test_two_servers_are_one_shop(cluster: Cluster, tmp_path: Path) -> None:
    """With many buyers at both servers, no item is sold twice.

    Visitors can change the server while they wait. One server dies, and its mails are sent by the
    other.
    """
    async with running(cluster, "fastapi", tmp_path) as programs, _visitor() as http:
        one, two = await asyncio.gather(start(programs, "one"), start(programs, "two"))
        urls = [one[1], two[1]]
        assert (await asked(http, "POST", f"{urls[0]}/items/shoe"))[0] == 403
        assert "Welcome" in await _page(http, urls[0])
        assert (await asked(http, "POST", f"{urls[0]}/items/{'x' * 300}"))[0] == 400
        await _sell_out(http, urls)
        async with AsyncClient(programs.endpoints, timeout_ms=120_000) as client:
            await _queue(client.room("shop sale"), urls)
        for number in range(MAILS):
            mail = {"address": f"{number}@example.com"}
            status, body = await asked(http, "POST", f"{urls[number % 2]}/mails", json=mail)
            assert (status, body["is_new"]) == (202, True)
        one[0].signal(signal.SIGKILL)
        await one[0].ended()
        await until(_are_sent(tmp_path / "shop.db"), "all mails")
        two[0].signal(signal.SIGTERM)
        await two[0].ended()
        assert "Application shutdown complete" in two[0].output


async def test_the_health_check_fails_if_a_handler_hangs(cluster: Cluster, tmp_path: Path) -> None:
    """The job stays reserved until the server is stopped."""
    async with (
        running(cluster, "fastapi", tmp_path) as programs,
        AsyncClient(programs.endpoints) as client,
        _visitor() as http,
    ):
        tube = client.tube("shop mails")
        server, url = await start(programs, "one", ("python", "-c", IMPATIENT_UVICORN))

        async def is_unhealthy() -> bool:
            async with http.get(f"{url}/health") as response:
                return response.status != 200

        assert not await is_unhealthy()
        with contextlib.closing(sqlite3.connect(tmp_path / "shop.db")) as db:
            db.execute("BEGIN EXCLUSIVE")
            put = await tube.put("ann@example.com")
            await until(is_unhealthy, "a failed health check")
            assert "restart the process" in server.output
            assert (await tube.job(put.job)).state == "reserved"
            server.signal(signal.SIGTERM)
            await server.ended()
        assert (await tube.job(put.job)).failures == 1
        await tube.cancel(put.job)


async def _sell_out(http: aiohttp.ClientSession, urls: list[str]) -> None:
    assert (await asked(http, "PUT", f"{urls[0]}/items/shoe", json={"left": STOCK}))[0] == 200

    async def buy(number: int) -> int:
        return (await asked(http, "POST", f"{urls[number % 2]}/items/shoe"))[0]

    bought = Counter(await asyncio.gather(*(buy(number) for number in range(BUYERS))))
    assert bought == {201: STOCK, 410: BUYERS - STOCK}


async def _queue(sale: AsyncRoom, urls: list[str]) -> None:
    """Check that the first visitor is admitted immediately, and two others wait, at any server."""
    await sale.delete()
    await sale.set(window_size=1, window_interval="1h", active_windows=100)
    async with contextlib.AsyncExitStack() as stack:
        visitors = [await stack.enter_async_context(_visitor()) for _ in range(3)]
        pages = [await _page(visitor, urls[0]) for visitor in visitors]
        assert "Welcome" in pages[0]
        assert "1. in the queue" in pages[1]
        assert "2. in the queue" in pages[2]
        assert (await asked(visitors[1], "POST", f"{urls[0]}/items/shoe"))[0] == 403
        assert "2. in the queue" in await _page(visitors[2], urls[1])
        await sale.set(window_size=1, window_interval="100ms", active_windows=1_000)

        async def is_in() -> bool:
            return "Welcome" in await _page(visitors[2], urls[1])

        await until(is_in, "the last visitor let in")
        assert "Welcome" in await _page(visitors[1], urls[1])


def _visitor() -> aiohttp.ClientSession:
    """A visitor with cookies, who uses both servers."""
    return aiohttp.ClientSession(cookie_jar=aiohttp.CookieJar(unsafe=True))


async def _page(visitor: aiohttp.ClientSession, url: str) -> str:
    async with visitor.get(f"{url}/sale") as response:
        assert response.status == 200
        page = await response.text()
        assert ("Refresh" in response.headers) == ("in the queue" in page)
        return page


def _are_sent(database: Path) -> Callable[[], Awaitable[bool]]:
    async def are_sent() -> bool:
        with contextlib.closing(sqlite3.connect(database, timeout=30)) as db:
            found = [address for (address,) in db.execute("SELECT address FROM outbox")]
        progress.reached(database, len(found))
        return sorted(found) == [f"{number}@example.com" for number in range(MAILS)]

    return are_sent
