"""Jobs: a cancel with `running` asks the worker of a reserved job to stop."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from coterie.api.batch import Batch, Batched, BatchRefused
from coterie.api.jobs import (
    CancelJob,
    CancelKey,
    Cancelled,
    DeleteJob,
    DeleteJobs,
    DuplicateKey,
    FailJob,
    JobMoved,
    JobNotFound,
    JobPut,
    PurgeTube,
    ReleaseJob,
    Reserved,
    ReserveJobs,
    Retry,
    ReturnJob,
    SetTube,
    Touched,
    TouchJob,
)
from coterie.api.schedules import BUFFER, RunSchedule
from coterie.api.schema.base import MemoryShareUsed
from coterie.api.sessions import CloseSession, OpenSession
from coterie.machine.machine import Machine
from tests.machine.drive import Drive
from tests.machine.kernel.test_accounts import set_ceiling
from tests.machine.primitives.test_jobs import (
    FAILURE,
    MAIL,
    event_types,
    held,
    ids,
    put,
    seen,
    taken,
)
from tests.machine.primitives.test_schedules import ScheduleDrive, every
from tests.machine.snapshots import reloaded

TTR_MS, TTL_MS, KEEP_MS = 2_000, 3_000, 60_000
STOP = CancelJob(1, running=True)


class Worker:
    """A session that has reserved job 1."""

    def __init__(self, drive: Drive) -> None:
        self.drive = drive
        self.session = drive.one(OpenSession("s", TTL_MS, name="ann")).session
        self.token = taken(drive, session=self.session)[0].token

    def expire(self) -> None:
        """Let the session expire before the TTR is over."""
        self.drive.one(TouchJob(1, self.token), now_ms=TTR_MS - 1)
        self.drive.at(TTL_MS)


End = Callable[[Worker], object]

CANCELLING: dict[str, End] = {
    "release": lambda w: w.drive.one(ReleaseJob(1, w.token)),
    "release with a delay": lambda w: w.drive.one(ReleaseJob(1, w.token, delay_ms=500)),
    "release with an error": lambda w: w.drive.one(ReleaseJob(1, w.token, error=FAILURE)),
    "fail": lambda w: w.drive.one(FailJob(1, w.token, error=FAILURE)),
    "fail with force": lambda w: w.drive.one(FailJob(1, 0, force=True)),
    "undone reserve": lambda w: w.drive.one(ReturnJob(1, w.token)),
    "TTR": lambda w: w.drive.at(TTR_MS),
    "session closed": lambda w: w.drive.one(CloseSession(w.session)),
    "session expired": Worker.expire,
}
FINISHING: dict[str, End] = {
    "delete": lambda w: w.drive.one(DeleteJob(1, w.token)),
    "delete of several": lambda w: w.drive.one(DeleteJobs("mail", ((1, w.token),))),
}
ENDS = CANCELLING | FINISHING | {"purge": lambda w: w.drive.one(PurgeTube("mail", "reserved"))}


@pytest.fixture
def drive() -> Drive:
    return Drive()


@pytest.mark.parametrize("command", [STOP, CancelKey("mail", "k", running=True)])
def test_each_later_touch_has_the_request(drive: Drive, command: CancelJob | CancelKey) -> None:
    """A repeat has the same outcome, but no second event. A cancel without `running` changes nothing."""
    job, token = held(drive, key="k", ttr_ms=TTR_MS)
    plain = Cancelled(job, False, "reserved", TTR_MS, cancel_requested=False)
    assert drive.one(CancelJob(job)) == plain
    assert drive.one(TouchJob(job, token)) == Touched(job, "mail", TTR_MS, cancel_requested=False)
    for events in ["cancel_requested"], []:
        assert drive.one(command) == Cancelled(job, False, "reserved", TTR_MS, True)
        assert event_types(drive) == events
    assert drive.one(CancelJob(job)) == plain
    for now_ms in range(1_000, 5 * TTR_MS, 1_000):
        assert drive.one(TouchJob(job, token), now_ms=now_ms) == Touched(job, "mail", TTR_MS, True)
    assert (seen(drive, job).state, seen(drive, job).cancel_requested) == ("reserved", True)


def test_a_job_that_is_not_reserved_is_cancelled_at_once(drive: Drive) -> None:
    drive.one(put())
    assert drive.one(STOP) == Cancelled(1, True, "gone", None, cancel_requested=False)
    assert drive.one(STOP) == Cancelled(1, False, "gone", None, cancel_requested=False)


def test_a_cancel_for_another_tube_requests_nothing(drive: Drive) -> None:
    held(drive)
    assert drive.one(CancelJob(1, "pics", running=True)) == JobNotFound(1, "pics")
    assert not seen(drive, 1).cancel_requested


@pytest.mark.parametrize("end", CANCELLING | FINISHING)
def test_only_a_delete_makes_the_job_done(drive: Drive, end: str) -> None:
    """No other end counts a failure, although one would give the job up. The request survives a snapshot."""
    drive.one(put(ttr_ms=TTR_MS, keep_ms=KEEP_MS, retry=Retry(1)))
    worker = Worker(drive)
    drive.one(STOP)
    drive.machine = reloaded(drive.machine)
    outcome = ENDS[end](worker)
    if isinstance(outcome, JobMoved):
        assert outcome == JobMoved(1, "mail", "cancelled")
    views = drive.machine.jobs.views
    job = views.finished(1, drive.machine.now_ms)
    assert job is not None
    assert job.state == ("done" if end in FINISHING else "cancelled")
    assert (job.failures, job.timeouts, job.last_error, job.cancel_requested) == (0, 0, None, False)
    assert (views.totals().jobs, views.totals().timeouts) == (0, 0)
    assert [what for what in event_types(drive) if what not in {"closed", "expired"}] == [
        "deleted" if end in FINISHING else "cancelled"
    ]


@pytest.mark.parametrize("end", ENDS)
def test_the_end_frees_the_tube_and_all_memory(drive: Drive, end: str) -> None:
    drive.principal = "p"
    drive.one(put(ttr_ms=TTR_MS, key="k", group="g"))
    worker = Worker(drive)
    drive.one(STOP)
    ENDS[end](worker)
    assert not drive.machine.jobs.store.tubes
    reloaded(drive.machine)  # It counts the memory again.


@pytest.mark.parametrize("end", ENDS)
def test_the_key_and_the_group_are_free_only_at_the_end(drive: Drive, end: str) -> None:
    """A waiting worker then gets the next job of the group at once."""
    drive.ask(SetTube("mail", 1), put(ttr_ms=TTR_MS, key="k", group="g"), put(group="g"))
    worker = Worker(drive)
    drive.ask(ReserveJobs(MAIL, wait_ms=60_000), node="n2")
    drive.one(STOP)
    assert drive.one(put(key="k")) == DuplicateKey("mail", "k", 1, "reserved")
    assert seen(drive, 2).blocked_by == 1
    ENDS[end](worker)
    outcome = drive.resolved(node="n2", seq=1)
    assert isinstance(outcome, Reserved)
    assert ids(list(outcome.jobs)) == [2]
    assert drive.one(put(key="k")) == JobPut(3, "mail", "ready")


def test_a_replacement_takes_the_key_but_not_the_request(drive: Drive) -> None:
    job, token = held(drive, key="k")
    drive.ask(STOP, put(key="k", replace=True))
    assert drive.one(ReleaseJob(job, token)) == JobMoved(job, "mail", "cancelled")
    (new,) = taken(drive)
    assert (new.key, seen(drive, new.job).cancel_requested) == ("k", False)


@pytest.mark.parametrize("end", CANCELLING)
def test_a_cancelled_run_is_the_last_run_of_its_schedule(end: str) -> None:
    """It is not a failure, and the buffered run starts only after it."""
    drive = ScheduleDrive(Machine())
    drive.ask(every(BUFFER, ttr_ms=TTR_MS), RunSchedule("a"), RunSchedule("a"))
    worker = Worker(drive)
    drive.one(STOP)
    assert [(run.job, run.cancel_requested) for run in drive.schedule().runs] == [(1, True)]
    ENDS[end](worker)
    schedule = drive.schedule()
    assert schedule.last_run is not None
    assert (schedule.last_run.result, schedule.last_run.worker) == ("cancelled", "ann")
    assert schedule.last_error is None
    assert [run.job for run in schedule.runs] == [2]


def test_an_atomic_batch_requests_the_cancel_only_if_it_succeeds(drive: Drive) -> None:
    held(drive)
    assert isinstance(drive.one(Batch((STOP, CancelJob(9)), atomic=True)), BatchRefused)
    assert not seen(drive, 1).cancel_requested
    assert isinstance(drive.one(Batch((STOP, put()), atomic=True)), Batched)
    assert seen(drive, 1).cancel_requested


def test_a_request_makes_no_room_for_another_job(drive: Drive) -> None:
    """The job stays until its worker has stopped. But a client at its memory limit can request the cancel."""
    drive.principal = "ann"
    held(drive, name="a name that makes this job larger than the next one")
    set_ceiling(drive, "ann", 1)
    outcome = drive.one(Batch((STOP, put()), atomic=True))
    assert isinstance(getattr(outcome, "refusal", outcome), MemoryShareUsed)
    drive.one(STOP)
    assert seen(drive, 1).cancel_requested
