"""Jobs: backoff, the limit of failures, failed jobs, and turns of tubes."""

from __future__ import annotations

from typing import Any

import pytest

from coterie.api.batch import Batch, BatchUnfit
from coterie.api.jobs import (
    CancelJob,
    CancelKey,
    DeleteJob,
    DuplicateKey,
    FailJob,
    JobMoved,
    JobPut,
    KickJob,
    ReleaseJob,
    ReserveJob,
    ReserveJobs,
    Retry,
    RetryJobs,
    SetTube,
)
from coterie.machine.machine import Machine
from tests.machine.drive import Drive
from tests.machine.primitives.test_jobs import FAILURE, MAIL, held, ids, put, reserved, seen, taken
from tests.machine.snapshots import reloaded


@pytest.fixture
def drive() -> Drive:
    return Drive(Machine())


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
        drive.ask(
            SetTube("mail", retry=Retry(max_failures=2, delay_ms=500, delay_max_ms=500)),
            put(retry=Retry(3)),
        )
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
