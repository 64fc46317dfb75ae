"""`Tube.put_many` of both clients."""

from __future__ import annotations

import asyncio
import pickle
from collections.abc import AsyncIterator
from typing import Any
from uuid import UUID

import pytest

from coterie.api.batch import Batch
from coterie.client.aio import AsyncClient
from coterie.client.rpc import batches
from coterie.errors import PutIncomplete
from coterie.testing.served_node import ServedNode
from tests.cli.running import finish
from tests.client.adapter import either_client
from tests.client.network import Proxy
from tests.gateway.auth import test_access
from tests.gateway.conftest import MakeApi, make_api  # noqa: F401 - a fixture


@pytest.fixture(params=["asyncio", "sync"])
async def tube(request: pytest.FixtureRequest, served: ServedNode) -> AsyncIterator[Any]:
    """A tube of each client."""
    async with either_client(request.param, served.endpoint) as client:
        yield client.tube("a/b")


def batch_sizes(served: ServedNode) -> list[int]:
    return [len(each.commands) for each in served.node.taken if type(each) is Batch]


def codes_of(error: PutIncomplete) -> list[str]:
    return [getattr(each, "code", "put") for each in error.results]


async def test_the_jobs_are_those_that_put_would_make(tube: Any) -> None:
    deep: Any = 1
    for _ in range(99):
        deep = [deep]
    bodies = ["text", b"\xff", {"call": 1}, deep]
    put = await tube.put_many(bodies, priority=3, keys=["k", None, None, None])
    put += await tube.put_many([UUID(int=1)], priority=4, default=str)
    jobs = await tube.reserve(limit=9)
    assert [job.id for job in jobs] == [each.job for each in put]
    assert [job.body for job in jobs] == [*bodies, str(UUID(int=1))]
    assert [(job.key, job.priority) for job in jobs[:2]] == [("k", 3), (None, 3)]
    assert await tube.put_many([]) == []


@pytest.mark.parametrize(
    ("body", "count", "sizes"),
    [("x", 201, [100, 100, 1]), ([0] * 32_000, 4, [3, 1])],
    ids=("jobs", "values"),
)
async def test_batches_are_limited(
    served: ServedNode, tube: Any, body: object, count: int, sizes: list[int]
) -> None:
    put = await tube.put_many([body] * count)
    assert [each.job for each in put] == list(range(1, count + 1))
    assert batch_sizes(served) == sizes


async def test_a_refused_job_does_not_stop_the_others(
    tube: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(batches, "COMMANDS_MAX", 2)
    first = await tube.put("x", key="a")
    with pytest.raises(PutIncomplete, match=r"1 of 3 jobs failed.*bodies\[0\]") as caught:
        await tube.put_many(["x"] * 3, keys=["a", "b", "c"])
    assert codes_of(caught.value) == ["duplicate_key", "put", "put"]
    assert pickle.loads(pickle.dumps(caught.value)).results[0].job == first.job


async def test_nothing_is_sent_after_a_failed_request(
    tube: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A body that is too large makes the whole request invalid."""
    monkeypatch.setattr(batches, "COMMANDS_MAX", 2)
    with pytest.raises(PutIncomplete, match=r"request for bodies\[2:4\]") as caught:
        await tube.put_many(["a", "b", "c", "x" * 70_000, "e"])
    assert codes_of(caught.value) == ["put", "put", "too_large", "too_large", "not_sent"]
    assert (await tube.show()).ready == 2


async def test_invalid_arguments_put_no_job(served: ServedNode, tube: Any) -> None:
    with pytest.raises(TypeError, match="UUID"):
        await tube.put_many(["x"] * 200 + [UUID(int=1)])
    with pytest.raises(TypeError, match="pass a list"):
        await tube.put_many("text")
    with pytest.raises(ValueError, match="keys"):
        await tube.put_many(["a", "b"], keys=["a"])
    with pytest.raises(TypeError, match="keys"):
        await tube.put_many(["a", "b"], keys="ab")
    assert batch_sizes(served) == []


async def test_a_lost_response_puts_no_job_twice(served: ServedNode) -> None:
    async with Proxy(served.endpoint) as proxy, AsyncClient(proxy.endpoint) as client:
        proxy.on_response = lambda: batch_sizes(served) != [2]
        put = await client.tube("t").put_many(["a", "b"])
    assert batch_sizes(served) == [2, 2]
    assert [each.job for each in put] == [1, 2]


@pytest.mark.long
async def test_a_low_rate_only_slows_it_down(make_api: MakeApi) -> None:  # noqa: F811 - the fixture
    """The pause after a full batch is longer than the timeout. The same holds for the command line."""
    api, root = await test_access.guarded(make_api)
    for name in ("ann", "bob"):
        await test_access.client(root, name, "use jobs")
        await root.call(f"PUT /v1/roles/of-{name}", {"rights": ["use jobs"], "rate": 16})
    endpoint = f"{api.host}:{api.port}"
    put = ("jobs", "put", "t", *"x" * 101, "--endpoints", endpoint, "--timeout", "3s", "-o", "name")
    async with AsyncClient(endpoint, token="ct_ann_secret", timeout_ms=3_000) as client:
        jobs, (code, out, _) = await asyncio.gather(
            client.tube("t").put_many(["x"] * 101),
            finish(*put, environ={"COTERIE_ACCESS_TOKEN": "ct_bob_secret"}),
        )
    assert (len(jobs), code, len(out.split())) == (101, 0, 101)
