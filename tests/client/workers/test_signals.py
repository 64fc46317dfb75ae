"""Stop workers, runners and leaders with signals to real processes."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from coterie.client.aio import AsyncClient
from coterie.testing.served_node import ServedNode, running_node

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
        return client.worker("t", handle=work).run(grace=grace, signals=True)
    if kind == "runner":
        runner = client.runner("p", ttl="1h")
        runner.task(work)
        return runner.run(grace=grace, signals=True)
    return client.election("g", ttl="1h").run(work, grace=grace, signals=True)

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
        served.flows = False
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


async def is_available(served: ServedNode, kind: str) -> bool:
    """Return whether another client could get the job, the task or the leadership now."""
    async with AsyncClient(served.endpoint) as client:
        if kind == "worker":
            return bool((await client.tube("t").show()).ready)
        if kind == "runner":
            return (await client.pool("p").task("x")).state == "free"
        return bool(await client.lock("election/g").acquire(blocking=False))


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
    if does == "hangs":
        assert not await is_available(served, kind)
        served.node.advance(10_000)
    assert await is_available(served, kind)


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
            client.worker("t", handle=work).run(grace=0, signals=True),
            runner.run(grace=0, signals=True),
            tell(),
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
import asyncio, sys, threading
from coterie import AsyncClient, Client

endpoint, how = sys.argv[1:]
leads, resigned, served = threading.Event(), threading.Event(), []

def work(job):
    leads.wait()
    print("begun", flush=True)
    resigned.wait()

def lead(held):
    leads.set()
    try:
        while True:
            held.ensure_held()
    finally:
        resigned.set()

async def campaign(client):
    while True:
        await client.election("g").run(lead)

async def serve():
    try:
        await asyncio.sleep(3_600)
    finally:
        # A second cancellation would end this.
        await asyncio.sleep(0.01)
        served.append(None)

async def main(client):
    parts = [client.worker("t", handle=work).run(), campaign(client), asyncio.sleep(3_600)]
    try:
        if how == "gather":
            await asyncio.gather(*parts)
        elif how in {"wait", "uvloop"}:
            await asyncio.wait(map(asyncio.create_task, parts), return_when="FIRST_COMPLETED")
        elif how == "task group":
            parts += [serve() for _ in range(20)]
            async with asyncio.TaskGroup() as group:
                tasks = [group.create_task(part) for part in parts]
        else:
            tasks = [asyncio.create_task(part) for part in parts]
            await asyncio.sleep(3_600)
    finally:
        await client.close()
        assert how != "task group" or len(served) == 20
        print("cleaned up")

try:
    if how == "uvloop":
        import uvloop
        uvloop.run(main(AsyncClient(endpoint)))
    elif how != "threads":
        asyncio.run(main(AsyncClient(endpoint)))
    with Client(endpoint) as client:
        threading.Thread(target=client.election("g").run, args=[lead]).start()
        while True:
            client.worker("t", handle=work).run()
            print("cleaned up")
except KeyboardInterrupt:
    sys.exit(130)
"""


@pytest.mark.parametrize("how", ["tasks", "gather", "wait", "task group", "uvloop", "threads"])
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT], ids=lambda number: number.name)
async def test_a_signal_drains_all_services_and_then_ends_the_program(
    served: ServedNode, how: str, number: signal.Signals
) -> None:
    async with running(BESIDE, served.endpoint, how) as process:
        process.send_signal(number)
        assert await process.communicate() == (b"cleaned up\n", b"")
        assert process.returncode == 128 + number
    assert not await is_held(served, "worker")
    assert not await is_interrupted(served, "worker")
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


UNCLOSED = """
import asyncio, multiprocessing, sys, threading, time
from coterie import AsyncClient, Client

endpoint, variant, kind = sys.argv[1:]

def hang(held):
    print("begun", flush=True)
    time.sleep(3_600)

def run(client):
    if kind == "worker":
        return client.worker("t", handle=hang).run(grace=0)
    if kind == "runner":
        runner = client.runner("p", ttl="1h")
        runner.task(hang)
        return runner.run(grace=0)
    return client.election("g", ttl="1h").run(hang, grace=0)

async def main():
    task = asyncio.create_task(run(AsyncClient(endpoint)))
    await asyncio.to_thread(input)

if variant == "asyncio":
    asyncio.run(main())
elif variant == "child":
    child = multiprocessing.get_context("fork").Process(target=run, args=[Client(endpoint)])
    child.start()
    input()
    child.terminate()
else:
    threading.Thread(target=run, args=[Client(endpoint)], daemon=True).start()
    input()
"""


@pytest.mark.parametrize("variant", ["asyncio", "sync", "child"])
@pytest.mark.parametrize("kind", KINDS)
async def test_a_program_that_just_ends_hands_its_work_over(
    served: ServedNode, variant: str, kind: str
) -> None:
    async with running(UNCLOSED, served.endpoint, variant, kind) as process:
        _, err = await process.communicate(b"\n")
        assert process.returncode == 0
        assert b"ClientClosed" not in err
    assert not await is_available(served, kind)
    served.node.advance(10_000)
    assert await is_available(served, kind)


EXITING = """
import asyncio, sys
from coterie import AsyncClient

async def work(job):
    print("begun", flush=True)
    sys.exit(3)

async def main():
    async with AsyncClient(sys.argv[1]) as client:
        await client.worker("t", handle=work).run()

asyncio.run(main())
"""


async def test_a_coroutine_that_ends_its_program_has_failed(served: ServedNode) -> None:
    """Otherwise, its job would end one worker after the other, without a limit."""
    async with running(EXITING, served.endpoint) as process:
        assert await process.wait() == 3
    async with AsyncClient(served.endpoint) as client:
        assert (await client.tube("t").job(1)).failures == 1


WITH_CHILD = """
import asyncio, os, subprocess, sys
from coterie import AsyncClient, Client
from coterie.client.workers import attempts

attempts.STOP_WAIT_S = 3_600
os.setpgid(0, 0)
endpoint, variant, kind = sys.argv[1:]

def work(held):
    try:
        subprocess.run(["sh", "-c", "echo begun; echo $$; exec sleep 600"], check=True)
    finally:
        print("ended", flush=True)

async def work_in_task(held):
    await asyncio.to_thread(work, held)

def run(client, work):
    if kind == "worker":
        return client.worker("t", handle=work, on_error="fail").run(grace="1h", signals=True)
    runner = client.runner("p", ttl="1h", max_failures=1)
    runner.task(work)
    return runner.run(grace="1h", signals=True)

async def main():
    async with AsyncClient(endpoint) as client:
        await run(client, work_in_task)

if variant == "asyncio":
    asyncio.run(main())
else:
    with Client(endpoint) as client:
        run(client, work)
"""


@pytest.mark.parametrize("is_child_first", [False, True])
@pytest.mark.parametrize("variant", ["asyncio", "sync"])
@pytest.mark.parametrize("kind", ["worker", "runner"])
async def test_a_signal_for_all_processes_counts_no_failure(
    served: ServedNode, kind: str, variant: str, is_child_first: bool
) -> None:
    async with running(WITH_CHILD, served.endpoint, variant, kind) as process:
        assert process.stdout is not None
        child = int(await process.stdout.readline())
        if is_child_first:
            os.kill(child, signal.SIGTERM)
            assert await process.stdout.readline() == b"ended\n"
        os.killpg(process.pid, signal.SIGTERM)
        errors = (await process.communicate())[1]
    assert (process.returncode, b"CalledProcessError" in errors) == (0, True)
    async with AsyncClient(served.endpoint) as client:
        shown = await (client.tube("t").job(1) if kind == "worker" else client.pool("p").task("x"))
    assert (shown.failures, await is_available(served, kind)) == (0, True)
