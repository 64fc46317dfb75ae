"""Commands and reads of clients that do not expect elections."""

from __future__ import annotations

import asyncio

import pytest

from coterie.api.jobs import DeleteJob, JobPut, PutJob, ReserveJobs, ReturnJob
from coterie.api.locks import AcquireLock, LockGranted
from coterie.api.sessions import OpenSession, SessionOpened
from coterie.errors import ConnectionLost, NoLeader, Overloaded, Refused, ShuttingDown, Timeout
from coterie.fronts.shared.node_client import NodeClient
from coterie.node.window import PLACES_MIN
from coterie.testing.local_node import LocalNode


async def _until(condition: object, *, of: int = 1_000) -> None:
    for _ in range(of):
        if condition():  # type: ignore[operator]
            return
        await asyncio.sleep(0)
    raise AssertionError("it did not come to that")


async def test_a_command_returns_its_outcome() -> None:
    client = NodeClient(LocalNode())
    assert isinstance(await client.execute(OpenSession("s", 1_000)), SessionOpened)


@pytest.mark.parametrize("error", [NoLeader("nobody"), Overloaded("full")])
async def test_a_definite_error_is_retried(error: Exception) -> None:
    """No leader, or a full queue."""
    node = LocalNode()
    client = NodeClient(node)
    if isinstance(error, Overloaded):
        node.refuse_with = error
    else:
        node.fail_with = error
    asked = asyncio.create_task(client.execute(OpenSession("s", 1_000)))
    await asyncio.sleep(0)
    assert not asked.done()
    node.refuse_with = node.fail_with = None
    assert isinstance(await asked, SessionOpened)


@pytest.mark.parametrize(
    "error",
    [
        Timeout("late"),
        ConnectionLost("gone"),
        ShuttingDown("going"),
        Refused("no", code="bad", status=400, reason={}),
    ],
)
async def test_other_errors_are_not_retried(error: Exception) -> None:
    """The request may have taken effect, or a retry would not help."""
    node = LocalNode()
    node.fail_with = error
    with pytest.raises(type(error)):
        await NodeClient(node).execute(OpenSession("s", 1_000))
    assert len(node.taken) == 1


async def test_a_backlog_stays_before_the_log(monkeypatch: pytest.MonkeyPatch) -> None:
    """In the log, it would delay the clients of the API. Releases and waits pass it."""
    node = LocalNode()
    client, puts = NodeClient(node), [PutJob("t", b"%d" % number) for number in range(600)]
    with monkeypatch.context() as slow_log:
        slow_log.setattr(LocalNode, "_seal", lambda _: None)
        others = [DeleteJob(1_000), ReserveJobs(("t",), None, 1, 60_000)]
        calls = [asyncio.create_task(client.of("jobs").execute(one)) for one in (*puts, *others)]
        await _until(lambda: others[-1] in node.taken)
        assert node.taken == [*puts[:PLACES_MIN], *others]
        calls[300].cancel()
    node._seal()
    await asyncio.wait(calls)
    assert [one for one in node.taken if type(one) is PutJob] == [*puts[:300], *puts[301:]]


async def test_the_timeout() -> None:
    """By the given clock."""
    node, now = LocalNode(), 0.0
    node.fail_with = NoLeader("nobody")

    def clock() -> float:
        nonlocal now
        now += 10.0
        return now

    with pytest.raises(NoLeader):
        await NodeClient(node, timeout_s=100.0, clock=clock).execute(OpenSession("s", 1_000))
    with pytest.raises(NoLeader):
        await NodeClient(node, timeout_s=100.0, clock=clock).read()
    assert 1 < len(node.taken) < 20


async def test_a_cancelled_request_leaves_its_queue() -> None:
    node = LocalNode()
    client = NodeClient(node)
    first = await client.execute(OpenSession("a", 60_000))
    second = await client.execute(OpenSession("b", 60_000))
    assert isinstance(first, SessionOpened) and isinstance(second, SessionOpened)
    assert isinstance(await client.execute(AcquireLock(first.session, "x")), LockGranted)
    waiting = asyncio.create_task(client.execute(AcquireLock(second.session, "x", wait_ms=60_000)))
    await _until(lambda: node.parked == 1)
    waiting.cancel()
    with pytest.raises(asyncio.CancelledError):
        await waiting
    assert len(node.abandoned) == 1


async def test_a_grant_without_a_receiver_is_undone() -> None:
    """The task was cancelled after the response had arrived."""
    node = LocalNode()
    client = NodeClient(node)
    assert isinstance(await client.execute(PutJob("t", b"x")), JobPut)
    asked = asyncio.create_task(client.execute(ReserveJobs(("t",))))
    await _until(lambda: len(node.taken) == 2)
    # The node responds in the next iteration of the event loop; the task would continue in the one
    # after.
    await asyncio.sleep(0)
    asked.cancel()
    with pytest.raises(asyncio.CancelledError):
        await asked
    await _until(lambda: node.machine.jobs.views.jobs("t", ["ready"], 0))
    assert isinstance(node.taken[-1], ReturnJob)


async def test_a_read_waits_for_a_leader() -> None:
    """It returns the current state."""
    node = LocalNode()
    node.fail_with = NoLeader("nobody")
    reading = asyncio.create_task(NodeClient(node).read())
    await asyncio.sleep(0)
    node.fail_with = None
    assert await reading is node.machine


async def test_large_writes_fill_the_window_sooner_and_leave_a_part_for_the_api(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    node, put = LocalNode(), PutJob("t", bytes(60_000))
    with monkeypatch.context() as slow_log:
        slow_log.setattr(LocalNode, "_seal", lambda _: None)
        calls = [asyncio.create_task(NodeClient(node).execute(put)) for _ in range(40)]
        await _until(lambda: node.taken)
        assert len(node.taken) == 16
        assert not node.window.is_full("")
    node._seal()
    await asyncio.gather(*calls)
    assert node.window.total == 0
