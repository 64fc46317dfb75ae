"""Limits for connections, without sockets."""

from __future__ import annotations

from typing import Any

from coterie.net.limits import Limits


class FakeConnection:
    """Records whether it was closed."""

    def __init__(self) -> None:
        self.is_closed = False

    def force_close(self) -> None:
        self.is_closed = True


def opened(connections: Limits) -> Any:
    """Register a connection, as the server does."""
    connection: Any = FakeConnection()
    assert connections.opened(connection)
    return connection


def test_a_silent_connection_is_closed_when_others_arrive() -> None:
    """A connection that is silent for too long is closed; one that has sent a request is not."""
    now = [0.0]
    connections = Limits(limit=10, head_timeout_s=5.0, clock=lambda: now[0])
    silent, asking = opened(connections), opened(connections)
    connections.begin(asking)
    now[0] = 4.9
    late = opened(connections)
    assert not silent.is_closed
    now[0] = 5.0
    opened(connections)
    assert silent.is_closed
    assert not asking.is_closed
    assert not late.is_closed


def test_a_full_server_closes_the_longest_idle_connection() -> None:
    """The connection that has been idle longest is closed; a busy one is not."""
    connections = Limits(limit=3, head_timeout_s=5.0, clock=lambda: 0.0)
    busy, first, second = (opened(connections) for _ in range(3))
    for connection in (busy, first, second):
        connections.begin(connection)
    connections.end(second)
    connections.end(first)
    opened(connections)
    assert (busy.is_closed, first.is_closed, second.is_closed) == (False, False, True)


def test_a_house_full_of_work_refuses() -> None:
    """If no connection is idle, a new one is refused."""
    connections = Limits(limit=1, head_timeout_s=5.0, clock=lambda: 0.0)
    connections.begin(opened(connections))
    assert not connections.opened(FakeConnection())
    assert connections.refused == 1


def test_a_closed_connection_is_forgotten() -> None:
    """Nothing remains, even if its handler ends later."""
    connections = Limits(limit=1, head_timeout_s=5.0, clock=lambda: 0.0)
    connection = opened(connections)
    connections.begin(connection)
    connections.closed(connection)
    connections.end(connection)
    assert (len(connections), connections.silent) == (0, 0)
    opened(connections)
    assert not connection.is_closed


def test_idle_connections_are_closed() -> None:
    """A connection is closed if it is idle after its last response, or has never sent a request; a
    busy one is not.
    """
    now = [0.0]
    connections = Limits(limit=10, head_timeout_s=5.0, idle_timeout_s=75.0, clock=lambda: now[0])
    silent, busy, idle, back = (opened(connections) for _ in range(4))
    for connection in (busy, idle, back):
        connections.begin(connection)
    connections.end(back)
    now[0] = 1.0
    connections.end(idle)
    connections.begin(back)
    connections.end(back)
    now[0] = 75.0
    connections.sweep()
    assert (silent.is_closed, idle.is_closed) == (True, False)
    now[0] = 76.0
    connections.sweep()
    assert (busy.is_closed, idle.is_closed, back.is_closed) == (False, True, True)
    assert len(connections) == 1
    assert connections.evicted == 0
