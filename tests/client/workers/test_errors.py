"""An error waits for a stop before it counts, because a signal can end a child process before it reaches the worker."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from coterie import AsyncClient
from coterie.client.workers import attempts
from coterie.testing.served_node import ServedNode
from tests.polling import until

NAMES = ["a", "b", "c"]


class Failing:
    """A service with a concurrency of 1, whose function fails for three jobs or tasks.

    Attributes:
        started: the arguments of the function.
        errors: those that `on_error` has got.
    """

    def __init__(self, client: AsyncClient, kind: str):
        self.client, self._kind = client, kind
        self.started: list[Any] = []
        self.errors: list[Exception] = []
        if kind == "worker":
            self.service: Any = client.worker("x", handle=self._fail, on_error=self._on_error)
        else:
            self.service = client.runner("x", tick="1h", max_failures=1, on_error=self._on_error)
            self.service.task(self._fail)

    async def start(self) -> None:
        """Return when the function has failed for all three."""
        if self._kind == "worker":
            await self.client.tube("x").put_many(NAMES, ttr="1h")
        else:
            await self.client.pool("x").put(NAMES)
        self.run = asyncio.create_task(self.service.run())
        await until(lambda: len(self.started) == len(NAMES) and not self.service._supervisor.calls)

    async def failures(self, client: AsyncClient) -> list[int]:
        if self._kind == "worker":
            jobs = [await client.tube("x").job(id) for id in (1, 2, 3)]
            assert "reserved" not in {job.state for job in jobs}
            return [job.failures for job in jobs]
        tasks = [await client.pool("x").task(id) for id in NAMES]
        assert "held" not in {task.state for task in tasks}
        return [task.failures for task in tasks]

    async def _fail(self, held: Any) -> None:
        self.started.append(held)
        raise OSError("the child was killed")

    def _on_error(self, _: object, error: Exception) -> Any:
        self.errors.append(error)
        return "fail"


@pytest.fixture(params=["worker", "runner"])
async def failing(request: pytest.FixtureRequest, served: ServedNode) -> AsyncIterator[Failing]:
    async with AsyncClient(served.endpoint) as client:
        yield Failing(client, request.param)


@pytest.mark.parametrize("event", ["stop", "close", "cancel", "cancel all"])
async def test_errors_use_no_capacity_while_they_wait_and_a_stop_excuses_them(
    served: ServedNode,
    failing: Failing,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    event: str,
) -> None:
    monkeypatch.setattr(attempts, "STOP_WAIT_S", 3_600)
    await failing.start()
    assert [each.state for each in failing.started] == ["held"] * 3
    if event == "stop":
        failing.service.stop()
    elif event == "close":
        await failing.client.close()
    else:
        for task in {failing.run} if event == "cancel" else failing.service._supervisor.attempts:
            task.cancel()
    await asyncio.wait({failing.run})
    async with AsyncClient(served.endpoint) as client:
        assert (await failing.failures(client), failing.errors) == ([0, 0, 0], [])
    assert caplog.text.count("its error is not counted") == 3


@pytest.mark.parametrize("event", ["nothing", "failure"])
async def test_without_a_stop_errors_count(failing: Failing, event: str) -> None:
    """A service that drains because it has failed is not stopped."""
    await failing.start()
    if event == "failure":
        failing.service._supervisor.fail(RuntimeError("blocked"))
    await until(lambda: len(failing.errors) == 3)
    failing.service.stop()
    await asyncio.gather(failing.run, return_exceptions=True)
    assert await failing.failures(failing.client) == [1, 1, 1]


async def test_a_function_can_give_its_job_up_after_a_stop(served: ServedNode) -> None:
    async def handle(job: Any) -> None:
        worker.stop()
        await job.fail(error=ValueError("invalid address"))

    async with AsyncClient(served.endpoint) as client:
        await client.tube("x").put("a")
        worker = client.worker("x", handle=handle)
        await worker.run()
        assert (await client.tube("x").job(1)).state == "failed"
