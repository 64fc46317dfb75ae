"""Compare schedules with a simple model, with thousands of random entries.

The model shares only commands, outcomes and limits with `cluster/coterie/machine`. The jobs of its schedules stay
ready until the walk cancels them; `test_schedules.py` has what workers do to them.
"""

from __future__ import annotations

import random
from dataclasses import dataclass, field

import pytest

from coterie.api import limits
from coterie.api.jobs import CancelJob, Cancelled
from coterie.api.schedules import (
    ALLOW,
    BUFFER,
    SKIP,
    DeleteSchedule,
    DueTimeOutdated,
    DueTimeSet,
    RunSchedule,
    ScheduleDeleted,
    ScheduleNotFound,
    ScheduleRan,
    ScheduleSet,
    SetDueTime,
    SetSchedule,
)
from coterie.api.schema.base import Command, Outcome
from coterie.machine.machine import Machine
from coterie.wire import commands
from tests.machine.primitives.test_schedules import ScheduleDrive, every, pause
from tests.machine.snapshots import reloaded
from tests.walks import mostly_long, scaled, walk_rng

NAMES = "abcd"
STEP_MS = 60_000


@dataclass
class MSchedule:
    """A schedule. `wants`: it needs its next due time. `order` stands for its revision."""

    settings: SetSchedule
    paused: bool = False
    order: int = 0
    after_ms: int = 0
    seen_ms: int = 0
    ran_ms: int = 0
    wants: bool = False
    due_at_ms: int | None = None
    run_at_ms: int = 0
    buffered_ms: int | None = None
    counts: list[int] = field(default_factory=lambda: [0, 0, 0])  # fired, skipped, missed


class Model:
    """Schedules, and their jobs by id: each with its schedule, its due time and its key."""

    def __init__(self) -> None:
        self.schedules: dict[str, MSchedule] = {}
        self.jobs: dict[int, tuple[str, int, str | None]] = {}
        self.wall_ms = self.order = self.last_id = 0

    def pass_time(self, wall_ms: int) -> None:
        self.wall_ms, schedules = wall_ms, self.schedules.values()
        while wrong := [s for s in schedules if not s.paused and s.seen_ms > wall_ms + STEP_MS]:
            one = max(wrong, key=lambda s: (s.seen_ms, s.order))
            one.after_ms = min(one.after_ms, wall_ms)
            self.request_due_time(one)
        while due := [s for s in schedules if s.due_at_ms is not None and s.run_at_ms <= wall_ms]:
            one = min(due, key=lambda s: (s.run_at_ms, s.order))
            assert one.due_at_ms is not None
            one.after_ms = one.ran_ms if one.due_at_ms <= one.ran_ms <= wall_ms else one.due_at_ms
            self.run_due_time(one, one.due_at_ms)
            self.request_due_time(one)

    def request_due_time(self, one: MSchedule) -> None:
        self.order += 1
        one.order, one.seen_ms = self.order, self.wall_ms
        one.wants, one.due_at_ms = not one.paused, None

    def run_due_time(self, one: MSchedule, due_at_ms: int | None) -> None:
        """Run a due time, unless it is in the future, has run, or is too late."""
        if due_at_ms is None or due_at_ms > self.wall_ms or due_at_ms <= one.ran_ms <= self.wall_ms:
            return
        if self.wall_ms - one.run_at_ms > one.settings.timing.catchup_ms:
            one.counts[2] += 1
        else:
            one.ran_ms = due_at_ms
            if one.paused:
                one.counts[1] += 1
            else:
                self.fire(one, due_at_ms)

    def runs_of(self, name: str) -> list[tuple[int, int]]:
        return [(id, due_at_ms) for id, (of, due_at_ms, _) in self.jobs.items() if of == name]

    def fire(self, one: MSchedule, due_at_ms: int) -> ScheduleRan:
        name, overlap, key = one.settings.name, one.settings.timing.overlap, one.settings.job.key
        running, reason = len(self.runs_of(name)), "overlap"
        if not running or (overlap == ALLOW and running < limits.RUNS_PER_SCHEDULE_MAX):
            if key is None or all(key != other for _, _, other in self.jobs.values()):
                self.last_id += 1
                self.jobs[self.last_id] = name, due_at_ms, key
                one.counts[0] += 1
                return ScheduleRan(name, "started", self.last_id)
            reason = "duplicate_key"
        elif overlap == BUFFER and one.buffered_ms is None:
            one.buffered_ms = due_at_ms
            return ScheduleRan(name, "buffered")
        one.counts[1] += 1
        return ScheduleRan(name, "skipped", reason=reason)

    def start_buffered(self) -> None:
        for name, one in self.schedules.items():
            if one.buffered_ms is not None and not one.paused and not self.runs_of(name):
                due_at_ms, one.buffered_ms = one.buffered_ms, None
                self.fire(one, due_at_ms)

    def command(self, command: Command, revisions: dict[str, int]) -> Outcome:
        if isinstance(command, CancelJob):
            return Cancelled(command.job, bool(self.jobs.pop(command.job, None)), "gone", None)
        assert isinstance(command, SetSchedule | SetDueTime | RunSchedule | DeleteSchedule)
        name, one = command.name, self.schedules.get(command.name)
        if isinstance(command, SetDueTime):
            is_open = one and one.wants and revisions[name] == command.revision
            return self.set_due_time(one, command) if one and is_open else DueTimeOutdated()
        if isinstance(command, SetSchedule) and (one or command.job.tube):
            return self.set(one, command)
        if one is None:
            return ScheduleNotFound(name)
        if isinstance(command, RunSchedule):
            return self.fire(one, self.wall_ms)
        del self.schedules[name]
        return ScheduleDeleted(name)

    def set(self, old: MSchedule | None, command: SetSchedule) -> ScheduleSet:
        one = self.schedules[command.name] = old or MSchedule(command)
        settings, paused = one.settings, one.paused
        if command.job.tube:
            one.settings = command
        else:
            one.paused = command.paused
        if old is None or (settings.timing, paused) != (one.settings.timing, one.paused):
            come_ms, is_wrong = one.due_at_ms, one.after_ms > self.wall_ms + STEP_MS
            one.after_ms = self.wall_ms if is_wrong else max(one.after_ms, self.wall_ms)
            self.request_due_time(one)
            self.run_due_time(one, come_ms)
        is_same = (settings, paused) == (one.settings, one.paused)
        result = "created" if old is None else "unchanged" if is_same else "changed"
        return ScheduleSet(command.name, result, one.paused)

    def set_due_time(self, one: MSchedule, command: SetDueTime) -> Outcome:
        if command.due_at_ms is not None and command.due_at_ms <= one.after_ms:
            return DueTimeOutdated()
        if command.wall_ms > self.wall_ms + STEP_MS:
            self.request_due_time(one)
            return DueTimeOutdated()
        one.wants, one.seen_ms = False, self.wall_ms
        one.due_at_ms, one.run_at_ms = (
            command.due_at_ms,
            (command.due_at_ms or 0) + command.jitter_ms,
        )
        one.counts[2] += command.missed
        return DueTimeSet()


class ScheduleWalk:
    """Random commands about schedules."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng

    def command(self, machine: Machine) -> Command:
        """Return a random command."""
        rng = self.rng
        name, draw = rng.choice(NAMES), rng.random()
        if draw < 0.4 and (wanted := machine.schedules.due_times.requests()):
            name, revision, _, after_ms, _ = rng.choice(wanted)
            due_at_ms = None if rng.random() < 0.03 else after_ms + rng.choice((0, 1, 30, 100))
            jitter_ms, missed = rng.choice((0, 0, 7)), rng.choice((0, 0, 2))
            wall_ms = machine.core.wall_ms + rng.choice((0, 0, 0, 0, 0, 70_000))
            return SetDueTime(name, revision - (draw < 0.02), due_at_ms, jitter_ms, missed, wall_ms)
        if draw < 0.6 and (jobs := machine.schedules.runs.of(name)):
            return CancelJob(rng.choice(jobs).id)
        if draw < 0.62:
            return DeleteSchedule(name)
        if draw < 0.72:
            return pause(rng.random() < 0.4, name)
        if draw < 0.85:
            return RunSchedule(name)
        overlap, catchup_ms = rng.choice((SKIP, BUFFER, ALLOW)), rng.choice((10, 50))
        key, body = rng.choice((None, None, "k1")), rng.choice((None, b"x"))
        return every(overlap, catchup_ms, name=name, key=key, body=body)


def assert_same(machine: Machine, model: Model) -> None:
    """Check that the views and the requests for due times are equal."""
    assert [*machine.schedules.names] == sorted(model.schedules)
    for name, one in model.schedules.items():
        view = machine.schedules.summary(name, machine.now_ms)
        assert (view.job, view.paused) == (one.settings.job, one.paused)
        assert (view.next_due_at_ms, view.buffered_due_at_ms) == (one.due_at_ms, one.buffered_ms)
        assert [view.fired, view.skipped, view.missed] == one.counts
        assert [(run.job, run.due_at_ms) for run in view.runs] == model.runs_of(name)[:10]
    wanting = sorted(
        (one.order, name, one.after_ms) for name, one in model.schedules.items() if one.wants
    )
    requests = machine.schedules.due_times.requests()
    assert [(one.name, one.after_ms) for one in requests] == [one[1:] for one in wanting]
    dues = [one.run_at_ms for one in model.schedules.values() if one.due_at_ms is not None]
    assert machine.next_wall_ms() == min(dues, default=None)


def walked(number: int, seed: int) -> set[str]:
    """Run a walk, and return the types of its outcomes."""
    rng = walk_rng(seed, number)
    walk, drive, model, met = ScheduleWalk(rng), ScheduleDrive(), Model(), set()
    drive.wall_ms = 100_000_000
    for _ in range(400):
        due = drive.machine.next_wall_ms()
        if due is not None and rng.random() < 0.2:
            drive.wall_ms = due + rng.choice((-1, 0, 0, 1, 60))
        elif rng.random() < 0.03:
            drive.wall_ms += rng.choice((-500, 500, -3_600_000, 3_600_000))
        drive.wall(drive.wall_ms + rng.choice((0, 1, 5)))
        model.pass_time(drive.wall_ms)
        command = commands.decode(commands.encode(walk.command(drive.machine)))
        revisions = {one.name: one.revision for one in drive.machine.schedules.due_times.requests()}
        outcome = drive.one(command)
        assert outcome == model.command(command, revisions)
        model.start_buffered()
        assert_same(drive.machine, model)
        met.add(getattr(outcome, "run", type(outcome).__name__))
        if rng.random() < 0.05:
            drive.machine = reloaded(drive.machine)
    return met


@pytest.mark.parametrize("number", mostly_long(range(scaled(20))))
def test_schedules_agree_with_the_model(number: int, seed: int) -> None:
    """Also after snapshots."""
    walked(number, seed)


@pytest.mark.long
def test_the_walks_cover_all_outcomes() -> None:
    met = set().union(*(walked(number, 0) for number in range(3)))
    outcomes = ScheduleSet, ScheduleDeleted, ScheduleNotFound, DueTimeSet, DueTimeOutdated
    assert met >= {"started", "buffered", "skipped", *(one.__name__ for one in outcomes)}
