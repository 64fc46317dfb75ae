"""A run of jobs has exactly the outcomes, events, steps and effects of its jobs one by one."""

from __future__ import annotations

import random
from unittest import mock

import pytest

from coterie.api import limits
from coterie.api.failures import Failure
from coterie.api.jobs import (
    DeleteJobs,
    JobOptions,
    NewJob,
    PutJobs,
    ReleaseJob,
    ReserveJobs,
    Retry,
)
from coterie.machine import invariants
from coterie.machine.primitives.jobs import runs
from coterie.machine.primitives.jobs.store import JobStore
from tests.machine.drive import Drive, set_steps
from tests.walks import mostly_long, walk_rng

RARE = (
    JobOptions(priority=2_000),
    JobOptions(group="g"),
    JobOptions(keep_ms=500),
    JobOptions(name="other", ttr_ms=5_000),
    JobOptions(retry=Retry(3)),
)


def some_puts(rng: random.Random) -> PutJobs:
    rare = rng.choice(RARE)
    jobs = [
        NewJob(
            int(rng.random() < 0.1),
            b"x" * rng.choice((*[9] * 30, 8_000, 9_000)),
            key=rng.choice((None, str(rng.random()))),
        )
        for _ in range(rng.randrange(1, 60))
    ]
    return PutJobs(rng.choice("tttu"), (JobOptions(), rare), tuple(jobs))


def walk(rng: random.Random) -> list[object]:
    """Return all that clients and other nodes can see."""
    drive, seen, held = Drive(), [], []
    drive.wall_ms, [session] = 1_000_000, drive.open(600_000)
    for _ in range(60):
        if (draw := rng.random()) < 0.3:
            command = some_puts(rng)
        elif draw < 0.65 or not held:
            limit = rng.choice((2, 16, 200))
            command = ReserveJobs(
                rng.choice((("t",), ("t",), ("t", "u"))),
                rng.choice((None, None, session)),
                limit,
                worker=rng.choice((None, "a", "a", "b")),
                ahead=rng.choice((0, limit // 2)),
            )
        elif draw < 0.7:
            command = ReleaseJob(*held.pop(), delay_ms=0, error=rng.choice((None, Failure("E"))))
        else:
            some, held = held[:50], held[50:]
            some.insert(rng.randrange(len(some)), rng.choice(some))
            command = DeleteJobs("t", tuple(some))
        outcome = drive.one(command)
        if type(command) is ReserveJobs:
            held += [(one.job, one.token) for one in outcome.jobs]
        core = drive.machine.core
        seen += outcome, [*core.events], core.budget.total, [*drive.machine.dump()]
        assert invariants.summary(drive.machine) == []
    return seen


@pytest.mark.parametrize("number", mostly_long(range(24)))
def test_runs_and_single_jobs_agree(
    seed: int, number: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "UNPACKED_JOBS_MAX", (0, 20_000)[number % 2])
    monkeypatch.setattr(limits, "RESERVED_BYTES_MAX", (1 << 20, 1 << 20, 50_000)[number % 3])
    if number % 4 > 1:
        set_steps(monkeypatch, 1_500)
    with mock.patch.object(JobStore, "dequeue", autospec=True, side_effect=JobStore.dequeue) as spy:
        with_runs = walk(walk_rng(seed, number))
    assert max(len(call.args) for call in spy.call_args_list) > 3
    monkeypatch.setattr(runs, "to_reserve", lambda first, _: [first])
    monkeypatch.setattr(runs, "to_delete", lambda *_: [])
    assert walk(walk_rng(seed, number)) == with_runs
