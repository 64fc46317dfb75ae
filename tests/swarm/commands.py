"""Random commands, made from their types: a new command or field needs no change here.

Types do not say which ids exist, so fields with known names mostly get their values from the state.
"""

from __future__ import annotations

import random
from collections import defaultdict
from typing import Any

from msgspec import inspect, structs

from coterie.api.batch import SINGLE_COMMANDS, Batch
from coterie.api.contract import COMMANDS
from coterie.api.fifos import JoinFifo
from coterie.api.schema import levels
from coterie.api.schema.base import Command
from coterie.api.sessions import OpenSession
from coterie.machine.machine import Machine

TYPES: dict[type[Command], Any] = dict(
    zip(COMMANDS, inspect.multi_type_info(COMMANDS), strict=True)
)

TEXTS: dict[str, list[Any]] = {
    "digest": ["a" * 64, "b" * 64],
    "rights": ["read locks", "use *"],
    "objects": ["locks/a*", "tubes/*", "job-bytes/*", "resources/*"],
    "principal": ["p", "q"],
    "cron": ["* * * * * *", "*/5 * * * * *"],
    "timezone": ["UTC", "Europe/Berlin"],
}
"""Values of the fields whose text has a syntax."""

DATES = {"at_ms", "opens_at_ms", "start_ms", "due_at_ms", "wall_ms"}
PAIRS = {"locks": ("name", "token"), "tasks": ("task", "token")}
"""The meaning of the items in fields that are lists of pairs."""


def _can_wait(command: type[Command]) -> bool:
    return "wait_ms" in command.__struct_fields__ and command.verb == "use"


class UnusedFields:
    """The fields with which no command has succeeded yet, as (command, field) in `left`."""

    def __init__(self) -> None:
        self._fields = {command: structs.fields(command) for command in COMMANDS}
        self.left = {(kind, one.name): None for kind, some in self._fields.items() for one in some}

    def first_command(self) -> type[Command]:
        """Return the first command that has an unused field."""
        return next(command for command, _ in self.left)

    def note_success(self, command: Command) -> None:
        """Remove the fields of a command that differ from their defaults."""
        for field in self._fields[type(command)]:
            if getattr(command, field.name) != field.default:
                self.left.pop((type(command), field.name), None)


class RandomCommands:
    """The commands of one seed.

    Args:
        focus: a command that is frequent, with all its fields, among those of its primitive.

    Attributes:
        seq: number of the last request.
    """

    def __init__(self, rng: random.Random, machine: Machine, focus: type[Command] | None) -> None:
        self._rng, self._machine = rng, machine
        self.seq = 0
        # A primitive gets more seeds if it has more commands, and more of them that can wait.
        odds = [1 + 6 * _can_wait(command) for command in SINGLE_COMMANDS]
        some = rng.choices(SINGLE_COMMANDS, odds, k=rng.choice([1, 1, 2, 3]))
        chosen = {command.__module__ for command in ([focus] if focus else some)}
        self._weights = {command: self._weight(command, chosen) for command in COMMANDS}
        self._weights[Batch] = rng.choice([0, 0.1, 0.3]) * sum(self._weights.values())
        self._has_fronts = rng.random() < 0.4
        self._extremes = rng.choice([0, 0.02, 0.2])
        # How often each optional field is set.
        self._use: dict[object, float] = defaultdict(lambda: rng.choice([0, 0.3, 0.6, 0.9]))
        for command in filter(_can_wait, COMMANDS):
            self._use[command, "wait_ms"] = 0.8
        padding = rng.choice(["", "", "x" * 199, "é" * 99])
        self._names = [name + padding for name in "abc"[: rng.randint(1, 3)]]
        self._parts = [name + padding for name in "abcde"[: rng.randint(2, 5)]]
        self._is_in_batch = False
        if focus:
            self._weights[focus], self._has_fronts = 4, True
            self._use.update({(focus, name): 0.4 for name in focus.__struct_fields__})

    def next(self) -> Command:
        """Return a command that fits the present state more often than not."""
        if len(self._machine.sessions) < 4 and self._rng.random() < 0.4:
            return self._command(OpenSession)
        return self._one_of(COMMANDS)

    def _weight(self, command: type[Command], chosen: set[str]) -> float:
        rng = self._rng
        if command.__module__ in chosen:
            if _can_wait(command):
                return rng.choice([4, 8, 12])
            if command.adds:
                return rng.choice([0, 2, 4, 8])
            return rng.choice([0, 0.3, 1, 3])
        is_common = command.__module__ == OpenSession.__module__ or command not in SINGLE_COMMANDS
        return rng.choice([0, 0, 0.1, 0.4]) if is_common else 0

    def _one_of(self, commands: Any) -> Command:
        weights = [self._weights[command] + 1e-9 for command in commands]
        return self._command(self._rng.choices(commands, weights)[0])

    def _command(self, command: type[Command]) -> Any:
        was_in_batch = self._is_in_batch
        self._is_in_batch |= command is Batch
        try:
            return self._struct(TYPES[command], self._existing(command))
        finally:
            self._is_in_batch = was_in_batch

    def _existing(self, command: type[Command]) -> dict[str, Any]:
        """Return the ids of an object or a grant in the state, by the names of their fields."""
        machine, pick, fields = self._machine, self._rng.choice, command.__struct_fields__
        ids: dict[str, Any] = {
            "token": max(0, machine.tokens.last - pick(range(6))),
            "seq": max(0, self.seq - pick(range(6))),
        }
        if sessions := list(machine.sessions):
            session = pick(sessions)
            ids["session"] = ids["sessions"] = session.id
            live = [] if session.holds is None else list(session.holds.by_number)
            unused = 1 + (session.holds.used[-1] if session.holds else 0)
            ids["hold"] = pick([unused] * 3 + live[-1:] if command.adds else live or [unused])
            ids["revoked"] = pick([one.hold for one in session.revoked_grants(3)] or [1])
            revoked = [(one.owned_key, token) for token, one in (session.revoked or {}).items()]
            if (held := [*session.owned.items(), *revoked]) and not command.adds:
                (_, name, part), token = pick(held)
                part = part.rpartition(":")[2].partition("#")[0] or pick(self._parts)
                ids |= {"token": token, "name": name, "pool": name, "ticket": part, "task": part}
        if {"job", "ids"} & {*fields} and (jobs := list(machine.jobs.store.jobs.values())):
            job = pick(pick([[one for one in jobs if one.reservation] or jobs, jobs]))
            ids |= {
                "job": job.id,
                "ids": job.id,
                "token": job.reservation.token if job.reservation else 0,
            }
        if "position" in fields and machine.rooms.names:
            room = pick(machine.rooms.names.values())
            position = max(0, room.joined - pick(range(8)))
            ids |= {"room": room.name, "room_token": room.token, "position": position}
        tickets = [one for fifo in machine.fifos.names.values() for one in fifo.tickets()]
        if "fifo" in fields and tickets:
            ticket = pick([tickets[0], pick(tickets)])
            ids |= {"fifo": ticket.fifo.name, "ticket": ticket.secret, "token": ticket.token}
        return ids

    def _struct(self, info: Any, ids: dict[str, Any]) -> Any:
        rng, hidden = self._rng, () if self._has_fronts else getattr(info.cls, "internal", ())
        while True:
            values = {
                field.name: self._value(field.type, field.name, ids)
                for field in info.fields
                if field.required
                or (field.name not in hidden and rng.random() < self._use[info.cls, field.name])
            }
            if self._is_in_batch:
                values.pop("wait_ms", None)
            self._complete(info.cls, values)
            try:
                return info.cls(**values)
            except ValueError:
                continue  # The command has a rule between its fields.

    def _complete(self, kind: Any, values: dict[str, Any]) -> None:
        """Set the values that nodes choose, and clients cannot."""
        if kind is JoinFifo:
            values["ticket"] = self._rng.randbytes(16).hex()
        elif kind is levels.RaiseLevel:
            values["level"] = levels.LEVEL
        elif getattr(kind, "may_open_session", False) and values.get("ttl_ms"):
            values["session"] = "nonce"

    def _value(self, info: Any, name: str, ids: dict[str, Any]) -> Any:
        rng = self._rng
        match info:
            case inspect.Metadata():
                return self._value(info.type, name, ids)
            case inspect.UnionType() if info.includes_none:
                return None if rng.random() < 0.1 else self._value(info.types[0], name, ids)
            case inspect.UnionType():
                return self._one_of([one.cls for one in info.types])
            case inspect.StructType():
                return self._struct(info, {})
            case inspect.VarTupleType():
                size = max(info.min_length or 0, rng.choice([0, 1, 1, 1, 2, 2, 3]))
                return tuple(self._value(info.item_type, name, ids) for _ in range(size))
            case inspect.TupleType():
                items = zip(info.item_types, PAIRS.get(name, (name, name)), strict=True)
                return tuple(self._value(item, meaning, ids) for item, meaning in items)
            case inspect.LiteralType():
                return rng.choice(info.values)
            case inspect.BoolType():
                return rng.random() < 0.6
            case inspect.IntType():
                return self._number(info, name, ids.get(name))
            case inspect.StrType():
                return self._text(name, ids.get(name))[: info.max_length]
            case inspect.BytesType() if info.min_length:
                return rng.randbytes(rng.choice([info.min_length, info.max_length]))
            case inspect.BytesType():
                return rng.choice([b"1", b'{"a":"b"}'])  # Valid as bytes, as text and as JSON.
        raise TypeError(f"{name}: cannot make a value of {info}; add a case above")

    def _number(self, info: Any, name: str, existing: object) -> int:
        rng = self._rng
        if rng.random() < self._extremes:
            usual = [info.ge, info.le]
        elif isinstance(existing, int) and rng.random() < 0.9:
            usual = [existing]
        elif name == "named":
            usual = [rng.getrandbits(32)]
        elif name in DATES:
            usual = [self._machine.core.wall_ms + ms for ms in (-1_000, 0, 500, 3_000)]
        elif name == "ttl_ms":
            usual = [500, 2_000, 20_000, 60_000, 600_000]
        elif name.endswith("_ms"):
            usual = [0, 100, 500, 1_000, 1_000, 2_000, 5_000, 20_000, 20_000]
        else:
            usual = [-1, 0, 1] if info.ge < 0 else [0, 1, 1, 2, 2, 3, 5]
        number: int = min(max(rng.choice(usual), info.ge), info.le)
        return number

    def _text(self, name: str, existing: object) -> str:
        if isinstance(existing, str) and self._rng.random() < 0.9:
            return existing
        is_part = name in {"ticket", "task", "id", "key", "group"}
        return self._rng.choice(TEXTS.get(name, self._parts if is_part else self._names))
