"""Threads, forks and the background loop of the sync client."""

from __future__ import annotations

import _thread
import asyncio
import contextlib
import gc
import os
import signal
import subprocess
import sys
import threading
import weakref
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, TypeVar

import pytest

from coterie.client.aio import AsyncClient
from coterie.client.rpc.clock import now_ms
from coterie.client.sync.client import Client, Session
from coterie.client.sync.portal import Portal
from coterie.errors import LockLost
from coterie.testing import VirtualCluster
from coterie.testing.served_node import ServedNode

T = TypeVar("T")

REPOSITORY = Path(__file__).parents[3]


async def in_thread(call: Callable[..., T], *args: object) -> T:
    """Run a function in a new thread, beside the server's event loop."""
    with ThreadPoolExecutor(1) as pool:
        return await asyncio.get_running_loop().run_in_executor(pool, call, *args)


def client_threads() -> int:
    """Return the number of background threads of clients."""
    return sum(thread.name == "coterie client" for thread in threading.enumerate())


async def test_many_threads_use_one_client(served: ServedNode) -> None:
    """The lock protects every increment."""
    count = 0

    def work(client: Client) -> None:
        nonlocal count
        with client.session() as session:
            for _ in range(3):
                with session.lock("count", wait="1m"):
                    seen = count
                    session.explain()
                    count = seen + 1

    with Client(served.endpoint) as client:
        await asyncio.gather(*(in_thread(work, client) for _ in range(4)))
    assert count == 12
    assert client_threads() == 0


async def test_threads_of_one_session_take_turns(served: ServedNode) -> None:
    """They share a session, so the cluster cannot distinguish them."""
    inside = 0

    def work(session: Session) -> None:
        nonlocal inside
        with session.lock("orders", wait="1m") as lock:
            inside += 1
            assert inside == 1
            lock.check()
            inside -= 1

    def run() -> None:
        with Client(served.endpoint) as client, client.session() as session:
            threads = [threading.Thread(target=work, args=(session,)) for _ in range(4)]
            for thread in threads:
                thread.start()
            for thread in threads:
                thread.join()

    await in_thread(run)


async def test_a_session_is_lost_with_its_thread(served: ServedNode) -> None:
    """It is not renewed any more, although the client still exists."""
    reported = threading.Event()

    def open_and_leave(client: Client) -> Session:
        owner = threading.current_thread()
        return client.session(ttl="1s", owner=owner, on_state=lambda state: reported.set()).open()

    with Client(served.endpoint) as client:
        session = await in_thread(open_and_leave, client)
        assert session.state == "lost"
        assert await in_thread(reported.wait, 30)
        with pytest.raises(LockLost, match="the thread that owned it has ended"):
            _ = session.token


async def test_a_client_works_in_a_forked_child(served: ServedNode) -> None:
    """The locks of the parent are lost in the child, and still held by the parent."""

    def run() -> None:
        reading, writing = os.pipe()
        with (
            Client(served.endpoint) as client,
            client.session() as session,
            session.lock("orders") as lock,
        ):
            pid = os.fork()
            if pid == 0:
                with contextlib.suppress(BaseException):
                    os.write(writing, in_child(client, session).encode())
                os._exit(0)
            os.waitpid(pid, 0)
            os.close(writing)
            assert os.read(reading, 1_000).decode() == "lost; own"
            os.close(reading)
            assert lock.check()

    def in_child(client: Client, session: Session) -> str:
        notified = session.state
        session.close()
        with client.session() as own, own.lock("of the child") as lock:
            notified += "; own" if lock.token else ""
        client.close()
        return notified

    await in_thread(run)


async def test_an_unreferenced_client_ends_its_thread(served: ServedNode) -> None:
    """Its sessions are not renewed any more."""

    def run() -> None:
        client = Client(served.endpoint)
        client.session().open()
        assert client_threads() == 1
        del client
        gc.collect()

    await in_thread(run)
    while client_threads():
        await asyncio.sleep(0.01)


async def test_a_closed_client_leaves_no_memory_behind(served: ServedNode) -> None:
    """A program may open one for each job. The loop still knows the result of its last call, which has the portal."""

    def run() -> weakref.ref[object]:
        with Client(served.endpoint) as client, client.lock("orders") as lock:
            return weakref.ref(lock.lease)

    lease = await in_thread(run)
    # A finalizer can free further objects.
    gc.collect()
    gc.collect()
    assert lease() is None


def test_a_portal_ends_a_task_that_starts_during_its_close() -> None:
    """Otherwise, Python would warn of a pending task, as for the release after a `with` statement."""
    tasks: list[asyncio.Task[Any]] = []

    async def start_another() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            tasks.append(asyncio.create_task(asyncio.Event().wait()))

    async def start() -> None:
        tasks.append(asyncio.create_task(start_another()))
        await asyncio.sleep(0)

    portal = Portal()
    portal.run(start())
    portal.close()
    assert [each.cancelled() for each in tasks] == [True, True]


async def test_a_closed_client_raises_an_error(served: ServedNode) -> None:
    """No coroutine is left that was never awaited."""
    client = Client(served.endpoint)
    await in_thread(client.cluster)
    await in_thread(client.close)
    await in_thread(client.close)
    with pytest.raises(RuntimeError, match="closed"):
        client.cluster()


async def test_a_callback_cannot_wait_for_its_own_thread(served: ServedNode) -> None:
    """It would wait forever, so it gets an error."""
    raised: list[str] = []

    def run() -> None:
        reported = threading.Event()

        def on_state(state: str) -> None:
            try:
                client.cluster()
            except RuntimeError as error:
                raised.append(str(error))
            reported.set()

        with Client(served.endpoint) as client:
            session = client.session(ttl="1s", on_state=on_state).open()
            with Client(served.endpoint) as other:
                other.close_session(session.secret)
            reported.wait(30)

    await in_thread(run)
    assert "would wait for itself" in raised[0]


@pytest.mark.parametrize("wakes", [True, False], ids=["while it waits", "just before it waits"])
def test_an_interrupt_cancels_the_call(wakes: bool) -> None:
    """With a real signal in the main thread.

    A signal that arrives between the interpreter's last check and its wait for a lock wakes no thread.
    `interrupt_main` does just that.
    """
    portal = Portal()
    began, ended = threading.Event(), threading.Event()

    async def run() -> None:
        began.set()
        try:
            await asyncio.sleep(3_600)
        finally:
            ended.set()

    def interrupt() -> None:
        main = threading.main_thread().ident
        assert main is not None
        began.wait()
        # Wait until the thread waits for the call.
        while sys._current_frames()[main].f_code is not Portal.run.__code__:
            pass
        if wakes:
            signal.pthread_kill(main, signal.SIGINT)
        else:
            _thread.interrupt_main()

    interrupting = threading.Thread(target=interrupt)
    interrupting.start()
    with pytest.raises(KeyboardInterrupt):
        portal.run(run())
    assert ended.wait(30)
    interrupting.join()
    portal.close()


def test_a_timeout_error_of_the_coroutine_is_raised() -> None:
    """The portal has its own timeouts while it waits."""
    portal = Portal()

    async def run() -> None:
        raise TimeoutError("of its own")

    with pytest.raises(TimeoutError, match="of its own"):
        portal.run(run())
    portal.close()


def test_a_callback_that_exits_does_not_end_the_loop() -> None:
    """Other calls rely on the background loop."""
    reported: list[str] = []

    def on_state(state: str) -> None:
        reported.append(state)
        sys.exit(3)

    with VirtualCluster() as coterie, coterie.client() as client:
        session = client.session(on_state=on_state).open()
        coterie.cut(client)
        coterie.advance("8s")
        coterie.heal(client)
        assert client.lock("orders").show().holders == []
        with session.lock("orders") as lock:
            assert lock.check()
    assert reported == ["grace", "held"]


def test_each_change_of_a_session_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    """However many renewals fail, and however much it holds."""
    with VirtualCluster() as coterie, coterie.client() as client:
        session = client.session().open()
        session.lock("orders").acquire()
        coterie.cut(client)
        coterie.advance("8s")
        coterie.heal(client)
        coterie.advance("1s")
        coterie.cut(client)
        coterie.advance("20s")
    words = ("cannot be renewed", "renewed again", "cannot be renewed", "is lost: it was not")
    reported = [record.getMessage() for record in caplog.records if record.name == "coterie"]
    assert all(word in text for word, text in zip(words, reported, strict=True)), reported


async def test_a_coroutine_function_is_rejected_as_a_handler(served: ServedNode) -> None:
    """It would never be awaited."""

    async def handle(job: object) -> None:
        """A coroutine function."""

    with Client(served.endpoint) as client:
        with pytest.raises(TypeError, match="AsyncClient"):
            client.worker("t", handle=handle)
        with pytest.raises(TypeError, match="AsyncClient"):
            client.runner("p").task(handle)


async def test_a_leader_in_a_thread_resigns_when_it_returns(served: ServedNode) -> None:
    """Both callbacks are called."""
    reported: list[str] = []

    def run() -> None:
        with Client(served.endpoint) as client:
            election = client.election(
                "group",
                on_elected=lambda token: reported.append("elected"),
                on_deposed=lambda token: reported.append("deposed"),
            )

            def lead(leading: object) -> None:
                leader = election.leader()
                assert leader is not None
                reported.append("leads")

            election.run(lead)

    await in_thread(run)
    assert reported == ["elected", "leads", "deposed"]


async def test_calls_end_when_the_client_is_closed(served: ServedNode) -> None:
    """No thread waits forever, and no coroutine is left unawaited."""

    def ask(client: Client) -> str:
        try:
            while True:
                client.cluster()
        except RuntimeError as error:
            return str(error)

    for _ in range(20):
        client = Client(served.endpoint)
        asking = [asyncio.create_task(in_thread(ask, client)) for _ in range(3)]
        await in_thread(client.cluster)
        await in_thread(client.close)
        assert {await asked for asked in asking} == {"the client is closed"}


async def test_a_stop_before_the_start_takes_effect(served: ServedNode) -> None:
    """Such as one from an early signal."""

    def run() -> None:
        with Client(served.endpoint) as client:
            worker = client.worker("t", handle=lambda job: None)
            worker.stop()
            worker.run()

    await asyncio.wait_for(in_thread(run), 60)


async def test_blocks_outlast_the_thread_that_has_entered_them(served: ServedNode) -> None:
    """FastAPI runs the two halves of a dependency in a pool, which retires idle threads."""

    def dependency(client: Client) -> Iterator[list[Any]]:
        client.tube("mail").put("welcome", ttr="1h")
        [job] = client.tube("mail").reserve()
        with client.session(ttl="1h") as session, session.lock("orders") as lock, job:
            yield [session, lock, job]

    with Client(served.endpoint) as client:
        halves = dependency(client)
        entered = await in_thread(next, halves)
        assert [each.state for each in entered] == ["held"] * 3
        await in_thread(list, halves)
        assert [each.state for each in entered] == ["free"] * 3


async def test_a_client_closed_by_another_thread_is_a_loss(served: ServedNode) -> None:
    """The block raises `LockLost`, and not an error about the closed client."""
    inside = threading.Event()
    closed = threading.Event()

    def work(client: Client) -> None:
        with client.session() as session, session.lock("orders") as lock:
            inside.set()
            closed.wait(30)
            _ = lock.token

    client = Client(served.endpoint)
    working = asyncio.create_task(in_thread(work, client))
    await asyncio.to_thread(inside.wait, 30)
    await in_thread(client.close)
    closed.set()
    with pytest.raises(LockLost):
        await working


LEFT_OPEN = """
import sys
from coterie import Client

client = Client(sys.argv[1])
session = client.session(ttl="1h", owner="process").open()
session.lock("left").acquire()
watching = client.watch("/locks/")
print("ready", flush=True)
if sys.argv[2] == "watching":
    next(watching)
"""


@pytest.mark.parametrize("how", ["idle", "watching"])
@pytest.mark.long
async def test_a_program_that_does_not_close_its_client_ends_and_releases_its_locks(
    served: ServedNode, how: str
) -> None:
    """Although their TTL is an hour, and a watch is open."""
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-W", "error", "-c", LEFT_OPEN, served.endpoint, how),
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
        cwd=REPOSITORY,
        env={**os.environ, "PYTHONPATH": str(REPOSITORY / "cluster")},
    )
    assert process.stdout is not None
    assert await process.stdout.readline() == b"ready\n"

    async def something_happens() -> None:
        async with AsyncClient(served.endpoint) as client:
            while True:
                async with client.session() as session, session.lock("other"):
                    await asyncio.sleep(0.01)

    happening = asyncio.create_task(something_happens())
    _, notified = await asyncio.wait_for(process.communicate(), 60)
    happening.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await happening
    assert (process.returncode, notified) == (0, b"")
    async with AsyncClient(served.endpoint) as client:
        while (await client.lock("left").show()).holders:
            await asyncio.sleep(0.01)


def test_the_first_call_runs_only_when_callers_know_the_loop(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise, they could not cancel it."""
    has_run, start = threading.Event(), threading.Thread.start

    def start_and_stall(thread: threading.Thread) -> None:
        start(thread)
        has_run.wait(0.2)

    async def is_known() -> bool:
        known = background.loop
        has_run.set()
        return known is asyncio.get_running_loop()

    monkeypatch.setattr(threading.Thread, "start", start_and_stall)
    with contextlib.closing(Portal()) as portal:
        background = portal._background()
        assert portal.run(is_known())


def test_the_background_loop_follows_the_policy_of_the_program() -> None:
    """With uvloop, and without warnings."""
    pytest.importorskip("uvloop")
    program = """
import asyncio, logging, warnings
# Ignore warnings about slow callbacks on a busy machine.
logging.getLogger("asyncio").setLevel(logging.ERROR)
# Since Python 3.14, setting a policy causes a warning.
warnings.filterwarnings("ignore", "'asyncio.*[Pp]olicy' is deprecated", DeprecationWarning)
import uvloop
asyncio.set_event_loop_policy(uvloop.EventLoopPolicy())
from coterie import Client
from coterie.errors import Definite
from coterie.client.rpc.retry import Policy
for _ in range(3):
    with Client("127.0.0.1:1", policy=Policy(attempts_max=1)) as client:
        try:
            client.cluster()
        except Definite as error:
            print(error.code, type(client._portal._background().loop).__module__)
"""
    done = subprocess.run(
        [sys.executable, "-X", "dev", "-W", "error", "-c", program],
        capture_output=True,
        check=True,
        cwd=REPOSITORY,
        env={**os.environ, "PYTHONPATH": str(REPOSITORY / "cluster")},
        timeout=60,
    )
    assert done.stdout.split() == [b"unreachable", b"uvloop"] * 3
    assert done.stderr == b""


async def test_on_state_is_called_if_a_use_notices_the_loss_first(served: ServedNode) -> None:
    """The use reads the clock before the timer does."""
    reported: list[str] = []
    ahead_ms = 0

    def use(client: Client) -> None:
        nonlocal ahead_ms
        with (
            client.session(on_state=lambda state: reported.append(state)) as session,
            session.lock("a", on_state=lambda state: reported.append(f"lock {state}")) as lock,
        ):
            ahead_ms = 60_000
            _ = lock.token

    def run() -> None:
        with (
            Client(served.endpoint, clock=lambda: now_ms() + ahead_ms) as client,
            pytest.raises(LockLost),
        ):
            use(client)

    await in_thread(run)
    assert reported == ["lost", "lock lost"]


def test_threads_share_an_object() -> None:
    """Each has its own grant. A block releases its own grant, even if another thread ends it."""
    with VirtualCluster() as coterie, coterie.client() as client, client.session() as session:
        client.semaphore("printers").set_limit(2)
        units, lock = session.semaphore("printers"), session.lock("orders")
        both = threading.Barrier(2, timeout=30)
        count = 0

        def work(_: int) -> None:
            nonlocal count
            with units as mine:
                both.wait()
                assert units.token == mine.token
            for _ in range(5):
                with lock:
                    seen = count
                    assert lock.check()
                    count = seen + 1

        with ThreadPoolExecutor(2) as threads:
            assert list(threads.map(work, range(2))) == [None, None]

            @contextlib.contextmanager
            def held() -> Iterator[int]:
                with units as mine:
                    yield mine.token

            first, second = held(), held()
            tokens = [threads.submit(first.__enter__).result(), second.__enter__()]
            # In the thread of the second one.
            first.__exit__(None, None, None)
            holders = client.semaphore("printers").show().holders
            assert [holder.token for holder in holders] == tokens[1:]
            second.__exit__(None, None, None)
        assert (count, units.state) == (10, "free")


def test_libraries_that_replace_threads_by_coroutines_are_rejected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """With eventlet, the first call would wait forever."""

    def start(function: Callable[[], object], _: tuple[()]) -> int:
        function()
        return 1

    monkeypatch.setattr(_thread, "start_new_thread", start)
    client = Client("127.0.0.1:1")
    with pytest.raises(RuntimeError, match="use threads, processes or gevent"):
        client.cluster()
    client.close()
