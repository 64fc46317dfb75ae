"""The load generator for clients in Python: `python -m benchmarks.load PLAN`.

`go/` has the same programs for clients in Go. PLAN is a `Plan` as JSON. The output has three lines:
`started` after the warm-up, `ended`, and a JSON array with an element for each cycle that finished between
the two: the latency of its first request in nanoseconds. Any error ends the program.
"""

# ruff: noqa: PLC0415 - each measurement imports only its own client

from __future__ import annotations

import asyncio
import itertools
import json
import random
import sys
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager, AbstractContextManager, AsyncExitStack
from dataclasses import dataclass
from functools import partial
from time import monotonic, perf_counter_ns
from typing import Any

import uvloop

Worker = Callable[[Iterator[str], int, int], Awaitable[list[int]]]
"""Locks the names until the second time, and returns its latencies since the first."""

NewWorker = Callable[[], Awaitable[Worker]]


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """A measurement.

    Attributes:
        client: key of CLIENTS, or a client in Go, whose name starts with its folder in `go/`.
        work: "lock", "contended" (all workers wait for one lock), "read" (of a held lock), "keepalive" or
            "job". Clients in Python only have "lock", without pauses. For "hold" and "overload", which
            have their own output, see `leases.py`; for "outage", `failover.py`.
        ports: the workers are spread evenly over these ports of the loopback interface.
        in_flight: number of workers.
        own_clients: in Go, each worker has its own client and connection.
        pause_s: mean of the random pauses of a worker between its cycles.
        same_names: each worker repeats one lock name, and clients in Go send no idempotency keys.
        patience_s: under "overload", a caller gives up its acquire after this time; 0 means never.
        warmup_s: time under load before the measurement of `seconds`.
    """

    client: str
    work: str
    ports: list[int]
    in_flight: int
    own_clients: bool = False
    pause_s: float = 0
    same_names: bool = False
    patience_s: float = 0
    seconds: float
    warmup_s: float = 0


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


def _names(plan: Plan, worker: int) -> Iterator[str]:
    while True:
        yield f"bench-{worker}" if plan.same_names else f"order-{random.getrandbits(64):016x}"


async def _cycle(
    lock: Callable[[str], AbstractAsyncContextManager], names: Iterator[str], start: int, end: int
) -> list[int]:
    latencies = []
    while True:
        began = perf_counter_ns()
        async with lock(next(names)):
            latency = perf_counter_ns() - began
        if (now := perf_counter_ns()) > end:
            return latencies
        if now > start:
            latencies.append(latency)


def _cycle_in_thread(
    lock: Callable[[str], AbstractContextManager], names: Iterator[str], start: int, end: int
) -> list[int]:
    latencies = []
    while True:
        began = perf_counter_ns()
        with lock(next(names)):
            latency = perf_counter_ns() - began
        if (now := perf_counter_ns()) > end:
            return latencies
        if now > start:
            latencies.append(latency)


async def _connect_sdk(address: str, stack: AsyncExitStack) -> NewWorker:
    from coterie import AsyncClient

    client = await stack.enter_async_context(AsyncClient(f"http://{address}"))

    async def new_worker() -> Worker:
        session = await stack.enter_async_context(client.session(ttl="60s"))
        return partial(_cycle, session.lock)

    return new_worker


async def _connect_sync_sdk(address: str, stack: AsyncExitStack) -> NewWorker:
    from coterie import Client

    client = await asyncio.to_thread(Client, f"http://{address}")
    stack.push_async_callback(asyncio.to_thread, client.close)

    async def new_worker() -> Worker:
        return partial(asyncio.to_thread, _cycle_in_thread, client.lock)

    return new_worker


async def _connect_etcd3(address: str, stack: AsyncExitStack) -> NewWorker:
    import etcd3

    client = stack.enter_context(etcd3.client(*address.split(":")))

    async def new_worker() -> Worker:
        return partial(asyncio.to_thread, _cycle_in_thread, client.lock)

    return new_worker


async def _connect_redis(address: str, stack: AsyncExitStack) -> NewWorker:
    from redis.asyncio import Redis

    client = await stack.enter_async_context(Redis.from_url(f"redis://{address}"))

    async def new_worker() -> Worker:
        return partial(_cycle, partial(client.lock, timeout=60))

    return new_worker


async def _connect_kazoo(address: str, stack: AsyncExitStack) -> NewWorker:
    from kazoo.client import KazooClient

    client = KazooClient(address)
    client.start()
    stack.callback(client.stop)

    async def new_worker() -> Worker:
        return partial(asyncio.to_thread, _cycle_in_thread, lambda name: client.Lock(f"/{name}"))

    return new_worker


CLIENTS = {
    "coterie-sdk": _connect_sdk,
    "coterie-sync": _connect_sync_sdk,
    "python-etcd3": _connect_etcd3,
    "kazoo": _connect_kazoo,
    "redis-py": _connect_redis,
}


async def run(plan: Plan) -> None:
    """Connect, warm up, measure, and print the result."""
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(plan.in_flight))
    async with AsyncExitStack() as stack:
        nodes = [await CLIENTS[plan.client](f"127.0.0.1:{port}", stack) for port in plan.ports]
        workers = [await nodes[i % len(nodes)]() for i in range(plan.in_flight)]
        start = perf_counter_ns() + int(plan.warmup_s * 1e9)
        end = start + int(plan.seconds * 1e9)
        running = asyncio.gather(
            *(worker(_names(plan, i), start, end) for i, worker in enumerate(workers))
        )
        await asyncio.sleep(plan.warmup_s)
        print("started", flush=True)
        await asyncio.sleep((end - perf_counter_ns()) / 1e9)
        print("ended", flush=True)
        latencies = await running
    print([latency for of_worker in latencies for latency in of_worker])


if __name__ == "__main__":
    uvloop.run(run(Plan(**json.loads(sys.argv[1]))))
