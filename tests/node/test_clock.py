"""Cluster time: follows the leader's clock, stands still without a leader, and never decreases in
the log.
"""

from __future__ import annotations

import random

import pytest
from structlog.testing import capture_logs

from coterie.app import log_skews
from coterie.host import clock
from coterie.node.clock import FollowerClock, LeaderClock, WallClock


def test_a_leader_moves_cluster_time_from_where_the_log_left_it() -> None:
    """It follows the leader's monotonic clock, whatever its value."""
    cluster = LeaderClock(500.0, 7_000)
    assert [cluster.now_ms(at) for at in (500.0, 500.25, 503.0)] == [7_000, 7_250, 10_000]


def test_a_time_in_which_the_leader_stood_still_is_left_out() -> None:
    """Cluster time continues from its previous value, at the normal rate."""
    cluster = LeaderClock(500.0, 7_000)
    cluster.exclude(3_600.0)
    assert [cluster.now_ms(at) for at in (4_100.0, 4_101.0)] == [7_000, 8_000]


def test_time_never_falls_over_any_chain_of_leaders(rng: random.Random) -> None:
    """Each leader continues from the last entry of the previous one, so elections take no time."""
    origins = [rng.uniform(0, 1e5) for _ in range(3)]
    now, sealed = 0.0, 0
    for _ in range(200):
        now += rng.uniform(0, 3)
        origin = rng.choice(origins)
        leader = LeaderClock(origin + now, sealed)
        assert leader.now_ms(origin + now) == sealed
        for _ in range(rng.randrange(5)):
            now += rng.uniform(0, 2)
            said = leader.now_ms(origin + now)
            if rng.random() < 0.5:
                assert said >= sealed
                sealed = said
        # Never ahead of real time, so that no session ends early.
        assert sealed <= now * 1000


def test_a_follower_extrapolates_the_time_only_briefly() -> None:
    """It is only used to show remaining times, so a follower without messages must not run ahead."""
    cluster = FollowerClock()
    cluster.see(10.0, 5_000)
    assert [cluster.guess_ms(at) for at in (10.0, 10.5, 11.0, 60.0)] == [5_000, 5_500, 6_000, 6_000]
    cluster.see(60.0, 4_000)
    assert cluster.guess_ms(60.0) == 6_000
    cluster.see(60.0, 20_000)
    assert cluster.guess_ms(60.25) == 20_250


class TestWallClock:
    def seen(self, peers: int, *skews_ms: int) -> WallClock:
        """Create a clock at 100 s, with peers whose clocks differ by these values."""
        wall = WallClock(lambda: 100_000, lambda: 7.0)
        wall.follow(f"n{number}" for number in range(peers))
        for number, skew_ms in enumerate(skews_ms):
            wall.note(f"n{number}", 100_000 + skew_ms)
        return wall

    @pytest.mark.parametrize(
        ("peers", "skews_ms", "shown_ms"),
        [
            (0, (), 100_000),
            (2, (), 100_000),
            (2, (60_000,), 100_000),
            (2, (-60_000,), 40_000),
            (4, (-60_000,), 100_000),
            (2, (60_000, 60_100), 160_000),
            (2, (-60_000, -60_100), 40_000),
            (2, (60_000, -60_000), 100_000),
            (2, (60_000, 5), 100_000),
            (2, (1_900, 1_950), 100_000),
            (4, (60_000, 60_000), 100_000),
            (4, (60_000, 60_000, 60_000), 160_000),
            (3, (60_000, 60_000), 100_000),
            (3, (60_000, 60_000, 70_000), 160_000),
        ],
    )
    def test_ours_counts_unless_most_disagree(
        self, peers: int, skews_ms: tuple[int, ...], shown_ms: int
    ) -> None:
        """If the unknown clocks could decide, the earlier time counts."""
        assert self.seen(peers, *skews_ms).now_ms() == shown_ms

    def test_a_single_node_follows_its_clock(self) -> None:
        times_ms = [100_000]
        wall = WallClock(lambda: times_ms[0], lambda: 7.0)
        for times_ms[0] in (100_000, 900_000, 50_000):
            assert wall.now_ms() == times_ms[0]

    def test_a_clock_that_drifts_does_not_take_the_time_with_it(self) -> None:
        """One of three voters is absent, and each step is too small to be noticed."""
        times_ms = [100_000]
        wall = WallClock(lambda: times_ms[0], lambda: 7.0)
        wall.follow(["n0", "n1"])
        for times_ms[0] in range(100_000, 0, -500):
            wall.note("n0", 100_000)
            assert abs(wall.now_ms() - 100_000) <= clock.SKEW_MS_MAX

    def test_nodes_of_an_older_version_report_no_wall_time(self) -> None:
        """Even if most nodes report nothing, the wall clock is not 1970."""
        wall = self.seen(2)
        wall.note("n0", 0)
        wall.note("n1", 0)
        assert (wall.now_ms(), wall.skews_ms()) == (100_000, {})

    def test_a_delayed_message_does_not_indicate_a_late_clock(self) -> None:
        """The fastest of the last reports counts. A larger step back than any delay counts at once."""
        wall = self.seen(1, 0)
        wall.note("n0", 100_000 - 900)
        assert wall.skews_ms() == {"n0": 0}
        for _ in range(8):
            wall.note("n0", 100_000 - 900)
        assert wall.skews_ms() == {"n0": -900}
        wall.note("n0", 100_000 - 5_000)
        assert wall.skews_ms() == {"n0": -5_000}
        wall.keep_only(["n1"])
        assert wall.skews_ms() == {}


def test_clocks_that_differ_are_logged_once() -> None:
    """A message is logged when they start to differ, and when they agree again."""
    apart: set[str] = set()
    with capture_logs() as logs:
        for skew_ms in (100, 5_000, 6_000, 2_000, 0, -3_600_000):
            log_skews({"n2": skew_ms, "n3": 0}, apart)
    assert [(log["log_level"], log["peer"], log.get("peer_ahead_s")) for log in logs] == [
        ("warning", "n2", 5.0),
        ("info", "n2", None),
        ("warning", "n2", -3_600.0),
    ]


def test_the_process_clocks_are_of_the_promised_kind() -> None:
    """Seconds that never decrease, and milliseconds since 1970."""
    assert clock.monotonic() <= clock.monotonic()
    assert clock.wall_ms() > 1_600_000_000_000
