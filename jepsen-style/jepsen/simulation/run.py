"""Run a seed: a phase with faults, the repair, and the final checks."""

from __future__ import annotations

import contextlib
import gc
import random
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import Future
from dataclasses import replace
from unittest.mock import patch

from coterie.api import limits
from coterie.api.schema import levels
from coterie.errors import Refused
from coterie.machine.invariants import summary
from coterie.machine.kernel.entry import Origin
from coterie.machine.kernel.events import EventLog
from coterie.machine.machine import Machine
from coterie.node.node import Node
from coterie.node.settings import NodeSettings
from coterie.peers.admission import Admission
from coterie.replication.engine import EngineSettings
from coterie.storage.background import inline
from coterie.storage.identity import Identity
from coterie.storage.snapshots import InlineDumper
from coterie.wire import snapshot
from jepsen.simulation import faults, handles, operators, workloads
from jepsen.simulation.clients import Client, Probe, Workload
from jepsen.simulation.invariants import Entry, Violation
from jepsen.simulation.laws import LATE_SESSION_MS, LAWS
from jepsen.simulation.network import MS, SECOND, TCP
from jepsen.simulation.next_version import next_version
from jepsen.simulation.plan import Plan
from jepsen.simulation.trace import Trace
from jepsen.simulation.world import Host, Result, World

CALM = replace(TCP, name="calm", slow=0.0)

HEAL_US = 15 * SECOND
"""Time after the last fault until the cluster must work and all nodes must agree."""

POLL_US = 10 * MS
"""How often the time with a leader is measured."""

GAIN_MS = 700
"""Minimum increase of cluster time per second with a leader. Clocks drift by up to a tenth."""


class GuardedReplica:
    """The state of the production node for the invariants."""

    __slots__ = ("_engine", "_node")

    def __init__(self, node: Node) -> None:
        self._node = node
        self._engine = node.engine

    @property
    def role(self) -> str:
        return self._engine.role

    @property
    def serves(self) -> bool:
        engine = self._engine
        return engine.is_settled_leader and engine.commit_index == engine.last_index

    @property
    def term(self) -> int:
        return self._engine.term

    @property
    def voters(self) -> Collection[str]:
        members = self._engine.members
        return () if members is None else members.voters

    @property
    def voted_for(self) -> str | None:
        return self._engine.voted_for

    @property
    def hard_state(self) -> tuple[int, str | None]:
        journal = self._engine.journal
        return journal.getCurrentTerm(), journal.getVotedForNodeId()

    @property
    def commit_index(self) -> int:
        return self._engine.commit_index

    @property
    def applied_index(self) -> int:
        return self._engine.applied_index

    @property
    def synced_index(self) -> int:
        return self._engine.journal.synced_index

    @property
    def snapshot_index(self) -> int:
        latest = self._engine.snapshots.latest
        return 0 if latest is None else latest.index

    @property
    def log(self) -> list[Entry]:
        # The list itself, without a copy, because this is called after every step.
        return self._engine.journal

    @property
    def is_transferring(self) -> bool:
        return bool(self._engine._SyncObj__transferInProgress)

    @property
    def digest(self) -> object:
        machine = self._node.machine
        # If the state machine is at another index than the engine, no digest is correct.
        return machine.digest if machine.index == self._engine.applied_index else None


def _settings(host: Host) -> NodeSettings:
    """Return settings with small segments and chunks, for frequent rotations and transfers."""
    plan = host.world.plan
    entries = plan.snapshot_entries
    rng = random.Random(f"{plan.seed}/priority {host.name} {host.boot}")
    return NodeSettings(
        node=host.name,
        peers=host.named_peers,
        address=host.address,
        http=f"{host.name}:7101",
        newest_level=host.newest,
        segment_bytes=4096,
        queue_requests_max=plan.queue,
        forward_bytes_max=plan.append_bytes_max // 64,
        slow_disk_after=1.0,
        leader_priority=rng.randrange(3) if plan.priorities else 0,
        priority_after=0.5,
        access=plan.principals,
        memory_max=1 << 30,
        engine=EngineSettings(
            window=plan.window,
            append_bytes_max=plan.append_bytes_max,
            append_window_bytes=plan.append_bytes_max // 4,
            apply_bytes_max=plan.append_bytes_max // 32,
            election_max=plan.election_max,
            snapshot_entries=50_000 if entries is None else entries,
            snapshot_chunk_bytes=300,
            snapshot_window_bytes=1_200,
        ),
    )


def build_node(host: Host) -> tuple[Node, GuardedReplica]:
    """Recover a node from its disk."""
    world = host.world
    identity = Identity.open(
        host.disk,
        cluster="simulation",
        node=host.name,
        fresh_unique=host.identity,
        start=f"{host.boot:x}",
    )
    host.admission = Admission(identity, (b"secret",))
    rng = random.Random(f"{world.plan.seed}/background {host.name} {host.boot}")

    def later(work: Callable[[], object]) -> Future[object]:
        future: Future[object] = Future()
        delay_us = rng.randrange(rng.choice((20 * MS, 20 * MS, 1_000 * MS)))
        try:
            world.after(delay_us, future.set_result, work(), lane=host.lane)
        except Refused as error:
            world.after(delay_us, future.set_exception, error, lane=host.lane)
        return future

    node = Node(
        _settings(host),
        admission=host.admission,
        follow=host.follow,
        disk=host.disk,
        clock=host.now,
        wall_ms=host.wall_ms,
        rng=random.Random(f"{world.plan.seed}/node {host.name} {host.boot}"),
        send=host.send,
        dumper=InlineDumper,
        background=later if world.plan.threaded else inline,
    )
    _check_rules(node.machine)
    return node, GuardedReplica(node)


def _orphans(subject: Node) -> Sequence[int]:
    """Return waiting requests that this node accepted and has abandoned."""
    machine, (node, boot) = subject.machine, subject.replica.origin
    known = machine.requests.origins.get(node)
    if known is None:
        return []
    waits = machine.waits_of(Origin(node, known.boot))
    return [seq for seq in waits if known.boot != boot or subject.requests.pending.get(seq) is None]


def simulate(plan: Plan, *, trace: Trace | None = None) -> Result:
    """Run a seed. Violations are part of the result, not exceptions."""
    with (
        # A new cluster of a later version must raise its level first. Every other seed tests that.
        next_version()
        if plan.versions
        else patch.object(levels, "LEVEL", levels.LEVEL + plan.seed % 2),
        patch.object(limits, "STEPS_PER_ENTRY", (3, 45, 90)[plan.seed // 3 % 3])
        if plan.tiny_budget
        else contextlib.nullcontext(),
    ):
        return _simulate(plan, trace or Trace())


def _simulate(plan: Plan, trace: Trace) -> Result:
    found = workloads.find(plan.workload)
    checkers = [workloads.Checker if plan.tiny_budget else workload.checker for workload in found]
    world = World(plan, build_node, trace, checkers)
    world.log("world", f"seed {plan.seed}: {plan.describe()}")
    was_enabled = gc.isenabled()
    gc.disable()
    result = Result(plan, 0)
    try:
        with handles.running(world) if not found else contextlib.nullcontext():
            _run(world, found)
    except Violation as violation:
        if world.is_doomed and violation.invariant != "an old copy is refused":
            # The manual names this case: see "Old copies" in docs/pages/operations.md.
            world.count("runs broken by such a copy")
        else:
            result.invariant, result.detail = violation.invariant, violation.detail
            result.at_us = world.now_us
        world.log("world", f"VIOLATION {violation}")
    finally:
        if was_enabled:
            gc.enable()
    world.counts["elections"] = world.raft.elections
    world.counts["entries"] = world.raft.top
    world.counts["applied"] = world.timeline.applied
    world.counts["expired"] = world.timeline.expired
    world.counts["entries with ending sessions"] = world.timeline.with_ending
    world.counts["frames"] = world.network.sent
    world.counts["steps"] = world.steps
    for workload, checker in zip(found, world.timeline.checkers, strict=True):
        for what, number in checker.counts.items():
            world.count(f"{workload.name}: {what}", number)
    for what, number in world.timeline.fairness.counts.items():
        world.count(f"fairness: {what}", number)
    result.counts = world.counts
    result.virtual_us = world.now_us
    result.hash = trace.hash
    result.trace_text = trace.text()
    return result


def _run(world: World, found: Sequence[Workload]) -> None:
    plan = world.plan
    rng = world.rng_for("start")
    for host in world.hosts.values():
        world.at(rng.randrange(100 * MS), host.start, lane=host.lane)
    world.spawn(operators.found(world), lane=40)
    # Otherwise, the faults could prevent it for the whole run, and test nothing else.
    while not (world.committed or plan.faults_while_founding):
        if world.now_us > HEAL_US:
            raise Violation("init founds a cluster", "no members are committed")
        world.run_until(world.now_us + 10 * POLL_US)
    clients = [Client(world, number, found) for number in range(plan.clients) if found]
    until_us = world.now_us + int(plan.seconds * SECOND)
    world.spawn(faults.run(world, until_us, faults.FAULTS | operators.FAULTS), lane=40)
    world.spawn(_watch_replies(world), lane=41)
    world.spawn(_watch_leases(world), lane=42)
    for law in plan.laws:
        world.spawn(LAWS[law](world), lane=42)
    world.run_until(until_us)

    world.is_calm = True
    for client in clients:
        client.stop()
    world.network.calm(CALM)
    world.log("world", "all faults have ended")
    faults.heal(world)
    if plan.spares:
        operators.finish_move(world)
        operators.check_majority(world)
    _settle(world)


def _watch_replies(world: World) -> faults.Nemesis:
    """Check that every request gets one reply in time."""
    while True:
        yield SECOND
        for host in world.hosts.values():
            call = host.overdue()
            if call is not None:
                world.complain("every request is answered", f"{host.name} never answered {call}")


def _watch_leases(world: World) -> faults.Nemesis:
    """Check with true time that sessions end in time."""
    service = world.service
    while True:
        yield POLL_US
        service.sample(world.serving(), POLL_US)
        if world.now_us % (10 * POLL_US) == 0:
            world.timeline.check_lateness()


def _settle(world: World) -> None:
    """Wait until all members agree and work again, then compare their states."""
    plan = world.plan
    rng = world.rng_for("probes")
    if plan.spares:
        # The leader completes earlier changes of the members.
        world.run_until(world.now_us + 5 * SECOND)
    hosts = [h for h in world.hosts.values() if not h.is_refused and world.is_member(h)]
    probes = [Probe(world, host, rng) for host in hosts]
    timeline, raft = world.timeline, world.raft

    def unsettled() -> str | None:
        """Return which of the nodes' own commands have not taken effect, if any."""
        for host in hosts:
            if host.subject is not None and (seqs := _orphans(host.subject)):
                return f"requests {seqs} of {host.name} wait in queues, but their clients have disconnected"
        if asked := len(timeline.machine.tasks.slots):
            return f"{asked} schedules have no next slot"
        return None

    def agrees() -> bool:
        if not all(probe.is_answered for probe in probes) or unsettled() is not None:
            return False
        top = raft.top
        for host in hosts:
            # Nodes that started before the end of the faults can still die of an earlier one.
            if host.replica is None or host.replica.applied_index != top:
                return host.is_refused
        return True

    # A start on a stalled disk can outlast the faults, and the node's timers count from its end.
    deadline_us = max([world.now_us, *(host.started_us for host in hosts)]) + HEAL_US
    # Only check periodically, because this is slower than a step.
    while world.now_us < deadline_us:
        world.run_until(world.now_us + 20 * MS)
        hosts = [host for host in hosts if not host.is_refused and world.is_member(host)]
        probes = [probe for probe in probes if probe.host in hosts]
        if agrees():
            break
    else:
        state = {
            host.name: None
            if host.replica is None
            else (host.replica.role, host.replica.term, host.replica.applied_index)
            for host in hosts
        }
        answered = [probe.host.name for probe in probes if probe.is_answered]
        if len(answered) == len(probes) and (what := unsettled()) is not None:
            raise Violation("internal commands are applied", what)
        raise Violation(
            "works again after healing",
            f"top {raft.top}, nodes {state}, writes answered through {answered}",
        )
    _check_expiry(world)
    if not world.run_until(world.now_us + SECOND, agrees):
        raise Violation("works again after healing", "a timer entry is not applied everywhere")
    timeline.finish()
    expected = b"".join(snapshot.encode(timeline.machine.dump()))
    _check_load(timeline.machine, expected)
    for host in hosts:
        assert host.subject is not None
        world.count("snapshots installed", host.subject.engine.snapshots_installed)
        if b"".join(snapshot.encode(host.subject.machine.dump())) != expected:
            raise Violation(
                "equal states", f"the final state of {host.name} does not match the log"
            )
        _check_events(host.name, host.subject.machine.history, timeline.machine.history)
    world.log("world", f"all agree at {raft.top}")


def _check_rules(loaded: Machine) -> None:
    """Check the invariants of a state from a snapshot, which nodes do not."""
    if broken := summary(loaded):
        raise Violation("snapshots lose nothing", "; ".join(broken))


def _check_load(machine: Machine, expected: bytes) -> None:
    """Check that a state machine is the same after it was dumped and loaded."""
    try:
        loaded = Machine.load(snapshot.decode(snapshot.save(machine)))
    except ValueError as error:
        raise Violation(
            "snapshots lose nothing", f"a snapshot cannot be loaded: {error}"
        ) from error
    _check_rules(loaded)
    # A second dump would lack the same objects as the first one.
    if loaded.counts() != machine.counts():
        raise Violation("snapshots lose nothing", f"{loaded.counts()}; expected {machine.counts()}")
    if b"".join(snapshot.encode(loaded.dump())) != expected:
        raise Violation("snapshots lose nothing", "the state differs after loading a snapshot")


def _check_events(name: str, actual: EventLog, expected: EventLog) -> None:
    """Check that all nodes have the same events, from the first one that they keep."""
    first = max(actual.first, expected.first) - 1
    if list(actual.after(first)) != list(expected.after(first)):
        raise Violation("equal events", f"the events of {name} after {first} do not match the log")


def _clock(host: Host) -> int:
    assert host.subject is not None
    return host.subject.now_ms()


def _check_expiry(world: World) -> None:
    """Check that sessions expire soon after their deadline, even without requests."""
    first = world.leader()
    before_ms = 0 if first is None or first.subject is None else _clock(first)
    world.run_until(world.now_us + SECOND)
    if world.plan.priorities and world.leader() is None:
        # A transfer to a higher priority needs no fault. It is much shorter than an election timeout.
        world.run_until(world.now_us + 200 * MS, lambda: world.serving() is not None)
    leader = world.leader()
    if leader is None or leader.subject is None:
        raise Violation("works again after healing", "no leader, although there is no fault")
    now_ms = _clock(leader)
    if leader is first and now_ms - before_ms < GAIN_MS:
        raise Violation(
            "cluster time goes on",
            f"{leader.name} leads, and its clock went from {before_ms} to {now_ms} ms in a second",
        )
    late = world.timeline.overdue(now_ms - LATE_SESSION_MS)
    if late:
        raise Violation(
            "sessions end in time", f"sessions that should have expired by {now_ms} ms: {late}"
        )
