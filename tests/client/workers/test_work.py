"""Workers, runners and elections in case of failures, with the asyncio client."""

from __future__ import annotations

import asyncio
import sys
import threading
import time
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any, Literal

import pytest

from coterie.api.tasks import ReleaseTasks
from coterie.client.aio import AsyncClient
from coterie.client.jobs import AsyncJob
from coterie.client.locks import AsyncCandidacy
from coterie.client.rpc import connection
from coterie.client.rpc.clock import now_ms
from coterie.client.rpc.requests import Request, Response
from coterie.client.workers import attempts
from coterie.client.workers.retries import MAX_FAILURES
from coterie.client.workers.runner import AsyncTask
from coterie.errors import BadRequest, ClientClosed, LockLost, Timeout
from coterie.testing.served_node import ServedNode
from tests.client.network import InterceptedClient
from tests.polling import until


@pytest.fixture
async def client(served: ServedNode) -> AsyncIterator[AsyncClient]:
    """A client of this cluster."""
    async with AsyncClient(served.endpoint) as client:
        yield client


def logged(caplog: pytest.LogCaptureFixture) -> list[BaseException]:
    """Exceptions that the client has logged with their tracebacks."""
    return [
        record.exc_info[1]
        for record in caplog.records
        if record.name == "coterie" and record.exc_info and record.exc_info[1] is not None
    ]


async def run_until(service: Any, condition: Callable[[], object]) -> None:
    """Run a worker or runner, and stop it when a condition is true. An earlier stop would excuse its errors."""
    running = asyncio.create_task(service.run())
    await until(condition)
    service.stop()
    await running


def exits(_: object) -> None:
    """Exit, like the `main` of a command."""
    sys.exit(3)


async def awaits_cancelled(_: object) -> None:
    """Await something that other code has cancelled."""
    task = asyncio.create_task(asyncio.sleep(3_600))
    task.cancel()
    await task


class UncaughtError(BaseException):
    """A `BaseException`, which handlers of errors do not catch."""


async def raises_strange(_: object) -> None:
    """Raise it after a pause."""
    await asyncio.sleep(0)
    raise UncaughtError("out of luck")


class TestWorker:
    """Workers of jobs."""

    async def test_a_cancelled_worker_releases_its_jobs(self, client: AsyncClient) -> None:
        """Immediately, not after their TTR."""
        tube = client.tube("t")
        await tube.put("x", ttr="1h")
        begun = asyncio.Event()

        async def handle(job: AsyncJob) -> None:
            begun.set()
            await asyncio.sleep(3_600)

        working = asyncio.create_task(client.worker("t", handle=handle).run())
        await begun.wait()
        working.cancel()
        with pytest.raises(asyncio.CancelledError):
            await working
        [job] = await tube.reserve(wait="10s")
        assert job.attempt == 2

    async def test_a_stopped_worker_finishes_its_jobs(self, client: AsyncClient) -> None:
        """It takes no more."""
        tube = client.tube("t")
        for body in ("1", "2", "3"):
            await tube.put(body)
        done: list[str | bytes] = []

        async def handle(job: AsyncJob) -> None:
            worker.stop()
            await asyncio.sleep(0)
            done.append(job.body)

        worker = client.worker("t", handle=handle)
        await worker.run()
        assert done == ["1"]
        assert (await tube.show()).ready == 2

    async def test_a_worker_stopped_while_it_waits_leaves_no_reservation(
        self, client: AsyncClient
    ) -> None:
        """A job that arrives at this moment is free for other workers."""
        worker = client.worker("t", handle=lambda job: None)
        working = asyncio.create_task(worker.run())

        tubes = client.tube("t")
        await tubes.put("warm up")
        await until(lambda: self._is_empty(client))
        worker.stop()
        await working
        await tubes.put("x")
        [job] = await tubes.reserve(wait="10s")
        assert job.body == "x"

    async def _is_empty(self, client: AsyncClient) -> bool:
        figures = await client.tube("t").show()
        return figures.ready + figures.reserved == 0

    async def test_a_cancelled_worker_waits_for_its_threads(self, client: AsyncClient) -> None:
        """Their jobs are not released before they have ended."""
        tube = client.tube("t")
        await tube.put("x", ttr="1h")
        begun, may_end = threading.Event(), threading.Event()

        def handle(job: AsyncJob) -> None:
            begun.set()
            may_end.wait(30)

        working = asyncio.create_task(client.worker("t", handle=handle).run())
        await asyncio.to_thread(begun.wait, 30)
        working.cancel()
        for _ in range(10):
            await asyncio.sleep(0)
        assert not working.done()
        assert (await tube.show()).reserved == 1
        may_end.set()
        with pytest.raises(asyncio.CancelledError):
            await working
        # The handler had finished, so the job is done.
        assert await tube.reserve() == []

    async def test_a_handler_is_cancelled_if_its_reservation_is_lost(
        self, client: AsyncClient, served: ServedNode
    ) -> None:
        """`on_lost` is called."""
        tube = client.tube("t")
        await tube.put("x", ttr="1s")
        lost: list[int] = []
        begun = asyncio.Event()

        async def handle(job: AsyncJob) -> None:
            if job.attempt > 1:
                worker.stop()
                return
            begun.set()
            await asyncio.sleep(3_600)

        worker = client.worker("t", handle=handle, on_lost=lambda job: lost.append(job.id))
        working = asyncio.create_task(worker.run())
        await begun.wait()
        served.node.advance(60_000)
        await working
        assert len(lost) == 1

    async def test_the_loss_of_another_object_does_not_lose_the_job(
        self, client: AsyncClient
    ) -> None:
        """The attempt has failed like any other."""
        tube = client.tube("t")
        await tube.put("x")
        judged: list[str] = []
        lost: list[int] = []

        async def handle(job: AsyncJob) -> None:
            async with client.session() as session, session.lock("orders") as lock:
                session._lease.renewer.lose("as the test says")
                assert lock.token

        def on_error(job: AsyncJob, error: Exception) -> Literal["fail"]:
            assert isinstance(error, LockLost)
            judged.append(error.kind)
            worker.stop()
            return "fail"

        worker = client.worker(
            "t", handle=handle, on_error=on_error, on_lost=lambda job: lost.append(job.id)
        )
        await worker.run()
        assert (judged, lost) == (["lock"], [])
        assert (await tube.show()).failed == 1

    async def test_a_handler_may_end_its_job_itself(self, client: AsyncClient) -> None:
        """The worker does not end it again."""
        tube = client.tube("t")
        await tube.put("x")

        async def handle(job: AsyncJob) -> None:
            await job.fail()
            worker.stop()

        worker = client.worker("t", handle=handle)
        await worker.run()
        assert (await tube.show()).failed == 1

    @pytest.mark.parametrize("handle", [exits, awaits_cancelled, raises_strange])
    async def test_a_handler_that_exits_or_cancels_has_failed(
        self, client: AsyncClient, handle: Callable[[Any], object]
    ) -> None:
        """The worker continues."""
        tube = client.tube("t")
        await tube.put("x")
        notified: list[Exception] = []

        def on_error(job: AsyncJob, error: Exception) -> Literal["fail"]:
            notified.append(error)
            worker.stop()
            return "fail"

        worker = client.worker("t", handle=handle, on_error=on_error)
        await worker.run()
        assert [type(error) for error in notified] == [RuntimeError]
        assert (await tube.show()).failed == 1

    @pytest.mark.parametrize("is_async", [True, False])
    async def test_a_handler_that_hangs_has_failed(
        self, client: AsyncClient, is_async: bool, caplog: pytest.LogCaptureFixture
    ) -> None:
        """After `max_run_time`. In a thread, `ensure_held` raises an error."""
        tube = client.tube("t")
        await tube.put("x", ttr="1h")

        async def hang(job: AsyncJob) -> None:
            await asyncio.sleep(3_600)

        def ask(job: AsyncJob) -> None:
            while True:
                job.ensure_held()

        def on_error(job: AsyncJob, error: Exception) -> Literal["fail"]:
            worker.stop()
            return "fail"

        worker = client.worker(
            "t", handle=hang if is_async else ask, max_run_time="20ms", on_error=on_error
        )
        await worker.run()
        assert [str(error) for error in logged(caplog)] == ["not finished after 20ms"]
        assert (await tube.show()).failed == 1

    async def test_a_function_may_return_a_coroutine(self, client: AsyncClient) -> None:
        """Like a lambda that calls a coroutine function."""
        await client.tube("t").put("x")
        done: list[str | bytes] = []

        async def send(job: AsyncJob, to: str) -> None:
            await asyncio.sleep(0)
            done.append(to)
            worker.stop()

        worker = client.worker("t", handle=lambda job: send(job, "ann"))
        await worker.run()
        assert done == ["ann"]

    async def test_a_job_that_always_fails_is_given_up(
        self, client: AsyncClient, caplog: pytest.LogCaptureFixture
    ) -> None:
        """With its last error."""
        tube = client.tube("t")
        put = await tube.put("x")

        def handle(job: AsyncJob) -> None:
            raise ValueError(job.body)

        await tube.configure(max_failures=3, retry_delay="1ms")
        worker = client.worker("t", handle=handle)
        working = asyncio.create_task(worker.run())

        async def is_over() -> bool:
            return bool((await tube.show()).failed)

        await until(is_over)
        worker.stop()
        await working
        shown = (await client.call(Request("GET", f"/v1/jobs/{put.job}"))).body
        assert (shown["failures"], shown["last_error"]["type"]) == (3, "ValueError")
        reported = {record.getMessage().rpartition("; ")[2] for record in caplog.records}
        assert "given up" in reported

    async def test_a_handler_that_returns_after_a_loss_lets_the_token_decide(
        self, client: AsyncClient
    ) -> None:
        """The client gives a reservation up before the cluster does."""
        tube, lost = client.tube("t"), []
        put = await tube.put("x", keep="1h")

        async def handle(job: AsyncJob) -> str:
            worker.stop()
            asyncio.get_running_loop().call_soon(job._hold.lose, "not renewed in time")
            with suppress(asyncio.CancelledError):
                await asyncio.Future()
            return "sent"

        worker = client.worker("t", handle=handle, on_lost=lost.append)
        await worker.run()
        shown = await tube.job(put.job)
        assert (shown.state, shown.result, lost) == ("done", "sent", [])

    async def test_exceptions_of_handlers_are_logged(
        self, client: AsyncClient, caplog: pytest.LogCaptureFixture
    ) -> None:
        """With the traceback and the next step."""
        await client.tube("t").configure(retry_delay="1h")
        await client.tube("t").put("x")

        def handle(job: AsyncJob) -> None:
            next(iter(()))

        await run_until(client.worker("t", handle=handle), lambda: caplog.records)
        [record] = caplog.records
        assert (record.name, record.levelname) == ("coterie", "ERROR")
        assert "retried in " in record.getMessage()
        assert "next(iter(()))" in str(record.exc_text)

    async def test_an_invalid_request_ends_the_worker(self, client: AsyncClient) -> None:
        """It would be refused every time."""
        with pytest.raises(BadRequest):
            await client.worker("", handle=lambda job: None).run()
        with pytest.raises(ValueError, match="tube"):
            client.worker(handle=lambda job: None)


class TestRunner:
    """Runners of tasks."""

    async def test_a_stopped_runner_releases_its_tasks(self, client: AsyncClient) -> None:
        """Another runner gets them immediately."""
        pool = client.pool("p")
        await pool.put(["a", "b"])
        begun, may_end = asyncio.Event(), asyncio.Event()
        runner = client.runner("p", concurrency=1)
        done: list[str] = []

        @runner.task
        async def do(task: AsyncTask) -> None:
            begun.set()
            await may_end.wait()
            done.append(task.id)

        running = asyncio.create_task(runner.run())
        await begun.wait()
        runner.stop()
        runner.stop()
        for _ in range(10):
            await asyncio.sleep(0)
        assert not running.done()
        may_end.set()
        await running
        assert len(done) == 1
        shown = await pool.show()
        assert (shown.task_count, shown.free_count, shown.sessions) == (1, 1, [])

    async def test_a_task_that_ended_during_a_request_is_not_started_again(
        self, client: AsyncClient, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """The response still contains the task."""
        pool = client.pool("p")
        await pool.put(["a"])
        runner = client.runner("p", tick="1ms")
        done: list[str] = []
        may_end, has_ended = asyncio.Event(), asyncio.Event()
        answers = 0
        call = client._connection.call

        async def late(request: Request, **limits: Any) -> Response:
            nonlocal answers
            reply = await call(request, **limits)
            if request.path.endswith("/finish"):
                has_ended.set()
            if request.path.endswith("/work"):
                answers += 1
                if answers == 2:
                    may_end.set()
                    await has_ended.wait()
                    while runner._supervisor.attempts:
                        await asyncio.sleep(0)
                    runner.stop()
            return reply

        monkeypatch.setattr(client._connection, "call", late)

        @runner.task
        async def do(task: AsyncTask) -> None:
            await may_end.wait()
            done.append(task.id)

        await runner.run()
        assert done == ["a"]

    async def test_a_runner_opens_a_new_session_after_a_loss(
        self, client: AsyncClient, served: ServedNode
    ) -> None:
        """The tasks in progress are cancelled and not finished."""
        pool = client.pool("p")
        await pool.put(["a"])
        runner = client.runner("p", ttl="1s", on_error=lambda task, error: notified.append(error))
        notified: list[Exception] = []
        tokens: list[int] = []
        begun, cancelled = asyncio.Event(), asyncio.Event()

        @runner.task
        async def do(task: AsyncTask) -> None:
            tokens.append(task.token)
            if len(tokens) == 1:
                begun.set()
                try:
                    await asyncio.sleep(3_600)
                finally:
                    with pytest.raises(LockLost):
                        task.ensure_held()
                    cancelled.set()
            runner.stop()

        running = asyncio.create_task(runner.run())
        await begun.wait()
        [session] = (await pool.show()).sessions
        await client.revoke_session(session.session, force=True)
        await cancelled.wait()
        await running
        assert len(tokens) == 2
        assert tokens[1] > tokens[0]
        assert [type(error) for error in notified] == [LockLost]
        assert (await pool.show()).task_count == 0

    async def test_a_failing_task_is_not_retried_immediately(
        self, served: ServedNode, client: AsyncClient
    ) -> None:
        """The pause gets longer each time."""
        pool = client.pool("p")
        await pool.put(["a"])
        runner = client.runner("p", retry="20ms", tick="5ms")

        @runner.task
        async def do(task: AsyncTask) -> None:
            if task.failures == 4:
                runner.stop()
            raise ValueError("never")

        await runner.run()
        released = [each for each in served.node.taken if isinstance(each, ReleaseTasks)]
        for each, limit_ms in zip(released[:-1], (20, 40, 80, 160), strict=True):
            assert limit_ms / 2 <= each.delay_ms <= limit_ms
        assert (await pool.show()).task_count == 1

    async def test_a_failing_task_does_not_block_others(
        self, client: AsyncClient, caplog: pytest.LogCaptureFixture
    ) -> None:
        """No runner holds it during the pause."""
        await client.pool("p").put(["a bad one", "b", "c"])
        runner = client.runner("p", retry="1h")
        done: list[str] = []

        @runner.task
        async def do(task: AsyncTask) -> None:
            if task.id == "a bad one":
                raise ValueError(task.id)
            done.append(task.id)

        await run_until(runner, lambda: len(done) == 2 and logged(caplog))
        assert done == ["b", "c"]
        shown = await client.pool("p").task("a bad one")
        assert (shown.state, shown.last_error.type) == ("delayed", "ValueError")

    async def test_a_failed_task_may_go_to_another_runner(self, client: AsyncClient) -> None:
        """For example if the disk of one server is full."""
        await client.pool("p").put(["a"])
        full = client.runner("p", retry="1ms", on_error=lambda *_: full.stop())
        idle = client.runner("p")
        failed = asyncio.Event()

        @full.task
        async def fail(task: AsyncTask) -> None:
            failed.set()
            raise OSError("disk full")

        @idle.task
        async def do(task: AsyncTask) -> None:
            assert (task.attempt, task.failures) == (2, 1)
            idle.stop()

        await full.run()
        assert failed.is_set()
        await idle.run()
        assert (await client.pool("p").show()).task_count == 0

    async def test_a_permanent_task_has_no_limit_and_the_backoff_of_the_cluster(
        self,
        client: AsyncClient,
        served: ServedNode,
        caplog: pytest.LogCaptureFixture,
        monkeypatch: pytest.MonkeyPatch,
    ) -> None:
        """It also starts with more failures than the default limit of a runner."""
        monkeypatch.setattr(attempts, "STOP_WAIT_S", 0)
        served.flows = False
        pool, count = client.pool("p"), MAX_FAILURES + 2
        await pool.put([{"id": "a", "permanent": True}])
        runner = client.runner("p", concurrency=2, retry="1h", tick="1ms")
        seen: list[tuple[bool, int]] = []

        @runner.task
        async def do(task: AsyncTask) -> None:
            seen.append((task.permanent, task.failures))
            raise ValueError("never")

        def released() -> list[ReleaseTasks]:
            return [each for each in served.node.taken if isinstance(each, ReleaseTasks)]

        running = asyncio.create_task(run_until(runner, lambda: len(released()) == count))
        for failures in range(1, count):
            await until(lambda failures=failures: len(released()) == failures)
            assert (await pool.run("a")).run == "started"
        await running
        assert seen == [(True, failures) for failures in range(count)]
        assert {(each.delay_ms, each.final) for each in released()} == {(0, False)}
        assert (await pool.task("a")).state == "delayed"
        assert "given up" not in caplog.text

    async def test_a_task_that_always_fails_is_given_up(
        self, client: AsyncClient, caplog: pytest.LogCaptureFixture
    ) -> None:
        """It stays visible, and is not assigned again."""
        pool = client.pool("p")
        await pool.put(["a"])
        runner = client.runner("p", retry="1ms", max_failures=3)

        @runner.task
        async def do(task: AsyncTask) -> None:
            raise ValueError("never")

        await run_until(runner, lambda: len(logged(caplog)) == 3)
        shown = await pool.task("a")
        assert (shown.state, shown.failures) == ("failed", 3)
        assert "given up after 3 failures" in caplog.records[-1].getMessage()

    @pytest.mark.parametrize("do", [exits, awaits_cancelled, raises_strange])
    async def test_a_task_that_exits_or_cancels_has_failed(
        self, client: AsyncClient, do: Callable[[Any], object]
    ) -> None:
        """It is not started again immediately."""
        await client.pool("p").put(["a"])
        notified: list[Exception] = []

        def on_error(task: AsyncTask | None, error: Exception) -> None:
            notified.append(error)
            runner.stop()

        runner = client.runner("p", on_error=on_error)
        runner.task(do)
        await runner.run()
        assert [type(error) for error in notified] == [RuntimeError]

    async def test_a_runner_waits_until_its_pool_exists(self, client: AsyncClient) -> None:
        """Runners may start before the first tasks are put."""
        runner = client.runner("p", tick="10ms")
        done: list[str] = []

        @runner.task
        async def do(task: AsyncTask) -> None:
            done.append(task.id)
            runner.stop()

        running = asyncio.create_task(runner.run())
        await asyncio.sleep(0)
        await client.pool("p").put(["a"])
        await running
        assert done == ["a"]

    async def test_tasks_above_the_share_are_cancelled(self, client: AsyncClient) -> None:
        """A second runner joins the pool."""
        pool = client.pool("p")
        await pool.put(["a", "b"], give_back=True)
        runner = client.runner("p", concurrency=2, tick="10ms")
        began: set[str] = set()
        cancelled: list[str] = []

        @runner.task
        async def do(task: AsyncTask) -> None:
            began.add(task.id)
            try:
                await asyncio.sleep(3_600)
            except asyncio.CancelledError:
                with pytest.raises(LockLost, match="taken away"):
                    _ = task.token
                cancelled.append(task.id)
                raise

        running = asyncio.create_task(runner.run())
        await until(lambda: len(began) == 2)
        second = client.runner("p", tick="10ms")
        taken: list[str] = []

        @second.task
        async def take(task: AsyncTask) -> None:
            taken.append(task.id)
            second.stop()

        await second.run()
        assert cancelled == taken
        running.cancel()
        with pytest.raises(asyncio.CancelledError):
            await running

    @pytest.mark.parametrize("how", ["removed", "replaced", "its pool deleted"])
    @pytest.mark.parametrize("kind", ["async", "thread"])
    async def test_a_removed_task_that_is_put_again_runs_only_once_at_a_time(
        self, client: AsyncClient, how: str, kind: str
    ) -> None:
        """The next runner starts when the first one has stopped."""
        pool = client.pool("p")
        await pool.put(["a"])
        story: list[str] = []
        has_put = threading.Event()

        async def cancelled(task: AsyncTask) -> None:
            story.append("begins")
            if len(story) == 1:
                try:
                    await asyncio.sleep(3_600)
                except asyncio.CancelledError:
                    with pytest.raises(LockLost, match="taken away"):
                        task.ensure_held()
                    await asyncio.to_thread(has_put.wait)
                    await asyncio.sleep(0.1)
                    story.append("ends")
                    raise

        def reported(task: AsyncTask) -> None:
            story.append("begins")
            if len(story) == 1:
                while task.state == "held":
                    time.sleep(0.001)
                with pytest.raises(LockLost, match="taken away"):
                    task.ensure_held()
                has_put.wait()
                time.sleep(0.1)
                story.append("ends")

        runners = [client.runner("p", tick="10ms") for _ in range(2)]
        for runner in runners:
            runner.task(cancelled if kind == "async" else reported)
        running = [asyncio.create_task(runner.run()) for runner in runners]

        async def has_story(count: int) -> bool:
            return len(story) == count

        await until(lambda: has_story(1))
        if how == "removed":
            await pool.remove("a")
        elif how == "replaced":
            await pool.put([], replace=True)
        else:
            await pool.delete()
        await pool.put(["a"])
        has_put.set()
        await until(lambda: has_story(3))
        for runner in runners:
            runner.stop()
        await asyncio.gather(*running)
        assert story == ["begins", "ends", "begins"]

    async def test_new_data_for_a_task_in_progress_starts_another_run(
        self, client: AsyncClient
    ) -> None:
        """The task is not finished with the old data."""
        pool = client.pool("p")
        await pool.put([{"id": "a", "data": "old"}])
        runner = client.runner("p", tick="10ms")
        seen: list[object] = []

        @runner.task
        async def do(task: AsyncTask) -> None:
            seen.append(task.data)
            if len(seen) == 1:
                put = await pool.put([{"id": "a", "data": "new"}])
                assert put.updated == 1
            else:
                runner.stop()

        await runner.run()
        assert seen == ["old", "new"]
        assert (await pool.show()).task_count == 0

    async def test_a_runner_without_functions_raises_an_error(self, client: AsyncClient) -> None:
        """Before it joins the pool."""
        with pytest.raises(RuntimeError, match=r"@runner\.task"):
            await client.runner("p").run()


class TestElection:
    """Elections."""

    async def test_a_deposed_leader_becomes_a_candidate_again(self, client: AsyncClient) -> None:
        """Both callbacks are called."""
        reported: list[str] = []
        election = client.election(
            "g",
            ttl="1s",
            on_elected=lambda token: reported.append("elected"),
            on_deposed=lambda token: reported.append("deposed"),
        )
        elected = asyncio.Queue[int]()

        async def lead(leadership: AsyncCandidacy) -> None:
            elected.put_nowait(leadership.token)
            await asyncio.sleep(3_600)

        running = asyncio.create_task(election.run(lead))
        first = await elected.get()
        leader = await election.leader()
        assert leader is not None
        await client.revoke_session(leader.session, force=True)
        assert await elected.get() > first
        election.stop()
        await running
        assert reported == ["elected", "deposed"] * 2
        assert await election.leader() is None

    async def test_the_next_candidate_is_elected(self, client: AsyncClient) -> None:
        """When the leader's function returns, it has resigned."""
        order: list[str] = []

        async def lead(name: str) -> None:
            async def leading(leadership: AsyncCandidacy) -> None:
                assert leadership.state == "held"
                order.append(name)

            await client.election("g").run(leading)

        await asyncio.gather(lead("one"), lead("two"))
        assert sorted(order) == ["one", "two"]

    async def test_exceptions_of_a_leader_are_raised(self, client: AsyncClient) -> None:
        """The function is not called again."""

        async def lead(leadership: AsyncCandidacy) -> None:
            raise ValueError("a bug")

        with pytest.raises(ValueError, match="a bug"):
            await client.election("g").run(lead)
        assert await client.election("g").leader() is None

    async def test_the_loss_of_another_object_does_not_depose_the_leader(
        self, client: AsyncClient
    ) -> None:
        """The error is raised like any other."""

        async def lead(leadership: AsyncCandidacy) -> None:
            async with client.session() as session, session.lock("orders") as lock:
                session._lease.renewer.lose("as the test says")
                assert lock.token

        with pytest.raises(LockLost, match="orders"):
            await client.election("g").run(lead)
        assert await client.election("g").leader() is None

    async def test_a_leader_that_exits_or_cancels_has_failed(self, client: AsyncClient) -> None:
        """`run` raises an error, so the program knows that it does not lead."""
        with pytest.raises(RuntimeError, match="cancelled"):
            await client.election("g").run(awaits_cancelled)
        with pytest.raises(RuntimeError, match="SystemExit: 3"):
            await client.election("g").run(exits)
        assert await client.election("g").leader() is None

    async def test_leaders_do_not_use_the_threads_of_the_event_loop(
        self, client: AsyncClient
    ) -> None:
        """Those threads resolve names, and there are only a few."""
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
        lead_all = threading.Barrier(3)
        leading = [
            client.election(group).run(lambda _: lead_all.wait(30)) for group in ("g1", "g2")
        ]
        await asyncio.gather(*leading, asyncio.to_thread(lead_all.wait, 30))

    async def test_a_cancelled_leader_resigns(self, client: AsyncClient) -> None:
        """The next candidate is elected immediately."""
        leads = asyncio.Event()

        async def lead(leadership: AsyncCandidacy) -> None:
            leads.set()
            await asyncio.sleep(3_600)

        running = asyncio.create_task(client.election("g").run(lead))
        await leads.wait()
        running.cancel()
        with pytest.raises(asyncio.CancelledError):
            await running
        assert await client.election("g").leader() is None


class Delayed(InterceptedClient):
    """A client that delays some requests or their responses."""

    def __init__(self, endpoint: str, ending: str, *, is_before: bool = False):
        super().__init__(endpoint, clock=self.later)
        self.skipped_ms = 0
        self.ending = ending
        self.is_before = is_before
        self.reached, self.may_go_on = asyncio.Event(), asyncio.Event()

    def later(self) -> int:
        """The clock of the client, `skipped_ms` ahead of the cluster."""
        return now_ms() + self.skipped_ms

    async def call(self, request: Request, **options: Any) -> Response:
        if not request.path.endswith(self.ending):
            return await super().call(request, **options)
        if not self.is_before:
            answer = await super().call(request, **options)
        self.reached.set()
        await self.may_go_on.wait()
        return answer if not self.is_before else await super().call(request, **options)


async def test_a_touch_refused_after_the_end_is_not_a_loss(served: ServedNode) -> None:
    """The job was deleted, and the response has not arrived when a touch is refused."""
    reported: list[str] = []
    async with Delayed(served.endpoint, "/delete") as client:
        tube = client.tube("t")
        await tube.put("x", ttr="1h")
        [job] = await tube.reserve(on_state=reported.append)
        job.keep(asyncio.current_task())
        doing = asyncio.create_task(job.done())
        await client.reached.wait()
        job._renewer.renew_early()
        while job._renewer._renewal is not None:
            await asyncio.sleep(0)
        client.may_go_on.set()
        await doing
    assert reported == []
    assert job.state == "free"


async def test_a_cancelled_reserve_releases_its_jobs(served: ServedNode) -> None:
    """It was cancelled while it checked the remaining time of a job."""
    async with Delayed(served.endpoint, "/touch", is_before=True) as client:
        tube = client.tube("t")
        reserving = asyncio.create_task(tube.reserve(wait="1m"))
        async with AsyncClient(served.endpoint) as other:

            async def waits() -> bool:
                return bool((await other.tube("t").show()).waiting)

            await until(waits)
            client.skipped_ms = 300
            await other.tube("t").put("x", ttr="1s")
            served.flows = False
            await client.reached.wait()
            reserving.cancel()
            with pytest.raises(asyncio.CancelledError):
                await reserving

            async def is_ready() -> bool:
                return bool((await other.tube("t").show()).ready == 1)

            await until(is_ready)
            served.flows = True


async def test_an_unknown_ticket_does_not_block_the_queue(served: ServedNode) -> None:
    """The request was cancelled before its response arrived."""
    async with Delayed(served.endpoint, "/fifos/f/tickets") as client:
        fifo = client.fifo("f")
        await fifo.create(accept_timeout="1h", wait_timeout="1h")
        taking = asyncio.create_task(fifo.turn().acquire())
        await client.reached.wait()
        taking.cancel()
        with pytest.raises(asyncio.CancelledError):
            await taking
        client.may_go_on.set()
        async with AsyncClient(served.endpoint) as other, other.fifo("f").turn(wait="1m") as turn:
            assert turn.token


async def test_tasks_in_progress_continue_without_a_leader(served: ServedNode) -> None:
    """The session is not lost."""

    class Disconnected(InterceptedClient):
        is_disconnected = False
        asked = 0

        async def call(self, request: Request, **options: Any) -> Response:
            if self.is_disconnected and request.path.endswith("/work"):
                self.asked += 1
                raise Timeout("nobody leads")
            return await super().call(request, **options)

    notified: list[Exception] = []
    async with Disconnected(served.endpoint) as client:
        await client.pool("p").put(["one"])
        begun, may_end = asyncio.Event(), asyncio.Event()
        runner = client.runner("p", tick="10ms", on_error=lambda _, error: notified.append(error))
        times = 0

        @runner.task
        async def do(task: AsyncTask) -> None:
            nonlocal times
            times += 1
            begun.set()
            await may_end.wait()
            runner.stop()

        running = asyncio.create_task(runner.run())
        await begun.wait()
        client.is_disconnected = True
        while client.asked < 2:
            await asyncio.sleep(0.01)
        client.is_disconnected = False
        may_end.set()
        await running
    assert times == 1
    assert {type(error) for error in notified} == {Timeout}


async def test_an_exception_in_on_error_is_logged(
    client: AsyncClient, caplog: pytest.LogCaptureFixture
) -> None:
    """The job is released, and the worker continues."""
    tube = client.tube("t")
    for body in ("1", "2"):
        await tube.put(body)

    async def handle(job: AsyncJob) -> None:
        if job.body == "1":
            raise ValueError("from the handler")

    def on_error(job: AsyncJob, error: Exception) -> Any:
        raise LookupError("from the callback")

    worker = client.worker("t", handle=handle, on_error=on_error)
    await run_until(worker, lambda: logged(caplog))
    assert [str(error) for error in logged(caplog)] == ["from the callback", "from the handler"]
    assert (await tube.show()).retrying == 1


async def test_a_worker_can_have_more_handlers_than_one_reserve_has_jobs(
    client: AsyncClient,
) -> None:
    async def handle(job: object) -> None:
        worker.stop()

    worker = client.worker("t", handle=handle, concurrency=2_000)
    await client.tube("t").put("x")
    await worker.run(signals=False)


async def test_an_invalid_candidacy_raises_an_error(client: AsyncClient) -> None:
    """Repeating it would not help."""

    async def lead(candidacy: AsyncCandidacy) -> None:
        pytest.fail("it led")

    with pytest.raises(BadRequest):
        await client.election("g" * 300).run(lead)
    with pytest.raises(BadRequest):
        await client.election("g", ttl="1ms").run(lead)


async def test_closing_the_client_does_not_cancel_a_task_that_ends_its_turn(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only the background task is cancelled."""
    monkeypatch.setattr(connection, "CLOSE_TIMEOUT_MS", 1)
    async with Delayed(served.endpoint, "/done") as client:
        await client.fifo("f").create(done_timeout="1h")
        turn = client.fifo("f").turn()
        await turn.acquire()
        releasing = asyncio.create_task(turn.release())
        await client.reached.wait()
        await client.close()
        await releasing
        assert not releasing.cancelled()


@pytest.mark.parametrize("kind", ["session", "lock"])
async def test_closing_the_client_does_not_cancel_a_task_that_opens_a_session(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    monkeypatch.setattr(connection, "CLOSE_TIMEOUT_MS", 1)
    async with Delayed(served.endpoint, "/sessions") as client:
        opening = asyncio.create_task(
            client.session().open() if kind == "session" else client.lock("a").acquire()
        )
        await client.reached.wait()
        await client.close()
        await asyncio.wait({opening})
        assert not opening.cancelled()
        assert isinstance(opening.exception(), ClientClosed)
