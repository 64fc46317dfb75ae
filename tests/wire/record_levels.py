"""Record the contents of the newest feature level: `python -m tests.wire.record_levels`.

`level-N.txt` has the fields and limits, and `level-N.log` random logs with the digests of their results.
The files of a level are final when a release has this level. Later changes need a new level: see
`cluster/coterie/api/schema/levels.py`.
"""

from __future__ import annotations

import gzip
import importlib
import os
import pkgutil
import random
import sys
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType
from typing import Any

import msgspec

import coterie.api
import coterie.machine
from coterie.api.contract import COMMANDS, OUTCOMES
from coterie.api.schema import levels
from coterie.api.schema.base import Refusal
from coterie.api.schema.levels import RaiseLevel
from coterie.machine import snapshot
from coterie.machine.kernel.entry import Group, LogEntry, LogRequest, Origin, RequestOutcome
from coterie.machine.machine import Machine
from coterie.version import FORMAT
from coterie.wire import batch, cbor, commands
from coterie.wire.frames import ForwardedRequest
from tests.machine.all_walk import AllWalk
from tests.swarm import laws
from tests.swarm.commands import UnusedFields
from tests.swarm.logs import RandomLog

RELEASED = 1
"""The newest level that a release has. Its files are never written again."""

ENTRIES = 3_000
SEEDS_MAX = 1_000

Recorded = tuple[int, str, list[bytes]]
"""The level at which a log begins, the digest of its results, and its entries."""

DATA = Path(__file__).parents[1] / "data"

# Their limits are those of connections and parsers.
WITHOUT_COMMANDS = {
    f"coterie.api.{name}" for name in ("channel", "cluster", "explain", "watch", "schema.durations")
}

NOT_REPLICATED = {
    "TTL_MS_MIN",
    "TTL_MS_MAX",
    "SHARES_SHOWN_MAX",
    "EVENTS_KEPT_MAX",
    "EVENT_BYTES_MIN",
    "EXPLAINED_MAX",
    "GRANTS_KEPT_MAX",
    "RUNS_KEPT_MAX",
    "_CURRENT_MAX",
    "_SCANNED_MAX",
    "_SESSIONS_PER_START_MAX",
    "RECORDS_PER_ROW_MAX",
    "SHOWN_MAX",
    "WAIT_MS_MAX",
    "LEVEL",
    "LEAST",
    "_UNUSED_MAX",
    "_CORRECTED_MAX",
    "NAMES_MAX",
}
"""Limits that do not change the effect of a log entry."""

SINCE: dict[str, int] = {}
"""The levels that added constants."""


def file_of(level: int, kind: str = "txt") -> Path:
    """Return a file of a level."""
    return DATA / f"level-{level}.{kind}"


def recorded_logs() -> bytes:
    """Return random logs of the newest level, each with its first level and its digest, compressed."""
    logs = [_long_log(levels.LEVEL), *_logs_with_every_field()]
    return gzip.compress(cbor.encode(logs), mtime=0)


def _long_log(level: int) -> Recorded:
    """Return a log of all primitives, which begins with an upgrade to the level."""
    machine, walk = Machine(level=levels.LEAST), AllWalk(random.Random(level))
    codec = commands.at(level)
    walk.memory_pool = 200_000
    log = []
    entry = LogEntry(0, 0, (Group(Origin("n1", 0), 1, (LogRequest(1, RaiseLevel(level, "")),)),))
    for index in range(1, ENTRIES + 1):
        groups = [
            batch.EncodedGroup(
                group.origin,
                group.ack,
                [
                    ForwardedRequest(
                        one.seq,
                        codec.encode(one.command),
                        one.key,
                        one.fingerprint,
                        one.applied,
                        principal=one.principal,
                    )
                    for one in group.requests
                    if one.command is not None
                ],
            )
            for group in entry.groups
        ]
        log.append(batch.encode(entry.now_ms, entry.wall_ms, groups, memory_pool=entry.memory_pool))
        walk.read(machine.apply(index, entry))
        walk.pass_time(machine)
        entry = walk.batch(machine)
    return levels.LEAST, machine.digest, log


def _logs_with_every_field() -> Iterator[Recorded]:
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
            yield levels.LEVEL, machine.digest, log.payloads
        if not unused.left:
            return
    raise AssertionError(f"tests/swarm/commands.py finds no valid value for {[*unused.left]}")


def replayed(data: bytes) -> tuple[list[str], list[str]]:
    """Apply recorded logs; return their recorded digests, and the digests that this version gives."""
    recorded, now = [], []
    for level, digest, log in cbor.decode(gzip.decompress(data), max_bytes=2**30):
        machine = Machine(level=level)
        for index, payload in enumerate(log, 1):
            machine.apply(index, batch.decode(payload, commands.at(machine.level)))
        recorded.append(digest)
        now.append(machine.digest)
    return recorded, now


def content(level: int) -> str:
    """Return the fields of all commands, outcomes and records at a level, and its limits."""
    kinds = (
        *COMMANDS,
        *OUTCOMES,
        snapshot.Head,
        *(record for _, record, _ in snapshot._tables(Machine().core, 1)),
    )
    lines = [f"format {FORMAT}"]
    for kind in kinds:
        if getattr(kind, "since", 1) <= level:
            fields = msgspec.structs.fields(kind)[: levels.size_at(kind, level)]
            lines += (
                f"{kind.__name__} {kind.__struct_config__.tag}",
                *(_field(field, level) for field in fields),
            )
    return "\n".join([*lines, *sorted(set(_limits(level)))]) + "\n"


def _field(field: msgspec.structs.FieldInfo, level: int) -> str:
    text = f"    {field.name}: {_type(msgspec.inspect.type_info(field.type), level)}"
    return text if field.required else f"{text} = {field.default!r}"


def _type(info: Any, level: int) -> str:
    """Return a short description of a type with its limits; Structs of this level, only by name."""
    if isinstance(info, msgspec.inspect.Metadata):
        return _type(info.type, level)
    if isinstance(info, msgspec.inspect.StructType):
        return str(info.cls.__name__)
    if isinstance(info, tuple):
        known = (one for one in info if getattr(getattr(one, "cls", None), "since", 1) <= level)
        return "(" + ", ".join(_type(one, level) for one in known) + ")"
    if isinstance(info, msgspec.inspect.Type):
        values = (getattr(info, name) for name in info.__struct_fields__)
        parts = [
            type(info).__name__.removesuffix("Type").lower(),
            *(_type(value, level) for value in values),
        ]
        return " ".join(part for part in parts if part != "None")
    return repr(info)


def _limits(level: int) -> Iterator[str]:
    for module in (*_modules(coterie.api), *_modules(coterie.machine)):
        for name, value in vars(module).items():
            if name.isupper() and name not in NOT_REPLICATED and SINCE.get(name, 1) <= level:
                if isinstance(value, dict) and all(type(since) is int for since in value):
                    is_known = value and min(value) <= level
                    value = levels.at_level(value, level) if is_known else None
                if type(value) is int:
                    yield f"{name} = {value}"


def _modules(package: ModuleType) -> Iterator[ModuleType]:
    for found in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
        if found.name not in WITHOUT_COMMANDS:
            yield importlib.import_module(found.name)


def would_be_misread() -> bool:
    """Return whether this version accepts data of the recorded one, although they differ."""
    recorded = file_of(levels.LEAST).read_text()
    if not recorded.startswith(f"format {FORMAT}\n"):
        return False
    if recorded != content(levels.LEAST):
        return True
    before, now = replayed(file_of(levels.LEAST, "log").read_bytes())
    return before != now


if __name__ == "__main__" and levels.LEVEL > RELEASED:
    if not RELEASED and not os.environ.get("SAME_FORMAT") and would_be_misread():
        sys.exit(
            "the log, the snapshots or a rule has changed, so a node would misread earlier data; raise "
            "FORMAT in cluster/coterie/version.py, and add the last commit to LAST_COMMITS. If you have "
            "raised it since your last push, run: make generate SAME_FORMAT=1"
        )
    file_of(levels.LEVEL).write_text(content(levels.LEVEL))
    file_of(levels.LEVEL, "log").write_bytes(recorded_logs())
