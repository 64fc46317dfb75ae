"""Checks for clusters with only a few faults; most are of liveness.

The plan selects them. The time limits are virtual, and much higher than the engine needs, but lower
than without the guard.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Mapping

from coterie.host.clock import SKEW_MS_MAX
from jepsen.simulation.network import MS
from jepsen.simulation.world import World

Watch = Generator[int, None, None]

FIRST_LEADER_US = 3_000 * MS
LEADERLESS_US = 200 * MS
APPLIED_US = 60 * MS


def a_leader_is_there(world: World) -> Watch:
    """After the first election, the cluster is never without a leader for long."""
    yield FIRST_LEADER_US
    seen_us = world.now_us
    while not world.is_calm:
        if world.leader() is not None:
            seen_us = world.now_us
        elif world.now_us - seen_us > LEADERLESS_US:
            world.complain("a leader is there", f"no leader since {seen_us / 1e6:.3f} s")
        yield 5 * MS


def a_healthy_leader_stays(world: World) -> Watch:
    """A leader with a majority is not deposed."""
    yield FIRST_LEADER_US
    first = world.leader()
    term = max(world.raft.leaders, default=0)
    while not world.is_calm:
        newest = max(world.raft.leaders, default=0)
        if newest != term:
            name = None if first is None else first.name
            world.complain(
                "a healthy leader stays",
                f"{name} led term {term}, now {world.raft.leaders[newest]} leads term {newest}",
            )
        yield 20 * MS


def followers_apply_at_once(world: World) -> Watch:
    """Committed entries are soon applied on all nodes, even if no other entry follows."""
    yield FIRST_LEADER_US
    due: list[tuple[int, int]] = []
    while not world.is_calm:
        top = world.raft.top
        if not due or due[-1][1] < top:
            due.append((world.now_us + APPLIED_US, top))
        while due and due[0][0] <= world.now_us:
            _, index = due.pop(0)
            for host in world.up():
                if host.replica is not None and host.replica.applied_index < index:
                    world.complain(
                        "followers apply at once",
                        f"{host.name} has applied {host.replica.applied_index}, but "
                        f"{index} was committed {APPLIED_US // MS} ms ago",
                    )
        yield 5 * MS


def a_hand_over_works(world: World) -> Watch:
    """A requested leadership transfer succeeds. The fault reports a failure."""
    yield 0


def wall_time_is_not_ahead(world: World) -> Watch:
    """A single running node with a wrong clock makes no job early, even while another node is absent."""
    while not world.is_calm:
        right_ms = max(host.wall_ms() - host.wall_ahead_ms for host in world.hosts.values())
        # A node that knows too few clocks continues by its monotonic clock, which drifts.
        margin_ms = SKEW_MS_MAX + int(world.plan.drift * 10_000)
        if (ahead_ms := world.latest_wall_ms - right_ms) > margin_ms:
            world.complain("wall time is not ahead", f"an entry is ahead by {ahead_ms} ms")
        yield 20 * MS


LAWS: Mapping[str, Callable[[World], Watch]] = {
    "a leader is there": a_leader_is_there,
    "a healthy leader stays": a_healthy_leader_stays,
    "followers apply at once": followers_apply_at_once,
    "a hand-over works": a_hand_over_works,
    "wall time is not ahead": wall_time_is_not_ahead,
}
