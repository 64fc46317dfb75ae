"""Results and tracebacks of jobs, and waiting for a job."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from coterie.client.aio import AsyncClient
from coterie.client.jobs import AsyncJob
from coterie.client.rpc import operations, polls
from coterie.client.rpc.responses import JobView
from coterie.errors import JobNotFound
from coterie.testing.served_node import ServedNode


@pytest.fixture
async def client(served: ServedNode) -> AsyncIterator[AsyncClient]:
    async with AsyncClient(served.endpoint) as client:
        yield client


async def processed(client: AsyncClient, handle: Any, **options: Any) -> JobView:
    """Put a job, and return it when a worker has ended it."""
    put = await client.tube("t").put(b"\xff", **options)
    worker = client.worker("t", handle=handle, on_error="fail")
    running = asyncio.create_task(worker.run())
    try:
        return await client.tube("t").job(put.job, wait="1m")
    finally:
        worker.stop()
        await running


@pytest.mark.parametrize("result", [{"sum": 3}, "text", b"\xff", 0, False, None])
async def test_the_return_value_is_the_result(client: AsyncClient, result: object) -> None:
    job = await processed(client, lambda _: result, keep="1h")
    assert (job.state, job.body, job.result) == ("done", b"\xff", result)


def nested(levels: int) -> object:
    return [nested(levels - 1)] if levels else 1


@pytest.mark.parametrize(
    "result", [object(), "x" * 20_000, "\ud800", float("nan"), nested(200), {(1,): 2}], ids=type
)
async def test_an_invalid_result_does_not_repeat_the_job(
    client: AsyncClient, result: object, caplog: pytest.LogCaptureFixture
) -> None:
    job = await processed(client, lambda _: result, keep="1h")
    assert (job.state, job.attempts, job.result) == ("done", 1, None)
    assert "its result cannot be stored" in caplog.text


async def test_the_return_value_of_another_job_is_ignored(
    client: AsyncClient, caplog: pytest.LogCaptureFixture
) -> None:
    with pytest.raises(JobNotFound):
        await processed(client, lambda _: object())
    assert "result" not in caplog.text


async def test_a_handler_can_end_the_job_itself(client: AsyncClient) -> None:
    async def handle(job: AsyncJob) -> str:
        await job.done("first")
        return "second"

    assert (await processed(client, handle, keep="1h")).result == "first"


async def test_a_traceback_starts_at_the_handler(client: AsyncClient) -> None:
    """A long message does not displace it."""

    def send_mail(_: AsyncJob) -> None:
        raise ValueError("x" * 10_000)

    lines = ((await processed(client, send_mail)).traceback or "").splitlines()
    assert lines[1].endswith("in send_mail")
    assert lines[-1].startswith("ValueError: xxx")


async def test_a_long_traceback_has_the_lines_that_raised(client: AsyncClient) -> None:
    def library(depth: int, error: Exception) -> None:
        if not depth:
            raise error
        # Python would shorten a recursion of one line itself.
        if depth % 2:
            library(depth - 1, error)
        library(depth - 1, error)

    def send_mail(_: AsyncJob) -> None:
        try:
            library(60, KeyError("x" * 10_000))
        except KeyError:
            library(60, ValueError("y\n" * 10_000))

    text = (await processed(client, send_mail)).traceback or ""
    assert text.count("in send_mail\n") == text.count("raise error\n") == 2
    assert text.index("\nKeyError: 'x") < text.index("\nValueError: y")


async def test_a_wait_has_several_polls(
    client: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After the last one, the job is returned as it is."""
    monkeypatch.setattr(polls, "POLL_MS_MAX", 10)
    put = await client.tube("t").put("x", keep="1h")
    [job] = await client.tube("t").reserve()
    await job.release(error=ValueError(), delay="1h")
    waiting = asyncio.create_task(client.tube("t").job(put.job, wait="1m"))
    assert (await client.tube("t").job(put.job, wait="50ms")).state == "retrying"
    await client.tube("t").cancel(put.job)
    assert (await waiting).state == "cancelled"


async def test_none_removes_a_setting_and_the_others_stay(client: AsyncClient) -> None:
    tube = client.tube("t")
    await tube.configure(group_limit=5, rate=1, per="1m", keep="1h")
    await tube.configure(rate=2, keep=None)
    shown = (await client.call(operations.get_tube("t"))).body
    assert (shown["group_limit"], shown["keep_ms"]) == (5, 0)
    assert shown["rate"] == {"limit": 2, "per_ms": 60_000}
    with pytest.raises(ValueError, match="needs a rate"):
        await tube.configure(rate=None, per="1s")
    await tube.configure(rate=3)
    await tube.configure(per="2s")
    rate = (await tube.show()).rate
    assert rate is not None
    assert (rate.limit, rate.per_ms) == (3, 2_000)
