"""Clocks, disks, random numbers and some libraries may be used only in certain files.

The tests read the source and do not import it. If a name is really needed in another file, change the table,
and add the reason.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator
from dataclasses import dataclass
from fnmatch import fnmatchcase
from functools import cache
from pathlib import Path

import pytest

CLUSTER = Path(__file__).parents[1] / "cluster" / "coterie"
SOURCES = sorted(path.relative_to(CLUSTER).as_posix() for path in CLUSTER.rglob("*.py"))


@dataclass(frozen=True, slots=True)
class Row:
    """One line of the table.

    Attributes:
        word: a dotted name, as imported (`os.fsync`), including everything below it; with `()` at the
            end, only calls; with a dot in front, any attribute, name or string (`.call_later`).
            Shell patterns are allowed.
        files: files, or folders ending in `/`, that may use it; empty for none.
        planted: source code that uses it.
    """

    word: str
    files: tuple[str, ...]
    planted: str


# The timers of connections are independent of the node.
TIMERS = (
    "node/driver.py",
    "peers/transport.py",
    "net/http.py",
    "net/listener.py",
    "net/time_share.py",
    "net/tls.py",
    "net/tls_transport.py",
    "gateway/auth/audit.py",
    "gateway/auth/waits.py",
    "gateway/polls.py",
    "gateway/web.py",
    "gateway/operations/scheduler.py",
    "gateway/events/watchers.py",
    "fronts/gate/front.py",
    "fronts/shared/node_client.py",
    "telemetry/otel.py",
    "client/",
    "cli/",
    "launcher/",
    "testing/",
)
WALL_CLOCKS = (
    "host/clock.py",
    "telemetry/logs.py",
    "telemetry/otel.py",
    "fronts/sessionqueue.py",
    # The age of files.
    "gateway/routes/metrics.py",
    "cli/admin/retention.py",
    # The next runs of a schedule.
    "cli/primitives/schedules.py",
)
# One class in four layers, and the list of private names that they use.
ENGINE = tuple(
    f"replication/{layer}.py" for layer in ("base", "library", "catchup", "elections", "engine")
)
RANDOM_SOURCES = ("app.py", "node/driver.py", "client/", "cli/")

TABLE = (
    Row("time.monotonic", ("host/clock.py", "cli/"), "import time\ntime.monotonic()"),
    Row(
        "time.monotonic_ns",
        ("host/clock.py", "client/rpc/clock.py"),
        "from time import monotonic_ns as now\nnow()",
    ),
    Row("time.perf_counter", ("client/otel.py",), "import time as t\nt.perf_counter()"),
    Row("time.time", WALL_CLOCKS, "from time import time\ntime()"),
    Row("time.time_ns", WALL_CLOCKS, "import time\ntime.time_ns()"),
    Row("time.sleep", ("client/", "cli/", "django/"), "import time\ntime.sleep(1)"),
    Row("datetime.datetime.now", WALL_CLOCKS, "import datetime as d\nd.datetime.now()"),
    Row("datetime.datetime.utcnow", (), "from datetime import datetime\ndatetime.utcnow()"),
    # Random generators are created where a process starts, and passed on.
    Row("random.Random()", RANDOM_SOURCES, "from random import Random\nRandom(1)"),
    Row("random.Random()", RANDOM_SOURCES, "import random\ndef f(): return random.Random()"),
    Row("random.SystemRandom", (), "import random\nrandom.SystemRandom"),
    Row("random.[a-z]*", (), "import random\nrandom.random()"),
    Row("random.[a-z]*", (), "from random import choice"),
    Row("os.fsync", ("storage/disk.py",), "import os\nos.fsync(1)"),
    Row("os.fdatasync", ("storage/disk.py",), "from os import fdatasync\nfdatasync(1)"),
    Row("._SyncObj__*", ENGINE, "x._SyncObj__log = 1"),
    Row("._SyncObj__*", ENGINE, "f(x, '_SyncObj__log')"),
    Row("pysyncobj", ("replication/",), "import pysyncobj.node"),
    Row("cbor2", ("wire/",), "import cbor2"),
    Row("cbor2", ("wire/",), "from cbor2 import loads"),
    # Only between the processes of one worker, on their own sockets.
    Row("pickle", ("launcher/children/failures.py",), "import pickle"),
    # It only compares two values by their bytes.
    Row("marshal", ("client/functions/attributes.py",), "import marshal"),
    Row("shelve", (), "from shelve import open"),
    Row(
        "heapq",
        ("machine/", "shares.py", "gateway/operations/usage.py", "node/memory_use.py"),
        "import heapq",
    ),
    Row("asyncio.sleep", TIMERS, "import asyncio\nasyncio.sleep(1)"),
    Row("asyncio.sleep", TIMERS, "from asyncio import sleep"),
    Row(".call_later", TIMERS, "loop.call_later(1, f)"),
    Row(".call_at", TIMERS, "loop.call_at(1, f)"),
    # gateway/replies/ encodes responses.
    Row("aiohttp.web.json_response", (), "from aiohttp import web\nweb.json_response({})"),
    Row("jwt", ("gateway/credentials/jwts.py",), "import jwt"),
)

# Modules and functions whose results differ between nodes or runs.
# fmt: off
NOT_IN_THE_MACHINE = frozenset({
    "asyncio", "datetime", "hash", "id", "locale", "logging", "multiprocessing",
    "open", "os", "pathlib", "platform", "print", "random", "secrets",
    "socket", "subprocess", "sys", "tempfile", "threading", "time", "uuid",
})
# fmt: on


@pytest.mark.parametrize("file", SOURCES)
def test_names_are_used_where_they_are_allowed(file: str) -> None:
    """No file uses a name that is allowed only elsewhere."""
    assert list(violations(file, (CLUSTER / file).read_text(encoding="utf-8"))) == []


@pytest.mark.parametrize("row", TABLE, ids=lambda row: row.planted.replace("\n", "; "))
def test_a_planted_name_is_found(row: Row) -> None:
    """The test can fail: a name is found where it is not allowed, and only there."""
    found = list(violations("planted/elsewhere.py", row.planted))
    assert found
    assert all(row.word in sentence for sentence in found)
    for file in row.files:
        file = f"{file}any.py" if file.endswith("/") else file
        assert list(violations(file, row.planted)) == []


@pytest.mark.parametrize(
    "planted",
    [
        "import time",
        "from os import environ",
        "import os.path",
        "import json, time",
        "def f(x): return hash(x)",
        "print(1)",
        "half = 0.5",
        "half = 1 / 2",
        "half /= 2",
        "for x in {1, 2}: pass",
        "y = [x for x in set(names)]",
    ],
)
def test_nondeterminism_is_found_in_the_machine(planted: str) -> None:
    """Clocks, I/O, fractions and the order of sets are not allowed in the state machine."""
    assert len(list(violations("machine/primitives/locks/locks.py", planted))) == 1
    assert list(violations("gateway/routes/locks.py", planted)) == []


def test_other_names_of_the_same_spelling_are_allowed() -> None:
    """Other attributes and local names of the same spelling are allowed."""
    innocent = """
from random import Random
from coterie.machine import jobs
def f(rng: Random, random, batch):
    rng.random(), random.random(), jobs.random, batch.time.time(), batch.sleep
"""
    assert list(violations("gateway/routes/jobs.py", innocent)) == []


def violations(file: str, source: str) -> Iterator[str]:
    """Return a message for each name that a file must not use.

    Args:
        file: its path, relative to `cluster/coterie/`.
        source: its text.
    """
    tree = ast.parse(source)
    found = {
        (line, row.word, row.files or "no file")
        for line, name in words(tree)
        for row in rows_of(name)
        if not file.startswith(row.files)
    }
    for line, word, files in sorted(found, key=str):
        yield f"{file}:{line} uses {word}, which is allowed only in {files}"
    if file.startswith("machine/"):
        yield from (f"{file}:{line} has {what}" for line, what in nondeterminism(tree))


@cache
def rows_of(name: str) -> list[Row]:
    """Return the rows that have this name, or one above it."""
    return [row for row in TABLE if fnmatchcase(name, row.word) or name.startswith(f"{row.word}.")]


def words(tree: ast.AST) -> Iterator[tuple[int, str]]:
    """Return line and name of all imports, calls, attributes, names and strings.

    Imported names are resolved: after `from os import fsync as f`, `f(1)` is `os.fsync` and `os.fsync()`.
    """
    full: dict[str, str] = {}
    for node in ast.walk(tree):
        if isinstance(node, ast.Import | ast.ImportFrom):
            for alias, name in zip(node.names, imported(node), strict=True):
                yield node.lineno, name
                # `import os.path` brings `os`.
                local = alias.asname or alias.name.partition(".")[0]
                full[local] = name if alias.asname else name.removesuffix(alias.name) + local
    for node in ast.walk(tree):
        match node:
            case ast.Attribute() | ast.Name():
                dotted = dotted_name(node)
                first, dot, rest = dotted.partition(".")
                yield node.lineno, f".{dotted.rpartition('.')[2]}"
                if first in full:
                    yield node.lineno, full[first] + dot + rest
            case ast.Call(func=ast.Attribute() | ast.Name() as called):
                first, dot, rest = dotted_name(called).partition(".")
                if first in full:
                    yield node.lineno, f"{full[first]}{dot}{rest}()"
            case ast.Constant(value=str(text)):
                yield node.lineno, f".{text}"


def dotted_name(node: ast.expr) -> str:
    """Return the name, with `?` for a part that is not a name."""
    match node:
        case ast.Name(id=name):
            return name
        case ast.Attribute(value=value, attr=attribute):
            return f"{dotted_name(value)}.{attribute}"
    return "?"


def imported(node: ast.Import | ast.ImportFrom) -> list[str]:
    """Return the dotted names of an import statement."""
    above = f"{node.module}." if isinstance(node, ast.ImportFrom) else ""
    return [f"{above}{alias.name}" for alias in node.names]


def nondeterminism(tree: ast.AST) -> Iterator[tuple[int, str]]:
    """Return code that may differ between nodes: clocks, I/O, fractions, the order of sets."""
    for node in ast.walk(tree):
        match node:
            case ast.Import() | ast.ImportFrom(module=str()):
                for name in imported(node):
                    if name.partition(".")[0] in NOT_IN_THE_MACHINE:
                        yield node.lineno, f"import {name}"
            case ast.Call(func=ast.Name(id=name)) if name in NOT_IN_THE_MACHINE:
                yield node.lineno, f"{name}()"
            case ast.Constant(value=float()):
                yield node.lineno, "a fraction"
            case ast.BinOp(op=ast.Div()) | ast.AugAssign(op=ast.Div()):
                yield node.lineno, "a division that makes a fraction"
            case ast.For(iter=walked) | ast.comprehension(iter=walked):
                match walked:
                    case (
                        ast.Set() | ast.SetComp() | ast.Call(func=ast.Name(id="set" | "frozenset"))
                    ):
                        yield walked.lineno, "the order of a set"
