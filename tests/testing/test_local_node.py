"""The node without replication: its time, its wall clock, and internal commands."""

from __future__ import annotations

import pytest

from coterie.api.jobs import ReserveJobs
from coterie.api.schedules import JobTemplate, SetSchedule, Timing
from coterie.api.schema.base import SessionExpired, SessionNotFound
from coterie.api.sessions import KeepAlive, OpenSession, SessionOpened, SessionRenewed
from coterie.testing.local_node import LocalNode
from tests.polling import until

WALL_MS = 1_767_225_600_000
MINUTELY = SetSchedule("minutely", Timing(every_ms=60_000), JobTemplate("reports"))


@pytest.fixture
def node() -> LocalNode:
    """Create a node with a running wall clock."""
    return LocalNode(wall_ms=WALL_MS)


def opened(node: LocalNode, ttl_ms: int = 10_000) -> str:
    """Open a session."""
    outcome = node.carry_out(OpenSession(nonce="ab" * 8, ttl_ms=ttl_ms))
    assert isinstance(outcome, SessionOpened)
    return outcome.session


def test_commands_without_a_client_are_answered_at_once(node: LocalNode) -> None:
    """Each has its own log entry, and needs no event loop."""
    session = opened(node)
    node.advance(9_999)
    assert isinstance(node.carry_out(KeepAlive(session)), SessionRenewed)
    node.advance(10_000)
    assert isinstance(node.carry_out(KeepAlive(session)), SessionExpired | SessionNotFound)


def test_it_knows_its_next_deadline(node: LocalNode) -> None:
    """The end of a session, by cluster time."""
    assert node.next_due_ms() is None
    opened(node)
    assert node.next_due_ms() == node.now_ms() + 10_000


def test_a_schedule_comes_due_by_the_wall_clock(node: LocalNode) -> None:
    """Like a leader, the node computes the next due time, which then becomes due."""
    node.carry_out(MINUTELY)
    assert not node.machine.jobs.store.jobs
    due_ms = node.next_due_ms()
    assert due_ms is not None
    node.advance(due_ms - node.now_ms() - 1)
    assert not node.machine.jobs.store.jobs
    node.advance(1)
    assert node.wall_ms() % 60_000 == 0
    assert len(node.machine.jobs.store.jobs) == 1


def test_without_a_wall_clock_schedules_stay_unanswered() -> None:
    """For tests that compute them themselves."""
    node = LocalNode()
    node.carry_out(MINUTELY)
    assert len(node.machine.schedules.due_times.requests(0)) == 1
    assert node.wall_ms() == 0


@pytest.mark.parametrize("key", [None, "order-17"])
@pytest.mark.parametrize("is_cancelled", [False, True])
@pytest.mark.parametrize("is_applied", [False, True])
async def test_an_abandoned_request_leaves_its_queue(
    node: LocalNode, *, key: str | None, is_cancelled: bool, is_applied: bool
) -> None:
    """As on a real node, also if the client gives up before the request has reached its queue."""
    replies: list[object] = []
    handle = node.submit(ReserveJobs(("mail",), wait_ms=10_000), replies.append, key=key)
    if is_applied:
        await until(lambda: node.parked)
    node.abandon(handle, is_cancelled=is_cancelled)
    await until(lambda: not node.in_progress and not node.parked)
    assert node.machine.core.parked == 0
    assert replies == []
