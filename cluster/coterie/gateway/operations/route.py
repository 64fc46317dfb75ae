"""Routes: method, path, parameters and responses of each operation.

The server (`server.py`) and the OpenAPI document (`openapi/`) are both made from them, and therefore
always agree.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from enum import IntEnum
from functools import cached_property
from typing import TypeAlias

import msgspec

from coterie.api.rooms import Pass
from coterie.api.schema.base import Command, Verb
from coterie.api.schema.operations import BODY_BYTES_MAX, Body, Nothing, Query
from coterie.gateway.credentials.passes import Passes
from coterie.gateway.events.matching import Filter
from coterie.gateway.operations.operation_ids import operation_id
from coterie.gateway.operations.parsing import BodyReader, ParsedRequest, PathReader, QueryReader
from coterie.gateway.operations.usage import Usage
from coterie.gateway.replies import CLUSTER_CODES, COMMON_CODES, Response
from coterie.gateway.trends import TrendStore
from coterie.machine.machine import Machine
from coterie.node.api import NodeApi


class Lane(IntEnum):
    """The limit of requests in progress that applies to a request; see `lanes.py`."""

    ORDINARY = 0
    WAIT = 1
    KEEPALIVE = 2
    FREE = 3

    @property
    def contents(self) -> str:
        """Its requests, for messages."""
        return ("requests in progress", "waiting requests", "keepalives and releases")[self]


@dataclass(frozen=True, kw_only=True)
class Route:
    """An operation of the HTTP API. The subclasses define how requests are processed.

    Attributes:
        method: HTTP method in capitals.
        path: with names in braces; each matches one whole segment.
        summary: one sentence for the documentation.
        tag: group in the documentation.
        body: Struct of the request body.
        answer: Struct of the response body; None if it is empty or not JSON.
        status: of a successful response.
        also: further statuses of successful responses, with the same body.
        codes: problem codes, except for those that all routes have.
        query: query parameters.
        lane: the limit of requests in progress that applies.
        body_bytes_max: maximum length of the request body.
        ignores_query: accept unknown query parameters, which some monitoring tools send.
        is_open: it needs no access token.
        verb: the right that a request without a command needs for the object in its path.
    """

    method: str
    path: str
    summary: str
    tag: str
    body: type[Body] = Nothing
    answer: type[msgspec.Struct] | None = None
    status: int = 200
    also: tuple[int, ...] = ()
    codes: tuple[str, ...] = ()
    query: tuple[Query, ...] = ()
    lane: Lane = Lane.ORDINARY
    body_bytes_max: int = BODY_BYTES_MAX
    ignores_query: bool = False
    is_open: bool = False
    verb: Verb = "read"

    @cached_property
    def path_reader(self) -> PathReader:
        """The parser of the names in its paths."""
        return PathReader(self.path)

    @cached_property
    def query_reader(self) -> QueryReader:
        """The parser of its query strings."""
        return QueryReader(self.query)

    @cached_property
    def body_reader(self) -> BodyReader:
        """The parser of its bodies."""
        return BodyReader(self.body)

    @property
    def is_audited(self) -> bool:
        """Whether its requests are in the audit log: all that change something, except keepalives."""
        return self.lane is not Lane.KEEPALIVE and (
            isinstance(self, Write | Backup) or (isinstance(self, Local) and self.method != "GET")
        )

    @property
    def operation(self) -> str:
        """Operation id, such as `acquireLock`."""
        return operation_id(self.method, self.path)

    @property
    def all_codes(self) -> tuple[str, ...]:
        """All problem codes of this route."""
        return (*COMMON_CODES, *self.codes)


@dataclass(frozen=True, kw_only=True)
class Write(Route):
    """A replicated command. Requests may have an Idempotency-Key.

    Attributes:
        command: returns the command of a request; equal requests have equal commands.
        seal: adds random values, such as the id of a FIFO ticket. It runs after the fingerprint
            for the Idempotency-Key was computed.
        issue: signs the pass in a successful response.
        renews: it extends a lease.
    """

    command: Callable[[ParsedRequest], Command]
    seal: Callable[[Command], Command] | None = None
    issue: Callable[[Response, Passes], Response] | None = None
    renews: bool = False

    @property
    def all_codes(self) -> tuple[str, ...]:
        return (
            *COMMON_CODES,
            *CLUSTER_CODES,
            "idempotency_key_reused",
            "idempotency_keys_full",
            "memory_full",
            "memory_share_exceeded",
            "disk_full",
            *self.codes,
        )


@dataclass(frozen=True, slots=True)
class ReadContext:
    """Local state, estimated cluster time, signing keys, and the use and trends of this node, for views.

    Attributes:
        confirm: confirms the place of a pass in the background, if the gate of its room awaits that.
    """

    machine: Machine
    now_ms: int
    passes: Passes
    usage: Usage
    trends: TrendStore
    confirm: Callable[[Pass], None]


View: TypeAlias = Callable[[ReadContext, ParsedRequest], msgspec.Struct]


@dataclass(frozen=True, kw_only=True)
class Read(Route):
    """A read of the state, linearizable unless the client requests `consistency=stale`.

    Attributes:
        view: returns the response body from the local state; it must not block.
        wants_pass: the header Authorization must contain a pass.
        pending: for a read with `wait`: returns the events after which to ask again, or None to respond.
    """

    view: View
    wants_pass: bool = False
    pending: Callable[[Machine, ParsedRequest], Filter | None] | None = None

    @property
    def all_codes(self) -> tuple[str, ...]:
        codes = ("pass_missing", "pass_invalid") if self.wants_pass else ()
        waiting = ("shutting_down", "withdrawn") if self.pending else ()
        return (*COMMON_CODES, *CLUSTER_CODES, *self.codes, *codes, *waiting)


@dataclass(frozen=True, kw_only=True)
class Local(Route):
    """A request that needs no command and no view of the replicated state.

    Attributes:
        act: returns the response.
    """

    act: Callable[[NodeApi, ParsedRequest], Awaitable[Response]]


@dataclass(frozen=True, kw_only=True)
class Stream(Route):
    """A stream of events. Its start is linearizable unless the client requests `consistency=stale`.

    Attributes:
        wanted: returns the filter of a request.
        position: returns the start position, given the request and its Last-Event-ID.
    """

    wanted: Callable[[ParsedRequest], Filter]
    position: Callable[[ParsedRequest, str | None], int | None]

    @property
    def all_codes(self) -> tuple[str, ...]:
        return (*COMMON_CODES, *CLUSTER_CODES, "shutting_down", *self.codes)


@dataclass(frozen=True, kw_only=True)
class Gate(Route):
    """The gate of a waiting room. A proxy sends its requests, with header fields of any visitor."""


@dataclass(frozen=True, kw_only=True)
class Backup(Route):
    """The whole state as a file. It includes every write that was acknowledged before the request."""

    @property
    def all_codes(self) -> tuple[str, ...]:
        return (*COMMON_CODES, *CLUSTER_CODES, *self.codes)
