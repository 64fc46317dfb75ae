"""The calls of Python functions that a lock cycle needs in each layer of the leader and a follower.

These numbers depend less on the machine than times do.
"""

from __future__ import annotations

import pstats
import random
import re
import signal
import tempfile
from collections import Counter
from pathlib import Path

from benchmarks import figures, throughput
from benchmarks.contenders import NODES, Conditions, Coterie

_LAYER = re.compile(r"cluster/coterie/(\w+)/|/(pysyncobj)/")


def measure(
    folder: Path, checkout: Path, seconds: float, rng: random.Random, conditions: Conditions
) -> dict[str, dict[str, float]]:
    """Return the calls per cycle by role and case, and by layer."""
    found = {}
    for case in (throughput.Case(in_flight=64), throughput.Case(in_flight=1)):
        here = Path(tempfile.mkdtemp(dir=folder))
        wrapper = ("-m", "benchmarks.profiled_node", str(here / "{node}.prof"))
        cluster = Coterie(here, rng, conditions, checkout=checkout, wrapper=wrapper)
        try:
            leader = cluster.start()
            cluster.signal(signal.SIGRTMIN)
            cell = throughput.measure(cluster, "coterie-http", case, seconds, warmup_s=0)
            # The last cycle of each worker ends after the measurement.
            cycles = cell.per_s * seconds + case.in_flight
            cluster.signal(signal.SIGRTMAX)
        finally:
            cluster.stop()
        for role, node in (("leader", leader), ("follower", (leader + 1) % NODES)):
            found[f"{role}, {case.in_flight} in flight"] = _calls(here / f"{node}.prof", cycles)
    return found


def _calls(profile: Path, cycles: float) -> dict[str, float]:
    calls: Counter[str] = Counter()
    for (file, _, _), (_, count, *_) in pstats.Stats(str(profile)).stats.items():
        layer = _LAYER.search(file)
        calls["others" if layer is None else layer[1] or layer[2]] += count
        calls["total"] += count
    return {layer: count / cycles for layer, count in calls.most_common()}


def report(profiles: dict[str, dict[str, float]]) -> str:
    """Return the table."""
    layers = dict.fromkeys(layer for calls in profiles.values() for layer in calls)
    rows = [(one, *(f"{calls.get(one, 0):.0f}" for calls in profiles.values())) for one in layers]
    return figures.table(("calls per cycle", *profiles), rows)
