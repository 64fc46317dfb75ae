"""Snapshots forget no field. Commands are made from their types, so new ones need no change here."""

from __future__ import annotations

import random
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import msgspec
import pytest
from msgspec import inspect

from coterie.api.contract import COMMANDS
from coterie.api.failures import Failure
from coterie.api.indirect import RetireWorker
from coterie.api.jobs import (
    NewJob,
    PutJob,
    PutParts,
    ReleaseJob,
    Reserved,
    ReserveJobs,
    RetryJobs,
)
from coterie.api.rooms import ConfirmPlace, DeleteRoom, JoinRoom, SetRoom
from coterie.api.schema import levels
from coterie.api.schema.base import Command, Outcome
from coterie.api.schema.levels import RaiseLevel
from coterie.api.sessions import OpenSession
from coterie.api.tasks import Work
from coterie.machine.kernel.entry import Origin
from coterie.machine.kernel.primitive import Layout, Record
from coterie.wire import commands as wire
from tests.machine.drive import Drive
from tests.machine.live_state import differences
from tests.machine.snapshots import load_checked, plain

RUNS_MIN, RUNS_MAX = 150, 1_000
STEPS = 25

Field = tuple[type, str]

EXAMPLES: dict[str, list[Any]] = {
    "digest": ["a" * 64, "b" * 64],
    "rights": ["read locks", "use *"],
    "objects": ["locks/a", "job-bytes/b"],
    "level": [levels.LEVEL],
}
"""Values of the fields whose types do not describe them well enough."""

IDS = ("session", "token", "job", "revision", "seq", "room_token")
"""Fields whose values the state machine assigns."""

MEMORY = {"machine", "origins", "answers", "keys", "outages", "end"}
"""Rows that every request changes."""

TYPES = {command: inspect.type_info(command) for command in COMMANDS}


class Run:
    """Applies random commands to a new machine, with few names, so that they meet."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.drive = Drive()
        self.drive.principal = "a"
        self.ids: dict[str, list[Any]] = defaultdict(list)

    def value(self, kind: Any, name: str) -> Any:
        """Return a random value of a type, for a field with this name."""
        rng = self.rng
        match kind:
            case inspect.Metadata():
                return self.value(kind.type, name)
            case inspect.UnionType():
                return self.value(rng.choice(kind.types), name)
            case inspect.StructType():
                return kind.cls(
                    *(
                        self.value(one.type, one.name)
                        if one.required or rng.random() < 0.6
                        else one.default
                        for one in kind.fields
                    )
                )
            case inspect.VarTupleType():
                return tuple(self.value(kind.item_type, name) for _ in range(rng.randint(1, 2)))
            case inspect.TupleType():
                return tuple(self.value(item, "token") for item in kind.item_types)
            case inspect.StrType():
                known = self.ids["session"][-3:] if name.startswith("session") else None
                return rng.choice(known or EXAMPLES.get(name, "aab"))
            case inspect.IntType():
                small = [1_000, 3_000, 30_000] if name.endswith("_ms") else [1, 2, 3]
                return rng.choice(self.ids[name][-4:] or EXAMPLES.get(name, small))
            case inspect.BytesType():
                return (
                    rng.randbytes(kind.min_length) if kind.min_length else rng.choice((b"1", b"2"))
                )
            case inspect.BoolType():
                return rng.random() < 0.5
            case inspect.LiteralType():
                return rng.choice(kind.values)
        assert isinstance(kind, inspect.NoneType), f"add values of {kind} here"
        return None

    def step(self, kind: type[Command], unused: set[Field]) -> tuple[Command, Outcome] | None:
        """Let time pass, and try commands of a type until one changes the state; first, with unused fields."""
        drive = self.drive
        pause_ms = 1_500 if self.rng.random() < 0.1 else 1
        drive.wall_ms += pause_ms
        drive.at(drive.machine.now_ms + pause_ms)
        while len(drive.machine.sessions) < 3:
            self.apply(self.value(TYPES[OpenSession], ""))
        if kind is RetryJobs:
            self.add_retrying_job()
        elif kind is ConfirmPlace and unused:
            self.invite_visitors()
        before = self.objects()
        for attempts_left in reversed(range(60 if unused else 6)):
            try:
                command = wire.decode(wire.encode(self.value(TYPES[kind], "")))
            except ValueError:
                continue
            if attempts_left >= 6 and not unused & fields_set(command):
                continue
            outcome = self.apply(command)
            if not outcome.changed_nothing and (kind is RaiseLevel or self.objects() != before):
                return command, outcome
        return None

    def add_retrying_job(self) -> None:
        """Let an attempt fail, which random commands rarely do."""
        self.apply(PutJob("a", b""))
        reserved = self.apply(ReserveJobs(("a",)))
        for job in reserved.jobs if isinstance(reserved, Reserved) else ():
            self.apply(ReleaseJob(job.job, job.token, error=Failure("Error", "no")))

    def invite_visitors(self) -> None:
        """Let a gate await confirmations, which random commands rarely do."""
        self.apply(DeleteRoom("a"))
        self.apply(
            SetRoom("a", window_size=1, window_interval_ms=30_000, active_windows=1, is_served=True)
        )
        for _ in range(9):
            self.apply(JoinRoom("a"))
        for _ in range(2):
            self.drive.at(self.drive.machine.now_ms + 30_000)
        self.ids["position"] = [3, 4, 5]

    def apply(self, command: Command) -> Outcome:
        """Apply a command, and remember the ids that it has created."""
        drive, machine = self.drive, self.drive.machine
        key = f"key-{machine.index}" if self.rng.random() < 0.1 else None
        ack = drive.seqs.get(("n1", 1), 0)
        outcome = drive.one(command, ack=ack, key=key, fingerprint=self.rng.randbytes(4))
        self.ids["revision"] = [one.revision for one in machine.schedules.due_times.requests()]
        self.ids["seq"] = machine.waits_of(Origin("n1", 1))
        for _, _, one in drive.outcomes:
            for (_, name), value in () if one.changed_nothing else fields_in(one):
                if name in IDS and value and value not in self.ids[name]:
                    self.ids[name].append(value)
        return outcome

    def objects(self) -> list[Any]:
        """Return the rows of the state, except for those that every request changes."""
        return [row for row in self.drive.machine.dump() if row[0] not in MEMORY]


def fields_in(value: Any) -> Iterator[tuple[Field, Any]]:
    """Yield all fields with their values, also nested ones."""
    names = getattr(value, "__struct_fields__", ())
    for name in names:
        yield (type(value), name), getattr(value, name)
    if names or isinstance(value, tuple):
        for item in value if isinstance(value, tuple) else msgspec.structs.astuple(value):
            yield from fields_in(item)


def defaults_in(kind: Any, *, is_nested: bool = False) -> Iterator[tuple[Field, Any]]:
    """Yield all fields of a type with their defaults, except in nested commands."""
    if is_nested and issubclass(getattr(kind, "cls", object), Command):
        return
    parts = [
        *getattr(kind, "types", ()),
        getattr(kind, "type", None),
        getattr(kind, "item_type", None),
    ]
    for field in getattr(kind, "fields", ()):
        yield (kind.cls, field.name), field.default
        parts.append(field.type)
    for part in filter(None, parts):
        yield from defaults_in(part, is_nested=True)


DEFAULTS = {command: dict(defaults_in(kind)) for command, kind in TYPES.items()}


def fields_set(command: Command) -> set[Field]:
    """Return the fields of a command that do not have their defaults."""
    defaults = DEFAULTS[type(command)]
    return {field for field, value in fields_in(command) if value != defaults.get(field, value)}


@pytest.mark.long
def test_all_fields_survive_a_snapshot() -> None:
    """Each field of each command is set at least once in a command that changes the state."""
    unused = {command: set(fields) for command, fields in DEFAULTS.items()}
    unused[PutParts] -= {(NewJob, "at_ms"), (NewJob, "key")}  # A part cannot have these.
    seen: set[tuple[object, Field, object]] = set()
    for number in range(RUNS_MAX):
        run = Run(random.Random(number))
        machine, rng = run.drive.machine, run.rng
        # A run has commands of one primitive, most often those with unused fields.
        module = rng.choices(COMMANDS, [0.05 + bool(unused[one]) for one in COMMANDS])[0].__module__
        # Some indirect commands need a worker of a pool.
        modules = {module, RetireWorker.__module__ == module and Work.__module__}
        weights = [
            rng.choice((0.1, 1, 2)) + bool(unused[one]) if one.__module__ in modules else 0.02
            for one in COMMANDS
        ]
        for kind in rng.choices(COMMANDS, weights, k=STEPS):
            if (applied := run.step(kind, unused[kind])) is None:
                continue
            command, outcome = applied
            unused[kind] -= fields_set(command)
            # Comparisons are slow, so most are made after a new case.
            cases = {(kind, field, type(outcome)) for field in fields_set(command)}
            if cases - seen or rng.random() < 0.1:
                seen |= cases
                loaded = load_checked(plain(machine.dump()))
                assert [*differences(machine, loaded)] == [], f"after {command}"
        if number >= RUNS_MIN and not any(unused.values()):
            return
    missing = sorted(f"{kind.__name__}: {name}" for kind in COMMANDS for _, name in unused[kind])
    pytest.fail(f"no command with an effect has set these fields; add EXAMPLES: {missing}")


def test_a_field_must_be_stored_or_derived() -> None:
    """Otherwise, its module cannot be imported."""

    @dataclass
    class Gate:
        limit: int
        owner: str = ""

    class GateRecord(Record):
        name: str
        limit: int

    with pytest.raises(TypeError, match=r"either in GateRecord or derived: owner$"):
        Layout(GateRecord, Gate)
    with pytest.raises(TypeError, match=r"derived: limit$"):
        Layout(GateRecord, Gate, derived=("owner", "limit"))
    layout = Layout(GateRecord, Gate, derived=("owner",))
    assert layout.load(GateRecord(*layout.dump(Gate(3, "x"), name="a"))) == Gate(3)
