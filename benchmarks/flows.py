"""Flows on one node, beside Celery's chord and chain on a synced Redis. Both workers have their default settings."""

from __future__ import annotations

import os
import random
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from benchmarks import figures, pools, processes
from benchmarks.contenders import Conditions, Contender, Coterie
from benchmarks.programs import REPOSITORY
from benchmarks.results import Ratio
from benchmarks.workers import CELERY, OneNode, SyncedRedis


class Load(NamedTuple):
    """A `fan_out` of parts with a final job that reads their results, or a `chain` of steps."""

    shape: str
    size: int

    def __str__(self) -> str:
        if self.shape == "chain":
            return f"steps/s of a chain of {self.size:,}, 1 node"
        return f"parts/s of a flow of {self.size:,}, 1 node"


class Cell(NamedTuple):
    """The time from the start of the put until the last function has run."""

    system: str
    load: Load
    seconds: float


WARM_UP, CHARTED, CHAIN = Load("fan_out", 200), Load("fan_out", 5_000), Load("chain", 100)
LARGE = Load("fan_out", 100_000)
"""It shows whether our time is linear. It takes minutes, so only Coterie runs it, and only once."""

_APPS = {OneNode: "benchmarks.apps.coterie_flows", SyncedRedis: "benchmarks.apps.celery_flows"}


def measure(folder: Path, rounds: int, added: Conditions) -> Iterator[Cell]:
    """Run both systems in turns, each with a new server and a new worker in each round."""
    rng = random.Random()
    for number in range(rounds):
        for kind in reversed(_APPS) if number % 2 else _APPS:
            loads = (CHARTED, CHAIN, *([LARGE] if kind is OneNode and not number else []))
            for cell in _on_one_worker(kind(folder, rng, added), loads):
                figures.progress(
                    f"round {number + 1}: {cell.system}: {cell.load}: {cell.seconds:.2f} s"
                )
                yield cell


def _on_one_worker(contender: Contender, loads: Sequence[Load]) -> Iterator[Cell]:
    app = _APPS[type(contender)]
    with ExitStack() as stack:
        stack.callback(contender.stop)
        contender.start()
        counter = os.memfd_create("counter")
        stack.callback(os.close, counter)
        environment = pools.environment_of(contender, contender.ports[0], counter)
        if isinstance(contender, Coterie):
            words = ("coterie", "worker", f"{app}:app", "--quiet")
        else:
            words = ("celery", "--app", app, "worker", "--loglevel", "WARNING")
        command, log = (sys.executable, "-m", *words), contender.folder / "worker.log"
        worker = processes.start(command, log=log, environment=environment, folder=REPOSITORY)
        stack.callback(processes.end_tree, worker)
        for load in (WARM_UP, *loads):
            producer = [sys.executable, "-m", app, load.shape, str(load.size)]
            printed = subprocess.check_output(producer, cwd=REPOSITORY, env=environment)
            if load is not WARM_UP:
                yield Cell(contender.name, load, float(printed))


def ratios(cells: Sequence[Cell]) -> list[Ratio]:
    """Return the rate of the flow for the chart."""
    ours, theirs = (
        [
            CHARTED.size / one.seconds
            for one in cells
            if (one.system, one.load) == (kind.name, CHARTED)
        ]
        for kind in _APPS
    )
    return [Ratio(title=str(CHARTED), beside=CELERY.title, ours=ours, theirs=theirs)]


def report(cells: Sequence[Cell]) -> str:
    """Return the table of the times."""

    def times(kind: type[Contender], load: Load) -> str:
        return ", ".join(
            f"{one.seconds:.2f}" for one in cells if (one.system, one.load) == (kind.name, load)
        )

    names = {CHARTED: "5,000 parts", LARGE: "100,000 parts", CHAIN: "100 steps"}
    rows = [(name, *(times(kind, load) for kind in _APPS)) for load, name in names.items()]
    return figures.table(("seconds, in each round", "Coterie", "Celery"), rows)
