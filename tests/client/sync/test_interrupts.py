"""An exception that interrupts a thread at any step leaves nothing held."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, suppress
from typing import Any

import pytest

from coterie.client.rpc.requests import Request
from coterie.client.sync import portal
from coterie.client.sync.client import Client, Session
from coterie.testing import VirtualCluster
from tests.client.sync.interrupting import SignalError, interrupt_each_step, interrupt_step

# If the exception is raised between the creation of a coroutine and the next step.
pytestmark = pytest.mark.filterwarnings(
    "ignore:coroutine .* was never awaited", "ignore::pytest.PytestUnraisableExceptionWarning"
)


@pytest.fixture
def coterie(monkeypatch: pytest.MonkeyPatch) -> Iterator[VirtualCluster]:
    """A cluster with one node."""
    monkeypatch.setattr(portal, "SWEEP_EVERY_S", 0.001)
    with VirtualCluster() as coterie:
        yield coterie


@pytest.fixture
def client(coterie: VirtualCluster) -> Iterator[Client]:
    """A client, and one object of every kind."""
    with coterie.client() as client:
        client.semaphore("printers").set_limit(1)
        client.fifo("checkout").create()
        yield client


@pytest.fixture
def session(client: Client) -> Iterator[Session]:
    """A session that also offers a ticket."""
    with client.session() as session:
        session.issue("gpus", "gpu 1")
        yield session


def read(client: Client, path: str) -> dict[str, Any]:
    """Return the cluster's view of an object."""
    return client.call(Request("GET", f"/v1/{path}")).body


def until(is_so: Callable[[], bool], step: int) -> None:
    """Return when the condition is true."""
    deadline = time.monotonic() + 30
    while not is_so():
        assert time.monotonic() < deadline, f"still held after an exception at step {step}"
        time.sleep(0.0005)


KINDS: dict[str, Callable[[Client, Session], AbstractContextManager[Any]]] = {
    "lock": lambda _, session: session.lock("orders"),
    "locks": lambda _, session: session.locks("a", "b"),
    "semaphore": lambda _, session: session.semaphore("printers"),
    "ticket": lambda _, session: session.claim("gpus"),
    "leadership": lambda _, session: session.candidate("group"),
    "turn": lambda client, _: client.fifo("checkout").turn(),
}


def held_by(client: Client, session: Session) -> int:
    """Return how much the session holds besides its offer, and the length of the queue."""
    holds: int = len(read(client, f"sessions/{session.id}")["holds"]) - 1
    tickets: int = read(client, "fifos/checkout")["length"]
    return holds + tickets


@pytest.mark.parametrize("kind", KINDS)
def test_a_with_statement_releases_what_it_acquires(
    client: Client, session: Session, kind: str
) -> None:
    """At all steps where CPython runs signal handlers. The same object can be used again."""
    held = KINDS[kind](client, session)
    entered = 0

    def use() -> None:
        nonlocal entered
        with held:
            entered += 1

    steps = 0
    for step in interrupt_each_step(use, real=True):
        until(lambda: not held_by(client, session), step)
        steps += 1
    # The number varies with the timing of the two threads.
    assert steps > 40
    assert entered > 10


def test_a_finalizer_does_not_end_the_search() -> None:
    """Python ignores its exception."""

    class Garbage:
        def __del__(self) -> None:
            len("")

    def use() -> None:
        Garbage()
        for _ in range(10):
            len("")

    assert len(list(interrupt_each_step(use, real=True))) > 10


@pytest.mark.long
def test_a_lock_is_released_after_an_exception_before_any_instruction(
    client: Client, session: Session
) -> None:
    """Other interpreters may run signal handlers there."""
    lock = session.lock("orders")

    def use() -> None:
        with lock:
            pass

    steps = 0
    for step in interrupt_each_step(use, real=False):
        until(lambda: lock.state == "free" and not held_by(client, session), step)
        steps += 1
    assert steps > 400


def test_a_second_exception_while_the_first_one_is_handled(
    client: Client, session: Session, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As if Ctrl-C was pressed twice. The loop notices it by itself."""

    def interrupt_step(*_: object) -> None:
        raise SignalError

    monkeypatch.setattr(portal._Background, "abandon", interrupt_step)
    lock = session.lock("orders")

    for step in interrupt_each_step(lock.acquire, real=True):
        until(lambda: not held_by(client, session) and lock.state == "free", step)

    for step in interrupt_each_step(lock.release, real=True):
        # The release may not have started, or may still be running in the other thread.
        with suppress(RuntimeError):
            lock.release()
        until(lambda: not held_by(client, session), step)
        lock.acquire()


def test_an_exception_at_the_moment_of_the_grant(
    client: Client, session: Session, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The loop has the grant, and the calling thread does not have it yet."""
    begin = portal._Call.begin

    def begin_and_interrupt(call: portal._Call[Any]) -> None:
        begin(call)
        interrupt(call)

    def interrupt(call: portal._Call[Any]) -> None:
        if call._task is not None and call._task.done():
            call.is_interrupted = True
            call.check()
        else:
            asyncio.get_running_loop().call_soon(interrupt, call)

    lock = session.lock("orders")
    with monkeypatch.context() as patch:
        patch.setattr(portal._Call, "begin", begin_and_interrupt)
        lock.acquire()
    until(lambda: lock.state == "free" and not held_by(client, session), 0)


def test_acquire_without_a_with_statement(client: Client, session: Session) -> None:
    """Either `acquire` returns, or nothing is held."""
    lock = session.lock("orders")

    for step in interrupt_each_step(lock.acquire, real=True):
        until(lambda: lock.state == "free" and not held_by(client, session), step)
    assert lock.state == "held"


def test_a_reservation(client: Client) -> None:
    """The job is ready again immediately, not after its TTR."""
    tube = client.tube("mail")
    tube.put("welcome")

    for step in interrupt_each_step(tube.reserve, real=True):
        until(lambda: tube.show().ready == 1, step)
    assert tube.show().reserved == 1


def test_a_job_in_progress(coterie: VirtualCluster, client: Client) -> None:
    """The reservation is not renewed, although the thread still runs."""
    tube = client.tube("mail")

    def use() -> None:
        with job:
            pass

    step = 0
    while True:
        tube.put("welcome")
        [job] = tube.reserve()
        if not interrupt_step(use, step, real=True):
            break
        until(lambda: coterie.advance("2m") or tube.show().reserved == 0, step)
        for job in tube.reserve():
            job.done()
        step += 1


def test_a_session(client: Client) -> None:
    """It is closed immediately, not after its TTL."""

    def use() -> None:
        with client.session(ttl="1h"):
            pass

    for step in interrupt_each_step(use, real=True):
        until(lambda: not read(client, "sessions")["sessions"], step)
