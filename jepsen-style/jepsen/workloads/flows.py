"""Jobs that add two steps of parts. Their workers give some jobs up, and leave others to their TTR."""

from __future__ import annotations

from collections.abc import Coroutine, Iterable, Sequence
from itertools import count
from typing import Any, Final

from jepsen.arena import Arena
from jepsen.calls import call
from jepsen.checkers.flows import Flows as FlowsChecker
from jepsen.clients import Client, Links
from jepsen.verdicts import Checker
from jepsen.workloads.base import RETRY_S, SETTLE_S, Workload
from jepsen.workloads.jobs import DRAIN_TURNS_MAX, is_empty, list_jobs

TTR_MS: Final = 3_000
FLOW: Final = "flow-"
"""The start of the body of a job that adds parts."""


class Flows(Workload):
    """A producer, which also retries failed jobs, and some workers."""

    name = "flows"
    clients = 5

    def checkers(self) -> Sequence[Checker]:
        return [FlowsChecker()]

    def tasks(self, links: Links) -> Iterable[Coroutine[Any, Any, None]]:
        yield self._produce(links.client(0, f"{self.name}/producer"))
        for number in range(self.clients):
            yield self._work(links.client(number, f"{self.name}/{number}"))

    async def settle(self, arena: Arena) -> None:
        """Finish all flows, then list their tube, which should be empty."""
        async with self.links(arena) as links:
            client, tube = links.client(0, f"{self.name}/settle"), self.unique(arena)
            for _ in range(DRAIN_TURNS_MAX):
                await call(client, "job.retry", tube, retry_s=SETTLE_S, state="failed")
                reply = await call(
                    client, "job.reserve", tube, retry_s=SETTLE_S, limit=10, wait_ms=300
                )
                for job in reply.body["jobs"] if reply.is_ok else ():
                    await _attempt(client, tube, job, "job.delete")
                if await is_empty(client, tube):
                    break
            await list_jobs(client, tube, SETTLE_S)

    async def _produce(self, client: Client) -> None:
        tube, numbers = self.unique(client.arena), count(1)
        while await self.pause(client):
            if client.rng.random() < 0.4:
                body = f"{FLOW}{next(numbers)}"
                await call(client, "job.put", tube, retry_s=RETRY_S, body=body, ttr_ms=TTR_MS)
            else:
                await call(client, "job.retry", tube, retry_s=RETRY_S, state="failed")

    async def _work(self, client: Client) -> None:
        tube = self.unique(client.arena)
        while await self.pause(client):
            reply = await call(client, "job.reserve", tube, wait_ms=500)
            for job in reply.body["jobs"] if reply.is_ok else ():
                await self.pause(client)
                end = client.rng.choices(
                    ("job.delete", "job.release", "job.fail", ""), (80, 8, 8, 4)
                )
                await _attempt(client, tube, job, end[0])


async def _attempt(client: Client, tube: str, job: dict[str, Any], end: str) -> None:
    """Add the parts of a flow, and end the attempt with an operation, if one is given."""
    held = {"job": job["job"], "token": job["token"]}
    for step, total in enumerate((3, 1) if job["body"].startswith(FLOW) else ()):
        parts = [{"body": f"{job['token']}/{step}/{at}", "ttr_ms": TTR_MS} for at in range(total)]
        reply = await call(
            client, "job.parts", tube, retry_s=RETRY_S, tube=tube, step=step, jobs=parts, **held
        )
        if not reply.is_ok:
            end = "job.release"
    if end:
        await call(client, end, tube, retry_s=RETRY_S, **held)
