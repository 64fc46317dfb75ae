"""Handlers that kill their process, block their thread, or are not ordinary functions."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextvars import ContextVar
from typing import Any

import pytest

from coterie import Client
from coterie.api.tasks import ReleaseTasks
from coterie.client.aio import AsyncClient
from coterie.client.rpc import operations
from coterie.client.workers import retries, supervisor
from coterie.testing.served_node import ServedNode
from tests.polling import until

KINDS = ("worker", "runner")
USER: ContextVar[str] = ContextVar("USER")


@pytest.fixture
async def client(served: ServedNode) -> AsyncIterator[AsyncClient]:
    """A client of this cluster."""
    async with AsyncClient(served.endpoint) as client:
        yield client


def service_of(client: Any, kind: str, handle: Callable[[Any], object], **options: Any) -> Any:
    """Return a worker or a runner of either client."""
    if kind == "worker":
        return client.worker("x", handle=handle, **options)
    runner = client.runner("x", tick="5ms", **options)
    runner.task(handle)
    return runner


async def put(client: AsyncClient, kind: str, *names: str, limit: int | None = None) -> None:
    """Put jobs or tasks, with a limit of failures."""
    if kind == "runner":
        await client.pool("x").put([{"id": name, "max_failures": limit or 0} for name in names])
        return
    for name in names:
        await client.tube("x").put(name, max_failures=limit)


def name_of(held: Any) -> str:
    """Return the name with which a job or task was put."""
    return str(getattr(held, "body", held.id))


async def crash(served: ServedNode, client: AsyncClient) -> None:
    """Take all tasks like a runner that then dies."""
    opened = await client.open_session(ttl_ms=1_000)
    await client.call(operations.take_tasks("x", session=opened.session, limit=99))
    served.node.advance(61_000)


@pytest.mark.parametrize(("limit", "concurrency"), [(2, 4), (3, 4), (3, 16)])
async def test_after_crashes_each_task_runs_alone(
    served: ServedNode, client: AsyncClient, limit: int, concurrency: int
) -> None:
    """No other one is even held, because it would fail too. Afterwards, they run together again."""
    await put(client, "runner", *"abcd", limit=limit)
    for _ in range(limit - 1):
        await crash(served, client)
    held_counts: list[int] = []
    together = asyncio.Barrier(3)

    async def handle(held: Any) -> None:
        if not held.failures:
            await together.wait()
            return
        for _ in range(3):
            shown = await client.pool("x").show()
            held_counts.append(shown.task_count - shown.free_count)

    running = asyncio.create_task(
        service_of(client, "runner", handle, concurrency=concurrency).run()
    )
    await until(lambda: len(held_counts) == 12)
    assert set(held_counts) == {1}
    await put(client, "runner", "e", "f")
    await together.wait()
    await client.close()
    await running


async def test_tasks_of_a_lost_runner_start_together(
    served: ServedNode, client: AsyncClient
) -> None:
    """They may run forever, so only the last attempt runs alone."""
    await put(client, "runner", "a", "b")
    for _ in range(3):
        await crash(served, client)
    together = asyncio.Barrier(2)

    async def handle(_: object) -> None:
        await together.wait()
        runner.stop()

    runner = service_of(client, "runner", handle, concurrency=2)
    await runner.run()


async def test_a_suspect_does_not_wait_for_tasks_that_run_forever(
    served: ServedNode, client: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It cannot be alone, so it does not keep new tasks away either."""
    monkeypatch.setattr(retries, "SUSPECT_WAIT_S", 0.01)
    monkeypatch.setattr(retries, "SUSPECT_ALONE_S", 3_600)
    await put(client, "runner", "suspect", limit=2)
    await crash(served, client)
    await put(client, "runner", "other")
    started = []

    async def handle(task: Any) -> None:
        started.append(task.id)
        await asyncio.Future()

    running = asyncio.create_task(service_of(client, "runner", handle, concurrency=3).run(grace=0))
    await until(lambda: started == ["other", "suspect"])
    await put(client, "runner", "new")
    await until(lambda: "new" in started)
    await client.close()
    await running


async def test_a_task_that_is_given_up_keeps_its_error(
    served: ServedNode, client: AsyncClient
) -> None:
    """The function is not called again."""
    await put(client, "runner", "a")
    await crash(served, client)
    runner = service_of(client, "runner", print, max_failures=1, on_error=lambda *_: runner.stop())
    await runner.run()
    shown = await client.pool("x").task("a")
    assert (shown.state, shown.last_error.type) == ("failed", "session_expired")


async def test_tasks_that_fail_together_return_at_different_times(
    served: ServedNode, client: AsyncClient
) -> None:
    """A `retry` above the usual cap is the cap."""
    await put(client, "runner", *"abcdefgh")

    async def handle(_: object) -> None:
        raise OSError

    worker = service_of(client, "runner", handle, concurrency=8, retry="4h")
    running, taken = asyncio.create_task(worker.run()), served.node.taken
    await until(lambda: sum(isinstance(each, ReleaseTasks) for each in taken) == 8)
    worker.stop()
    await running
    delays = {each.delay_ms for each in taken if isinstance(each, ReleaseTasks)}
    assert len(delays) == 8
    assert 2 * 3_600_000 <= min(delays) <= max(delays) <= 4 * 3_600_000


@pytest.mark.parametrize("kind", KINDS)
async def test_a_blocked_thread_still_counts_while_other_work_continues(
    client: AsyncClient, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(supervisor, "BLOCKED_S", 3_600)
    may_end, started = threading.Event(), []

    def handle(held: Any) -> None:
        started.append(held)
        if name_of(held) != "healthy":
            may_end.wait()

    await put(client, kind, "blocks")
    service = service_of(client, kind, handle, concurrency=2, max_run_time="20ms")
    running = asyncio.create_task(service.run())
    try:
        await until(lambda: started and started[0].state == "lost")
        await put(client, kind, "healthy")
        await until(lambda: len(started) > 1)
        service.stop()
    finally:
        may_end.set()
    await running
    assert {name_of(each) for each in started[1:]} == {"healthy"}


async def test_a_function_still_counts_when_its_task_is_taken_away(client: AsyncClient) -> None:
    may_end, started = threading.Event(), []
    await put(client, "runner", "a", "b")
    runner = service_of(client, "runner", lambda task: (started.append(task), may_end.wait()))
    running = asyncio.create_task(runner.run())

    async def is_nothing_assigned() -> bool:
        return (await client.pool("x").show()).free_count == 2

    try:
        await until(lambda: started)
        await client.call(operations.revoke_tasks("x", force=True))
        await until(lambda: started[0].state == "lost")
        await until(is_nothing_assigned)
        assert len(started) == 1
        runner.stop()
    finally:
        may_end.set()
    await running


@pytest.mark.parametrize("kind", KINDS)
async def test_each_call_gets_the_context_of_run(client: AsyncClient, kind: str) -> None:
    """Although the calls share a thread."""
    await put(client, kind, "a", "b", "c")
    seen = []

    def handle(held: Any) -> None:
        seen.append(USER.get(None))
        USER.set(name_of(held))
        if len(seen) == 3:
            loop.call_soon_threadsafe(worker.stop)

    loop, worker = asyncio.get_running_loop(), service_of(client, kind, handle)
    USER.set("main")
    await worker.run()
    assert seen == ["main"] * 3


def generator(_: object) -> Iterator[None]:
    """A generator function."""
    yield


async def async_generator(_: object) -> AsyncIterator[None]:
    """An asynchronous generator function."""
    yield


async def forgets_await(_: object) -> Awaitable[None]:
    """Return a coroutine."""
    return asyncio.sleep(0)


@pytest.mark.parametrize(
    ("handle", "message"),
    [
        (generator, "generator function"),
        (async_generator, "generator function"),
        ({"a": print}, "expected one function"),
        (lambda: None, "must take one argument"),
        (lambda to, text: None, "must take one argument"),
    ],
)
async def test_a_handler_that_cannot_work_is_refused(
    client: AsyncClient, handle: Any, message: str
) -> None:
    """By all services of both clients."""
    with Client() as sync:
        for each in (client, sync):
            for kind in KINDS:
                with pytest.raises(TypeError, match=message):
                    service_of(each, kind, handle)
            with pytest.raises(TypeError, match=message):
                await each.election("x").run(handle)


@pytest.mark.parametrize("returns", [generator, async_generator, forgets_await])
async def test_a_function_that_returns_its_work_has_failed(
    served: ServedNode, client: AsyncClient, returns: Any
) -> None:
    """A decorator hides the kind of a function. The sync client does not run coroutines."""

    def decorated(held: object) -> object:
        return returns(held)

    def in_thread() -> None:
        with Client(served.endpoint) as sync:
            sync.election("x").run(decorated)

    for running in (client.election("x").run(decorated), asyncio.to_thread(in_thread)):
        with pytest.raises(TypeError, match="has not run"):
            await running


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("variant", ["asyncio", "sync"])
async def test_close_lets_functions_finish(
    served: ServedNode, client: AsyncClient, kind: str, variant: str
) -> None:
    """They can use the client until then, and their work is not done twice."""
    await put(client, kind, "a")
    begun, may_end = threading.Event(), threading.Event()
    own: Any = (Client if variant == "sync" else AsyncClient)(served.endpoint)

    def handle(held: Any) -> object:
        begun.set()
        may_end.wait()
        return own.tube("results").put(name_of(held))

    def start(function: Any) -> asyncio.Task[None]:
        return asyncio.create_task(asyncio.to_thread(function) if variant == "sync" else function())

    worker = service_of(own, kind, handle)
    running = start(worker.run)
    await until(begun.is_set)
    closing = start(own.close)
    await until(lambda: closing.done() or getattr(worker, "_inner", worker)._is_stopped)
    may_end.set()
    await asyncio.gather(closing, running)
    assert (await client.tube("results").show()).ready == 1
    if kind == "worker":
        shown = await client.tube("x").show()
        assert shown.ready + shown.reserved + shown.delayed + shown.retrying == 0
    else:
        assert (await client.pool("x").show()).task_count == 0


async def test_close_releases_work_after_the_grace_time(
    served: ServedNode, client: AsyncClient
) -> None:
    """A leader resigns, and `run` returns without an error, but cannot be called again."""
    await put(client, "worker", "a")
    begun = asyncio.Barrier(3)

    async def hang(_: object) -> None:
        await begun.wait()
        await asyncio.Future()

    async with AsyncClient(served.endpoint) as own:
        worker = own.worker("x", handle=hang)
        running = asyncio.gather(worker.run(grace="1ms"), own.election("x").run(hang))
        await begun.wait()
    await running
    assert (await client.tube("x").show()).ready == 1
    assert await client.election("x").leader() is None
    with pytest.raises(RuntimeError, match="was stopped"):
        await worker.run()


@pytest.mark.parametrize("is_renewed_meanwhile", [False, True])
async def test_a_task_outlasts_a_function_that_returns_because_renewals_fail(
    served: ServedNode, is_renewed_meanwhile: bool
) -> None:
    now_ms = 0

    async def consume(task: Any) -> None:
        nonlocal now_ms
        runner.stop()
        while task.state == "held":
            now_ms += 1_000
        if is_renewed_meanwhile:
            await until(lambda: task.state == "held")

    async with AsyncClient(served.endpoint, clock=lambda: now_ms) as client:
        await put(client, "runner", "a")
        runner = service_of(client, "runner", consume, ttl="1h")
        await runner.run()
        task = await client.pool("x").task("a")
    assert (task.state, task.failures) == ("free", 0)


async def test_a_leader_that_returns_because_renewals_fail_is_a_candidate_again(
    served: ServedNode,
) -> None:
    now_ms, tokens = 0, []

    async def lead(leadership: Any) -> None:
        nonlocal now_ms
        tokens.append(leadership.token)
        while len(tokens) == 1 and leadership.state == "held":
            now_ms += 1_000

    async with AsyncClient(served.endpoint, clock=lambda: now_ms) as client:
        await client.election("x", ttl="1h").run(lead)
    assert len(tokens) == 2


async def test_on_deposed_can_end_the_thread_of_a_leader(client: AsyncClient) -> None:
    begun, deposed = threading.Event(), threading.Event()
    election = client.election("x", on_deposed=lambda _: (election.stop(), deposed.set()))
    running = asyncio.create_task(election.run(lambda _: (begun.set(), deposed.wait())))
    await until(begun.is_set)
    await client.revoke("election/x")
    await running


async def test_a_stopped_coroutine_has_its_token_for_the_clean_up(client: AsyncClient) -> None:
    tokens = []

    async def lead(leadership: Any) -> None:
        election.stop()
        try:
            await asyncio.Future()
        finally:
            tokens.append(await client.check("election/x", leadership.token))

    election = client.election("x")
    await election.run(lead)
    assert [each.valid for each in tokens] == [True]


@pytest.mark.parametrize(("look", "ready"), [(str, 0), (repr, 0), (lambda job: job.state, 1)])
async def test_only_a_read_of_the_state_keeps_a_stopped_block_from_finishing_its_job(
    client: AsyncClient, look: Callable[[Any], str], ready: int
) -> None:
    async def work(job: Any) -> None:
        async with job:
            worker.stop(grace=0)
            try:
                await asyncio.Future()
            except asyncio.CancelledError:
                look(job)

    await put(client, "worker", "a")
    worker = service_of(client, "worker", work)
    await worker.run()
    assert (await client.tube("x").show()).ready == ready
