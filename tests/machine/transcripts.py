"""Transcripts: requests to the state machine and its responses, as text.

A transcript in `tests/transcripts/` is a list of entries. Each entry has requests above a line, and
responses below it:

    entry 3 at 40 ms
      n1/2  AcquireLock session=1-ann name=orders wait_ms=500
      ----
      n1/2  Queued name=orders position=1

`n1/2` is request 2 of node n1 (`n1.2/1`: request 1 after a restart). A request can have `ack=N`,
`key=K` and `print=F`. A value that begins with a bracket is JSON in single quotes, with bytes in
base64. `entry 3 at 40 ms, wall 9000 ms` sets the wall clock of the leader, which is 0 by default.
The line `(reload)` replaces the state machine by one loaded from its snapshot. Lines that begin
with # are comments.

`python -m tests.machine.transcripts --write` writes the current responses. Check the differences.
"""

from __future__ import annotations

import re
import shlex
import sys
from pathlib import Path

import msgspec

from coterie.api.contract import COMMANDS
from coterie.api.schema.base import Command
from coterie.machine.kernel.entry import Group, LogEntry, LogRequest, Origin, RequestOutcome
from coterie.machine.machine import Machine
from tests.machine.snapshots import reloaded

FOLDER = Path(__file__).parent.parent / "transcripts"

_ENTRY = re.compile(r"entry (\d+) at (\d+) ms(?:, wall (\d+) ms)?")
_REQUEST = re.compile(r"  (\w+)(?:\.(\d+))?/(\d+)  (\w+)(.*)")
_COMMANDS: dict[str, type[Command]] = {kind.__name__: kind for kind in COMMANDS}


def replay(text: str) -> str:
    """Run the requests of a transcript; return it with their current responses."""
    machine = Machine()
    lines: list[str] = []
    entry: tuple[int, int, int] | None = None
    requests: list[tuple[Origin, int, LogRequest]] = []
    is_asking = False

    def finish() -> None:
        nonlocal entry, requests
        if entry is not None:
            index, now_ms, wall_ms = entry
            answers = machine.apply(index, LogEntry(now_ms, wall_ms, _groups(requests)))
            lines.append("  ----")
            lines.extend(f"  {_show(answer)}" for answer in answers)
            lines.append("")
        entry, requests = None, []

    for line in text.splitlines():
        if line.startswith("#") or line == "(reload)":
            finish()
            is_asking = False
            lines.append(line)
            if line == "(reload)":
                machine = reloaded(machine)
                lines.append("")
        elif match := _ENTRY.fullmatch(line):
            finish()
            is_asking = True
            entry = (int(match[1]), int(match[2]), int(match[3] or 0))
            lines.append(line)
        elif line == "  ----":
            is_asking = False
        elif is_asking and line:
            match = _REQUEST.fullmatch(line)
            if match is None:
                raise ValueError(f"no request: {line!r}")
            requests.append(_request(match))
            lines.append(line)
    finish()
    return "\n".join(lines).rstrip() + "\n"


def _request(match: re.Match[str]) -> tuple[Origin, int, LogRequest]:
    fields: dict[str, object] = {}
    for word in shlex.split(match[5]):
        name, _, value = word.partition("=")
        if name == "sessions":
            fields[name] = tuple(value.split(","))
        else:
            fields[name] = _numbered(msgspec.json.decode(value)) if value[:1] == "[" else value
    ack = int(str(fields.pop("ack", 0)))
    key, fingerprint = fields.pop("key", None), fields.pop("print", None)
    command: Command | None = None
    if match[4] != "Garbage":
        kind = _COMMANDS[match[4]]
        # Use a Struct that is not encoded as an array, so that its fields have names.
        names = kind.__struct_fields__
        missing = [name for name in fields if name not in names]
        if missing:
            raise ValueError(f"{match[4]} has no {missing}")
        defaults = dict(zip(reversed(names), reversed(kind.__struct_defaults__), strict=False))
        values = [fields.get(name, defaults.get(name)) for name in names]
        tag = kind.__struct_config__.tag
        command = msgspec.convert([tag, *values], kind, strict=False)
    request = LogRequest(
        int(match[3]),
        command,
        None if key is None else str(key),
        None if fingerprint is None else str(fingerprint).encode(),
    )
    return Origin(match[1], int(match[2] or 1)), ack, request


def _numbered(items: list[object]) -> list[object]:
    """Commands within a batch are written by name: `[["KeepAlive","1-ann"],…]`."""
    return [
        [_COMMANDS[item[0]].__struct_config__.tag, *item[1:]]
        if isinstance(item, list) and item and item[0] in _COMMANDS
        else item
        for item in items
    ]


def _groups(requests: list[tuple[Origin, int, LogRequest]]) -> tuple[Group, ...]:
    """Consecutive requests of one node form one group."""
    groups: list[Group] = []
    for origin, ack, request in requests:
        if groups and groups[-1].origin == origin:
            last = groups[-1]
            groups[-1] = Group(origin, max(last.ack, ack), (*last.requests, request))
        else:
            groups.append(Group(origin, ack, (request,)))
    return tuple(groups)


def _show(answer: RequestOutcome) -> str:
    node, boot, seq = msgspec.structs.astuple(answer.request)
    outcome = answer.outcome
    fields = " ".join(
        f"{name}={_plain(getattr(outcome, name))}" for name in outcome.__struct_fields__
    )
    life = "" if boot == 1 else f".{boot}"
    return f"{node}{life}/{seq}  {type(outcome).__name__} {fields}".rstrip()


def _plain(value: object) -> str:
    if isinstance(value, tuple):
        return "[" + ",".join(_plain(item) for item in value) + "]"
    return str(value)


def main() -> int:
    """Check all transcripts, or update their responses."""
    wrong = 0
    for path in sorted(FOLDER.glob("*.txt")):
        text = path.read_text()
        replayed = replay(text)
        if text != replayed:
            wrong += 1
            print(path.name)
            if "--write" in sys.argv:
                path.write_text(replayed)
    return 1 if wrong and "--write" not in sys.argv else 0


if __name__ == "__main__":
    sys.exit(main())
