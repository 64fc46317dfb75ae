"""Jobs that are put alone or together, with or without a delay, reserved, finished, released, given up and cancelled.

Every body is unique, so a job can be identified even if the response to its put was lost. Workers
fail in two ways: by disconnecting, and by not responding.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Iterable, Sequence
from itertools import count
from typing import Any, Final
from urllib.parse import quote

from jepsen.arena import Arena
from jepsen.calls import call, request
from jepsen.checkers.durability import Durability
from jepsen.checkers.jobs import Jobs as JobsChecker
from jepsen.checkers.linear import LinearJobs
from jepsen.checkers.locks import Tokens
from jepsen.checkers.sessions import Sessions
from jepsen.clients import Ask, Client, Links
from jepsen.verdicts import Checker
from jepsen.workloads.base import RETRY_S, SETTLE_S, KeptSession, Workload

TTRS_MS: Final = (1_000, 1_500, 3_000)
SESSION_TTL_MS: Final = 1_500
STATES: Final = ("reserved", "retrying", "delayed", "failed", "ready")
"""A timer can move a job between the lists of two states. It only moves it to a later state of these, so the job is not missed."""

DRAIN_TURNS_MAX: Final = 400
KEPT: Final = 30
"""Number of recent jobs from which clients select one to cancel or read."""


class Jobs(Workload):
    """Two producers, some workers (half of them with a session), and a client that cancels, retries
    and reads.
    """

    name = "jobs"
    clients = 5
    producers = 2
    count = 2

    def __init__(self, **options: Any):
        super().__init__(**options)
        self._put: list[tuple[str, int]] = []

    def checkers(self) -> Sequence[Checker]:
        return [JobsChecker(), LinearJobs(), Tokens(), Sessions(), Durability()]

    def tasks(self, links: Links) -> Iterable[Coroutine[Any, Any, None]]:
        for number in range(self.producers):
            client = links.client(number, f"{self.name}/producer/{number}")
            yield self._produce(client, RETRY_S if number % 2 else 0.0)
        for number in range(self.clients):
            client = links.client(number, f"{self.name}/{number}")
            if number % 2:
                kept = self.session(client, SESSION_TTL_MS)
                yield self._work(client, kept)
                yield kept.keep()
            else:
                yield self._work(client, None)
        yield self._administer(links.client(0, f"{self.name}/meddler"))

    async def settle(self, arena: Arena) -> None:
        """Reserve and end all remaining jobs, then list the tubes, which should be empty."""
        async with self.links(arena) as links:
            client = links.client(0, f"{self.name}/settle")
            await self.close_sessions(client)
            for tube in self._tubes(arena):
                await self._drain(client, tube)
                await list_jobs(client, tube, SETTLE_S)

    def _tubes(self, arena: Arena) -> list[str]:
        return [self.unique(arena, number) for number in range(self.count)]

    async def _produce(self, client: Client, retry_s: float) -> None:
        rng, numbers = client.rng, count(1)

        def some_job() -> dict[str, Any]:
            job: dict[str, Any] = {
                "body": f"{client.name}-{next(numbers)}",
                "ttr_ms": rng.choice(TTRS_MS),
            }
            if rng.random() < 0.3:
                job["delay_ms"] = rng.randrange(200, 1_500)
            if rng.random() < 0.2:
                job["priority"] = rng.randrange(5)
            return job

        while await self.pause(client):
            tube = rng.choice(self._tubes(client.arena))
            if rng.random() < 0.75:
                reply = await call(client, "job.put", tube, retry_s=retry_s, **some_job())
                puts = [reply.body] if reply.is_ok else []
            else:
                jobs = [some_job() for _ in range(rng.randint(1, 4))]
                if rng.random() < 0.3:
                    rng.choice(jobs)["priority"] = "invalid"
                ask = request("job.put_many", tube, {"jobs": jobs}, request_id=client.new_key())
                puts = await client.do_many("job.put", tube, jobs, ask, retry_s=retry_s)
            self._put += [(tube, put["job"]) for put in puts]

    async def _work(self, client: Client, kept: KeptSession | None) -> None:
        rng = client.rng
        while await self.pause(client):
            fields: dict[str, Any] = {"limit": rng.choice((1, 1, 2, 3))}
            if kept is not None:
                session = await kept.open()
                if session is None:
                    continue
                fields["session"] = session
            if rng.random() < 0.7:
                fields["wait_ms"] = rng.randrange(100, 1_200)
            tube = rng.choice(self._tubes(client.arena))
            hangs_up = "wait_ms" in fields and rng.random() < 0.08
            try:
                async with asyncio.timeout(0.05 + 0.1 * rng.random() if hangs_up else None):
                    reply = await call(client, "job.reserve", tube, **fields)
            except TimeoutError:
                continue
            if not reply.is_ok:
                if kept is not None:
                    await kept.learn(reply)
                continue
            if kept is not None and rng.random() < 0.04:
                # A simulated crash with all its reservations; the cluster only notices that it is
                # silent.
                kept.drop()
                continue
            for job in reply.body["jobs"]:
                await self._finish(client, tube, job["job"], job["token"])

    async def _finish(self, client: Client, tube: str, job: int, token: int) -> None:
        rng = client.rng
        await self.pause(client)
        if rng.random() < 0.15:
            await call(client, "job.touch", tube, retry_s=RETRY_S, job=job, token=token)
        end = rng.choices(
            ("job.delete", "job.release", "job.fail", "later", ""), (60, 12, 8, 8, 12)
        )[0]
        if end == "later":
            # Usually too late: the reservation has timed out, and another worker has the job.
            await client.arena.rest(rng.choice(TTRS_MS) / 1_000)
            end = "job.delete"
        if end:
            delay: dict[str, Any] = (
                {"delay_ms": rng.choice((0, 300))} if end == "job.release" else {}
            )
            await call(client, end, tube, retry_s=RETRY_S, job=job, token=token, **delay)

    async def _administer(self, client: Client) -> None:
        rng = client.rng
        while await self.pause(client):
            tube = rng.choice(self._tubes(client.arena))
            what = rng.choices(("cancel", "read", "retry", "retry all"), (3, 5, 2, 1))[0]
            if what == "retry all":
                await call(client, "job.retry", tube, retry_s=RETRY_S, state="failed")
            elif self._put:
                tube, job = rng.choice(self._put[-KEPT:])
                retry_s = 0.0 if what == "read" else RETRY_S
                named: dict[str, Any] = {"ids": [job]} if what == "retry" else {"job": job}
                await call(client, f"job.{what}", tube, retry_s=retry_s, **named)

    async def _drain(self, client: Client, tube: str) -> None:
        """End every job, including those whose workers have failed and those with a delay."""
        for _ in range(DRAIN_TURNS_MAX):
            for state in ("failed", "retrying", "delayed"):
                await call(client, "job.retry", tube, retry_s=SETTLE_S, state=state)
            reply = await call(client, "job.reserve", tube, retry_s=SETTLE_S, limit=50, wait_ms=300)
            jobs = reply.body["jobs"] if reply.is_ok else []
            for job in jobs:
                await call(
                    client,
                    "job.delete",
                    tube,
                    retry_s=SETTLE_S,
                    job=job["job"],
                    token=job["token"],
                )
            if reply.is_ok and not jobs and await is_empty(client, tube):
                return


async def list_jobs(client: Client, tube: str, retry_s: float = 0.0) -> None:
    """List every job of a tube, with all pages of all states, as one operation."""
    asks = [
        Ask("GET", f"/v1/tubes/{_quoted(tube)}/jobs?state={state}&limit=200", is_read=True)
        for state in STATES
    ]
    await client.pages("job.list", tube, asks, "jobs", retry_s=retry_s)


async def is_empty(client: Client, tube: str) -> bool:
    """Return whether a tube has no unfinished job. This read is not recorded."""
    node = client.pick()
    ask = Ask("GET", f"/v1/tubes/{_quoted(tube)}", is_read=True)
    reply = await client.links.send(client.slot, node, ask)
    return reply.is_ok and not any(reply.body[state] for state in STATES)


def _quoted(name: str) -> str:
    return quote(name, safe="")
