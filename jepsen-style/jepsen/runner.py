"""Run a workload and a nemesis on a cluster, check the history, and write the reports.

The steps are: start the cluster, prepare the workload, run it under faults, end all faults, wait
until all nodes are ready, continue for a short time, perform the last reads, compare digests, stop
the nodes, run the checkers, write the reports. All random numbers come from the seed.

The folder of a run contains `history.jsonl` (all requests, responses and faults), `results.json`,
`junit.xml`, `report.html`, and `logs/` (the output of the nodes).
"""

from __future__ import annotations

import asyncio
import contextlib
import platform
import random
import shutil
import time
import traceback
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import Final

import coterie
from jepsen import nemeses, reports, testbed, workloads
from jepsen.arena import Arena
from jepsen.checkers.backups import Backups
from jepsen.checkers.hygiene import Hygiene
from jepsen.checkers.operators import Elections, OneCluster
from jepsen.checkers.progress import Progress
from jepsen.checkers.replicas import Replicas
from jepsen.checkers.status import Status
from jepsen.history import Line, Recorder, Type
from jepsen.nemeses.base import FACTS
from jepsen.nemeses.kills import LeaderKills
from jepsen.system import COTERIE, System
from jepsen.testbed import Testbed
from jepsen.toxiproxy import Server
from jepsen.verdicts import Checker, Verdict, accept, reject, undecided
from jepsen.workloads.base import Workload

CALM_S: Final = 4.0
"""The load continues for this time after the end of all faults, to show whether the cluster
recovers."""

SHUTDOWN_S: Final = 60.0
"""Time limit for a workload to end after `stop` is set; otherwise the run has failed."""

SETTLE_S: Final = 300.0
POLL_EVERY_S: Final = 0.5
ELECTION_MS: Final = 900

HELD_MOST: Final = {"descriptors": (400, "open"), "memory": (700, "MiB")}
"""Limit for a node at the end of a run: about ten times the normal use."""

_QUIET: Final = frozenset({"node.digest", "node.view", "node.read"})


class CannotRun(Exception):
    """The run could not be completed; this is not a result about the cluster."""


@dataclass(frozen=True, slots=True)
class Plan:
    """The parameters of a run.

    Attributes:
        minutes: duration of the load under faults.
        kills: kill the leader this number of times, instead of using a nemesis; 0 to use the
            nemesis.
        out: parent of the run's folder, which is named by workload, nemesis and seed.
        system: the program that the nodes run.
    """

    workload: str
    nemesis: str
    seed: int
    minutes: float
    out: Path
    nodes: int = 3
    slots: int = 4
    kills: int = 0
    system: System = COTERIE

    @property
    def name(self) -> str:
        """Return the name of the run and of its folder."""
        size = "" if self.nodes == 3 else f"-{self.nodes}nodes"
        system = f"-{self.system.name}" if self.system.name else ""
        nemesis = f"{self.kills}kills" if self.kills else self.nemesis
        return f"{self.workload}-{nemesis}-{self.seed}{size}{system}"

    @property
    def replay(self) -> str:
        """Return the command that repeats the run, with the same random numbers and faults."""
        arguments = [f"python jepsen-style --workload {self.workload}"]
        arguments.append(f"--kills {self.kills}" if self.kills else f"--nemesis {self.nemesis}")
        arguments.append(f"--seed {self.seed}")
        if not self.kills:
            arguments.append(f"--minutes {self.minutes:g}")
        if self.nodes != 3:
            arguments.append(f"--nodes {self.nodes}")
        if self.system.options:
            arguments.append(self.system.options)
        return " ".join(arguments)


@dataclass(frozen=True, slots=True)
class Tools:
    """The tools available on this machine.

    Attributes:
        server: a toxiproxy server.
        shim, faketime: libraries for the nodes; None if unavailable.
    """

    server: Server
    shim: Path | None = None
    faketime: Path | None = None

    @property
    def equipment(self) -> frozenset[str]:
        """Return the names of the libraries that can be loaded into nodes."""
        return frozenset(
            name
            for name, library in (("shim", self.shim), ("faketime", self.faketime))
            if library is not None
        )


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a run.

    Attributes:
        verdicts: the verdicts of all checkers.
        trouble: why the run was not completed; empty if it was.
        folder: contains all files of the run.
        outages_ms: times without service, in order.
        counts: number of faults by name.
    """

    plan: Plan
    folder: Path
    verdicts: tuple[Verdict, ...]
    trouble: str
    operations: int
    outages_ms: tuple[float, ...]
    counts: dict[str, int]
    took_s: float

    @property
    def passed(self) -> bool:
        """Return whether the run was completed and all checks passed."""
        return not self.trouble and all(verdict.passed for verdict in self.verdicts)

    @property
    def exit_code(self) -> int:
        """Return 0 if passed, 1 if a check failed or is undecided, 2 if the run was not completed."""
        if any(verdict.valid is False for verdict in self.verdicts):
            return 1
        if self.trouble:
            return 2
        return 0 if self.passed else 1


@dataclass(slots=True)
class _Notes:
    """Data collected during a run."""

    nodes: tuple[str, ...] = ()
    counts: dict[str, int] = field(default_factory=dict)
    outages_ms: list[float] = field(default_factory=list)
    verdicts: list[Verdict] = field(default_factory=list)
    leaders: list[reports.Leader] = field(default_factory=list)
    trouble: str = ""
    healed_s: float | None = None


async def run(
    plan: Plan,
    tools: Tools,
    *,
    echo: Callable[[str], None] = print,
    makers: dict[str, Callable[[], Workload]] | None = None,
) -> Outcome:
    """Perform one run, and write its folder.

    Args:
        echo: called with a message for each step.
        makers: workloads by name; by default all.
    """
    began_s = time.monotonic()
    folder = plan.out / plan.name
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    recorder = Recorder(folder / "history.jsonl")
    notes = _Notes()
    began = datetime.now().astimezone().isoformat(timespec="seconds")
    known = workloads.WORKLOADS if makers is None else makers
    workload = known[plan.workload]()
    try:
        await _on_a_cluster(plan, tools, workload, recorder, notes, folder, echo)
    # The reports are most important for a failed run.
    except Exception as error:  # noqa: BLE001
        notes.trouble = _describe(error)
    finally:
        recorder.close()
    lines = recorder.lines
    echo("judging" if not notes.trouble else f"problem: {notes.trouble[:300]}")
    always: list[Checker] = [Replicas(), Progress(), Hygiene()]
    if plan.system.has_probes:
        always += Status(), OneCluster()
    if any(line.f == "majority.left" for line in lines):
        always.append(Elections())
    if any(line.f == "backup.restored" for line in lines):
        always.append(Backups())
    notes.verdicts += await asyncio.to_thread(_verdicts, workload, lines, always)
    if not notes.outages_ms:
        notes.outages_ms = outages(lines)
    facts = reports.Facts(
        run=plan.name,
        workload=plan.workload,
        nemesis=plan.nemesis,
        seed=plan.seed,
        minutes=plan.minutes,
        replay=plan.replay,
        nodes=notes.nodes,
        began=began,
        versions={"coterie": coterie.__version__, "python": platform.python_version()},
        leaders=tuple(notes.leaders),
        outages_ms=tuple(notes.outages_ms),
        counts=dict(sorted(notes.counts.items())),
        notes=tuple(filter(None, (notes.trouble, _healing(notes.healed_s)))),
    )
    shown = [line for line in lines if line.process >= 0 or line.f not in _QUIET]
    await asyncio.to_thread(reports.write_all, folder, shown, notes.verdicts, facts)
    return Outcome(
        plan=plan,
        folder=folder,
        verdicts=tuple(notes.verdicts),
        trouble=notes.trouble,
        operations=sum(line.type is Type.INVOKE for line in lines),
        outages_ms=tuple(notes.outages_ms),
        counts=notes.counts,
        took_s=time.monotonic() - began_s,
    )


async def _on_a_cluster(
    plan: Plan,
    tools: Tools,
    workload: Workload,
    recorder: Recorder,
    notes: _Notes,
    folder: Path,
    echo: Callable[[str], None],
) -> None:
    """Perform all steps between the start and the end of the nodes."""
    # Clients and faults have separate random numbers, so a change of one does not affect the other.
    needs = frozenset() if plan.kills else _nemesis(plan, tools).needs
    async with testbed.opened(
        folder,
        tools.server,
        nodes=plan.nodes,
        slots=plan.slots,
        equipment=needs,
        shim=tools.shim,
        faketime=tools.faketime,
        system=plan.system,
    ) as bed:
        arena = Arena(recorder, random.Random(f"{plan.seed}/clients"), bed.network.slot_endpoints)
        arena.outside, notes.nodes = bed.outside, tuple(bed.members)
        recorder.note(FACTS, Type.INFO, "node.watched", "", {"nodes": list(bed.members)})
        try:
            async with _watched(bed, recorder):
                await _under_load(plan, tools, workload, bed, arena, notes, echo)
        finally:
            _last_facts(bed, recorder, notes)


def _nemesis(plan: Plan, tools: Tools, arena: Arena | None = None) -> nemeses.Lanes:
    """Return the nemesis of a run."""
    spares = {"spares"} if plan.system.has_probes else set()
    return nemeses.make(plan.nemesis, equipment=tools.equipment | spares, arena=arena)


async def _under_load(
    plan: Plan,
    tools: Tools,
    workload: Workload,
    bed: Testbed,
    arena: Arena,
    notes: _Notes,
    echo: Callable[[str], None],
) -> None:
    recorder = arena.recorder
    echo(f"{plan.name}: preparing")
    await workload.prepare(arena)
    load = asyncio.create_task(workload.run(arena))
    try:
        echo(f"{plan.name}: under faults")
        if plan.kills:
            kills = LeaderKills(plan.kills, plan.seed)
            try:
                await _while_alive(load, kills.run(bed, recorder))
            finally:
                notes.outages_ms = list(kills.outages_ms)
                notes.counts["leader kills"] = len(kills.outages_ms)
        else:
            nemesis = _nemesis(plan, tools, arena)
            stop = asyncio.Event()
            asyncio.get_running_loop().call_later(plan.minutes * 60, stop.set)
            nemesis_rng = random.Random(f"{plan.seed}/nemesis")
            try:
                if nemesis.lanes:
                    await _while_alive(load, nemesis.run(bed, nemesis_rng, recorder, stop))
                await _while_alive(load, _set(stop))
            finally:
                notes.counts |= nemesis.counts
                await nemesis.heal(bed)
        echo(f"{plan.name}: healing")
        await bed.heal()
        notes.healed_s = await bed.until_served()
        recorder.note(
            FACTS,
            Type.INFO,
            "heal",
            "",
            {"election_ms": ELECTION_MS, "took_ms": round(notes.healed_s * 1_000)},
        )
        await _while_alive(load, asyncio.sleep(CALM_S))
        arena.stop.set()
        async with asyncio.timeout(SHUTDOWN_S):
            await load
    finally:
        arena.stop.set()
        load.cancel()
        await asyncio.gather(load, return_exceptions=True)
    echo(f"{plan.name}: last reads")
    async with asyncio.timeout(SETTLE_S):
        await workload.settle(arena)
    for name, view in (await bed.until_level()).items():
        value = {"index": view.applied, "digest": view.digest, "final": True}
        recorder.note(FACTS, Type.INFO, "node.digest", name, value)
    _record_leaks(bed, recorder)
    # A node that does not stop on SIGTERM counts as crashed.
    await asyncio.gather(*(bed.terminate(name) for name in bed.running))


async def _while_alive(load: asyncio.Task[None], work: object) -> None:
    """Run something while the load continues; if the load ends, the run has failed.

    Raises:
        CannotRun: the workload has ended by itself; its exception is the cause.
    """
    task = asyncio.ensure_future(work)  # type: ignore[call-overload]
    try:
        await asyncio.wait({load, task}, return_when=asyncio.FIRST_COMPLETED)
        if load.done():
            raise CannotRun("the workload ended before the end of the run") from load.exception()
        await task
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


async def _set(event: asyncio.Event) -> None:
    await event.wait()


@contextlib.asynccontextmanager
async def _watched(bed: Testbed, recorder: Recorder) -> AsyncIterator[None]:
    """Record the status of all nodes during the block; each node has its own task, so that one
    without a response does not delay the others.
    """

    async def crashes() -> None:
        recorded = 0
        while True:
            recorded = _record_crashes(bed, recorder, recorded)
            await asyncio.sleep(POLL_EVERY_S)

    async def poll_views(name: str) -> None:
        while True:
            await _record_view(bed, recorder, name)
            await asyncio.sleep(POLL_EVERY_S)

    async def reads(name: str) -> None:
        while True:
            if name in bed.running and name not in bed.paused:
                asked_ns = time.monotonic_ns() - recorder.began_ns
                outcome = await bed.read(name)
                value = {"outcome": outcome, "asked_ns": asked_ns}
                recorder.note(FACTS, Type.INFO, "node.read", name, value)
            await asyncio.sleep(POLL_EVERY_S)

    async def watch() -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(crashes())
            for name in bed.members:
                group.create_task(poll_views(name))
                if bed.system.has_probes:
                    group.create_task(reads(name))

    task = asyncio.create_task(watch())
    try:
        yield
    finally:
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task


async def _record_view(bed: Testbed, recorder: Recorder, name: str) -> None:
    """Record the status reported by a node, and the known state of the leader in it."""
    asked_ns = time.monotonic_ns() - recorder.began_ns
    gone_ms = {other: bed.gone_ms(other) for other in bed.members}
    shut_ms = {other: bed.network.shut_ms(name, other) for other in bed.members}
    is_late = bed.network.is_late
    view = await bed.view(name)
    if view is None:
        return
    value = {"index": view.applied, "digest": view.digest, "term": view.term}
    recorder.note(FACTS, Type.INFO, "node.digest", name, value)
    is_ready = await bed.is_ready(name) if bed.system.has_probes else None
    if is_ready is None:
        return
    value = {
        "asked_ns": asked_ns,
        "role": view.role,
        "leader": view.leader,
        "term": view.term,
        "ready": view.ready,
        "readyz": is_ready,
        "cluster_id": view.cluster_id,
        "gone_ms": gone_ms.get(view.leader or "", 0),
        "shut_ms": shut_ms.get(view.leader or "", 0),
        "late": is_late or bed.network.is_late,
    }
    recorder.note(FACTS, Type.INFO, "node.view", name, value)


def _record_crashes(bed: Testbed, recorder: Recorder, recorded: int) -> int:
    for end in bed.crashes[recorded:]:
        value = {"exit": end.returncode, "why": end.why, "log": [line[:500] for line in end.output]}
        recorder.note(FACTS, Type.INFO, "node.crash", end.node, value)
    return len(bed.crashes)


def _record_leaks(bed: Testbed, recorder: Recorder) -> None:
    """Record nodes that use far more resources than a few clients need."""
    for name in bed.running:
        for what, (most, unit) in HELD_MOST.items():
            held = bed.holdings(name)[what]
            if held > most:
                value = {"what": f"{what} ({unit})", "from": most, "to": held}
                recorder.note(FACTS, Type.INFO, "node.leak", name, value)


def _last_facts(bed: Testbed, recorder: Recorder, notes: _Notes) -> None:
    """Record the final state of the nodes."""
    recorded = sum(line.f == "node.crash" and line.process == FACTS for line in recorder.lines)
    _record_crashes(bed, recorder, recorded)
    for name, text in bed.complaints:
        recorder.note(FACTS, Type.INFO, "node.traceback", name, {"text": text})
    notes.leaders = sorted(
        (
            reports.Leader(time_ns=max(0, at_ns - recorder.began_ns), term=term, node=node)
            for term, who in bed.watch.leaders.items()
            for node, at_ns in who.items()
        ),
        key=lambda leader: leader.time_ns,
    )
    notes.verdicts.append(_one_leader_per_term(bed))


def _one_leader_per_term(bed: Testbed) -> Verdict:
    check = "K14 election safety"
    count, leaders = bed.watch.count, bed.watch.leaders
    torn = bed.watch.torn_terms
    if torn:
        return reject(check, f"two nodes were leader in the same term: {torn}", [])
    if not leaders:
        return undecided(check, f"no leader was seen in {count} responses of nodes")
    return accept(
        check, f"{len(leaders)} terms with one leader each, in {count} responses of nodes"
    )


def _verdicts(
    workload: Workload, lines: Sequence[Line], always: Sequence[Checker]
) -> list[Verdict]:
    """Return the verdicts of the workload's checkers and of those for every run; a checker with an
    exception is undecided.
    """
    verdicts = []
    try:
        asked = workload.checkers()
    # An error in one checker must not hide the results of the others.
    except Exception as error:  # noqa: BLE001
        verdicts.append(
            undecided("checkers", f"the checkers cannot be created: {_describe(error)}")
        )
        asked = ()
    for name, checker in {one.name: one for one in (*asked, *always)}.items():
        try:
            verdicts.append(checker.check(lines))
        except Exception as error:  # noqa: BLE001
            verdicts.append(undecided(name, f"the checker failed: {_describe(error)}"))
    return verdicts


def outages(lines: Sequence[Line]) -> list[float]:
    """Return the times without service after kills of the leader without other faults at the same
    time, in ms.

    Each is the time from the kill (recorded after the process has ended) to the first acknowledged
    change that was sent after it.
    """
    found: list[float] = []
    faults_open = 0
    kill: Line | None = None
    asked: dict[int, Line] = {}
    for line in lines:
        if line.process == -1 and isinstance(line.value, dict) and "phase" in line.value:
            begins = line.value["phase"] == "begin"
            if begins and line.f == "kill-leader" and not faults_open:
                kill = line
            elif begins:
                kill = None
            faults_open += 1 if begins else -1
        elif kill is None or line.process < 0:
            continue
        elif line.type is Type.INVOKE:
            if not line.f.endswith((".read", ".list", ".get")):
                asked[line.process] = line
        elif asked.pop(line.process, kill).index > kill.index and line.type is Type.OK:
            found.append(round((line.time_ns - kill.time_ns) / 1e6, 1))
            kill = None
    return found


def _healing(healed_s: float | None) -> str:
    if healed_s is None:
        return ""
    return f"after the end of all faults, every node was ready within {healed_s:.1f} s"


def _describe(error: BaseException) -> str:
    """Return an exception and its cause in one line, with the fault that has raised it."""
    parts: list[str] = []
    seen: BaseException | None = error
    while seen is not None and len(parts) < 4:
        if isinstance(seen, BaseExceptionGroup):
            seen = seen.exceptions[0]
            continue
        own = [one for one in traceback.extract_tb(seen.__traceback__) if "nemeses" in one.filename]
        where = f" (in {own[-1].name}, line {own[-1].lineno})" if own else ""
        parts.append(f"{type(seen).__name__}: {seen}{where}")
        seen = seen.__cause__
    return "; because ".join(parts)
