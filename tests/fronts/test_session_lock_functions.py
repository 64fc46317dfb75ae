"""The five functions of go-session-lock."""

from __future__ import annotations

import pytest

from coterie.api import limits
from coterie.fronts.postgres.errors import SqlError
from coterie.fronts.postgres.sessionlock import SessionLock
from coterie.testing.local_node import LocalNode
from coterie.wire import commands
from tests.fronts.context import context_of

POOL = "mydb"
TWO_MINUTES_MS = 120_000


def made() -> tuple[LocalNode, SessionLock]:
    """Return a node, and the functions."""
    node = LocalNode()
    return node, SessionLock(context_of(node).client, POOL)


async def given(calls: SessionLock, session: int, cap: int | None = None) -> list[str]:
    """Return the ids of a session's tasks."""
    return [task.id for task in await calls.get_work(session, cap)]


async def put(calls: SessionLock, count: int) -> None:
    """Add tasks with the ids 1 to count."""
    await calls.add_tasks([(str(number), None) for number in range(1, count + 1)])


async def test_numbers_of_sessions_increase() -> None:
    """Other nodes can use them."""
    node, calls = made()
    first, second = await calls.start_session(), await calls.start_session()
    assert 0 < first < second
    await SessionLock(context_of(node).client, POOL).bump_session(first)


@pytest.mark.parametrize("limit", ["WORKERS_PER_POOL_MAX", "POOLS_MAX"])
async def test_a_session_that_cannot_join_the_pool_is_closed(
    monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    """Otherwise, retries would leave many of them."""
    node, calls = made()
    monkeypatch.setattr(limits, limit, 0)
    with pytest.raises(SqlError, match="too many"):
        await calls.start_session()
    assert len(node.machine.sessions) == 0


async def test_a_session_lives_for_two_minutes() -> None:
    """It can be renewed at exactly two minutes, but not later."""
    node, calls = made()
    session = await calls.start_session()
    node.advance(TWO_MINUTES_MS)
    await calls.bump_session(session)
    node.advance(TWO_MINUTES_MS + 1)
    for _ in range(2):
        with pytest.raises(SqlError, match=r"^Session not found\.$"):
            await calls.bump_session(session)


@pytest.mark.parametrize("number", [0, -1, 10**12, 2**63, -(2**63), 2**70])
async def test_an_unknown_session_is_not_found(number: int) -> None:
    """With any integer; ending it succeeds."""
    _, calls = made()
    await put(calls, 1)
    with pytest.raises(SqlError, match="Session not found"):
        await calls.bump_session(number)
    with pytest.raises(SqlError, match="Session not found"):
        await calls.get_work(number, None)
    await calls.end_session(number)


async def test_a_session_can_be_ended_twice() -> None:
    _, calls = made()
    session = await calls.start_session()
    await calls.end_session(session)
    await calls.end_session(session)
    with pytest.raises(SqlError, match="Session not found"):
        await calls.get_work(session, None)


async def test_every_session_has_a_share() -> None:
    """Even before its first request: ceil(7 / 2), and the rest."""
    _, calls = made()
    first, second = await calls.start_session(), await calls.start_session()
    await put(calls, 7)
    assert await given(calls, first) == ["1", "2", "3", "4"]
    assert await given(calls, second) == ["5", "6", "7"]


async def test_tasks_per_session_limits_new_tasks() -> None:
    """Zero and less assign none; the session keeps its tasks. NULL means no limit."""
    _, calls = made()
    session = await calls.start_session()
    await put(calls, 4)
    assert await given(calls, session, 0) == []
    assert await given(calls, session, -3) == []
    assert await given(calls, session, 2) == ["1", "2"]
    assert await given(calls, session, 1) == ["1", "2"]
    assert await given(calls, session, None) == ["1", "2", "3", "4"]


@pytest.mark.parametrize("cap", [2**62, 2**62 + 1, 2**63 - 1])
async def test_tasks_per_session_may_be_any_bigint(cap: int) -> None:
    _, calls = made()
    session = await calls.start_session()
    await put(calls, 2)
    assert await given(calls, session, cap) == ["1", "2"]


async def test_sessions_keep_their_tasks() -> None:
    """A new session gets the tasks that become free."""
    _, calls = made()
    first = await calls.start_session()
    await put(calls, 4)
    assert len(await given(calls, first)) == 4
    second = await calls.start_session()
    assert await given(calls, second) == []
    assert await given(calls, first) == ["1", "2", "3", "4"]
    await calls.end_session(first)
    assert await given(calls, second) == ["1", "2", "3", "4"]


async def test_the_tasks_of_an_expired_session_are_free() -> None:
    node, calls = made()
    first = await calls.start_session()
    await put(calls, 2)
    assert await given(calls, first) == ["1", "2"]
    node.advance(TWO_MINUTES_MS)
    second = await calls.start_session()
    node.advance(1)
    assert await given(calls, second) == ["1", "2"]


async def test_get_work_renews_the_session() -> None:
    """As in the original."""
    node, calls = made()
    session = await calls.start_session()
    for _ in range(3):
        node.advance(TWO_MINUTES_MS)
        assert await given(calls, session) == []


async def test_any_task_can_be_finished() -> None:
    """Assigned or not, unknown, twice, or with an invalid id."""
    node, calls = made()
    session = await calls.start_session()
    await put(calls, 3)
    assert await given(calls, session, 1) == ["1"]
    await calls.finish_tasks(["1", "3", "3", "99", "", "x" * 300, "a\0b", "\ud800"])
    assert await given(calls, session) == ["2"]
    await calls.finish_tasks([])
    assert [task.id for task in node.machine.tasks.tasks_of(POOL, 0)] == ["2"]


async def test_finishing_tasks_in_an_unknown_pool_succeeds() -> None:
    _, calls = made()
    await calls.finish_tasks(["1"])


async def test_adding_a_task_again_replaces_its_data() -> None:
    """Its session keeps it."""
    _, calls = made()
    session = await calls.start_session()
    await calls.add_tasks([("1", b"old")])
    assert await given(calls, session) == ["1"]
    await calls.add_tasks([("1", b"new")])
    (task,) = await calls.get_work(session, None)
    assert task.data == b"new"


@pytest.mark.parametrize("bad", [("", None), ("x" * 201, None), ("a\nb", None), ("1", b"x" * 5000)])
async def test_invalid_tasks_are_refused(bad: tuple[str, bytes | None]) -> None:
    """And no task is added."""
    node, calls = made()
    with pytest.raises(SqlError, match="use"):
        await calls.add_tasks([("fine", None), bad])
    assert not node.taken


async def test_many_tasks_need_several_commands() -> None:
    """A program may finish twenty thousand at once."""
    _, calls = made()
    await put(calls, 12_000)
    session = await calls.start_session()
    await calls.finish_tasks(str(number) for number in range(1, 12_000))
    assert await given(calls, session) == ["12000"]


async def test_large_tasks_need_several_commands() -> None:
    """No command exceeds the limit."""
    node, calls = made()
    ids = [f"{number:05}" + "ü" * 97 for number in range(9_000)]
    session = await calls.start_session()
    await calls.add_tasks([(id, b"x" * limits.TASK_DATA_BYTES_MAX) for id in ids[:1_000]])
    await calls.add_tasks([(id, None) for id in ids[1_000:]])
    assert await calls.task_count() == len(ids)
    assert await given(calls, session) == ids[: limits.TASKS_PER_WORKER_MAX]
    await calls.finish_tasks(ids)
    assert await calls.task_count() == 0
    assert max(len(commands.encode(one)) for one in node.taken) < commands.COMMAND_BYTES_MAX
