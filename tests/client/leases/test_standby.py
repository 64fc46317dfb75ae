"""A thread renews the leases of a blocked event loop, within limits. These tests have a real node and a real clock."""

from __future__ import annotations

import asyncio
import ssl
import sys
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
import trustme

from coterie import AsyncClient, Client, LockLost
from coterie.client.leases import standby
from coterie.client.leases.holds import ProcessHolder
from coterie.testing import ProcessCluster
from tests.cli.running import clean_environ
from tests.django.working import until
from tests.launcher.children.project import Project
from tests.polling import DEADLINE_S

pytestmark = pytest.mark.long

TTL_S = 3


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    with ProcessCluster(tmp_path_factory.mktemp("node"), nodes=1, access=True) as found:
        yield found


@pytest.fixture(scope="module")
def token(cluster: ProcessCluster) -> str:
    kinds = "locks", "semaphores", "fifos", "jobs", "tasks", "schedules"
    return cluster.token(*(f"admin {each}/" for each in kinds))


@pytest.fixture
def other(cluster: ProcessCluster, token: str) -> Iterator[Client]:
    with cluster.client(token=token) as found:
        yield found


@pytest.fixture
async def client(cluster: ProcessCluster, token: str) -> AsyncIterator[AsyncClient]:
    async with cluster.async_client(token=token) as found:
        yield found


@pytest.fixture
def name(request: pytest.FixtureRequest) -> str:
    return request.node.originalname


def block(seconds: float) -> None:
    time.sleep(seconds)


@pytest.mark.parametrize("step_s", [0.5, 2 * TTL_S])
async def test_all_grants_outlast_a_block(
    client: AsyncClient, name: str, step_s: float, caplog: pytest.LogCaptureFixture
) -> None:
    standby._BY_PID.clear()
    await client.fifo(name).create(done_timeout=TTL_S)
    await client.tube(name).put("body", ttr=TTL_S)
    [job] = await client.tube(name).reserve()
    async with job, client.lock(name, ttl=TTL_S) as lock, client.fifo(name).turn() as turn:
        for _ in range(int(2 * TTL_S / step_s)):
            block(step_s)
            await asyncio.sleep(0)
        assert (job.state, turn.state, await lock.check()) == ("held", "held", True)
    assert caplog.text.count("because its event loop is blocked") == 1


async def test_the_thread_exists_only_while_there_is_a_grant(
    client: AsyncClient, name: str
) -> None:
    standby._BY_PID.clear()
    async with client.session() as session:
        assert not standby._BY_PID
        async with session.lock(name):
            [own] = standby._BY_PID.values()
            assert own._running
        until(lambda: not own._running)


async def test_a_program_that_hangs_fails_over(
    client: AsyncClient, other: Client, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ProcessHolder, "standby_ms", 2_000)
    with pytest.raises(LockLost, match="blocked"):
        async with client.lock(name, ttl=TTL_S):
            other.lock(name, wait=DEADLINE_S).acquire()


async def test_a_job_and_its_lock_end_after_its_time_limit(
    client: AsyncClient, other: Client, name: str
) -> None:
    taken = []

    async def hang(_: Any) -> None:
        worker.stop()
        async with client.lock(name, ttl=TTL_S):
            taken.append(other.lock(name, wait=DEADLINE_S).acquire())
            taken.extend(other.tube(name).reserve(wait=DEADLINE_S))

    await client.tube(name).put("body", ttr=TTL_S)
    worker = client.worker(name, handle=hang, max_run_time=2)
    await worker.run()
    assert len(taken) == 2


async def test_the_time_limit_of_a_finished_job_does_not_end_it(
    client: AsyncClient, other: Client, name: str
) -> None:
    """Its delete waits for the block of the next job."""
    taken = []

    async def handle(job: Any) -> None:
        if job.body == "blocks":
            worker.stop()
            block(2 * TTL_S)
            taken.extend(other.tube(name).jobs(state="reserved"))

    await client.tube(name).put("finished", ttr=TTL_S)
    await client.tube(name).put("blocks", ttr=TTL_S)
    worker = client.worker(name, handle=handle, concurrency=2, max_run_time=2)
    await worker.run()
    assert [(job.body, job.failures) for job in taken] == [("finished", 0)]


async def test_the_warning_names_the_job_that_blocks(
    client: AsyncClient, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    standby._BY_PID.clear()

    async def handle(job: Any) -> None:
        worker.stop()
        if job.body == "blocks":
            block(TTL_S)
        await asyncio.sleep(0)

    puts = await client.tube(name).put_many(["waits"] * 3 + ["blocks"], ttr=TTL_S)
    worker = client.worker(name, handle=handle, concurrency=4)
    await worker.run()
    assert f'a thread renews job "{puts[-1].job}"' in caplog.text


async def test_a_leader_that_blocks_is_replaced(
    client: AsyncClient, other: Client, name: str
) -> None:
    elected = []

    async def lead(_: Any) -> None:
        with other.session() as session, session.candidate(name, wait=DEADLINE_S) as second:
            elected.append(second.state)
        election.stop()

    election = client.election(name, ttl=TTL_S)
    await election.run(lead)
    assert elected == ["held"]


async def test_a_runner_that_blocks_loses_its_task_even_with_a_lock(
    client: AsyncClient, other: Client, name: str
) -> None:
    await client.pool(name).put(["a"])
    runner, failures = client.runner(name, ttl=TTL_S), []

    @runner.task
    async def hang(task: Any) -> None:
        runner.stop()
        async with task.session.lock(name):
            until(lambda: other.pool(name).task("a").failures)
            failures.append(1)

    await runner.run()
    assert failures == [1]


# With TLS and a token file, in other processes.

PROGRAM = f"""
import asyncio, os, sys, time, coterie

app = coterie.App(sys.argv[1])

@app.job(ttr={TTL_S}, max_failures=1)
async def work():
    async with coterie.AsyncClient() as client, client.lock(app.name, ttl={TTL_S}) as lock:
        if "fork" in app.name and not os.fork():
            os._exit(0)
        time.sleep({2 * TTL_S})
        print(await lock.check(), app.current_job().state)

def run():
    work.put()
    app.worker(burst=True).run()
"""
STARTS = {
    "plain": PROGRAM + "run()",
    "uvloop": PROGRAM
    + "import uvloop; asyncio.set_event_loop_policy(uvloop.EventLoopPolicy()); run()",
    "gevent": "from gevent import monkey; monkey.patch_all()\n"
    + PROGRAM.replace("time.sleep(", "monkey.get_original('time', 'sleep')(")
    + "run()",
    # The thread of the parent process runs at the fork.
    "fork": PROGRAM
    + """
async def hold():
    await (client := coterie.AsyncClient()).lock("before the fork").acquire()
    return client
kept = asyncio.new_event_loop().run_until_complete(hold())
if not os.fork():
    run()
    sys.stdout.flush()
    os._exit(0)
os.wait()
""",
}


@pytest.fixture
async def variables(
    cluster: ProcessCluster, token: str, tmp_path: Path
) -> AsyncIterator[dict[str, str]]:
    """Yield the environment of a client that reaches the node through a proxy with TLS."""
    authority, context = trustme.CA(), ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    authority.cert_pem.write_to_path(str(tmp_path / "ca.pem"))
    (tmp_path / "token").write_text(token)

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            while data := await reader.read(65_536):
                writer.write(data)
        writer.close()

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        port = int(cluster.urls[0].rpartition(":")[2])
        of_node, to_node = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(copy(reader, to_node), copy(of_node, writer))

    async with await asyncio.start_server(forward, "127.0.0.1", 0, ssl=context) as server:
        yield {
            "COTERIE_ENDPOINTS": f"127.0.0.1:{server.sockets[0].getsockname()[1]}",
            "COTERIE_CA": str(tmp_path / "ca.pem"),
            "COTERIE_ACCESS_TOKEN_FILE": str(tmp_path / "token"),
        }


@pytest.mark.parametrize("start", STARTS)
async def test_a_coroutine_of_a_worker_with_threads_may_block(
    variables: dict[str, str], start: str
) -> None:
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-c", STARTS[start], start),
        stdout=asyncio.subprocess.PIPE,
        env=clean_environ(**variables),
    )
    try:
        output, _ = await asyncio.wait_for(process.communicate(), DEADLINE_S)
    finally:
        if process.returncode is None:
            process.kill()
    assert output.split() == [b"True", b"held"]


@pytest.mark.skipif(sys.platform != "linux", reason="it finds processes in /proc")
@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
async def test_a_child_sends_its_postponed_releases(
    cluster: ProcessCluster, other: Client, variables: dict[str, str], tmp_path: Path, loop: str
) -> None:
    """After a caught error, by its timer, although a fork has ended meanwhile."""
    with Project("app", tmp_path, other, cluster.urls) as project:
        project.variables |= variables
        if loop == "uvloop":
            project.at_import(
                "import asyncio, uvloop; asyncio.set_event_loop_policy(uvloop.EventLoopPolicy())"
            )
        job = project.put("catches_an_error_under_a_lock")
        project.start()
        await asyncio.to_thread(project.pids, "started", 1)
        await asyncio.to_thread(until, lambda: not other.lock("report").show().holders)
        project.open_gate()
        assert (await asyncio.to_thread(project.until_free, job)).state == "done"
