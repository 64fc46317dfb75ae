"""Limits for connections, without sockets."""

from __future__ import annotations

from typing import Any

from coterie.net.limits import Buffers, Limits
from coterie.shares import stranger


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


A, B = stranger("10.0.0.1"), stranger("10.0.0.2")


def connect(connections: Limits, owner: str, principal: str = "") -> FakeConnection:
    """Open a connection with a request in progress."""
    connection = FakeConnection()
    assert connections.opened(connection, owner)
    connections.begin(connection)
    assert not principal or connections.identify(connection, principal)
    return connection


def test_strangers_are_closed_before_an_idle_client_with_a_token() -> None:
    """Also if their requests are in progress. The address with more connections loses its oldest one."""
    connections = Limits(limit=10, head_timeout_s=5.0, clock=lambda: 0.0, has_principals=True)
    idle, other = connect(connections, A, "ann"), connect(connections, B)
    connections.end(idle)
    flood = [connect(connections, A) for _ in range(20)]
    assert [one.is_closed for one in (idle, other, *flood)] == [False] * 2 + [True] * 12 + [
        False
    ] * 8


def test_new_connections_have_a_second_to_send_a_token() -> None:
    now = [0.0]
    connections = Limits(limit=64, head_timeout_s=5.0, clock=lambda: now[0], has_principals=True)
    burst = [connect(connections, A) for _ in range(40)]
    assert all(connections.identify(connection, "ann") for connection in burst[:30])
    now[0] = 1.0
    connections.sweep()
    assert [one.is_closed for one in burst] == [False] * 30 + [True] * 6 + [False] * 4


def test_connections_without_a_token_stay_while_half_of_the_quota_is_free() -> None:
    now = [0.0]
    connections = Limits(limit=64, head_timeout_s=5.0, clock=lambda: now[0], has_principals=True)
    pooled = [connect(connections, A) for _ in range(32)]
    now[0] = 60.0
    connections.sweep()
    assert not any(one.is_closed for one in pooled)


def test_a_principal_has_a_share_of_the_connections() -> None:
    connections = Limits(limit=8, head_timeout_s=5.0, clock=lambda: 0.0, has_principals=True)
    own = [connect(connections, A, "ann") for _ in range(4)]
    late = connect(connections, A)
    assert [connections.identify(late, name) for name in ("ann", "bob")] == [False, True]
    for connection in (*own, late):
        connections.closed(connection)
    assert connections.quota.used == connections.strangers.used == {}


def test_slow_clients_lose_only_their_own_connections() -> None:
    buffers, ann = Buffers(1_000), FakeConnection()
    buffers.update(ann, 100, A)
    buffers.move(ann, "ann")
    for owners in (["bob"] * 20, [A] * 20, [stranger(f"10.0.1.{at}") for at in range(20)]):
        flood = [FakeConnection() for _ in owners]
        for connection, owner in zip(flood, owners, strict=True):
            buffers.update(connection, 100, owner)
        assert (ann.is_closed, flood[0].is_closed, flood[-1].is_closed) == (False, True, False)
        assert buffers.quota.total <= 1_000
