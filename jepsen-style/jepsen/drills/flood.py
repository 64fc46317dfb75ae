"""The modes `patient` and `impatient` of `clients/go/internal/flood`, with the Python client."""

from __future__ import annotations

import asyncio
import itertools
import logging
import sys
import time
from collections import Counter
from collections.abc import Iterator

from coterie import AsyncClient
from coterie.errors import CoterieError

_ARREARS_S_MAX = 0.1

_numbers = itertools.count()
_outcomes = Counter[str]()


async def _put(client: AsyncClient, *, is_alone: bool, timeout_s: float | None, tries: int) -> None:
    outcome = "unknown"
    for _ in range(tries):
        key = str(next(_numbers) % 1_000)
        tube = client.tube(f"flood-{key[-2:]}" if is_alone else "flood")
        try:
            async with asyncio.timeout(timeout_s):
                await tube.put("x" * 100, key=key, replace=True, delay="1d")
        except (TimeoutError, CoterieError) as error:
            outcome = "refused" if getattr(error, "definite", False) else "unknown"
        else:
            outcome = "done"
            break
    _outcomes[outcome] += 1


async def _repeat(client: AsyncClient) -> None:
    while True:
        await _put(client, is_alone=True, timeout_s=None, tries=1)


async def _offer(
    clients: Iterator[AsyncClient], tasks: asyncio.TaskGroup, phases: list[int]
) -> None:
    for rate, seconds in zip(phases[::2], phases[1::2], strict=True):
        due = time.monotonic()
        end = due + seconds
        while (now := time.monotonic()) < end:
            # A process without CPU time would start the calls of a phase long after its end.
            due = max(due, now - _ARREARS_S_MAX)
            while due < now:
                tasks.create_task(_put(next(clients), is_alone=False, timeout_s=0.5, tries=3))
                due += 1 / rate
            await asyncio.sleep(0.005)


async def _main(mode: str, *phases: str) -> None:
    logging.disable()
    clients = itertools.cycle([AsyncClient() for _ in range(8)])
    async with asyncio.TaskGroup() as tasks:
        if mode == "patient":
            for _ in range(256):
                tasks.create_task(_repeat(next(clients)))
        else:
            tasks.create_task(_offer(clients, tasks, [*map(int, phases)]))
        for second in itertools.count(time.monotonic() + 1):
            await asyncio.sleep(second - time.monotonic())
            print(*(_outcomes.pop(each, 0) for each in ("done", "refused", "unknown")), flush=True)


if __name__ == "__main__":
    asyncio.run(_main(*sys.argv[1:]))
