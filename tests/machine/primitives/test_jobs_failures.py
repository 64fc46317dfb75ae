"""Jobs: backoff, the limit of failures, failed jobs, turns of tubes, and the runs of schedules."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from coterie.api import limits
from coterie.api.batch import Batch, Batched, BatchUnfit
from coterie.api.jobs import (
    CancelJob,
    CancelKey,
    DeleteJob,
    DuplicateKey,
    FailJob,
    JobMoved,
    JobPut,
    KickJob,
    PurgeTube,
    ReleaseJob,
    Reservation,
    ReserveJob,
    ReserveJobs,
    Retry,
    RetryJobs,
    SetTube,
)
from coterie.api.tasks import (
    ALLOW,
    BUFFER,
    SKIP,
    JobTemplate,
    PauseTask,
    ReleaseTasks,
    RemoveTask,
    RunTask,
    TaskRan,
    Work,
)
from coterie.gateway.object_metrics import late_ms
from coterie.machine import invariants
from coterie.machine.machine import Machine
from tests.machine.drive import Drive
from tests.machine.primitives.test_jobs import FAILURE, MAIL, held, ids, put, reserved, seen, taken
from tests.machine.primitives.test_tasks import WallDrive, every
from tests.machine.snapshots import reloaded


@pytest.fixture
def drive() -> WallDrive:
    return WallDrive(Machine())


def after(drive: Drive, ms: int) -> None:
    """Load the machine from its snapshot, and let time pass."""
    drive.machine = reloaded(drive.machine)
    drive.at(drive.machine.now_ms + ms)


def fail(drive: Drive, **more: Any) -> JobMoved:
    """Fail the next job, and wait for the end of its delay."""
    (job,) = taken(drive, **more)
    moved = drive.one(ReleaseJob(job.job, job.token, error=FAILURE))
    assert isinstance(moved, JobMoved)
    after(drive, moved.ready_in_ms)
    return moved


class TestRetries:
    def test_by_default_the_delay_doubles_up_to_an_hour_for_25_failures(self, drive: Drive) -> None:
        drive.one(put())
        *retried, last = (fail(drive) for _ in range(25))
        for number, moved in enumerate(retried):
            least_ms = min(1_000 << number, 3_600_000)
            assert least_ms <= moved.ready_in_ms <= min(least_ms * 1.25, 3_600_000)
        assert last.state == "failed"

    def test_a_job_overrides_single_settings_of_its_tube(self, drive: Drive) -> None:
        drive.ask(SetTube("mail", retry=Retry(2, 500, 500)), put(retry=Retry(3)))
        moves = [fail(drive) for _ in range(3)]
        assert [(one.state, one.ready_in_ms) for one in moves] == [
            ("retrying", 500),
            ("retrying", 500),
            ("failed", 0),
        ]

    def test_a_new_limit_applies_to_jobs_that_exist(self, drive: Drive) -> None:
        drive.one(put())
        fail(drive)
        drive.one(SetTube("mail", retry=Retry(2)))
        assert fail(drive) == JobMoved(1, "mail", "failed")

    def test_a_worker_can_choose_the_delay_and_later_is_no_failure(self, drive: Drive) -> None:
        job, token = held(drive, retry=Retry(2))
        assert drive.one(ReleaseJob(job, token, delay_ms=0, error=FAILURE)).state == "ready"
        for _ in range(3):
            (again,) = taken(drive)
            assert (again.failures, again.max_failures) == (1, 2)
            assert drive.one(ReleaseJob(job, again.token, delay_ms=70)).ready_in_ms == 70
            after(drive, 70)

    def test_the_workers_of_the_fronts_have_no_limit(self, drive: Drive) -> None:
        drive.ask(SetTube("mail", retry=Retry(2)), put(ttr_ms=1_000))
        for _ in range(30):
            assert ids(taken(drive, is_front=True)) == [1]
            after(drive, 1_000)
        (job,) = taken(drive, is_front=True)
        assert drive.one(FailJob(1, job.token, error=FAILURE)) == JobMoved(1, "mail", "failed")


class TestFailedJobs:
    def test_the_tube_decides_whether_a_failed_job_blocks_its_group(self, drive: Drive) -> None:
        drive.one(SetTube("mail", 1))
        job, token = held(drive, group="ann")
        drive.ask(
            put(group="ann"),
            put(group="ann"),
            FailJob(job, token),
            ReserveJobs(MAIL, wait_ms=9_000),
        )
        after(drive, 1)
        assert seen(drive, 2).blocked_by == job
        (second,) = reserved(drive.ask(SetTube("mail", 1, failed_blocks_group=False))[-1])
        drive.one(RetryJobs("mail"))
        assert (second.job, taken(drive)) == (2, [])
        drive.one(DeleteJob(2, second.token))
        assert ids(taken(drive, limit=9)) == [job]

    @pytest.mark.parametrize("again", [RetryJobs("mail"), KickJob(1), ReserveJob(1)])
    @pytest.mark.parametrize("is_taken", [False, True])
    def test_it_frees_its_key_and_gets_it_back_unless_another_job_has_it(
        self, drive: Drive, again: Any, is_taken: bool
    ) -> None:
        drive.one(FailJob(*held(drive, key="k")))
        after(drive, 1)
        assert drive.one(put(key="k" if is_taken else "other")) == JobPut(2, "mail", "ready")
        drive.one(again)
        refusal = drive.one(put(key="k"))
        assert isinstance(refusal, DuplicateKey)
        assert (seen(drive, 1).key, refusal.job) == ("k", 2 if is_taken else 1)
        assert (seen(drive, 1).state == "failed") == is_taken

    def test_a_replacement_ends_it_and_frees_its_group(self, drive: Drive) -> None:
        drive.ask(SetTube("mail", 1), FailJob(*held(drive, key="k", group="ann")))
        fixed = put(key="k", group="ann", replace=True)
        for other in put(key="k"), CancelJob(1):
            assert isinstance(drive.one(Batch((fixed, other), atomic=True)), BatchUnfit)
        drive.one(fixed)
        assert ids(taken(drive)) == [*drive.machine.jobs.store.jobs] == [2]

    def test_a_key_finds_the_live_job_or_else_the_newest_one(self, drive: Drive) -> None:
        for id, end in enumerate((FailJob, DeleteJob, FailJob), 1):
            drive.one(end(*held(drive, key="k", keep_ms=1_000)))
            after(drive, 1)
            assert drive.machine.jobs.views.id_of("mail", "k") == id
        drive.one(RetryJobs("mail", ids=(1,)))
        assert drive.machine.jobs.views.id_of("mail", "k") == 1
        assert [drive.one(CancelKey("mail", "k")).job for _ in range(3)] == [1, 3, None]


class TestHealth:
    def attempts(self, drive: Drive, rounds: int, failing: int, succeeding: int = 0) -> bool:
        """Let the same jobs fail in each round, an hour apart, and others succeed. Return `failing` of the tube."""
        drive.ask(*[put()] * failing)
        for _ in range(rounds):
            after(drive, 3_600_000)
            drive.ask(
                *(ReleaseJob(job.job, job.token, error=FAILURE) for job in taken(drive, limit=99))
            )
            for _ in range(succeeding):
                drive.one(DeleteJob(*held(drive)))
        after(drive, 0)
        return drive.machine.jobs.views.view("mail", 0).failing

    @pytest.mark.parametrize(
        ("rounds", "failing", "succeeding", "expected"),
        [
            pytest.param(6, 50, 0, True, id="a bad deployment"),
            pytest.param(1, 10, 5, True, id="most first attempts"),
            pytest.param(5, 10, 40, True, id="one kind of job among many"),
            pytest.param(20, 1, 0, False, id="a single job"),
            pytest.param(2, 3, 0, False, id="a short hiccup"),
            pytest.param(2, 10, 40, False, id="a flaky service"),
        ],
    )
    def test_a_tube_is_failing(
        self, drive: Drive, rounds: int, failing: int, succeeding: int, expected: bool
    ) -> None:
        assert self.attempts(drive, rounds, failing, succeeding) is expected

    def test_it_ends_when_the_jobs_are_done(self, drive: Drive) -> None:
        drive.one(put(delay_ms=10**9))
        assert self.attempts(drive, 6, 5)
        after(drive, 3_600_000)
        drive.ask(*(DeleteJob(job.job, job.token) for job in taken(drive, limit=9)))
        assert not drive.machine.jobs.views.view("mail", 0).failing


class TestTurns:
    def test_tubes_take_turns_within_a_priority(self, drive: Drive) -> None:
        drive.ask(*[put("big")] * 4, put("small"), put("small"), put("big", priority=-1))
        order = [job.job for _ in range(7) for job in taken(drive, "big", "small")]
        assert order == [7, 5, 1, 6, 2, 3, 4]

    def test_many_due_jobs_do_not_delay_the_timers_of_other_tubes(self, drive: Drive) -> None:
        for _ in range(30):
            drive.ask(*[put("big", delay_ms=1_000)] * 100)
        other = drive.one(put("small", delay_ms=1_005)).job
        after(drive, 1_000)
        after(drive, 10)
        assert (seen(drive, other).state, seen(drive, other - 1_000).state) == ("ready", "delayed")

    def test_the_fronts_get_the_oldest_job(self, drive: Drive) -> None:
        drive.ask(put("big"), put("big"), put("small"))
        assert ids(taken(drive, "small", "big", limit=3, is_front=True)) == [1, 2, 3]

    def test_a_tube_that_is_created_for_each_job_does_not_starve_another(
        self, drive: Drive
    ) -> None:
        drive.ask(*[put("big")] * 5)
        tubes = []
        for _ in range(6):
            if "small" not in drive.machine.jobs.names:
                drive.one(put("small"))
            (job,) = taken(drive, "big", "small")
            drive.one(DeleteJob(job.job, job.token))
            tubes.append(job.tube)
        assert tubes == ["big", "small"] * 3

    def test_a_job_names_the_one_that_blocks_its_group(self, drive: Drive) -> None:
        drive.one(SetTube("mail", 1))
        job, token = held(drive, group="ann")
        drive.ask(put(group="ann"), put(group="bob"))
        assert [seen(drive, id).blocked_by for id in (1, 2, 3)] == [None, job, None]
        drive.one(FailJob(job, token))
        assert seen(drive, 2).blocked_by == job
        drive.one(CancelJob(job))
        assert seen(drive, 2).blocked_by is None


class TestSchedules:
    def schedule(self, drive: WallDrive, overlap: int = SKIP, **job: Any) -> None:
        drive.one(replace(every(overlap), jobs=(("a", JobTemplate("mail", **job)),)))

    def slots(self, drive: WallDrive, count: int = 1) -> list[Reservation]:
        """Let slots pass, and reserve their jobs."""
        for _ in range(count):
            drive.slot(drive.wall_ms + 1_000)
            drive.machine = reloaded(drive.machine)
            drive.wall(drive.wall_ms + 1_000)
        return taken(drive, limit=20, worker="w")

    @pytest.mark.parametrize(("overlap", "started"), [(SKIP, 1), (BUFFER, 1), (ALLOW, 4)])
    def test_overlap_applies_until_the_job_is_done(
        self, drive: WallDrive, overlap: int, started: int
    ) -> None:
        self.schedule(drive, overlap)
        jobs = self.slots(drive, 4)
        assert [(job.name, job.body) for job in jobs] == [("a", b"a")] * started
        task = drive.task()
        assert (task.state, task.token, [run.job for run in task.runs]) == ("held", None, ids(jobs))
        drive.ask(*(DeleteJob(job.job, job.token) for job in jobs))
        assert len(taken(drive)) == (overlap == BUFFER)
        last_run = drive.task().last_run
        assert last_run is not None
        assert (last_run.result, last_run.worker) == ("finished", "w")

    def test_a_job_that_is_given_up_is_a_failed_run_and_blocks_no_later_one(
        self, drive: WallDrive
    ) -> None:
        drive.one(SetTube("mail", 1))
        self.schedule(drive, key="k", group="g")
        (job,) = self.slots(drive)
        drive.one(FailJob(job.job, job.token, error=FAILURE))
        task = drive.task()
        assert (task.state, task.failures, drive.machine.tasks.runs.failed) == ("failed", 1, 1)
        assert task.last_error is not None
        assert task.last_error.type == FAILURE.type
        assert ids(self.slots(drive)) == [2]
        assert (drive.machine.tasks.runs.failed, drive.task().skipped) == (0, 0)
        assert seen(drive, job.job).last_error is not None

    def test_a_retry_is_part_of_the_run_and_the_task_can_set_its_limit(
        self, drive: WallDrive
    ) -> None:
        command = replace(every(), jobs=(("a", JobTemplate("mail")),))
        drive.one(replace(command, tasks=(replace(command.tasks[0], max_failures=2),)))
        (job,) = self.slots(drive)
        drive.one(ReleaseJob(job.job, job.token, error=FAILURE))
        assert drive.task().state == "delayed"
        assert drive.one(RunTask("p", "a")) == TaskRan("p", "a", "started")
        assert fail(drive).state == "failed"
        # Neither creates a run for the runners of the pool.
        drive.ask(command, RunTask("p", "a"))
        assert [run.job for run in drive.task().runs] == [2]

    def test_a_job_that_an_operator_retries_is_a_run_again(self, drive: WallDrive) -> None:
        self.schedule(drive)
        (job,) = self.slots(drive)
        drive.one(FailJob(job.job, job.token, error=FAILURE))
        drive.one(RetryJobs("mail"))
        (again,) = self.slots(drive)
        assert (again.job, drive.task().skipped) == (job.job, 1)

    def test_retried_runs_do_not_overlap(self, drive: WallDrive) -> None:
        self.schedule(drive)
        for _ in range(4):
            (job,) = self.slots(drive)
            drive.one(FailJob(job.job, job.token, error=FAILURE))
        drive.one(RetryJobs("mail"))
        for id in range(1, 5):
            (job,) = self.slots(drive)
            assert job.job == id
            drive.one(DeleteJob(job.job, job.token))
        assert ids(self.slots(drive)) == [5]

    def test_a_retried_run_does_not_block_the_run_that_it_waits_for(self, drive: WallDrive) -> None:
        drive.one(SetTube("mail", 1))
        self.schedule(drive, group="g")
        (job,) = self.slots(drive)
        drive.ask(FailJob(job.job, job.token), RunTask("p", "a"), KickJob(job.job))
        (current,) = taken(drive, limit=9)
        drive.one(DeleteJob(current.job, current.token))
        assert (current.job, ids(taken(drive))) == (2, [1])

    def test_a_run_whose_job_is_refused_has_failed(
        self, drive: WallDrive, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(limits, "JOBS_MAX", 1)
        job, token = held(drive, key="k")
        self.schedule(drive, key="k")
        assert (self.slots(drive), drive.task().state) == ([], "scheduled")
        drive.one(FailJob(job, token))
        assert (self.slots(drive, 2), drive.task().state) == ([], "failed")
        error = drive.task().last_error
        assert (error.type, "limit of jobs" in error.message) == ("queue_full", True)
        assert "limit of" not in str([*drive.machine.dump()]), "a stored text could never change"
        drive.one(CancelJob(job))
        assert (ids(self.slots(drive)), drive.machine.tasks.runs.failed) == ([2], 0)

    @pytest.mark.parametrize(("overlap", "expected"), [(SKIP, [1]), (BUFFER, [1]), (ALLOW, [1, 2])])
    def test_a_slot_ends_the_backoff_and_then_follows_overlap(
        self, drive: WallDrive, overlap: int, expected: list[int]
    ) -> None:
        self.schedule(drive, overlap, retry=Retry(delay_ms=3_600_000))
        (job,) = self.slots(drive)
        drive.one(ReleaseJob(job.job, job.token, error=FAILURE))
        assert ids(self.slots(drive)) == expected
        assert (drive.task().buffered_slot_ms is not None) == (overlap == BUFFER)

    def test_a_slot_does_not_end_a_delay_without_an_error(self, drive: WallDrive) -> None:
        self.schedule(drive)
        for error in FAILURE, None:
            (job,) = self.slots(drive)
            drive.one(ReleaseJob(job.job, job.token, delay_ms=3_600_000, error=error))
        assert self.slots(drive) == []

    def test_a_slot_ends_the_backoff_of_a_runner_but_no_other_delay(self, drive: WallDrive) -> None:
        (session,) = drive.open(10**9)
        drive.one(every())
        for error in FAILURE, FAILURE, FAILURE, None:
            self.slots(drive)
            (run,) = drive.one(Work(session, "p")).tasks
            drive.one(ReleaseTasks(session, "p", (("a", run.token),), 3_600_000, error))
        self.slots(drive)
        assert (drive.task().state, [*drive.machine.tasks.pools["p"].failing]) == ("delayed", ["a"])

    @pytest.mark.parametrize("end", [None, PauseTask("p", "a", True), RemoveTask("p", "a")])
    def test_a_schedule_is_failing_from_the_third_failure_in_a_row(
        self, drive: WallDrive, end: Any
    ) -> None:
        self.schedule(drive, retry=Retry(2))
        for _ in range(3):
            assert not drive.machine.tasks.pools["p"].failing
            (job,) = self.slots(drive)
            drive.one(ReleaseJob(job.job, job.token, error=FAILURE))
        (job,) = self.slots(drive)
        pool = drive.machine.tasks.pools["p"]
        assert [*pool.failing] == ["a"]
        drive.one(end or DeleteJob(job.job, job.token))
        assert not pool.failing

    def test_a_schedule_keeps_its_newest_ten_failed_jobs(self, drive: WallDrive) -> None:
        drive.ask(SetTube("mail", 1), FailJob(*held(drive)))
        self.schedule(drive, key="k", group="g")
        for _ in range(13):
            (job,) = self.slots(drive)
            drive.one(FailJob(job.job, job.token, error=FAILURE))
        assert [*drive.machine.jobs.store.jobs] == [1, *range(5, 15)]
        (job,) = self.slots(drive)
        batched = drive.one(Batch((FailJob(job.job, job.token), CancelJob(5)), atomic=True))
        assert batched.outcomes[1].cancelled

    def test_a_job_can_be_given_up_with_an_error_before_its_first_attempt(
        self, drive: WallDrive
    ) -> None:
        self.schedule(drive)
        drive.ask(RunTask("p", "a"), FailJob(1, 0, error=FAILURE, force=True))
        assert (drive.task().state, invariants.summary(drive.machine)) == ("failed", [])

    @pytest.mark.parametrize("end", [CancelJob(1), DeleteJob(1), PurgeTube("mail")])
    def test_a_job_that_is_removed_ends_its_run(self, drive: WallDrive, end: Any) -> None:
        self.schedule(drive)
        drive.ask(RunTask("p", "a"), end)
        assert drive.task().runs == []
        assert ids(self.slots(drive)) == [2]

    def test_a_task_that_is_put_again_does_not_overlap_its_old_job(self, drive: WallDrive) -> None:
        self.schedule(drive)
        self.slots(drive)
        drive.one(RemoveTask("p", "a"))
        self.schedule(drive)
        assert self.slots(drive) == []

    def test_a_buffered_slot_cannot_make_an_atomic_batch_fail(self, drive: WallDrive) -> None:
        self.schedule(drive, BUFFER, key="k")
        (job,) = self.slots(drive, 2)
        commands = (DeleteJob(job.job, job.token), put(key="other"))
        batched = drive.one(Batch(commands, atomic=True))
        assert isinstance(batched, Batched)
        assert batched.outcomes[1] == JobPut(2, "mail", "ready")
        assert ids(taken(drive, limit=9)) == [2, 3]

    def test_a_job_without_a_worker_makes_its_schedule_late(self, drive: WallDrive) -> None:
        self.schedule(drive)
        drive.wall(5_000)
        drive.one(RunTask("p", "a"))
        assert late_ms(drive.machine, drive.machine.tasks.pools["p"], 65_000) == 60_000
