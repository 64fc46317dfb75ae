"""The functions of the tests, for an app and for Django. `project.py` copies this file into the folder of a worker.

A function writes its steps into the file `events`, and waits for a file that the test creates.
"""

import _thread
import asyncio
import builtins
import ctypes
import logging.config
import os
import signal
import socket
import subprocess
import threading
import time
from concurrent import futures
from contextlib import suppress
from contextvars import ContextVar
from decimal import Decimal
from functools import partial, wraps
from pathlib import Path

import coterie
from coterie.client.rpc import operations

JOBS = []
CLIENTS = []
# Ignores SIGTERM, and prints a line when it does.
STUBBORN = ("sh", "-c", "trap '' TERM; echo; exec sleep 600")


def job(function):
    JOBS.append(function)
    return function


def note(event, pid=None):
    with Path("events").open("a") as file:
        file.write(f"{event} {pid or os.getpid()}\n")


def wait_for(name):
    while not Path(name).exists():
        time.sleep(0.01)


def start_stubborn_subprocesses():
    for is_daemon in (False, True):
        process = subprocess.Popen(STUBBORN, stdout=subprocess.PIPE, start_new_session=is_daemon)
        process.stdout.readline()
        note("subprocess", process.pid)
    note("started")


@job
def healthy(value=None):
    note("healthy")
    return value


@job
def numbered(number):
    note(str(number))


@job
def gated():
    note("started")
    wait_for("gate")
    note("finished")


@job
def waits_for(name, error=None):
    note("started")
    try:
        wait_for(name)
    except SystemExit:
        note("interrupted")
        # Only a function of an app has a job.
        if job := coterie.App("default").current_job():
            note(f"cancel_requested={job.cancel_requested}")
        raise
    note("finished")
    if error:
        raise KeyError(error)


@job
def cleans_up_slowly():
    try:
        gated()
    finally:
        note("cleaning")
        wait_for("gate")


@job
def postpones_itself():
    gated()
    current_job().release(delay="1h")


@job
def fails():
    note("started")
    print("before the error")
    raise KeyError("bolts")


@job
def configures_logging():
    logging.config.dictConfig({"version": 1})


@job
def uses_the_root_logger(file=None):
    logging.basicConfig(filename=file)
    logging.warning("a line")  # noqa: LOG015 - the case of the test


@job
def prints_and_waits():
    print("printed before the gate")
    gated()


@job
def raises(kind):
    raise getattr(builtins, kind)("bolts")


@job
async def raises_async(kind):
    raises(kind)


@job
def logs():
    logger = logging.getLogger("noise")
    logger.propagate, logger.handlers = False, [logging.FileHandler(os.devnull)]
    while True:
        logger.warning("a line")
        logger.setLevel(logging.INFO)  # Takes the lock of the whole module.


@job
def swallows():
    try:
        note("started")
        wait_for("gate")
    except:  # noqa: E722 - the mistake of the test
        note("swallowed")


@job
async def swallows_async():
    try:
        note("started")
        await asyncio.Event().wait()
    except:  # noqa: E722 - the mistake of the test
        note("swallowed")


@job
async def swallows_while_blocking():
    swallows()


@job
async def swallows_in_a_task():
    await asyncio.gather(swallows_while_blocking())


@job
def replaces_the_exception():
    try:
        note("started")
        wait_for("gate")
    finally:
        raise OSError("the rollback has failed")


@job
async def blocks_its_loop():
    gated()


@job
def holds_the_gil():
    with Path("pipe").open("rb") as pipe:
        note("started")
        # Unlike CDLL, this does not release the GIL.
        ctypes.PyDLL(None).read(pipe.fileno(), ctypes.create_string_buffer(1), 1)


@job
def holds_the_gil_for(seconds):
    ctypes.PyDLL(None).sleep(seconds)


@job
def receives():
    silent, _peer = socket.socketpair()
    try:
        silent.recv(1)
    finally:
        note("rolled back")


@job
def loops_in_c():
    note("started")
    sum(range(10**18))


@job
def has_subprocesses(then="wait"):
    start_stubborn_subprocesses()
    if then == "exit":
        os._exit(3)
    if then == "wait":
        wait_for("gate")


@job
def runs_a_subprocess():
    script = "echo subprocess $$ >> events; until [ -e gate ]; do sleep 0.05; done"
    try:
        subprocess.run(["sh", "-c", script], check=True)
    finally:
        note("ended")


@job
def dies(how):
    note("dying")
    if how == "SIGSEGV":
        ctypes.string_at(0)
    if how == "SIGKILL":
        os.kill(os.getpid(), signal.SIGKILL)
    os._exit(3)


@job
def uses_its_process():
    rang = threading.Event()
    signal.signal(signal.SIGALRM, lambda *_: rang.set())
    signal.setitimer(signal.ITIMER_REAL, 0.001)
    while not rang.is_set():
        time.sleep(0.001)
    with futures.ProcessPoolExecutor(2) as pool:
        total = sum(pool.map(abs, [-1, -2]))
    client = coterie.Client()
    with client, client.lock("inside"):
        client.tube("other").put("from a job")
    if os.fork() == 0:
        return "from the fork"
    assert os.wait()[1] == 0
    if os.fork() == 0:
        raise SystemExit(3)
    assert os.waitstatus_to_exitcode(os.wait()[1]) == 3
    return asyncio.run(asyncio.sleep(0, total))


@job
def holds_a_lock(is_deaf):
    if is_deaf:  # Like a call in C that cannot be interrupted.
        signal.signal(signal.SIGUSR2, signal.SIG_IGN)
    with coterie.Client() as client, client.session(ttl="15s") as session, session.lock("report"):
        start_stubborn_subprocesses()
        wait_for("gate")
        note("finished")


@job
def finds_the_loss_itself(is_handled):
    client = coterie.Client()
    session = client.session(ttl="15s").open()
    try:
        with session.lock("report") as lock:
            # As after a pause of the process: the clock shows the loss before any timer has run.
            lock.lease.lose("it was not renewed")
            lock.ensure_held()
    except coterie.LockLost:
        if not is_handled:
            raise


@job
async def finds_the_loss_itself_async(is_handled):
    async with coterie.AsyncClient() as client:
        session = await client.session(ttl="15s").open()
        try:
            async with session.lock("report") as lock:
                lock.lease.lose("it was not renewed")
                lock.ensure_held()
        except coterie.LockLost:
            if not is_handled:
                raise


@job
async def holds_a_lock_for_a_thread(ttl):
    async with (
        coterie.AsyncClient() as client,
        client.session(ttl=ttl) as session,
        session.lock("report"),
    ):
        try:
            await asyncio.to_thread(gated)
        finally:
            # A real wait, which a second cancellation would end.
            await asyncio.sleep(0.2)
            note("cleaned up")


@job
async def blocks_its_loop_under_a_lock():
    async with (
        coterie.AsyncClient() as client,
        client.session(ttl="1h") as lasting,
        lasting.lock("other"),
        client.session(ttl="4s") as session,
        session.lock("report") as lock,
    ):
        time.sleep(6)
        return lock.state


@job
def holds_the_gil_under_a_lock():
    with coterie.Client() as client, client.session(ttl="4s") as session, session.lock("report"):
        note("started")
        holds_the_gil_for(600)


@job
def outlasts_a_lease(how):
    """Work for longer than the TTL of a lock: under that lock, or after its block."""
    with coterie.Client() as client:
        session = client.session(ttl="8s").open()
        with suppress(coterie.LockLost), session.lock(how) as lock:
            if how == "renews":
                time.sleep(9)
                return
            if how == "releases":
                lock.release()
                holds_the_gil_for(9)
                return
            if how == "closes":
                client.close()
        holds_the_gil_for(9)


@job
def holds_a_lock_after_its_job():
    current_job().done()
    holds_a_lock(is_deaf=False)


@job
def loses_a_lock(where):
    """Raise a `LockLost` that has interrupted no block."""
    with coterie.Client() as client, client.session(ttl="15s") as session:
        lock = session.lock(where).acquire()
        if where == "release":
            client.call(operations.revoke_lock(where))
            lock.release()
        else:
            lock.lease.lose("it was not renewed")


@job
async def loses_a_lock_in_a_task_group():
    async with asyncio.TaskGroup() as group:
        group.create_task(asyncio.to_thread(loses_a_lock, "release"))


@job
def waits_for_a_lock_in_an_outage(url):
    with coterie.Client([url], timeout_ms=100) as client:
        client.lock("report").acquire(wait="1h")


@job
def leaves_a_lock(how):
    with coterie.Client() as client, client.session(ttl="1h") as session, session.lock("report"):
        if how == "dies":
            for _ in range(150):
                with client.session() as inner, inner.lock("row"):
                    pass
            dies("SIGKILL")
        signal.signal(signal.SIGUSR2, signal.SIG_IGN)
        gated()


@job
def uses_a_lasting_client():
    CLIENTS.append(coterie.Client())
    with CLIENTS[-1].lock("report"):
        note("started")


@job
async def fails_after(what):
    note("started")
    if what == "wait for a lock":
        CLIENTS.append(coterie.AsyncClient())
        waiting = asyncio.create_task(CLIENTS[-1].lock("busy").acquire())
        while not (await CLIENTS[-1].lock("busy").show()).waiters:
            await asyncio.sleep(0.01)
        await asyncio.wait_for(waiting, 0)
    elif what == "subprocess":
        process = subprocess.Popen(["true"])
        os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)
    elif what == "timer":
        (timer := threading.Timer(3_600, int)).start()
        timer.cancel()
    else:
        import multiprocessing  # The simulation of Windows cannot import it.

        with futures.ProcessPoolExecutor(1, multiprocessing.get_context(what)) as pool:
            pool.submit(int).result()
    raise KeyError("bolts")


@job
async def blocks_until_its_lock_is_lost():
    async with coterie.AsyncClient() as client, client.lock("report", ttl="10s"):
        try:
            gated()
        finally:
            note("cleaned up")


@job
async def blocks_between_two_locks():
    async with coterie.AsyncClient() as client, client.session(ttl="4s") as session:
        for _ in range(2):
            async with session.lock("report"):
                pass
            time.sleep(5)
        return session.state


@job
async def catches_an_error_under_a_lock():
    with suppress(KeyError):
        async with coterie.AsyncClient() as client, client.lock("report", ttl="1h"):
            raise KeyError
    if not os.fork():
        os._exit(0)
    gated()


@job
async def leaves_its_block_before_its_thread():
    def work():
        wait_for("gate")
        note("finished")

    async with coterie.AsyncClient() as client, client.session(ttl="1h") as session:
        try:
            async with session.lock("report"):
                # In a thread, so that the interruption finds this coroutine waiting.
                await asyncio.gather(asyncio.to_thread(work), asyncio.to_thread(note, "started"))
        finally:
            await client.close()
            note("left")


@job
async def ends_under_a_lock(url, raises):
    async with (
        coterie.AsyncClient(url) as client,
        client.session(ttl="1h") as session,
        session.lock("report"),
    ):
        note("started")
        await asyncio.to_thread(wait_for, "gate")
        if raises:
            raise KeyError("bolts")


@job
def survives_a_lost_lock():
    with coterie.Client() as client:
        session = client.session(ttl="15s").open()
        with session.lock("earlier"):
            pass
        lock = session.lock("report").acquire()
        note("started")
        while lock.state != "lost":
            time.sleep(0.01)
        note("lost")
        wait_for("gate")


@job
def unpacks_an_upload():
    os.chdir("upload")
    import colorsys

    import own_module

    return [hasattr(colorsys, "rgb_to_hsv"), own_module.VALUE]


@job
def leaves_an_alarm():
    signal.alarm(600)


@job
def reads_the_alarm():
    return signal.alarm(0)


@job
async def fails_beside_a_task():
    async def sibling():
        try:
            await asyncio.Event().wait()
        finally:
            note("cancelled")

    async def failing():
        raise KeyError("bolts")

    await asyncio.gather(sibling(), failing())


@job
async def fails_in_a_stream():
    async def lines():
        try:
            yield
        finally:
            await asyncio.sleep(0.1)

    async for _ in lines():
        note("started")
        raise KeyError("bolts")


@job
async def abandons_a_thread():
    loop, has_started = asyncio.get_running_loop(), threading.Event()
    loop.run_in_executor(None, lambda: (has_started.set(), wait_for("gate")))
    has_started.wait()
    # In a later iteration of the loop than the end of this function.
    asyncio.current_task().add_done_callback(lambda _: loop.call_soon(note, "returned"))
    return 7


@job
def floods_the_output():
    note("started")
    while True:
        os.write(1, b"x" * 4_096)  # Whole pages, so that no room is left for a short line.


class SignalAtReturn:
    """As a local variable, it lets the signal arrive between the function's return and the next line of its caller."""

    __del__ = staticmethod(partial(_thread.interrupt_main, signal.SIGUSR2))


@job
def returns_just_in_time():
    note("started")
    _last = SignalAtReturn()


@job
async def returns_just_in_time_async():
    note("started")
    _last = SignalAtReturn()


@job
def reads_its_input():
    return os.read(0, 1).decode()


# A service for errors, such as Sentry.

SCOPE = ContextVar("scope", default=None)


def set_user(user):
    if SCOPE.get() is None:
        SCOPE.set({})
    SCOPE.get()["user"] = user


class Reporter(logging.StreamHandler):
    def emit(self, record):
        if record.exc_info:
            note(f"error of {(SCOPE.get() or {}).get('user')}")


@job
def serves(user=None, fails=False):
    if user:
        set_user(user)
    if fails:
        raise KeyError("bolts")


@job
async def serves_async(user=None, fails=False):
    serves(user, fails)


# For the random signals.


# Only for Django.

CACHES, CONNECTIONS = [], []


@job
def counts_its_caches():
    from django.core.cache import caches

    CACHES.append(caches["default"])
    CACHES[-1].close = partial(note, "closed")
    return len(set(CACHES))


@job
def counts_open_connections():
    from django.db import connections

    connections["default"].connect()
    CONNECTIONS.append(connections["default"])
    return sum(each.connection is not None for each in CONNECTIONS)


# Only for an app.


def current_job():
    from shop import app

    return app.current_job()


def around(job):
    note("entered")
    try:
        yield
    except BaseException as error:  # noqa: BLE001 - a hook that tries to suppress everything
        note(f"rolled back after {type(error).__name__}")
    else:
        wait_for(os.environ["AROUND"])
        note("committed")


def plain_decorator(function):
    return wraps(function)(lambda: function())


@job
@plain_decorator
async def is_decorated():
    return await asyncio.sleep(0, "awaited")


@job
def inspects(price: Decimal):
    found = current_job()
    found.touch()
    found.ensure_held()
    assert isinstance(found, coterie.Job) and found.is_exclusive and found.left_ms > 0
    assert found.lease.ttl_ms == 60_000 and found.due_at == found.created_at
    return [found.token, found.state, found.attempt, found.key, str(price)]


@job
async def inspects_async():
    found = current_job()
    await found.touch()
    assert isinstance(found, coterie.AsyncJob)
    await found.done("early")
    assert found.state == "free"


@job
def ends_its_job(how):
    found = current_job()
    try:
        found.release(at="no date")
    except coterie.errors.BadRequest as error:
        note(error.code)
    moved = found.fail(error=KeyError("bolts")) if how == "fail" else found.release(delay="1h")
    note(moved.state)


@job
def releases_and_raises():
    current_job().release(delay="1h")
    raise KeyError("bolts")


@job
def gives_up_when_interrupted():
    try:
        has_subprocesses()
    finally:
        current_job().fail(error=KeyError("bolts"))


@job
async def leaves_a_task():
    async def background():
        while not Path("gate").exists():
            await asyncio.sleep(0.01)
        note("background")

    JOBS.append(asyncio.create_task(background()))


@job
def rejects(text):
    raise ValueError(text)
