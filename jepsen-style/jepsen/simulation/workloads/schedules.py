"""Schedules: they are set, paused and deleted, while workers finish, fail or forget their jobs.

The checker gets due times from events, and calculates them independently. `jobs.py` checks that each due time puts one job.
"""

from __future__ import annotations

from typing import Any

from coterie.api.failures import Failure
from coterie.api.jobs import DeleteJob, FailJob, ReleaseJob, Reserved, ReserveJobs, RetryJobs
from coterie.api.limits import CLOCK_STEP_MS
from coterie.api.schedules import (
    ALLOW,
    BUFFER,
    SKIP,
    DeleteSchedule,
    JobTemplate,
    RunSchedule,
    ScheduleRan,
    SetSchedule,
    Timing,
)
from coterie.machine.kernel.events import Event
from coterie.machine.machine import Machine
from jepsen.simulation.checker import Checker, Complain, Entry
from jepsen.simulation.clients import Client, Part, Pause, Session, Workload
from jepsen.simulation.network import MS

TUBE = "schedules/cron"
SECOND_MS = 1_000

TIMINGS = {
    "tick": Timing(SECOND_MS, overlap=SKIP, catchup_ms=5_000),
    "tock": Timing(2 * SECOND_MS, overlap=ALLOW, catchup_ms=3_000, jitter_ms=500),
    "tack": Timing(SECOND_MS, overlap=BUFFER, catchup_ms=5_000),
}

_ONLY_PAUSED = 1
"""The `named` of a command that only pauses or resumes."""


class ScheduleChecker(Checker):
    """Check that each due time is accounted for exactly once, and that runs overlap only if they may."""

    def __init__(self, complain: Complain) -> None:
        super().__init__(complain)
        # By schedule: its last due time, the missed due times since, the last due time that has run, and the buffered one.
        self._due_times: dict[str, int] = {}
        self._passed: dict[str, int] = {}
        self._ran: dict[str, int] = {}
        self._buffered: dict[str, int] = {}
        self._wall_ms = self._wall_before_ms = 0

    def applied(self, entry: Entry) -> None:
        """Check the due times of an entry, and the schedules after it."""
        machine = entry.machine
        self._follow_clock(machine.core.wall_ms)
        self._follow_due_times(entry)
        for name in machine.schedules.names:
            view = machine.schedules.summary(name, entry.now_ms)
            latest_ms = machine.core.wall_ms + 2 * CLOCK_STEP_MS + (view.every_ms or 0)
            if (view.next_due_at_ms or 0) > latest_ms and not machine.is_behind:
                self.complain("schedules go on", f"{view} after {entry.index}")
            # The clients of the workload `jobs` override this for their tube, with retries by id.
            runs = [run for run in view.runs if machine.jobs.views.tube_of(run.job) == TUBE]
            if len(runs) > 1 and view.overlap != "allow":
                self.complain("one run at a time", f"{view} after {entry.index}")

    def finish(self, machine: Machine) -> None:
        """Check that every schedule continues."""
        for name in machine.schedules.names:
            view = machine.schedules.summary(name, machine.now_ms)
            if not view.paused and view.next_due_at_ms is None:
                self.complain("schedules go on", f"{view} has no next due time")

    def _follow_clock(self, wall_ms: int) -> None:
        """After the clock was set back, due times may be missing until it has caught up."""
        if wall_ms < self._wall_ms - CLOCK_STEP_MS:
            self._wall_before_ms = max(self._wall_before_ms, self._wall_ms)
            self._wall_ms = wall_ms
            self._due_times.clear()
        elif 0 < self._wall_before_ms <= wall_ms:
            self._wall_before_ms = 0
            self._due_times.clear()
        self._wall_ms = max(self._wall_ms, wall_ms)

    def _follow_due_times(self, entry: Entry) -> None:
        """Check the events of schedules in order. A manual run has no due time, but can fill the buffer."""
        events = [event for event in entry.events if event.kind == "schedule"]
        wall_ms = entry.machine.core.wall_ms
        manual: set[int] = set()
        for _, _, ran in entry.fresh:
            if isinstance(ran, ScheduleRan):
                made = "fired" if ran.run == "started" else ran.run, ran.name, wall_ms, ran.job
                # It comes after a scheduled run with the same due time.
                for at, event in reversed(list(enumerate(events))):
                    more = dict(event.more)
                    found = event.what, event.name, more.get("due_at_ms"), more.get("job")
                    if at not in manual and found == made:
                        manual.add(at)
                        break
        for at, event in enumerate(events):
            if at not in manual:
                self._due_time(entry, event)
            elif event.what == "buffered":
                self._buffered[event.name] = wall_ms

    def _due_time(self, entry: Entry, event: Event) -> None:
        """Check that due times are multiples of the interval, increase, and that none is missing."""
        more: dict[str, Any] = dict(event.more)
        key, due_at_ms = event.name, more.get("due_at_ms")
        if event.what in {"resumed", "paused", "removed"}:
            self._due_times.pop(key, None)
            self._passed.pop(key, None)
        if event.what == "removed":
            self._ran.pop(key, None)
            self._buffered.pop(key, None)
        if event.what not in {"fired", "missed", "skipped", "buffered"}:
            return
        self.count(f"due times {event.what}", more.get("due_times", 1))
        if due_at_ms is None:
            self._passed[key] = self._passed.get(key, 0) + more["due_times"]
            return
        if event.what == "fired" and self._buffered.get(key) == due_at_ms:
            del self._buffered[key]
            return  # It has waited for the previous run.
        if event.what == "buffered":
            self._buffered[key] = due_at_ms
        timing = TIMINGS[key]
        if due_at_ms % timing.every_ms or due_at_ms > entry.machine.core.wall_ms:
            self.complain(
                "due times", f"{event} at {entry.index}, wall {entry.machine.core.wall_ms}"
            )
        if event.what != "missed" and (
            entry.machine.core.wall_ms - due_at_ms > timing.catchup_ms + timing.jitter_ms
        ):
            self.complain("due times", f"{event} at {entry.index}, too late to be run")
        last_ms, passed = self._due_times.get(key), self._passed.pop(key, 0)
        next_ms = due_at_ms if last_ms is None else last_ms + (1 + passed) * timing.every_ms
        # After the clock was set back, a schedule continues after the last due time that has run.
        may_skip = last_ms is not None and last_ms < self._ran.get(key, 0) < due_at_ms
        if due_at_ms < next_ms or (due_at_ms > next_ms and not may_skip):
            self.complain(
                "due times", f"{event} at {entry.index} after {last_ms} and {passed} missed"
            )
        if event.what != "missed":
            self._ran[key] = due_at_ms
        self._due_times[key] = due_at_ms


def turn(client: Client, session: Session) -> Part:
    """Change a schedule, or do one of its jobs."""
    rng = client.rng
    draw, name = rng.random(), rng.choice([*TIMINGS])
    if draw < 0.2:
        # The workload `jobs` works on the tube "orders".
        has_group = name == "tick" and rng.random() < 0.3
        job = JobTemplate("orders", group="cron") if has_group else JobTemplate(TUBE)
        yield from client.call(SetSchedule(name, TIMINGS[name], job))
    elif draw < 0.21:
        yield from client.call(DeleteSchedule(name))
    elif draw < 0.24:
        yield from client.call(RunSchedule(name))
    elif draw < 0.28:
        yield from client.call(SetSchedule(name, paused=rng.random() < 0.4, named=_ONLY_PAUSED))
    elif draw < 0.31:
        yield from client.call(RetryJobs(TUBE, "failed"))
    else:
        yield from _work(client, session)


def _work(client: Client, session: Session) -> Part:
    """Reserve a job, take some time, and finish it, fail it, or leave it to the end of the session."""
    rng = client.rng
    reserve = ReserveJobs((TUBE,), session.id, wait_ms=rng.choice((0, 500)))
    reserved = yield from client.call(reserve)
    session.note(reserved)
    for job in reserved.jobs if isinstance(reserved, Reserved) else ():
        yield Pause(1 + int(rng.expovariate(1 / (300 * MS))))
        draw, error = rng.random(), Failure("ValueError", "no such file")
        if draw < 0.7:
            yield from client.call(DeleteJob(job.job, job.token))
        elif draw < 0.85:
            yield from client.call(ReleaseJob(job.job, job.token, error=error))
        elif draw < 0.98:
            yield from client.call(FailJob(job.job, job.token, error=error))


WORKLOAD = Workload("schedules", checker=ScheduleChecker, turn=turn)
