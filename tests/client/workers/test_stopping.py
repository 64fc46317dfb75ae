"""Stop workers, runners and leaders with signals to real processes, and with `stop`."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import sys
import threading
import time
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest

from coterie.client.aio import AsyncClient
from coterie.client.leases.held import hold_of
from coterie.client.rpc.requests import Request
from coterie.testing.served_node import ServedNode, running_node
from tests.polling import until

REPOSITORY = Path(__file__).parents[3]
KINDS = ("worker", "runner", "election")

PROGRAM = """
import asyncio, sys, time
from coterie import AsyncClient, Client

endpoint, variant, kind, how, grace = sys.argv[1:]

def work(held):
    print("begun", flush=True)
    if how == "ends":
        sys.stdin.readline()
    while how == "asks":
        held.ensure_held()
        time.sleep(0.01)
    if how == "hangs":
        time.sleep(3_600)

async def work_in_task(held):
    print("begun", flush=True)
    if how == "blocks":
        time.sleep(3_600)
    await (asyncio.to_thread(sys.stdin.readline) if how == "ends" else asyncio.sleep(3_600))

def run(client, work):
    if kind == "worker":
        return client.worker("t", handle=work).run(grace=grace)
    if kind == "runner":
        runner = client.runner("p", ttl="1h")
        runner.task(work)
        return runner.run(grace=grace)
    return client.election("g", ttl="1h").run(work, grace=grace)

async def main():
    async with AsyncClient(endpoint) as client:
        await run(client, work_in_task)
        print("returned", flush=True)

if variant == "asyncio":
    asyncio.run(main())
else:
    with Client(endpoint) as client:
        run(client, work)
        print("returned", flush=True)
"""


@pytest.fixture
async def served() -> AsyncIterator[ServedNode]:
    """A cluster with a job and a task."""
    async with running_node() as served, AsyncClient(served.endpoint) as client:
        await client.tube("t").put("x", ttr="1h")
        await client.pool("p").put(["x"])
        yield served


@contextlib.asynccontextmanager
async def running(program: str, *words: str) -> AsyncIterator[asyncio.subprocess.Process]:
    """A program that has started to work."""
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-W", "error", "-c", program, *words),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
        env={**os.environ, "PYTHONPATH": str(REPOSITORY / "cluster")},
    )
    assert process.stdout is not None
    try:
        assert await process.stdout.readline() == b"begun\n"
        yield process
    finally:
        if process.returncode is None:
            process.kill()
        await process.communicate()


async def is_held(served: ServedNode, kind: str) -> bool:
    """Return whether the job, the task or the leadership is held."""
    async with AsyncClient(served.endpoint) as client:
        if kind == "worker":
            return bool((await client.tube("t").show()).reserved)
        if kind == "runner":
            shown = await client.pool("p").show()
            return bool(shown.task_count - shown.free_count)
        return await client.election("g").leader() is not None


async def is_interrupted(served: ServedNode, kind: str) -> bool:
    """Return whether the job or the task is not done yet."""
    async with AsyncClient(served.endpoint) as client:
        if kind == "worker":
            return bool((await client.tube("t").show()).ready)
        return bool((await client.pool("p").show()).task_count)


@pytest.mark.parametrize("variant", ["asyncio", "sync"])
@pytest.mark.parametrize("kind", ["worker", "runner"])
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT], ids=lambda number: number.name)
async def test_work_in_progress_is_finished_after_a_signal(
    served: ServedNode, variant: str, kind: str, number: signal.Signals
) -> None:
    """Then `run` returns."""
    async with running(PROGRAM, served.endpoint, variant, kind, "ends", "1h") as process:
        process.send_signal(number)
        out, err = await process.communicate(b"go on\n")
        assert (process.returncode, out, err) == (0, b"returned\n", b"")
    assert not await is_held(served, kind)
    assert not await is_interrupted(served, kind)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("how", ["asyncio waits", "sync asks", "sync hangs"])
async def test_work_is_released_after_the_grace_time(
    served: ServedNode, kind: str, how: str
) -> None:
    """The function is cancelled, gets an error from `ensure_held()`, or is left in its thread."""
    variant, does = how.split()
    async with running(PROGRAM, served.endpoint, variant, kind, does, "50ms") as process:
        process.send_signal(signal.SIGTERM)
        out, _ = await process.communicate()
        assert (process.returncode, out) == (0, b"returned\n")
    assert not await is_held(served, kind)
    if kind != "election":
        assert await is_interrupted(served, kind)


@pytest.mark.parametrize("variant", ["asyncio", "sync"])
async def test_a_second_signal_ends_the_grace_time(served: ServedNode, variant: str) -> None:
    """The work is released immediately."""
    does = "waits" if variant == "asyncio" else "asks"
    async with running(PROGRAM, served.endpoint, variant, "worker", does, "1h") as process:
        process.send_signal(signal.SIGTERM)
        # Another signal, because two of the same kind may arrive as one.
        process.send_signal(signal.SIGINT)
        out, _ = await process.communicate()
        assert (process.returncode, out) == (0, b"returned\n")
    assert await is_interrupted(served, "worker")


async def test_a_program_with_a_blocked_event_loop_can_be_ended(served: ServedNode) -> None:
    """The third signal has its default effect."""
    async with running(PROGRAM, served.endpoint, "asyncio", "worker", "blocks", "1h") as process:
        while process.returncode is None:
            process.send_signal(signal.SIGTERM)
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(process.wait(), 0.1)
        assert process.returncode == -signal.SIGTERM


SEVERAL = """
import asyncio, signal, sys
from coterie import AsyncClient

def handlers():
    return [signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)]

async def main():
    async with AsyncClient(sys.argv[1]) as client:
        begun = asyncio.Barrier(3)

        async def work(held):
            await begun.wait()
            await asyncio.sleep(3_600)

        async def tell():
            await begun.wait()
            print("begun", flush=True)

        before = handlers()
        runner = client.runner("p")
        runner.task(work)
        await asyncio.gather(
            client.worker("t", handle=work).run(grace=0), runner.run(grace=0), tell()
        )
        assert handlers() == before
        print("returned", flush=True)

asyncio.run(main())
"""


async def test_one_signal_stops_all_services(served: ServedNode) -> None:
    """Afterwards, the default handlers are restored."""
    async with running(SEVERAL, served.endpoint) as process:
        process.send_signal(signal.SIGTERM)
        assert await process.communicate() == (b"returned\n", b"")


HOSTED = """
import signal, sys, time
from coterie import LockLost, Client

endpoint, kind, signals = sys.argv[1:]

def work(held):
    print("begun", flush=True)
    try:
        while True:
            held.ensure_held()
            time.sleep(0.01)
    except LockLost:
        print("reported", flush=True)
        raise

if signals == "own handler":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(7))
try:
    with Client(endpoint) as client:
        loop = client.worker("t", handle=work)
        if kind == "runner":
            loop = client.runner("p", ttl="1h")
            loop.task(work)
        if kind == "election":
            client.election("g", ttl="1h").run(work, signals=signals != "off")
        else:
            loop.run(signals=signals != "off")
except KeyboardInterrupt:
    sys.exit(7)
"""


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("signals", ["own handler", "off"])
async def test_a_program_may_handle_signals_itself(
    served: ServedNode, kind: str, signals: str
) -> None:
    """An exception of its handler is raised by `run`, after the work was released."""
    async with running(HOSTED, served.endpoint, kind, signals) as process:
        process.send_signal(signal.SIGINT if signals == "off" else signal.SIGTERM)
        out, err = await process.communicate()
        assert (process.returncode, out, err) == (7, b"reported\n", b"")
    assert not await is_held(served, kind)


BESIDE = """
import asyncio, sys
from coterie import AsyncClient, Client

endpoint, how = sys.argv[1:]

async def work(held):
    print("begun", flush=True)
    await asyncio.sleep(3_600)

def lead(held):
    print("begun", flush=True)
    while True:
        held.ensure_held()

async def main():
    async with AsyncClient(endpoint) as client:
        if how == "task":
            working = asyncio.create_task(client.worker("t", handle=work).run())
            await asyncio.sleep(3_600)
        if how == "gather":
            await asyncio.gather(client.worker("t", handle=work).run(grace=0), asyncio.sleep(3_600))
        while True:
            await client.election("g").run(work)

if how == "sync loop":
    with Client(endpoint) as client:
        election = client.election("g")
        while True:
            election.run(lead)
asyncio.run(main())
"""


@pytest.mark.parametrize("how", ["task", "gather", "loop", "sync loop"])
async def test_sigterm_ends_a_program_that_would_continue(served: ServedNode, how: str) -> None:
    """A background task leaves the signal alone. The others release their work first."""
    async with running(BESIDE, served.endpoint, how) as process:
        process.send_signal(signal.SIGTERM)
        assert await process.communicate() == (b"", b"")
        assert process.returncode == (-signal.SIGTERM if how == "task" else 0)
    assert await is_held(served, "worker") == (how == "task")
    assert not await is_held(served, "election")


FORKING = """
import multiprocessing, signal, sys, time, warnings
from coterie import Client

warnings.simplefilter("ignore", DeprecationWarning)

def work(job):
    print("begun", flush=True)
    for _ in range(10):
        child = multiprocessing.get_context("fork").Process(target=time.sleep, args=(20,))
        child.start()
        # As `Pool` does at the end of its block.
        child.terminate()
        child.join()
        print(child.exitcode)
    worker.stop()

with Client(sys.argv[1]) as client:
    worker = client.worker("t", handle=work)
    worker.run()
"""


async def test_sigterm_ends_the_children_of_a_handler(served: ServedNode) -> None:
    """Also directly after the fork."""
    async with running(FORKING, served.endpoint) as process:
        assert await process.communicate() == (b"-15\n" * 10, b"")


@pytest.mark.parametrize("cancelled", ["by stop", "with run", "before run"])
async def test_a_task_outlasts_a_function_that_returns_when_it_is_cancelled(
    served: ServedNode, cancelled: str
) -> None:
    """A program that cancels all its asyncio tasks may reach the function before `run`."""
    begun: asyncio.Queue[asyncio.Task[object] | None] = asyncio.Queue()

    async def consume(task: object) -> None:
        begun.put_nowait(asyncio.current_task())
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.Event().wait()

    async with AsyncClient(served.endpoint) as client:
        runner = client.runner("p", ttl="1h")
        runner.task(consume)
        run = asyncio.create_task(runner.run())
        call = await begun.get()
        assert call is not None
        if cancelled == "before run":
            call.cancel()
        if cancelled == "by stop":
            runner.stop(grace=0)
        else:
            run.cancel()
        await asyncio.wait({run})
    assert await is_interrupted(served, "runner")
    assert not await is_held(served, "runner")


def start(
    client: AsyncClient, kind: str, work: Callable[[Any], object], **options: Any
) -> tuple[Any, asyncio.Task[None]]:
    """Return a service of this kind, and the task that runs it."""
    if kind == "election":
        election = client.election("g", ttl="1h")
        return election, asyncio.create_task(election.run(work))
    if kind == "worker":
        worker = client.worker("t", handle=work, **options)
        return worker, asyncio.create_task(worker.run())
    runner = client.runner("p", ttl="1h", **options)
    runner.task(work)
    return runner, asyncio.create_task(runner.run())


async def survive_a_failed_task_group() -> None:
    """Before Python 3.13, this leaves the current task marked as cancelling."""

    async def fail() -> None:
        raise OSError("expected")

    with contextlib.suppress(ExceptionGroup):
        async with asyncio.TaskGroup() as group:
            group.create_task(fail())


async def test_a_failed_task_group_is_not_taken_for_a_stop(served: ServedNode) -> None:
    async def work(task: object) -> None:
        runner.stop()
        await survive_a_failed_task_group()

    async with AsyncClient(served.endpoint) as client:
        runner = client.runner("p", ttl="1h")
        runner.task(work)
        await runner.run()
    assert not await is_interrupted(served, "runner")


@pytest.mark.parametrize("kind", KINDS)
async def test_a_function_is_cancelled_after_a_failed_task_group(
    served: ServedNode, kind: str
) -> None:
    async def work(held: object) -> None:
        await survive_a_failed_task_group()
        asyncio.get_running_loop().call_soon(lambda: service.stop(grace=0))
        await asyncio.Event().wait()

    async with AsyncClient(served.endpoint) as client:
        service, run = start(client, kind, work)
        await run
    assert not await is_held(served, kind)


async def failures(client: AsyncClient, held: Any) -> int:
    """Return how many attempts at a job or a task have failed."""
    path = f"/v1/jobs/{held.id}" if held.kind == "job" else "/v1/pools/p/tasks/x"
    return (await client.call(Request("GET", path))).body["failures"]


@pytest.mark.parametrize("kind", ["worker", "runner"])
async def test_the_time_limit_counts_after_a_failed_task_group(
    served: ServedNode, kind: str
) -> None:
    calls = []

    async def work(held: object) -> None:
        calls.append(held)
        service.stop()
        await survive_a_failed_task_group()
        await asyncio.Event().wait()

    async with AsyncClient(served.endpoint) as client:
        service, run = start(client, kind, work, max_run_time="100ms")
        await run
        assert await failures(client, *calls) == 1


async def test_a_deposed_leader_is_a_candidate_after_a_failed_task_group(
    served: ServedNode,
) -> None:
    tokens = []

    async def lead(leadership: Any) -> None:
        tokens.append(leadership.token)
        await survive_a_failed_task_group()
        if len(tokens) == 1:
            await client.revoke("election/g")
            await asyncio.Event().wait()

    async with AsyncClient(served.endpoint) as client:
        await client.election("g").run(lead)
    assert len(tokens) == 2


@pytest.mark.parametrize("kind", ["runner", "election"])
@pytest.mark.parametrize(
    "steps", ["cancel grant", "cancel session", "grant session", "grant cancel", "session cancel"]
)
async def test_a_revocation_does_not_end_the_wait_for_a_stopping_thread(
    served: ServedNode, kind: str, steps: str
) -> None:
    calls, may_end = [], threading.Event()

    def work(held: Any) -> None:
        calls.append(hold_of(held))
        may_end.wait()

    async with AsyncClient(served.endpoint) as client:
        _, run = start(client, kind, work)
        try:
            await until(lambda: calls)
            [hold] = calls
            for step in steps.split():
                if step == "cancel":
                    run.cancel()
                elif step == "grant":
                    path = "pools/p" if kind == "runner" else "locks/election%2Fg"
                    await client.call(Request("POST", f"/v1/{path}/revoke", {}))
                    await until(lambda: hold.why_lost)
                else:
                    await client.revoke_session(hold.session.id)
                    await until(lambda: hold.renewer.is_revoked)
                await until(lambda: hold.why_interrupted)
            assert await is_held(served, kind)
            assert hold.grant is not None
        finally:
            may_end.set()
            run.cancel()
        await asyncio.wait({run})


@pytest.mark.parametrize("kind", KINDS)
async def test_a_thread_sees_a_stop_in_the_state(served: ServedNode, kind: str) -> None:
    """If it returns because of that, its work is not done."""
    states = []

    def work(held: Any) -> None:
        while not states or states[-1] == "held":
            time.sleep(0.01)
            states.append(held.state)

    async with AsyncClient(served.endpoint) as client:
        service, run = start(client, kind, work)
        await until(lambda: states)
        service.stop(grace=0)
        await run
    assert states[-1] == "lost"
    assert await is_interrupted(served, kind)


@pytest.mark.parametrize("kind", ["worker", "runner"])
async def test_an_error_after_a_stop_is_not_a_failure(served: ServedNode, kind: str) -> None:
    calls = []

    async def work(held: object) -> None:
        calls.append(held)
        service.stop(grace=0)
        try:
            await asyncio.Event().wait()
        finally:
            raise OSError("the upload was aborted")

    async with AsyncClient(served.endpoint) as client:
        service, run = start(client, kind, work)
        await run
        assert await failures(client, *calls) == 0


@pytest.mark.parametrize("how", [str, repr])
async def test_a_thread_that_logs_its_job_after_a_stop_can_finish_it(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch, how: Callable[[object], str]
) -> None:
    monkeypatch.setattr("coterie.client.workers.service.INTERRUPT_S", 3_600)
    loop = asyncio.get_running_loop()

    def work(job: Any) -> None:
        loop.call_soon_threadsafe(lambda: worker.stop(grace=0))
        while not hold_of(job).why_interrupted:
            time.sleep(0.01)
        how(job)

    async with AsyncClient(served.endpoint) as client:
        worker, run = start(client, "worker", work)
        await run
    assert not await is_interrupted(served, "worker")
