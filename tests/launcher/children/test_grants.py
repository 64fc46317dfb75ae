"""The rules of a child's `Grants`, in this process. `test_lock_combinations.py` tests them with real children."""

from __future__ import annotations

import _thread
import asyncio
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import msgspec
import pytest

from coterie import Client, LockLost
from coterie.client.leases.holds import ProcessHolder
from coterie.client.rpc.requests import Request
from coterie.testing import VirtualCluster
from tests.django.working import until
from tests.host.systems import needs_linux

pytest.importorskip("resource", reason="Windows has no children")

from coterie.launcher.children import grants, releases, work
from coterie.launcher.children.grants import Grants
from coterie.launcher.children.messages import NEVER, Closed, Deadline, FromChild, Opened

KINDS = ("lock", "semaphore", "turn")
JOB: Any = object()


class Child:
    """A holder, with what its parent would know.

    Attributes:
        work: the work in progress.
    """

    def __init__(self) -> None:
        self.work: set[object] = set()
        self.secrets: set[str] = set()
        self.deadline = Deadline()
        self.grants = Grants(self._receive, self.work.copy, time.sleep)
        self.grants.begin_job(JOB)

    def _receive(self, data: bytes) -> None:
        match msgspec.json.decode(data, type=FromChild):
            case Opened(secret=secret):
                self.secrets.add(secret)
            case Closed(secret=secret):
                self.secrets.remove(secret)
            case message:
                self.deadline = message


@pytest.fixture
def child(monkeypatch: pytest.MonkeyPatch) -> Iterator[Child]:
    monkeypatch.setattr(releases, "DELAY_MS", 3_600_000)
    monkeypatch.setattr(grants, "SETTLE_MS", 0)
    monkeypatch.setattr(ProcessHolder, "current", (found := Child()).grants)
    yield found
    for thread in threading.enumerate():
        if isinstance(thread, threading.Timer):
            thread.cancel()
            thread.join()


def grant_of(client: Client, kind: str) -> Any:
    if kind == "turn":
        client.fifo("x").create()
        return client.fifo("x").turn(wait=0)
    return client.lock("x", wait=0) if kind == "lock" else client.semaphore("x", limit=1, wait=0)


def is_held(coterie: VirtualCluster, kind: str = "lock") -> bool:
    client = coterie.client()
    if kind == "turn":
        return bool(client.fifo("x").show().length)
    return bool(getattr(client, kind)("x").show().holders)


def fail_in(*blocks: Any) -> None:
    with suppress(KeyError), blocks[0]:
        if blocks[1:]:
            blocks[1].acquire()
        raise KeyError


@pytest.mark.parametrize("kind", KINDS)
def test_a_grant_has_a_deadline_until_its_release(
    coterie: VirtualCluster, child: Child, kind: str
) -> None:
    with coterie.client() as client:
        held = grant_of(client, kind).acquire()
        assert (child.deadline.kill_at_ms < NEVER, len(child.secrets)) == (True, 1)
        held.release()
        assert (child.deadline, is_held(coterie, kind)) == (Deadline(), False)
    assert child.secrets == set()


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("closes", [False, True], ids=["shared client", "own client"])
@pytest.mark.parametrize("leaves_work", [False, True])
def test_a_failed_attempt_releases_only_if_it_has_left_no_work(
    coterie: VirtualCluster, child: Child, kind: str, closes: bool, leaves_work: bool
) -> None:
    client = coterie.client()
    child.work.update(["thread"] if leaves_work else [])
    fail_in(grant_of(client, kind))
    if closes:
        client.close()
    assert is_held(coterie, kind)
    child.grants.end_job(is_complete=False)
    assert is_held(coterie, kind) == child.grants.is_ending == leaves_work
    assert (child.deadline.kill_at_ms < NEVER) == leaves_work
    if closes:
        assert bool(child.secrets) == leaves_work


def test_the_close_of_a_session_is_postponed_like_a_release(
    coterie: VirtualCluster, child: Child
) -> None:
    session = coterie.client().session()
    fail_in(session, session.lock("x"))
    assert is_held(coterie)
    child.grants.end_job(is_complete=False)
    assert (is_held(coterie), child.secrets, child.grants.is_ending) == (False, set(), False)


@pytest.mark.parametrize("kind", KINDS)
def test_a_caught_error_releases_after_the_delay(
    coterie: VirtualCluster, child: Child, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(releases, "DELAY_MS", 1)
    fail_in(grant_of(coterie.client(), kind))
    until(lambda: not is_held(coterie, kind))
    assert child.deadline == Deadline()


@pytest.mark.usefixtures("child")
@pytest.mark.parametrize("kind", KINDS)
def test_a_function_does_not_meet_its_own_postponed_release(
    coterie: VirtualCluster, kind: str
) -> None:
    client = coterie.client()
    for each in (client, client, coterie.client()):
        fail_in(grant_of(each, kind))


@pytest.mark.usefixtures("child")
def test_that_also_holds_for_one_of_several_locks(coterie: VirtualCluster) -> None:
    session = coterie.client().session().open()
    fail_in(session.locks("x", "y"))
    assert session.lock("y").acquire(blocking=False)


@pytest.mark.usefixtures("child")
@pytest.mark.parametrize("kind", ["semaphore", "turn"])
def test_a_function_can_delete_what_it_has_left(coterie: VirtualCluster, kind: str) -> None:
    client = coterie.client()
    fail_in(grant_of(client, kind))
    (client.fifo if kind == "turn" else client.semaphore)("x").delete()


def test_a_slow_hook_does_not_release_beside_the_work_of_its_function(
    coterie: VirtualCluster, child: Child, monkeypatch: pytest.MonkeyPatch
) -> None:
    fail_in(coterie.client().lock("x"))
    child.work.add("thread")
    child.grants.on_error(JOB)
    [timer] = [each for each in threading.enumerate() if isinstance(each, threading.Timer)]
    monkeypatch.setattr(releases, "now_ms", lambda: NEVER)
    timer.function()
    assert is_held(coterie)


def test_a_refused_release_is_left_to_the_parent(coterie: VirtualCluster, child: Child) -> None:
    fail_in(coterie.client().lock("x"))
    coterie.fail_next("forbidden", on="/release")
    child.grants.end_job(is_complete=True)
    assert (child.grants.is_ending, len(child.secrets)) == (True, 1)


@pytest.mark.parametrize("way", ["state", "ensure_held", "token", "check", "release"])
def test_a_loss_that_the_program_has_seen_has_no_deadline(
    coterie: VirtualCluster, child: Child, way: str
) -> None:
    client = coterie.client()
    lock = client.lock("x").acquire()
    client.call(Request("POST", "/v1/locks/x/revoke", {"force": True}))
    until(lambda: "revoked" in child.deadline.detail or coterie.advance("1s"))
    assert (child.deadline.kill_at_ms < NEVER, child.deadline.is_lost) == (True, False)
    with suppress(LockLost):
        found = getattr(lock, way)
        _ = callable(found) and found()
    assert child.deadline == Deadline()


@pytest.mark.parametrize("is_complete", [False, True])
def test_only_a_complete_job_may_leave_a_lock(
    coterie: VirtualCluster, child: Child, is_complete: bool
) -> None:
    lock = coterie.client().lock("x").acquire()
    child.grants.end_job(is_complete=is_complete)
    assert (child.grants.is_ending, child.deadline == Deadline()) == (not is_complete, is_complete)
    if is_complete:
        child.grants.begin_job(JOB)
        child.grants.end_job(is_complete=False)
        assert (child.grants.is_ending, lock.state) == (False, "held")


@needs_linux
async def test_the_work_of_a_process(monkeypatch: pytest.MonkeyPatch) -> None:
    """The threads of an idle pool do not count as work."""
    monkeypatch.setattr(ThreadPoolExecutor, "submit", ThreadPoolExecutor.submit)
    work.follow_pools()
    loop, may_end = asyncio.get_running_loop(), threading.Event()
    before = work.work_in_progress(loop)
    with ThreadPoolExecutor() as pool, subprocess.Popen(["cat"], stdin=subprocess.PIPE) as cat:
        pool.submit(int).result()
        call, task = pool.submit(may_end.wait), asyncio.create_task(asyncio.sleep(3_600))
        (thread := threading.Thread(target=may_end.wait)).start()
        during = work.work_in_progress(loop) - before
        may_end.set()
        task.cancel(), thread.join(), call.result(), cat.communicate()
        assert during >= {call, task, thread, cat.pid}
        assert not (work.work_in_progress(loop) - before) & during - {*threading.enumerate()}


@needs_linux
def test_a_subprocess_is_work_whichever_thread_has_started_it() -> None:
    """Python forgets a thread just before its end, and does not know those of `_thread` at all."""
    started, may_end = [], threading.Event()

    def start() -> None:
        started.append(subprocess.Popen(["cat"], stdin=subprocess.PIPE))
        may_end.wait()

    _thread.start_new_thread(start, ())
    until(lambda: started)
    with started[0] as cat:
        found = work.work_in_progress(None)
        may_end.set()
    assert cat.pid in found
