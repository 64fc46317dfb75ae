"""Jobs: groups, rates, replacing, finished jobs, and retries in bulk."""

from __future__ import annotations

import random

import pytest

from coterie.api.batch import Batch, BatchUnfit
from coterie.api.jobs import (
    CancelJob,
    DeleteJob,
    FailJob,
    JobNotFound,
    KickJob,
    PutJob,
    Rate,
    ReleaseJob,
    Reserved,
    ReserveJobs,
    RetryJobs,
    ReturnJob,
    SetTube,
)
from coterie.machine.machine import Machine
from tests.machine.drive import Drive, set_steps
from tests.machine.primitives.test_jobs import FAILURE, MAIL, held, ids, put, reserved, seen, taken
from tests.machine.snapshots import reloaded


@pytest.fixture
def drive() -> Drive:
    return Drive(Machine())


def kept(drive: Drive) -> list[int]:
    """Return the ids of the finished jobs."""
    return list(drive.machine.jobs.store.finished.by_id)


class TestGroups:
    def test_groups_and_other_jobs_take_turns_within_a_priority(self, drive: Drive) -> None:
        drive.ask(*(put(group=group) for group in ("a", "a", "a", None, None, "b")))
        drive.one(put(group="a", priority=-1))
        assert ids(taken(drive, limit=9)) == [7, 4, 6, 1, 5, 2, 3]

    def test_a_limit_applies_to_each_group_and_not_to_other_jobs(self, drive: Drive) -> None:
        drive.ask(SetTube("mail", 2), *(put(group=group) for group in ("a", "b", None) * 3))
        assert sorted(ids(taken(drive, limit=9))) == [1, 2, 3, 4, 5, 6, 9]
        drive.one(ReserveJobs(MAIL, limit=9, wait_ms=100))
        assert ids(list(reserved(drive.ask(SetTube("mail", 3))[-1]))) == [7, 8]

    def test_a_delayed_or_buried_job_blocks_a_group_that_runs_in_order(self, drive: Drive) -> None:
        drive.one(SetTube("mail", 1))
        job, token = held(drive, group="a")
        drive.ask(put(group="a", priority=-1), ReleaseJob(job, token, delay_ms=500, error=FAILURE))
        assert taken(drive) == []
        drive.at(500)
        (again,) = taken(drive, limit=9)
        drive.one(FailJob(again.job, again.token))
        assert (again.job, taken(drive)) == (job, [])
        drive.one(ReserveJobs(MAIL, wait_ms=100))
        assert reserved(drive.ask(CancelJob(job))[-1])[0].job == 2

    def test_a_reserve_looks_at_no_other_jobs_or_groups(self, drive: Drive) -> None:
        """Those of a large group, and blocked groups, are removed here: using one would raise an error."""
        drive.ask(SetTube("mail", 1))
        for number in range(500):
            drive.ask(put(group=f"g{number % 50}"))
        assert len(taken(drive, limit=500)) == 50
        drive.one(put(group="new"))
        store = drive.machine.jobs.store
        for id in range(52, 501):
            del store.jobs.objects[id]
        groups = store.groups_of(store.tubes["mail"])
        new = groups["new"]
        groups.clear()
        groups["new"] = new
        assert ids(taken(drive, limit=500)) == [501]


class TestRates:
    def test_a_waiter_is_served_when_the_rate_allows_it(self, drive: Drive) -> None:
        """Also by a node that has loaded a snapshot."""
        drive.ask(
            SetTube("mail", rate=Rate(limit=2, per_ms=1_000)), put(), put(), put(), now_ms=100
        )
        assert ids(taken(drive, limit=9)) == [1, 2]
        drive.one(ReserveJobs(MAIL, wait_ms=5_000))
        drive.machine = reloaded(drive.machine)
        assert drive.at(1_099) == []
        assert reserved(drive.at(1_100)[0])[0].job == 3

    @pytest.mark.parametrize(
        ("level", "end", "is_free"),
        [(2, ReturnJob, True), (2, ReleaseJob, False), (1, ReturnJob, False)],
    )
    def test_only_a_reservation_that_was_not_delivered_does_not_count(self, level, end, is_free):
        drive = Drive(Machine(level=level))
        drive.one(SetTube("mail", rate=Rate(limit=2, per_ms=3_600_000)))
        first, _ = held(drive), held(drive)
        drive.one(ReserveJobs(MAIL, wait_ms=5_000))
        drive.machine = reloaded(drive.machine)
        assert len(drive.ask(end(*first), now_ms=1_000)) == 1 + is_free
        drive.one(put())
        assert taken(drive) == []

    def test_a_returned_job_that_was_cancelled_frees_the_rate_for_a_waiter(self, drive):
        drive.one(SetTube("mail", rate=Rate(limit=1, per_ms=3_600_000)))
        job, token = held(drive)
        drive.ask(put(), CancelJob(job, running=True), ReserveJobs(MAIL, wait_ms=5_000))
        assert ids(list(reserved(drive.ask(ReturnJob(job, token))[-1]))) == [2]

    def test_a_return_after_its_period_frees_no_later_start(self, drive):
        drive.one(SetTube("mail", rate=Rate(limit=1, per_ms=1_000)))
        first = held(drive)
        drive.at(1_000)
        held(drive)
        drive.one(ReturnJob(*first))
        assert taken(drive) == []

    def test_no_period_has_more_than_the_limit(self, drive: Drive, seed: int) -> None:
        """And busy workers get nearly all of it, with a state of a limited size."""
        rng, times = random.Random(seed), list[int]()
        drive.ask(SetTube("mail", rate=Rate(limit=100, per_ms=1_000)), *(put() for _ in range(600)))
        while (now_ms := drive.machine.now_ms + rng.randrange(1, 9)) < 5_000:
            outcome = drive.one(ReserveJobs(MAIL), now_ms=now_ms)
            assert isinstance(outcome, Reserved)
            times += [now_ms] * len(outcome.jobs)
            assert len(drive.machine.jobs.store.tubes["mail"].starts) <= 33
        assert min(late - early for early, late in zip(times, times[100:], strict=False)) >= 1_000
        assert len(times) >= 480


class TestReplace:
    def test_the_old_job_is_cancelled(self, drive: Drive) -> None:
        drive.ask(put(key="k", keep_ms=100), put(key="k", replace=True, delay_ms=50))
        assert drive.machine.jobs.views.finished(1, 0).state == "cancelled"
        assert (seen(drive, 2).key, taken(drive)) == ("k", [])

    def test_a_reserved_job_continues_and_the_new_one_stays(self, drive: Drive) -> None:
        job, token = held(drive, key="k")
        drive.ask(put(key="k", replace=True), DeleteJob(job, token))
        assert drive.machine.jobs.views.id_of("mail", "k") == 2

    def test_an_atomic_batch_cannot_also_change_the_old_job(self, drive: Drive) -> None:
        drive.one(put(key="k"))
        batch = Batch((put(key="k", replace=True), DeleteJob(1)), atomic=True)
        assert drive.one(batch) == BatchUnfit(at=1, other=0)


class TestFinishedJobs:
    def test_only_a_read_by_id_finds_them(self, drive: Drive) -> None:
        """The fronts use the other views, and the commands."""
        job, token = held(drive, keep_ms=100, key="k")
        drive.one(DeleteJob(job, token, b"3"))
        views = drive.machine.jobs.views
        assert (views.finished(job, 0).state, bytes(views.finished(job, 0).result)) == (
            "done",
            b"3",
        )
        assert (views.job(job, 0), views.tube("mail", 0), views.totals().jobs) == (None, None, 0)
        assert drive.ask(DeleteJob(job), KickJob(job)) == [JobNotFound(job)] * 2

    def test_an_entry_removes_a_limited_number(
        self, drive: Drive, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        drive.ask(*(put(keep_ms=100) for _ in range(3)), *map(CancelJob, (1, 2, 3)))
        set_steps(monkeypatch, 30)
        assert [kept(drive) for now_ms in (99, 100, 101) if not drive.at(now_ms)] == [
            [1, 2, 3],
            [3],
            [],
        ]

    def test_the_principal_with_the_most_loses_its_oldest(self, drive: Drive) -> None:
        drive.memory_quota = 4 * 45_000
        for job, drive.principal in enumerate(["ann"] + ["bob"] * 9, 1):
            drive.ask(PutJob("mail", b"x" * 10_000, keep_ms=100), CancelJob(job))
        assert kept(drive) == [1, 8, 9, 10]
        finished = drive.machine.jobs.store.finished
        memory = sum(job.memory for job in finished.by_id.values())
        assert drive.machine.core.accounts.total == finished.memory == memory


def test_earlier_attempts_and_delays_are_not_a_backlog(drive: Drive) -> None:
    def behind_ms() -> int | None:
        view = drive.machine.jobs.views.tube("mail", drive.machine.now_ms)
        return view and view.oldest_ready_ms

    job, token = held(drive)
    drive.ask(FailJob(job, token), PutJob("mail", b"", delay_ms=500))
    drive.at(drive.machine.now_ms + 700)
    assert behind_ms() == 200
    # The retry has the smallest id, and must not hide the job that has waited longer.
    drive.ask(RetryJobs("mail"))
    assert behind_ms() == 200
    drive.ask(CancelJob(job + 1))
    drive.at(drive.machine.now_ms + 30)
    assert behind_ms() == 30
