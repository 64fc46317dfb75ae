"""The ledger: what the producers have put and the workers have done, recorded outside of Coterie.

All workers append to one file, so the order of its lines is the true order, and no clock is needed. A line is
`TIME PID EVENT LABEL ATTEMPT`. The events are `begin`, `step` and `done`, and `frozen` for a process that has been stopped with SIGSTOP.
The time only helps you to find an event in the logs.
"""

from __future__ import annotations

import time
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import Final, Literal

_LINES_AFTER_FREEZE_MAX: Final = 5
"""A process that was frozen for longer than the TTR must stop its runs at once. This allows a second."""

_FAILS_ON_PURPOSE: Final = frozenset({"broken", "flaky", "crash", "hang"})


@dataclass(kw_only=True)
class Job:
    """A job, as its producer knows it. See `jobs` for the kinds.

    Attributes:
        group: unique among all tubes.
        put: `refused` is a definite error or a rollback. With `unknown`, the job may run at any time, or never.
        is_cancelled: the cluster has acknowledged a cancel.
    """

    label: str
    kind: str = "plain"
    seconds: float = 0
    group: str | None = None
    put: Literal["committed", "refused", "unknown"] = "unknown"
    is_cancelled: bool = False


@dataclass
class Run:
    """One attempt of a job.

    Attributes:
        first, last: the numbers of its first and its last line.
        lines_after_freeze: None unless its process was frozen after it had begun.
    """

    label: str
    first: int
    last: int
    is_done: bool = False
    lines_after_freeze: int | None = None

    @property
    def was_frozen(self) -> bool:
        """Whether it was paused, and has stopped right afterwards."""
        return 0 < (self.lines_after_freeze or 0) <= _LINES_AFTER_FREEZE_MAX


class Ledger:
    """The jobs of the producers, and the runs in the file.

    Attributes:
        jobs: in the order of their puts. A producer puts its next job only after the response to the last one.
        runs: by label, as of the last `read`. The runs of a schedule have the label `NAME@DUE_TIME`.
    """

    def __init__(self, file: Path) -> None:
        self.file = file
        self.jobs: list[Job] = []
        self.runs: defaultdict[str, list[Run]] = defaultdict(list)
        self._by_process: defaultdict[str, dict[tuple[str, str], Run]] = defaultdict(dict)
        self._offset = self._lines = 0
        file.touch()

    def note_freeze(self, pid: int) -> None:
        """Record that a process is frozen. Call this just before it continues."""
        with self.file.open("a", encoding="utf-8") as file:
            file.write(f"{time.time():.3f} {pid} frozen - 0\n")

    def read(self) -> None:
        """Read the new lines of the file."""
        with self.file.open("rb") as file:
            file.seek(self._offset)
            complete = file.read().rpartition(b"\n")
        self._offset += len(complete[0]) + len(complete[1])
        for line in complete[0].decode().splitlines():
            self._lines += 1
            self._add(*line.split()[1:])

    def _add(self, pid: str, event: str, label: str, attempt: str) -> None:
        runs = self._by_process[pid]
        if event == "frozen":
            for run in runs.values():
                run.lines_after_freeze = run.lines_after_freeze or 0
            return
        if event == "begin":
            runs[label, attempt] = Run(label, self._lines, self._lines)
            self.runs[label].append(runs[label, attempt])
        run = runs[label, attempt]
        run.last, run.is_done = self._lines, event == "done"
        if run.lines_after_freeze is not None:
            run.lines_after_freeze += 1

    def is_done(self, label: str) -> bool:
        """Return whether a run of a job has completed its work."""
        return any(run.is_done for run in self.runs.get(label, ()))

    def unfinished(self) -> list[str]:
        """Return the committed jobs that are not done or cancelled. A job that always fails must at least have run."""
        return [
            job.label
            for job in self.jobs
            if job.put == "committed"
            and not job.is_cancelled
            and not (job.label in self.runs if job.kind == "broken" else self.is_done(job.label))
        ]

    def violations(self) -> Iterator[str]:
        """Yield each broken guarantee. Call this when the workers have had the time to finish."""
        yield from (f"{label} was committed, but is not done" for label in self.unfinished())
        for job in self.jobs:
            if job.put == "refused" and job.label in self.runs:
                yield f"{job.label} ran after a refusal or a rollback"
            if job.is_cancelled and self.is_done(job.label):
                yield f"{job.label} ran to its end after a cancel"
        for group, labels in self._groups().items():
            positions, newest = {label: number for number, label in enumerate(labels)}, 0
            for run in self._runs_of(labels):
                if positions[run.label] < newest:
                    yield f"in {group}, {run.label} began after {labels[newest]}, in line {run.first}"
                newest = max(newest, positions[run.label])
        for earlier, later in self._overlaps():
            if not earlier.was_frozen:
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
        yield f"cancels: {sum(job.is_cancelled for job in self.jobs):,} acknowledged"
        healthy = [
            self.runs.get(job.label, []) for job in committed if job.kind not in _FAILS_ON_PURPOSE
        ]
        again = sum(len(runs) > 1 for runs in healthy)
        twice = sum(sum(run.is_done for run in runs) > 1 for runs in self.runs.values())
        yield f"repeats: {again:,} jobs without a fault of their own ran again; {twice:,} jobs completed their work twice"
        frozen = Counter(earlier.was_frozen for earlier, _ in self._overlaps())
        yield f"overlaps: {frozen[True]:,} runs in a frozen process, {frozen[False]:,} others"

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
