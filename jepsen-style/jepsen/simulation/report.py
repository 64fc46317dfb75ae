"""Run many seeds on several processors, and summarize the results."""

from __future__ import annotations

import os
import random
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field, replace

from jepsen.simulation import workloads
from jepsen.simulation.ablations import ABLATIONS
from jepsen.simulation.plan import PROFILES, Injection, make_plan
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
    "backups checked",
    "bare majorities",
)


SHORT_S, LONG_S = 6.0, 25.0

_ON_ONE_NODE = (*workloads.names(), *["jobs", "schedules", "tasks", workloads.HANDLES] * 2)
"""The workloads with the most rules get the most turns."""

_ON_CLUSTERS = (*workloads.names(), workloads.MIXED, workloads.MIXED, workloads.HANDLES)

_GENERAL = ("mixed", "operators", "compacting", "operators", "upgrades", "storm-tcp")
"""The profiles with the most kinds of faults get further turns."""


def turn_of(seed: int) -> tuple[str, str, float]:
    """Return profile, workload and seconds of a seed in the default run.

    Of three seeds, two run a workload on one node, which takes about half of the time. The third has a
    general profile or the next of all profiles. Most bugs show within seconds or not at all, so few seeds are long.
    """
    turn, part = divmod(seed, 6)
    seconds = LONG_S if random.Random(f"{seed}/turn").random() < 0.03 else SHORT_S
    if part % 3:
        return "one-node", _ON_ONE_NODE[(seed - seed // 3) % len(_ON_ONE_NODE)], seconds
    profiles = _GENERAL if part == 0 else [name for name in PROFILES if name != "one-node"]
    laps, at = divmod(turn, len(profiles))
    # The other profiles aim at replication, for which the cheapest workload is as good as any.
    is_any = part == 0 or laps % 3 == 0
    workload = _ON_CLUSTERS[(laps + at) % len(_ON_CLUSTERS)] if is_any else workloads.DEFAULT
    return profiles[at], workload, LONG_S if PROFILES[profiles[at]].lull_us else seconds


@dataclass(frozen=True, slots=True)
class Job:
    """A seed and its settings. All values are plain, so that they can be sent to another process.

    Attributes:
        ablation: the name of a planted bug.
        has_hints: use the special settings of the search for that bug.
        injections: exactly these faults, instead of random ones.
    """

    seed: int
    profile: str = "mixed"
    nodes: int | None = None
    seconds: float = LONG_S
    ablation: str | None = None
    workload: str = workloads.DEFAULT
    injections: tuple[Injection, ...] | None = None
    has_hints: bool = True

    @classmethod
    def in_turn(cls, seed: int) -> Job:
        """Return the job of a seed in the default run."""
        profile, workload, seconds = turn_of(seed)
        return cls(seed, profile, seconds=seconds, workload=workload)

    def replay(self) -> str:
        """Return the command that repeats this run and prints its trace."""
        arguments = [
            f"python -m jepsen.simulation --seeds {self.seed} --profile {self.profile}",
            f"--workload {self.workload} --seconds {self.seconds:g}",
        ]
        if self.nodes is not None:
            arguments.append(f"--nodes {self.nodes}")
        if self.ablation is not None:
            arguments.append(f"--ablate {self.ablation}{'' if self.has_hints else ' --no-hints'}")
        if self.injections is not None:
            arguments.append(f"--faults {','.join(map(str, self.injections)) or 'none'}")
        return " ".join([*arguments, "--trace"])


def run_job(job: Job, trace: Trace | None = None) -> Result:
    """Run a seed in this process. An exception, as from a bug in a checker, names the seed."""
    try:
        return _run_job(job, trace)
    except Exception as error:
        error.add_note(f"to repeat it: {job.replay()}")
        raise


def _run_job(job: Job, trace: Trace | None) -> Result:
    plan = make_plan(
        job.seed, profile=job.profile, nodes=job.nodes, seconds=job.seconds, workload=job.workload
    )
    plan = replace(plan, injections=job.injections)
    if job.ablation is None:
        return simulate(plan, trace=trace)
    ablation = ABLATIONS[job.ablation]
    plan = ablation.change(plan) if job.has_hints else plan
    with ablation.off():
        return simulate(plan, trace=trace)


def reduce(job: Job, failure: Result) -> Job:
    """Return a job that violates the same invariant with as few of the faults as possible.

    Each fault keeps its time and its random numbers. Halves are left out first, then smaller parts (Zeller
    and Hildebrandt, "Simplifying and Isolating Failure-Inducing Input", 2002).
    """
    kept = failure.injected
    size = len(kept)
    while size:
        for part in [kept[at : at + size] for at in range(0, len(kept), size)]:
            fewer = tuple(one for one in kept if one not in part)
            if len(fewer) < len(kept):
                result = run_job(replace(job, injections=fewer))
                kept = result.injected if result.invariant == failure.invariant else kept
        size = min(size // 2, len(kept))
    return replace(job, injections=kept)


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
    void: int = 0
    virtual_us: int = 0
    counts: dict[str, int] = field(default_factory=dict)
    failures: list[tuple[Job, Result]] = field(default_factory=list)

    def add(self, job: Job, result: Result) -> None:
        """Add a result."""
        self.seeds += 1
        if result.is_void:
            self.void += 1
            return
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
            f"{self.seeds} seeds, {self.virtual_us / 3.6e9:.2f} virtual hours: "
            f"{self.seeds - self.void - len(self.failures)} passed, {len(self.failures)} with a "
            f"violation, {self.void} void (an old copy that no node could detect)\n"
            f"  {count['acknowledged']} commands acknowledged "
            f"({count['combined keepalives']} combined keepalives), {count['reads']} reads, "
            f"{count['expired']} sessions expired, {count['entries']} entries committed\n"
            f"  {count['crashes']} crashes, {count['elections']} elections, "
            f"{count['hand-overs']} hand-overs of {count['hand-overs asked']} asked, "
            f"{count['snapshots installed']} snapshots installed, "
            f"{count['restarts for a snapshot']} restarts for one\n"
            f"  {count['flips']} bits flipped: {count['refusals']} starts refused, "
            f"{count['flips without effect']} without effect, "
            f"{count['flips taken for a torn tail']} at the torn end of a journal\n"
            f"  operators: {', '.join(f'{count[what]} {what}' for what in _OPERATORS)}"
            f"{lines}"
        )


def report(
    jobs: Iterable[tuple[Job, Result]],
    echo: Callable[[str], None],
    *,
    failures_max: int,
    reduces: bool = False,
) -> Summary:
    """Summarize results, and print each violation with the command that repeats it.

    Args:
        reduces: also print the command with only the faults that the violation needs.
    """
    summary = Summary()
    for job, result in jobs:
        summary.add(job, result)
        if result.invariant is not None and len(summary.failures) <= failures_max:
            echo(f"seed {job.seed}: {result.invariant}: {result.detail[:400]}")
            echo(f"  at {result.at_us / 1e6:.3f} s; replay: {job.replay()}")
            if reduces and result.injected:
                short = reduce(job, result)
                needed = f"{len(short.injections or ())} of {len(result.injected)} faults"
                echo(f"  with {needed}: {short.replay()}")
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
