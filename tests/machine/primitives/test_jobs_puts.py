"""A put of many jobs has the outcomes and the effects of single puts, although most of its jobs take another way."""

from __future__ import annotations

import random
from collections import Counter
from typing import Any

import pytest
from msgspec.structs import replace

from coterie.api import limits
from coterie.api.access import SetRole, SetToken
from coterie.api.batch import Batch, Batched
from coterie.api.jobs import (
    DeleteJob,
    DuplicateKey,
    FailJob,
    InvalidJob,
    JobOptions,
    JobPut,
    JobsPut,
    NewJob,
    PurgeTube,
    PutJob,
    PutJobs,
    Reserved,
    ReserveJobs,
    Retry,
    SameOutcomes,
    SetTube,
)
from coterie.api.schema.base import Command, Outcome, TooMuchWork
from coterie.machine import invariants
from coterie.machine.kernel import packed
from coterie.machine.primitives.jobs import puts
from coterie.machine.primitives.jobs.store import JobStore
from tests.machine.drive import Drive, set_steps
from tests.machine.snapshots import reloaded
from tests.walks import mostly_long, walk_rng

PLAIN = (JobOptions(),)


def outcomes_of(outcome: Outcome) -> list[Outcome]:
    assert type(outcome) is JobsPut
    return [*outcome.of_valid_jobs()]


def some_puts(rng: random.Random, wall_ms: int) -> PutJobs:
    choice = rng.choice
    options = tuple(
        JobOptions(
            priority=choice((0, 0, -3, 1_023, 1_024)),
            delay_ms=choice((0, 0, 0, 700)),
            ttr_ms=choice((0, 60_000)),
            group=choice((*[None] * 9, "g")),
            keep_ms=choice((None, None, 500)),
            replace=choice((None, None, True)),
            name=choice((None, "n", "é")),
            retry=choice((None, Retry(2))),
        )
        for _ in range(choice((1, 1, 4)))
    )
    # Some keys are the ids of later jobs, and some dates are equal, also to those of other commands.
    keys = choice(([None], [*map(str, range(400))], [*[None] * 400, *map(str, range(400))]))
    soon = wall_ms // 2_000 * 2_000 + 2_000
    dates = choice(
        ([None], [None, wall_ms - 5, wall_ms, soon, soon + 2_000, wall_ms + rng.randrange(5_000)])
    )
    sizes = (0, 9, 64, 64, 64, 900, choice((64, limits.PACKED_BODY_BYTES_MAX + rng.randrange(2))))
    jobs = tuple(
        NewJob(
            rng.randrange(len(options)),
            rng.randbytes(choice(sizes)),
            choice((False, None)),
            choice(keys),
            choice(dates),
        )
        for _ in range(choice((1, 2, 5, 40)))
    )
    return PutJobs(choice("ab"), options, jobs)


def other_command(rng: random.Random, held: list[tuple[int, int]]) -> Command:
    tube, draw = rng.choice("ab"), rng.random()
    if draw < 0.1:
        return rng.choice((PurgeTube(tube), SetTube(tube, keep_ms=rng.choice((0, 900)))))
    if draw < 0.5 or not held:
        return ReserveJobs((tube,), limit=rng.choice((1, 9)))
    return rng.choice((DeleteJob, FailJob))(*held.pop(rng.randrange(len(held))))


def state_of(drive: Drive) -> Any:
    """Return all that a client or a later command can see. Whether a job is packed is not part of it."""
    machine = drive.machine
    store, views, accounts = machine.jobs.store, machine.jobs.views, machine.core.accounts
    return (
        [
            replace(job, tube=job.tube.name, reservation=None, history=None).__repr__()
            for job in store.jobs.values()
        ],
        [(views.view(name, machine.now_ms), tube.job_bytes) for name, tube in store.tubes.items()],
        views.totals(),
        {key: replace(shape, number=0) for key, shape in store.shapes.by_key.items()},
        (store.counts, store.urgent, [*store.dates], accounts.by_kind, machine.core.events),
        (machine.next_deadline_ms(), machine.next_wall_ms()),
    )


@pytest.mark.parametrize("limit", ["none", "quota", "role", "jobs"])
@pytest.mark.parametrize("number", mostly_long(range(12)))
def test_many_puts_equal_single_ones(
    number: int, limit: str, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    rng, many, single = walk_rng(seed, number), Drive(), Drive()
    # The two ways count other steps, so their timers would otherwise fire in other entries.
    set_steps(monkeypatch, 10**9)
    monkeypatch.setattr(packed, "NUMBERS_PER_PAGE", 4)
    monkeypatch.setattr(packed, "RECORD_BYTES_PER_PAGE", 300)
    if limit == "jobs":
        monkeypatch.setattr(limits, "JOBS_MAX", 100)  # It does not count packed jobs.
    else:
        monkeypatch.setattr(limits, "UNPACKED_JOBS_MAX", (0, 30, 27_000)[number % 3])
    at_once, add_all = [], JobStore.add_all
    monkeypatch.setattr(
        JobStore, "add_all", lambda *given: (at_once.extend(given[2]), add_all(*given))
    )
    for drive in many, single:
        drive.wall_ms, drive.memory_quota = 10**6, 200_000 if limit == "quota" else 1 << 30
        if limit == "role":
            drive.ask(
                SetRole("r", ("use jobs",), memory_limit=260_000),
                SetToken("t", "a" * 64, "ann", ("r",)),
            )
            drive.principal = "ann"
    seen, held = Counter[str](), list[tuple[int, int]]()
    for step in range(120):
        passed_ms = rng.randrange(200)
        now_ms = many.machine.now_ms + passed_ms
        many.wall_ms = single.wall_ms = many.wall_ms + passed_ms + rng.choice((0, 0, 0, 0, 3, -900))
        if rng.random() < 0.6:
            command = some_puts(rng, many.wall_ms)
            accounts = many.machine.core.accounts
            growth_max = puts.growth_max(many.machine.jobs.store, [command], many.principal)
            before = accounts.object_bytes
            outcomes = outcomes_of(many.one(command, now_ms=now_ms))
            assert outcomes == single.ask(*map(command.single, command.jobs), now_ms=now_ms)
            assert accounts.object_bytes - before <= growth_max
            seen.update(type(one).__name__ for one in outcomes)
        else:
            other = other_command(rng, held)
            outcome = many.one(other, now_ms=now_ms)
            assert outcome == single.one(other, now_ms=now_ms)
            held += (
                [(one.job, one.token) for one in outcome.jobs] if type(outcome) is Reserved else []
            )
        assert many.machine.core.events == single.machine.core.events
        if step % 20 == 19:
            assert state_of(many) == state_of(single)
            assert invariants.summary(many.machine) == []
            many.machine, single.machine = reloaded(many.machine), reloaded(single.machine)
    refusal = {
        "none": "JobPut",
        "quota": "MemoryUsed",
        "role": "MemoryShareUsed",
        "jobs": "QueueFull",
    }[limit]
    assert at_once
    assert seen[refusal]


def test_the_outcome_of_plain_jobs_is_one_run() -> None:
    """It is kept for the slot of each producer."""
    jobs = tuple(
        NewJob(0, b"x", key=f"k{at}", at_ms=9_999 - at) for at in range(limits.JOBS_PER_PUT_MAX)
    )
    assert Drive().one(PutJobs("t", PLAIN, jobs)) == JobsPut(
        (SameOutcomes(1_000, JobPut(1, "t", "delayed")),)
    )


def test_a_waiting_worker_gets_its_jobs_after_the_command() -> None:
    drive = Drive()
    drive.one(ReserveJobs(("t",), limit=2, wait_ms=1_000))
    options = JobOptions(), JobOptions(priority=-1)
    _, reserved = drive.ask(
        PutJobs("t", options, (NewJob(0, b"a"), NewJob(0, b"b"), NewJob(1, b"c")))
    )
    assert type(reserved) is Reserved
    assert [one.body for one in reserved.jobs] == [b"c", b"a"]


def test_jobs_beyond_the_steps_of_a_request_are_refused() -> None:
    drive, invalid = Drive(), (InvalidJob(0, None, "large"), InvalidJob(999, None, "large"))
    command = PutJobs("t", (JobOptions(group="g"),), (NewJob(0, b"x"),) * 998, invalid)
    outcomes = outcomes_of(drive.one(command))
    stored = len(drive.machine.jobs)
    assert limits.JOBS_PER_PUT_ASSURED < stored < 998
    # Its position in the request is after the first invalid job.
    assert outcomes[stored:] == [TooMuchWork("jobs", stored + 1)] * (998 - stored)


def test_the_first_jobs_are_never_too_much_work(monkeypatch: pytest.MonkeyPatch) -> None:
    """The puts that a client combines would lose their order."""
    monkeypatch.setattr(limits, "STEPS_PER_REQUEST", 1)
    outcomes = outcomes_of(Drive().one(PutJobs("t", PLAIN, (NewJob(0, b"x"),) * 101)))
    assert [type(one) for one in outcomes] == [JobPut] * 100 + [TooMuchWork]


def test_the_commands_of_a_batch_share_their_steps() -> None:
    drive, command = Drive(), PutJobs("t", (JobOptions(group="g"),), (NewJob(0, b"x"),) * 300)
    outcome = drive.one(Batch((command,) * 3))
    assert type(outcome) is Batched
    assert len(drive.machine.jobs) < 600


def test_a_repeat_gets_the_same_outcomes_although_little_is_kept() -> None:
    """Otherwise, a few loads that are run again would fill the table of slots for all clients."""
    drive, jobs = Drive(), tuple(NewJob(0, b"", key=f"reminder/{at}") for at in range(500))
    invalid = tuple(InvalidJob(500 + at, "colour", "x" * 400) for at in range(500))
    drive.one(PutJobs("t", PLAIN, jobs))
    command = PutJobs("t", PLAIN, (NewJob(0, b"new"), *jobs[1:]), invalid)
    first = drive.one(command, key="~a:1", fingerprint=b"f")
    assert outcomes_of(first)[-1] == DuplicateKey("t", "reminder/499", 500, "ready")
    assert drive.machine.requests.key_memory < 2_000
    drive.machine = reloaded(drive.machine)
    assert drive.one(command, key="~a:1", fingerprint=b"f") == first
    assert len(drive.machine.jobs) == 501


def test_a_whole_load_can_be_repeated_with_one_request() -> None:
    drive, jobs = (
        Drive(),
        tuple(NewJob(0, b"", key=f"k{at}") for at in range(limits.JOBS_PER_PUT_MAX)),
    )
    drive.one(PutJobs("t", PLAIN, jobs))
    assert {*map(type, outcomes_of(drive.one(PutJobs("t", PLAIN, jobs))))} == {DuplicateKey}


def test_the_runs_of_an_outcome_are_limited() -> None:
    options = JobOptions(), JobOptions(delay_ms=1)
    outcome = Drive().one(PutJobs("t", options, tuple(NewJob(at % 2, b"") for at in range(1_000))))
    assert type(outcome) is JobsPut
    assert len(outcome.runs) <= limits.RUNS_PER_PUT_MAX + 2
    assert type(outcome.runs[-1].first) is TooMuchWork


def test_it_has_each_field_of_a_single_put() -> None:
    fields = {"tube", *JobOptions.__struct_fields__, *NewJob.__struct_fields__} - {"options"}
    assert fields == {*PutJob.__struct_fields__} - {*PutJob.internal}


def test_a_job_must_name_options_that_exist() -> None:
    with pytest.raises(ValueError, match="unknown options"):
        PutJobs("t", PLAIN, (NewJob(1, b""),))
