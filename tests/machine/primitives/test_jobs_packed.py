"""Jobs that wait as records: which ones are packed, and that nothing is lost with it.

`test_jobs_model.py`, the swarm and the simulator check all rules of jobs with packed ones.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import asdict, replace

from coterie.api import limits
from coterie.api.batch import Batch, Batched
from coterie.api.failures import TYPE_NOT_STORED, Failure, LastError
from coterie.api.jobs import (
    FailJob,
    JobPut,
    KickJob,
    PurgeTube,
    PutJob,
    ReleaseJob,
    Reserved,
    ReserveJobs,
    Retry,
)
from coterie.api.schema.base import QueueFull
from coterie.client.rpc.batches import COMMANDS_MAX
from coterie.machine.invariants import summary
from coterie.machine.kernel.parts import parts_of
from coterie.machine.machine import Machine
from coterie.machine.primitives.jobs.store import JobStore
from coterie.machine.primitives.jobs.table import JobTable
from coterie.machine.primitives.jobs.tubes import (
    FAILED,
    READY,
    RETRYING,
    Job,
    JobCounters,
)
from coterie.wire import snapshot
from tests.machine.drive import Drive
from tests.machine.snapshots import reloaded

HOUR = 3_600_000
QUOTA = 2 << 20


@pytest.fixture
def drive(monkeypatch: pytest.MonkeyPatch) -> Drive:
    """A state that packs every job that it can."""
    monkeypatch.setattr(limits, "UNPACKED_JOBS_MAX", 0)
    drive = Drive()
    drive.wall_ms = 1_800_000_000_000
    return drive


def store_of(drive: Drive) -> JobStore:
    return drive.machine.jobs.store


def fail(drive: Drive, job: int, error_type: str) -> None:
    drive.one(FailJob(job, 0, error=Failure(error_type), force=True))


def job_with_values(store: JobStore) -> Job:
    """Return a job that can be packed, with a different value in each field."""
    values = {name: 100 + at for at, name in enumerate(JobCounters.__struct_fields__)}
    error = LastError("KeyError", "ü", "w", 77)
    texts = {"last_error": error, "traceback": "line 1", "waits_for_run": True}
    history = JobCounters(**values | texts)  # type: ignore[arg-type]
    return Job(
        7, store.tube("t", "ann"), b"\xff", False, "k", -3, 11, 12, 13, 14, 2**47, -16, "ann",
        history=history, at_ms=17, keep_ms=18, name="n", retry=Retry(max_failures=1, delay_ms=None, delay_max_ms=2),
    )  # fmt: skip


@pytest.mark.parametrize("state", [READY, RETRYING, FAILED])
def test_a_record_keeps_every_field(drive: Drive, state: int) -> None:
    """If this fails for a new field of `Job`, add that field to `PackedJob`."""
    store = store_of(drive)
    job = job_with_values(store)
    marks: dict[int, Callable[[], None]] = {
        READY: job.mark_ready,
        RETRYING: lambda: job.mark_delayed(19, RETRYING),
        FAILED: lambda: job.mark_failed(20),
    }
    marks[state]()
    defaults = asdict(Job(*[None] * 12))  # type: ignore[arg-type]
    unset = {name for name, value in asdict(job).items() if value == defaults[name]}
    assert unset - {"state"} == {"reservation", "group", "schedule"}, "jobs with these stay objects"
    store.add(job)
    store.jobs.pack(job)
    assert not store.jobs.objects
    assert asdict(store.jobs[7]) == asdict(job)


def test_a_finished_job_keeps_every_field(drive: Drive) -> None:
    """If this fails for a new field of `Job`, add that field to `FinishedJob`, and copy it in `keep`."""
    store = store_of(drive)
    job = replace(job_with_values(store), group="g")
    store.finished.keep(job, "done")
    # These describe a job that still waits or runs.
    ended = {"shift_ms", "entry", "reservation", "at_ms", "retry", "schedule"}
    expected = {name: value for name, value in asdict(job).items() if name not in ended}
    defaults = asdict(Job(*[None] * 12))  # type: ignore[arg-type]
    assert {name for name in expected if expected[name] == defaults[name]} == {"state"}
    finished = asdict(store.finished.by_id[7])
    assert {name: finished[name] for name in expected} == expected | {"tube": "t", "state": "done"}


def test_the_largest_job_that_is_packed_fits_a_record(drive: Drive) -> None:
    wide = "\U0001f600"
    body = bytes(limits.PACKED_BODY_BYTES_MAX)
    drive.one(PutJob("t", body, key=wide * limits.JOB_KEY_LENGTH_MAX))
    error = Failure("E", wide * limits.ERROR_MESSAGE_LENGTH_MAX, wide * limits.NAME_BYTES_MAX)
    traceback = wide * limits.TRACEBACK_LENGTH_MAX
    drive.one(FailJob(1, 0, error=error, traceback=traceback, force=True))
    store = reloaded(drive.machine).jobs.store
    assert not store.jobs.objects
    assert store.jobs[1].counters.traceback == traceback


def test_reserved_jobs_and_those_with_a_group_or_a_large_body_are_objects(drive: Drive) -> None:
    large = bytes(limits.PACKED_BODY_BYTES_MAX + 1)
    drive.ask(PutJob("t", b""), PutJob("t", b""), PutJob("t", b"", group="g"), PutJob("t", large))
    drive.one(ReserveJobs(("t",)))
    jobs = store_of(drive).jobs
    assert (sorted(jobs.objects), [*jobs.records], [*jobs]) == ([1, 3, 4], [2], [1, 2, 3, 4])


def test_a_short_queue_stays_objects_beside_a_backlog() -> None:
    drive = Drive()
    drive.memory_quota = 8 * QUOTA
    for _ in range(30):
        drive.ask(*[PutJob("later", b"", delay_ms=HOUR)] * 100)
    jobs, room = store_of(drive).jobs, parts_of(drive.memory_quota).unpacked
    assert 0.75 * room < jobs.unpacked_bytes < 0.85 * room
    packed = jobs.records.size
    drive.ask(*[PutJob("mail", b"")] * 50, *[PutJob("later", b"")] * 20)
    assert jobs.records.size == packed
    for number in range(100):
        drive.ask(*[PutJob(f"tube-{number}", b"")] * 10)
    assert jobs.unpacked_bytes <= room


def test_the_default_container_keeps_20_000_jobs_as_objects() -> None:
    drive = Drive()
    drive.memory_quota = 768 << 20
    for _ in range(200):
        drive.ask(*[PutJob("t", b"")] * 100)
    assert len(store_of(drive).jobs.objects) == 20_000


def test_a_job_counts_the_same_in_both_forms(monkeypatch: pytest.MonkeyPatch) -> None:
    totals = []
    for most in 0, 100:
        monkeypatch.setattr(limits, "UNPACKED_JOBS_MAX", most)
        drive = Drive()
        drive.ask(*(PutJob("t", b"body", key=f"k{n}", name=f"n{n % 2}") for n in range(5)))
        fail(drive, 1, "KeyError")
        totals.append(drive.machine.core.accounts.by_kind)
    assert totals[0] == totals[1]


def test_only_objects_count_for_the_limit_of_jobs(
    drive: Drive, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "JOBS_MAX", 4)
    drive.principal = "shop"
    assert {*map(type, drive.ask(*[PutJob("t", b"")] * 10))} == {JobPut}
    drive.principal = ""
    outcomes = drive.ask(*[PutJob("t", b"", group="g")] * 5)
    assert [*map(type, outcomes)] == [JobPut] * 4 + [QueueFull]


@pytest.mark.parametrize("atomic", [False, True])
@pytest.mark.parametrize("replaces", [False, True])
def test_the_largest_batch_of_an_sdk_fits_its_budget(
    drive: Drive, atomic: bool, replaces: bool
) -> None:
    put = PutJob("t", b"", name="n", at_ms=drive.wall_ms + HOUR, replace=replaces)
    puts = tuple(replace(put, key=f"k{n}") for n in range(COMMANDS_MAX))
    if replaces:
        drive.ask(*puts)
    before = drive.machine.core.budget.total
    outcome = drive.one(Batch(puts, atomic=atomic))
    assert isinstance(outcome, Batched)
    assert {*map(type, outcome.outcomes)} == {JobPut}
    assert drive.machine.core.budget.total - before <= limits.STEPS_PER_REQUEST


def test_a_snapshot_reads_no_packed_job(drive: Drive, monkeypatch: pytest.MonkeyPatch) -> None:
    drive.ask(*(PutJob("t", b"", key=f"k{n}", delay_ms=n % 2 * HOUR) for n in range(10)))
    fail(drive, 1, "KeyError")
    drive.one(ReserveJobs(("t",)))
    with monkeypatch.context() as patch:
        patch.delattr(JobTable, "_read")
        loaded = Machine.load(snapshot.decode(snapshot.save(drive.machine)))
    assert (len(loaded.jobs), summary(loaded)) == (10, [])


def test_a_damaged_job_is_not_packed_so_that_the_snapshot_notices_it(drive: Drive) -> None:
    drive.one(PutJob("t", b""))
    reserved = drive.one(ReserveJobs(("t",)))
    assert isinstance(reserved, Reserved)
    store_of(drive).jobs[1].keep_ms = None  # type: ignore[assignment]
    drive.one(ReleaseJob(1, reserved.jobs[0].token))
    assert store_of(drive).jobs[1].state == READY
    with pytest.raises(ValueError, match='row "jobs"'):
        list(snapshot.save(drive.machine))


def _add(owner: Any, name: str) -> None:
    setattr(owner, name, getattr(owner, name) + 1)


DAMAGES: dict[str, tuple[Callable[[JobStore], object], str]] = {
    "a date": (lambda s: s.dates.add(5), "indexes of its state"),
    "a queue": (lambda s: s.tubes["t"].ready.add(5), "indexes of its state"),
    "a key": (lambda s: s.tubes["t"].packed_keys.count("k2", 3, -1), "indexes of its state"),
    "a second key": (lambda s: s.tubes["t"].packed_keys.count("k2", 4, 1), "the same key"),
    "a former key": (lambda s: s.tubes["t"].failed_keys.count("x", 1, 1), "indexes of its state"),
    "a retry": (lambda s: s.tubes["t"].retriable.add(5), "indexes of its state"),
    "a failure": (lambda s: s.by_failure.ids.clear(), "indexes of its state"),
    "the order": (lambda s: s.dates.load(bytes(16)), "are sorted"),
    "a record": (lambda s: s.jobs.records.add(9, b"\x90"), "cannot be checked"),
    "a shape": (lambda s: _add(s.shapes.by_number[1], "job_bytes"), "totals of shapes"),
    "the bodies": (lambda s: _add(s, "bytes"), "totals of shapes"),
    "a number": (lambda s: setattr(s.shapes, "last_number", 0), "assigned numbers"),
    "urgent jobs": (lambda s: _add(s.tubes["t"], "urgent"), "totals of tubes"),
    "the health": (lambda s: _add(s.tubes["t"].health, "affected"), "totals of tubes"),
}


@pytest.mark.parametrize("damage", DAMAGES)
def test_the_rules_compare_the_totals_and_indexes_with_the_records(
    drive: Drive, damage: str
) -> None:
    later = drive.wall_ms + HOUR
    drive.ask(*(PutJob("t", b"", key=f"k{n}", at_ms=n % 2 * later) for n in range(6)))
    fail(drive, 1, "KeyError")
    assert summary(drive.machine) == []
    change, rule = DAMAGES[damage]
    change(store_of(drive))
    assert rule in " ".join(summary(Machine.load(drive.machine.dump())))


def test_an_error_type_for_each_job_stays_within_the_room_for_errors(drive: Drive) -> None:
    drive.memory_quota = QUOTA
    for tube in ["t"] * 300 + ["other"]:
        drive.one(PutJob(tube, b""))
    accounts, jobs = drive.machine.core.accounts, store_of(drive).jobs
    before = accounts.object_bytes
    for id in range(1, 300):
        fail(drive, id, f"Error{id}")
    assert accounts.object_bytes == before
    assert accounts.by_kind["errors"] <= parts_of(QUOTA).errors
    assert (jobs[1].error_type, jobs[299].error_type) == ("Error1", TYPE_NOT_STORED)
    # A known type needs no room, and another tube has its own share.
    fail(drive, 300, "Error1")
    fail(drive, 301, "KeyError")
    assert (jobs[300].error_type, jobs[301].error_type) == ("Error1", "KeyError")
    drive.one(KickJob(299))
    assert reloaded(drive.machine).jobs.store.jobs[299].error_type == TYPE_NOT_STORED
    for tube in "t", "t", "other":
        drive.one(PurgeTube(tube))
    assert (accounts.total, store_of(drive).shapes.by_number) == (0, {})


def test_new_error_types_are_stored_when_messages_have_filled_their_room(drive: Drive) -> None:
    """Each tube takes half of the room that is left."""
    drive.memory_quota = QUOTA
    store, error = store_of(drive), Failure("KeyError", "m" * 300)
    for number in range(8):
        for _ in range(300 >> number // 2):
            drive.one(PutJob(f"t{number}", b""))
            drive.one(FailJob(store.last_id, 0, error=error, force=True))
        assert store.jobs[store.last_id].counters.last_error == LastError(
            "KeyError", message="", worker=None, at_ms=drive.wall_ms
        )
    for tube in "t0", "new":
        drive.one(PutJob(tube, b""))
        fail(drive, store.last_id, "ValueError")
        assert store.jobs[store.last_id].error_type == "ValueError"


def test_jobs_with_their_own_names_keep_their_error_types(drive: Drive) -> None:
    drive.memory_quota = QUOTA
    for number in range(500):
        drive.one(PutJob("t", b"", name=f"invoice-{number}"))
    accounts, store = drive.machine.core.accounts, store_of(drive)
    before = accounts.total
    for error_type in "KeyError", "ValueError":
        for id in range(1, 501):
            drive.one(KickJob(id))
            fail(drive, id, error_type)
        assert {job.error_type for job in store.jobs.values()} == {error_type}
    assert reloaded(drive.machine).core.accounts.total == accounts.total == before
