"""Jobs: order, reservations, keys, pauses, failures, limits."""

from __future__ import annotations

import copy
from typing import Any

import pytest
from msgspec.structs import astuple, replace

from coterie.api import limits
from coterie.api.batch import Batch, Batched, BatchRefused
from coterie.api.failures import Failure, LastError
from coterie.api.jobs import (
    CancelJob,
    Cancelled,
    DeleteJob,
    DuplicateKey,
    FailJob,
    JobDeleted,
    JobKicked,
    JobMoved,
    JobNotFound,
    JobPut,
    JobReserved,
    JobView,
    KeepTubes,
    KickJob,
    KickTube,
    NotReserved,
    OneReserved,
    PauseTube,
    PurgeTube,
    PutJob,
    ReleaseJob,
    Reservation,
    Reserved,
    ReserveJob,
    ReserveJobs,
    Retry,
    ReturnJob,
    Touched,
    TouchJob,
    TubeKicked,
    TubePaused,
    TubePurged,
    TubesKept,
)
from coterie.api.schema.base import (
    SESSION_OBJECTS,
    Abandon,
    Abandoned,
    Command,
    Outcome,
    Queued,
    QueueFull,
    SessionExpired,
    StaleToken,
    Withdrawn,
)
from coterie.api.sessions import CloseSession, OpenSession, SessionOpened, SessionWait
from coterie.machine.kernel.entry import LogEntry
from coterie.machine.machine import Machine
from coterie.machine.undo import undo
from coterie.wire import commands
from coterie.wire.cbor import WireError
from tests.machine.drive import Drive, listed, set_steps
from tests.machine.snapshots import encoded_state, load_checked, load_exactly, plain

MAIL = ("mail",)
FAILURE = Failure("ValueError", "no such address")


def put(tube: str = "mail", **more: Any) -> PutJob:
    """Return the command for a simple job."""
    return PutJob(tube, b"work", **more)


def taken(drive: Drive, *tubes: str, **more: Any) -> list[Reservation]:
    """Reserve jobs, and return those that were available."""
    outcome = drive.one(ReserveJobs(tubes or MAIL, **more))
    assert isinstance(outcome, Reserved)
    return list(outcome.jobs)


def reserved(outcome: Outcome) -> tuple[Reservation, ...]:
    """Return the reserved jobs of an outcome."""
    assert isinstance(outcome, Reserved)
    return outcome.jobs


def ids(jobs: list[Reservation]) -> list[int]:
    """Return the ids of the reserved jobs."""
    return [job.job for job in jobs]


def held(drive: Drive, **more: Any) -> tuple[int, int]:
    """Put and reserve a job, and return its id and token."""
    drive.one(put(**more))
    (job,) = taken(drive)
    return job.job, job.token


def seen(drive: Drive, job: int) -> JobView:
    """Return the view of a job."""
    info = drive.machine.jobs.views.job(job, drive.machine.now_ms)
    assert info is not None
    return info


def event_types(drive: Drive) -> list[str]:
    """Return the events of the last entry."""
    return [event.what for event in drive.machine.core.events]


class TestOrder:
    def test_jobs_are_ordered_by_priority_and_id(self) -> None:
        """Over all requested tubes, as in beanstalkd."""
        drive = Drive()
        drive.ask(put(priority=5), put("pics", priority=-1), put(priority=5), put(priority=0))
        jobs = taken(drive, "mail", "pics", "none", limit=9)
        assert ids(jobs) == [2, 4, 1, 3]
        assert [job.token for job in jobs] == sorted(job.token for job in jobs)

    def test_a_released_job_precedes_newer_ones(self) -> None:
        """Jobs of the same priority are ordered by id."""
        drive = Drive()
        job, token = held(drive)
        drive.ask(put(), ReleaseJob(job, token))
        assert ids(taken(drive, limit=2)) == [1, 2]

    def test_delayed_jobs_become_ready_in_time(self) -> None:
        """In order of time and id."""
        drive = Drive()
        drive.ask(put(delay_ms=50), put(delay_ms=20), put(delay_ms=20), now_ms=0)
        assert drive.machine.next_deadline_ms() == 20
        assert taken(drive) == []
        drive.at(19)
        assert taken(drive) == []
        drive.at(20)
        assert ids(taken(drive, limit=9)) == [2, 3]
        drive.at(50)
        assert ids(taken(drive)) == [1]

    def test_many_due_jobs_are_spread_over_entries(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """The others follow in the next entries."""
        drive = Drive()
        drive.ask(*(put(delay_ms=10) for _ in range(5)), now_ms=0)
        set_steps(monkeypatch, 20)
        counts = []
        for now_ms in (10, 10, 11):
            drive.at(now_ms)
            counts.append(drive.machine.jobs.views.totals().ready)
        assert counts == [2, 4, 5]
        assert drive.machine.next_deadline_ms() is None


class TestWaiting:
    def test_a_wait_for_several_tubes_ends_with_a_job(self) -> None:
        """It leaves all queues."""
        drive = Drive()
        drive.one(ReserveJobs(("a", "b"), wait_ms=100), now_ms=0)
        drive.one(put("b"))
        assert drive.machine.jobs.views.tube("a", 0) is None
        drive.one(put("a"))
        assert drive.machine.jobs.views.totals().ready == 1

    def test_a_session_lists_its_waits(self) -> None:
        """With the position in each queue."""
        drive = Drive()
        (session,) = drive.open(1000, now_ms=0)
        drive.ask(ReserveJobs(("b",), wait_ms=50), ReserveJobs(("a", "b"), session, wait_ms=50))
        info = drive.machine.sessions.view(session, 0)
        assert info is not None
        assert info.waits == [SessionWait("tube", "a", 1), SessionWait("tube", "b", 2)]

    def test_a_disconnected_client_gets_no_job(self) -> None:
        drive = Drive()
        drive.ask(*[ReserveJobs(MAIL, wait_ms=100)] * 2, now_ms=0)
        assert drive.ask(Abandon(1)) == [Withdrawn(), Abandoned()]
        drive.one(put())
        assert [seq for _, seq, outcome in drive.outcomes if isinstance(outcome, Reserved)] == [2]

    def test_the_end_of_a_session_ends_its_waits(self) -> None:
        """Even if a job is due at the same time."""
        drive = Drive()
        (session,) = drive.open(50, now_ms=0)
        drive.ask(ReserveJobs(MAIL, session, wait_ms=500), put(delay_ms=50))
        assert drive.at(50) == [SessionExpired(session)]
        assert seen(drive, 1).state == "ready"

    def test_a_waiter_gets_up_to_its_limit(self) -> None:
        """Of the jobs that are ready at that time."""
        drive = Drive()
        drive.ask(put(), put(), put(), PauseTube("mail", 10), now_ms=0)
        drive.one(ReserveJobs(MAIL, limit=2, wait_ms=100))
        (outcome,) = drive.at(10)
        assert isinstance(outcome, Reserved)
        assert ids(list(outcome.jobs)) == [1, 2]


class TestReservation:
    def test_a_job_has_one_worker(self) -> None:
        """All operations need the token of the current reservation."""
        drive = Drive()
        job, token = held(drive, ttr_ms=1000)
        assert taken(drive) == []
        assert drive.one(ReserveJob(job)) == JobReserved(
            job, session=None, reserved_for_ms=0, expires_in_ms=1000
        )
        assert drive.one(DeleteJob(job)) == JobReserved(
            job, session=None, reserved_for_ms=0, expires_in_ms=1000
        )
        assert drive.one(KickJob(job)) == JobReserved(
            job, session=None, reserved_for_ms=0, expires_in_ms=1000
        )
        for command in held_commands(job, token + 5):
            assert drive.one(command) == StaleToken(str(job), token + 5, 0, "job")

    def test_a_reservation_expires(self) -> None:
        """The job is ready again, and the old token is invalid."""
        drive = Drive()
        job, token = held(drive, ttr_ms=1000)
        drive.at(999)
        assert seen(drive, job).time_left_ms == 1
        drive.at(1000)
        assert (seen(drive, job).state, seen(drive, job).timeouts) == ("ready", 1)
        assert "timed_out" in event_types(drive)
        for command in held_commands(job, token):
            assert drive.one(command) == NotReserved(job, token, "ready")
        (again,) = taken(drive)
        assert again.attempt == 2
        for command in held_commands(job, token):
            assert drive.one(command) == StaleToken(str(job), token, 0, "job")

    def test_a_touch_restarts_the_ttr(self) -> None:
        drive = Drive()
        job, token = held(drive, ttr_ms=1000)
        assert drive.one(TouchJob(job, token), now_ms=900) == Touched(job, "mail", 1000)
        drive.at(1899)
        assert seen(drive, job).state == "reserved"
        drive.at(1900)
        assert seen(drive, job).state == "ready"

    def test_the_minimum_ttr_is_a_second(self) -> None:
        """As in beanstalkd, 0 means 1."""
        drive = Drive()
        drive.one(put(ttr_ms=0))
        assert taken(drive)[0].ttr_ms == 1000

    def test_a_deleted_job_is_gone(self) -> None:
        """Its id is not reused."""
        drive = Drive()
        job, token = held(drive)
        assert drive.one(DeleteJob(job, token)) == JobDeleted(job, "mail")
        for command in held_commands(job, token):
            assert drive.one(command) == JobNotFound(job)
        assert drive.one(put()) == JobPut(job + 1, "mail", "ready")

    def test_delete_without_a_reservation(self) -> None:
        """No token is needed."""
        drive = Drive()
        job, token = held(drive)
        drive.ask(FailJob(job, token), put(delay_ms=10), put())
        for number in (1, 2, 3):
            assert drive.one(DeleteJob(number)) == JobDeleted(number, "mail")

    def test_release_with_priority_and_delay(self) -> None:
        """It is counted."""
        drive = Drive()
        job, token = held(drive)
        assert drive.one(ReleaseJob(job, token, priority=7, delay_ms=100)) == JobMoved(
            job, "mail", "delayed", 100
        )
        info = seen(drive, job)
        assert (info.priority, info.delay_ms, info.releases) == (7, 100, 1)
        drive.at(100)
        (again,) = taken(drive)
        drive.one(ReleaseJob(job, again.token))
        assert (seen(drive, job).priority, seen(drive, job).delay_ms) == (7, 0)

    def test_reserve_a_specific_job(self) -> None:
        """Also if it is delayed or buried, or its tube is paused."""
        drive = Drive()
        drive.ask(put(delay_ms=1000), PauseTube("mail", 10_000), now_ms=0)
        outcome = drive.one(ReserveJob(1))
        assert isinstance(outcome, OneReserved)
        drive.one(FailJob(1, outcome.reservation.token))
        assert isinstance(drive.one(ReserveJob(1)), OneReserved)
        assert drive.one(ReserveJob(2)) == JobNotFound(2)
        drive.at(1000)
        assert seen(drive, 1).state == "reserved"

    def test_an_undelivered_reservation_is_undone(self) -> None:
        """It leaves no trace."""
        drive = Drive()
        job, token = held(drive)
        assert drive.one(ReturnJob(job, token)) == JobMoved(job, "mail", "ready")
        assert seen(drive, job).attempts == 0
        assert taken(drive)[0].attempt == 1

    def test_undo_affects_only_the_undelivered_reservation(self) -> None:
        """For all jobs of the outcome, but not for later reservations."""
        drive = Drive()
        drive.ask(put(), put(), put())
        answers = [drive.one(ReserveJobs(MAIL, limit=2)), drive.one(ReserveJob(3))]
        drive.one(DeleteJob(1, next(iter(reserved(answers[0]))).token))
        made = [command for answer in answers for command in undo(answer)]
        assert [type(outcome) for outcome in drive.ask(*made)] == [JobNotFound, JobMoved, JobMoved]
        assert ids(taken(drive, limit=9)) == [2, 3]


def held_commands(job: int, token: int) -> list[Command]:
    """Return all commands that need a token."""
    return [
        DeleteJob(job, token),
        ReleaseJob(job, token),
        FailJob(job, token),
        TouchJob(job, token),
        ReturnJob(job, token),
    ]


class TestBuried:
    def test_kick_buried_jobs_in_order(self) -> None:
        """Delayed jobs are only kicked if no job is buried."""
        drive = Drive()
        drive.ask(put(), put(), put(delay_ms=900), put(delay_ms=800), now_ms=0)
        first, second = taken(drive, limit=2)
        drive.ask(FailJob(second.job, second.token, 3), FailJob(first.job, first.token))
        assert seen(drive, 2).priority == 3
        assert drive.one(KickTube("mail", 1)) == TubeKicked("mail", kicked=1, left=1)
        assert (seen(drive, 2).state, seen(drive, 1).state) == ("ready", "failed")
        assert drive.one(KickTube("mail", 9)) == TubeKicked("mail", kicked=1, left=0)
        assert drive.one(KickTube("mail", 1)) == TubeKicked("mail", kicked=1, left=1)
        assert (seen(drive, 4).state, seen(drive, 3).state) == ("ready", "delayed")
        assert drive.one(KickTube("none", 1)) == TubeKicked("none", 0)

    def test_kick_a_job(self) -> None:
        """A ready one does not change."""
        drive = Drive()
        drive.one(put(delay_ms=100))
        assert drive.one(KickJob(1)) == JobKicked(1, "mail", True)
        assert drive.one(KickJob(1)) == JobKicked(1, "mail", False)
        assert drive.one(KickJob(2)) == JobNotFound(2)
        assert seen(drive, 1).manual_retries == 1
        assert drive.machine.next_deadline_ms() is None

    def test_kick_is_limited(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """And returns the number of jobs."""
        monkeypatch.setattr(limits, "STEPS_PER_REQUEST", 20)
        drive = Drive()
        drive.ask(*[put(delay_ms=10)] * 3)
        assert drive.one(KickTube("mail", 2**32)) == TubeKicked("mail", kicked=2, left=1)
        assert drive.one(KickTube("mail", 2**32)) == TubeKicked("mail", kicked=1, left=0)


class TestPurge:
    def test_purge_deletes_jobs_in_steps(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """Other tubes do not change."""
        monkeypatch.setattr(limits, "STEPS_PER_REQUEST", 40)
        drive = Drive()
        job, token = held(drive, key="k")
        drive.ask(*[put(delay_ms=10)] * 3, put(), put("pics"))
        assert drive.one(PurgeTube("mail")) == TubePurged("mail", purged=3, left=2)
        assert event_types(drive) == ["purged"] * 3
        assert drive.one(TouchJob(job, token)) == Touched(job, "mail", 60_000)
        assert drive.one(PurgeTube("mail")) == TubePurged("mail", purged=2, left=0)
        # The worker loses its job, and the key can be used again.
        assert drive.one(TouchJob(job, token)) == JobNotFound(job)
        assert drive.one(PurgeTube("mail")) == TubePurged("mail", purged=0, left=0)
        assert list(drive.machine.jobs.store.tubes) == ["pics"]
        assert isinstance(drive.one(put(key="k")), JobPut)

    def test_purge_jobs_in_one_state(self) -> None:
        """A session gets an event for each lost job."""
        drive = Drive()
        (session,) = drive.open(60_000)
        drive.ask(put(), put(), put(delay_ms=10))
        taken(drive, session=session)
        before = drive.machine.sessions.get(session)
        assert before is not None
        revision = before.holds_revision
        assert drive.one(PurgeTube("mail", "reserved")) == TubePurged("mail", purged=1, left=0)
        assert (before.owned, before.holds_revision) == ({}, revision + 1)
        tube = drive.machine.jobs.views.tube("mail", 0)
        assert tube is not None
        assert (tube.ready, tube.delayed, tube.reserved) == (1, 1, 0)


class TestCancel:
    def test_a_cancelled_job_is_not_reserved(self) -> None:
        """Also if there is a waiter."""
        drive = Drive()
        drive.ask(put(delay_ms=10), ReserveJobs(MAIL, wait_ms=100), now_ms=0)
        assert drive.one(CancelJob(1)) == Cancelled(
            1, cancelled=True, state="gone", expires_in_ms=None
        )
        assert drive.at(10) == []
        assert drive.one(CancelJob(1)) == Cancelled(
            1, cancelled=False, state="gone", expires_in_ms=None
        )
        assert drive.one(CancelJob(77)) == Cancelled(
            77, cancelled=False, state="gone", expires_in_ms=None
        )


class TestDeadLetter:
    def test_only_failed_attempts_count(self) -> None:
        """For all ways in which the last reservation can end."""
        drive = Drive()
        ended = {}
        for name, ends in (
            ("released", lambda job, token, _: ReleaseJob(job, token, delay_ms=50)),
            ("failed", lambda job, token, _: ReleaseJob(job, token, error=FAILURE)),
            ("returned", lambda job, token, _: ReturnJob(job, token)),
            ("closed", lambda _job, _token, session: CloseSession(session)),
            ("expired", lambda *_: None),
        ):
            (session,) = drive.open(500)
            drive.one(put(retry=Retry(2)))
            (job,) = taken(drive)
            drive.one(ReleaseJob(job.job, job.token, error=FAILURE, delay_ms=0))
            (job,) = taken(drive, session=session)
            drive.one(ends(job.job, job.token, session) or put("other"))
            drive.at(drive.machine.now_ms + 500)
            info = seen(drive, job.job)
            ended[name] = (info.state, info.attempts, info.failures)
            drive.one(CancelJob(job.job))
        assert ended == {
            "released": ("ready", 2, 1),
            "failed": ("failed", 2, 2),
            "returned": ("ready", 1, 1),
            "closed": ("ready", 2, 1),
            "expired": ("failed", 2, 2),
        }


class TestFailures:
    def test_a_job_has_its_last_error(self) -> None:
        """The worker is named by the error, or by name or id of its session."""
        drive = Drive()
        named = drive.one(OpenSession("a", 60_000, "ann"))
        unnamed = drive.one(OpenSession("b", 60_000))
        assert isinstance(named, SessionOpened)
        assert isinstance(unnamed, SessionOpened)
        drive.one(put())
        workers = []
        for session, error in (
            (None, FAILURE),
            (named.session, FAILURE),
            (unnamed.session, FAILURE),
            (named.session, replace(FAILURE, worker="pod 7")),
        ):
            (job,) = taken(drive, session=session)
            drive.one(ReleaseJob(job.job, job.token, delay_ms=0, error=error))
            last = seen(drive, 1).last_error
            assert last is not None
            assert (last.type, last.message) == (FAILURE.type, FAILURE.message)
            workers.append(last.worker)
        assert workers == [None, "ann", unnamed.session, "pod 7"]
        (job,) = taken(drive)
        assert (job.attempt, job.failures) == (5, 4)

    def test_an_expired_reservation_is_a_failed_attempt(self) -> None:
        """Also if the session expired."""
        drive = Drive()
        held(drive, ttr_ms=2_000)
        drive.at(2_000)
        late = seen(drive, 1).last_error
        (session,) = drive.open(500)
        taken(drive, session=session)
        drive.at(2_500)
        assert late == LastError(
            "time_to_run_exceeded",
            "not finished within its time-to-run; its worker may have died",
            worker=None,
            at_ms=0,
        )
        assert seen(drive, 1).last_error == LastError(
            "session_expired", "the session of its worker expired", session, 0
        )
        assert seen(drive, 1).failures == 2

    def test_failures_count_from_the_last_manual_retry(self) -> None:
        """The job still shows all of them, and its last error."""
        drive = Drive()
        job, token = held(drive, retry=Retry(2))
        drive.one(FailJob(job, token, error=FAILURE, force=True))
        drive.one(KickJob(job))
        for failures in (0, 1):
            (again,) = taken(drive)
            assert again.failures == failures
            drive.one(ReleaseJob(job, again.token, delay_ms=0, error=FAILURE))
        assert seen(drive, job).state == "failed"
        info = seen(drive, job)
        assert (info.failures, info.last_error) == (3, LastError(*astuple(FAILURE), 0))

    def test_a_buried_job_keeps_its_error(self) -> None:
        drive = Drive()
        job, token = held(drive)
        drive.one(FailJob(job, token, error=FAILURE))
        info = seen(drive, job)
        assert (info.tube, info.state, info.failures) == ("mail", "failed", 1)
        assert info.last_error == LastError(*astuple(FAILURE), 0)

    def test_an_error_counts_for_the_size_of_its_job(self) -> None:
        drive = Drive()
        job, token = held(drive)
        empty = drive.machine.jobs.store.bytes
        for message in ("é" * 500, "e" * 10):
            drive.one(ReleaseJob(job, token, delay_ms=0, error=Failure("E", message)))
            assert drive.machine.jobs.store.bytes == empty + 1 + len(message.encode())
            (one,) = taken(drive)
            token = one.token
        drive.one(DeleteJob(job, token))
        assert drive.machine.jobs.store.bytes == 0


class Clocks:
    """A state machine with a wall clock, which can be wrong, and with time without a leader."""

    START_MS = 1_800_000_000_000

    def __init__(self) -> None:
        self.drive = Drive()
        self.ahead_ms = 0
        self.at(0)

    def at(self, now_ms: int) -> None:
        """Apply an entry at this cluster time."""
        self.drive.wall_ms = self.START_MS + now_ms + self.ahead_ms
        self.drive.at(now_ms)

    def ready_at(self, job: int) -> int:
        """Return the cluster time at which a job becomes ready."""
        machine = self.drive.machine
        while seen(self.drive, job).state == "delayed":
            due_ms, wall_ms = machine.next_deadline_ms(), machine.next_wall_ms()
            assert due_ms is not None
            if wall_ms is not None:
                due_ms = min(due_ms, wall_ms - self.START_MS - self.ahead_ms)
            self.at(max(due_ms, machine.now_ms))
        return machine.now_ms


YEAR_MS = 366 * 86_400_000


class TestDate:
    def test_a_job_becomes_ready_at_its_date(self) -> None:
        """Immediately if the date has passed."""
        clocks = Clocks()
        clocks.drive.ask(put(at_ms=clocks.START_MS + 70_000), put(at_ms=clocks.START_MS))
        info = seen(clocks.drive, 1)
        assert (info.state, info.at_ms) == ("delayed", clocks.START_MS + 70_000)
        assert (info.time_left_ms, info.delay_ms) == (70_000, 70_000)
        assert seen(clocks.drive, 2).state == "ready"
        assert clocks.ready_at(1) == 70_000
        assert seen(clocks.drive, 1).at_ms is None

    @pytest.mark.parametrize(
        ("put_with", "outage_ms", "ready_ms"),
        [
            ({"at_ms": Clocks.START_MS + 60_000}, 20_000, 42_000),
            ({"at_ms": Clocks.START_MS + 60_000}, 100_000, 1_000),
            ({"delay_ms": 60_000, "counts_downtime": True}, 20_000, 42_000),
            ({"delay_ms": 60_000, "counts_downtime": True}, 100_000, 1_000),
            # The clocks of two leaders differ slightly.
            ({"delay_ms": 60_000, "counts_downtime": True}, 2_000, 60_000),
            ({"delay_ms": 60_000}, 100_000, 60_000),
        ],
    )
    def test_time_without_a_leader_counts(
        self, put_with: dict[str, Any], outage_ms: int, ready_ms: int
    ) -> None:
        """Cluster time does not advance, but wall time does."""
        clocks = Clocks()
        clocks.drive.one(put(**put_with))
        clocks.at(1_000)
        clocks.ahead_ms = outage_ms
        clocks.at(1_000)
        assert clocks.ready_at(1) == ready_ms

    @pytest.mark.parametrize("ahead_ms", [-YEAR_MS, -3_600_000, 3_600_000, YEAR_MS])
    def test_a_wrong_clock_does_not_delay_jobs(self, ahead_ms: int) -> None:
        """Neither existing nor new ones."""
        clocks = Clocks()
        clocks.drive.one(put(at_ms=clocks.START_MS + 20_000))
        clocks.drive.one(put(delay_ms=20_000, counts_downtime=True))
        clocks.ahead_ms = ahead_ms
        clocks.at(2_000)
        clocks.drive.one(put(at_ms=clocks.START_MS + 20_000))
        clocks.drive.one(put(delay_ms=18_000, counts_downtime=True))
        clocks.at(4_000)
        clocks.ahead_ms = 0
        clocks.at(4_001)
        assert max(clocks.ready_at(job) for job in (1, 2, 4)) <= 20_000
        assert clocks.ready_at(3) <= 20_000 + limits.JOB_DATE_MARGIN_MS

    def test_jobs_by_due_time_keep_their_order(self) -> None:
        """Those that were due during an outage precede new ones."""
        clocks = Clocks()
        clocks.drive.one(put(delay_ms=60_000, counts_downtime=True))
        clocks.ahead_ms = 100_000
        clocks.at(0)
        clocks.drive.one(put())
        assert ids(taken(clocks.drive, limit=9)) == [1, 2]

    def test_many_jobs_with_the_same_date_are_spread_over_entries(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        set_steps(monkeypatch, 20)
        clocks = Clocks()
        for _ in range(5):
            clocks.drive.one(put(delay_ms=60_000, counts_downtime=True))
        clocks.ahead_ms = 100_000
        counts = []
        for _ in range(3):
            clocks.at(1_000)
            counts.append(clocks.drive.machine.jobs.views.totals().ready)
        assert counts == [2, 4, 5]


class TestPause:
    def test_a_paused_tube_has_no_reservations(self) -> None:
        """Other operations are possible, including reserving by id."""
        drive = Drive()
        assert drive.one(PauseTube("mail", 100), now_ms=0) == TubePaused("mail", 100)
        drive.ask(put(), put(), put(delay_ms=10))
        assert taken(drive) == []
        assert isinstance(drive.one(ReserveJobs(MAIL, wait_ms=1000)), Queued)
        assert drive.one(DeleteJob(1)) == JobDeleted(1, "mail")
        assert drive.one(KickTube("mail", 5)) == TubeKicked("mail", 1)
        (outcome,) = drive.at(100)
        assert isinstance(outcome, Reserved)
        assert ids(list(outcome.jobs)) == [2]

    def test_a_pause_can_be_changed(self) -> None:
        drive = Drive()
        drive.ask(put(), PauseTube("mail", 100), PauseTube("mail", 500), now_ms=0)
        drive.at(100)
        assert taken(drive) == []
        assert drive.one(PauseTube("mail", 0)) == TubePaused("mail", 0)
        assert len(taken(drive)) == 1
        info = drive.machine.jobs.views.tube("mail", 100)
        assert info is not None
        assert info.pauses == 3

    def test_a_pause_keeps_an_empty_tube(self) -> None:
        """Until it ends."""
        drive = Drive()
        drive.one(PauseTube("mail", 100), now_ms=0)
        assert [info.tube for info in listed(drive.machine.jobs.views, 0)] == ["mail"]
        drive.at(100)
        assert listed(drive.machine.jobs.views, 100) == []
        assert drive.one(PauseTube("none", 0)) == TubePaused("none", 0)
        assert listed(drive.machine.jobs.views, 100) == []


class TestLimits:
    @pytest.mark.parametrize(
        ("name", "limit", "what"),
        [
            ("JOBS_MAX", 1, "jobs"),
            ("TUBES_MAX", 1, "tubes"),
        ],
    )
    def test_put_is_limited(
        self, monkeypatch: pytest.MonkeyPatch, name: str, limit: int, what: str
    ) -> None:
        monkeypatch.setattr(limits, name, limit)
        drive = Drive()
        assert drive.ask(put(), put("pics")) == [
            JobPut(1, "mail", "ready"),
            QueueFull(what, limit),
        ]
        drive.one(DeleteJob(1))
        assert drive.one(put("pics")) == JobPut(2, "pics", "ready")

    def test_a_worker_can_create_its_tube_at_the_limit(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(limits, "TUBES_MAX", limit := limits.SMALL_DIVISOR)
        drive = Drive()
        for number in range(limit):
            drive.one(put(f"debug-{number}"))
        assert drive.one(put("mail")) == QueueFull("tubes", limit)
        assert isinstance(drive.one(ReserveJobs(("mail",), wait_ms=1_000)), Queued)
        assert isinstance(drive.ask(put("mail"))[0], JobPut)

    def test_small_tubes_accept_jobs_at_the_limit(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """Each gets half of the room that is left."""
        monkeypatch.setattr(limits, "JOBS_MAX", limit := 8 * limits.SMALL_DIVISOR)
        drive = Drive()
        accepted = [
            sum(drive.one(put(tube)) != QueueFull("jobs", limit) for _ in range(limit + 10))
            for tube in ("bulk", "a", "b", "c", "d", "e")
        ]
        assert accepted == [limit, 4, 2, 1, 1, 0]

    @pytest.mark.parametrize(
        ("name", "what"),
        [
            ("WAITERS_PER_TUBE_MAX", "waiters of a tube"),
            ("PARKED_MAX", "parked requests"),
            ("TUBES_MAX", "tubes"),
        ],
    )
    def test_waits_are_limited(self, monkeypatch: pytest.MonkeyPatch, name: str, what: str) -> None:
        """Existing waits continue."""
        monkeypatch.setattr(limits, name, 1)
        drive = Drive()
        drive.one(ReserveJobs(MAIL, wait_ms=100))
        assert drive.one(ReserveJobs(("mail", "pics"), wait_ms=100)) == QueueFull(what, 1)
        assert drive.machine.jobs.views.totals().waiting == 1

    def test_outcomes_are_limited_in_bytes(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """But always have at least one job."""
        monkeypatch.setattr(limits, "RESERVED_BYTES_MAX", 9)
        drive = Drive()
        drive.ask(PutJob("mail", b"x" * 20), put(), put(), put())
        assert [ids(taken(drive, limit=9)) for _ in range(3)] == [[1], [2, 3], [4]]

    def test_the_number_of_jobs_of_a_session_is_limited(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """It first gets fewer jobs than requested, and then a refusal."""
        monkeypatch.setattr(limits, "OWNED_PER_SESSION_MAX", 2)
        drive = Drive()
        (session,) = drive.open(1000)
        drive.ask(*[put()] * 3)
        assert len(taken(drive, session=session, limit=3)) == 2
        full = QueueFull(SESSION_OBJECTS, 2)
        assert drive.one(ReserveJobs(MAIL, session)) == full
        assert drive.one(ReserveJob(3, session)) == full

    def test_durations_have_32_bits_of_seconds(self) -> None:
        """For beanstalkd."""
        most_ms = (2**32 - 1) * 1000
        command = put(delay_ms=most_ms, ttr_ms=most_ms)
        assert commands.decode(commands.encode(command)) == command
        drive = Drive()
        drive.one(command)
        assert drive.machine.next_deadline_ms() == most_ms

    @pytest.mark.parametrize(
        "command",
        [
            ReserveJobs(("mail", "a\nb")),
            ReserveJobs(("ä" * 101,)),
            put("a\x00"),
        ],
    )
    def test_names_of_tubes_are_validated(self, command: Command) -> None:
        """In all commands."""
        with pytest.raises(WireError):
            commands.decode(commands.encode(command))


class TestChecks:
    def test_checks_of_atomic_batches_agree_with_the_commands(self) -> None:
        """They do not change the state."""
        drive = Drive()
        drive.ask(put(key="k"), put(), put(delay_ms=50))
        (job,) = taken(drive)
        machine = drive.machine
        before = encoded_state(machine)
        made: list[Command] = [
            put(key="k"),
            put(key="new"),
            put(),
            CancelJob(job.job),
            CancelJob(9),
        ]
        for number in (1, 2, 3, 9):
            made += [DeleteJob(number), *held_commands(number, job.token)[:-1]]
        for command in made:
            check = machine.jobs.checks[type(command)]
            refusal = check.refusal(command)
            assert encoded_state(machine) == before
            other = Drive(load_checked(plain(machine.dump())))
            other.seqs = dict(drive.seqs)
            outcome = other.one(command)
            if isinstance(outcome, Cancelled):
                assert (refusal is None) == outcome.cancelled
                continue
            assert refusal in {None, outcome}
            if refusal is None:
                assert not isinstance(
                    outcome, (JobNotFound, NotReserved, StaleToken, JobReserved, DuplicateKey)
                )

    def test_an_atomic_batch_needs_space_for_all_commands(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(limits, "JOBS_MAX", 5)
        drive = Drive()
        check = drive.machine.jobs.checks[PutJob]
        drive.machine.core.headroom = 5
        assert check.refusal(put()) is None
        drive.machine.core.headroom = 6
        assert check.refusal(put()) == QueueFull("jobs", 5)

    def test_an_atomic_batch_of_jobs(self) -> None:
        """It is refused if one of the keys is in use."""
        drive = Drive()
        made = Batch((put(key="k"), put(), put(), put(delay_ms=5)), True)
        assert isinstance(drive.one(made), Batched)
        assert isinstance(drive.one(made), BatchRefused)
        assert drive.machine.jobs.views.totals().put == 4

    def test_objects_of_an_atomic_batch(self) -> None:
        """A job without a key conflicts with no other command."""
        checks = Machine().jobs.checks
        assert checks[PutJob].target(put()) == ()
        assert checks[PutJob].target(put(key="1")) != checks[CancelJob].target(CancelJob(1))
        assert checks[DeleteJob].target(DeleteJob(1)) == checks[TouchJob].target(TouchJob(1, 2))


def test_blockers_are_earlier_waiters() -> None:
    """Workers do not count."""
    drive = Drive()
    (session,) = drive.open(1000, now_ms=0)
    held(drive)
    drive.ask(ReserveJobs(MAIL, wait_ms=50), ReserveJobs(MAIL, session, wait_ms=50))
    blockers = list(drive.machine.jobs.blockers("mail", session, None))
    assert [(one.session, one.position) for one in blockers] == [(None, 1), (session, 2)]
    entry = next(p for p in drive.machine.jobs.entries() if p.session == session)
    assert len(list(drive.machine.jobs.blockers("mail", session, entry))) == 1
    assert list(drive.machine.jobs.blockers("none", session, None)) == []


# Snapshots.


def busy() -> Drive:
    """Return a state machine with jobs in all states, waiters, and a pause."""
    drive = Drive()
    (session,) = drive.open(10_000, now_ms=0)
    drive.ask(
        put(key="k", priority=-3),
        put(delay_ms=500, in_put_order=True),
        put("pics", retry=Retry(1)),
        put("pics"),
        put("pics"),
        put("pics", key="again"),
        PauseTube("mail", 700),
    )
    jobs = taken(drive, "pics", limit=4)
    drive.ask(
        FailJob(jobs[1].job, jobs[1].token),
        FailJob(jobs[2].job, jobs[2].token),
        ReleaseJob(jobs[3].job, jobs[3].token, error=FAILURE),
        ReserveJob(2, session),
        put(delay_ms=900),
        now_ms=10,
    )
    drive.ask(
        ReserveJobs(("mail", "pics"), session, limit=2, wait_ms=300),
        ReserveJobs(("pics",), wait_ms=400),
    )
    drive.ask(ReserveJobs(("idle", "mail"), wait_ms=400, hold_ms=5), now_ms=20)
    drive.ask(KeepTubes(session, ("pics", "zero")), KeepTubes(session, MAIL))
    return drive


def test_a_loaded_machine_has_the_same_jobs() -> None:
    """And behaves like the original."""
    drive = busy()
    loaded = load_checked(plain(drive.machine.dump()))
    assert plain(loaded.dump()) == plain(drive.machine.dump())
    assert loaded.counts() == drive.machine.counts()
    assert loaded.next_deadline_ms() == drive.machine.next_deadline_ms()
    for views in (loaded.jobs.views, drive.machine.jobs.views):
        assert [info.tube for info in listed(views, 20)] == [
            "idle",
            "mail",
            "pics",
            "zero",
        ]
    assert listed(loaded.jobs.views, 20) == listed(drive.machine.jobs.views, 20)
    for now_ms in (510, 700, 20_000, 90_000):
        answers = [one.apply(one.index + 1, LogEntry(now_ms, 0)) for one in (loaded, drive.machine)]
        assert answers[0] == answers[1]
    assert plain(loaded.dump()) == plain(drive.machine.dump())


def test_a_snapshot_while_many_jobs_are_due(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Jobs that wait for the next entry become ready at the same time."""
    drive = Drive()
    drive.ask(*[put(delay_ms=10)] * 3, put("pics", delay_ms=10), now_ms=0)
    set_steps(monkeypatch, 1)
    drive.at(10)
    loaded = load_checked(plain(drive.machine.dump()))
    assert loaded.next_deadline_ms() == drive.machine.next_deadline_ms() == 10


@pytest.mark.parametrize(
    ("kind", "record", "column", "value"),
    [
        ("job counters", 0, 0, 3),
        ("job counters", 0, 0, -1),
        ("job counters", 0, 1, 2),
        ("job counters", 0, 2, 1),
        ("job counters", 0, 3, -1),
        ("job counters", 0, 4, -1),
        ("job counters", 0, 4, 10**6),
        ("tubes", 0, 0, "zzz"),
        ("tubes", 0, 1, 0),
        ("tubes", 0, 1, 2),
        ("tubes", 1, 5, None),
        ("tubes", 1, 6, None),
        ("tubes", 1, 6, -5),
        ("tubes", 2, 0, "other"),
        ("jobs", 0, 0, 2),
        ("jobs", 0, 0, 0),
        ("jobs", 0, 1, "none"),
        ("jobs", 0, 2, "text"),
        ("jobs", 0, 7, 10),
        ("jobs", 0, 10, -(2**63)),
        ("jobs", 0, 12, 5),
        ("jobs", 0, 12, 2),
        ("jobs", 0, 13, 5),
        ("jobs", 1, 12, 0),
        ("jobs", 3, 13, 0),
        ("jobs", 3, 13, 2),
        ("jobs", 3, 13, 9),
        ("jobs", 6, 4, "k"),
        ("reservations", 0, 0, 0),
        ("reservations", 0, 0, 10**6),
        ("reservations", 0, 1, 1),
        ("reservations", 0, 1, 99),
        ("reservations", 0, 1, 2),
        ("reservations", 0, 2, "1-nobody"),
        ("reservations", 0, 4, -1),
        ("tube places", 0, 0, []),
        ("tube places", 0, 0, ["none"]),
        ("tube places", 0, 0, ["idle", "idle"]),
        ("tube places", 0, 0, ["zero"]),
        ("tube places", 0, 2, 0),
        ("tube places", 0, 3, 10**6),
        ("tube places", 0, 5, 0),
        ("kept tubes", 0, 0, 10**6),
        ("kept tubes", 0, 1, "1-nobody"),
        ("kept tubes", 0, 2, "none"),
        ("tube places", 1, 1, "1-nobody"),
    ],
)
def test_inconsistent_records_are_refused(
    kind: str, record: int, column: int, value: object
) -> None:
    rows = plain(busy().machine.dump())
    (row,) = (row for row in rows if row[0] == kind)
    row[1][record][column] = value
    with pytest.raises(ValueError, match="invalid snapshot"):
        load_exactly(rows)


def test_missing_and_repeated_records_are_refused() -> None:
    rows = plain(busy().machine.dump())
    kinds = {"job counters", "tubes", "jobs", "reservations", "tube places"}
    for entry, row in enumerate(rows):
        if row[0] not in kinds:
            continue
        for number in range(len(row[1])):
            if row[0] == "jobs" and number in {0, 3, 4, 5, 6}:
                continue  # Some missing jobs cannot be detected, because no other record refers to them.
            less, more = copy.deepcopy(rows), copy.deepcopy(rows)
            del less[entry][1][number]
            less[-1][1] -= 1
            more[entry][1].append(more[entry][1][number])
            more[-1][1] += 1
            for wrong in (less, more):
                with pytest.raises(ValueError, match="invalid snapshot"):
                    load_exactly(wrong)


class TestKeptTubes:
    def test_a_kept_tube_remains_when_it_is_empty(self) -> None:
        """With its counters, until it is dropped."""
        drive = Drive()
        (session,) = drive.open(60_000)
        assert drive.one(KeepTubes(session, MAIL)) == TubesKept(session)
        job, token = held(drive)
        drive.one(DeleteJob(job, token))
        info = drive.machine.jobs.views.tube("mail", 0)
        assert info is not None
        assert (info.total_jobs, info.deletes) == (1, 1)
        drive.one(KeepTubes(session, drop=MAIL))
        assert drive.machine.jobs.views.tube("mail", 0) is None

    def test_a_tube_remains_while_any_session_keeps_it(self) -> None:
        """The end of a session drops its tubes."""
        drive = Drive()
        first, second = drive.open(60_000, 60_000)
        drive.ask(KeepTubes(first, MAIL), KeepTubes(second, MAIL), KeepTubes(second, MAIL))
        drive.one(put())
        assert ids(taken(drive, session=second)) == [1]
        drive.one(CloseSession(second))
        drive.one(DeleteJob(1))
        assert drive.machine.jobs.views.tube("mail", 0) is not None
        drive.at(60_001)
        assert len(drive.machine.jobs.store.tubes) == 0

    def test_keep_and_drop_can_be_repeated(self) -> None:
        drive = Drive()
        (session,) = drive.open(60_000)
        drive.one(KeepTubes(session, MAIL, ("mail", "pics")))
        assert list(drive.machine.jobs.store.tubes) == ["mail"]

    def test_ended_sessions_keep_no_tubes(self) -> None:
        """Nor do those above the limit."""
        drive = Drive()
        (session,) = drive.open(10)
        drive.at(10)
        assert isinstance(drive.one(KeepTubes(session, MAIL)), SessionExpired)
        assert len(drive.machine.jobs.store.tubes) == 0


class TestJobsOfOthers:
    """Functions for the front of goyaad."""

    def test_a_reservation_can_be_shorter_than_the_ttr(self) -> None:
        """A touch extends it to the TTR."""
        drive = Drive()
        drive.ask(put(ttr_ms=60_000), now_ms=0)
        (first,) = taken(drive, hold_ms=5_000)
        assert (first.ttr_ms, seen(drive, 1).time_left_ms) == (5_000, 5_000)
        drive.one(TouchJob(1, first.token))
        assert seen(drive, 1).time_left_ms == 60_000
        drive.ask(ReserveJobs(MAIL, wait_ms=1_000, hold_ms=7_000))
        drive.ask(put(ttr_ms=60_000))
        assert seen(drive, 2).time_left_ms == 7_000
        drive.at(7_000)
        assert (seen(drive, 2).state, seen(drive, 2).timeouts) == ("ready", 1)

    def test_a_touch_does_not_shorten_a_reservation(self) -> None:
        """Also in a loaded state machine."""
        drive = Drive()
        drive.ask(put(ttr_ms=1_000), now_ms=0)
        (job,) = taken(drive, hold_ms=5_000)
        assert drive.one(TouchJob(1, job.token), now_ms=100) == Touched(1, "mail", 4_900)
        for machine in (drive.machine, load_checked(drive.machine.dump())):
            assert machine.next_deadline_ms() == 5_000
        assert drive.one(TouchJob(1, job.token), now_ms=4_900) == Touched(1, "mail", 1_000)
        drive.at(5_899)
        assert seen(drive, 1).state == "reserved"
        drive.at(5_900)
        assert seen(drive, 1).state == "ready"

    def test_overdue_jobs_are_first(self) -> None:
        """Also those from before 1970, but not before a better priority."""
        drive = Drive()
        drive.ask(put(), put(overdue_ms=10**12), put(overdue_ms=2 * 10**12), put(priority=-1))
        assert ids(taken(drive, limit=4)) == [4, 3, 2, 1]
        assert seen(drive, 3).due_at_ms == -2 * 10**12

    def test_ids_and_keys_can_share_a_namespace(self) -> None:
        """Then no key is the id of another job."""
        drive = Drive()
        drive.ask(put(), put(key="4"), put(key="5"))
        assert drive.one(put(key="1", is_id=True)) == DuplicateKey("mail", "1", 1, "ready")
        for key in ("01", "2", "x1", "1" * 19):
            assert isinstance(drive.one(put(key=key, is_id=True)), JobPut)
        drive = Drive()
        drive.ask(put(key="2"), put(key="3"), put())
        assert list(drive.machine.jobs.store.jobs) == [1, 2, 4]
        assert drive.machine.jobs.views.totals().put == 3
