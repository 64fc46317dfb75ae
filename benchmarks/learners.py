"""CPU time of each kind of node when clients use learners, and the capacity that follows from it."""

from __future__ import annotations

import math
from statistics import median

from benchmarks import figures
from benchmarks.comparisons import CHANNEL, Rounds, Run
from benchmarks.throughput import Case

PLANNED_SHARE = 0.5
"""Of the busiest node's core. The rest is for peaks, snapshots and the clients of a failed node."""

# Title, and number of operations.
_WORKS = {
    "lock": ("lock cycle", 2),
    "read": ("linearizable read", 1),
    "keepalive": ("keepalive", 1),
}
_PLACES = (("the leader", 0), ("all voters", 0), ("the learners", 2), ("the learners", 4))

RUNS = {
    (work, f"{learners} learners" if learners else at): Run(
        CHANNEL._replace(title=f"{learners} learners", options=(("learners", learners),)),
        Case(work, 512, at),
    )
    for work in _WORKS
    for at, learners in _PLACES
}
"""By the work, and the nodes that the clients use."""


def report(rounds: Rounds) -> str:
    """Return the table of the measurements, and that of the model."""
    measured, computed = [], []
    for (work, place), run in RUNS.items():
        (title, operations), cells = _WORKS[work], rounds[run]
        leader_us, follower_us, learner_us, busiest_us = (
            median(getattr(cell, field) for cell in cells)
            for field in ("leader_us", "follower_us", "learner_us", "busiest_us")
        )
        pairs = zip(cells, rounds[RUNS[work, "the leader"]], strict=True)
        ratio = figures.spread([cell.busiest_us / base.busiest_us for cell, base in pairs])
        costs = (
            f"{us:.1f}" if us else "" for us in (leader_us, follower_us, learner_us, busiest_us)
        )
        rate = median(cell.per_s for cell in cells)
        measured.append((title, place, *costs, ratio, f"{rate:,.0f}"))
        limit = 1e6 / busiest_us
        clusters = math.ceil(1e6 / (limit * PLANNED_SHARE * operations))
        computed.append((title, place, _roughly(limit), _roughly(limit * PLANNED_SHARE), clusters))
    roles = ("leader", "follower", "learner", "busiest node", "busiest node; first row = 1")
    capacity = ("limit per second", "plan for", "clusters for a million operations per second")
    return "\n\n".join(
        (
            figures.table(
                ("**measured**: CPU µs per", "clients at", *roles, "per second"), measured
            ),
            figures.table(("**computed**", "clients at", *capacity), computed),
        )
    )


def _roughly(value: float) -> str:
    """Return a number with two significant digits."""
    return f"{float(f'{value:.2g}'):,.0f}"
