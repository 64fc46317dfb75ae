"""Django: an order is charged once, and a day is closed once, on any server."""

from __future__ import annotations

import asyncio
import contextlib
import sqlite3
from collections import Counter
from pathlib import Path

import aiohttp
import pytest

from tests.integration.cluster import Cluster
from tests.integration.recipes.programs import Programs, asked, module, running

pytestmark = pytest.mark.asyncio(loop_scope="package")

ORDERS = (1, 2, 3)
REQUESTS = 6


async def manage(programs: Programs, name: str, *arguments: str) -> tuple[int, str]:
    """Run a command of `manage.py`, and return its exit code and output."""
    return await programs.finish(name, "python", "manage.py", *arguments, **environ(programs))


def environ(programs: Programs) -> dict[str, str]:
    """Return the settings of the shop."""
    return {"SHOP_DATABASE": str(programs.folder / "shop.db")}


def database(programs: Programs) -> contextlib.closing[sqlite3.Connection]:
    """Create the tables of the shop."""
    return contextlib.closing(sqlite3.connect(programs.folder / "shop.db", timeout=30))


async def test_the_tests_of_the_recipe(cluster: Cluster, tmp_path: Path) -> None:
    """Run `manage.py test`."""
    async with running(cluster, "django", tmp_path) as programs:
        code, output = await manage(programs, "tests", "test", "--verbosity", "2")
        assert code == 0, output
        assert "Ran 3 tests" in output


async def test_an_order_is_charged_once(cluster: Cluster, tmp_path: Path) -> None:
    """With many concurrent requests to two processes with four threads each.

    All requests get the same receipt. Then all servers close the day.
    """
    async with running(cluster, "django", tmp_path) as programs:
        code, output = await manage(programs, "migrate", "migrate")
        assert code == 0, output
        with database(programs) as db, db:
            db.executemany(
                "INSERT INTO shop_order (id, cents, receipt, fence) VALUES (?, 500, '', 0)",
                [(order,) for order in ORDERS],
            )
        gunicorn = await programs.start(
            "gunicorn",
            *module("gunicorn", "--bind", "127.0.0.1:0", "--preload"),
            *("--workers", "2", "--threads", "4", "shop.wsgi"),
            **environ(programs),
        )
        port = (await gunicorn.until_printed(r"Listening at: http://127\.0\.0\.1:(\d+)")).group(1)
        async with aiohttp.ClientSession() as http:

            async def pay(order: int) -> tuple[int, int, str]:
                url = f"http://127.0.0.1:{port}/orders/{order}/pay"
                status, body = await asked(http, "POST", url)
                return order, status, body["receipt"]

            paying = [pay(order) for order in ORDERS for _ in range(REQUESTS)]
            answers = await asyncio.gather(*paying)
        assert Counter(answer[:2] for answer in answers) == {
            (order, status): count
            for order in ORDERS
            for status, count in ((201, 1), (200, REQUESTS - 1))
        }
        assert len({(order, receipt) for order, _, receipt in answers}) == len(ORDERS)
        with database(programs) as db:
            assert db.execute("SELECT asked FROM shop_charge").fetchall() == [(1,)] * len(ORDERS)
        closing = [manage(programs, f"server-{each}", "close_day") for each in (1, 2, 3)]
        ends = await asyncio.gather(*closing)
        assert sum("closed: 1500 cents" in output for _, output in ends) == 1, ends
        for code, output in ends:
            is_elsewhere = code == 75 and "another server is at it" in output
            assert is_elsewhere or (code == 0 and "closed" in output), ends
