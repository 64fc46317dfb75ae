"""The client libraries for Python, Go and TypeScript share one lock and one tube.

Each runs in processes of its conformance driver (`clients/conformance/DRIVER.md`), which are stopped
with SIGSTOP while their slot is paused. A use of a grant lasts until the last check that its library has
confirmed, so the checkers judge what an application would have believed.
"""

from __future__ import annotations

import asyncio
import contextlib
import signal
import sys
import time
from collections import deque
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Mapping, Sequence
from itertools import count, cycle
from typing import Any, Final

from conformance import python_driver
from conformance.driver import Driver
from jepsen.arena import Arena
from jepsen.checkers.jobs import Jobs
from jepsen.checkers.locks import Tokens
from jepsen.checkers.uses import OneHolder
from jepsen.clients import Client, Links
from jepsen.history import Type
from jepsen.tools import go_programs, node_programs
from jepsen.verdicts import Checker
from jepsen.workloads.base import SETTLE_S, Workload, together, wait_unless_stopped
from jepsen.workloads.jobs import list_jobs

TTL_MS: Final = 2_000
TTL_NS: Final = TTL_MS * 1_000_000
CHECK_EVERY_S: Final = 0.02

DRIVERS: Final[Mapping[str, Callable[[], list[str]]]] = {
    "python": lambda: [sys.executable, python_driver.__file__],
    "go": go_programs.client_driver,
    "typescript": node_programs.driver,
}


class Libraries(Workload):
    """Two processes of each library. Each holds the lock, puts jobs, and runs a worker."""

    name = "libraries"
    clients = 2 * len(DRIVERS)

    def __init__(self, **options: Any):
        super().__init__(**options)
        self._commands: dict[str, list[str]] = {}

    def checkers(self) -> Sequence[Checker]:
        return [OneHolder(), Tokens(), Jobs()]

    async def prepare(self, _: Arena) -> None:
        for language, build in DRIVERS.items():
            self._commands[language] = await asyncio.to_thread(build)

    def tasks(self, links: Links) -> Iterable[Coroutine[Any, Any, None]]:
        for number, language in zip(range(self.clients), cycle(DRIVERS)):
            yield self._run(links, number, language)

    async def settle(self, arena: Arena) -> None:
        async with self.links(arena) as links:
            await list_jobs(links.client(0, f"{self.name}/settle"), self.unique(arena), SETTLE_S)

    async def _run(self, links: Links, slot: int, language: str) -> None:
        def client(role: str) -> Client:
            return links.client(slot, f"{self.name}/{slot}/{language}/{role}")

        async with _started(self._commands[language], client("process")) as driver:
            await together(
                [
                    self._hold(driver, client("holder"), language),
                    self._put(driver, [client(f"producer/{at}") for at in range(4)]),
                    self._work(driver, client("worker"), language),
                    self._pause_with_slot(driver, client("process")),
                ]
            )

    async def _pause_with_slot(self, driver: Driver, client: Client) -> None:
        while await client.arena.rest(CHECK_EVERY_S):
            if client.arena.is_paused(client.slot):
                driver.signal(signal.SIGSTOP)
                await wait_unless_stopped(client.arena, client.slot)
                driver.signal(signal.SIGCONT)

    async def _hold(self, driver: Driver, client: Client, language: str) -> None:
        name = self.unique(client.arena)
        while await self.pause(client):
            session = driver.send({"do": "session", "ttl_ms": TTL_MS})
            if (opened := await driver.reply(session))["code"] != "ok":
                continue
            value = {"session": opened["session"]}
            while await self.pause(client):
                wait_ms = client.rng.choice((0, 300, 5_000))
                lock = driver.send(
                    {"do": "lock", "session": session, "name": name, "wait_ms": wait_ms}
                )
                if client.rng.random() < 0.1:
                    driver.send({"do": "cancel", "of": lock})
                granted = await _record(driver, lock, client, "lock.acquire", name, value)
                if granted["code"] == "ok":
                    use = {"library": language, "token": granted["token"]}
                    await self._use(driver, client, f"lock {name}", {"of": lock}, use)
                    await driver.reply(driver.send({"do": "release", "of": lock}))
                elif granted["code"] in {"lost", "closed", "session_expired"}:
                    break
            await driver.reply(driver.send({"do": "release", "of": session}))

    async def _put(self, driver: Driver, callers: list[Client]) -> None:
        client = callers[0]
        tube = self.unique(client.arena)

        async def put(caller: Client, number: int) -> None:
            job = {"body": f"{caller.name}-{number}", "ttr_ms": TTL_MS}
            command = driver.send({"do": "put", "tube": tube, **job})
            after_s = caller.rng.choice((0, 0.005, 0.5)) if caller.rng.random() < 0.1 else 3_600
            cancel = asyncio.get_running_loop().call_later(
                after_s, driver.send, {"do": "cancel", "of": command}
            )
            try:
                await _record(driver, command, caller, "job.put", tube, job)
            finally:
                cancel.cancel()

        for number in count():
            if not await client.arena.rest(20 * self.pace_s * client.rng.random()):
                return
            # The driver reads these commands at one moment, so its library combines most of them.
            count_now = client.rng.choice((1, 1, len(callers)))
            await together([put(caller, number) for caller in callers[:count_now]])

    async def _work(self, driver: Driver, client: Client, language: str) -> None:
        tube, recorder = self.unique(client.arena), client.arena.recorder
        # The library reserves the next job at some time after each of these commands.
        command: dict[str, Any] = {"do": "work", "tube": tube, "concurrency": 1}
        while True:
            recorder.note(client.process, Type.INVOKE, "job.reserve", tube, {})
            await driver.reply(driver.send(command))
            while driver.find({"event": "started"}) is None:
                assert driver.find({"event": "failed"}) is None, "the worker has ended"
                if not await client.arena.rest(CHECK_EVERY_S):
                    recorder.note(client.process, Type.INFO, "job.reserve", tube, error="stopped")
                    return
            started = await driver.take({"event": "started"})
            token = {"token": started["token"]}
            grant = {"job": started["job"], **token}
            # Only the library knows the times of the reservation, so `grant.use` judges them.
            jobs = [{**grant, "body": started["body"], "ttr_ms": 1}]
            recorder.note(client.process, Type.OK, "job.reserve", tube, {"jobs": jobs})
            use = {"library": language, **token}
            is_held = await self._use(driver, client, f"job {started['job']}", token, use)
            command = {"do": "finish", **token}
            if is_held and client.rng.random() < 0.9:
                # The library does not report the outcome of its delete.
                process = recorder.process()
                recorder.note(process, Type.INVOKE, "job.delete", tube, grant)
                recorder.note(process, Type.INFO, "job.delete", tube, error="unobserved")
            else:
                command["error"] = "planned"

    async def _use(
        self, driver: Driver, client: Client, target: str, of: dict[str, int], use: dict[str, Any]
    ) -> bool:
        """Use a grant until the work is done or the grant is lost; return whether it is still held."""
        began_ns = checked_ns = _now_ns(client)
        until_ns = began_ns + TTL_NS * client.rng.choices((0.05, 0.3, 3), (12, 4, 1))[0]
        is_held = True
        while is_held and checked_ns < until_ns and await client.arena.rest(CHECK_EVERY_S):
            await wait_unless_stopped(client.arena, client.slot)
            sent_ns = _now_ns(client)
            is_held = (await driver.reply(driver.send({"do": "check", **of})))["code"] == "ok"
            checked_ns = sent_ns if is_held else checked_ns
        # As a lease that ends with the last check, so that the checker allows for fast clocks of nodes.
        times = {"began_ns": began_ns, "renewed_ns": checked_ns - TTL_NS, "ttl_ms": TTL_MS}
        client.note("grant.use", target, {**use, **times, "limit": 1, "is_lost": not is_held}, {})
        return is_held


@contextlib.asynccontextmanager
async def _started(command: Sequence[str], client: Client) -> AsyncIterator[Driver]:
    """Run a driver that is connected to the links of a slot. After an error, show its last lines."""
    arena, transcript = client.arena, deque[str](maxlen=40)
    driver = await Driver.start(command, transcript.append)
    try:
        endpoints = [arena.url(client.slot, node) for node in arena.endpoints]
        client.rng.shuffle(endpoints)
        await driver.reply(driver.send({"do": "connect", "endpoints": endpoints}))
        yield driver
    except Exception as error:
        raise RuntimeError("\n".join([f"{client.name}: {error!r}", *transcript])) from error
    finally:
        driver.signal(signal.SIGKILL)
        await driver.exit()


async def _record(
    driver: Driver, command: int, client: Client, f: str, key: str, value: Mapping[str, Any]
) -> dict[str, Any]:
    """Record a command that was just sent, and return its reply."""
    recorder = client.arena.recorder
    recorder.note(client.process, Type.INVOKE, f, key, value)
    reply = await driver.reply(command)
    if reply["code"] == "ok":
        result = {name: member for name, member in reply.items() if name != "code"}
        recorder.note(client.process, Type.OK, f, key, result)
    elif reply["definite"]:
        recorder.note(client.process, Type.FAIL, f, key, None, error=reply["code"])
    else:
        recorder.note(client.process, Type.INFO, f, key, None, error=reply["code"])
        client.process = recorder.process()
    return reply


def _now_ns(client: Client) -> int:
    return time.monotonic_ns() - client.arena.recorder.began_ns
