"""Batches: several commands in one log entry.

Numbers 150 to 159.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import reduce
from operator import or_
from typing import TYPE_CHECKING, Annotated, Any, ClassVar

import msgspec

from coterie.api import holds, limits, revocations
from coterie.api.jobs import ReserveJob, ReserveJobs
from coterie.api.primitives import PRIMITIVES
from coterie.api.schema import base
from coterie.api.schema.base import (
    Command,
    GrantId,
    Outcome,
    Queued,
    Refusal,
    Space,
    Void,
    declared,
)
from coterie.api.schema.operations import BODY_BYTES_LIMIT, Body, Operation
from coterie.api.tasks import Work
from coterie.api.tickets import ClaimTicket

SINGLE_COMMANDS = declared(Command, *PRIMITIVES)
"""Commands that a batch can contain: all but batches and `Abandon`."""

# A command of a batch never has the outcomes Queued and Void.
SINGLE_OUTCOMES = tuple(
    outcome
    for outcome in declared(Outcome, base, holds, revocations, *PRIMITIVES)
    if outcome not in {Queued, Void}
)

if TYPE_CHECKING:
    SingleCommand = Command
    SingleOutcome = Outcome
else:
    SingleCommand = reduce(or_, SINGLE_COMMANDS)
    SingleOutcome = reduce(or_, SINGLE_OUTCOMES)

ANSWER_BYTES_MAX: Mapping[type[Command], int] = {
    ReserveJobs: 8 * 1024 * 1024,
    Work: 8 * 1024 * 1024,
    ReserveJob: limits.JOB_BODY_BYTES_MAX,
    ClaimTicket: limits.TICKET_DATA_BYTES_MAX,
}
"""Maximum size of large responses, by command, approximately."""


class Batch(Command, frozen=True, tag=150):
    """Execute commands one after the other in one step; `atomic`: all of them or none.

    None of them may wait.
    """

    adds: ClassVar[str] = "those of its commands"

    commands: Annotated[
        tuple[SingleCommand, ...],
        msgspec.Meta(min_length=1, max_length=limits.COMMANDS_PER_BATCH_MAX),
    ]
    atomic: bool = False

    @property
    def needs_space(self) -> Space:  # type: ignore[override]  # that of its commands
        return max(command.needs_space for command in self.commands)

    @property
    def renews(self) -> bool:  # type: ignore[override]  # that of its commands
        return all(command.renews for command in self.commands)

    @property
    def is_divisible(self) -> bool:  # type: ignore[override]  # it depends on a field
        return not self.atomic

    @property
    def size(self) -> int:  # type: ignore[override]  # that of its commands
        return sum(command.size for command in self.commands)

    def __post_init__(self) -> None:
        """Check what the types do not.

        Raises:
            ValueError: a command waits, or the batch or its response may be too large.
        """
        if any(getattr(command, "wait_ms", 0) > 0 for command in self.commands):
            raise ValueError("a command of a batch must not wait")
        if self.size > limits.BATCH_SIZE_MAX:
            raise ValueError("the commands of a batch have too many items")
        size = sum(
            ANSWER_BYTES_MAX.get(type(one), 0) * (one.added if type(one) is ClaimTicket else 1)
            for one in self.commands
        )
        if size > limits.BATCH_ANSWER_BYTES_MAX:
            raise ValueError("the response to a batch may be too large")

    def texts_inside(self) -> Iterable[str]:
        for command in self.commands:
            for field in command.texts:
                text = getattr(command, field)
                if text is not None:
                    yield text
            yield from command.texts_inside()


class Batched(Outcome, frozen=True, tag=150):
    """The commands were executed. `outcomes` are in their order."""

    outcomes: tuple[SingleOutcome, ...]

    @property
    def changed_nothing(self) -> bool:
        return all(outcome.changed_nothing for outcome in self.outcomes)

    def without_payloads(self) -> Batched:
        return Batched(tuple([outcome.without_payloads() for outcome in self.outcomes]))

    def granted(self) -> tuple[GrantId, ...]:
        return tuple(grant for outcome in self.outcomes for grant in outcome.granted())


class BatchRefused(Refusal, frozen=True, tag=151):
    """A command of an atomic batch would be refused, so none was executed.

    Attributes:
        at: index of the command.
        refusal: its outcome.
    """

    at: int
    refusal: SingleOutcome


class BatchUnfit(Refusal, frozen=True, tag=152):
    """The commands cannot be an atomic batch.

    Attributes:
        at: index of the command that prevents it.
        other: index of an earlier command for the same object; None if the command is never allowed
            in an atomic batch.
    """

    code: ClassVar[str] = "bad_request"
    internal: ClassVar[tuple[str, ...]] = ("at", "other")

    at: int
    other: int | None

    @property
    def field(self) -> str:
        return f"commands[{self.at}]"

    def detail(self) -> str:
        if self.other is None:
            return f"{self.field}: is not allowed in an atomic batch; send it without `atomic`"
        return (
            f"{self.field}: is for the same object as commands[{self.other}]; an atomic batch may "
            "have one command for each object"
        )


CallFields = Annotated[
    dict[str, Any],
    msgspec.Meta(
        description="`call`: method and path of a request; further members: fields of its body",
        extra_json_schema={
            "required": ["call"],
            "properties": {"call": {"type": "string", "pattern": " "}},
            "additionalProperties": True,
            "examples": [{"call": "POST /v1/locks/orders/acquire", "ttl": "30s", "mode": "shared"}],
        },
    ),
]
AnyBody = Annotated[Any, msgspec.Meta(description="as in the response to the command alone")]


class BatchBody(Body, frozen=True):
    """Execute several commands in one step. `atomic`: all of them or none."""

    commands: Annotated[
        list[CallFields],
        msgspec.Meta(min_length=1, max_length=limits.COMMANDS_PER_BATCH_MAX),
    ]
    atomic: bool = False


class BatchResult(msgspec.Struct, frozen=True):
    """Status and body of the response to one command."""

    status: int
    body: AnyBody


class BatchDone(msgspec.Struct, frozen=True):
    """The commands were executed. `answers` are in their order."""

    answers: list[BatchResult]


OPERATION = Operation(
    method="POST",
    path="/v1/batch",
    summary="Run several commands in one step, optionally all or none.",
    command=Batch,
    body=BatchBody,
    response=BatchDone,
    codes=("batch_refused", "too_much_work"),
    body_bytes_max=BODY_BYTES_LIMIT,
)
