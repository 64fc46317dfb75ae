"""A rolling restart of all nodes costs waiters and workers no error and no position."""

from __future__ import annotations

import asyncio
import contextlib
import signal
from typing import Any

import pytest

from coterie import AsyncClient
from coterie.client.rpc import polls
from jepsen.progress import until
from tests.cli.running import coterie
from tests.client.waiters import KINDS, blocked
from tests.integration.cluster import NAMES, Cluster

pytestmark = pytest.mark.asyncio(loop_scope="module")


@pytest.mark.alone  # No request may take longer than its timeout of 2 s.
async def test_a_rolling_restart(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Polls and timeouts are short, so that the restarts meet polls of every age."""
    monkeypatch.setattr(polls, "POLL_MS_MAX", 3_000)
    urls = [cluster.members[name].url for name in NAMES]
    handled: list[tuple[str, int]] = []
    leaders: list[int] = []

    async def handle(held: Any) -> None:
        handled.append((held.kind, held.attempt))

    async def lead(leadership: Any) -> None:
        leaders.append(leadership.token)
        await asyncio.Event().wait()

    async def in_queue(client: AsyncClient) -> int:
        async with client.session() as session, session.lock("queue", wait="2h") as lock:
            return lock.token

    async with contextlib.AsyncExitStack() as stack:
        enter = stack.enter_async_context
        near = await enter(AsyncClient(urls))
        # Each node has clients.
        far = [await enter(AsyncClient(urls[at:] + urls[:at], timeout_ms=2_000)) for at in range(3)]
        actions = [await enter(blocked(kind, near, far[at % 3])) for at, kind in enumerate(KINDS)]
        queue = near.lock("queue")
        await queue.acquire()
        await near.pool("imports").put(["first"])
        runner = far[1].runner("imports")
        runner.task(handle)
        worker, elections = far[0].worker("mail", handle=handle), [c.election("e") for c in far]
        arguments = ("queue", "--wait", "2h", "--endpoints", ",".join(urls), "--", "printenv")
        command = await enter(coterie("lock", *arguments, "COTERIE_FENCING_TOKEN"))

        async def until_queued(number: int) -> None:
            async def is_queued() -> bool:
                return (await queue.show()).queue_length == number

            await until(is_queued, f"{number} waiters")

        async with asyncio.TaskGroup() as group:
            group.create_task(worker.run(signals=False))
            group.create_task(runner.run(signals=False))
            for election in elections:
                group.create_task(election.run(lead, signals=False))
            waits = [group.create_task(wait()) for wait, _ in actions]
            waiters = []
            for number in range(1, 10):
                await until_queued(number)
                waiters.append(group.create_task(in_queue(far[number % 3])))
            await until_queued(10)
            order = [each.session for each in (await queue.show()).waiters]

            for number, name in enumerate(NAMES * 2):
                cluster.signal(name, signal.SIGTERM)
                assert await cluster.ended(name) == 0
                await near.tube("mail").put("hello")
                await near.pool("imports").put([f"task {number}"])
                await cluster.start(name)
                await cluster.until_ready()

            async def is_complete() -> bool:
                waiting = [each.session for each in (await queue.show()).waiters]
                return waiting == order and len(handled) == 13

            await until(is_complete, "the same queue, and all work done")
            assert not any(each.done() for each in waits + waiters)
            for _, unblock in actions:
                await unblock()
            assert all(await asyncio.gather(*waits))
            await queue.release()
            out, err = await command.communicate()
            assert (command.returncode, err) == (0, b"")
            assert len({int(out), *await asyncio.gather(*waiters)}) == 10
            assert len(leaders) == 1
            for service in (worker, runner, *elections):
                service.stop()
    assert sorted(handled) == [("job", 1)] * 6 + [("task", 1)] * 7
    assert [each.getMessage() for each in caplog.records if each.name == "coterie"] == []
