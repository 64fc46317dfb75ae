"""Short programs do not fill the table of slots, and a full table does not stop workers."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TypeAlias

import pytest

from coterie import AsyncClient
from coterie.api import limits
from coterie.client.rpc import operations
from coterie.client.rpc.retry import Policy
from coterie.client.rpc.slots import Slots
from coterie.errors import IdempotencyKeysFull
from tests.gateway.auth.test_access import client, guarded
from tests.gateway.conftest import Api, MakeApi

Site: TypeAlias = tuple[Api, Callable[[], AsyncClient]]


@pytest.fixture(params=["open", "guarded"])
async def site(
    request: pytest.FixtureRequest, make_api: MakeApi, monkeypatch: pytest.MonkeyPatch
) -> Site:
    """Return a node, and a function that creates the client of a new process. It reports the first refusal."""
    if request.param == "open":
        api, token = await make_api(), None
    else:
        api, root = await guarded(make_api)
        await client(root, "ann", "admin *")
        token = "ct_ann_secret"

    def connect() -> AsyncClient:
        slots = Slots()
        monkeypatch.setattr("coterie.client.rpc.connection.process_slots", lambda: slots)
        return AsyncClient(f"{api.host}:{api.port}", token=token, policy=Policy(attempts_max=1))

    return api, connect


async def put_at_once(producer: AsyncClient, jobs: int) -> set[type]:
    """Put jobs, close the client, and return the types of its errors."""
    async with producer:
        # With different timeouts, they are not combined, and each needs its own slot.
        put, timeout_ms = operations.put_job("mail", body="x"), producer._connection.timeout_ms
        puts = (producer.call(put, timeout_ms=timeout_ms - at) for at in range(jobs))
        results = await asyncio.gather(*puts, return_exceptions=True)
    return {type(one) for one in results if isinstance(one, BaseException)}


@pytest.mark.parametrize(
    ("programs", "size", "gap_ms"),
    [(10, 900_000, 10_000), pytest.param(122, 3 << 20, 1_500, marks=pytest.mark.long)],
)
async def test_programs_each_put_100_jobs_and_close(
    site: Site, monkeypatch: pytest.MonkeyPatch, programs: int, size: int, gap_ms: int
) -> None:
    """The table has room for over two programs, but not for all.

    Each entry drops only some old outcomes, and the number of entries that 100 puts take varies.
    """
    monkeypatch.setattr(limits, "KEYS_MEMORY_MAX", size)
    api, connect = site
    for _ in range(programs):
        assert not await put_at_once(connect(), 100)
        await api.advance(gap_ms)
    async with connect() as worker:
        assert await worker.tube("mail").reserve()


async def test_new_clients_drain_a_backlog_while_the_table_is_full(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "KEYS_MEMORY_MAX", 60_000)
    api, connect = site
    assert await put_at_once(connect(), 100) == {IdempotencyKeysFull}
    async with connect() as worker, worker.lock("a"):
        await (await worker.tube("mail").reserve())[0].fail()
        while jobs := await worker.tube("mail").reserve(limit=3):
            await asyncio.gather(*(job.done() for job in jobs))
    async with connect() as operator:
        await operator.tube("mail").purge(state="failed")
    assert not api.node.machine.jobs
    assert [one.what for one in api.node.refusals.reached()] == ["slots of clients"]
