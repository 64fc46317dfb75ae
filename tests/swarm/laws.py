"""Run one seed, and check the laws that hold for any log.

- No entry raises an exception, and every outcome can be sent to a client.
- An atomic batch is executed whole or not at all.
- All invariants hold after each entry, and every snapshot can be saved and loaded.
- A twin that restarts from its snapshots, and that asks for its next deadlines as a leader does, has the same
  outcomes, events, steps and state.
- This also holds with a tiny budget, which every third seed has.
- The last state can be restored as a new cluster.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import AbstractContextManager
from unittest import mock

from coterie.api import limits
from coterie.api.batch import Batch, Batched
from coterie.api.schedules import DueTimeOutdated
from coterie.api.schema.base import Command, Outcome, Queued, Refusal
from coterie.gateway import replies
from coterie.machine import explain, invariants
from coterie.machine.kernel.entry import LogRequest, RequestId, RequestOutcome
from coterie.machine.machine import Machine
from coterie.node.recovery import renew
from coterie.wire import snapshot
from tests.machine.live_state import differences
from tests.machine.snapshots import load_checked
from tests.swarm.logs import RandomLog

ENTRIES = 160

SMALL_LIMITS = {
    **{name: 3 for name in vars(limits) if name.startswith("WAITERS_PER_")},
    "CEILING_RESERVE_BYTES_MIN": 3_000,
    "CLAIM_GROUPS_PER_RESOURCE_MAX": 2,
    "FINISHED_BYTES_MAX": 3_000,
    "KEYS_MEMORY_MAX": 8_000,
    "HOLD_RANGES_MAX": 3,
    "OWNED_PER_SESSION_MAX": 6,
    "RATE_STEPS": 2,
    "RECORDS_PER_ROW_MAX": 5,
    "REPEATED_GRANTS_MAX": 2,
    "ROOM_GATE_PLACES_MAX": 8,
    "ROOM_STEPS_MAX": 3,
    "REQUESTS_PER_POSITION_MAX": 2,
    "STEPS_PER_REQUEST": 60,
}
"""Values that a short log can reach. Every second seed uses some of them."""


def other_limits(values: dict[str, int]) -> AbstractContextManager[object]:
    """Change limits in a block, at all feature levels."""
    changed = {
        name: dict.fromkeys(real, value) if isinstance(real := vars(limits)[name], dict) else value
        for name, value in values.items()
    }
    return mock.patch.dict(vars(limits), changed)


def run(seed: int, focus: type[Command] | None = None) -> list[tuple[Command, Outcome]]:
    """Check one seed (`focus`: see `RandomCommands`). Return its commands with their first outcomes."""
    rng = random.Random(seed)
    small = {name: value for name, value in SMALL_LIMITS.items() if seed % 2 and rng.random() < 0.4}
    if seed % 3 == 2:
        small["STEPS_PER_ENTRY"] = rng.choice([3, 40, 100, 200])
    small["UNPACKED_JOBS_MAX"] = rng.choice([0, 3, limits.UNPACKED_JOBS_MAX])
    try:
        with other_limits(small):
            return list(_play(rng, focus))
    except Exception as error:
        replay = "pytest tests/swarm" if focus else f"make swarm SEEDS={seed}:{seed + 1}"
        error.add_note(f"replay: {replay}")
        raise


def _play(rng: random.Random, focus: type[Command] | None) -> Iterator[tuple[Command, Outcome]]:
    machine, twin = Machine(), Machine()
    log, restart_every = RandomLog(rng, machine, focus), rng.choice([8, 16, 32])
    outcomes: list[RequestOutcome] = []
    sent: dict[RequestId, LogRequest] = {}
    keys: set[str | None] = set()
    for index in range(1, ENTRIES + 1):
        entry = log.next(outcomes)
        ahead = machine.core.budget.total - twin.core.budget.total
        outcomes = machine.apply(index, entry)
        assert twin.apply(index, entry) == outcomes, "the twin has other outcomes"
        assert twin.core.events == machine.core.events, "the twin has other events"
        assert machine.core.budget.total - twin.core.budget.total == ahead, "it counts other steps"
        broken = invariants.summary(machine)
        assert not broken, broken
        [group] = entry.groups
        sent |= {RequestId(*group.origin, request.seq): request for request in group.requests}
        for one in outcomes:
            _respond(one.outcome)
            request = sent.pop(one.request, None)
            # A repeat of a batch reports the grants that have ended since.
            if request and request.command and (request.key is None or request.key not in keys):
                keys.add(request.key)
                _check_atomic(request.command, one.outcome)
                yield request.command, one.outcome
        twin.next_deadline_ms()
        twin.next_wall_ms()
        if index % restart_every == 0:
            twin = _restarted(twin, machine)
    found = [*differences(machine, twin)]
    assert not found, f"a snapshot changes the state: {found}"
    renew(twin, now_ms=twin.core.wall_ms)
    load_checked(snapshot.decode(snapshot.save(twin)))


def _respond(outcome: Outcome) -> None:
    parts = outcome.outcomes if isinstance(outcome, Batched) else (outcome,)
    # These outcomes are only for nodes.
    if not any(isinstance(one, Queued | DueTimeOutdated) for one in parts):
        try:
            replies.encode_json(replies.from_outcome(outcome).body)
        except replies.Problem as problem:
            problem.response(False)


def _check_atomic(command: Command, outcome: Outcome) -> None:
    if isinstance(command, Batch) and command.atomic and isinstance(outcome, Batched):
        is_whole = not any(isinstance(one, Refusal) for one in outcome.outcomes)
        assert is_whole, f"an atomic batch is half done: {command} gave {outcome}"


def _restarted(twin: Machine, machine: Machine) -> Machine:
    chunks = list(snapshot.save(twin))
    assert chunks == list(snapshot.encode(machine.dump())), "the twin has another state"
    twin = load_checked(snapshot.decode(chunks))
    assert twin.counts() == machine.counts(), "the twin has other counts"
    explain.deadlocks(twin.core)
    for primitive in (*twin.primitives, twin.jobs.views):
        if hasattr(primitive, "view"):
            for name in primitive.names:
                primitive.view(name, twin.now_ms)
    return twin
