"""The other users of the cluster, whose load is an incident. With access control, they are the team `bulk`."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextvars import ContextVar
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple
from unittest import mock

from coterie.client.rpc.slots import Slots, process_slots
from coterie.launcher import processes
from jepsen.drills.application import Application
from jepsen.drills.sites import Site
from jepsen.tools import go_programs, node_programs

_SLOTS: Final = ContextVar[Slots]("slots")


class Outcomes(NamedTuple):
    """Numbers of calls."""

    done: int = 0
    refused: int = 0
    unknown: int = 0


def total(seconds: Sequence[Outcomes]) -> Outcomes:
    """Return the sums."""
    return Outcomes(*map(sum, zip(*seconds, strict=True)))


async def put_backlog(site: Site, jobs: int, at: datetime | None = None) -> None:
    """Put jobs of 200 bytes into the tube `bulk`; by default for tomorrow."""
    at = at or datetime.now(UTC) + timedelta(days=1)
    async with site.client("bulk") as client:
        await asyncio.gather(
            *(client.tube("bulk").put_many(["x" * 200] * (jobs // 4), at=at) for _ in range(4))
        )


def _slots_of_program() -> Slots:
    return _SLOTS.get(None) or process_slots()


async def short_programs(site: Site, app: Application, count: int, *, every_s: float) -> None:
    """Start clients that take a lock, put a job, and end. Each has its own slots, as if it had its own process."""
    mock.patch("coterie.client.rpc.connection.process_slots", _slots_of_program).start()

    async def program(number: int) -> None:
        _SLOTS.set(Slots())
        async with site.client("bulk") as client, client.lock(f"script-{number}"):
            await client.tube("index").put("", key=str(number % 100), replace=True, delay="1d")

    for number in range(count):
        app.spawn(app.attempt("short programs", partial(program, number)))
        await asyncio.sleep(every_s)


@contextlib.asynccontextmanager
async def arriving(
    app: Application, kind: str, call: Callable[[int], Awaitable[object]], *, per_s: float
) -> AsyncIterator[None]:
    """Start numbered calls at a fixed rate, however many are in progress. The end of the block waits for them."""
    calls: list[asyncio.Task[None]] = []

    async def start_calls() -> None:
        began = app.now()
        for number in itertools.count():
            await asyncio.sleep(began + number / per_s - app.now())
            calls.append(app.spawn(app.attempt(kind, partial(call, number))))

    starting = app.spawn(start_calls())
    try:
        yield
    finally:
        starting.cancel()
    await asyncio.wait(calls)


@contextlib.asynccontextmanager
async def running(
    site: Site,
    *command: object,
    stdout: int | None = None,
    variables: Mapping[str, str] | None = None,
) -> AsyncIterator[asyncio.subprocess.Process]:
    """Run a program until the end of the block, with further variables in its environment."""
    process = await asyncio.create_subprocess_exec(
        *map(str, command),
        env={**site.environ("bulk"), **(variables or {})},
        stdout=stdout,
        preexec_fn=processes.dies_with_parent(),
    )
    try:
        yield process
    finally:
        # This raises an error if it has ended by itself.
        process.kill()
        await process.wait()


def bulk_worker(site: Site) -> contextlib.AbstractAsyncContextManager[object]:
    """Run a worker that finishes the jobs of the tube `bulk` as fast as it can."""
    return running(
        site,
        sys.executable,
        "-m",
        "coterie",
        "worker",
        "builtins:id",
        "--tube",
        "bulk",
        "--concurrency",
        128,
    )


def flood_command(sdk: str) -> list[object]:
    """Build the flood of an SDK, and return its command."""
    if sdk == "Go":
        return [go_programs.build_package(go_programs.CLIENT, "./internal/flood", "go-flood")]
    if sdk == "TypeScript":
        return ["node", node_programs.client() / "dist/test/flood.js"]
    return [sys.executable, Path(__file__).with_name("flood.py")]


@contextlib.asynccontextmanager
async def flood(
    site: Site, mode: str, *numbers: float, sdk: str = "Go"
) -> AsyncIterator[list[Outcomes]]:
    """Run `clients/go/internal/flood`, and collect the outcomes of each second. The other SDKs cannot send that much."""
    command = await asyncio.to_thread(flood_command, sdk)
    seconds: list[Outcomes] = []

    async def collect(lines: asyncio.StreamReader) -> None:
        async for line in lines:
            seconds.append(Outcomes(*map(int, line.split())))

    pipe = asyncio.subprocess.PIPE
    async with running(site, *command, mode, *map(round, numbers), stdout=pipe) as process:
        assert process.stdout is not None
        collecting = asyncio.create_task(collect(process.stdout))
        yield seconds
    await collecting


async def capacity(site: Site, sdk: str = "Go") -> float:
    """Return the calls per second that patient callers achieve."""
    async with flood(site, "patient", sdk=sdk) as seconds:
        await asyncio.sleep(10)
    return total(seconds[2:]).done / len(seconds[2:])
