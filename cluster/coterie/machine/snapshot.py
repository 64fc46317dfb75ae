"""Snapshots: the state as rows of plain values, and back.

Equal states give equal rows, in the same order, and a state loaded from rows gives the same rows
again. Rows contain integers, booleans, text, bytes, None and lists; `wire/snapshot.py` encodes them.

    ["machine", version, level, index, now_ms, last_token, arrivals, running digest, wall_ms, memory_quota]
    [kind, records] for "sessions", then the tables of each primitive, then
    "ending sessions", "waits", "asked", "origins", "answers", "keys", "receivers",
    "pending", "turn", "backlog", "releases", "blocked"
    ["end", number of records]

Fields that are newer than the level of the cluster are not written (see `api/schema/levels.py`).

A node must be able to start with any snapshot that it has written. So `load` checks only the order of the
rows and the types of their fields, and `check` does the same while the snapshot is written. Rules between
records are in `invariants.py`: a state that breaks one is loaded as it is, because the running nodes have
it too.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable, Iterator, Mapping
from functools import reduce
from itertools import chain
from operator import itemgetter, or_
from typing import Annotated, Any, ClassVar, TypeVar

import msgspec

from coterie.api import limits
from coterie.api.contract import COMMANDS, OUTCOMES
from coterie.api.schema import converting, levels
from coterie.api.schema.base import Command, Outcome, Queued, Void
from coterie.api.schema.levels import LevelNotSupported
from coterie.machine.kernel.backlog import Backlog
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.deadlines import SESSION_ENDS, WAIT_ENDS
from coterie.machine.kernel.entry import LogRequest, Origin, RequestId
from coterie.machine.kernel.keys import Key
from coterie.machine.kernel.outcomes import OriginOutcomes, size_of
from coterie.machine.kernel.primitive import Layout, Record, WeightedRows, weight_of
from coterie.machine.kernel.restoring import Restoring, check_reference
from coterie.machine.kernel.sessions import Session
from coterie.machine.kernel.waits import Wait

VERSION = 4

# Queued is stored as a wait, Void is never stored. Use this union only as the type of a field:
# msgspec analyses a class once, but a union at every call.
_StoredOutcome: Any = reduce(
    or_, (outcome for outcome in OUTCOMES if outcome not in {Queued, Void})
)
_StoredCommand: Any = reduce(or_, COMMANDS)


class Head(Record):
    """The first row."""

    kind: str
    version: int
    level: int
    index: int
    now_ms: int
    last_token: int
    arrivals: int
    running_digest: Annotated[bytes, msgspec.Meta(min_length=8, max_length=8)]
    wall_ms: int
    memory_quota: int = 0


class _SessionRecord(Record):
    newer: ClassVar[Mapping[str, int]] = {"renewed_ms": 2, "renewed_for_ms": 2}

    token: int
    id: str
    ttl_ms: int
    deadline_ms: int
    name: str | None
    meta: bytes | None
    sweep_ms: int
    holds_revision: int
    principal: str = ""
    is_temporary: bool = False
    is_opening: bool = False
    renewed_ms: int = 0
    renewed_for_ms: int = 0


class _EndingRecord(Record):
    id: str
    has_expired: bool
    remains_until_ms: int


class _WaitRecord(Record):
    arrival: int
    order: int
    deadline_ms: int
    key: str | None
    fingerprint: bytes | None
    principal: str = ""
    hold: int = 0


class _WaitingRequestRecord(Record):
    order: int
    node: str
    boot: int
    seq: int


class _OriginRecord(Record):
    node: str
    boot: int
    ack: int


class _AnswerRecord(Record):
    node: str
    seq: int
    outcome: _StoredOutcome | None
    undelivered_since: int = 0


class _KeyRecord(Record):
    name: str
    fingerprint: bytes | None
    settled_ms: int
    position: int
    outcome: _StoredOutcome
    number: int
    timeout_ms: int = 0
    dropped: str = ""


class _ReceiversRecord(Record):
    """How many further requests have received the grant with this token.

    If `further` is None, the counts of all grants up to this token are unknown.
    """

    token: int
    further: int | None


class _PendingRecord(Record):
    kind: str
    name: str


class _TurnRecord(Record):
    turn: int


class _OutageRecord(Record):
    since: ClassVar[int] = 2

    at_ms: int
    lead_ms: int


class _BacklogRecord(Record):
    line: str
    node: str
    boot: int
    seq: int
    command: _StoredCommand
    key: str | None
    fingerprint: bytes | None
    applied: int
    principal: str


R = TypeVar("R", bound=Record)


_SESSION = Layout(
    _SessionRecord,
    Session,
    derived=(
        "is_ending",
        "has_expired",
        "remains_until_ms",
        "owned",
        "entries",
        "revoked",
        "revoked_in",
        "holds",
        "accounts",
    ),
)
_WAIT = Layout(_WaitRecord, Wait, derived=("entry", "requests"))
_ORIGIN = Layout(_OriginRecord, OriginOutcomes, derived=("by_seq", "undelivered"))
_REQUEST = Layout(_BacklogRecord, LogRequest)
_KEY = Layout(_KeyRecord, Key, derived=("size",))


def dump(core: Core, level: int, index: int, running_digest: bytes) -> Iterator[list[Any]]:
    """Return the rows of the state, each with at most a few hundred kB of values.

    Args:
        level: feature level after the last entry.
        index: the log position of the last entry.
    """
    yield [
        "machine",
        VERSION,
        level,
        index,
        core.now_ms,
        core.tokens.last,
        core.arrivals,
        running_digest,
        core.wall_ms,
        core.accounts.quota,
    ]
    total = 0
    for kind, record_type, records in _tables(core, level):
        if level < levels.LEVEL and levels.is_changed(record_type):
            records = _without_newer(records, record_type, level)
        row: list[Any] = []
        weight = 0
        for record_weight, record in records:
            row.append(record)
            weight += record_weight
            if weight >= limits.RECORDS_PER_ROW_MAX:
                total += len(row)
                yield [kind, row]
                row, weight = [], 0
        if row:
            total += len(row)
            yield [kind, row]
    yield ["end", total]


def _tables(core: Core, level: int) -> Iterator[tuple[str, type[Record], WeightedRows]]:
    yield "sessions", _SessionRecord, _sessions(core)
    for primitive in core.primitives.values():
        for table in primitive.tables:
            yield table.kind, table.record, table.dump()
    yield "ending sessions", _EndingRecord, _ending(core)
    yield "waits", _WaitRecord, _waits(core)
    yield "asked", _WaitingRequestRecord, _waiting_requests(core)
    yield "origins", _OriginRecord, _origins(core)
    yield "answers", _AnswerRecord, _answers(core, level)
    yield "keys", _KeyRecord, _keys(core, level)
    yield "receivers", _ReceiversRecord, _receivers(core)
    yield "pending", _PendingRecord, ((1, [*key]) for key in core.pending)
    yield "turn", _TurnRecord, iter([(1, [core.turn])] if core.turn else [])
    yield "backlog", _BacklogRecord, _backlog(core.backlog, level)
    yield "releases", _BacklogRecord, _backlog(core.releases, level)
    yield "blocked", _BacklogRecord, _backlog(core.blocked, level)
    yield "outages", _OutageRecord, ((1, [*lead]) for lead in core.outages.leads)


def _sessions(core: Core) -> WeightedRows:
    for session in core.sessions:
        weight = weight_of(0 if session.meta is None else len(session.meta))
        deadline_ms = 0 if session.is_ending else session.deadline_ms
        yield weight, _SESSION.dump(session, deadline_ms=deadline_ms)


def _ending(core: Core) -> WeightedRows:
    for session in core.sessions.ending.values():
        yield 1, [session.id, session.has_expired, session.remains_until_ms]


def _all_waits(core: Core) -> Iterator[Wait]:
    for primitive in core.primitives.values():
        for entry in primitive.entries():
            yield from entry.waits.values()


def _waits(core: Core) -> WeightedRows:
    for wait in _all_waits(core):
        if wait.hold and (session := core.sessions.owner(wait.entry.session or "")) is not None:
            exists = session.holds is not None and wait.hold in session.holds.by_number
            check_reference(exists, "the hold of a wait")
        yield 1, _WAIT.dump(wait, arrival=wait.entry.arrival)


def _waiting_requests(core: Core) -> WeightedRows:
    for wait in _all_waits(core):
        for request_id in wait.requests:
            yield 1, [wait.order, *msgspec.structs.astuple(request_id)]


def _origins(core: Core) -> WeightedRows:
    for node, answers in core.requests.origins.items():
        yield 1, _ORIGIN.dump(answers, node=node)


def _answers(core: Core, level: int) -> WeightedRows:
    waiting = {request for wait in _all_waits(core) for request in wait.requests}
    for node, answers in core.requests.origins.items():
        for seq, answer in answers.by_seq.items():
            if isinstance(answer, Wait):
                request = RequestId(node, answers.boot, seq)
                check_reference(request in waiting, "the queue entry of a waiting request")
                yield 1, [node, seq, None]
            else:
                undelivered_since = answers.undelivered.get(seq, 0)
                yield (
                    weight_of(size_of(answer)),
                    [node, seq, _to_builtins(answer, level), undelivered_since],
                )


def _keys(core: Core, level: int) -> WeightedRows:
    for key in chain(core.requests.keys.by_name.values(), core.requests.slots.by_name.values()):
        yield weight_of(key.size), _KEY.dump(key, outcome=_to_builtins(key.outcome, level))


def _receivers(core: Core) -> WeightedRows:
    if core.receivers.unknown_until:
        yield 1, [core.receivers.unknown_until, None]
    for token, further in core.receivers.further.items():
        yield 1, [token, further]


def _backlog(backlog: Backlog, level: int) -> WeightedRows:
    for line, requests in backlog.items():
        for (node, boot), request in requests:
            command = _to_builtins(request.command, level)
            weight = weight_of(len(msgspec.msgpack.encode(command)))
            yield weight, _REQUEST.dump(request, line=line, node=node, boot=boot, command=command)


def _without_newer(records: WeightedRows, record_type: type[Record], level: int) -> WeightedRows:
    for weight, record in records:
        # Only the types show which values are records too, with newer fields of their own.
        yield (
            weight,
            _to_builtins(msgspec.convert(record, record_type, builtin_types=(bytes,)), level),
        )


def _to_builtins(value: Command | Outcome | Record | None, level: int) -> Any:
    return msgspec.to_builtins(levels.plain(value, level), builtin_types=(bytes,))


class _Reader:
    """Reads rows, one kind after the other."""

    def __init__(self, rows: Iterable[list[Any]]) -> None:
        self._rows = iter(rows)
        self._row = next(self._rows, None)
        self.total = 0

    def head(self, newest: int) -> Head:
        row = self._next()
        start = _convert(row[:3] if isinstance(row, list) else row, tuple[str, int, int], "machine")
        kind, version, level = start
        _expect(kind == "machine", f"it starts with {kind!r}")
        _expect(version == VERSION, f"it has version {version}, this node reads {VERSION}")
        _expect(level >= levels.LEAST, f"it has level {level}, this node reads {levels.LEAST}")
        if level > newest:
            raise LevelNotSupported(level, since="this snapshot", newest=newest)
        head: Head = _convert(row, Head, "machine")
        return head

    def records(self, kind: str, record: type[R]) -> Iterator[R]:
        return chain.from_iterable(self.rows(kind, record))

    def rows(self, kind: str, record: type[R]) -> Iterator[list[R]]:
        while isinstance(self._row, list) and len(self._row) == 2 and self._row[0] == kind:
            _, records = self._next()
            converted = _convert(records, list[record], kind)  # type: ignore[valid-type]
            self.total += len(converted)
            yield converted

    def end(self) -> None:
        row = self._next()
        _expect(row == ["end", self.total], f"it does not end after {self.total} records")
        _expect(self._row is None, "rows follow its end")

    def _next(self) -> Any:
        row, self._row = self._row, next(self._rows, None)
        return row


def check(core: Core, rows: Iterable[list[Any]], newest: int) -> Iterator[None]:
    """Decode all records as `load` does, but keep none of them. Yield after each row.

    Args:
        core: any state; it provides the types of the records.
    Raises:
        LevelNotSupported, ValueError: as `load`.
    """
    reader = _Reader(rows)
    for kind, record, _ in _tables(core, reader.head(newest).level):
        for _records in reader.rows(kind, record):
            yield
    reader.end()


def load(core: Core, rows: Iterable[list[Any]], newest: int) -> tuple[Head, list[Session]]:
    """Load the rows of a snapshot into an empty state. Return its head, and `Restoring.missing`.

    Args:
        newest: the newest feature level that this version reads.

    Raises:
        LevelNotSupported: the snapshot has a newer level.
        ValueError: the rows are not a valid snapshot.
    """
    reader = _Reader(rows)
    head = reader.head(newest)
    core.tokens.index = head.index
    core.now_ms = head.now_ms
    core.wall_ms = head.wall_ms
    core.accounts.quota = head.memory_quota
    core.tokens.last = head.last_token
    core.arrivals = head.arrivals
    restoring = Restoring(core.sessions)
    try:
        _load_sessions(core, reader)
        for primitive in core.primitives.values():
            for table in primitive.tables:
                table.load(reader.records(table.kind, table.record), restoring)
        restoring.finish()
        _load_ending(core, reader, restoring)
        waits = _load_waits(core, reader, restoring)
        _load_requests(core, reader, waits)
        _load_receivers(core, reader)
        _load_postponed_work(core, reader)
        outages = reader.records("outages", _OutageRecord)
        core.outages.leads = sorted({one.at_ms: one.lead_ms for one in outages}.items())
    except LookupError as error:
        raise ValueError(
            f"invalid snapshot: a record refers to {error}, which is missing"
        ) from None
    except ZeroDivisionError as error:
        raise ValueError("invalid snapshot: a record has an interval of 0") from error
    except OverflowError as error:
        raise ValueError(f"invalid snapshot: a time or an id is too large: {error}") from error
    except TypeError as error:
        # Timers and queues compare their objects if the numbers that order them are equal.
        raise ValueError(f"invalid snapshot: a record is repeated: {error}") from error
    reader.end()
    return head, restoring.missing


def _load_sessions(core: Core, reader: _Reader) -> None:
    for record in reader.records("sessions", _SessionRecord):
        session = _SESSION.load(record)
        core.sessions.add(session)
        core.expiries.arm(SESSION_ENDS, session.token, session)


def _load_ending(core: Core, reader: _Reader, restoring: Restoring) -> None:
    for record in reader.records("ending sessions", _EndingRecord):
        session = restoring.session(record.id)
        session.has_expired, session.remains_until_ms = record.has_expired, record.remains_until_ms
        core.end_later(session)


def _load_waits(core: Core, reader: _Reader, restoring: Restoring) -> dict[int, Wait]:
    waits: dict[int, Wait] = {}
    for record in reader.records("waits", _WaitRecord):
        entry = restoring.entries[record.arrival]
        wait = _WAIT.load(record, entry=entry)
        entry.waits[record.order] = wait
        waits[record.order] = wait
        if wait.hold and (session := core.sessions.owner(entry.session or "")) is not None:
            session.ensure_holds().by_number[wait.hold].wait = wait
        core.requests.hold_key(wait)
        core.accounts.add(wait)
        core.timers_of(wait).arm(WAIT_ENDS, wait.order, wait)
    core.parked = len(waits)
    return waits


def _load_requests(core: Core, reader: _Reader, waits: dict[int, Wait]) -> None:
    waiting: dict[RequestId, Wait] = {}
    for request in reader.records("asked", _WaitingRequestRecord):
        request_id = RequestId(request.node, request.boot, request.seq)
        waiting[request_id] = waits[request.order]
        waits[request.order].requests[request_id] = None
    core.requests.waiting.update(waiting)
    origins = core.requests.origins
    for origin in reader.records("origins", _OriginRecord):
        origins[origin.node] = _ORIGIN.load(origin)
    for record in reader.records("answers", _AnswerRecord):
        answers = origins[record.node]
        if record.outcome is None:
            request_id = RequestId(record.node, answers.boot, record.seq)
            answers.by_seq[record.seq] = waiting[request_id]
        else:
            answers.by_seq[record.seq] = record.outcome
            if record.undelivered_since:
                answers.undelivered[record.seq] = record.undelivered_since
    for answers in origins.values():
        answers.undelivered = OrderedDict(sorted(answers.undelivered.items(), key=itemgetter(1)))
    for key in reader.records("keys", _KeyRecord):
        core.requests.table_of(key.name).add(_KEY.load(key, size=size_of(key.outcome)))


def _load_receivers(core: Core, reader: _Reader) -> None:
    for record in reader.records("receivers", _ReceiversRecord):
        if record.further is None:
            core.receivers.unknown_until = record.token
        else:
            core.receivers.further[record.token] = record.further


def _load_postponed_work(core: Core, reader: _Reader) -> None:
    for pending in reader.records("pending", _PendingRecord):
        core.pending[pending.kind, pending.name] = None
    for next_entry in reader.records("turn", _TurnRecord):
        core.turn = next_entry.turn
    backlogs = {"backlog": core.backlog, "releases": core.releases, "blocked": core.blocked}
    for kind, backlog in backlogs.items():
        for record in reader.records(kind, _BacklogRecord):
            backlog.add(record.line, Origin(record.node, record.boot), _REQUEST.load(record))


def prepare_threads() -> None:
    """Call this in the main thread before another thread loads a snapshot; see `converting.py`."""
    converting.prepare(*Record.__subclasses__())


def _expect(condition: bool, otherwise: str) -> None:
    if not condition:
        raise ValueError(f"invalid snapshot: {otherwise}")


def _convert(value: Any, kind: Any, row: str) -> Any:
    try:
        return msgspec.convert(value, kind, builtin_types=(bytes,))
    except msgspec.ValidationError as error:
        raise ValueError(f'invalid snapshot: row "{row}": {error}') from None
