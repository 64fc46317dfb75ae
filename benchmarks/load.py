"""The load generator for clients in Python: `python -m benchmarks.load PLAN`.

`go/` has the same program for clients in Go. PLAN is a `Plan` as JSON. Each worker acquires and releases
its own lock, again and again. The output has three lines: `started` after the warm-up, `ended`, and the
latency of each acquire between the two, as a JSON array of nanoseconds. Any error ends the program.
"""

# ruff: noqa: PLC0415 - each measurement imports only its own client

from __future__ import annotations

import asyncio
import itertools
import json
import sys
from collections.abc import Awaitable, Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager, AbstractContextManager, AsyncExitStack
from dataclasses import dataclass
from functools import partial
from time import monotonic, perf_counter_ns
from typing import Any

import uvloop

Worker = Callable[[int, int], Awaitable[list[int]]]
"""Runs until the second time, and returns its latencies since the first."""

NewWorker = Callable[[str], Awaitable[Worker]]


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """A measurement.

    Attributes:
        client: key of CLIENTS, or of `clients` in `go/main.go`.
        ports: worker i uses ports[i % len(ports)] of the loopback interface.
        in_flight: number of workers.
        warmup_s: time under load before the measurement of `seconds`.
    """

    client: str
    ports: list[int]
    in_flight: int
    seconds: float
    warmup_s: float


async def repeat(
    tasks: asyncio.TaskGroup, per_s: float, send: Callable[[int, float], Coroutine[Any, Any, None]]
) -> None:
    """Call `send` at a fixed rate, with a number and the time at which the call was due.

    Measurements of pauses use this instead of workers, because it does not wait for responses.
    """
    began_s = monotonic()
    for number in itertools.count():
        due_s = began_s + number / per_s
        await asyncio.sleep(due_s - monotonic())
        tasks.create_task(send(number, due_s))


async def _cycle(
    lock: Callable[[], AbstractAsyncContextManager], start: int, end: int
) -> list[int]:
    latencies = []
    while (began := perf_counter_ns()) < end:
        async with lock():
            if began > start:
                latencies.append(perf_counter_ns() - began)
    return latencies


def _cycle_in_thread(lock: AbstractContextManager, start: int, end: int) -> list[int]:
    latencies = []
    while (began := perf_counter_ns()) < end:
        with lock:
            if began > start:
                latencies.append(perf_counter_ns() - began)
    return latencies


async def _connect_sdk(address: str, stack: AsyncExitStack) -> NewWorker:
    from coterie import Client

    client = await stack.enter_async_context(Client(f"http://{address}"))

    async def new_worker(name: str) -> Worker:
        session = await stack.enter_async_context(client.session(ttl="60s"))
        return partial(_cycle, partial(session.lock, name))

    return new_worker


async def _connect_redis(address: str, stack: AsyncExitStack) -> NewWorker:
    from redis.asyncio import Redis

    client = await stack.enter_async_context(Redis.from_url(f"redis://{address}"))

    async def new_worker(name: str) -> Worker:
        lock = client.lock(name, timeout=60)
        return partial(_cycle, lambda: lock)

    return new_worker


async def _connect_kazoo(address: str, stack: AsyncExitStack) -> NewWorker:
    from kazoo.client import KazooClient

    client = KazooClient(address)
    client.start()
    stack.callback(client.stop)

    async def new_worker(name: str) -> Worker:
        return partial(asyncio.to_thread, _cycle_in_thread, client.Lock(f"/{name}"))

    return new_worker


CLIENTS = {"coterie-sdk": _connect_sdk, "kazoo": _connect_kazoo, "redis-py": _connect_redis}


async def run(plan: Plan) -> None:
    """Connect, warm up, measure, and print the result."""
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(plan.in_flight))
    async with AsyncExitStack() as stack:
        nodes = [await CLIENTS[plan.client](f"127.0.0.1:{port}", stack) for port in plan.ports]
        workers = [await nodes[i % len(nodes)](f"bench-{i}") for i in range(plan.in_flight)]
        start = perf_counter_ns() + int(plan.warmup_s * 1e9)
        end = start + int(plan.seconds * 1e9)
        running = asyncio.gather(*(worker(start, end) for worker in workers))
        await asyncio.sleep(plan.warmup_s)
        print("started", flush=True)
        latencies = await running
        print("ended", flush=True)
    print([latency for of_worker in latencies for latency in of_worker])


if __name__ == "__main__":
    uvloop.run(run(Plan(**json.loads(sys.argv[1]))))
