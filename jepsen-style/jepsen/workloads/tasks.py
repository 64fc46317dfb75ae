"""Tasks: fair shares for workers that join, leave and fail, and the due times of schedules.

Only one process uses a session to request work; the session holds the tasks in the last response.
"""

from __future__ import annotations

import itertools
from collections.abc import Coroutine, Iterable, Sequence
from typing import Any, Final

from jepsen.arena import Arena
from jepsen.calls import call
from jepsen.checkers.durability import Durability
from jepsen.checkers.locks import Tokens
from jepsen.checkers.sessions import Sessions
from jepsen.checkers.tasks import Tasks as TasksChecker
from jepsen.clients import Client, Links
from jepsen.verdicts import Checker
from jepsen.workloads.base import RETRY_S, SETTLE_S, KeptSession, Workload

TTLS_MS: Final = (1_500, 3_000)
EVERY_MS: Final = 1_000
CATCHUP_MS: Final = 5_000
OVERLAPS: Final = ("skip", "buffer", "allow")
OPEN_TASKS: Final = 8
"""Approximate number of tasks that are waiting."""

DRAIN_TURNS_MAX: Final = 100


class Tasks(Workload):
    """One client that puts tasks, some workers, one that does the jobs of schedules, and one that reads."""

    name = "tasks"
    clients = 4

    def __init__(self, **options: Any):
        super().__init__(**options)
        self._open: set[str] = set()

    def checkers(self) -> Sequence[Checker]:
        return [TasksChecker(), Tokens(), Sessions(), Durability()]

    async def prepare(self, arena: Arena) -> None:
        """Create the pool, and a schedule for each overlap policy."""
        async with self.links(arena) as links:
            client, name = links.client(0, f"{self.name}/prepare"), self.unique(arena)
            await call(client, "task.put", name, retry_s=SETTLE_S, tasks=[], give_back=True)
            for overlap in OVERLAPS:
                await call(
                    client,
                    "schedule.set",
                    f"{name}-{overlap}",
                    retry_s=SETTLE_S,
                    every_ms=EVERY_MS,
                    overlap=overlap,
                    catchup_window_ms=CATCHUP_MS,
                    job={"tube": f"{name}-cron", "ttr": "3s"},
                )

    def tasks(self, links: Links) -> Iterable[Coroutine[Any, Any, None]]:
        yield self._feed(links.client(0, f"{self.name}/feeder"))
        for number in range(self.clients):
            client = links.client(number, f"{self.name}/{number}")
            kept = self.session(client, client.rng.choice(TTLS_MS))
            yield self._work(client, kept)
            yield kept.keep()
        yield self._do_jobs(links.client(2, f"{self.name}/cron"))
        yield self._read(links.client(1, f"{self.name}/look"))

    async def settle(self, arena: Arena) -> None:
        """Pause the schedules, finish the remaining tasks, read the pool."""
        async with self.links(arena) as links:
            client, pool = links.client(0, f"{self.name}/settle"), self.unique(arena)
            await self.close_sessions(client)
            await call(client, "task.read", pool, retry_s=SETTLE_S)
            for name in (f"{pool}-{overlap}" for overlap in OVERLAPS):
                await call(client, "schedule.read", name, retry_s=SETTLE_S)
                await call(client, "schedule.set", name, retry_s=SETTLE_S, paused=True)
            kept = self.session(client, 60_000)
            for _ in range(DRAIN_TURNS_MAX):
                session = await kept.open()
                if session is None:
                    continue
                reply = await call(
                    client, "task.work", pool, retry_s=SETTLE_S, session=session, wait_ms=0
                )
                if not reply.is_ok or not reply.body["tasks"]:
                    break
                done = [{"id": task["id"], "token": task["token"]} for task in reply.body["tasks"]]
                await call(
                    client, "task.finish", pool, retry_s=SETTLE_S, session=session, tasks=done
                )
            await call(client, "task.read", pool, retry_s=SETTLE_S)
            await self.close_sessions(client)

    async def _feed(self, client: Client) -> None:
        pool, numbers = self.unique(client.arena), itertools.count()
        while await self.pause(client):
            missing = OPEN_TASKS - len(self._open)
            if missing <= 0:
                continue
            fresh = [f"once-{next(numbers)}" for _ in range(min(missing, 3))]
            self._open.update(fresh)
            tasks = [{"id": id, "data": id} for id in fresh]
            await call(client, "task.put", pool, retry_s=RETRY_S, tasks=tasks)

    async def _work(self, client: Client, kept: KeptSession) -> None:
        rng, pool = client.rng, self.unique(client.arena)
        while await self.pause(client):
            session = await kept.open()
            if session is None:
                continue
            reply = await call(
                client,
                "task.work",
                pool,
                retry_s=RETRY_S,
                session=session,
                wait_ms=rng.choice((0, 0, 400)),
            )
            if not reply.is_ok:
                await kept.learn(reply)
                continue
            held = [{"id": task["id"], "token": task["token"]} for task in reply.body["tasks"]]
            await self.pause(client)
            if stopped := reply.body["given_back"]:
                await call(
                    client, "task.release", pool, retry_s=RETRY_S, session=session, tasks=stopped
                )
            what = rng.choices(("finish", "release", "nothing", "leave", "die"), (50, 8, 35, 5, 2))
            await self._then(client, kept, session, what[0], held)

    async def _then(
        self, client: Client, kept: KeptSession, session: str, what: str, held: list[dict[str, Any]]
    ) -> None:
        """Perform one operation on the tasks of a session."""
        rng, pool = client.rng, self.unique(client.arena)
        if what == "die":
            kept.drop()
        elif what == "leave":
            reply = await call(client, "task.leave", pool, retry_s=RETRY_S, session=session)
            await kept.learn(reply)
        elif what in {"finish", "release"} and held:
            some = rng.sample(held, rng.randrange(1, len(held) + 1))
            reply = await call(
                client, f"task.{what}", pool, retry_s=RETRY_S, session=session, tasks=some
            )
            if reply.is_ok and what == "finish":
                self._open.difference_update(reply.body["finished"])
            await kept.learn(reply)

    async def _do_jobs(self, client: Client) -> None:
        """Finish most jobs of the schedules. The others block their schedule until their TTR ends."""
        tube = f"{self.unique(client.arena)}-cron"
        while await self.pause(client):
            reply = await call(client, "schedule.reserve", tube, retry_s=RETRY_S, wait_ms=400)
            for job in reply.body["jobs"] if reply.is_ok and client.rng.random() < 0.8 else ():
                done = {"job": job["job"], "token": job["token"]}
                await call(client, "schedule.finish", tube, retry_s=RETRY_S, **done)

    async def _read(self, client: Client) -> None:
        name = self.unique(client.arena)
        while await self.pause(client):
            await call(client, "task.read", name)
            await call(client, "schedule.read", f"{name}-{client.rng.choice(OVERLAPS)}")
