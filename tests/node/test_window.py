"""The writes in progress delay a renewal by about the same time on fast and slow clusters."""

from __future__ import annotations

import pytest

from coterie.api.jobs import PutJob, ReserveJobs
from coterie.node.window import DELAY_S, LARGE, PLACES_MAX, PLACES_MIN, WriteWindow
from tests.node.nodes import Make


@pytest.mark.parametrize("step_s", [0.01, 0.2])
def test_the_size_follows_the_throughput(step_s: float) -> None:
    window, now = WriteWindow(), 0.0
    for per_s in 10_000, 400, 2_000, 0:
        for _ in range(round(4 / step_s)):
            window.enter("", round(per_s * step_s))
            window.leave("", round(per_s * step_s))
            window.resize(now := now + step_s)
        assert window.size == pytest.approx(min(PLACES_MIN + per_s * DELAY_S, PLACES_MAX), abs=2)


def test_a_burst_between_regions_need_not_wait_for_it_to_grow() -> None:
    window = WriteWindow(round_trip=0.15)
    window.resize(60.0)
    window.enter("", 800)
    assert not window.is_full("")


def test_a_principal_cannot_fill_it_for_others() -> None:
    window = WriteWindow()
    window.enter("flood", PLACES_MAX)
    window.enter("shop", PLACES_MIN // 2 - 1)
    assert [*map(window.is_full, ("flood", "shop", "new"))] == [True, False, False]
    window.enter("shop", 1)
    assert window.is_full("shop")


@pytest.mark.parametrize("node", "ab")
def test_a_write_counts_by_its_size_until_it_is_applied(make: Make, node: str) -> None:
    """Also if it then waits."""
    nodes = make()
    nodes.elect("a")
    session, window = nodes.session(node), nodes[node].window
    wait = nodes.submit(
        node, ReserveJobs(session=session, tubes=("empty",), wait_ms=9_000), is_windowed=True
    )
    nodes.submit(node, PutJob("t", b"of a front, which does not wait for the window"))
    put = nodes.submit(node, PutJob("t", bytes(21_000)), is_windowed=True)
    assert window.total == 1 + 3
    nodes.answer(put)
    assert (wait.is_over, window.total) == (False, 0)


def test_large_writes_leave_room_for_the_small_ones_of_their_principal(make: Make) -> None:
    nodes = make()
    nodes.elect("a")
    window = nodes["a"].window
    puts = [nodes.submit("a", PutJob("t", bytes(600_000)), is_windowed=True) for _ in range(2)]
    assert (window.is_full(LARGE), window.is_full("")) == (True, False)
    nodes.answer(puts[-1])
    assert window.total == 0


def test_a_slow_disk_does_not_shrink_it(make: Make) -> None:
    nodes = make()
    nodes.elect("a")
    nodes.sync_s |= dict.fromkeys(nodes.names, 0.1)
    for _ in range(10):
        nodes.submit("a", PutJob("t", b"x"))
        nodes.run(0.2)
    assert nodes["a"].window.delay_s > 2 * DELAY_S
