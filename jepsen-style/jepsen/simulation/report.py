"""Run many seeds on several processors, and summarize the results."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field

from jepsen.simulation import workloads
from jepsen.simulation.ablations import ABLATIONS
from jepsen.simulation.plan import make_plan
from jepsen.simulation.run import simulate
from jepsen.simulation.trace import Trace
from jepsen.simulation.world import Result

_OPERATORS = (
    "changes of members",
    "moved",
    "wiped",
    "inits refused",
    "second clusters",
    "restores",
    "set back",
    "copies refused",
    "copies that no reachable node could detect",
    "runs broken by such a copy",
    "bare majorities",
)


@dataclass(frozen=True, slots=True)
class Job:
    """A seed and its settings. All values are plain, so that they can be sent to another process."""

    seed: int
    profile: str = "mixed"
    nodes: int | None = None
    seconds: float = 25.0
    ablation: str | None = None
    workload: str | None = None

    @property
    def work(self) -> str:
        """Return the workload; by default a random one, unless a guard is turned off."""
        if self.workload is not None:
            return self.workload
        return workloads.draw(self.seed) if self.ablation is None else workloads.DEFAULT

    def replay(self) -> str:
        """Return the command that repeats this run and prints its trace."""
        arguments = ["python -m jepsen.simulation", f"--seeds {self.seed}"]
        if self.profile != "mixed" or self.ablation is not None:
            arguments.append(f"--profile {self.profile}")
        if self.nodes is not None:
            arguments.append(f"--nodes {self.nodes}")
        if self.seconds != 25.0:
            arguments.append(f"--seconds {self.seconds:g}")
        if self.ablation is not None:
            arguments.append(f"--ablate {self.ablation}")
        if self.ablation is None or self.workload is not None:
            arguments.append(f"--workload {self.work}")
        return " ".join([*arguments, "--trace"])


def run_job(job: Job, trace: Trace | None = None) -> Result:
    """Run a seed in this process."""
    plan = make_plan(
        job.seed, profile=job.profile, nodes=job.nodes, seconds=job.seconds, workload=job.work
    )
    if job.ablation is None:
        return simulate(plan, trace=trace)
    ablation = ABLATIONS[job.ablation]
    with ablation.off():
        return simulate(ablation.change(plan), trace=trace)


def run_jobs(jobs: Sequence[Job], workers: int) -> Iterator[tuple[Job, Result]]:
    """Run seeds in several processes, and return the results in order."""
    if workers <= 1:
        for job in jobs:
            yield job, run_job(job)
        return
    with ProcessPoolExecutor(workers) as pool:
        yield from zip(jobs, pool.map(run_job, jobs, chunksize=4), strict=True)


@dataclass(slots=True)
class Summary:
    """The sum of several results."""

    seeds: int = 0
    virtual_us: int = 0
    counts: dict[str, int] = field(default_factory=dict)
    failures: list[tuple[Job, Result]] = field(default_factory=list)

    def add(self, job: Job, result: Result) -> None:
        """Add a result."""
        self.seeds += 1
        self.virtual_us += result.virtual_us
        for name, number in result.counts.items():
            self.counts[name] = self.counts.get(name, 0) + number
        if result.invariant is not None:
            self.failures.append((job, result))

    def text(self) -> str:
        """Return a summary in a few lines."""
        count: Counter[str] = Counter(self.counts)
        work: dict[str, list[str]] = {}
        for name in sorted(self.counts):
            workload, colon, what = name.partition(": ")
            if colon:
                work.setdefault(workload, []).append(f"{self.counts[name]} {what}")
        lines = "".join(f"\n  {name}: {', '.join(parts)}" for name, parts in work.items())
        return (
            f"{self.seeds} seeds, {self.virtual_us / 3.6e9:.2f} virtual hours, "
            f"{len(self.failures)} with a violation\n"
            f"  {count['acknowledged']} commands acknowledged "
            f"({count['combined keepalives']} combined keepalives), {count['reads']} reads, "
            f"{count['expired']} sessions expired, {count['entries']} entries committed\n"
            f"  {count['crashes']} crashes, {count['elections']} elections, "
            f"{count['hand-overs']} hand-overs of {count['hand-overs asked']} asked, "
            f"{count['snapshots installed']} snapshots installed\n"
            f"  {count['flips']} bits flipped: {count['refusals']} starts refused, "
            f"{count['flips without effect']} without effect, "
            f"{count['flips taken for a torn tail']} at the torn end of a journal\n"
            f"  operators: {', '.join(f'{count[what]} {what}' for what in _OPERATORS)}"
            f"{lines}"
        )


def report(
    jobs: Iterable[tuple[Job, Result]], echo: Callable[[str], None], *, failures_max: int
) -> Summary:
    """Summarize results, and print each violation with the command that repeats it."""
    summary = Summary()
    for job, result in jobs:
        summary.add(job, result)
        if result.invariant is not None and len(summary.failures) <= failures_max:
            echo(f"seed {job.seed}: {result.invariant}: {result.detail[:400]}")
            echo(f"  at {result.at_us / 1e6:.3f} s; replay: {job.replay()}")
        elif summary.seeds % 100 == 0:
            echo(f"... {summary.seeds} seeds, {len(summary.failures)} with a violation")
    return summary


def table(
    seeds: Sequence[int], seconds: float, workers: int, only: str | None = None
) -> Iterator[str]:
    """Run all ablations with these seeds, and yield lines of a table.

    `only`: prefixes of names, separated by commas.
    """
    yield "| switched off | guard | faults | hit/run | first seed | what breaks (seeds) |"
    yield "|---|---|---|---|---|---|"
    runs: list[tuple[str, str, list[Job]]] = [
        (
            f"{ablation.what} (`{name}`)",
            ablation.guard,
            [
                Job(
                    seed,
                    ablation.profile,
                    ablation.nodes,
                    seconds,
                    ablation=name,
                    workload=ablation.workload,
                )
                for seed in seeds
            ],
        )
        for name, ablation in ABLATIONS.items()
        if only is None or name.startswith(tuple(only.split(",")))
    ]
    for what, guard, jobs in runs:
        broken: Counter[str] = Counter()
        first: int | None = None
        for job, result in run_jobs(jobs, workers):
            if result.invariant is not None:
                broken[result.invariant] += 1
                first = job.seed if first is None else first
        laws = ", ".join(f"{law} ({count})" for law, count in broken.most_common())
        hit = f"{broken.total()}/{len(jobs)}"
        yield f"| {what} | {guard} | {jobs[0].profile} | {hit} | {first} | {laws or 'nothing'} |"


def workers_default() -> int:
    """Return the number of processors."""
    return os.cpu_count() or 1
