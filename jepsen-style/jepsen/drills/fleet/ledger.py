"""The ledger: what the producers have put and the workers have done, recorded outside of Coterie.

All workers and the drill append to one file, so the order of its lines is the true order. A line is
`TIME WORKER PID EVENT LABEL ATTEMPT`, with the time in seconds since 1970.

| event | meaning |
|---|---|
| `begin`, `step`, `done` | the progress of a run |
| `ignore` | a step of a run that knows of its interruption, and continues on purpose |
| `fault`, `repaired` | the drill cuts off, freezes or ends a worker, or the worker ends by itself |
| `thawed` | a process continues after SIGSTOP |
| `cancelled` | the cluster has acknowledged the cancel of a job |
"""

from __future__ import annotations

import contextlib
import math
import time
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import Final, Literal

_LINES_AFTER_FREEZE_MAX: Final = 5
"""A process that was frozen for longer than the TTR must stop its runs at once. This allows a second."""

_TTR_S: Final = 60

_CANCEL_S_MAX: Final = 30
"""A worker usually sees a cancel within 5 s. In a flood or a failover, its touches take longer."""

_FAILS_ON_PURPOSE: Final = frozenset({"broken", "flaky", "crash", "hang"})


@dataclass(kw_only=True)
class Job:
    """A job, as its producer knows it. See `jobs` for the kinds.

    Attributes:
        group: unique among all tubes.
        put: `refused` is a definite error or a rollback. With `unknown`, the job may run at any time, or never.
    """

    label: str
    kind: str = "plain"
    seconds: float = 0
    group: str | None = None
    put: Literal["committed", "refused", "unknown"] = "unknown"


@dataclass(kw_only=True)
class Run:
    """One attempt of a job.

    Attributes:
        first, last: the numbers of its first and its last line.
        first_at, last_at: their times.
        frozen_after: the number of its last line before its process was frozen.
        ignores_interruption: only a job in Go or TypeScript can do that. In Python, its process is killed.
    """

    label: str
    attempt: int
    worker: str
    first: int
    last: int
    first_at: float
    last_at: float
    is_done: bool = False
    frozen_after: float = math.inf
    lines_after_freeze: int = 0
    ignores_interruption: bool = False


@dataclass
class Fault:
    """The time in which a worker was cut off, frozen or ending."""

    begin: float
    end: float = math.inf


class Ledger:
    """The jobs of the producers, and the events in the file, as of the last `read`.

    Attributes:
        jobs: in the order of their puts. A producer puts its next job only after the response to the last one.
        runs: by label. The runs of a schedule have the label `NAME@DUE_TIME`.
    """

    def __init__(self, file: Path) -> None:
        self.file = file
        self.jobs: list[Job] = []
        self.runs: defaultdict[str, list[Run]] = defaultdict(list)
        self._by_process: defaultdict[str, dict[tuple[str, str], Run]] = defaultdict(dict)
        self._faults: defaultdict[str, dict[str, Fault]] = defaultdict(dict)
        self._cancelled_at: dict[str, float] = {}
        self._offset = self._lines = self._fault_count = 0
        file.touch()

    # Writing and reading.

    def note(self, event: str, *, worker: str = "-", pid: int = 0, label: str = "-") -> None:
        """Append an event of the drill."""
        with self.file.open("a", encoding="utf-8") as file:
            file.write(f"{time.time():.3f} {worker} {pid} {event} {label} 0\n")

    @contextlib.contextmanager
    def fault(self, worker: str, cause: str) -> Iterator[None]:
        """Record a fault of a worker that lasts for the block. The cause is one word."""
        self._fault_count += 1
        label = f"{cause}-{self._fault_count}"
        self.note("fault", worker=worker, label=label)
        try:
            yield
        finally:
            self.note("repaired", worker=worker, label=label)

    def read(self) -> None:
        """Read the new lines of the file."""
        with self.file.open("rb") as file:
            file.seek(self._offset)
            complete = file.read().rpartition(b"\n")
        self._offset += len(complete[0]) + len(complete[1])
        for line in complete[0].decode().splitlines():
            self._lines += 1
            self._add(line)

    def _add(self, line: str) -> None:
        at_text, worker, pid, event, label, attempt = line.split()
        at, runs, number = float(at_text), self._by_process[pid], self._lines
        match event:
            case "fault":
                self._faults[worker][label] = Fault(at)
            case "repaired":
                self._faults[worker][label].end = at
            case "cancelled":
                self._cancelled_at[label] = at
            case "thawed":
                for run in runs.values():
                    run.frozen_after = min(run.frozen_after, run.last)
            case "begin":
                runs[label, attempt] = Run(
                    label=label,
                    attempt=int(attempt),
                    worker=worker,
                    first=number,
                    last=number,
                    first_at=at,
                    last_at=at,
                )
                self.runs[label].append(runs[label, attempt])
            case _:
                run = runs[label, attempt]
                run.last, run.last_at, run.is_done = number, at, event == "done"
                run.lines_after_freeze += number > run.frozen_after
                run.ignores_interruption |= event == "ignore"

    # The results.

    def is_done(self, label: str) -> bool:
        """Return whether a run of a job has completed its work."""
        return any(run.is_done for run in self.runs.get(label, ()))

    def unfinished(self) -> list[str]:
        """Return the committed jobs that are not done or cancelled. A job that always fails must at least have run."""
        return [
            job.label
            for job in self.jobs
            if job.put == "committed"
            and job.label not in self._cancelled_at
            and not (job.label in self.runs if job.kind == "broken" else self.is_done(job.label))
        ]

    def completions_of(self, worker: str) -> list[float]:
        """Return the times at which a worker has completed a job."""
        runs = self._runs_of(self.runs)
        return sorted(run.last_at for run in runs if run.is_done and run.worker == worker)

    def due_times_of(self, schedule: str) -> list[float]:
        """Return the due times of the completed runs of a schedule."""
        parts = (label.partition("@") for label in self.runs if self.is_done(label))
        return sorted(float(due) for name, _, due in parts if name == schedule)

    def violations(self) -> Iterator[str]:
        """Yield each broken guarantee. Call this when the workers have had the time to finish."""
        yield from (f"{label} was committed, but is not done" for label in self.unfinished())
        for job in self.jobs:
            if job.put == "refused" and job.label in self.runs:
                yield f"{job.label} ran after a refusal or a rollback"
        for label, at in self._cancelled_at.items():
            for run in self.runs.get(label, ()):
                if self._has_outlasted_cancel(run, at):
                    yield f"{label} still ran {run.last_at - at:.0f} s after a cancel"
        for label, runs in self.runs.items():
            # Django counts only failed attempts, and its outbox may repeat a put.
            attempts = [run.attempt for run in runs if not run.worker.startswith("django")]
            if len(set(attempts)) < len(attempts):
                yield f"{label} was put or delivered twice: its attempts are {attempts}"
        for group, labels in self._groups().items():
            positions, newest = {label: number for number, label in enumerate(labels)}, 0
            for run in self._runs_of(labels):
                if positions[run.label] < newest:
                    yield f"in {group}, {run.label} began after {labels[newest]}, in line {run.first}"
                newest = max(newest, positions[run.label])
        for earlier, later in self._overlaps():
            if self._cause_of_overlap(earlier, later) == "unexplained":
                yield f"{later.label} began in line {later.first}, while {earlier.label} ran until line {earlier.last}"

    def figures(self) -> Iterator[str]:
        """Yield the numbers of jobs, of repeats and of overlaps, as sentences."""
        puts = Counter(job.put for job in self.jobs)
        committed = [job for job in self.jobs if job.put == "committed"]
        kinds = ", ".join(
            f"{count:,} {kind}"
            for kind, count in Counter(job.kind for job in committed).most_common()
        )
        yield f"jobs: {puts['committed']:,} committed ({kinds}), {puts['refused']:,} refused or rolled back, {puts['unknown']:,} unknown"
        yield f"cancels: {len(self._cancelled_at):,} acknowledged"
        failing = {job.label for job in self.jobs if job.kind in _FAILS_ON_PURPOSE}
        again = [runs for label, runs in self.runs.items() if runs[1:] and label not in failing]
        twice = sum(sum(run.is_done for run in runs) > 1 for runs in self.runs.values())
        yield f"repeats: {len(again):,} jobs without a fault of their own ran again; {twice:,} jobs completed their work twice"
        unexplained = [
            one.label
            for runs in again
            for one, after in pairwise(runs)
            if not self._faults_between(one.worker, one.first_at, after.first_at)
        ]
        yield f"repeats without a fault of their worker: {', '.join(unexplained) or 'none'}"
        causes = Counter(self._cause_of_overlap(*pair) for pair in self._overlaps())
        yield f"overlaps: {causes['frozen']:,} runs in a frozen process, {causes['ignored']:,} that ignored the loss of their job, {causes['unexplained']:,} others"

    def _faults_between(self, worker: str, begin: float, end: float) -> list[Fault]:
        faults = self._faults[worker].values()
        return [fault for fault in faults if fault.begin <= end and fault.end >= begin]

    def _has_outlasted_cancel(self, run: Run, cancelled_at: float) -> bool:
        # A worker that is cut off or frozen cannot see the cancel of a job that it already has.
        seen_at = cancelled_at
        if run.first_at < cancelled_at + _CANCEL_S_MAX:
            faults = self._faults_between(run.worker, cancelled_at, cancelled_at + _CANCEL_S_MAX)
            seen_at = max((fault.end for fault in faults), default=cancelled_at)
        return run.last_at > seen_at + _CANCEL_S_MAX

    def _cause_of_overlap(
        self, earlier: Run, later: Run
    ) -> Literal["frozen", "ignored", "unexplained"]:
        """Return which case of the guarantees applies: "a process is paused, or continues after it should have stopped"."""
        # Without a long fault, the earlier run must keep its job, even if it hangs.
        faults = self._faults_between(earlier.worker, earlier.first_at, later.first_at)
        if not any(fault.end - fault.begin >= _TTR_S for fault in faults):
            return "unexplained"
        if earlier.ignores_interruption:
            return "ignored"
        has_stopped = earlier.lines_after_freeze <= _LINES_AFTER_FREEZE_MAX
        return "frozen" if earlier.frozen_after < later.first and has_stopped else "unexplained"

    def _groups(self) -> dict[str, list[str]]:
        groups = defaultdict(list)
        for job in self.jobs:
            if job.group and job.put == "committed":
                groups[job.group].append(job.label)
        return groups

    def _runs_of(self, labels: Iterable[str]) -> list[Run]:
        runs = (run for label in labels for run in self.runs.get(label, ()))
        return sorted(runs, key=lambda run: run.first)

    def _overlaps(self) -> Iterator[tuple[Run, Run]]:
        """Yield each run that has not ended when the next one of its job, group or schedule begins, and that next one."""
        group_of = {label: group for group, labels in self._groups().items() for label in labels}
        exclusive = defaultdict(list)
        for label in self.runs:
            exclusive[group_of.get(label) or label.partition("@")[0]].append(label)
        for runs in map(self._runs_of, exclusive.values()):
            yield from ((one, after) for one, after in pairwise(runs) if one.last > after.first)
