"""Schedules when clocks are wrong, and when they are changed or paused at a critical moment."""

from __future__ import annotations

import pytest

from coterie.api.schedules import BUFFER, SKIP, DueTimeOutdated, DueTimeSet, RunSchedule
from coterie.node import schedules
from tests.machine.drive import set_steps
from tests.machine.primitives.test_schedules import ScheduleDrive, every, pause, scheduled

NOW = 1_767_225_600_000
HOUR = 3_600_000
YEAR = 366 * 24 * HOUR


class Cluster(ScheduleDrive):
    """A machine whose next due times are computed as on a leader, by its wall clock."""

    def pass_time(self, wall_ms: int, seconds: int = 1) -> None:
        """The wall clock goes on from here; jobs are finished as soon as they are put."""
        for second in range(seconds):
            self.wall_ms = wall_ms + second * 1_000
            self.at(self.machine.now_ms + 1_000)
            for wanted in self.machine.schedules.due_times.requests():
                self.one(schedules.answer(wanted, self.wall_ms))
            self.at(self.machine.now_ms)
            self.finish_jobs()


def minutely(wall_ms: int = NOW) -> Cluster:
    """Set schedule a to every minute, and let some minutes pass."""
    cluster = Cluster()
    cluster.wall_ms = wall_ms
    cluster.one(every(SKIP, 60_000, every_ms=60_000))
    cluster.pass_time(wall_ms, 150)
    assert cluster.schedule().fired == 2
    return cluster


class TestWrongClocks:
    @pytest.mark.parametrize("ahead_ms", [2 * 60_000, HOUR, YEAR])
    def test_a_clock_that_is_briefly_ahead_loses_no_later_run(self, ahead_ms: int) -> None:
        """Under the same leader or another one."""
        cluster = minutely()
        at_ms = cluster.wall_ms + 1_000
        cluster.pass_time(at_ms + ahead_ms, 3)
        fired = cluster.schedule().fired
        cluster.pass_time(at_ms + 3_000, 10 * 60)
        assert cluster.schedule().fired >= fired + 9

    @pytest.mark.parametrize("behind_ms", [2 * 60_000, HOUR, YEAR])
    def test_a_clock_that_is_set_back_runs_nothing_twice(self, behind_ms: int) -> None:
        """Due times that ran before the clock was set back do not run again."""
        cluster = minutely()
        at_ms = cluster.wall_ms + 1_000
        cluster.pass_time(at_ms - behind_ms, 3)
        assert cluster.schedule().fired == 2
        cluster.pass_time(at_ms + 3_000, 60)
        assert cluster.schedule().fired == 3

    def test_a_due_time_can_arrive_before_its_schedule_has_followed_the_clock(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """One entry does not have the steps for all schedules."""
        cluster = Cluster()
        cluster.wall_ms = NOW + HOUR
        cluster.ask(*(every(SKIP, 60_000, 60_000, name) for name in "abcdefgh"))
        cluster.wall_ms = NOW
        with monkeypatch.context() as patch:
            set_steps(patch, 1)
            cluster.ask(schedules.answer(cluster.machine.schedules.due_times.requests()[0], NOW))
        cluster.pass_time(NOW, 150)
        assert cluster.schedule().fired == 2

    def test_schedules_continue_after_a_late_correction_of_the_clock(self) -> None:
        """It was an hour ahead all the time."""
        cluster = minutely(NOW + HOUR)
        cluster.pass_time(NOW + 3 * 60_000, 5 * 60)
        assert cluster.schedule().fired >= 2 + 4

    def test_a_small_step_back_runs_no_due_time_twice(self) -> None:
        """Clocks of two leaders may differ by that."""
        cluster = minutely()
        due_at_ms = cluster.schedule().next_due_at_ms
        assert due_at_ms is not None
        cluster.pass_time(due_at_ms)
        assert cluster.schedule().fired == 3
        cluster.pass_time(due_at_ms - 30_000, 59)
        assert cluster.schedule().fired == 3

    def test_a_nightly_run_is_neither_lost_nor_repeated(self) -> None:
        """An hour ahead, two hours before it is due; and an hour behind, just after it."""
        cluster = Cluster()
        cluster.wall_ms = NOW
        cluster.one(every(SKIP, 24 * HOUR, every_ms=24 * HOUR))
        cluster.pass_time(NOW + 1)
        night_ms = NOW + 24 * HOUR
        cluster.pass_time(night_ms - 2 * HOUR)
        cluster.pass_time(night_ms - HOUR, 3)
        cluster.pass_time(night_ms - 2 * HOUR + 4_000)
        assert cluster.schedule().fired == 0
        cluster.pass_time(night_ms)
        assert cluster.schedule().fired == 1
        cluster.pass_time(night_ms - HOUR, 3)
        cluster.pass_time(night_ms + 4_000, 3)
        assert cluster.schedule().fired == 1

    def test_putting_or_resuming_it_does_not_keep_the_wrong_time(self) -> None:
        """Regardless of the commands that were tried while the schedule was stopped."""
        cluster = Cluster()
        cluster.wall_ms = NOW + YEAR
        cluster.one(every(every_ms=60_000))
        cluster.pass_time(NOW + YEAR, 61)
        cluster.one(pause())
        cluster.wall_ms = NOW
        cluster.ask(every(every_ms=30_000), pause(False))
        (wanted,) = cluster.machine.schedules.due_times.requests()
        assert wanted.after_ms == NOW

    def test_a_due_time_from_a_wrong_clock_is_discarded_after_the_correction(self) -> None:
        """The due time was computed by an earlier leader, or the clock was set back since."""
        cluster = Cluster()
        cluster.wall_ms = NOW
        cluster.one(every(every_ms=60_000))
        (wanted,) = cluster.machine.schedules.due_times.requests()
        assert cluster.one(schedules.answer(wanted, NOW + HOUR)) == DueTimeOutdated()
        (again,) = cluster.machine.schedules.due_times.requests()
        assert (again.after_ms, again.revision > wanted.revision) == (NOW, True)

    def test_a_schedule_that_seemed_finished_continues(self) -> None:
        """By the wrong clock, the schedule had no further due time."""
        drive = ScheduleDrive()
        drive.wall_ms = NOW + YEAR
        drive.one(every())
        assert drive.set_due_time(None) == DueTimeSet()
        drive.wall(NOW)
        assert (drive.schedule().state, len(drive.machine.schedules.due_times.requests())) == (
            "scheduled",
            1,
        )


class TestChangesAndPauses:
    def test_another_schedule_during_the_jitter_loses_no_run(self) -> None:
        """The due time had come, and only waited for its jitter."""
        drive = ScheduleDrive()
        drive.wall_ms = 1_000
        drive.one(every())
        drive.set_due_time(2_000, 500)
        drive.wall(2_100)
        drive.one(every(every_ms=7_000))
        assert [run.due_at_ms for run in drive.schedule().runs] == [2_000]
        assert drive.machine.schedules.due_times.requests()[0].after_ms == 2_100

    def test_a_pause_during_the_jitter_skips_the_run(self) -> None:
        drive = ScheduleDrive()
        drive.wall_ms = 1_000
        drive.one(every())
        drive.set_due_time(2_000, 500)
        drive.wall(2_100)
        drive.one(pause())
        assert (drive.due_times_of_runs(), drive.schedule().skipped) == ([], 1)

    def test_a_pause_holds_a_buffered_due_time_back(self) -> None:
        """But not a manual run."""
        drive = scheduled(BUFFER)
        drive.wall(2_000)
        drive.set_due_time(2_050)
        drive.wall(2_050)
        drive.one(pause())
        drive.finish_jobs()
        drive.wall(2_060)
        assert drive.due_times_of_runs() == []
        drive.one(RunSchedule("a"))
        assert drive.due_times_of_runs() == [2_060]
        drive.finish_jobs()
        drive.one(pause(False))
        assert drive.due_times_of_runs() == [2_050]
