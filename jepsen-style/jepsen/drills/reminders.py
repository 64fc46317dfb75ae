"""Millions of reminders in containers of 2 GiB, with TLS, access control and default settings.

This drill restores a backup, which the application of the other drills would not survive. So it has its own client and its own checks.
The client remembers one integer for each reminder, and derives all else from its number.
"""

from __future__ import annotations

import asyncio
import contextlib
import http.client
import itertools
import statistics
import threading
import time
from array import array
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, Final

import aiohttp

from coterie.client.aio import AsyncClient
from coterie.client.rpc.requests import Request
from jepsen.drills.sites import RealSite, real_site
from jepsen.memory_limit import control_group, oom_kills, proportional_bytes

TARGET: Final = 1_800_000
CONTAINER_BYTES: Final = 2 << 30

_MEMORY_RATIO_MAX: Final = 1.1
_DUE_PART: Final = 9
"""Every ninth reminder becomes due: 200,000 of the target."""

_TEAM: Final = "shop"
_TUBE: Final = "/v1/tubes/reminders"
_PER_BATCH: Final = 100
_PER_CALL: Final = 5_000
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_BATCHES_AT_ONCE: Final = 6
_DAY_MS: Final = 86_400_000
_TIMEOUT_S: Final = 120

_SOCKET_BYTES: Final = 32 << 20
"""More of the log than can still reach a frozen follower, through the buffers of sockets and proxies."""

Call = dict[str, object]


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


def _key(number: int) -> str:
    return f"reminder-{number:07}"


def _body(number: int, at_ms: int) -> str:
    """Return 64 bytes from which a worker can tell whether its job is intact."""
    return f"{number} {at_ms} ".ljust(64, "x")


class Arrivals:
    """Checks the jobs that a single worker gets, in the order of their arrival.

    Args:
        ids: the id of each reminder, by its number.

    Attributes:
        faults: the numbers of wrong jobs, by what is wrong.
    """

    def __init__(self, ids: Sequence[int]) -> None:
        self.count = 0
        self.faults: Counter[str] = Counter()
        self._ids = ids
        self._last = (0, 0)

    def add(self, job: dict[str, Any], now_ms: int) -> None:
        """Check a job from the response to a reserve. A job that comes twice is out of order."""
        number, at_ms = map(int, job["body"].split()[:2])
        expected = self._ids[number], _key(number), _body(number, at_ms)
        wrong = {
            "changed, cancelled or replaced": (job["job"], job["key"], job["body"]) != expected,
            "early": now_ms < at_ms,
            "out of order": (at_ms, job["job"]) <= self._last,
        }
        self.faults.update(what for what, is_so in wrong.items() if is_so)
        self.count += 1
        self._last = at_ms, job["job"]


class Observer:
    """Measures the nodes, and acquires locks beside the reminders.

    Attributes:
        serving: the nodes that should respond. Pauses and refusals of the others do not count.
        pauses_s, peaks: the slowest response to `/livez`, and the most memory with children, by node.
        locks: the numbers of acquires, by their outcome.
    """

    def __init__(self, site: RealSite) -> None:
        self.site = site
        self.serving = set(site.names)
        self._has_ended = threading.Event()
        self.reset()

    def reset(self) -> None:
        """Begin a new phase."""
        self.pauses_s = dict.fromkeys(self.site.names, 0.0)
        self.peaks = dict.fromkeys(self.site.names, 0)
        self.locks: Counter[str] = Counter()

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Observe during the block. Threads measure, so that a busy event loop is not taken for a pause of a node."""
        threads = [threading.Thread(target=self._probe, args=(one,)) for one in self.site.names]
        threads.append(threading.Thread(target=self._weigh))
        for thread in threads:
            thread.start()
        acquiring = asyncio.create_task(self._acquire())
        try:
            yield
        finally:
            self._has_ended.set()
            acquiring.cancel()
            await asyncio.wait([acquiring])
            for thread in threads:
                await asyncio.to_thread(thread.join)

    def _probe(self, name: str) -> None:
        host, port = self.site.bed.members[name].http
        connection = http.client.HTTPSConnection(host, port, timeout=10, context=self.site.tls)
        with contextlib.closing(connection):
            while not self._has_ended.wait(0.02):
                if name not in self.serving:
                    connection.close()
                    continue
                # The first request includes a handshake.
                began_s, counts = time.monotonic(), connection.sock is not None
                try:
                    connection.request("GET", "/livez")
                    connection.getresponse().read()
                except (OSError, http.client.HTTPException):
                    connection.close()
                if counts and name in self.serving:
                    self.pauses_s[name] = max(self.pauses_s[name], time.monotonic() - began_s)

    def _weigh(self) -> None:
        while not self._has_ended.wait(0.5):
            for name in self.site.names:
                size = proportional_bytes(self.site.bed.pid_of(name))
                self.peaks[name] = max(self.peaks[name], size)

    async def _acquire(self) -> None:
        """Ask the nodes in turn, without the retries of an SDK, which would hide a refusal."""
        headers = {"Authorization": f"Bearer {self.site.token_file(_TEAM).read_text().strip()}"}
        async with self.site.http(15) as client:
            for number, name in enumerate(itertools.cycle(self.site.names)):
                await asyncio.sleep(0.1)
                if name not in self.serving:
                    continue
                url = f"{self.site.urls[name]}/v1/locks/{number}/acquire"
                try:
                    async with client.post(
                        url, json={"ttl": "10s"}, headers=headers, raise_for_status=False
                    ) as response:
                        outcome = (await response.json(content_type=None)).get("code", "granted")
                except (aiohttp.ClientError, TimeoutError) as error:
                    outcome = type(error).__name__
                if name in self.serving:
                    self.locks[outcome] += 1


class Reminders:
    """The application and its operator.

    Attributes:
        ids: the id of each reminder, by its number; 0 if it was cancelled or is done.
        faults: the checks that have failed.
        seconds: the length of each phase that has ended.
    """

    def __init__(
        self, site: RealSite, client: AsyncClient, size: int, say: Callable[[str], None]
    ) -> None:
        self.site, self.bed, self.client, self.say = site, site.bed, client, say
        self.observer = Observer(site)
        self.ids = array("q", [0]) * size
        self.faults: list[str] = []
        self.seconds: dict[str, float] = {}
        self._tomorrow_ms = _now_ms() + _DAY_MS

    def require(self, condition: object, otherwise: str) -> None:
        """Record a fault unless a condition is true. The drill goes on, because it takes long."""
        if not condition:
            self.faults.append(otherwise)

    async def run(self, backup: Path) -> None:
        """Run all phases."""
        size = len(self.ids)
        async with self.phase("put"):
            await self.put(range(size), self.far_date)
        use = (await self.view(self.site.names[0]))["memory_use"]
        self.say(f"objects count {use['used_bytes'] >> 20} of {use['limit_bytes'] >> 20} MiB")
        async with self.phase("cancel and replace"):
            await self.cancel(range(1, size, 11 * _DUE_PART))
            await self.put(range(2, size, 11 * _DUE_PART), self.far_date, replace=True)
        await self.catch_up(is_restarted=True)
        await self.catch_up(is_restarted=False)
        await self.restore(backup)
        await self.become_due(range(0, size, _DUE_PART))
        async with self.phase("compare the remaining jobs"):
            await self.compare()

    @contextlib.asynccontextmanager
    async def phase(self, name: str) -> AsyncIterator[None]:
        """Report the figures of a block, and check its locks and its memory."""
        observer, began_s = self.observer, time.monotonic()
        observer.reset()
        yield
        self.seconds[name] = time.monotonic() - began_s
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(30):
                while observer.serving and not observer.locks["granted"]:  # noqa: ASYNC110 - a counter
                    await asyncio.sleep(0.1)
        locks, names = +observer.locks, self.site.names
        self.require(locks["granted"] or not observer.serving, f"{name}: no lock was granted")
        self.require({*locks} <= {"granted", "no_leader"}, f"{name}: locks were refused: {locks}")
        self.require(max(observer.peaks.values()) < CONTAINER_BYTES, f"{name}: above 2 GiB")
        resident = (self.bed.holdings(one)["memory"] for one in names)
        self.say(
            f"{name}: {self.seconds[name]:.1f} s; resident {_each(resident)} MiB; "
            f"peak {_each(observer.peaks[one] >> 20 for one in names)} MiB; "
            f"longest pause {_each(round(1_000 * observer.pauses_s[one]) for one in names)} ms; "
            f"locks {dict(locks)}"
        )

    # The application.

    def far_date(self, number: int) -> int:
        """Return a date within a month from tomorrow. Real reminders are not put in the order of their dates."""
        return self._tomorrow_ms + number * 2_654_435_761 % (30 * _DAY_MS)

    async def call(self, method: str, path: str, body: Call | None = None) -> Any:
        """Send a request with the retries of the SDK, and return the body of its response."""
        request = Request(method, path, body, key="~" if body else None, is_repeatable=not body)
        return (await self.client.call(request, timeout_ms=1_000 * _TIMEOUT_S)).body

    async def batch(self, commands: list[Call]) -> list[Any]:
        """Return the responses to commands, none of which may be refused."""
        answers = (await self.call("POST", "/v1/batch", {"commands": commands}))["answers"]
        refused = next((one for one in answers if one["status"] >= 300), None)
        assert refused is None, f"a command was refused: {refused}"
        return [one.get("body") for one in answers]

    async def put(
        self, numbers: range, date_of: Callable[[int], int], *, replace: bool = False
    ) -> None:
        """Put the reminders with these numbers."""
        parts = (numbers[at : at + _PER_CALL] for at in range(0, len(numbers), _PER_CALL))

        async def produce() -> None:
            for part in parts:
                dates_ms = [*map(date_of, part)]
                puts = await self.client.tube("reminders").put_many(
                    [*map(_body, part, dates_ms)],
                    keys=[*map(_key, part)],
                    dates=[_EPOCH + timedelta(milliseconds=ms) for ms in dates_ms],
                    name="shop.remind",
                    replace=replace,
                )
                for number, put in zip(part, puts, strict=True):
                    self.ids[number] = put.job

        async with asyncio.TaskGroup() as producers:
            for _ in range(_BATCHES_AT_ONCE):
                producers.create_task(produce())

    async def cancel(self, numbers: range) -> None:
        """Cancel the reminders with these numbers by their keys."""
        for part in _parts(numbers):
            await self.batch([{"call": f"DELETE {_TUBE}/jobs?key={_key(one)}"} for one in part])
            for number in part:
                self.ids[number] = 0

    async def compare(self) -> None:
        """Check that the cluster has exactly the expected jobs, and the contents of a thousand."""
        missing, extra, position = set(filter(None, self.ids)), 0, ""
        while True:
            page = await self.call("GET", f"{_TUBE}/ids?state=delayed{position}")
            for selection in page["selections"]:
                expected = len(missing) - len(selection["ids"])
                missing.difference_update(selection["ids"])
                extra += len(missing) - expected
            if "next" not in page:
                break
            position = f"&after={page['next']}"
        self.require(not missing, f"{len(missing)} jobs are lost")
        self.require(not extra, f"{extra} jobs were cancelled, replaced or done, and still exist")
        changed = 0
        for number in range(0, len(self.ids), len(self.ids) // 1_000 + 1):
            if (id := self.ids[number]) and id not in missing:
                job, at_ms = await self.call("GET", f"/v1/jobs/{id}"), self.far_date(number)
                found = job["key"], job["body"], job["name"], job["due_at_ms"]
                changed += found != (_key(number), _body(number, at_ms), "shop.remind", at_ms)
        self.require(not changed, f"{changed} jobs of the sample have changed")

    async def become_due(self, numbers: range) -> None:
        """Move reminders to one moment, kill all nodes before it, and then drain them."""
        # The first put did not know this moment. A replace takes up to twice as long as a put.
        needed_s = 2 * self.seconds["put"] / _DUE_PART + self.seconds["restore"] + 10
        due_ms = _now_ms() + round(1_000 * needed_s)
        async with self.phase(f"move {len(numbers):,} to one moment"):
            # Within ten milliseconds, so that the order of the dates is not that of the ids.
            await self.put(numbers, lambda number: due_ms + number * 7 % 10, replace=True)
        self.require(_now_ms() < due_ms, "the moment came before all jobs were moved to it")
        async with self.phase("kill all nodes, and start them"), self.away(*self.site.names):
            await self.site.kill(*self.site.names)
            await self.site.start(*self.site.names)
        arrivals = Arrivals(self.ids)
        async with self.phase("wait for the moment"):
            while not (jobs := await self.reserve(arrivals)):
                assert _now_ms() < due_ms + 1_000 * _TIMEOUT_S, "no job has become due"
        async with self.phase("drain"):
            while jobs:
                held = [{"job": one["job"], "token": one["token"]} for one in jobs]
                await asyncio.gather(
                    *(
                        self.call("POST", f"{_TUBE}/jobs/delete", {"jobs": held[at : at + 100]})
                        for at in range(0, len(held), 100)
                    )
                )
                jobs = await self.reserve(arrivals) if arrivals.count < len(numbers) else []
        self.require(arrivals.count == len(numbers), f"{arrivals.count} of {len(numbers)} arrived")
        self.require(not arrivals.faults, f"wrong jobs have arrived: {dict(arrivals.faults)}")
        for number in numbers:
            self.ids[number] = 0
        tube = await self.call("GET", _TUBE)
        self.require(not tube["ready"] + tube["reserved"], f"further jobs are due: {tube}")

    async def reserve(self, arrivals: Arrivals) -> list[Any]:
        """Wait for jobs, and check them."""
        found = await self.call("POST", f"{_TUBE}/reserve", {"limit": 500, "wait": "3s"})
        now_ms, jobs = _now_ms(), list(found["jobs"])
        for job in jobs:
            arrivals.add(job, now_ms)
        return jobs

    # The operator.

    @contextlib.asynccontextmanager
    async def away(self, *names: str) -> AsyncIterator[None]:
        """Expect nothing of these nodes during the block, and until the cluster is healthy again."""
        self.observer.serving -= {*names}
        yield
        await self.site.until_healthy()
        self.observer.serving |= {*names}

    async def catch_up(self, *, is_restarted: bool) -> None:
        """Let a follower miss so much that it needs a snapshot. A frozen one must also give up its old state."""
        leader, *followers = await self.site.roles()
        name, how = (followers[0], "restarted") if is_restarted else (followers[1], "frozen")
        installed = self.snapshots_installed(name)
        self.observer.serving.discard(name)
        async with self.phase(f"the log moves on without {name}, which is {how} later"):
            if is_restarted:
                await self.site.kill(name)
            else:
                self.bed.pause(name)
            await self.move_log(leader)
        async with self.phase(f"{name} catches up"), self.away(name):
            self.bed.resume(name)
            await self.site.start(name)
            await self.until_applied(name, (await self.view(leader))["applied"])
        self.require(self.snapshots_installed(name) > installed, f"{name} needed no snapshot")
        # A node returns freed memory to the system only some seconds later.
        for _ in range(30):
            memory = {one: self.bed.holdings(one)["memory"] for one in self.site.names}
            if (ratio := memory.pop(name) / statistics.mean(memory.values())) <= _MEMORY_RATIO_MAX:
                break
            await asyncio.sleep(1)
        figure = f"the {how} follower has {ratio:.2f} times the memory of the others"
        self.say(figure)
        self.require(ratio <= _MEMORY_RATIO_MAX, figure)

    def snapshots_installed(self, name: str) -> int:
        """Return how many snapshots a node has received."""
        return (self.bed.root / "logs" / f"{name}.log").read_text().count("snapshot installed")

    async def view(self, name: str) -> Any:
        """Return the cluster as a node sees it."""
        async with (
            self.site.http(_TIMEOUT_S) as client,
            client.get(f"{self.site.urls[name]}/v1/cluster") as response,
        ):
            return await response.json()

    async def until_applied(self, name: str, position: int) -> None:
        """Wait until a node has applied the log up to a position. It may restart meanwhile."""
        async with asyncio.timeout(5 * _TIMEOUT_S):
            while True:
                with contextlib.suppress(aiohttp.ClientError):
                    if (await self.view(name))["applied"] >= position:
                        return
                await asyncio.sleep(0.2)

    async def move_log(self, leader: str) -> None:
        """Write until the leader has dropped the first of these writes. They replace each other, so the state stays as large."""
        put = {"call": "POST /v1/tubes/filler/jobs", "body": "x" * 60_000, "replace": True}
        written = longest = 0
        while True:
            for _ in range(10):
                await self.batch([{**put, "key": str(number)} for number in range(10)])
            written += 100 * 60_000
            [node] = (one for one in (await self.view(leader))["nodes"] if one["id"] == leader)
            longest = max(longest, size := node["storage"]["log_bytes"])
            # The report can be old, so the log must also have shrunk.
            if size < longest and size + _SOCKET_BYTES < written:
                break
        await self.batch(
            [{"call": f"DELETE /v1/tubes/filler/jobs?key={number}"} for number in range(10)]
        )

    async def restore(self, backup: Path) -> None:
        """Take a backup, verify it, and replace the cluster by it."""
        site, names = self.site, self.site.names
        async with self.phase("backup"):
            await site.coterie("backup", backup)
        self.say(f"the backup has {(await asyncio.to_thread(backup.stat)).st_size >> 20} MiB")
        async with self.phase("verify"):
            await site.coterie("backup", "verify", backup)
        async with self.phase("restore"), self.away(*names):
            await site.kill(*names)
            for name in names:
                self.bed.wipe(name)
            await site.start(*names)
            for name in names:
                await self.until_applied(name, 0)
            await site.coterie("init", "--from-backup", backup, "--keep-tokens", "all")
        # A client refuses a cluster with another id, so the application starts again.
        await self.client.close()
        self.client = site.client(_TEAM)


def _parts(numbers: range) -> Iterable[range]:
    return (numbers[at : at + _PER_BATCH] for at in range(0, len(numbers), _PER_BATCH))


def _each(numbers: Iterable[int]) -> str:
    return "/".join(map(str, numbers))


async def run(size: int, folder: Path, say: Callable[[str], None]) -> list[str]:
    """Run the drill with this many reminders, and return the checks that have failed.

    Args:
        say: gets each line of figures as soon as it is known.
    """
    async with contextlib.AsyncExitStack() as stack:
        # They are removed last, when the nodes have ended.
        containers = stack.enter_context(contextlib.ExitStack())
        site = await stack.enter_async_context(real_site(folder, {}, has_disk_faults=False))
        assert isinstance(site, RealSite)
        for name in site.names:
            if group := containers.enter_context(control_group(name, CONTAINER_BYTES)):
                site.groups[name] = group
            else:
                say(f"this machine gives {name} no cgroup, so its peak is only measured")
                site.bed.configure(name, memory_max=CONTAINER_BYTES // 2)
        await site.secure()
        say(f"{size:,} reminders; figures of {'/'.join(site.names)}")
        drill = Reminders(site, site.client(_TEAM), size, say)
        try:
            async with drill.observer.running():
                await drill.run(site.cluster.folder / "reminders.backup")
        except Exception as error:  # noqa: BLE001 - a node that was killed explains it better
            drill.faults.append(f"not completed: {error!r}")
        finally:
            await drill.client.close()
        for name, group in site.groups.items():
            drill.require(not oom_kills(group), f"{name} or its child was killed for memory")
    return [*drill.faults, *site.complaints]
