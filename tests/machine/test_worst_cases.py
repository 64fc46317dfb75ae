"""No entry has more than a limited number of steps, and no step has more than a limited number of bytecodes."""

from __future__ import annotations

import gc
import sys
from collections import Counter
from collections.abc import Callable
from functools import partial
from types import FrameType
from typing import Any, TypeVar

import pytest

from benchmarks.worst_cases import CASES, Case, State, waits_for_many_tubes
from coterie.api import limits
from coterie.api.contract import COMMANDS, OUTCOMES
from coterie.api.schema import levels
from coterie.machine.kernel.budget import Budget
from coterie.machine.kernel.entry import RequestOutcome
from coterie.machine.machine import Machine
from coterie.wire import batch

T = TypeVar("T")

BYTECODES_PER_STEP = 200
BYTECODES_PER_ENTRY = 2_000
TRACED_ENTRIES = 3
"""Of those that do the work of one request or timer. Tracing is slow, and the later ones repeat them."""

each_case = pytest.mark.parametrize("case", CASES, ids=lambda case: case.__name__)


@pytest.fixture(autouse=True)
def analysed_types() -> None:
    """A process analyses each type of outcome once, at its first use."""
    for outcome in OUTCOMES:
        levels._changes(outcome)


def traced(function: Callable[[], T]) -> tuple[T, int]:
    """Return the result of a function, and the number of bytecodes that it has executed."""
    count, before = 0, sys.gettrace()

    def on_bytecode(*_: object) -> Any:
        nonlocal count
        count += 1
        return on_bytecode

    def on_call(frame: FrameType, *_: object) -> Any:
        frame.f_trace = on_bytecode
        frame.f_trace_lines, frame.f_trace_opcodes = False, True
        return on_bytecode

    sys._getframe().f_trace_opcodes = True  # Python 3.12 needs this before `settrace`.
    gc.disable()  # It would run the finalizers of other tests.
    sys.settrace(on_call)
    try:
        return function(), count
    finally:
        sys.settrace(before)
        gc.enable()


def problems_of(case: Case, **sizes: int) -> list[str]:
    """Run a case, and describe the entries that break a bound."""
    problems: dict[str, str] = {}
    seen: Counter[tuple[str, int]] = Counter()

    def observe(note: str, machine: Machine, entry: bytes) -> list[RequestOutcome]:
        apply = partial(machine.apply, machine.index + 1, batch.decode(entry))
        before = machine.core.budget.total
        seen[note, state.seq] += 1
        answers, bytecodes = (
            traced(apply) if seen[note, state.seq] <= TRACED_ENTRIES else (apply(), 0)
        )
        steps = machine.core.budget.total - before
        if steps > limits.STEPS_PER_ENTRY + limits.STEPS_PER_REQUEST:
            problems[note] = f"{note}: {steps} steps"
        if bytecodes > BYTECODES_PER_ENTRY + BYTECODES_PER_STEP * steps:
            problems[note] = f"{note}: {bytecodes} bytecodes in {steps} steps"
        return answers

    def fire(kind: int, handler: Callable[[Any], None], target: object) -> None:
        state.executed.add(kind)
        handler(target)

    state = State(observe, **sizes)
    timers = state.machine._timers
    timers.update({kind: partial(fire, kind, handler) for kind, handler in timers.items()})
    case(state)
    return [*problems.values(), *(f"{one} did not run" for one in {*CASES[case]} - state.executed)]


def test_each_command_and_timer_has_a_worst_case() -> None:
    """Add a new one to `benchmarks/worst_cases.py`."""
    assert {one for covered in CASES.values() for one in covered} == {*COMMANDS, *Machine()._timers}


@each_case
def test_small_states_with_a_small_budget(case: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "STEPS_PER_ENTRY", 600)
    assert problems_of(case, most=200, requests=8) == []


@pytest.mark.long
@pytest.mark.timeout(900)
@each_case
def test_the_largest_states(case: Case) -> None:
    assert problems_of(case) == []


def test_a_loop_that_does_not_count_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Budget, "spend", lambda self, steps: None)
    assert "bytecodes" in problems_of(waits_for_many_tubes, most=50, requests=2)[0]
