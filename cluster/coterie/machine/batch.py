"""Several commands in one log entry: one after the other, or all of them or none.

A plain batch has the effect of separate requests in the same entry: after each command, waiters are
granted what it released. Before an atomic batch, every command is checked, as if the others already
counted towards the limits. No two commands may be for the same object, so the checks remain true
until all commands are executed. Waiters are granted released objects only after the last command.
"""

from __future__ import annotations

from collections.abc import Mapping

from coterie.api import limits
from coterie.api.batch import Batch, Batched, BatchRefused, BatchUnfit
from coterie.api.schema.base import Command, Outcome, QueueFull
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.entry import RequestId
from coterie.machine.kernel.outcomes import size_of
from coterie.machine.kernel.primitive import Check, Handler
from coterie.machine.kernel.waits import Parked

RESPONSE_FULL = QueueFull("bytes in the response to a batch", limits.BATCH_ANSWER_BYTES_MAX)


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
            handlers: of all commands.
            checks: of those that an atomic batch can contain.
        """
        self._core = core
        self._handlers = handlers
        self._checks = checks

    def execute(self, command: Batch, request_id: RequestId) -> Outcome:
        """Execute a batch."""
        core = self._core
        core.is_in_atomic_batch = command.atomic
        try:
            return self._execute(command, request_id)
        finally:
            core.is_in_atomic_batch, core.limited = False, core.principal

    def _execute(self, command: Batch, request_id: RequestId) -> Outcome:
        if command.atomic:
            refusal = self._unfit(command) or self._refused(command)
            if refusal is not None:
                return refusal
            self._core.limited = ""
        outcomes: list[Outcome] = []
        size = 0
        for single in command.commands:
            if size > RESPONSE_FULL.limit:
                outcomes.append(RESPONSE_FULL)
                continue
            handler = self._handlers[type(single)]
            outcome = self._core.no_room_for(single) or handler(single, request_id)
            assert not isinstance(outcome, Parked), "a command of a batch waits"
            outcomes.append(outcome)
            if not command.atomic:
                self._core.settle()
                # The size of a refusal depends on the state, so no estimate covers it. An atomic
                # batch has only one refusal.
                size += size_of(outcome)
        return Batched(tuple(outcomes))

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

    def _refused(self, command: Batch) -> BatchRefused | None:
        core = self._core
        core.headroom = len(command.commands)
        try:
            for at, single in enumerate(command.commands):
                refusal = self._checks[type(single)].refusal(single)
                if refusal is not None:
                    return BatchRefused(at, refusal)
        finally:
            core.headroom = 1
        return None
