"""The recorded logs of a feature level, with which every later version must have the same results.

They come from the unit tests of the state machine, from its worst cases, and from random commands. The file has
their entries, so it does not change with these sources.
"""

from __future__ import annotations

import contextlib
import hashlib
import lzma
import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock
from weakref import WeakKeyDictionary

import msgspec
import pytest

from benchmarks.worst_cases import CASES, State
from coterie.api import limits
from coterie.api.jobs import DeleteJob, PutJob, ReserveJobs
from coterie.api.schema import levels
from coterie.api.schema.base import Refusal
from coterie.api.schema.levels import RaiseLevel
from coterie.machine import snapshot
from coterie.machine.kernel.entry import Group, LogEntry, LogRequest, Origin, RequestOutcome
from coterie.machine.machine import Machine
from coterie.wire import batch, commands
from coterie.wire.frames import ForwardedRequest
from tests.machine.all_walk import AllWalk
from tests.machine.drive import Drive
from tests.swarm import laws
from tests.swarm.commands import UnusedFields
from tests.swarm.logs import RandomLog
from tests.wire.rare_steps import RARE_CASES

UNIT_TESTS = (
    "kernel/test_*.py",
    "primitives/test_*.py",
    *(f"test_{name}.py" for name in ("batch", "holds", "machine", "temporary")),
)
UNIT_TEST_BYTES_MAX = 10_000
"""The log of a unit test ends after this size. The worst cases have the large states."""

STATES_PER_LOG = 8
WALK_ENTRIES = 3_000
SEEDS_MAX = 1_000

RECORDS = {kind: record for kind, record, _ in snapshot._tables(Machine().core, levels.LEVEL)}

_REAL_LIMITS = {name: value for name, value in vars(limits).items() if name.isupper()}


class Results(msgspec.Struct, array_like=True):
    """What a log does: the digest of its outcomes, its counted steps, and the digest of its states."""

    outcomes: str = ""
    steps: int = 0
    states: str = ""


class Log(msgspec.Struct, array_like=True):
    """A log from an empty state.

    Attributes:
        level: before the first entry.
        entries: the position of each, its payload, and the limits that had other values.
    """

    name: str
    level: int
    entries: list[tuple[int, bytes, dict[str, int]]] = []
    results: Results = msgspec.field(default_factory=Results)


def read(file: Path) -> list[Log]:
    """Return the logs in a file."""
    return msgspec.msgpack.decode(lzma.decompress(file.read_bytes()), type=list[Log])


def differences(logs: list[Log]) -> Iterator[str]:
    """Describe the logs that have other results in this version."""
    for log in logs:
        if (now := replay(log, Machine(level=log.level))) != log.results:
            yield f"{log.name}: {now}, but recorded {log.results}"


def replay(log: Log, machine: Machine) -> Results:
    """Apply a log to an empty machine."""
    states, every = hashlib.sha256(), 1 + len(log.entries) // STATES_PER_LOG
    for number, (index, payload, changed) in enumerate(log.entries, 1):
        with laws.other_limits(changed) if changed else contextlib.nullcontext():
            machine.apply(index, batch.decode(payload, commands.at(machine.level)))
        if (len(log.entries) - number) % every == 0:
            states.update(msgspec.msgpack.encode(state_of(machine)))
    return Results(machine.digest, machine.core.budget.total, states.hexdigest()[:16])


def state_of(machine: Machine) -> list[Any]:
    """Return the head and the records of a snapshot, regardless of their division into rows and of omitted defaults."""
    head, *rows, _ = machine.dump()
    records = [
        (kind, msgspec.convert(record, RECORDS[kind], builtin_types=(bytes,)))
        for kind, some in rows
        for record in some
    ]
    if machine.level < levels.LEVEL:
        records = levels.plain(records, machine.level)
    return [head, records]


def record(file: Path) -> None:
    """Write the logs of the newest level."""
    logs = [*_of_unit_tests(), *_of_worst_cases(), _many_jobs(), _walk(), *_with_every_field()]
    distinct = [*{msgspec.msgpack.encode(log.entries): log for log in logs}.values()]
    for log in distinct:
        log.results = replay(log, Machine(level=log.level))
    file.write_bytes(lzma.compress(msgspec.msgpack.encode(distinct)))


@contextlib.contextmanager
def _recording(name: str, bytes_max: int = 2 << 20) -> Iterator[list[Log]]:
    """Collect the logs of all machines that begin empty in the block, each up to a size."""
    logs: list[Log] = []
    unfinished: WeakKeyDictionary[Machine, tuple[Log, int]] = WeakKeyDictionary()
    real_apply = Machine.apply

    def apply(machine: Machine, index: int, entry: LogEntry) -> list[RequestOutcome]:
        if machine.index == 0:
            logs.append(Log(name, machine.level))
            unfinished[machine] = logs[-1], 0
        outcomes = real_apply(machine, index, entry)
        if machine in unfinished:
            (log, size), payload = unfinished.pop(machine), _encode(entry, machine.core.level)
            if size + len(payload) <= bytes_max:
                log.entries.append((index, payload, _changed_limits()))
                unfinished[machine] = log, size + len(payload)
        return outcomes

    with mock.patch.object(Machine, "apply", apply):
        yield logs


def _changed_limits() -> dict[str, int]:
    return {
        name: levels.at_level(value, levels.LEVEL) if isinstance(value, dict) else value
        for name, real in _REAL_LIMITS.items()
        if (value := getattr(limits, name)) != real
    }


def _encode(entry: LogEntry, level: int) -> bytes:
    def forwarded(one: LogRequest) -> ForwardedRequest:
        body = b"" if one.command is None else commands.at(level).encode(one.command)
        return ForwardedRequest(
            one.seq, body, one.key, one.fingerprint, one.applied, principal=one.principal
        )

    groups = [
        batch.EncodedGroup(one.origin, one.ack, [*map(forwarded, one.requests)], one.delivered)
        for one in entry.groups
    ]
    return batch.encode(
        entry.now_ms,
        entry.wall_ms,
        groups,
        memory_quota=entry.memory_quota,
        key_min_age_ms=entry.key_min_age_ms,
    )


def _of_unit_tests() -> list[Log]:
    """Run the unit tests. Their logs are useful even if they fail, as while a change is in progress."""
    logs: list[Log] = []

    class Plugin:
        @pytest.hookimpl(wrapper=True)
        def pytest_runtest_protocol(self, item: pytest.Item) -> Any:
            with _recording(item.nodeid[:150], UNIT_TEST_BYTES_MAX) as recorded:
                result = yield
            logs.extend(recorded[:3])  # Some tests try hundreds of similar logs.
            return result

    folder = Path(__file__).parents[1] / "machine"
    files = sorted(str(file) for pattern in UNIT_TESTS for file in folder.glob(pattern))
    files = [file for file in files if not file.endswith("_model.py")]
    code = pytest.main(["-q", "--tb=no", "--assert=plain", "-m", "not long", *files], [Plugin()])
    assert code in {pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED}, "the unit tests did not run"
    return logs


def _of_worst_cases() -> Iterator[Log]:
    """Yield logs that run every command and timer, with a budget that most of them exceed."""

    def observe(_: str, machine: Machine, entry: bytes) -> list[RequestOutcome]:
        return machine.apply(machine.index + 1, batch.decode(entry))

    for case in (*CASES, *RARE_CASES):
        with _recording(case.__name__) as logs, laws.other_limits({"STEPS_PER_ENTRY": 600}):
            case(State(observe, most=200, requests=8))
        yield from logs


def _many_jobs() -> Log:
    """Return a log that reaches the real budgets of a request and of an entry."""
    with _recording("many jobs") as logs:
        drive = Drive()
        drive.ask(*[PutJob("mail", b"")] * 3_000)
        assert drive.machine.core.backlog
        while drive.machine.is_behind:
            drive.at(0)
        reserved: Any = drive.one(ReserveJobs(("mail",), limit=1_000))
        drive.ask(*(DeleteJob(job.job, job.token) for job in reserved.jobs))
    return logs[0]


def _walk() -> Log:
    """Return a log of all primitives, which begins with an upgrade to the level."""
    machine, walk = Machine(level=levels.LEAST), AllWalk(random.Random(levels.LEVEL))
    walk.memory_quota = 200_000
    upgrade = LogRequest(1, RaiseLevel(levels.LEVEL, ""))
    entry = LogEntry(0, 0, (Group(Origin("n1", 0), 1, (upgrade,)),))
    with _recording("a walk of all primitives") as logs:
        for index in range(1, WALK_ENTRIES + 1):
            walk.read(machine.apply(index, entry))
            walk.pass_time(machine)
            entry = walk.batch(machine)
    return logs[0]


def _with_every_field() -> Iterator[Log]:
    """Yield short logs, until each command has succeeded with each of its fields."""
    unused = UnusedFields()
    for seed in range(SEEDS_MAX):
        machine, before = Machine(), len(unused.left)
        log = RandomLog(random.Random(seed), machine, focus=unused.first_command())
        outcomes: list[RequestOutcome] = []
        for index in range(1, laws.ENTRIES + 1):
            entry = log.next(outcomes)
            outcomes = machine.apply(index, entry)
            succeeded = {
                one.request.seq for one in outcomes if not isinstance(one.outcome, Refusal)
            }
            for request in entry.groups[0].requests:
                if request.command is not None and request.seq in succeeded:
                    unused.note_success(request.command)
        if len(unused.left) < before:
            entries = [(index, payload, {}) for index, payload in enumerate(log.payloads, 1)]
            yield Log(f"random commands, seed {seed}", levels.LEVEL, entries)
        if not unused.left:
            return
    raise AssertionError(f"tests/swarm/commands.py finds no valid value for {[*unused.left]}")
