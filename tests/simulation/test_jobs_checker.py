"""The checker of jobs must detect planted bugs within a few seeds, and report the right rule."""

from __future__ import annotations

from typing import Any

import pytest

from coterie.machine.primitives.jobs.jobs import Jobs
from coterie.machine.primitives.jobs.store import JobStore
from coterie.machine.primitives.jobs.tubes import Job, Reservation
from jepsen.zoo.bug import edited, planted
from jepsen.zoo.registry import ZOO
from tests.simulation.planted import Plant, assert_detected

pytestmark = pytest.mark.usefixtures("quiet")


def delays_are_cut_short(monkeypatch: pytest.MonkeyPatch) -> None:
    """Delayed jobs are ready after nine tenths of the time."""
    make_ready = JobStore.make_ready

    def hasty(self: JobStore, job: Job, delay_ms: int = 0, *others: Any) -> None:
        make_ready(self, job, delay_ms - delay_ms // 10, *others)

    monkeypatch.setattr(JobStore, "make_ready", hasty)


def dates_are_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    """Time without a leader delays all jobs."""
    monkeypatch.setattr(JobStore, "set_date", lambda *_: None)


def reservations_end_early(monkeypatch: pytest.MonkeyPatch) -> None:
    """Reservations expire after half of their time."""
    arm_reservation = JobStore.arm_reservation

    def hasty(self: JobStore, *reservations: Reservation) -> None:
        for each in reservations:
            each.deadline_ms -= (each.deadline_ms - each.since_ms) // 2
        arm_reservation(self, *reservations)

    monkeypatch.setattr(JobStore, "arm_reservation", hasty)


def a_touch_does_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    """The outcome has the remaining time."""
    slip(monkeypatch, "touch", ("now_ms + job.ttr_ms", "reservation.since_ms + job.ttr_ms"))


def released_jobs_are_ready_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """The delay is ignored."""
    slip(monkeypatch, "_postpone", ("make_ready(job, delay_ms, at_ms)", "make_ready(job)"))


def slip(monkeypatch: pytest.MonkeyPatch, function: str, change: tuple[str, str]) -> None:
    """Replace a line of a method until the test ends."""
    with edited(Jobs, function, change):
        changed = vars(Jobs)[function]
    monkeypatch.setattr(Jobs, function, changed)


def jobs_remain_with_ended_sessions(monkeypatch: pytest.MonkeyPatch) -> None:
    """The end of a session does not release its jobs."""
    monkeypatch.setattr(Jobs, "free", lambda *_: None)


@pytest.mark.parametrize(
    ("plant", "laws"),
    [
        (delays_are_cut_short, {"no job early"}),
        (dates_are_forgotten, {"no job late"}),
        (reservations_end_early, {"one worker at a time", "jobs"}),
        (a_touch_does_nothing, {"a touch gives a whole TTR"}),
        (released_jobs_are_ready_at_once, {"no job early"}),
        (jobs_remain_with_ended_sessions, {"jobs", "a requested cancel takes effect"}),
    ],
    ids=lambda value: value.__name__ if callable(value) else "",
)
@pytest.mark.long
def test_a_planted_bug_is_detected(
    plant: Plant, laws: set[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    assert_detected("jobs", laws)


@pytest.mark.parametrize(
    ("name", "laws"),
    [
        ("jobs-token", {"a late token is stale"}),
        ("jobs-cancel", {"no worker after a cancel"}),
        pytest.param(
            "jobs-cancel-running", {"a requested cancel takes effect"}, marks=pytest.mark.long
        ),
        pytest.param("jobs-failed", {"jobs", "no job lost"}, marks=pytest.mark.long),
        pytest.param("jobs-keys", {"one job per key"}, marks=pytest.mark.long),
    ],
)
def test_a_bug_of_the_zoo_is_detected(name: str, laws: set[str]) -> None:
    with planted(ZOO[name]):
        assert_detected("jobs", laws)
