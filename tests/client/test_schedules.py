"""Schedules with both clients, and with a worker in a real process."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncIterator
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from coterie import AsyncClient
from coterie.api.schema.operations import PAGE_MAX
from coterie.errors import BadRequest, ScheduleNotFound
from coterie.testing.served_node import ServedNode, running_node
from tests.client.adapter import either_client
from tests.polling import until

NEVER = datetime(2100, 1, 1, tzinfo=UTC)


@pytest.fixture
async def served() -> AsyncIterator[ServedNode]:
    """A cluster whose wall clock starts on 1 January 2026."""
    async with running_node(wall_ms=1_767_225_600_000) as served:
        yield served


@pytest.fixture(params=["asyncio", "sync"])
async def client(request: pytest.FixtureRequest, served: ServedNode) -> AsyncIterator[Any]:
    """Both clients."""
    async with either_client(request.param, served.endpoint) as client:
        yield client


async def test_a_setting_stays_until_it_is_named_and_none_restores_its_default(client: Any) -> None:
    schedule = client.schedule("a/b")
    timing = {"start": NEVER, "overlap": "buffer", "catchup_window": 90, "jitter": "5s"}
    job = {"body": b"\xff", "priority": 3, "ttr": "2m", "key": "k", "group": "g", "keep": "1h"}
    job |= {"name": "n", "max_failures": 0, "retry_delay": "2s", "retry_delay_max": "3s"}

    async def settings() -> tuple[tuple[object, ...], ...]:
        shown = await schedule.show()
        job, retry = shown.job, shown.job.retry
        return (
            (shown.start_ms, shown.overlap, shown.catchup_window_ms, shown.jitter_ms),
            (job.body, job.priority, job.ttr_ms, job.key, job.group, job.keep_ms, job.name),
            retry and (retry.max_failures, retry.delay_ms, retry.delay_max_ms),
        )

    await schedule.set(every=timedelta(hours=1), tube="old", **timing, **job)
    assert (await schedule.set(tube="new")).result == "changed"
    assert (await schedule.set()).result == "unchanged"
    assert await settings() == (
        (NEVER.timestamp() * 1_000, "buffer", 90_000, 5_000),
        (b"\xff", 3, 120_000, "k", "g", 3_600_000, "n"),
        (0, 2_000, 3_000),
    )
    await schedule.set(retry_delay="1s")
    assert (await settings())[2] == (0, 1_000, 3_000)
    await schedule.set(**dict.fromkeys(timing | job))
    assert await settings() == (
        (None, "skip", 3_600_000, 0),
        (None, 0, 60_000, None, None, None, None),
        None,
    )
    await schedule.set(cron="0 6 * * 1", timezone="Asia/Tokyo")
    shown = await schedule.show()
    assert (shown.every_ms, shown.timezone, shown.job.tube) == (None, "Asia/Tokyo", "new")


async def test_a_schedule_is_paused_run_resumed_and_deleted(client: Any) -> None:
    schedule, settings = client.schedule("s"), {"every": "1h", "start": NEVER, "tube": "t"}
    await schedule.set(**settings, body={"until": NEVER.date()}, default=str)
    await schedule.pause()
    assert (await schedule.set(**settings)).paused
    assert [(await schedule.run()).run for _ in range(2)] == ["started", "skipped"]
    await schedule.resume()
    assert not (await schedule.show()).paused
    await schedule.delete()
    [job] = await client.tube("t").jobs()
    assert (job.name, job.body) == ("s", {"until": "2100-01-01"})


async def test_only_set_creates_a_schedule(client: Any) -> None:
    schedule = client.schedule("s")
    for method in ("show", "pause", "resume", "run", "delete"):
        with pytest.raises(ScheduleNotFound):
            await getattr(schedule, method)()
    with pytest.raises(BadRequest, match="tube"):
        await schedule.set(every="1h")


async def test_a_list_has_all_pages_of_its_prefix(served: ServedNode) -> None:
    names = [f"shop/{number:04}" for number in range(PAGE_MAX + 1)]
    async with AsyncClient(served.endpoint) as client:
        await asyncio.gather(
            *(
                client.schedule(name).set(every="1h", tube="t", body=b"\xff", paused=True)
                for name in ("other", *names, "shops")
            )
        )
        listed = await client.schedules("shop/")
        assert [(each.name, each.job.body) for each in listed] == [(one, b"\xff") for one in names]
        assert len(await client.schedules()) == len(names) + 2


WORKER = """
import asyncio, os, signal, sys
from coterie import AsyncClient

async def main():
    async with AsyncClient(sys.argv[1]) as client:
        names = set()

        async def handle(job):
            print(job.name, flush=True)
            names.add(job.name)
            await client.cluster()  # Lets the other job start too.
            if job.name == "killer":
                os.kill(os.getpid(), signal.SIGKILL)
            if "killer" in names:
                await asyncio.Event().wait()  # The healthy job takes longer than the killer.

        await client.worker("cron", handle=handle, concurrency=4).run()

asyncio.run(main())
"""


@pytest.mark.long
async def test_a_schedule_is_done_beside_one_that_kills_the_worker(served: ServedNode) -> None:
    """Both are due together. After each crash, a new process starts at once, as under systemd."""
    started: list[bytes] = []
    async with AsyncClient(served.endpoint) as client:
        for name in ("killer", "healthy"):
            await client.schedule(name).set(cron="0 3 * * *", tube="cron", ttr="1h")
        due_ms = (await client.schedule("healthy").show()).next_run_at_ms
        served.node.advance(due_ms - served.node.wall_ms())
        assert (await client.tube("cron").show()).ready == 2

        async def is_done() -> bool:
            return not (await client.schedule("healthy").show()).runs

        for _ in range(5):
            process = await asyncio.create_subprocess_exec(
                sys.executable, "-c", WORKER, served.endpoint, stdout=asyncio.subprocess.PIPE
            )

            async def has_ended(process: Any = process) -> bool:
                return process.returncode is not None or await is_done()

            try:
                await until(has_ended)
            finally:
                if process.returncode is None:
                    process.kill()
                started += (await process.communicate())[0].split()
            if await is_done():
                break
            if not (await client.tube("cron").show()).ready:
                # The reservations of the dead process expire, and the backoffs of its jobs end.
                served.node.advance(2 * 3_600_000)
        healthy = await client.schedule("healthy").show()
    assert (healthy.fired, healthy.last_run.result) == (1, "finished")
    assert 2 <= started.count(b"healthy") <= 3, started
