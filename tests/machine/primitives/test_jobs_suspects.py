"""Jobs that kill their workers: other work continues, and only the killer is given up.

A failing fleet prints its seed; `--seed N` gives other ones.
"""

from __future__ import annotations

import random
from collections.abc import Collection
from dataclasses import dataclass, field

import pytest

from coterie.api.failures import Failure
from coterie.api.jobs import (
    DeleteJob,
    JobsRetried,
    PutJob,
    ReleaseJob,
    Reservation,
    ReserveJobs,
    Retry,
    RetryJobs,
    SetTube,
    TouchJob,
)
from tests.machine.drive import Drive
from tests.machine.primitives.test_jobs import MAIL, ids, put, reserved, seen, taken
from tests.machine.primitives.test_jobs_failures import after
from tests.walks import walk_rng

HOUR = 3_600_000


@pytest.fixture
def drive() -> Drive:
    return Drive()


def die(drive: Drive, times: int, *tubes: str) -> None:
    """Let a worker die with all jobs that it gets, and wait until they have returned."""
    for _ in range(times):
        taken(drive, *tubes, limit=99, worker="dead")
        after(drive, 60_000)
        after(drive, 2 * HOUR)


def test_jobs_that_died_together_return_after_different_growing_delays(drive: Drive) -> None:
    drive.ask(*[put()] * 20)
    for least_ms, most_ms in (0, 10_000), (60_000, 120_000):
        assert len(taken(drive, limit=99, worker="dead")) == 20
        after(drive, 60_000)
        jobs = [seen(drive, id) for id in range(1, 21)]
        assert all(
            job.state == "retrying" and least_ms < job.time_left_ms <= most_ms for job in jobs
        )
        assert len({job.time_left_ms // 200 for job in jobs}) > 10
        after(drive, most_ms)


def test_a_job_that_had_only_just_started_returns_first(drive: Drive) -> None:
    drive.ask(*[put()] * 10)
    older = taken(drive, limit=9, worker="dead")
    drive.ask(*(TouchJob(job.job, job.token) for job in older), now_ms=40_000)
    taken(drive, worker="dead")
    after(drive, 60_000)
    after(drive, 20_000)
    assert ids(taken(drive, limit=9)) == [10]


@pytest.mark.parametrize("group", [None, "ann"])
def test_a_worker_gets_one_suspect_beside_other_jobs(drive: Drive, group: str | None) -> None:
    drive.ask(*[put(group=group, priority=-1)] * 3)
    die(drive, 2)
    drive.ask(*[put(group=group)] * 3)
    assert ids(taken(drive, limit=3, worker="a")) == [1, 4, 5]
    after(drive, 1)
    assert ids(taken(drive, limit=9, worker="a")) == [6]
    assert (ids(taken(drive, limit=9, worker="b")), seen(drive, 3).suspect) == ([2], True)


@pytest.mark.parametrize("group", [None, "ann"])
def test_a_suspect_comes_before_an_older_job_that_was_due_later(
    drive: Drive, group: str | None
) -> None:
    drive.ask(put(group=group, delay_ms=5 * HOUR), put(group=group), put(group=group))
    die(drive, 2)
    after(drive, HOUR)
    assert ids(taken(drive, limit=2, worker="a")) == [2, 1]


def test_a_worker_holds_one_suspect_and_a_quarter_of_those_that_wait(drive: Drive) -> None:
    drive.ask(*[put()] * 50)
    die(drive, 2)
    # With ten, a worker may take one more, because 40 still wait.
    assert [len(taken(drive, limit=99, worker=name)) for name in "aab"] == [11, 0, 8]


@pytest.mark.parametrize("state", [None, "ready"])
@pytest.mark.parametrize("named", [None, (1, 2, 3)])
def test_a_retry_makes_ready_suspects_ordinary_jobs(
    drive: Drive, state: str | None, named: tuple[int, ...] | None
) -> None:
    drive.ask(put(), put())
    die(drive, 2)
    drive.one(put())
    assert drive.one(RetryJobs("mail", state, named)) == JobsRetried("mail", retried=2, left=0)
    assert ids(taken(drive, limit=9, worker="a")) == [1, 2, 3]


def test_a_waiting_worker_gets_the_next_suspect_when_its_own_has_ended(drive: Drive) -> None:
    drive.ask(put(), put("other"))
    die(drive, 2, "mail", "other")
    (first,) = taken(drive, "mail", "other", limit=9, worker="a")
    drive.one(ReserveJobs(("other",), wait_ms=9_000, worker="a"))
    after(drive, 1)
    assert ids(list(reserved(drive.ask(DeleteJob(1, first.token))[-1]))) == [2]


def test_a_suspect_passes_a_waiter_that_has_one(drive: Drive) -> None:
    drive.ask(put(), put())
    die(drive, 2)
    taken(drive, worker="dead")
    taken(drive, worker="a", hold_ms=HOUR)
    drive.ask(*(ReserveJobs(MAIL, wait_ms=HOUR, worker=name) for name in "ab"))
    after(drive, 60_000)
    after(drive, 240_000)
    assert seen(drive, 1).worker == "b"


def test_a_reported_outcome_ends_the_suspicion(drive: Drive) -> None:
    drive.ask(put(), put())
    die(drive, 2)
    (job,) = taken(drive, limit=9, worker="a")
    drive.one(ReleaseJob(job.job, job.token))
    assert [(one.job, one.failures) for one in taken(drive, limit=9, worker="a")] == [
        (1, 0),
        (2, 0),
    ]


def test_a_death_as_the_only_job_is_an_ordinary_failure(drive: Drive) -> None:
    drive.one(put(retry=Retry(9)))
    die(drive, 8)
    assert (seen(drive, 1).state, seen(drive, 1).suspect) == ("ready", False)
    die(drive, 1)
    assert seen(drive, 1).state == "failed"


@pytest.mark.parametrize("ending", ["death", "error"])
def test_a_waiter_that_is_dead_does_not_use_up_the_only_attempt(drive: Drive, ending: str) -> None:
    """After a power loss, the request of an idle worker still waits, and gets the next job."""
    drive.ask(put(retry=Retry(max_failures=1)))
    taken(drive, worker="dead")
    after(drive, 60_000)
    [job] = taken(drive, worker="alive")
    assert (job.attempt, job.failures) == (2, 0)
    if ending == "error":
        drive.ask(ReleaseJob(job.job, job.token, error=Failure("KeyError")))
    after(drive, 60_000)
    assert seen(drive, job.job).state == "failed"


@pytest.mark.parametrize(("limit", "state"), [(1, "failed"), (25, "failed"), (0, "ready")])
def test_the_sixth_death_beside_other_jobs_is_the_last(
    drive: Drive, limit: int, state: str
) -> None:
    drive.one(put(retry=Retry(limit)))
    for _ in range(6):
        assert seen(drive, 1).state == "ready"
        drive.one(put())
        die(drive, 1)
    assert seen(drive, 1).state == state


@dataclass
class Process:
    """A worker, with the second at which each of its jobs ends."""

    name: str
    starts_s: int = 0
    ends_s: dict[Reservation, float] = field(default_factory=dict)


@dataclass
class Fleet:
    """Workers that are half busy, and restart 2 s after a death. The TTR is the default.

    Attributes:
        is_ordered: two jobs in a row have the same ordered group.
        deployments_s: the seconds at which all workers are killed.
        longest_wait_s: of a new job that is the first of its group.
    """

    workers: int
    concurrency: int
    length_s: int
    max_failures: int | None = None
    is_ordered: bool = False
    deployments_s: Collection[int] = ()
    longest_wait_s: int = 0

    def run(
        self, drive: Drive, rng: random.Random, killers_s: Collection[int], busy_s: int
    ) -> None:
        """Put jobs for `busy_s`, and work until only failed jobs are left."""
        drive.one(SetTube("mail", 1, retry=Retry(self.max_failures), failed_blocks_group=False))
        processes = [Process(f"w{number}-") for number in range(self.workers)]
        put_s: dict[int, int] = {}
        count = 0
        for now_s in range(24 * 3_600):
            drive.at(now_s * 1_000)
            while count < min(now_s, busy_s) * self.workers * self.concurrency / self.length_s / 2:
                job = drive.one(put(group=str(count // 2) if self.is_ordered else None)).job
                if not (self.is_ordered and count % 2):
                    put_s[job] = now_s
                count += 1
            if now_s in killers_s:
                drive.one(PutJob("mail", b"killer"))
            for process in rng.sample(processes, self.workers):
                for job in self._work(drive, process, now_s):
                    length_s = 1 if job.body == b"killer" else self.length_s * rng.uniform(0.5, 1.5)
                    process.ends_s[job] = now_s + length_s
                    self.longest_wait_s = max(
                        self.longest_wait_s, now_s - put_s.pop(job.job, now_s)
                    )
            if now_s > busy_s and drive.machine.jobs.views.totals().failed == len(
                drive.machine.jobs
            ):
                return

    def _work(self, drive: Drive, process: Process, now_s: int) -> list[Reservation]:
        """End and renew the jobs of a process, and return its new ones."""
        ended = [job for job, end_s in process.ends_s.items() if end_s <= now_s]
        if now_s in self.deployments_s or any(job.body == b"killer" for job in ended):
            process.starts_s, process.ends_s = now_s + 2, {}
            return []
        for job in ended:
            drive.one(DeleteJob(job.job, job.token))
            del process.ends_s[job]
        if now_s % 5 == 0:
            drive.ask(*(TouchJob(job.job, job.token) for job in process.ends_s))
        free = self.concurrency - len(process.ends_s)
        if now_s < process.starts_s or not free:
            return []
        return taken(drive, limit=free, worker=f"{process.name}{process.starts_s}")


@pytest.mark.parametrize(
    "fleet",
    [
        pytest.param(Fleet(2, 50, 60), id="jobs of a minute"),
        pytest.param(Fleet(2, 50, 2), id="short jobs", marks=pytest.mark.long),
        pytest.param(Fleet(1, 50, 60), id="one worker"),
        pytest.param(Fleet(1, 16, 600), id="long jobs"),
        pytest.param(Fleet(2, 50, 60, is_ordered=True), id="ordered groups"),
        pytest.param(Fleet(2, 50, 60, max_failures=1), id="max_failures of 1"),
        pytest.param(Fleet(2, 50, 60, deployments_s={200, 320, 440, 560}), id="deployments"),
    ],
)
def test_one_killer_does_not_stop_a_fleet(drive: Drive, fleet: Fleet, seed: int) -> None:
    fleet.run(drive, walk_rng(seed, 0), killers_s={300}, busy_s=900)
    left = [seen(drive, id) for id in drive.machine.jobs.store.jobs]
    assert [(job.body, job.state) for job in left] == [(b"killer", "failed")]
    assert left[0].attempts <= 8
    # The jobs of a dead worker return, and can occupy all handlers for a moment.
    assert fleet.longest_wait_s <= max(4, fleet.length_s / 2)


def crash_loop(drive: Drive, crashes_s: int, *, retries: bool = False) -> int:
    """Let all workers crash every 5 s for some time, and return the seconds until only failed jobs are left.

    Two workers with 20 handlers each share 1,000 jobs of two seconds, which takes 50 s without suspects.
    """
    for _ in range(10):
        drive.ask(*[put()] * 100)
    for now_s in range(0, crashes_s, 5):
        drive.at(now_s * 1_000)
        for worker in "ab":
            taken(drive, limit=20, worker=f"{worker}{now_s}")
    held: list[Reservation] = []
    for now_s in range(crashes_s, 24 * 3_600, 2):
        drive.at(now_s * 1_000)
        # The last reservations of the bad version have ended.
        while retries and now_s == crashes_s + 60 and drive.one(RetryJobs("mail")).left:
            pass
        drive.ask(*(DeleteJob(job.job, job.token) for job in held))
        held = [job for worker in "ab" for job in taken(drive, limit=20, worker=worker)]
        is_over = drive.machine.jobs.views.totals().failed == len(drive.machine.jobs)
        if is_over and now_s >= crashes_s + 60:
            break
    return now_s - crashes_s


def test_the_backlog_of_a_crash_loop_drains_after_the_rollback(drive: Drive) -> None:
    """With one suspect for each worker, this took 14 minutes. Now it is mostly the backoffs."""
    assert crash_loop(drive, 240) < 6 * 60
    assert len(drive.machine.jobs) == 0


@pytest.mark.parametrize("crashes_s", [240, 3_600])
@pytest.mark.long
def test_a_retry_after_the_rollback_restores_the_full_speed(drive: Drive, crashes_s: int) -> None:
    assert crash_loop(drive, crashes_s, retries=True) <= 60 + 50
    assert len(drive.machine.jobs) == 0


@pytest.mark.parametrize(("crashes_s", "are_given_up"), [(15 * 60, False), (45 * 60, True)])
@pytest.mark.long
def test_only_a_long_crash_loop_makes_healthy_jobs_failed(
    drive: Drive, crashes_s: int, are_given_up: bool
) -> None:
    crash_loop(drive, crashes_s)
    assert bool(drive.machine.jobs.views.totals().failed) == are_given_up
