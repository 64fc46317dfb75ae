"""The node without replication: its time, its wall clock, and internal commands."""

from __future__ import annotations

import pytest

from coterie.api.schema.base import Command, SessionExpired, SessionNotFound
from coterie.api.sessions import KeepAlive, OpenSession, SessionOpened, SessionRenewed
from coterie.api.tasks import ALLOW, NewTask, PutTasks, Schedule, Work, Worked
from coterie.testing.local_node import LocalNode

WALL_MS = 1_767_225_600_000
EVERY_MINUTE = Schedule(
    every_ms=60_000, start_ms=0, cron="", timezone="", overlap=ALLOW, catchup_ms=0, jitter_ms=0
)
MINUTELY = NewTask("minutely", schedule=EVERY_MINUTE)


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
    """Like a leader, the node computes the next slot, which then becomes due."""
    session = opened(node, ttl_ms=3_600_000)
    node.carry_out(PutTasks("reports", (MINUTELY,)))
    assert worked(node, Work(session, "reports")) == ()
    due_ms = node.next_due_ms()
    assert due_ms is not None
    node.advance(due_ms - node.now_ms() - 1)
    assert worked(node, Work(session, "reports")) == ()
    node.advance(1)
    assert node.wall_ms() % 60_000 == 0
    assert len(worked(node, Work(session, "reports"))) == 1


def test_without_a_wall_clock_schedules_stay_unanswered() -> None:
    """For tests that compute them themselves."""
    node = LocalNode()
    node.carry_out(PutTasks("reports", (MINUTELY,)))
    assert len(node.machine.tasks.slot_requests()) == 1
    assert node.wall_ms() == 0


def worked(node: LocalNode, command: Command) -> tuple[object, ...]:
    """Return the tasks assigned to a worker."""
    outcome = node.carry_out(command)
    assert isinstance(outcome, Worked), outcome
    return tuple(outcome.tasks)
