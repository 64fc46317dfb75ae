"""Workers, elections and locks in uvicorn, gunicorn and a Jupyter kernel."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import AsyncIterator
from pathlib import Path

import aiohttp
import pytest
import pytest_asyncio
from jupyter_client import AsyncKernelClient, write_connection_file

from coterie import AsyncClient
from jepsen.progress import until
from tests.integration.cluster import Cluster
from tests.integration.hosts.handlers import MAY_END
from tests.integration.recipes.programs import Program, Programs, module
from tests.polling import DEADLINE_S

pytestmark = pytest.mark.asyncio(loop_scope="module")


@pytest_asyncio.fixture(loop_scope="module")
async def programs(cluster: Cluster, tmp_path: Path) -> AsyncIterator[Programs]:
    async with Programs(cluster, str(Path(__file__).parent), tmp_path) as programs:
        yield programs


@pytest_asyncio.fixture(loop_scope="module")
async def client(programs: Programs) -> AsyncIterator[AsyncClient]:
    async with AsyncClient(programs.endpoints) as client:
        yield client


@pytest.fixture
def name(tmp_path: Path) -> str:
    """Return a name that no other test uses in the cluster."""
    return tmp_path.name


async def get(server: Program, path: str) -> str:
    url = (await server.until_printed(r"http://127\.0\.0\.1:\d+")).group()
    async with asyncio.timeout(DEADLINE_S), aiohttp.request("GET", url + path) as response:
        return await response.text()


@pytest.mark.parametrize("handler", ["in_task", "in_thread"])
async def test_a_cancelled_lifespan_keeps_a_job_until_its_handler_has_ended(
    programs: Programs, client: AsyncClient, name: str, handler: str
) -> None:
    tube = client.tube(name)
    await tube.put("one")
    command = module("uvicorn", "fastapi_apps:working", "--port", "0")
    server = await programs.start("uvicorn", *command, TUBE=name, HANDLER=handler)
    await server.until_printed("started")
    await server.until_printed("running on")
    server.signal(signal.SIGTERM)
    await server.until_printed("rolling back")
    assert await tube.reserve(wait="3s") == []
    (programs.folder / MAY_END.name).touch()
    await server.ended()
    assert "rolled back" in server.output
    assert "Application shutdown complete" in server.output
    assert [job.failures for job in await tube.reserve()] == [0]


async def test_the_lock_of_a_sync_dependency_outlasts_its_thread(programs: Programs) -> None:
    command = module("uvicorn", "fastapi_apps:locking", "--port", "0")
    server = await programs.start("uvicorn", *command)
    states = await asyncio.gather(*(get(server, f"/{number}") for number in range(4)))
    assert states == ['"held"'] * 4


@pytest_asyncio.fixture(
    loop_scope="module", params=["gthread", "gthread --preload", "gevent", "gevent --preload"]
)
async def gunicorn(request: pytest.FixtureRequest, programs: Programs, name: str) -> Program:
    options = ("--bind", "127.0.0.1:0", "--worker-class", *request.param.split())
    return await programs.start("gunicorn", *module("gunicorn", *options, "django_app"), NAME=name)


async def test_an_election_in_gunicorn(gunicorn: Program, client: AsyncClient, name: str) -> None:
    """Requests can use the client in the meantime, and the leader resigns at the exit."""
    assert await get(gunicorn, "/elect") == "held"
    await gunicorn.until_printed("the leader has read 42")
    assert await get(gunicorn, "/") == "held"
    gunicorn.signal(signal.SIGTERM)
    assert await gunicorn.ended() == 0
    async with client.session() as session:
        await session.candidate(name).acquire(wait=DEADLINE_S)


async def test_a_django_query_in_a_handler_in_gunicorn(
    gunicorn: Program, client: AsyncClient, name: str
) -> None:
    tube = client.tube(name)
    assert await get(gunicorn, "/work") == "held"
    for _ in range(2):
        put = await tube.put("one", keep="1h")
        job = await tube.job(put.job, wait=DEADLINE_S)
        assert (job.last_error, job.result) == (None, 42)


@pytest.mark.parametrize(
    ("kind", "cell"),
    [
        ("Client", "client.worker(name, handle=in_thread).run(grace=0)"),
        ("AsyncClient", "await client.worker(name, handle=in_thread).run(grace=0)"),
        ("AsyncClient", "await client.worker(name, handle=in_task).run(grace=0)"),
    ],
    ids=["sync", "await thread", "await task"],
)
async def test_a_cell_of_jupyter_runs_again_after_an_interrupt(
    programs: Programs, client: AsyncClient, name: str, kind: str, cell: str
) -> None:
    tube = client.tube(name)
    put = await tube.put("one")
    (programs.folder / MAY_END.name).touch()
    file, _ = write_connection_file(str(programs.folder / "kernel.json"), ip="127.0.0.1", key=b"k")
    options = ("-f", file, "--IPKernelApp.quiet=False")
    kernel = await programs.start("kernel", *module("ipykernel_launcher", *options))
    notebook = AsyncKernelClient(connection_file=file)
    notebook.load_connection_file()

    async def is_released() -> bool:
        job = await tube.job(put.job)
        return (job.state, job.failures) == ("ready", 0)

    try:
        setup = f"from handlers import *; import coterie; client, name = coterie.{kind}(), {name!r}"
        await notebook.execute(setup, reply=True, timeout=DEADLINE_S)
        # Three times, because a third signal during one run has another effect.
        for count in (1, 2, 3):
            reply = notebook.execute(cell, stop_on_error=False, reply=True, timeout=DEADLINE_S)
            await kernel.until_printed(rf"(?s)(started.*){{{count}}}")
            kernel.signal(signal.SIGINT)
            assert (await reply)["content"].get("ename") in {None, "CancelledError"}
            await until(is_released, "the release of the job")
            assert kernel.output.count("rolled back") == count
    finally:
        notebook.context.destroy(linger=0)
