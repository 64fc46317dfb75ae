"""The producers of the fleet: which jobs they put, and how."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import random
from abc import ABC, abstractmethod
from typing import Final

import aiohttp

from coterie.client.aio import AsyncClient
from coterie.errors import CoterieError
from jepsen.drills.application import Application
from jepsen.drills.fleet.ledger import Job, Ledger

_JOBS_PER_S: Final = 2
_GROUPS: Final = 5

_LONG_S: Final = 70
"""Longer than the TTR, and than the grace time of a deployment."""

_MIX: Final = {
    ("plain", 0.2): 900,
    ("plain", 3): 50,
    ("plain", _LONG_S): 4,
    ("cancelled", _LONG_S): 8,
    ("broken", 0.2): 6,
    ("flaky", 0.2): 16,
    ("crash", 0.2): 3,
    ("hang", 0.2): 3,
    ("leak", 0.2): 10,
}
"""Of 1,000 jobs, the number with each kind and length in seconds."""


class Producer(ABC):
    """Puts the jobs of one application, one after another, and records them in the ledger."""

    def __init__(self, name: str, app: Application, ledger: Ledger) -> None:
        self.name = name
        self._app = app
        self._ledger = ledger

    @abstractmethod
    async def _put(self, job: Job) -> str:
        """Put a job, set its attribute `put`, and return its id if it is committed."""

    @abstractmethod
    async def _cancel(self, id: str) -> bool:
        """Cancel a job, also if it runs, and return whether it was waiting.

        Raises:
            CoterieError, aiohttp.ClientError: the cancel is not acknowledged.
        """

    async def run(self, *, until_s: float) -> None:
        """Put jobs until this time of the drill. After a slow put, catch up."""
        choices, began = random.Random(self.name), self._app.now()
        mix = [one for one, count in _MIX.items() for _ in range(count)]
        choices.shuffle(mix)
        async with asyncio.TaskGroup() as cancels:
            for number, (kind, seconds) in enumerate(itertools.cycle(mix)):
                await asyncio.sleep(began + number / _JOBS_PER_S - self._app.now())
                if self._app.now() >= until_s:
                    return
                job = Job(label=f"{self.name}-{number}", kind=kind, seconds=seconds)
                # A job that has failed for good would block its group.
                if kind != "broken" and choices.random() < 0.5:
                    job.group = f"{self.name}-account-{choices.randrange(_GROUPS)}"
                self._ledger.jobs.append(job)
                id = await self._put(job)
                if kind == "cancelled" and job.put == "committed":
                    cancels.create_task(self._cancel_running(job, id))

    async def _cancel_running(self, job: Job, id: str) -> None:
        """Cancel a job soon after it has begun. If it has not begun in five minutes, cancel it anyway."""
        for _ in range(150):
            await asyncio.sleep(2)
            if job.label in self._ledger.runs:
                break
        while not self._ledger.is_done(job.label):
            with contextlib.suppress(CoterieError, aiohttp.ClientError, TimeoutError):
                # If the job was not waiting and has never run, the cluster may have lost it.
                if await self._cancel(id) or job.label in self._ledger.runs:
                    self._ledger.note("cancelled", label=job.label)
                    return
            await asyncio.sleep(1)


class ClientProducer(Producer):
    """Puts jobs with the SDK, into the tube with its name.

    Args:
        risky_tube: for the jobs that crash, hang or leak.
    """

    def __init__(
        self, name: str, app: Application, ledger: Ledger, client: AsyncClient, risky_tube: str
    ) -> None:
        super().__init__(name, app, ledger)
        self._client = client
        self._risky_tube = risky_tube

    async def _put(self, job: Job) -> str:
        tube = self._risky_tube if job.kind in {"crash", "hang", "leak"} else self.name
        if tube != self.name:
            job.group = None
        try:
            put = await self._client.tube(tube).put(
                {"label": job.label, "kind": job.kind, "seconds": job.seconds},
                name="work",
                group=job.group,
                max_failures=3 if job.kind == "broken" else None,
            )
        except CoterieError as error:
            self._app.errors[f"puts of {self.name}: {error.code}"] += 1
            job.put = "refused" if error.definite else "unknown"
            return ""
        job.put = "committed"
        return str(put.job)

    async def _cancel(self, id: str) -> bool:
        return await self._client.tube(self.name).cancel(int(id), running=True)


class WebProducer(Producer):
    """Sends requests to the Django site, which enqueues a task in the transaction of each. Every tenth one rolls back."""

    def __init__(
        self, name: str, app: Application, ledger: Ledger, http: aiohttp.ClientSession
    ) -> None:
        super().__init__(name, app, ledger)
        self._http = http
        self._rolls_back = itertools.cycle([False] * 9 + [True])

    async def _put(self, job: Job) -> str:
        rolls_back = next(self._rolls_back)
        arguments = {
            "label": job.label,
            "kind": job.kind,
            "seconds": job.seconds,
            "account": job.group,
        }
        try:
            async with self._http.post(
                "/work", json={"arguments": arguments, "rolls_back": rolls_back}
            ) as response:
                id = await response.text()
        except (aiohttp.ClientError, TimeoutError) as error:
            self._app.errors[f"requests to {self.name}: {type(error).__name__}"] += 1
            return ""
        job.put = "refused" if rolls_back else "committed"
        return id

    async def _cancel(self, id: str) -> bool:
        async with self._http.post("/cancel", json={"id": id}) as response:
            return await response.json() is True
