"""Several commands in one log entry: one after the other, or all of them or none.

A plain batch has the effect of separate requests in the same entry: after each command, waiters are
granted what it released. Before an atomic batch, every command is checked, as if the others already
counted towards the limits. No two commands may be for the same object, so the checks remain true
until all commands are executed. Waiters are granted released objects only after the last command.

A batch has the steps of one request. When a plain batch has used them, its remaining commands are refused. The
checks of an atomic batch count the steps that its commands will take, so it is refused as a whole.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from coterie.api.batch import Batch, Batched, BatchRefused, BatchUnfit
from coterie.api.schema.base import Command, Outcome, TooMuchWork
from coterie.machine.kernel.budget import ACTION, BYTES_PER_STEP
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.entry import RequestId
from coterie.machine.kernel.outcomes import size_of
from coterie.machine.kernel.primitive import Check, Handler
from coterie.machine.kernel.waits import Wait


class Batches:
    """Executes batches."""

    def __init__(
        self,
        core: Core,
        handlers: Mapping[type[Command], Handler],
        checks: Mapping[type[Command], Check],
    ) -> None:
        """Keep references to the tables of the machine.

        Args:
            handlers: the handlers of all commands.
            checks: the checks of those that an atomic batch can contain.
        """
        self._core = core
        self._handlers = handlers
        self._checks = checks

    def execute(self, command: Batch, request_id: RequestId) -> Outcome:
        """Execute a batch."""
        core = self._core

        def execute_one(single: Command) -> Outcome:
            outcome = core.no_room_for(single) or self._handlers[type(single)](single, request_id)
            assert not isinstance(outcome, Wait), "a command of a batch waits"
            return outcome

        if not command.atomic:
            return one_by_one(core, command, lambda at: execute_one(command.commands[at]))
        core.budget.spend(ACTION // 2 * command.size)
        if refusal := self._unfit(command) or self._refused(command):
            return refusal
        core.limited = None
        core.budget.spend(ACTION * len(command.commands))
        outcomes = tuple(map(execute_one, command.commands))
        core.limited = core.principal
        return Batched(outcomes)

    def _unfit(self, command: Batch) -> BatchUnfit | None:
        touched: dict[tuple[str, ...], int] = {}
        for at, single in enumerate(command.commands):
            check = self._checks.get(type(single))
            if check is None or single.opens_session or getattr(single, "hold", None):
                return BatchUnfit(at, None)
            target = check.target(single)
            if target and (other := touched.setdefault(target, at)) != at:
                return BatchUnfit(at, other)
        return None

    def _refused(self, command: Batch) -> BatchRefused | TooMuchWork | None:
        core, budget = self._core, self._core.budget
        core.headroom, steps = len(command.commands), 0
        try:
            for at, single in enumerate(command.commands):
                check, before = self._checks[type(single)], budget.left
                if (refusal := check.refusal(single)) is not None:
                    return BatchRefused(at, refusal)
                # The handler repeats the check.
                steps += ACTION + check.steps(single) + 2 * (before - budget.left)
                if at and not budget.allows(steps):
                    return TooMuchWork("commands", at)
        finally:
            core.headroom = 1
        return None


def one_by_one(
    core: Core, batch: Batch, execute: Callable[[int], Outcome], *, is_repeat: bool = False
) -> Batched:
    """Execute the commands of a batch, until it has used its steps.

    Args:
        execute: returns the outcome of the command with an index.
        is_repeat: only idempotent commands are executed again, so only they can still be refused.
    """
    budget = core.budget
    outcomes: list[Outcome] = []
    refusal: Outcome | None = None
    with budget.for_batch():
        for at, single in enumerate(batch.commands):
            if not is_repeat or single.is_idempotent:
                if refusal is None and core.pending:
                    with budget.from_batch():
                        core.catch_up(single)
                if refusal is None and at and not budget.allows(ACTION * single.size):
                    refusal = TooMuchWork("commands", at)
                if refusal is not None:
                    outcomes.append(refusal)
                    continue
            before = budget.left
            outcomes.append(execute(at))
            # So the steps also limit the size of the response. Handlers count only their payloads.
            uncounted = size_of(outcomes[-1]) // BYTES_PER_STEP - (before - budget.left)
            budget.spend(ACTION + max(0, uncounted))
            # Hand-overs take their steps from the entry: the waiters of others cannot make a batch fail.
            before = budget.left
            core.settle()
            budget.floor -= before - budget.left
    return Batched(tuple(outcomes))
