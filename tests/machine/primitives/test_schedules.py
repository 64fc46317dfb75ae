"""Schedules: their settings, their due times, and the jobs that they put."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from coterie.api import limits
from coterie.api.access import SetRole, SetToken
from coterie.api.batch import Batch, Batched
from coterie.api.jobs import (
    CancelJob,
    DeleteJob,
    FailJob,
    JobPut,
    KickJob,
    PurgeTube,
    PutJob,
    ReleaseJob,
    Reservation,
    Retry,
    RetryJobs,
    SetTube,
)
from coterie.api.schedules import (
    ALLOW,
    BUFFER,
    SKIP,
    DeleteSchedule,
    DueTimeOutdated,
    DueTimeSet,
    JobTemplate,
    RunSchedule,
    ScheduleDeleted,
    ScheduleNotFound,
    ScheduleRan,
    ScheduleSet,
    ScheduleView,
    SetDueTime,
    SetSchedule,
    Timing,
)
from coterie.api.schema.base import InvalidSetting, Outcome, QueueFull
from coterie.gateway.object_metrics import Reading, late_ms
from coterie.machine import invariants
from coterie.machine.kernel.accounts import OBJECT_BYTES
from coterie.machine.primitives.schedules.records import ScheduleRecord
from coterie.wire import cbor
from tests.machine.drive import Drive, set_steps
from tests.machine.primitives.test_jobs import FAILURE, held, ids, put, seen, taken
from tests.machine.primitives.test_jobs_failures import fail
from tests.machine.primitives.test_tasks import plain
from tests.machine.snapshots import load_checked, load_exactly, reloaded


class ScheduleDrive(Drive):
    """A state machine with a wall clock that the test sets."""

    def wall(self, wall_ms: int) -> None:
        """Set the wall clock, and apply an empty entry."""
        self.wall_ms = wall_ms
        self.at(self.machine.now_ms)

    def schedule(self, name: str = "a") -> ScheduleView:
        """Return a schedule."""
        view = self.machine.schedules.view(name, self.machine.now_ms)
        assert view is not None
        return view

    def set_due_time(self, due_at_ms: int | None, jitter_ms: int = 0, missed: int = 0) -> Outcome:
        """Set the next due time of the only schedule that needs one."""
        (wanted,) = self.machine.schedules.due_times.requests()
        return self.one(SetDueTime(wanted.name, wanted.revision, due_at_ms, jitter_ms, missed))

    def due_times_of_runs(self) -> list[int]:
        """Return the due times of the jobs of schedule a that are in progress."""
        return [run.due_at_ms for run in self.schedule().runs]

    def finish_jobs(self) -> None:
        """Do the ready jobs."""
        self.ask(*(DeleteJob(job.job, job.token) for job in taken(self, limit=20)))

    def events(self) -> list[tuple[str, str]]:
        """Return the events of schedules in the last entry."""
        return [(one.what, one.name) for one in self.machine.core.events if one.kind == "schedule"]


@pytest.fixture
def drive() -> ScheduleDrive:
    return ScheduleDrive()


def only(command: SetSchedule, *settings: str) -> SetSchedule:
    """Return a command that names only these settings; or all except the pause, if there are none."""
    bits = [1 << bit for bit in range(32)]
    keeps = command.settings.keeps
    if settings:
        named = sum(bit for bit in bits if not all(keeps(bit, name) for name in settings))
    else:
        named = sum(bit for bit in bits if keeps(bit, "paused"))
    return replace(command, named=named)


def every(
    overlap: int = SKIP, catchup_ms: int = 100, every_ms: int = 1_000, name: str = "a", **job: Any
) -> SetSchedule:
    """Set a schedule that puts its jobs into the tube mail. The tests choose its due times."""
    timing = Timing(every_ms, overlap=overlap, catchup_ms=catchup_ms)
    return only(SetSchedule(name, timing, JobTemplate("mail", **job)))


def pause(paused: bool = True, name: str = "a") -> SetSchedule:
    """Pause or resume a schedule."""
    return only(SetSchedule(name, paused=paused), "paused")


def scheduled(overlap: int = SKIP, catchup_ms: int = 100) -> ScheduleDrive:
    """Return a state machine at wall time 1000 with schedule a, whose next due time is 2000."""
    drive = ScheduleDrive()
    drive.wall_ms = 1_000
    drive.one(every(overlap, catchup_ms))
    assert drive.set_due_time(2_000) == DueTimeSet()
    return drive


class TestSettings:
    def test_the_result_says_what_has_changed(self, drive: ScheduleDrive) -> None:
        steps = [
            (every(), "created", [("created", "a")]),
            (every(), "unchanged", []),
            (every(body=b"new"), "changed", [("configured", "a")]),
            (pause(), "changed", [("paused", "a")]),
            (pause(), "unchanged", []),
        ]
        for command, result, events in steps:
            assert (drive.one(command).result, drive.events()) == (result, events)

    def test_a_new_job_keeps_the_next_due_time(self) -> None:
        drive = scheduled()
        drive.one(only(SetSchedule("a", job=JobTemplate(body=b"new")), "job.body"))
        drive.wall(2_000)
        assert [job.body for job in taken(drive)] == [b"new"]

    def test_a_new_timing_keeps_the_counters(self) -> None:
        drive = scheduled()
        drive.wall(2_000)
        drive.wall_ms = 500
        assert drive.one(every(every_ms=7_000)) == ScheduleSet("a", "changed", False)
        (wanted,) = drive.machine.schedules.due_times.requests()
        assert (wanted.timing.every_ms, wanted.after_ms) == (7_000, 2_000)
        assert drive.schedule().fired == 1

    @pytest.mark.parametrize(
        ("timing", "tube", "field", "problem"),
        [
            (Timing(), "mail", "cron", "every_or_cron"),
            (Timing(1_000, cron="* * * * *"), "mail", "every", "every_or_cron"),
            (Timing(1_000, timezone="UTC"), "mail", "timezone", "needs_cron"),
            (Timing(start_ms=5, cron="* * * * *"), "mail", "start", "needs_every"),
            (Timing(1_000), "", "job.tube", "new_job"),
        ],
    )
    def test_settings_must_fit_together(
        self, drive: ScheduleDrive, timing: Timing, tube: str, field: str, problem: str
    ) -> None:
        refusal = drive.one(SetSchedule("a", timing, JobTemplate(tube)))
        assert (refusal, drive.machine.counts().schedules) == (InvalidSetting(field, problem), 0)

    def test_an_unknown_schedule_is_not_found(self, drive: ScheduleDrive) -> None:
        """A pause with a mistyped name must not create anything."""
        for command in pause(), RunSchedule("a"), DeleteSchedule("a"):
            assert drive.one(command) == ScheduleNotFound("a")

    def test_the_number_of_schedules_is_limited(
        self, drive: ScheduleDrive, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(limits, "SCHEDULES_MAX", 1)
        drive.one(every())
        assert drive.one(every(name="b")) == QueueFull("schedules", 1)
        assert drive.one(every(every_ms=2_000)).result == "changed"

    def test_a_deleted_schedule_leaves_only_its_jobs(self) -> None:
        drive = scheduled()
        drive.ask(RunSchedule("a"))
        drive.finish_jobs()
        drive.ask(RunSchedule("a"))
        assert drive.one(DeleteSchedule("a")) == ScheduleDeleted("a")
        assert (drive.machine.next_wall_ms(), seen(drive, 2).schedule) == (None, "a")
        drive.finish_jobs()
        assert drive.machine.core.accounts.total == 0
        drive.one(every())
        assert drive.schedule().history == []

    def test_the_principal_that_sets_the_job_owns_the_schedule(self, drive: ScheduleDrive) -> None:
        drive.principal = "ann"
        drive.one(every())
        drive.principal = "bob"
        drive.ask(pause(), only(every(every_ms=2_000), "timing.every_ms"))
        assert drive.schedule().principal == "ann"
        without_tube = only(SetSchedule("a", job=JobTemplate(body=b"x")), "job.body")
        assert drive.one(without_tube) == InvalidSetting("job", "job_of_other_principal")
        drive.one(every())
        accounts = drive.machine.core.accounts
        assert (drive.schedule().principal, accounts.of("ann").total) == ("bob", 0)

    def test_the_job_counts_for_the_principal_and_its_ceiling(self, drive: ScheduleDrive) -> None:
        drive.principal = "ann"
        drive.ask(
            every(ALLOW),
            SetToken("a", "0" * 64, "ann", ("reader",)),
        )
        drive.principal = "bob"
        used = drive.machine.core.accounts.of("ann").total
        tube, job = OBJECT_BYTES["tubes"], OBJECT_BYTES["jobs"]
        shape = drive.machine.jobs.store.shapes.growth(("", "ann", None, ""))
        # Data gets 59/64 of the limit.
        limit = (used + tube + shape + job * 3 // 2) * 64 // 59
        drive.one(SetRole("reader", (), memory_limit=limit))
        outcomes = drive.ask(RunSchedule("a"), RunSchedule("a"))
        assert outcomes == [
            ScheduleRan("a", "started", 1),
            ScheduleRan("a", "skipped", reason="memory_share_exceeded"),
        ]
        assert drive.machine.core.accounts.of("ann").numbers["jobs"] == 1


class TestDueTimes:
    def test_a_schedule_waits_for_its_due_time_and_its_jitter(self) -> None:
        drive = ScheduleDrive()
        drive.wall_ms = 1_000
        drive.ask(every())
        (wanted,) = drive.machine.schedules.due_times.requests()
        assert (wanted.name, wanted.after_ms) == ("a", 1_000)
        assert drive.set_due_time(2_000, 30) == DueTimeSet()
        assert drive.machine.schedules.due_times.requests() == []
        assert drive.machine.next_wall_ms() == 2_030
        drive.wall(2_029)
        assert taken(drive) == []
        drive.wall(2_030)
        assert drive.due_times_of_runs() == [2_000]

    def test_due_times_increase(self) -> None:
        """Also if the clock is set back."""
        drive = scheduled(ALLOW)
        drive.wall(2_000)
        drive.wall(500)
        (wanted,) = drive.machine.schedules.due_times.requests()
        assert wanted.after_ms == 2_000
        assert drive.set_due_time(2_000) == DueTimeOutdated()
        assert drive.set_due_time(1_500) == DueTimeOutdated()
        assert drive.set_due_time(3_000) == DueTimeSet()
        drive.wall(2_999)
        assert drive.schedule().fired == 1
        drive.wall(3_000)
        assert drive.schedule().fired == 2

    def test_only_the_first_due_time_is_accepted(self) -> None:
        """Two leaders may have calculated one."""
        drive = ScheduleDrive()
        drive.ask(every())
        (wanted,) = drive.machine.schedules.due_times.requests()
        answer = SetDueTime("a", wanted.revision, 50)
        assert drive.one(answer) == DueTimeSet()
        assert drive.one(answer) == DueTimeOutdated()
        drive.ask(DeleteSchedule("a"), every())
        assert drive.one(answer) == DueTimeOutdated()
        assert drive.one(SetDueTime("x", revision=1, due_at_ms=50)) == DueTimeOutdated()

    def test_schedules_without_a_due_time_are_in_order(self) -> None:
        """Of increasing revisions."""
        drive = ScheduleDrive()
        drive.ask(*(every(name=name) for name in "cab"))
        asked = drive.machine.schedules.due_times.requests()
        assert [wanted.name for wanted in asked] == ["c", "a", "b"]
        assert drive.machine.schedules.due_times.requests(asked[0].revision, 1) == asked[1:2]

    def test_a_late_due_time_is_missed(self) -> None:
        """If it is older than the catch-up window."""
        drive = scheduled(catchup_ms=100)
        drive.wall(2_101)
        assert (drive.schedule().fired, drive.schedule().missed) == (0, 1)
        drive.set_due_time(3_000, 50)
        drive.wall(3_150)
        assert (drive.schedule().fired, drive.schedule().missed) == (1, 1)

    def test_many_due_times_are_spread_over_entries(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """Also on nodes that are behind."""
        drive = ScheduleDrive()
        drive.wall_ms = 1_000
        drive.ask(*(every(name=name) for name in "abcde"))
        asked = drive.machine.schedules.due_times.requests()
        drive.ask(*(SetDueTime(one.name, one.revision, 2_000) for one in asked))
        set_steps(monkeypatch, 60)
        fired = []
        for _ in range(3):
            assert drive.machine.next_wall_ms() == 2_000
            drive.machine = load_checked(drive.machine.dump())
            drive.wall(2_050)
            fired.append([name for what, name in drive.events() if what == "fired"])
        assert fired == [["a", "b"], ["c", "d"], ["e"]]
        assert drive.machine.next_wall_ms() is None

    def test_missed_due_times_are_counted(self) -> None:
        """The leader reports their number."""
        drive = ScheduleDrive()
        drive.ask(every())
        drive.set_due_time(5_000, missed=7)
        assert drive.schedule().missed == 7
        assert drive.events() == [("missed", "a")]

    def test_a_schedule_can_end(self) -> None:
        """A new schedule starts again."""
        drive = ScheduleDrive()
        drive.ask(every())
        assert drive.set_due_time(None) == DueTimeSet()
        assert (drive.machine.schedules.due_times.requests(), drive.schedule().state) == (
            [],
            "over",
        )
        drive.ask(every(every_ms=2_000))
        assert (len(drive.machine.schedules.due_times.requests()), drive.schedule().state) == (
            1,
            "scheduled",
        )

    def test_the_job_has_the_options_of_the_schedule(self, drive: ScheduleDrive) -> None:
        options = {"key": "k", "group": "g", "priority": 7, "keep_ms": 5}
        drive.ask(every(body=b"[1]", is_text=None, retry=Retry(3), **options), RunSchedule("a"))
        (job,) = taken(drive)
        assert {name: getattr(job, name) for name in options} == options
        assert (job.body, job.is_text, job.max_failures) == (b"[1]", None, 3)


class TestOverlap:
    def three_due_times(self, overlap: int) -> ScheduleDrive:
        """Let three due times pass during a run."""
        drive = scheduled(overlap)
        for due_at_ms in (2_000, 3_000, 4_000):
            drive.wall(due_at_ms)
            drive.set_due_time(due_at_ms + 1_000)
        return drive

    def test_overlap_skip(self) -> None:
        """The other due times are counted."""
        view = self.three_due_times(SKIP).schedule()
        assert ([run.due_at_ms for run in view.runs], view.skipped) == ([2_000], 2)

    def test_overlap_buffer(self) -> None:
        """One more run starts after the current one."""
        drive = self.three_due_times(BUFFER)
        assert (drive.schedule().buffered_due_at_ms, drive.schedule().skipped) == (3_000, 1)
        drive.finish_jobs()
        view = drive.schedule()
        assert ([run.due_at_ms for run in view.runs], view.buffered_due_at_ms) == ([3_000], None)
        assert (view.fired, view.skipped) == (2, 1)

    def test_overlap_allow(self) -> None:
        """Each run is a job of its own."""
        drive = self.three_due_times(ALLOW)
        jobs = taken(drive, limit=9)
        drive.one(DeleteJob(jobs[1].job, jobs[1].token))
        assert drive.due_times_of_runs() == [2_000, 4_000]

    def test_overlap_allow_is_limited(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """Further due times are skipped."""
        monkeypatch.setattr("coterie.machine.primitives.schedules.runs.RUNS_PER_SCHEDULE_MAX", 2)
        view = self.three_due_times(ALLOW).schedule()
        assert (len(view.runs), view.skipped) == (2, 1)


class TestManualRuns:
    def test_run_a_schedule_manually(self) -> None:
        """Its next due time does not change."""
        drive = scheduled(BUFFER)
        drive.wall_ms = 1_500
        whats = [drive.one(RunSchedule("a")) for _ in range(3)]
        assert whats == [
            ScheduleRan("a", "started", 1),
            ScheduleRan("a", "buffered"),
            ScheduleRan("a", "skipped", reason="overlap"),
        ]
        assert [run.due_at_ms for run in drive.schedule().runs] == [1_500]
        assert drive.schedule().next_due_at_ms == 2_000

    def test_a_paused_schedule_has_no_due_times(self) -> None:
        """They are not made up for. The schedule can be run manually."""
        drive = scheduled()
        assert drive.one(pause()) == ScheduleSet("a", "changed", True)
        assert drive.machine.next_wall_ms() is None
        drive.wall(9_000)
        assert drive.one(RunSchedule("a")) == ScheduleRan("a", "started", 1)
        assert drive.one(pause(False)) == ScheduleSet("a", "changed", False)
        (wanted,) = drive.machine.schedules.due_times.requests()
        assert wanted.after_ms == 9_000
        assert drive.schedule().missed == 0

    def test_a_repeated_pause_has_no_effect(self) -> None:
        drive = ScheduleDrive()
        drive.ask(every())
        before = drive.machine.schedules.due_times.requests()
        drive.ask(pause(False))
        assert drive.machine.schedules.due_times.requests() == before

    def test_a_repeated_put_keeps_the_pause(self) -> None:
        """Unless it has another value."""
        drive = ScheduleDrive()
        drive.ask(every(), pause())
        assert drive.schedule().state == "paused"
        assert drive.one(every()) == ScheduleSet("a", "unchanged", True)
        assert drive.one(pause(False)) == ScheduleSet("a", "changed", False)
        assert drive.schedule().state == "scheduled"


class TestJobs:
    def let_pass(self, drive: ScheduleDrive, count: int = 1) -> list[Reservation]:
        """Let due times pass, and reserve their jobs."""
        for _ in range(count):
            drive.set_due_time(drive.wall_ms + 1_000)
            drive.machine = reloaded(drive.machine)
            drive.wall(drive.wall_ms + 1_000)
        return taken(drive, limit=20, worker="w")

    @pytest.mark.parametrize(("overlap", "started"), [(SKIP, 1), (BUFFER, 1), (ALLOW, 4)])
    def test_overlap_applies_until_the_job_is_done(
        self, drive: ScheduleDrive, overlap: int, started: int
    ) -> None:
        drive.one(every(overlap))
        jobs = self.let_pass(drive, 4)
        assert [(job.name, job.body) for job in jobs] == [("a", b"a")] * started
        view = drive.schedule()
        assert (view.state, [run.job for run in view.runs]) == ("running", ids(jobs))
        drive.ask(*(DeleteJob(job.job, job.token) for job in jobs))
        assert len(taken(drive)) == (overlap == BUFFER)
        last_run = drive.schedule().last_run
        assert last_run is not None
        assert (last_run.result, last_run.worker) == ("finished", "w")

    def test_a_job_that_is_given_up_is_a_failed_run_and_blocks_no_later_one(
        self, drive: ScheduleDrive
    ) -> None:
        drive.one(SetTube("mail", 1))
        drive.one(every(key="k", group="g"))
        (job,) = self.let_pass(drive)
        drive.one(FailJob(job.job, job.token, error=FAILURE))
        view = drive.schedule()
        assert (view.state, view.failures, view.failing) == ("failed", 1, True)
        assert view.last_error is not None
        assert view.last_error.type == FAILURE.type
        assert ids(self.let_pass(drive)) == [2]
        assert (drive.schedule().failing, drive.schedule().skipped) == (False, 0)
        assert seen(drive, job.job).last_error is not None

    def test_a_retry_is_part_of_the_run_and_the_schedule_can_set_its_limit(
        self, drive: ScheduleDrive
    ) -> None:
        drive.one(every(retry=Retry(2)))
        (job,) = self.let_pass(drive)
        drive.one(ReleaseJob(job.job, job.token, error=FAILURE))
        assert drive.schedule().state == "retrying"
        assert drive.one(RunSchedule("a")) == ScheduleRan("a", "started", 1)
        assert fail(drive).state == "failed"
        drive.ask(RunSchedule("a"))
        assert [run.job for run in drive.schedule().runs] == [2]

    def test_a_job_that_an_operator_retries_is_a_run_again(self, drive: ScheduleDrive) -> None:
        drive.one(every())
        (job,) = self.let_pass(drive)
        drive.one(FailJob(job.job, job.token, error=FAILURE))
        drive.one(RetryJobs("mail"))
        (again,) = self.let_pass(drive)
        assert (again.job, drive.schedule().skipped) == (job.job, 1)

    def test_retried_runs_do_not_overlap(self, drive: ScheduleDrive) -> None:
        drive.one(every())
        for _ in range(4):
            (job,) = self.let_pass(drive)
            drive.one(FailJob(job.job, job.token, error=FAILURE))
        drive.one(RetryJobs("mail"))
        for id in range(1, 5):
            (job,) = self.let_pass(drive)
            assert job.job == id
            drive.one(DeleteJob(job.job, job.token))
        assert ids(self.let_pass(drive)) == [5]

    def test_a_retried_run_does_not_block_the_run_that_it_waits_for(
        self, drive: ScheduleDrive
    ) -> None:
        drive.one(SetTube("mail", 1))
        drive.one(every(group="g"))
        (job,) = self.let_pass(drive)
        drive.ask(FailJob(job.job, job.token), RunSchedule("a"), KickJob(job.job))
        (current,) = taken(drive, limit=9)
        drive.one(DeleteJob(current.job, current.token))
        assert (current.job, ids(taken(drive))) == (2, [1])

    def test_a_run_whose_job_is_refused_has_failed(
        self, drive: ScheduleDrive, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(limits, "JOBS_MAX", 1)
        job, token = held(drive, key="k")
        drive.one(every(key="k"))
        assert (self.let_pass(drive), drive.schedule().state) == ([], "scheduled")
        drive.one(FailJob(job, token))
        assert (self.let_pass(drive, 2), drive.schedule().state) == ([], "failed")
        error = drive.schedule().last_error
        assert (error.type, "limit of jobs" in error.message) == ("queue_full", True)
        assert "limit of" not in str([*drive.machine.dump()]), "a stored text could never change"
        drive.one(CancelJob(job))
        assert (ids(self.let_pass(drive)), drive.schedule().failing) == ([2], False)

    @pytest.mark.parametrize(("overlap", "expected"), [(SKIP, [1]), (BUFFER, [1]), (ALLOW, [1, 2])])
    def test_a_due_time_ends_the_backoff_and_then_follows_overlap(
        self, drive: ScheduleDrive, overlap: int, expected: list[int]
    ) -> None:
        drive.one(every(overlap, retry=Retry(delay_ms=3_600_000)))
        (job,) = self.let_pass(drive)
        drive.one(ReleaseJob(job.job, job.token, error=FAILURE))
        assert ids(self.let_pass(drive)) == expected
        assert (drive.schedule().buffered_due_at_ms is not None) == (overlap == BUFFER)

    def test_a_due_time_does_not_end_the_backoff_after_a_death(self, drive: ScheduleDrive) -> None:
        """The job would start together with its neighbours again, and one of them is the culprit."""
        drive.one(every())
        drive.one(PutJob("mail", b"neighbour"))
        assert len(self.let_pass(drive)) == 2
        drive.at(drive.machine.core.now_ms + 60_000)
        assert drive.schedule().state == "retrying"
        self.let_pass(drive)
        assert drive.schedule().state == "retrying"

    def test_a_due_time_does_not_end_a_delay_without_an_error(self, drive: ScheduleDrive) -> None:
        drive.one(every())
        for error in FAILURE, None:
            (job,) = self.let_pass(drive)
            drive.one(ReleaseJob(job.job, job.token, delay_ms=3_600_000, error=error))
        assert self.let_pass(drive) == []

    @pytest.mark.parametrize("end", [None, pause(), every(every_ms=5_000)])
    def test_a_schedule_is_failing_from_the_third_failure_in_a_row(
        self, drive: ScheduleDrive, end: Any
    ) -> None:
        drive.one(every())
        for _ in range(3):
            assert not drive.schedule().failing
            (job,) = self.let_pass(drive)
            drive.one(ReleaseJob(job.job, job.token, error=FAILURE))
        (job,) = self.let_pass(drive)
        assert drive.schedule().failing
        drive.one(end or DeleteJob(job.job, job.token))
        assert not drive.schedule().failing

    def test_a_schedule_keeps_its_newest_ten_failed_jobs(self, drive: ScheduleDrive) -> None:
        drive.ask(SetTube("mail", 1), FailJob(*held(drive)))
        drive.one(every(key="k", group="g"))
        for _ in range(13):
            (job,) = self.let_pass(drive)
            drive.one(FailJob(job.job, job.token, error=FAILURE))
        assert [*drive.machine.jobs.store.jobs] == [1, *range(5, 15)]
        (job,) = self.let_pass(drive)
        batched = drive.one(Batch((FailJob(job.job, job.token), CancelJob(5)), atomic=True))
        assert batched.outcomes[1].cancelled

    def test_a_job_can_be_given_up_with_an_error_before_its_first_attempt(
        self, drive: ScheduleDrive
    ) -> None:
        drive.one(every())
        drive.ask(RunSchedule("a"), FailJob(1, 0, error=FAILURE, force=True))
        assert (drive.schedule().state, invariants.summary(drive.machine)) == ("failed", [])

    @pytest.mark.parametrize("end", [CancelJob(1), DeleteJob(1), PurgeTube("mail")])
    def test_a_job_that_is_removed_ends_its_run(self, drive: ScheduleDrive, end: Any) -> None:
        drive.one(every())
        drive.ask(RunSchedule("a"), end)
        assert drive.schedule().runs == []
        assert ids(self.let_pass(drive)) == [2]

    def test_a_schedule_that_is_created_again_does_not_overlap_its_old_job(
        self, drive: ScheduleDrive
    ) -> None:
        drive.one(every())
        self.let_pass(drive)
        drive.one(DeleteSchedule("a"))
        drive.one(every())
        assert self.let_pass(drive) == []

    def test_a_buffered_due_time_cannot_make_an_atomic_batch_fail(
        self, drive: ScheduleDrive
    ) -> None:
        drive.one(every(BUFFER, key="k"))
        (job,) = self.let_pass(drive, 2)
        commands = (DeleteJob(job.job, job.token), put(key="other"))
        batched = drive.one(Batch(commands, atomic=True))
        assert isinstance(batched, Batched)
        assert batched.outcomes[1] == JobPut(2, "mail", "ready")
        assert ids(taken(drive, limit=9)) == [2, 3]

    def test_a_job_without_a_worker_makes_its_schedule_late(self, drive: ScheduleDrive) -> None:
        drive.one(every())
        drive.wall(5_000)
        drive.one(RunSchedule("a"))
        assert late_ms(Reading(drive.machine, 0, 65_000), "a") == 60_000


def busy() -> ScheduleDrive:
    """Return a state machine with schedules in all states."""
    drive = scheduled(BUFFER)
    cron = Timing(cron="* * * * *", timezone="UTC", overlap=ALLOW, catchup_ms=100, jitter_ms=10)
    drive.ask(
        SetSchedule("b", cron, JobTemplate("mail", b"\xff")), every(name="c"), pause(name="c")
    )
    drive.ask(*map(RunSchedule, "aaabc"))
    (job,) = taken(drive)
    drive.one(ReleaseJob(job.job, job.token, error=FAILURE))
    return drive


class TestSnapshot:
    def test_a_loaded_machine_behaves_like_the_original(self) -> None:
        drive = busy()
        loaded = ScheduleDrive(load_checked(plain(drive)))
        loaded.seqs = dict(drive.seqs)
        assert loaded.machine.next_wall_ms() == drive.machine.next_wall_ms() == 2_000
        assert (
            loaded.machine.schedules.due_times.requests()
            == drive.machine.schedules.due_times.requests()
        )
        for step in (drive, loaded):
            step.wall(2_005)
            step.finish_jobs()
        assert drive.schedule().fired == 2
        assert drive.machine.full_digest(cbor.encode) == loaded.machine.full_digest(cbor.encode)

    @pytest.mark.parametrize(
        ("number", "field", "value"),
        [
            (0, "name", "z"),
            (0, "paused", True),
            (0, "revision", 99_999),
            (0, "after_ms", 5_000),
            (0, "is_over", True),
            (0, "job", [""]),
        ],
    )
    def test_inconsistent_records_are_refused(self, number: int, field: str, value: object) -> None:
        rows = plain(busy())
        (row,) = (row for row in rows if row[0] == "schedules")
        row[1][number][ScheduleRecord.__struct_fields__.index(field)] = value
        with pytest.raises(ValueError, match="invalid snapshot"):
            load_exactly(rows)
