"""The bodies of jobs, and the data of tasks and tickets."""

from __future__ import annotations

from collections.abc import AsyncIterator
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

import pytest

from coterie.client.aio import AsyncClient
from coterie.client.workers.runner import AsyncTask
from coterie.testing.served_node import ServedNode

KINDS = ("job", "task", "ticket")


@pytest.fixture
async def client(served: ServedNode) -> AsyncIterator[AsyncClient]:
    """A client of this cluster."""
    async with AsyncClient(served.endpoint) as client:
        yield client


async def delivered(client: AsyncClient, kind: str, data: Any, **options: Any) -> object:
    """Send a payload, and return the value that its reader gets."""
    if kind == "job":
        await client.tube("t").put(data, **options)
        [job] = await client.tube("t").reserve()
        await job.done()
        return job.body
    if kind == "task":
        await client.pool("p").put([{"id": "a", "data": data}], **options)
        return (await client.pool("p").task("a")).data
    async with client.session() as session:
        await session.issue("r", "a", data, **options)
        async with session.claim("r") as claim:
            return claim.data


@pytest.mark.parametrize("kind", KINDS)
async def test_other_objects_need_a_function_that_converts_them(
    client: AsyncClient, kind: str
) -> None:
    """The error names the type and the argument."""
    for value in (UUID(int=7), Decimal("1.10"), datetime(2026, 1, 1, tzinfo=UTC)):
        with pytest.raises(TypeError, match=f"{type(value).__name__}.*default=str"):
            await delivered(client, kind, [value])
        assert await delivered(client, kind, [value, 1], default=str) == [str(value), 1]


@pytest.mark.parametrize("kind", KINDS)
async def test_json_may_have_100_levels(client: AsyncClient, kind: str) -> None:
    """Kubernetes manifests with schemas have more than 20."""
    nested: object = 1
    for _ in range(99):
        nested = {"spec": nested}
    assert await delivered(client, kind, nested) == nested


@pytest.mark.parametrize("delay", [-0.2, timedelta(days=-1)])
async def test_a_negative_delay_is_no_delay(client: AsyncClient, delay: float | timedelta) -> None:
    """`due - now` is negative if the time has just passed."""
    assert (await client.tube("t").put("x", delay=delay)).state == "ready"
    [job] = await client.tube("t").reserve()
    await job.release(delay=delay)
    assert (await client.tube("t").show()).ready == 1
    await client.pool("p").put(["a"])
    runner = client.runner("p")

    @runner.task
    async def do(task: AsyncTask) -> None:
        runner.stop()
        await task.release(delay=delay)

    await runner.run()
    assert (await client.pool("p").task("a")).last_error is None
