"""Jobs: backoff, the limit of failures, suspects, turns of tubes, and the runs of schedules."""

from __future__ import annotations

from functools import partial
from typing import Any

import pytest
from msgspec.structs import replace

from coterie.api.batch import Batch, Batched
from coterie.api.jobs import (
    BuryJob,
    CancelJob,
    DeadLetter,
    DeleteJob,
    JobMoved,
    JobPut,
    KickJob,
    PauseTube,
    PurgeTube,
    ReleaseJob,
    Reservation,
    ReserveJobs,
    Retry,
    RetryJobs,
    SetTube,
)
from coterie.api.tasks import ALLOW, BUFFER, SKIP, JobTemplate, RemoveTask, RunTask, TaskRan
from coterie.gateway.object_metrics import late_ms
from coterie.machine.machine import Machine
from tests.machine.drive import Drive
from tests.machine.primitives.test_jobs import FAILURE, MAIL, held, ids, put, reserved, seen, taken
from tests.machine.primitives.test_tasks import WallDrive, every
from tests.machine.snapshots import reloaded

FAILED = DeadLetter("failed")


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
        assert last.state == "buried"

    def test_a_job_overrides_single_settings_of_its_tube(self, drive: Drive) -> None:
        drive.ask(SetTube("mail", retry=Retry(2, 500, 500)), put(retry=Retry(3)))
        moves = [fail(drive) for _ in range(3)]
        assert [(one.state, one.ready_in_ms) for one in moves] == [
            ("delayed", 500),
            ("delayed", 500),
            ("buried", 0),
        ]

    def test_a_new_limit_applies_to_jobs_that_exist(self, drive: Drive) -> None:
        drive.one(put(dead_letter=FAILED))
        fail(drive)
        drive.one(SetTube("mail", retry=Retry(2)))
        assert fail(drive) == JobMoved(1, "failed", "ready")

    def test_a_worker_can_choose_the_delay_and_later_is_no_failure(self, drive: Drive) -> None:
        job, token = held(drive, retry=Retry(2))
        assert drive.one(ReleaseJob(job, token, delay_ms=0, error=FAILURE)).state == "ready"
        for _ in range(3):
            (again,) = taken(drive)
            assert (again.failures, again.max_failures) == (1, 2)
            assert drive.one(ReleaseJob(job, again.token, delay_ms=70)).ready_in_ms == 70
            after(drive, 70)

    def test_a_job_that_fails_for_good_is_a_dead_letter_and_frees_its_group(
        self, drive: Drive
    ) -> None:
        drive.one(SetTube("mail", 1))
        job, token = held(drive, group="ann", dead_letter=DeadLetter("failed", 5))
        drive.one(put(group="ann"))
        assert drive.one(BuryJob(job, token, error=FAILURE)) == JobMoved(job, "failed", "ready")
        assert ids(taken(drive)) == [2]

    def test_the_workers_of_the_fronts_have_no_limit_and_bury_in_place(self, drive: Drive) -> None:
        drive.ask(SetTube("mail", retry=Retry(2)), put(dead_letter=FAILED, ttr_ms=1_000))
        for _ in range(30):
            assert ids(taken(drive, is_front=True)) == [1]
            after(drive, 1_000)
        (job,) = taken(drive, is_front=True)
        assert drive.one(BuryJob(1, job.token, error=FAILURE)) == JobMoved(1, "mail", "buried")


class TestSuspects:
    @pytest.mark.parametrize("limit", [1, 2, 3, 5])
    @pytest.mark.parametrize("killers", [{1}, {8}, {2, 7, 13}, set(range(1, 19, 2))])
    @pytest.mark.parametrize("concurrency", [4, 18])
    def test_only_the_jobs_that_kill_their_workers_are_given_up(
        self, drive: Drive, limit: int, killers: set[int], concurrency: int
    ) -> None:
        drive.ask(SetTube("mail", retry=Retry(limit)), *[put(ttr_ms=5_000)] * 18)
        done: list[int] = []
        for start in range(100):
            worker = {"limit": concurrency, "worker": f"w{start}"}
            while (jobs := taken(drive, **worker)) and killers.isdisjoint(ids(jobs)):
                drive.ask(*(DeleteJob(job.job, job.token) for job in jobs))
                done += ids(jobs)
            drive.at(drive.machine.now_ms + 2_000)
        assert set(done) == set(range(1, 19)) - killers
        for job in map(partial(seen, drive), killers):
            assert (job.state, job.attempts in {limit, limit + 1}) == ("buried", True)

    def test_one_death_does_not_slow_the_next_worker(self, drive: Drive) -> None:
        drive.ask(*[put(ttr_ms=1_000)] * 8)
        taken(drive, limit=8, worker="first")
        after(drive, 1_000)
        assert len(taken(drive, limit=8, worker="second")) == 8

    def suspect(self, drive: Drive) -> Reservation:
        """Make job 2 a suspect, while the worker "busy" has job 1 and waits for more."""
        drive.ask(put(), put(ttr_ms=1_000, retry=Retry(2)))
        (own,) = taken(drive, worker="busy")
        taken(drive, worker="dead")
        drive.one(ReserveJobs(("mail", "other"), limit=9, wait_ms=60_000, worker="busy"))
        return own

    def test_a_busy_worker_becomes_idle_for_a_suspect_and_others_continue(
        self, drive: Drive
    ) -> None:
        own = self.suspect(drive)
        drive.one(put("third"))
        taken(drive, "third", worker="third")
        after(drive, 1_000)
        assert len(drive.ask(put(), put("other"))) == 2
        assert ids(taken(drive, worker="third")) == [4]
        after(drive, 1)
        (alone,) = reserved(drive.ask(DeleteJob(1, own.token))[-1])
        drive.one(ReserveJobs(("other",), wait_ms=60_000, worker="busy"))
        after(drive, 1)
        assert (alone.job, ids(list(reserved(drive.ask(DeleteJob(2, alone.token))[-1])))) == (
            2,
            [5],
        )

    def test_an_idle_worker_gets_a_suspect_before_a_busy_one(self, drive: Drive) -> None:
        self.suspect(drive)
        drive.one(ReserveJobs(MAIL, wait_ms=60_000, worker="idle"))
        after(drive, 1_000)
        assert seen(drive, 2).worker == "idle"

    def test_any_worker_that_becomes_idle_gets_a_deferred_suspect_first(self, drive: Drive) -> None:
        self.suspect(drive)
        after(drive, 1_000)
        drive.one(put(priority=-1))
        assert ids(taken(drive, limit=9, worker="new")) == [2]
        assert seen(drive, 3).worker == "busy"

    def test_a_worker_that_never_becomes_idle_is_blocked_for_a_limited_time(
        self, drive: Drive
    ) -> None:
        """Its job may be waiting for one of another tube."""
        self.suspect(drive)
        after(drive, 1_000)
        drive.one(put("other"))
        after(drive, 30_000)
        assert [seen(drive, id).worker for id in (1, 2, 3)] == ["busy"] * 3

    def test_an_idle_worker_continues_while_its_suspect_cannot_run(self, drive: Drive) -> None:
        own = self.suspect(drive)
        after(drive, 1_000)
        drive.ask(PauseTube("mail", 20_000), put("other"), put("other"))
        assert ids(list(reserved(drive.ask(DeleteJob(1, own.token))[-1]))) == [3, 4]

    def test_a_clean_attempt_ends_the_suspicion(self, drive: Drive) -> None:
        self.suspect(drive)
        after(drive, 1_000)
        (job,) = taken(drive, worker="new")
        assert ids(list(reserved(drive.ask(ReleaseJob(job.job, job.token))[-1]))) == [2]

    def test_a_worker_continues_if_its_suspect_is_cancelled(self, drive: Drive) -> None:
        self.suspect(drive)
        after(drive, 1_000)
        drive.one(put("other"))
        assert ids(list(reserved(drive.ask(CancelJob(2))[-1]))) == [3]


class TestTurns:
    def test_tubes_take_turns_within_a_priority(self, drive: Drive) -> None:
        drive.ask(*[put("big")] * 4, put("small"), put("small"), put("big", priority=-1))
        order = [job.job for _ in range(7) for job in taken(drive, "big", "small")]
        assert order == [7, 5, 1, 6, 2, 3, 4]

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
        drive.one(BuryJob(job, token))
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

    @pytest.mark.parametrize("letter", [None, FAILED])
    def test_a_job_that_is_given_up_is_a_failed_run_and_blocks_no_later_one(
        self, drive: WallDrive, letter: DeadLetter | None
    ) -> None:
        drive.one(SetTube("mail", 1))
        self.schedule(drive, key="k", group="g", dead_letter=letter)
        (job,) = self.slots(drive)
        drive.one(BuryJob(job.job, job.token, error=FAILURE))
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
        assert (self.slots(drive), drive.task().state) == ([], "delayed")
        assert drive.one(RunTask("p", "a")) == TaskRan("p", "a", "started")
        assert fail(drive).state == "buried"
        # Neither creates a run for the runners of the pool.
        drive.ask(command, RunTask("p", "a"))
        assert [run.job for run in drive.task().runs] == [2]

    @pytest.mark.parametrize("letter", [None, FAILED])
    def test_a_job_that_an_operator_retries_is_a_run_again(
        self, drive: WallDrive, letter: DeadLetter | None
    ) -> None:
        self.schedule(drive, dead_letter=letter)
        (job,) = self.slots(drive)
        drive.one(BuryJob(job.job, job.token, error=FAILURE))
        drive.one(RetryJobs("mail", "failed") if letter else KickJob(job.job))
        (again,) = self.slots(drive)
        assert (again.job, drive.task().skipped) == (job.job, 1)

    @pytest.mark.parametrize("letter", [None, FAILED])
    def test_retried_runs_do_not_overlap(self, drive: WallDrive, letter: DeadLetter | None) -> None:
        self.schedule(drive, dead_letter=letter)
        for _ in range(4):
            (job,) = self.slots(drive)
            drive.one(BuryJob(job.job, job.token, error=FAILURE))
        drive.one(RetryJobs("mail", letter and letter.tube))
        for id in range(1, 5):
            (job,) = self.slots(drive)
            assert job.job == id
            drive.one(DeleteJob(job.job, job.token))
        assert ids(self.slots(drive)) == [5]

    def test_a_retried_run_does_not_block_the_run_that_it_waits_for(self, drive: WallDrive) -> None:
        drive.one(SetTube("mail", 1))
        self.schedule(drive, group="g")
        (job,) = self.slots(drive)
        drive.ask(BuryJob(job.job, job.token), RunTask("p", "a"), KickJob(job.job))
        (current,) = taken(drive, limit=9)
        drive.one(DeleteJob(current.job, current.token))
        assert (current.job, ids(taken(drive))) == (2, [1])

    def test_a_run_whose_job_is_refused_has_failed(self, drive: WallDrive) -> None:
        job, token = held(drive, key="k")
        self.schedule(drive, key="k")
        assert (self.slots(drive), drive.task().state) == ([], "scheduled")
        drive.one(BuryJob(job, token))
        assert (self.slots(drive, 2), drive.task().state) == ([], "failed")
        error = drive.task().last_error
        assert (error.type, "has the same key" in error.message) == ("duplicate_key", True)
        assert "same key" not in str([*drive.machine.dump()]), "a stored text could never change"
        drive.one(CancelJob(job))
        assert (ids(self.slots(drive)), drive.machine.tasks.runs.failed) == ([2], 0)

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
