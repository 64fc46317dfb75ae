"""Default names of sessions and workers, and the value of an election."""

from __future__ import annotations

import asyncio
import os
import socket
import sys
from collections.abc import AsyncIterator
from typing import Any

import pytest

from coterie.client.rpc import operations
from coterie.client.rpc.process_name import process_name
from coterie.errors import JobReserved, LockHeld, NoTicketFree, SemaphoreFull
from coterie.gateway.operations.parsing import check_name
from coterie.testing.served_node import ServedNode
from tests.client.adapter import either_client


@pytest.fixture(params=["asyncio", "sync"])
async def client(request: pytest.FixtureRequest, served: ServedNode) -> AsyncIterator[Any]:
    """Both clients."""
    async with either_client(request.param, served.endpoint) as client:
        yield client


@pytest.mark.parametrize(
    ("script", "program"),
    [
        ("/srv/billing.py", "billing.py"),
        ("/lib/celery/__main__.py", "celery"),
        ("-c", "python"),
        ("a\n\udcff" + "é" * 300, "a??é"),
    ],
)
def test_the_name_is_valid(script: str, program: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """It has no arguments, and the current process id."""
    monkeypatch.setattr(sys, "argv", [script, "secret"])
    process_name()
    monkeypatch.setattr(os, "getpid", lambda: 4711)
    name = check_name(process_name(), "name")
    assert name.startswith(program)
    assert name.endswith(f"@{socket.gethostname()}:4711")
    assert "secret" not in name


async def test_refusals_name_the_holder(client: Any) -> None:
    """Of every primitive."""
    await client.call(operations.set_semaphore("gpus", limit=1))
    async with client.session() as holder, client.session(name="other") as other:
        await client.call(operations.issue_ticket("ports", session=holder.secret, ticket="80"))
        await client.tube("mail").put("x")
        job = (
            await client.call(operations.reserve_from_tubes(tubes=["mail"], session=holder.secret))
        ).body["jobs"][0]["job"]
        refused = {
            LockHeld: lambda id: operations.acquire_lock("orders", session=id),
            SemaphoreFull: lambda id: operations.acquire_semaphore("gpus", session=id),
            NoTicketFree: lambda id: operations.claim_ticket("ports", session=id),
        }
        for request in refused.values():
            await client.call(request(holder.secret))
        refused[JobReserved] = lambda _: operations.reserve_job(job)
        for kind, request in refused.items():
            with pytest.raises(kind) as caught:
                await client.call(request(other.secret))
            assert f"session {holder.id} ({process_name()})" in str(caught.value)


async def test_a_reserved_job_names_its_worker(client: Any) -> None:
    await client.tube("mail").put("x")
    [job] = await client.tube("mail").reserve()
    shown = (await client.call(operations.get_job(job.id))).body
    assert shown["worker"].startswith(process_name())


async def test_observe_follows_the_leader(client: Any) -> None:
    """A new candidate is not a change."""
    leaders = client.election("db").observe()
    assert await anext(leaders) is None
    async with client.session() as one, client.session() as two:
        first, second = one.candidate("db", value="a:1"), two.candidate("db", value="b:2")
        await first.acquire()
        leader = await anext(leaders)
        assert (leader.value, leader.name, leader.token) == ("a:1", process_name(), first.token)
        waiting = asyncio.ensure_future(second.acquire())
        while not (await client.lock("election/db").show()).queue_length:
            await asyncio.sleep(0)
        await first.resign()
        await waiting
        assert (await anext(leaders)).value == "b:2"
        await second.resign()
        assert await anext(leaders) is None
    await leaders.aclose()
