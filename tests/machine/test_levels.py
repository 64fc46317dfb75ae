"""Feature levels: versions with different newest levels agree, or the earlier one stops."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec
import pytest

from coterie.api import limits
from coterie.api.batch import Batch
from coterie.api.jobs import DeleteJob, PutJob, Reserved, ReserveJobs, Retry
from coterie.api.locks import AcquireLock, LockGranted
from coterie.api.schedules import JobTemplate, SetSchedule
from coterie.api.schema import levels
from coterie.api.schema.base import Command, Outcome, Undecodable
from coterie.api.schema.levels import LevelNotSupported, LevelRaised, RaiseLevel
from coterie.api.semaphores import DeleteSemaphore, ReleaseSemaphore
from coterie.machine.kernel.entry import LogEntry
from coterie.machine.machine import Machine
from coterie.machine.primitives.jobs.finished import FinishedJob
from coterie.machine.primitives.jobs.tubes import JobCounters
from coterie.wire import cbor, commands
from coterie.wire.cbor import WireError
from jepsen.simulation.next_version import next_version
from tests.machine.drive import Drive
from tests.machine.snapshots import reloaded
from tests.wire import record_levels

RELEASE = ReleaseSemaphore("1-s", "pool", 7, units=2)
RELEASE_ALL = ReleaseSemaphore("1-s", "pool", 7)
DELETE = DeleteSemaphore("pool")


@pytest.fixture
def later() -> Iterator[None]:
    """Run the test in the later version, which has level 2."""
    with next_version():
        yield


def test_a_changed_limit_without_a_level_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    """The record contains the limits. With a table of values, it stays the same."""
    recorded = record_levels.content(1)
    monkeypatch.setattr(limits, "SESSIONS_MAX", {1: limits.SESSIONS_MAX, 2: 5})
    assert record_levels.content(1) == recorded
    monkeypatch.setattr(limits, "SESSIONS_MAX", 5)
    assert record_levels.content(1) != recorded


def test_a_new_field_without_a_level_is_found(later: None, monkeypatch: pytest.MonkeyPatch) -> None:
    """The record contains the fields at each level."""
    before = record_levels.content(1)
    assert record_levels.content(2) != before
    monkeypatch.setattr(ReleaseSemaphore, "newer", {})
    levels._changes.cache_clear()
    levels.is_changed.cache_clear()
    levels.size_at.cache_clear()
    assert record_levels.content(1) != before


def test_every_stored_type_can_get_a_field() -> None:
    """Levels know only Structs that are stored as arrays. Use `Value` instead of a named tuple."""
    kinds = record_levels.stored_types(levels.LEVEL)
    assert Retry in kinds
    for kind in kinds:
        assert issubclass(kind, msgspec.Struct), kind
        assert kind.__struct_config__.array_like, kind


def test_newer_fields_are_the_last_ones_and_optional() -> None:
    """Earlier versions read the fields before them."""
    for kind in record_levels.stored_types(levels.LEVEL):
        fields, newer = msgspec.structs.fields(kind), getattr(kind, "newer", {})
        since = [newer.get(field.name, 1) for field in fields]
        assert since == sorted(since), kind
        assert newer.keys() <= {field.name for field in fields if not field.required}, kind


def test_a_newer_field_inside_a_command_is_neither_written_nor_read(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Not even with its default, because the earlier version refuses the longer array."""

    def put(retry: Retry) -> Command:
        return Batch((SetSchedule("s", job=JobTemplate("a", retry=retry)),))

    old, new = put(Retry(3)), put(Retry(3, delay_max_ms=5))
    monkeypatch.setattr(Retry, "newer", {"delay_max_ms": 2})
    with next_version():
        earlier, later = commands.at(1), commands.at(2)
        with pytest.raises(commands.NewerThanLevel):
            earlier.encode(new)
        bodies = [earlier.encode(old), later.encode(old), later.encode(new)]
        assert earlier.decode_each(bodies) == [old, None, None]
        assert later.decode_each(bodies) == [old, old, new]


@pytest.mark.usefixtures("later")
def test_fields_that_are_newer_than_the_level_are_not_written() -> None:
    """An earlier version reads the command."""
    assert cbor.decode(commands.at(1).encode(RELEASE_ALL), max_bytes=99) == [
        23,
        "1-s",
        "pool",
        7,
        None,
    ]
    assert commands.at(1).decode(commands.at(1).encode(RELEASE_ALL)) == RELEASE_ALL
    assert commands.at(2).decode(commands.at(2).encode(RELEASE)) == RELEASE
    lock = AcquireLock("1-s", "a")
    assert commands.at(1).encode(lock) == commands.at(2).encode(lock)
    assert cbor.decode(commands.at(2).encode(lock), max_bytes=99) == [5, "1-s", "a", False, 0, 0]


@pytest.mark.parametrize(
    ("record", "field", "count"), [(FinishedJob, "expires_ms", 1), (JobCounters, "ready_ms", 2)]
)
def test_newer_fields_of_records_are_not_in_snapshots(
    record: type, field: str, count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also those of a record inside another one, which an earlier version would refuse as well."""

    def values_in(value: Any) -> int:
        return sum(map(values_in, value)) if isinstance(value, list | tuple) else 1

    drive, put = Drive(Machine(level=1)), PutJob("t", b"", keep_ms=1_000)
    *_, reserved = drive.ask(put, put, ReserveJobs(("t",), limit=2))
    assert isinstance(reserved, Reserved)
    drive.one(DeleteJob(reserved.jobs[0].job, reserved.jobs[0].token))
    before = values_in([*drive.machine.dump()])
    monkeypatch.setattr(record, "newer", {field: 2, **getattr(record, "newer", {})}, raising=False)
    with next_version():
        assert values_in([*drive.machine.dump()]) == before - count


@pytest.mark.parametrize(
    "command", [RELEASE, DELETE, Batch((RELEASE_ALL, RELEASE)), Batch((DELETE,))]
)
@pytest.mark.usefixtures("later")
def test_a_command_above_the_level_is_neither_written_nor_read(command: Command) -> None:
    """It is refused before the log, and in the log it is Undecodable in every version."""
    with pytest.raises(commands.NewerThanLevel, match="needs level 2, and the cluster has level 1"):
        commands.at(1).encode(command)
    body = commands.at(2).encode(command)
    with pytest.raises(WireError):
        commands.at(1).decode(body)
    lock = commands.at(1).encode(AcquireLock("1-s", "a"))
    assert commands.at(1).decode_each([lock, body]) == [AcquireLock("1-s", "a"), None]
    assert commands.at(2).decode_each([lock, body]) == [AcquireLock("1-s", "a"), command]


@pytest.mark.usefixtures("later")
def test_idempotency_keys_survive_the_upgrade() -> None:
    """The digest of a request does not change with a new field that it does not use."""
    assert levels.stable(RELEASE_ALL) == [23, "1-s", "pool", 7, None]
    assert levels.stable(RELEASE) == [23, "1-s", "pool", 7, None, 2]
    assert levels.stable(Batch((RELEASE_ALL,))) == [150, [[23, "1-s", "pool", 7, None]], False]


@pytest.mark.usefixtures("later")
def test_the_level_rises_after_its_entry() -> None:
    """All commands of an entry have the same level."""
    drive = Drive(Machine(level=1))
    session = drive.open(60_000)[0]
    assert drive.machine.level == 1
    assert drive.ask(RaiseLevel(2, "2.0"), AcquireLock(session, "a")) == [
        LevelRaised(2),
        LockGranted("a", session, token=2, shared=False),
    ]
    assert (drive.machine.core.level, drive.machine.level) == (1, 2)
    drive.ask(AcquireLock(session, "b"))
    assert drive.machine.core.level == 2
    assert drive.machine.core.at_level({1: "old", 2: "new", 3: "newer"}) == "new"
    # A repeat changes nothing.
    assert drive.ask(RaiseLevel(1, "1.0")) == [LevelRaised(2)]
    copy = reloaded(drive.machine)
    assert (copy.level, copy.digest) == (2, drive.machine.digest)


@pytest.mark.usefixtures("later")
def test_an_earlier_version_stops_where_it_cannot_follow() -> None:
    """It reports the entry and the version to install, in the log and in a snapshot."""
    earlier, later = Drive(Machine(newest=1)), Drive()
    for drive in (earlier, later):
        drive.entry(1_000)
    sentence = (
        "this cluster uses level 2 since log entry 2; this version reads levels 1 to 1: install "
        "version 2.0 or newer"
    )
    with pytest.raises(LevelNotSupported, match=sentence):
        earlier.one(RaiseLevel(2, "2.0"))
    later.one(RaiseLevel(2, "2.0"))
    with pytest.raises(LevelNotSupported, match="since this snapshot"):
        Machine.load(later.machine.dump(), newest=1)
    # A later version may have more columns in the first row: the level comes before them.
    head = [*next(later.machine.dump()), "a new column"]
    with pytest.raises(LevelNotSupported):
        Machine.load([head], newest=1)


def test_an_unknown_command_changes_nothing() -> None:
    """A command in the log that cannot be read has the same outcome everywhere."""
    outcomes: list[Outcome] = Drive().ask(None)
    assert outcomes == [Undecodable()]
    machine = Machine(level=1)
    machine.apply(1, LogEntry(5, 5))
    assert machine.level == 1
