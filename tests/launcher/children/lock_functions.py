"""Functions that use a lock in many ways, for an app and for Django. `Project.load` copies this file.

They use only public names of Coterie. Their ledger is the file `events`, which Coterie does not know.
"""

import asyncio
import os
import random
import shlex
import subprocess
import sys
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path

import coterie
from coterie.errors import Occupied

TICK_S = 0.02


def note(event):
    with Path("events").open("a") as file:
        file.write(f"{event} {os.getpid()}\n")


# How and where a grant is taken.

GRANTS = ("lock", "semaphore", "turn")
FORMS = ("with", "acquire", "session and with", "session and acquire")
CLIENTS = ("own", "shared")
PLAIN_PLACES = ("function", "pool", "thread")
# In the last place, a coroutine passes a plain function with the lock to `asyncio.to_thread`.
COROUTINE_PLACES = ("coroutine", "subtask", "to_thread")


def create(client, grant, name, ttl):
    if grant == "semaphore":
        client.semaphore(name).set_limit(1)
    elif grant == "turn":
        client.fifo(name).create(accept_timeout=ttl, done_timeout=ttl)


def acquirable(owner, grant, name, wait, **options):
    """Return a lock, a semaphore or a turn. The owner is a client or a session."""
    if grant == "turn":
        return owner.fifo(name).turn(wait=wait)
    return getattr(owner, grant)(name, wait=wait, **options)


@cache
def shared_client(kind, url):
    return kind(url)


@dataclass
class Locking:
    """One way to do work under a grant. Without `url`, the client uses all nodes."""

    grant: str
    form: str
    client: str
    name: str
    ttl: str
    wait: str | int
    url: str | None = None

    def call(self, work):
        if self.grant == "group":
            work()
            return
        with ExitStack() as stack:
            if self.client == "own":
                owner = stack.enter_context(coterie.Client(self.url))
            else:
                owner = shared_client(coterie.Client, self.url)
            options = {"ttl": self.ttl}
            if "session" in self.form:
                owner, options = stack.enter_context(owner.session(**options)), {}
            lock = acquirable(owner, self.grant, self.name, self.wait, **options)
            if "with" in self.form:
                with lock:
                    work()
            else:
                held = lock.acquire()
                try:
                    work()
                finally:
                    held.release()

    async def call_async(self, work):
        if self.grant == "group":
            await work()
            return
        async with AsyncExitStack() as stack:
            if self.client == "own":
                owner = await stack.enter_async_context(coterie.AsyncClient(self.url))
            else:
                owner = shared_client(coterie.AsyncClient, self.url)
            options = {"ttl": self.ttl}
            if "session" in self.form:
                owner, options = await stack.enter_async_context(owner.session(**options)), {}
            lock = acquirable(owner, self.grant, self.name, self.wait, **options)
            if "with" in self.form:
                async with lock:
                    await work()
            else:
                held = await lock.acquire()
                try:
                    await work()
                finally:
                    await held.release()


def call_in(place, function):
    """Call a function in one of `PLAIN_PLACES`, and raise its error."""
    if place == "function":
        function()
    elif place == "pool":
        with ThreadPoolExecutor() as pool:
            pool.submit(function).result()
    else:
        outcome = Future()

        def run():
            try:
                outcome.set_result(function())
            except BaseException as error:  # noqa: BLE001 - the caller raises it
                outcome.set_exception(error)

        threading.Thread(target=run).start()
        outcome.result()


# The work under the grant, for `test_lock_combinations.py`.

PLAIN_WORK = ("inline", "pool", "thread", "subprocess", "shell")
# A plain function passes these to `asyncio.run`.
ASYNC_WORK = ("blocking loop", "to_thread", "run_in_executor", "sync_to_async", "gather")
# These errors come while the work is in progress.
EARLY_ERRORS = ("raises early", "gather raises", "timeout inside", "timeout around")

# Like `Attempt.tick`. Under a shell, it ignores SIGTERM, as a program with a slow clean-up does.
PROGRAM = f"""
import os, signal, sys, time
number, rest_s, work = sys.argv[1:]
if work == "shell":
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
end = float("inf")
while time.monotonic() < end:
    with open("events", "a") as file:
        file.write(f"tick:{{number}}:{{time.monotonic()}} {{os.getpid()}}\\n")
    time.sleep({TICK_S})
    if os.path.exists("gate") or number != "1":
        end = min(end, time.monotonic() + float(rest_s))
"""


class Attempt:
    """One call of a job. Its work writes ticks into the ledger.

    Attempt 1 works until `rest_s` after the test has created the file `gate`, and has the `ending`.
    All other attempts are short and healthy. Number 0 is an earlier job, which warms up the process.
    """

    def __init__(self, case):
        starts = Path("events").read_text().count("started:")
        self.number = 0 if case["is_earlier"] else starts + 1
        self.work, self.place, self.block_s = case["work"], case["place"], case["block_s"]
        self.ending, self.rest_s = case["ending"], case["rest_s"]
        if self.number != 1:
            self.ending, self.rest_s, self.block_s = "returns", 0.2, 0.4
        self.locking = Locking(**case["locking"])
        if self.number > 1:
            # A cut link stays cut.
            self.locking.url = None
        self._end = float("inf")
        self.note("started" if self.number else "warming")

    def note(self, event):
        note(f"{event}:{self.number}:{time.monotonic()}")

    def is_working(self):
        if self.number != 1 or Path("gate").exists():
            self._end = min(self._end, time.monotonic() + self.rest_s)
        return time.monotonic() < self._end

    def tick(self, length_s=float("inf")):
        end = time.monotonic() + length_s
        while self.is_working() and time.monotonic() < end:
            self.note("tick")
            time.sleep(TICK_S)

    async def tick_async(self):
        while self.is_working():
            self.note("tick")
            await asyncio.sleep(TICK_S)

    def command(self):
        words = [sys.executable, "-ISc", PROGRAM, str(self.number), str(self.rest_s), self.work]
        # With a second command, the shell cannot replace itself by the program.
        return ["sh", "-c", f"{shlex.join(words)} && true"] if self.work == "shell" else words

    def finish(self):
        if self.ending == "raises":
            raise KeyError("bolts")
        self.note("finished")

    def body(self):
        """Do the work of a plain function."""
        if self.work in ASYNC_WORK or self.ending in {"gather raises", "timeout inside"}:
            asyncio.run(self.body_async())
            return
        if self.work == "inline":
            self.tick()
        elif self.work == "pool":
            with ThreadPoolExecutor() as pool:
                calls = [pool.submit(self.tick) for _ in range(2)]
                self.raise_if_early()
                for each in calls:
                    each.result()
        elif self.work == "thread":
            (thread := threading.Thread(target=self.tick)).start()
            self.raise_if_early()
            thread.join()
        elif self.ending == "raises early":
            subprocess.Popen(self.command())
            self.raise_if_early()
        else:
            subprocess.run(self.command(), check=True)
        self.finish()

    def raise_if_early(self):
        if self.ending == "raises early":
            while not Path("gate").exists():
                time.sleep(TICK_S)
            raise KeyError("bolts")

    async def body_async(self):
        """Do the work of a coroutine."""
        if self.ending == "raises early":
            self._left = asyncio.create_task(self.work_async())
            await fail_at_gate()
        elif self.ending == "gather raises":
            await asyncio.gather(self.work_async(), fail_at_gate())
        elif self.ending == "timeout inside":
            await time_out_at_gate(self.work_async())
        else:
            await self.work_async()
        self.finish()

    async def work_async(self):
        loop = asyncio.get_running_loop()
        match self.work:
            case "inline":
                await self.tick_async()
            case "blocking loop":
                while self.is_working():
                    self.tick(self.block_s)
                    await asyncio.sleep(0)
            case "to_thread":
                await asyncio.to_thread(self.tick)
            case "run_in_executor":
                await loop.run_in_executor(None, self.tick)
            case "sync_to_async":
                from asgiref.sync import sync_to_async

                await sync_to_async(self.tick)()
            case "gather":
                await asyncio.gather(self.tick_async(), asyncio.to_thread(self.tick))
            case "pool":
                with ThreadPoolExecutor() as pool:
                    await asyncio.gather(*(loop.run_in_executor(pool, self.tick) for _ in range(2)))
            case "thread":
                (thread := threading.Thread(target=self.tick)).start()
                while thread.is_alive():
                    await asyncio.sleep(TICK_S)
            case _:
                process = await asyncio.create_subprocess_exec(*self.command())
                if code := await process.wait():
                    raise subprocess.CalledProcessError(code, self.work)


async def until_gate():
    while not Path("gate").exists():
        await asyncio.sleep(TICK_S)


async def fail_at_gate():
    await until_gate()
    raise KeyError("bolts")


async def time_out_at_gate(awaitable):
    task = asyncio.ensure_future(awaitable)
    await until_gate()
    await asyncio.wait_for(task, TICK_S)


def combination(case):
    attempt = Attempt(case)
    try:
        call_in(attempt.place, partial(attempt.locking.call, attempt.body))
    except Occupied:
        attempt.note("skipped")
    finally:
        attempt.note("ended")


async def combination_async(case):
    attempt = Attempt(case)
    if attempt.place == "to_thread":
        locked = asyncio.to_thread(attempt.locking.call, attempt.body)
    else:
        locked = attempt.locking.call_async(attempt.body_async)
    if attempt.place == "subtask":
        locked = asyncio.create_task(locked)
    try:
        await (time_out_at_gate(locked) if attempt.ending == "timeout around" else locked)
    except Occupied:
        attempt.note("skipped")
    finally:
        attempt.note("ended")


# For `test_random_signals.py`.

SHARED = [(grant, f"{grant}-{number}") for grant in GRANTS for number in range(2)]
SHARED_TTL = "6s"


def locked_step(number, group):
    """Work for about as long as the time limit, under one of the `SHARED` grants. With the file `gate`, be quick.

    The ledger is one `flock` for the group, and one for the grant. A run that does not complete its work
    holds both until all its processes have ended.
    """
    import fcntl  # Not on Windows.

    rng, files = random.Random(), []
    run = f"{number}:{rng.getrandbits(48)}"
    end = time.monotonic() + rng.uniform(0, 1.2) * float(os.environ["LIMIT"].removesuffix("s"))
    grant, name = rng.choice(SHARED)
    form = rng.choice(FORMS[:2] if grant == "turn" else FORMS)
    place = rng.choice((*PLAIN_PLACES, "coroutine"))
    client = "own" if place == "coroutine" else rng.choice(CLIENTS)
    locking = Locking(grant, form, client, name, SHARED_TTL, rng.choice((0, "200ms")))

    def flock(stem, event):
        files.append(os.open(f"{stem}.lock", os.O_WRONLY | os.O_CREAT))
        try:
            fcntl.flock(files[-1], fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            note(f"{event}:{run}:{time.time()}")

    def work():
        note(f"{form} {name} in {place}:{run}:{time.time()}")
        flock(name, "shared its lock")
        length_s = 0 if Path("gate").exists() else max(0, end - time.monotonic())
        if rng.random() < 0.2:
            words = ["sh", "-c", f"trap '' TERM; sleep {length_s:f}; true"]
            subprocess.run(words, pass_fds=files, start_new_session=rng.random() < 0.5, check=True)
        else:
            time.sleep(length_s)
        os.close(files.pop())

    try:
        note(f"started:{run}:{time.time()}")
        flock(group, "overlapped")
        if place == "coroutine":
            asyncio.run(locking.call_async(partial(asyncio.to_thread, work)))
        else:
            call_in(place, partial(locking.call, work))
        os.close(files.pop())
        note(f"completed:{run}:{time.time()}")
    except BaseException as error:
        # This can follow "completed": the exception was still raised inside the function.
        note(f"interrupted:{run}:{time.time()}")
        # After a refused acquire or release, no work is in progress, and the process gets further jobs.
        if isinstance(error, coterie.CoterieError) and len(files) == 1:
            os.close(files.pop())
        if isinstance(error, Exception) or rng.random() < 0.5:
            raise


JOBS = [combination, combination_async, locked_step]
