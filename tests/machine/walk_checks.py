"""Checks with random walks that are the same for several primitives."""

from __future__ import annotations

from collections.abc import Iterator

from coterie.api.schema.base import Outcome, Queued
from coterie.machine.kernel.primitive import Primitive
from coterie.machine.machine import Machine
from coterie.wire import cbor
from tests.machine.naive import PrimitiveModel, PrimitiveWalk, batch_of, records_of, step
from tests.machine.snapshots import encoded_state, reloaded

ENTRIES = 150


def steps(walk: PrimitiveWalk, machine: Machine) -> Iterator[list[Outcome]]:
    """Apply the entries of a walk, and yield the outcomes of each."""
    for _ in range(ENTRIES):
        outcomes = step(machine, *walk.entry(machine.next_deadline_ms()))
        walk.read(outcomes)
        yield [outcome for _, outcome in outcomes]


def compare_step(walk: PrimitiveWalk, machine: Machine, model: PrimitiveModel) -> None:
    """Apply the next entry to both, and compare outcomes, deadlines and sessions."""
    now_ms, commands = walk.entry(machine.next_deadline_ms())
    outcomes = step(machine, now_ms, commands)
    assert outcomes == model.apply(machine.index, now_ms, commands)
    walk.read(outcomes)
    assert machine.next_deadline_ms() == model.next_deadline_ms()
    assert records_of(machine) == model.records()


def check_snapshots(walk: PrimitiveWalk) -> None:
    """Check that a machine that is reloaded at times has the outcomes and digests of the original."""
    original, loaded = Machine(), Machine()
    reloads = set(walk.rng.sample(range(ENTRIES), 5))
    for index in range(1, ENTRIES + 1):
        now_ms, commands = walk.entry(original.next_deadline_ms())
        outcomes = step(original, now_ms, commands)
        assert step(loaded, now_ms, commands) == outcomes
        assert loaded.digest == original.digest
        walk.read(outcomes)
        if index in reloads:
            loaded = reloaded(loaded)
    assert loaded.full_digest(cbor.encode) == original.full_digest(cbor.encode)


def check_predictions(
    walk: PrimitiveWalk, machine: Machine, primitive: Primitive, successes: set[str]
) -> None:
    """Check that the checks of a primitive predict each refusal, and change nothing.

    Args:
        successes: names of the outcomes that a command may have if no refusal is predicted.
    """
    for _ in range(ENTRIES):
        now_ms, commands = walk.entry(machine.next_deadline_ms())
        walk.read(step(machine, now_ms, []))
        for seq, command in commands:
            predicted = None
            check = primitive.checks.get(type(command))
            if check is not None:
                before = encoded_state(machine)
                predicted = check.refusal(command)
                assert encoded_state(machine) == before
            answers = machine.apply(machine.index + 1, batch_of(now_ms, [(seq, command)]))
            (outcome,) = [answer.outcome for answer in answers if answer.request.seq == seq]
            walk.read([(seq, outcome)])
            if predicted is not None:
                assert outcome == predicted or isinstance(outcome, Queued)
            elif check is not None:
                assert type(outcome).__name__ in successes
