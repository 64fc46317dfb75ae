"""Some seeds of the swarm test, and whether they reach the whole contract."""

from __future__ import annotations

import random
from collections.abc import Iterator
from typing import Any

import pytest

from coterie.api.schema.base import Refusal
from coterie.machine.kernel.entry import RequestOutcome
from coterie.machine.machine import Machine
from coterie.wire import snapshot
from tests.machine.live_state import parts_of
from tests.swarm.commands import UnusedFields
from tests.swarm.laws import run
from tests.swarm.logs import RandomLog
from tests.walks import scaled


@pytest.mark.timeout(1_200)
@pytest.mark.parametrize("seeds", [30, pytest.param(120, marks=pytest.mark.long)])
def test_the_laws_hold_for_every_command_and_field(seeds: int) -> None:
    """Each command succeeds at least once with each of its fields. If a new one does not, `commands.py`
    needs to know how to choose its values.
    """
    unused = UnusedFields()
    plain_seeds = scaled(seeds)
    for seed in range(plain_seeds + 300):
        if seed >= plain_seeds and not unused.left:
            break
        focus = None if seed < plain_seeds else unused.first_command()
        for command, outcome in run(seed, focus):
            if not isinstance(outcome, Refusal):
                unused.note_success(command)
    assert [*unused.left] == []


def tables_in(machine: Machine) -> Iterator[dict[Any, Any] | list[Any]]:
    """Yield all dicts and lists of the replicated objects."""
    todo: list[Any] = [machine.core]
    seen: dict[int, object] = {}
    while todo:
        value = todo.pop()
        if (
            id(value) in seen
            or callable(value)
            or isinstance(value, str | bytes | int | float | None)
        ):
            continue
        seen[id(value)] = value
        parts = [*parts_of(value).values()]
        todo += parts
        if isinstance(value, dict | list) and parts and value is not machine.core.primitives:
            yield value


@pytest.mark.parametrize("number", range(scaled(40)))
def test_a_damaged_state_is_either_not_saved_or_loaded(number: int) -> None:
    """Each table in turn lacks an item, as after a bug that forgets to update it."""
    rng, machine = random.Random(number), Machine()
    log = RandomLog(rng, machine)
    outcomes: list[RequestOutcome] = []
    for index in range(1, 60):
        outcomes = machine.apply(index, log.next(outcomes))
    loaded = {(*snapshot.save(machine),)}
    for table in [*tables_in(machine)]:
        whole: Any = table.copy()
        del table[rng.choice([*parts_of(table)] if isinstance(table, list) else [*table])]
        try:
            chunks = (*snapshot.save(machine),)
        except (LookupError, ValueError):
            continue
        finally:
            table.clear()
            table.update(whole) if isinstance(table, dict) else table.extend(whole)
        if chunks not in loaded:
            Machine.load(snapshot.decode(chunks))
            loaded.add(chunks)
    assert len(loaded) > 1
