"""Batches over HTTP: several commands in one log entry.

A command is `{"call": "POST /v1/locks/orders/acquire", "session": …}`: method and path of a request,
and the fields of its body. The fields can also be grouped under `body`, unless the body has a field
with this name, as that of a job has. `call` can also be an operation id, such as
`acquireLock`; then the names of the path are fields, too.
"""

from __future__ import annotations

from collections.abc import Iterable
from inspect import unwrap
from typing import Any, Final, cast, get_args, get_type_hints

import msgspec

from coterie.api import limits
from coterie.api.batch import (
    OPERATION,
    SINGLE_COMMANDS,
    Batch,
    BatchBody,
    BatchDone,
    BatchResult,
)
from coterie.api.jobs import ReserveJob, ReserveJobs
from coterie.api.limits import BATCH_SIZE_MAX
from coterie.api.revocations import Revoke
from coterie.api.rooms import RoomJoined
from coterie.api.schedules import SetSchedule
from coterie.api.schema.base import Command, TooMuchWork
from coterie.api.tasks import Work
from coterie.api.tickets import ClaimTicket
from coterie.gateway.operations.as_sent import AsSent, keep_payloads
from coterie.gateway.operations.derived import route_fields
from coterie.gateway.operations.parsing import ParsedRequest, bad_request, parse_query
from coterie.gateway.operations.route import Route, Write
from coterie.gateway.operations.router import Router
from coterie.gateway.operations.session_secrets import check_url, with_ids
from coterie.gateway.replies import Problem, Response
from coterie.gateway.replies.derived import problem_of, struct_of
from coterie.gateway.routes.rooms import with_signed_pass
from coterie.gateway.routes.schedules import check_cron_length
from coterie.gateway.routes.tasks import DATA_JSON_BYTES_MAX
from coterie.machine.machine import Machine

RESPONSE_BYTES_MAX: Final = 16 * 1024 * 1024
"""Of the large results of a batch together, as JSON."""

_ESCAPED: Final = 6
"""Bytes of a control character in JSON."""

_ROW_BYTES: Final = 1024
"""Of a job, task or grant in a response, without its payload."""


def _response_bytes_max(command: Command) -> int:
    """Return the maximum size of a large response as JSON; 0 for other commands.

    It is never a smaller part of `RESPONSE_BYTES_MAX` than `Batch` counts of its own limit.
    """
    match command:
        case ReserveJobs():
            return _ESCAPED * limits.RESERVED_BYTES_MAX + command.limit * _ROW_BYTES
        case ReserveJob():
            return limits.JOB_BODY_BYTES_MAX  # More than any body from HTTP, with its escapes.
        case Work():
            return limits.TASKS_PER_WORKER_MAX * (DATA_JSON_BYTES_MAX + _ROW_BYTES)
        case ClaimTicket():
            # With a count, the first ticket is in the response twice.
            copies = 1 + (command.count or 0)
            return copies * (_ESCAPED * limits.TICKET_DATA_BYTES_MAX + _ROW_BYTES)
        case Revoke():
            return limits.REVOKED_GRANTS_MAX * _ROW_BYTES
    return 0


class _Calls:
    """All operations that change something."""

    def __init__(self, routes: Iterable[Route]) -> None:
        self._by_operation: dict[str, Write] = {}
        self._randomizers: dict[type[Command], Any] = {}
        atomic = Machine().checks
        self._atomic: dict[type[Command], str] = {}
        for route in routes:
            if not isinstance(route, Write):
                continue
            self._by_operation[route.operation] = route
            for kind in _commands_of(route):
                if route.randomize is not None:
                    self._randomizers[kind] = route.randomize
                if kind in atomic:
                    self._atomic[kind] = f"{route.method} {route.path}"
        self._router = Router((one.method, one.path, one) for one in self._by_operation.values())

    def command(self, batch: ParsedRequest) -> Batch:
        """Return the command of a batch."""
        body: BatchBody = batch.body
        commands = []
        size = items = 0
        crons: set[str] = set()
        for at, fields in enumerate(body.commands):
            command = self._command(at, dict(fields))
            if type(command) not in SINGLE_COMMANDS:
                raise bad_request(
                    f"commands[{at}].call", "is not allowed in a batch; send it alone"
                )
            if body.atomic and type(command) not in self._atomic:
                allowed = ", ".join(sorted(set(self._atomic.values())))
                raise bad_request(
                    f"commands[{at}].call",
                    f"is not allowed in an atomic batch; expected one of: {allowed}",
                )
            if body.atomic and command.opens_session:
                raise bad_request(
                    f"commands[{at}].ttl", "is not allowed in an atomic batch; open a session first"
                )
            if body.atomic and getattr(command, "hold", None):
                # If the batch is refused, the number would remain open for a late copy.
                raise bad_request(
                    f"commands[{at}].hold", "is not allowed in an atomic batch; leave it out"
                )
            if getattr(command, "wait_ms", 0) > 0:
                raise bad_request(
                    f"commands[{at}].wait",
                    "is not allowed in a batch, which never waits; leave it out",
                )
            if isinstance(command, SetSchedule):
                crons.add(command.timing.cron)
                check_cron_length(crons)
            items += command.size
            if items > BATCH_SIZE_MAX:
                raise problem_of(TooMuchWork("commands", at))
            answer_bytes = _response_bytes_max(command)
            size += answer_bytes
            if size > RESPONSE_BYTES_MAX:
                most = RESPONSE_BYTES_MAX // answer_bytes
                raise bad_request(
                    f"commands[{at}].call",
                    f"may have a large response; a batch may have at most {most} of these commands",
                )
            commands.append(command)
        return Batch(tuple(commands), body.atomic)

    def randomize(self, command: Command) -> Command:
        """Add the random parts of commands, such as the id of a FIFO ticket."""
        batch = cast(Batch, command)
        commands = tuple(
            single
            if (randomize := self._randomizers.get(type(single))) is None
            else randomize(single)
            for single in batch.commands
        )
        return msgspec.structs.replace(batch, commands=commands)

    def _command(self, at: int, fields: dict[str, Any]) -> Command:
        where = f"commands[{at}]"
        spelled = fields.pop("call", None)
        if not isinstance(spelled, str):
            raise bad_request(
                f"{where}.call",
                "is missing, and required; write method and path, as in POST /v1/locks/orders/acquire",
            )
        try:
            check_url(spelled, "call")
            route, request = self._parse(spelled, fields)
            return with_ids(route.command(request), request)
        except Problem as problem:
            if problem.code != "bad_request":
                raise
            field = str(problem.reason["field"])
            detail = problem.detail.removeprefix(f"{field}: ")
            raise bad_request(f"{where}.{field}", detail) from None

    def _parse(self, spelled: str, fields: dict[str, Any]) -> tuple[Write, ParsedRequest]:
        method, _, target = spelled.partition(" ")
        path, _, query = target.partition("?")
        route = self._by_operation.get(spelled) or self._router.find(path).get(method.upper())
        if route is None:
            raise _no_call(spelled)
        fields = _ungrouped(route, fields)
        if not target:
            return route, route.read_fields(fields)
        pairs = [*parse_query(query), *route.take_parameters(fields)]
        names, parameters = route.path_reader.read(path), route.query_reader.read_pairs(pairs)
        return route, ParsedRequest(names, route.body_reader.convert(fields), parameters)


def is_allowed(route: Route) -> bool:
    """Return whether a batch can contain the operation of a route."""
    return isinstance(route, Write) and all(one in SINGLE_COMMANDS for one in _commands_of(route))


def _commands_of(route: Write) -> tuple[type[Command], ...]:
    # From Python 3.14 on, `wraps` does not copy an annotation that was set later, as by `command_maker`.
    kind = get_type_hints(unwrap(route.command))["return"]
    return get_args(kind) or (kind,)


def routes(others: Iterable[Route]) -> tuple[Route, ...]:
    """Return the route of batches.

    Args:
        others: the other routes, whose operations can be commands of a batch.
    """
    calls = _Calls(others)
    return (
        Write(
            **route_fields("batch", OPERATION),
            answer=BatchDone,
            command=calls.command,
            randomize=calls.randomize,
            sign_pass=_with_signed_passes,
        ),
    )


def _with_signed_passes(answer: Response, machine: Machine) -> Response:
    """Sign the passes of waiting rooms."""
    done = cast(BatchDone, answer.body)
    answers = [
        BatchResult(
            result.status, with_signed_pass(Response(result.status, result.body), machine).body
        )
        if isinstance(result.body, struct_of(RoomJoined))
        else result
        for result in done.answers
    ]
    return msgspec.structs.replace(answer, body=BatchDone(answers))


def _ungrouped(route: Write, fields: dict[str, Any]) -> dict[str, Any]:
    """Return the fields of a command. Those of its body may be grouped under `body`."""
    members = route.body.__struct_encode_fields__
    given = fields.get("body")
    body = given.value if isinstance(given, AsSent) else given
    if "body" in members or not isinstance(body, dict):
        return fields
    del fields["body"]
    if isinstance(given, AsSent):
        keep_payloads(body, given.text)
    for name in fields:
        if name in members or name in body:
            raise bad_request(name[:80], "is not under `body`; put all fields there, or none")
    return fields | body


def _no_call(spelled: str) -> Problem:
    return bad_request(
        "call",
        f'"{spelled[:200]}" is not an operation that changes something; write method and path, as in '
        "POST /v1/locks/orders/acquire, or an operationId of /openapi.json",
    )
