"""Mutation testing of a change: break each changed line, and run the tests that execute it.

A surviving mutant shows a line whose effect no test checks. There is no score to reach: read each
survivor, and prefer a law that covers many lines to a test for this one.

`mutmut run` selects tests by function instead of by statement, so only its mutations are used here. A
mutant exists only in the memory of a forked process; no source file is written.
"""

from __future__ import annotations

import argparse
import ast
import difflib
import functools
import gc
import hashlib
import importlib
import itertools
import math
import multiprocessing
import os
import pickle
import random
import re
import resource
import signal
import subprocess
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from importlib.machinery import SourceFileLoader
from pathlib import Path
from typing import Any

import coverage
import libcst as cst
import libcst.matchers as m
import pytest
from mutmut.mutation.file_mutation import MutationVisitor
from mutmut.mutation.mutators import mutation_operators
from mutmut.mutation.pragma_handling import IgnoredCode

ROOT = Path(__file__).parents[1]
PACKAGE = ROOT / "cluster" / "coterie"
CACHE = ROOT / ".data" / "mutants"

PLUGINS = ("pytest_asyncio.plugin", "pytest_aiohttp.plugin", "pytest_timeout")
LIBRARIES = (*PLUGINS, "hypothesis.strategies", "msgspec", "prometheus_client", "structlog")
"""Imported once, before the forks. Coterie must not be, because a mutant replaces one of its modules."""
START_S = 60
"""The time for pytest to start and collect."""
MEMORY_MAX = 4 << 30

LOG_CALL = m.Call(func=m.Attribute(value=m.Name("LOG") | m.Name("_log") | m.Name("logger")))
IMPORT = ""
"""The context in which coverage records the lines that run before the first test."""


@dataclass(frozen=True)
class Mutant:
    name: str
    """The file, the line, and a number within the line: node/node.py:412:3."""
    path: Path
    lines: range
    """From the start of the statement to the end of the change."""
    source: str


@dataclass(frozen=True)
class Test:
    name: str
    seconds: float
    lines: dict[str, set[int]]
    """The lines that it executes, by file."""


# --- mutants ----------------------------------------------------------------------------------


class Mutations(MutationVisitor):
    """The mutations of mutmut, also in decorated functions, but not in the text of log messages."""

    def __init__(self) -> None:
        super().__init__(mutation_operators, IgnoredCode(set(), set(), set()))
        self._log_texts: set[cst.CSTNode] = set()

    def _skip_node_and_children(self, node: cst.CSTNode) -> bool:
        if m.matches(node, LOG_CALL):
            self._log_texts.update(m.findall(node, m.SimpleString()))
        if isinstance(node, cst.FunctionDef):
            return False
        return node in self._log_texts or super()._skip_node_and_children(node)


Candidates = dict[str, Callable[[], Mutant]]
"""By the name of a mutant, the function that creates it."""


def mutants_of(path: Path) -> Iterator[tuple[str, Callable[[], Mutant]]]:
    """Yield the name of each mutant of a file, and a function that creates it, which is slow."""
    source, visitor = path.read_text(encoding="utf-8"), Mutations()
    module = cst.MetadataWrapper(cst.parse_module(source)).visit(visitor)

    def create(name: str, mutation: Any) -> Mutant:
        span = mutation.source_span
        starts = (node.lineno for node in ast.walk(ast.parse(source)) if isinstance(node, ast.stmt))
        first = max(line for line in starts if line <= span.start_line)
        mutated = module.deep_replace(mutation.original_node, mutation.mutated_node)
        return Mutant(name, path, range(first, span.end_line + 1), mutated.code)

    counts: Counter[int] = Counter()
    for mutation in visitor.mutations:
        if isinstance(mutation.contained_by_top_level_function, cst.FunctionDef):
            line = mutation.source_span.start_line
            counts[line] += 1
            name = f"{path.relative_to(PACKAGE)}:{line}:{counts[line]}"
            yield name, functools.partial(create, name, mutation)


def changed_lines(diff_text: str) -> dict[Path, set[int]]:
    """Return the new and changed lines in the output of `git diff --unified=0`, by file."""
    lines: dict[Path, set[int]] = {}
    for part in diff_text.split("\ndiff --git "):
        if name := re.search(r"^\+\+\+ b/(.*\.py)$", part, re.MULTILINE):
            hunks = re.findall(r"^@@ \S+ \+(\d+)(?:,(\d+))? @@", part, re.MULTILINE)
            lines[ROOT / name[1]] = {
                int(first) + offset for first, count in hunks for offset in range(int(count or 1))
            }
    return lines


def of_change(base: str) -> Candidates:
    """Return the mutants of the lines that differ from a commit, also in files that git does not know yet."""

    def git(*arguments: str) -> str:
        return subprocess.check_output(["git", *arguments, "--", PACKAGE], cwd=ROOT, text=True)

    changed = changed_lines(
        git("diff", "--unified=0", "--no-color", "--src-prefix=a/", "--dst-prefix=b/", base)
    )
    new = [ROOT / name for name in git("ls-files", "--others", "--exclude-standard").splitlines()]
    return {
        name: create
        for path in sorted({*changed, *new})
        if path.suffix == ".py"
        and "do not edit" not in path.read_text(encoding="utf-8")[:200].lower()
        for name, create in mutants_of(path)
        if path in new or int(name.split(":")[1]) in changed[path]
    }


def sample(path: Path, seed: int) -> Candidates:
    """Return all mutants of a file or a folder, in random order."""
    files = sorted(path.rglob("*.py")) if path.is_dir() else [path]
    found = [mutant for file in files for mutant in mutants_of(file)]
    random.Random(seed).shuffle(found)
    return dict(found)


def find(names: list[str]) -> Candidates:
    """Return the mutants with these names."""
    paths = {PACKAGE / name.partition(":")[0] for name in names}
    found = {name: create for path in paths for name, create in mutants_of(path)}
    return {name: found[name] for name in names}


def diff(mutant: Mutant) -> str:
    """Return the changed lines with their context."""
    old = mutant.path.read_text(encoding="utf-8").splitlines()
    return "\n".join(list(difflib.unified_diff(old, mutant.source.splitlines(), lineterm=""))[2:])


# --- running tests ----------------------------------------------------------------------------


def forked(function: Callable[[], Any], limit_s: float) -> Any:
    """Return the result of a function in a silent child process; None if it dies or hangs."""
    receiver, sender = multiprocessing.Pipe(duplex=False)
    gc.freeze()
    pid = os.fork()
    if pid == 0:
        try:
            os.setsid()
            for descriptor in (1, 2):
                os.dup2(os.open(os.devnull, os.O_WRONLY), descriptor)
            sender.send(function())
        finally:
            os._exit(0)
    sender.close()
    try:
        return receiver.recv() if receiver.poll(limit_s) else None
    except EOFError:
        return None
    finally:
        os.killpg(pid, signal.SIGKILL)
        os.waitpid(pid, 0)


def run_pytest(plugin: object, *arguments: str) -> int:
    """Run the short tests with only the plugins that they need, and return the exit code."""
    options = ["--disable-plugin-autoload", "--assert=plain", "--tb=no", "-m", "not long"]
    options += [f"-p{name}" for name in (*PLUGINS, "no:cacheprovider")]
    return pytest.main([*options, *arguments], plugins=[plugin])


class Recorder:
    """A pytest plugin that records the duration and the lines of each test that passes."""

    def __init__(self, sources: list[Path]) -> None:
        self._coverage = coverage.Coverage(None, include=map(str, sources), config_file=False)
        self._seconds: dict[str, float] = defaultdict(float, {IMPORT: 0.0})
        self._not_passed: set[str] = set()

    def pytest_runtest_logstart(self, nodeid: str) -> None:
        self._coverage.switch_context(nodeid)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._seconds[report.nodeid] += report.duration
        if not report.passed:
            self._not_passed.add(report.nodeid)

    def record(self, file: Path) -> list[Test]:
        with self._coverage.collect():
            run_pytest(self, str(file))
        data = self._coverage.get_data()
        tests = {name: Test(name, seconds, {}) for name, seconds in self._seconds.items()}
        for path in data.measured_files():
            for line, names in data.contexts_by_lineno(path).items():
                for name in names:
                    tests[name].lines.setdefault(
                        Path(path).relative_to(PACKAGE).as_posix(), set()
                    ).add(line)
        return [test for name, test in tests.items() if name not in self._not_passed]


def test_files(source: Path) -> list[Path]:
    """Return the tests of a module's package."""
    first = source.relative_to(PACKAGE).parts[0]
    if first.endswith(".py"):
        return sorted(ROOT.glob(f"tests/test_{first}"))
    return sorted(ROOT.glob(f"tests/{first}/**/test_*.py"))


def measured_tests(sources: list[Path], files: list[Path]) -> Iterator[Test]:
    """Yield the tests that pass without a mutant. A file is run again if it or a source changes."""
    text = b"".join(path.read_bytes() for path in sources)
    CACHE.mkdir(parents=True, exist_ok=True)
    for file in files:
        cached = CACHE / hashlib.sha256(text + file.read_bytes()).hexdigest()
        if not cached.exists():
            tests = forked(functools.partial(Recorder(sources).record, file), 3600)
            print(f"measured {file.relative_to(ROOT)}: {len(tests) - 1} tests pass")
            cached.write_bytes(pickle.dumps(tests))
        yield from pickle.loads(cached.read_bytes())


class Selection:
    """A pytest plugin that runs these tests in their order, and shares which one is running."""

    def __init__(self, tests: list[Test]) -> None:
        self.tests = tests
        self.started = multiprocessing.RawValue("i", 0)

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        by_name = {item.nodeid: item for item in items}
        items[:] = [by_name[test.name] for test in self.tests]
        for item, test in zip(items, self.tests, strict=True):
            item.add_marker(pytest.mark.timeout(timeout_s([test])), append=False)

    def pytest_runtest_logstart(self) -> None:
        self.started.value += 1

    def run(self, mutant: Mutant | None) -> int:
        resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_MAX, MEMORY_MAX))
        if mutant is not None:
            get_code, path = SourceFileLoader.get_code, str(mutant.path)
            code = compile(mutant.source, path, "exec", dont_inherit=True)
            SourceFileLoader.get_code = lambda loader, name: (
                code if loader.path == path else get_code(loader, name)
            )
        return run_pytest(self, "-x", *{test.name.partition("::")[0] for test in self.tests})


def timeout_s(tests: list[Test]) -> float:
    return 5 + 5 * sum(test.seconds for test in tests)


def first_failure(mutant: Mutant | None, tests: list[Test]) -> Test | None:
    """Return the first test that fails, crashes or hangs."""
    selection = Selection(tests)
    if forked(functools.partial(selection.run, mutant), START_S + timeout_s(tests)) == 0:
        return None
    return tests[max(selection.started.value - 1, 0)]


def select(mutant: Mutant, tests: list[Test], seconds: float) -> list[Test]:
    """Return the tests that execute the statement: first those of its module, fastest first.

    The other tests of its module follow, because they may use a cached result of the statement.
    `seconds` limits only the tests of other modules.
    """
    file = mutant.name.partition(":")[0]
    in_file = [test for test in tests if file in test.lines]
    found = [test for test in in_file if not test.lines[file].isdisjoint(mutant.lines)]
    if any(test.name == IMPORT for test in found):
        found = [test for test in in_file if test.name != IMPORT]
    own = str(Path("tests", file).with_name(f"test_{mutant.path.name}"))
    found.sort(key=lambda test: (not test.name.startswith(own), test.seconds))
    totals = itertools.accumulate(
        0 if test.name.startswith(own) else test.seconds for test in found
    )
    found = found[: 1 + sum(total < seconds for total in totals)]
    return found + [test for test in tests if test.name.startswith(own) and test not in found]


def killer(mutant: Mutant, tests: list[Test]) -> Test | None:
    """Return a test that fails twice with the mutant, and then passes without it."""
    # Most mutants fail in the first tests, which saves collecting the files of the others.
    for batch in (tests[:10], tests[10:]):
        while batch and (failed := first_failure(mutant, batch)):
            if first_failure(mutant, [failed]) and not first_failure(None, [failed]):
                return failed
            batch = batch[batch.index(failed) + 1 :]
    return None


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.mutants", description=__doc__)
    parser.add_argument("names", nargs="*", help="run these mutants instead of those of a change")
    parser.add_argument("--base", default="HEAD", help="mutate what differs from this commit")
    parser.add_argument(
        "--sample", help="mutate this file or folder of cluster/coterie instead, in random order"
    )
    parser.add_argument("--seed", type=int, default=0, help="selects the order of --sample")
    parser.add_argument(
        "--minutes", type=float, default=math.inf, help="start no further mutant after this time"
    )
    parser.add_argument(
        "--tests",
        type=Path,
        action="append",
        default=[],
        help="a file of tests to use instead of those of the changed packages; can be repeated",
    )
    parser.add_argument(
        "--seconds", type=float, default=20, help="time for the tests of other modules, per mutant"
    )
    arguments = parser.parse_args()
    deadline = time.monotonic() + 60 * arguments.minutes

    for name in LIBRARIES:
        importlib.import_module(name)
    if arguments.names:
        mutants = find(arguments.names)
    elif arguments.sample:
        mutants = sample(PACKAGE / arguments.sample, arguments.seed)
    else:
        mutants = of_change(arguments.base)
    sources = sorted({PACKAGE / name.partition(":")[0] for name in mutants})
    files = [file.resolve() for file in arguments.tests]
    files = files or sorted({file for source in sources for file in test_files(source)})
    print(f"{len(mutants)} mutants in {len(sources)} files; {len(files)} files of tests")
    tests = list(measured_tests(sources, files))
    killed = survived = 0
    for create in mutants.values():
        if time.monotonic() > deadline:
            break
        mutant = create()
        selected = select(mutant, tests, arguments.seconds)
        if test := killer(mutant, selected):
            killed += 1
            print(f"{mutant.name} is killed by {test.name}")
        else:
            survived += 1
            print(f"{mutant.name} SURVIVES {len(selected)} tests\n{diff(mutant)}")
            print(f"replay: make mutants ARGS={mutant.name}\n")
    print(f"{killed} killed, {survived} to read, {len(mutants) - killed - survived} not run")


if __name__ == "__main__":
    main()
