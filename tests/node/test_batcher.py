"""The batcher: order of requests, limits of entries, and refusals."""

from __future__ import annotations

import pytest

from coterie.api.batch import Batch
from coterie.api.locks import AcquireLock, ReleaseLocks
from coterie.api.sessions import KeepAlive
from coterie.api.tasks import ReleaseTasks
from coterie.machine.kernel.entry import LogEntry, Origin
from coterie.node.batcher import Batcher
from coterie.wire import batch, commands
from coterie.wire.frames import ForwardedRequest

A, B, C = Origin("a", 1), Origin("b", 7), Origin("c", 2)


def request(seq: int, size: int = 0, key: str | None = None) -> ForwardedRequest:
    """Create a request whose body is a command, or has the given size."""
    body = b"x" * size if size else commands.encode(KeepAlive(f"s{seq}"))
    return ForwardedRequest(seq, body, key, None)


def add(batcher: Batcher, origin: Origin, ack: int, one: ForwardedRequest) -> bool:
    """Return whether a request was accepted."""
    return not batcher.add(origin, ack, [one])


def sealed(batcher: Batcher, now_ms: int = 5, wall_ms: int = 9) -> tuple[LogEntry, int]:
    """Return the next entry as every node decodes it, and the number of its requests."""
    payload, count, _ = batcher.seal(now_ms, wall_ms)
    return batch.decode(payload), count


def numbers(entry: LogEntry) -> list[tuple[str, list[int]]]:
    """Return the requests by origin, in order."""
    return [(group.origin.node, [r.seq for r in group.requests]) for group in entry.groups]


def test_an_entry_carries_its_time_and_all_that_waited_in_order() -> None:
    """Requests of an origin are together, and origins are in the order of their first request."""
    batcher = Batcher()
    for origin, seq in [(B, 4), (A, 1), (B, 5), (C, 9), (A, 2)]:
        assert add(batcher, origin, 1, request(seq))
    assert len(batcher) == 5
    entry, count = sealed(batcher)
    assert (entry.now_ms, entry.wall_ms, count) == (5, 9, 5)
    assert numbers(entry) == [("b", [4, 5]), ("a", [1, 2]), ("c", [9])]
    assert [group.origin for group in entry.groups] == [B, A, C]
    assert entry.groups[0].requests[0].command == KeepAlive("s4")
    assert len(batcher) == 0


def test_an_empty_batcher_seals_a_timer_entry() -> None:
    """It contains only the time."""
    entry, count = sealed(Batcher(), now_ms=77)
    assert (entry.now_ms, entry.groups, count) == (77, (), 0)


def test_a_full_queue_refuses_by_number() -> None:
    """No entry contains the refused request."""
    batcher = Batcher(requests_max=2)
    assert [add(batcher, A, 1, request(seq)) for seq in (1, 2, 3)] == [True, True, False]
    assert numbers(sealed(batcher)[0]) == [("a", [1, 2])]
    assert add(batcher, A, 1, request(3))


def test_a_full_queue_refuses_by_bytes_and_has_room_again_after_sealing() -> None:
    """The size includes keys and overhead."""
    batcher = Batcher(bytes_max=1000)
    assert add(batcher, A, 1, request(1, 700, key="k" * 200))
    assert not add(batcher, A, 1, request(2, 100))
    assert add(batcher, A, 1, request(3, 1))
    assert not add(batcher, A, 1, request(2, 100))
    sealed(batcher)
    assert add(batcher, A, 1, request(2, 900))
    batcher.clear()
    assert add(batcher, A, 1, request(4, 900))


def test_clients_cannot_fill_the_queue_for_internal_commands() -> None:
    """Internal commands are accepted when clients are refused, up to a separate limit."""
    batcher = Batcher(requests_max=2)
    assert [add(batcher, A, 1, request(seq)) for seq in (1, 2, 3)] == [True, True, False]
    internal = [ForwardedRequest(seq, b"x", internal=True) for seq in (4, 5, 6)]
    assert [add(batcher, A, 1, one) for one in internal] == [True, True, False]


def test_a_refused_request_moves_no_acknowledgement() -> None:
    """Only requests in an entry update the acknowledgement of their origin."""
    batcher = Batcher(requests_max=1)
    add(batcher, A, 3, request(3))
    assert not add(batcher, A, 9, request(9))
    assert sealed(batcher)[0].groups[0].ack == 3


@pytest.mark.parametrize(
    ("bounds", "sizes", "expected"),
    [
        ({"entry_work_max": 2}, [1] * 5, [2, 2, 1, 0]),
        ({"entry_bytes_max": 300}, [100] * 5, [2, 2, 1, 0]),
        ({"entry_bytes_max": 300}, [1000, 1, 1], [1, 2, 0]),
        ({"entry_bytes_max": 300}, [1, 1000, 1], [1, 1, 1, 0]),
    ],
)
def test_an_entry_is_bounded_and_the_rest_waits_for_the_next(
    bounds: dict[str, int], sizes: list[int], expected: list[int]
) -> None:
    """A request that exceeds the limit is the only one of its queue."""
    batcher = Batcher(**bounds)
    for seq, size in enumerate(sizes, start=1):
        assert add(batcher, A, 1, request(seq, size))
    counts, seen = [], []
    for _ in expected:
        entry, count = sealed(batcher)
        counts.append(count)
        seen += [r.seq for group in entry.groups for r in group.requests]
    assert counts == expected
    assert seen == list(range(1, len(sizes) + 1))


def test_a_busy_origin_does_not_overtake_the_others() -> None:
    """Entries are filled in order of arrival, whatever the share of each origin."""
    batcher = Batcher(entry_work_max=4)
    for seq in range(1, 4):
        add(batcher, A, 1, request(seq))
    add(batcher, B, 1, request(50))
    for seq in range(4, 9):
        add(batcher, A, 1, request(seq))
    assert numbers(sealed(batcher)[0]) == [("a", [1, 2, 3]), ("b", [50])]
    assert numbers(sealed(batcher)[0]) == [("a", [4, 5, 6, 7])]


def test_the_newest_acknowledgement_of_an_origin_goes_with_it() -> None:
    """Each entry contains the latest acknowledgements; a smaller one that arrives late changes
    nothing.
    """
    batcher = Batcher()
    add(batcher, A, 4, request(5))
    add(batcher, A, 6, request(7))
    add(batcher, A, 5, request(6))
    add(batcher, B, 2, request(2))
    assert [(group.origin, group.ack) for group in sealed(batcher)[0].groups] == [(A, 6), (B, 2)]


def test_acknowledgements_outlast_a_partial_entry() -> None:
    """The remaining requests keep them."""
    batcher = Batcher(entry_work_max=1)
    add(batcher, A, 4, request(5))
    add(batcher, B, 8, request(9))
    assert [(g.origin, g.ack) for g in sealed(batcher)[0].groups] == [(A, 4)]
    assert [(g.origin, g.ack) for g in sealed(batcher)[0].groups] == [(B, 8)]


def test_two_boots_of_a_node_are_two_origins() -> None:
    """Their request numbers are independent."""
    batcher = Batcher()
    add(batcher, Origin("a", 1), 9, request(9))
    add(batcher, Origin("a", 2), 1, request(1))
    assert [(g.origin.boot, g.ack) for g in sealed(batcher)[0].groups] == [(1, 9), (2, 1)]


def test_an_origin_without_acknowledgement_is_taken_too() -> None:
    """A peer may send 0, and no message of a peer may stop the leader."""
    batcher = Batcher()
    add(batcher, A, 0, request(1))
    assert [(g.origin, g.ack) for g in sealed(batcher)[0].groups] == [(A, 0)]


def test_clearing_forgets_everything() -> None:
    """A former leader creates no entry from its queue."""
    batcher = Batcher()
    add(batcher, A, 4, request(5))
    batcher.clear()
    assert len(batcher) == 0
    assert sealed(batcher)[0].groups == ()


def test_urgent_and_ordinary_requests_do_not_wait_for_large_ones() -> None:
    """An entry takes some of each kind, and at least one."""
    batcher = Batcher(entry_work_max=1_000)
    large = commands.encode(Batch((KeepAlive("s"),)))
    for seq in range(1, 4):
        add(batcher, A, 1, ForwardedRequest(seq, large, work=1_000))
    add(batcher, A, 1, ForwardedRequest(4, commands.encode(AcquireLock("s", "a"))))
    add(batcher, A, 1, ForwardedRequest(5, commands.encode(ReleaseTasks("s", "a", ()))))
    add(batcher, A, 1, ForwardedRequest(6, commands.encode(KeepAlive("s"))))
    assert numbers(sealed(batcher)[0]) == [("a", [5, 6, 4, 1])]


def test_a_large_release_is_urgent() -> None:
    batcher = Batcher()
    batcher.held = {""}
    add(batcher, A, 1, ForwardedRequest(1, commands.encode(ReleaseLocks("s", hold=1)), work=500))
    assert batcher.seal(0, 0).requests == 1


def test_large_requests_pause_only_while_there_are_ordinary_ones() -> None:
    """For twice the time that they took."""
    batcher = Batcher()
    for seq in range(1, 5):
        add(batcher, A, 1, ForwardedRequest(seq, b"x", work=1_000))
    add(batcher, A, 1, ForwardedRequest(5, commands.encode(AcquireLock("s", "a"))))
    assert sealed(batcher, 100)[1] == 2
    batcher.applied(99, 101)
    assert sealed(batcher, 120)[1] == 0
    batcher.applied(100, 130)
    assert batcher.due_ms == 190
    add(batcher, A, 1, request(6))
    assert batcher.due_ms == 0
    assert numbers(sealed(batcher, 189)[0]) == [("a", [6])]
    assert numbers(sealed(batcher, 190)[0]) == [("a", [2])]
    batcher.applied(190, 1_000)
    assert [sealed(batcher, now_ms)[1] for now_ms in (1_249, 1_250, 1_250)] == [0, 1, 1]


def test_large_requests_do_not_fill_the_queue_of_others() -> None:
    """Each kind has its own limit."""
    batcher = Batcher(requests_max=1)
    large = [ForwardedRequest(seq, b"x", work=1_000) for seq in (1, 2)]
    assert [add(batcher, A, 1, one) for one in large] == [True, False]
    assert add(batcher, A, 1, ForwardedRequest(3, commands.encode(AcquireLock("s", "a"))))
    assert add(batcher, A, 1, request(4))


def of(principal: str, seq: int, work: int = 1) -> ForwardedRequest:
    return ForwardedRequest(seq, b"body", work=work, principal=principal)


def test_a_principal_does_not_wait_behind_the_requests_of_another() -> None:
    batcher = Batcher(entry_work_max=10)
    for seq in range(1, 101):
        add(batcher, A, 1, of("flood", seq))
    add(batcher, B, 1, of("ann", 1))
    assert numbers(sealed(batcher)[0]) == [("a", [1, 2, 3, 4, 5]), ("b", [1])]
    assert numbers(sealed(batcher)[0]) == [("a", [*range(6, 16)])]


def test_principals_take_turns_with_requests_that_fill_an_entry() -> None:
    batcher = Batcher()
    for seq, principal in enumerate("aaabbc", 1):
        add(batcher, A, 1, of(principal, seq, work=1_000))
    assert [numbers(sealed(batcher)[0])[0][1] for _ in range(6)] == [[1], [4], [6], [2], [5], [3]]


@pytest.mark.parametrize("limit", [{"requests_max": 16}, {"bytes_max": 16 * 52}])
def test_a_principal_has_a_share_of_a_queue(limit: dict[str, int]) -> None:
    batcher = Batcher(**limit)
    accepted = [sum(add(batcher, A, 1, of(name, seq)) for seq in range(20)) for name in "abc"]
    assert accepted == [8, 4, 2]


def test_the_internal_commands_of_a_principal_leave_space_for_others() -> None:
    batcher, body = Batcher(requests_max=4), commands.encode(KeepAlive("s"))
    internal = [ForwardedRequest(seq, body, internal=True, principal="ann") for seq in range(6)]
    names = ("ann", "bob", "bob", "bob")
    clients = [ForwardedRequest(seq, body, principal=name) for seq, name in enumerate(names, 6)]
    for _ in range(2):
        assert batcher.add(A, 0, internal + clients) == [6, 9]
        assert sealed(batcher)[1] == 8
