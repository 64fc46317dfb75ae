"""`coterie worker` and `coterie schedules apply` with an app, in real processes."""

from __future__ import annotations

import signal
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

from coterie import Client
from tests.cli.machine import Shell
from tests.cli.running import coterie, finish, line_of, rest_of

APP = """
import asyncio

import coterie

app = coterie.App("shop")

@app.job(max_failures=1)
def divide(by: int = 1) -> None:
    print("first", 6 // by, flush=True)

@app.job(tube="night", cron="@yearly")
async def clean_up() -> None: ...

async def hang(job) -> None:
    await asyncio.Event().wait()

runner = coterie.Client().runner("imports")
"""


@pytest.fixture
def module(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "shop.py").write_text(APP)
    return tmp_path / "shop.py"


def put(shell: Shell, by: int) -> None:
    with Client(shell.endpoint) as client:
        client.tube("shop").put({"by": by}, name="divide", max_failures=1)


@pytest.mark.usefixtures("module")
@pytest.mark.parametrize(
    ("option", "output", "ready"),
    [("--burst", "first 3\nfirst 2\n", 0), ("--max-jobs=2", "first 3\n", 1)],
)
async def test_a_worker_exits_by_itself(shell: Shell, option: str, output: str, ready: int) -> None:
    for by in (2, 0, 3):
        put(shell, by)
    code, out, errors = await finish("worker", "shop:app", option, "--endpoints", shell.endpoint)
    assert (code, out, errors.count("Traceback")) == (0, output, 1), errors
    with Client(shell.endpoint) as client:
        tube = client.tube("shop").show()
        assert (tube.failed, tube.ready) == (1, ready)
        assert [each.name for each in client.schedules()] == ["shop.schedules/clean_up"]


@pytest.mark.usefixtures("module")
async def test_a_handler_can_have_a_time_limit(shell: Shell) -> None:
    put(shell, 1)
    options = ("--tube", "shop", "--burst", "--max-run-time", "1ms", "--endpoints", shell.endpoint)
    code, _, errors = await finish("worker", "shop:hang", *options)
    assert code == 0, errors
    with Client(shell.endpoint) as client:
        assert [each.error for each in client.tube("shop").failures()] == ["TimeoutError"]


async def test_a_deployment_sets_the_schedules(shell: Shell, module: Path) -> None:
    async def apply(*options: str) -> str:
        words = "schedules", "apply", "shop:app", "--endpoints", shell.endpoint
        code, out, errors = await finish(*words, *options)
        assert (code, errors) == (0, "")
        return out.strip()

    assert await apply("--dry-run") == 'Would create schedule "clean_up"'
    assert await apply() == 'Created schedule "clean_up"'
    assert await apply() == "No changes"
    module.write_text(APP.replace('cron="@yearly"', 'every="1d"'))
    await apply()
    # The code cannot declare these, and each can stop the schedule.
    for option in "--start 2100-01-01T00:00:00Z", "--job-key taken", "--group busy":
        assert shell.line(f"coterie schedules set shop.schedules/clean_up {option}").code == 0
        assert [await apply(), await apply()] == ['Changed schedule "clean_up"', "No changes"]
    module.write_text(APP.replace(', cron="@yearly"', ""))
    assert await apply() == 'Removed schedule "clean_up"'


@pytest.mark.usefixtures("module")
@pytest.mark.parametrize(
    ("words", "text"),
    [
        ("worker shop:divide --tube shop", "expected a coterie.App"),
        ("worker shop:runner --burst", "a runner has tasks"),
        ("worker shop:runner --concurrency 2", "has its own settings"),
        ("worker shop:app --max-run-time 1s", "@app.job(max_run_time="),
        ("schedules apply shop:divide", "expected a coterie.App"),
    ],
)
async def test_a_wrong_target(words: str, text: str) -> None:
    code, _, errors = await finish(*words.split())
    assert (code, text in errors) == (2, True), errors


@pytest.mark.usefixtures("module")
@pytest.mark.long  # The first attempt takes 10 s.
async def test_a_signal_stops_a_worker_that_waits_for_its_cluster() -> None:
    async with coterie("worker", "shop:app", "--endpoints", "127.0.0.1:1") as process:
        assert process.stderr is not None
        await process.stderr.readuntil(b"cannot reach the cluster")
        process.terminate()
        code, _, errors = await rest_of(process)
    assert (code, "Traceback" in errors) == (0, False), errors


@pytest.mark.usefixtures("module")
@pytest.mark.long  # The first attempt takes 10 s.
@pytest.mark.parametrize("status", [200, 502])
async def test_a_burst_of_a_handler_fails_at_another_server(
    aiohttp_raw_server: Any, status: int
) -> None:
    async def respond(_: web.BaseRequest) -> web.Response:
        return web.json_response({}, status=status)

    url = f"http://127.0.0.1:{(await aiohttp_raw_server(respond)).port}"
    code, _, errors = await finish("worker", "shop:hang", "--tube=a", "--burst", "--endpoints", url)
    assert (code, f"no node has responded at {url}" in errors) == (4, True), errors
    assert "Traceback" not in errors


async def test_a_change_restarts_the_worker_also_after_an_error(shell: Shell, module: Path) -> None:
    async with coterie("worker", "shop:app", "--reload", "--endpoints", shell.endpoint) as process:
        assert process.stderr is not None
        put(shell, 1)
        assert await line_of(process) == "first 6"
        module.write_text(APP + "(")
        await process.stderr.readuntil(b"SyntaxError")
        await process.stderr.readuntil(b"waiting for a change")
        put(shell, 2)
        module.write_text(APP.replace("first", "the second"))
        assert await line_of(process) == "the second 3"
        process.send_signal(signal.SIGTERM)
        # This also waits for the child, which has the same pipes.
        assert (await rest_of(process))[0] == 0
