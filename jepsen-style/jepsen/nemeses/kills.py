"""Kill the leader of a cluster repeatedly, and measure the time without service.

The time is measured from the signal to the first acknowledged write sent after it, at any remaining
node. The writes are renewals of one session, sent often and without waiting for each other, so the
result does not depend on the retries of a client.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import time
from collections.abc import AsyncIterator
from typing import Final

import aiohttp

from coterie.api.sessions import id_of
from jepsen.history import Recorder, Type
from jepsen.nemeses.base import NEMESIS
from jepsen.testbed import Testbed

ASK_EVERY_S: Final = 0.02
ASK_S: Final = 30.0
UNDER_WAY_MAX: Final = 200


class LeaderKills:
    """Kills the leader several times.

    Args:
        count: number of kills.
        seed: for the times between two kills.

    Attributes:
        outages_ms: the time without service after each kill.
    """

    name = "leader-kills"

    def __init__(self, count: int, seed: int):
        self.outages_ms: list[float] = []
        self._count = count
        self._rng = random.Random(f"{seed}/kills")

    async def run(self, bed: Testbed, recorder: Recorder) -> None:
        """Kill the leader, measure the time, restart the node and wait until all are ready; repeat
        this.

        Raises:
            NoLeaderError: there is no leader.
            TimeoutError: no request was successful for a long time.
        """
        timeout = aiohttp.ClientTimeout(total=ASK_S)
        connector = aiohttp.TCPConnector(limit=0)
        async with aiohttp.ClientSession(timeout=timeout, connector=connector) as http:
            for number in range(self._count):
                await bed.until_served()
                await asyncio.sleep(self._rng.uniform(0.2, 1.5))
                leader = await bed.until_leader()
                session = await _session(bed, http, leader)
                touched = {"nodes": [leader], "leader": True, "number": number}
                killed_s = time.monotonic()
                # Started immediately, because any delay would be included in the measured time.
                kill = asyncio.create_task(bed.kill9(leader))
                recorder.note(NEMESIS, Type.INFO, "kill-leader", "", {"phase": "begin", **touched})
                await asyncio.sleep(0)
                others = [name for name in bed.names if name != leader]
                served_s = await _first_served(bed, http, session, others)
                await kill
                self.outages_ms.append(round((served_s - killed_s) * 1_000, 1))
                await bed.start(leader)
                recorder.note(NEMESIS, Type.INFO, "kill-leader", "", {"phase": "end", **touched})


async def _session(bed: Testbed, http: aiohttp.ClientSession, node: str) -> str:
    url = f"{bed.members[node].url}/v1/sessions"
    async with http.post(url, json={"ttl": "10m"}) as response:
        response.raise_for_status()
        return str((await response.json())["session"])


async def _first_served(
    bed: Testbed, http: aiohttp.ClientSession, session: str, nodes: list[str]
) -> float:
    """Send requests to these nodes in turn, and return after the first response."""
    served: asyncio.Future[float] = asyncio.get_running_loop().create_future()

    async def ask(node: str) -> None:
        url = f"{bed.members[node].url}/v1/sessions/{id_of(session)}/keepalive"
        with contextlib.suppress(aiohttp.ClientError, TimeoutError, OSError):
            async with http.post(url, json={"session": session}) as response:
                await response.read()
                if response.status == 200 and not served.done():
                    served.set_result(time.monotonic())

    async with _all_ended() as tasks, asyncio.timeout(120):
        number = 0
        while not served.done():
            if len(tasks) < UNDER_WAY_MAX:
                task = asyncio.create_task(ask(nodes[number % len(nodes)]))
                tasks.add(task)
                task.add_done_callback(tasks.discard)
                number += 1
            await asyncio.wait({served}, timeout=ASK_EVERY_S)
        return served.result()


@contextlib.asynccontextmanager
async def _all_ended() -> AsyncIterator[set[asyncio.Task[None]]]:
    """A set of tasks that are cancelled at the end of the block."""
    tasks: set[asyncio.Task[None]] = set()
    try:
        yield tasks
    finally:
        for task in tuple(tasks):
            task.cancel()
        await asyncio.gather(*tuple(tasks), return_exceptions=True)
