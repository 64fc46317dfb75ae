"""Workers of a real cluster, while their parents and children get random signals, and the leader is killed.

The jobs run in ordered groups, and take locks that the groups share.
`COTERIE_WALKS=10` makes the run ten times as long.
"""

from __future__ import annotations

import random
import signal
import subprocess
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from itertools import islice, pairwise
from pathlib import Path

import pytest

from coterie.testing import ProcessCluster
from tests.django.working import until
from tests.host.systems import needs_linux
from tests.launcher.children import lock_functions
from tests.launcher.children.project import KINDS, Project, send
from tests.walks import scaled

SIGNALS = scaled(60)
WORKERS, CONCURRENCY, GROUPS = 2, 3, 8
TTR_S = 4
SIGNALS_PER_LEADER = 15
# A function needs no longer than this between its last event and its message to the parent.
REPORT_S = 0.5


@dataclass
class Run:
    """One call of the function `locked_step`, with the time of each of its events."""

    number: int
    pid: int
    times: dict[str, float] = field(default_factory=dict)

    @property
    def has_returned(self) -> bool:
        return "completed" in self.times and "interrupted" not in self.times


class Nemesis:
    """Sends signals, kills leaders, and replaces the workers that have ended.

    Attributes:
        kills: when a child got a signal that can end it, by its process id.
        absences: when the parent of a child was killed, or frozen for longer than a lease.
        outages: when each leader was killed, and when all nodes were ready again.
    """

    def __init__(self, project: Project, cluster: ProcessCluster, rng: random.Random):
        self._project, self._cluster, self._rng = project, cluster, rng
        self.outages: list[tuple[float, float]] = []
        self.workers = [self._start() for _ in range(WORKERS)]
        self.kills: dict[int, list[float]] = defaultdict(list)
        self.absences: dict[int, list[float]] = defaultdict(list)
        self.sent: Counter[str] = Counter()
        self._stop_signals: Counter[int] = Counter()

    def _start(self) -> subprocess.Popen[bytes]:
        return self._project.start("--concurrency", str(CONCURRENCY), "--grace", "100ms")

    def restart(self) -> None:
        self.workers = [each if each.poll() is None else self._start() for each in self.workers]

    def strike(self) -> None:
        self.restart()
        worker = self._rng.choice(self.workers)
        children = self._project.children(worker)
        target, name = self._rng.choice(
            [("child", each) for each in ("KILL", "SEGV", "TERM", "INT", "USR2", "USR2", "STOP")]
            * 2
            + [("parent", each) for each in ("KILL", "TERM", "INT", "STOP", "STOP", "STOP")]
            + [("all", "TERM")]
        )
        number = signal.Signals[f"SIG{name}"]
        self.sent[f"{target} {name}"] += 1
        if target == "child":
            for child in self._rng.sample(children, min(1, len(children))):
                self._note(child, name)
                send(child, number)
            return
        frozen_s = self._rng.choice((0.3, 1.5 * TTR_S)) if name == "STOP" else 0
        worker.send_signal(number)
        if name == "KILL" or frozen_s > TTR_S:
            for child in {*children, *self._project.children(worker)}:
                self.absences[child].append(time.time())
        if target == "all":
            for child in children:
                self._note(child, name)
                send(-child, number)
        if frozen_s:
            time.sleep(frozen_s)
            worker.send_signal(signal.SIGCONT)

    def replace_leader(self) -> None:
        """Kill the leader, and restart that node after the election. Another thread may send signals meanwhile."""
        began = time.time()
        node = self._cluster.kill()
        self._cluster.leader()
        self._cluster.restart(node)
        self.outages.append((began, time.time()))

    def _note(self, child: int, name: str) -> None:
        # The third SIGTERM or SIGINT has its default effect.
        self._stop_signals[child] += name in {"TERM", "INT"}
        if name in {"KILL", "SEGV"} or self._stop_signals[child] > 2:
            self.kills[child].append(time.time())

    def has_lost_the_result(self, run: Run) -> bool:
        """Return whether the child was killed just as its function returned, or its parent was absent then."""
        began, ended = run.times["started"], run.times["completed"]
        # Without a leader, the parent keeps the result until it can report it.
        reported = max([ended, *(end for start, end in self.outages if start <= ended + REPORT_S)])
        faults = ((self.kills[run.pid], ended), (self.absences[run.pid], reported))
        return any(
            began - REPORT_S <= at <= end + REPORT_S for times, end in faults for at in times
        )


def runs_of(project: Project) -> list[Run]:
    """Return the runs in the order of their starts."""
    runs: dict[str, Run] = {}
    for text, pid in project.events():
        if ":" in text:
            event, number, run, at = text.split(":")
            runs.setdefault(run, Run(int(number), pid)).times[event] = float(at)
    # An interruption can precede the first event.
    return [each for each in runs.values() if "started" in each.times]


@needs_linux
@pytest.mark.long
@pytest.mark.alone
@pytest.mark.parametrize("kind", KINDS)
def test_jobs_are_complete_and_in_order_and_no_process_is_left(
    coterie_fresh_cluster: ProcessCluster, tmp_path: Path, rng: random.Random, kind: str
) -> None:
    cluster = coterie_fresh_cluster
    client = cluster.client()
    for grant, name in lock_functions.SHARED:
        lock_functions.create(client, grant, name, lock_functions.SHARED_TTL)
    with (
        Project(kind, tmp_path, client, cluster.urls) as project,
        ThreadPoolExecutor(1) as background,
    ):
        project.load(lock_functions)
        project.variables |= {"LIMIT": "0.6s", "RETRIES": "1000", "KILL_AFTER_MS": "3000"}
        tube, jobs = project.tube, []
        tube.configure(group_limit=1, max_failures=0, retry_delay="50ms", retry_delay_max="50ms")

        def unfinished() -> int:
            view = tube.show()
            return view.ready + view.reserved + view.retrying + view.delayed

        nemesis, replacements = Nemesis(project, cluster, rng), []
        for count in range(SIGNALS):
            for _ in range(5 * GROUPS - unfinished()):
                arguments = {"number": len(jobs), "group": f"g{len(jobs) % GROUPS}"}
                jobs.append(
                    project.put("locked_step", arguments, group=arguments["group"], ttr=TTR_S)
                )
            if count % SIGNALS_PER_LEADER == SIGNALS_PER_LEADER // 2:
                replacements.append(background.submit(nemesis.replace_leader))
            time.sleep(rng.uniform(0, 2))
            nemesis.strike()
        project.open_gate()
        for each in replacements:
            each.result()
        until(lambda: nemesis.restart() or not unfinished())
        for worker in nemesis.workers:
            worker.terminate()
        until(lambda: not project.processes())
        states = Counter(tube.job(each).state for each in jobs)
        runs = runs_of(project)

    assert states == {"done": len(jobs)}
    assert [each for each in runs if "overlapped" in each.times] == []
    assert [each for each in runs if "shared its lock" in each.times] == []
    for group in range(GROUPS):
        numbers = [each.number for each in runs if each.number % GROUPS == group]
        assert numbers == sorted(numbers)
    repeated = 0
    for number in range(len(jobs)):
        own = [each for each in runs if each.number == number]
        assert own and own[-1].has_returned, f"done without a complete run: {own}"
        for run, _ in pairwise(own):
            if run.has_returned:
                repeated += 1
                assert nemesis.has_lost_the_result(run), f"a complete run was repeated: {own}"
    print(f"{len(jobs)} jobs, {len(runs)} runs, {repeated} repeated after a kill; {nemesis.sent}")
    print("outages in seconds:", [round(end - start, 1) for start, end in nemesis.outages])


@needs_linux
@pytest.mark.long
@pytest.mark.alone
@pytest.mark.parametrize("kind", KINDS)
def test_short_jobs_are_done_and_few_run_twice(
    coterie_fresh_cluster: ProcessCluster, tmp_path: Path, rng: random.Random, kind: str
) -> None:
    """The workers reserve these jobs ahead, and gather their outcomes."""
    cluster = coterie_fresh_cluster
    with Project(kind, tmp_path, cluster.client(), cluster.urls) as project:
        project.variables |= {"RETRIES": "1000", "KILL_AFTER_MS": "3000"}
        tube, total = project.tube, 0
        tube.configure(max_failures=0, retry_delay="50ms", retry_delay_max="50ms")

        def unfinished() -> int:
            view = tube.show()
            return view.ready + view.reserved + view.retrying + view.delayed

        nemesis = Nemesis(project, cluster, rng)
        for count in range(SIGNALS // 2):
            numbers = range(total, total := total + max(0, 2_000 - unfinished()))
            project.put_many("numbered", [{"number": each} for each in numbers], ttr=TTR_S)
            time.sleep(rng.uniform(0, 1))
            nemesis.strike()
            if count % SIGNALS_PER_LEADER == SIGNALS_PER_LEADER // 2:
                nemesis.replace_leader()
        try:
            until(lambda: nemesis.restart() or not unfinished())
        except AssertionError as error:
            error.add_note(f"{tube.show()}\n{[*islice(tube.jobs(), 5)]}\n{nemesis.sent}")
            raise
        for worker in nemesis.workers:
            worker.terminate()
        until(lambda: not project.processes())
        runs = Counter(text for text, _ in project.events() if text.isdigit())
        assert tube.show().failed == 0

    assert set(runs) == set(map(str, range(total)))
    # Only a parent that is killed or frozen loses its outcomes. Any other signal repeats one job of each child.
    lost_parents = nemesis.sent["parent KILL"] + nemesis.sent["parent STOP"]
    assert runs.total() - total <= 64 * lost_parents + CONCURRENCY * nemesis.sent.total()
    print(f"{total} jobs, {runs.total() - total} repeated; {nemesis.sent}")
