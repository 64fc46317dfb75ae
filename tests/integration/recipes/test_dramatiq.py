"""A limit for the workers of Dramatiq, with Redis as their broker."""

from __future__ import annotations

import tempfile
from pathlib import Path

import pytest

from coterie.client.aio import AsyncClient
from jepsen.tools import debian_programs
from tests.integration.cluster import Cluster
from tests.integration.recipes.programs import module, running

pytestmark = pytest.mark.asyncio(loop_scope="package")


WORKER = module("dramatiq", "exports", "--processes=1", "--threads=1")


async def test_workers_share_a_limit(cluster: Cluster, tmp_path: Path) -> None:
    """A message is retried while the semaphore is full, and gets the unit of a killed worker."""
    redis = debian_programs.found("redis-server")
    # The path of a socket must be short.
    with tempfile.TemporaryDirectory() as short:
        async with (
            running(cluster, "dramatiq", tmp_path) as programs,
            AsyncClient(programs.endpoints) as client,
        ):
            socket = f"{short}/redis"
            broker = await programs.start(
                "redis", redis, "--port", "0", "--unixsocket", socket, "--dir", tmp_path
            )
            await broker.until_printed("(?i)ready to accept")
            await client.semaphore("warehouse").set_limit(1)
            programs.install("export-table", 'echo "exporting $1"; exec sleep 1h')
            # Separate databases determine which worker gets a message.
            one, two = (f"unix://{socket}?db={number}" for number in (1, 2))

            async def send(table: str, url: str) -> None:
                code = f"import exports; exports.export.send({table!r})"
                assert await programs.finish(table, "python", "-c", code, REDIS_URL=url) == (0, "")

            first = await programs.start("first", *WORKER, REDIS_URL=one)
            await send("orders", one)
            await first.until_printed("exporting orders")
            second = await programs.start("second", *WORKER, REDIS_URL=two)
            await send("stock", two)
            await second.until_printed("Retrying message")
            assert "exporting" not in second.output
            await first.end()
            # Instead of waiting for its TTL.
            [holder] = (await client.semaphore("warehouse").show()).holders
            await client.revoke_session(holder.session, force=True)
            await second.until_printed("exporting stock")
