"""Fixtures for all tests: random seeds, event loops, and a check for leaked resources."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import logging
import os
import random
import re
import resource
import signal
import sys
import threading
from collections.abc import Callable, Generator, Iterator, Mapping
from pathlib import Path

import hypothesis
import pytest
import structlog
from hypothesis.internal.entropy import deterministic_PRNG

from coterie.replication import library
from tests.clock import without_stalls
from tests.parts import FLOODS, part_of
from tests.walks import FACTOR, scaled

pytest_plugins = ["tests.browser", "tests.integration.toxiproxy"]

LEFTOVER_GRACE_S = 30.0

# A limit for long tests that hang. On a busy machine with two cores, the longest one has taken 400 s.
LONG_TEST_S_MAX = 1_200

LONG = re.compile(
    r"""tests/(
        integration/(?!test_(kills|short_partition)\.py|releases/(?!test_upgrades))(?=.*test_)
        | cli/run/test_(provide|stderr|work)
        | client/workers/test_signals
        | dashboard/test_(browser|files|overview|truth)
        | deploy/test_(cut|dockerfile|kubernetes|release|workflows)
        | django/test_(claims|maintenance_tasks|mysql|new_python|old_workers|tenants|wagtail)
        | docs/test_site
        | fronts/test_(beanstalkd_differential|goyaad_go)
        | gateway/openapi/test_openapi_fuzz
        | jepsen/test_(checkers_reference|go_programs|porcupine|preload|runner|smoke|spin|stock|testbed|workloads|zoo)
        | launcher/(test_guard|children/test_(contexts|giving_up|log|replacing|retry_on|starting|stopping)\.py)
        | replication/test_starved
        | simulation/test_(multilocks_workload|sale)
        | test_installing
        | testing/test_plugin
    )""",
    re.VERBOSE,
)
"""Files with the mark `long`: they are slow, or need a library or a program that `make test` and
`make check` do not install. These targets do not import them."""

# All runs have the same examples, except for longer ones (tests/walks.py). There is no deadline, because
# the machine may be busy.
hypothesis.settings.register_profile(
    "coterie",
    max_examples=scaled(50),
    derandomize=FACTOR == 1,
    deadline=None,
    print_blob=True,
    suppress_health_check=[hypothesis.HealthCheck.too_slow],
)
hypothesis.settings.load_profile("coterie")

# Clients try their endpoints in the given order, so that a test knows which node they use.
os.environ["COTERIE_NO_SHUFFLE"] = "1"

# If rich is installed, structlog takes up to a second to draw a traceback.
structlog.get_config()["processors"][-1] = structlog.dev.ConsoleRenderer(
    colors=False, exception_formatter=structlog.dev.plain_traceback
)

# Shells start background jobs with these signals ignored, and child processes inherit that.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGQUIT, signal.SIG_DFL)

# On macOS, a process starts with a limit of 256 open files.
_soft, _hard = resource.getrlimit(resource.RLIMIT_NOFILE)
with contextlib.suppress(ValueError):
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(_soft, 10_240), _hard))


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add `--seed`, the seed of the fixtures `seed` and `rng`."""
    parser.addoption("--seed", type=int, default=0, metavar="N", help="seed of the random tests")


@pytest.fixture(autouse=True)
def restored_clock() -> Iterator[None]:
    """Restore the global clock of pysyncobj, which simulations replace."""
    clock = library.syncobj.monotonicTime
    yield
    library.use_clock(clock)


@pytest.fixture(autouse=True)
def hidden_stalls(request: pytest.FixtureRequest) -> Iterator[None]:
    """Hide stalls of the machine from short tests, except from those with real clusters."""
    with contextlib.nullcontext() if _runs_in_real_time(request.node) else without_stalls():
        yield


@pytest.fixture
def seed(request: pytest.FixtureRequest) -> int:
    """Return the seed. If the test fails, its output shows how to reproduce it."""
    number: int = request.config.getoption("--seed")
    print(f"replay: pytest {request.node.nodeid} --seed {number}")
    return number


@pytest.fixture
def rng(seed: int) -> random.Random:
    """Return a random generator with the seed."""
    return random.Random(seed)


def pytest_asyncio_loop_factories(
    item: pytest.Item,
) -> Mapping[str, Callable[[], asyncio.AbstractEventLoop]]:
    """Run async tests with asyncio, and those marked `both_loops` also with uvloop."""
    loops: dict[str, Callable[[], asyncio.AbstractEventLoop]] = {"asyncio": asyncio.new_event_loop}
    if item.get_closest_marker("both_loops") is not None:
        with contextlib.suppress(ImportError):
            import uvloop

            loops["uvloop"] = uvloop.new_event_loop
    return loops


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Skip long files if their tests are not wanted."""
    name = os.path.relpath(collection_path, config.rootpath)
    return True if config.getoption("markexpr") == "not long" and LONG.match(name) else None


def pytest_itemcollected(item: pytest.Item) -> None:
    """Mark the long tests, each with one part of `make long`. Give slow tests more time."""
    # The timers of uvloop do not follow tests/clock.py.
    has_uvloop = "uvloop" in item.name.partition("[")[2]
    has_toxiproxy = "toxiproxy_server" in getattr(item, "fixturenames", ())
    if LONG.match(item.nodeid) or has_toxiproxy or has_uvloop:
        item.add_marker("long")
    if item.get_closest_marker("long"):
        part = FLOODS if item.get_closest_marker("floods") else part_of(item.nodeid)
        item.add_marker(pytest.mark.part(name=part))
    if _runs_in_real_time(item):
        item.add_marker(pytest.mark.timeout(LONG_TEST_S_MAX))


def _runs_in_real_time(item: pytest.Item) -> bool:
    return bool(item.get_closest_marker("long")) or item.nodeid.startswith("tests/integration/")


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Exclude the objects of pytest and of all modules from garbage collection.

    It would take a third of the time of the imports, and it runs after each test.
    """
    # At its first use, hypothesis warns unless the collector sees a reference to its generator. Since
    # Python 3.13, that reference is in an object that is frozen below.
    with deterministic_PRNG():
        pass
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.enable()


def pytest_collection_finish() -> None:
    """Remove COLUMNS from the environment."""
    # The import of readline sets it behind `os.environ`, and the command line would wrap its tables.
    os.environ.pop("COLUMNS", None)
    os.unsetenv("COLUMNS")


@pytest.fixture(scope="session")
def forker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[object]:
    """Start the process of `tests/cli/forker.py`. Yield None on other systems than Linux."""
    from tests.cli.running import Forker

    if sys.platform == "linux":
        with Forker(tmp_path_factory.mktemp("forker")) as started:
            yield started
    else:
        yield None


@pytest.fixture
def forked(forker: object, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let `tests.cli.running.finish` fork its processes, which saves the time of their imports."""
    monkeypatch.setattr("tests.cli.running.forker", forker)


@pytest.fixture
def lasting_processes() -> Callable[[], set[int]]:
    """Return a function that lists the child processes of several tests."""
    return set


@pytest.fixture(autouse=True)
def no_leaks(lasting_processes: Callable[[], set[int]]) -> Iterator[None]:
    """Fail a test that leaks a process, a thread or an open socket, or leaves logging disabled."""
    processes, threads = _child_pids(), set(threading.enumerate())
    silenced, open_files = logging.root.manager.disable, _open_files()
    yield
    if logging.root.manager.disable != silenced:
        logging.disable(silenced)
        pytest.fail("logging is still disabled")
    # Collect unclosed sockets now, so that their warnings belong to this test. A full collection is slow,
    # and only necessary if there are more open files.
    gc.collect(1)
    if _open_files() > open_files:
        gc.collect()
    left_threads = [
        thread
        for thread in threading.enumerate()
        if thread not in threads and not thread.daemon and _outlives_grace(thread)
    ]
    left_processes = _child_pids() - processes - lasting_processes()
    for pid in left_processes:
        with contextlib.suppress(ProcessLookupError, ChildProcessError):
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)
    if left_threads or left_processes:
        pytest.fail(f"leaked: processes {left_processes}, threads {left_threads}")


def _outlives_grace(thread: threading.Thread) -> bool:
    thread.join(LEFTOVER_GRACE_S)
    return thread.is_alive()


def _open_files() -> int:
    """Return the number of open files and sockets; 0 if it is unknown."""
    with contextlib.suppress(OSError):
        return len(os.listdir("/dev/fd"))  # noqa: PTH208 - a count, in every test
    return 0


def _child_pids() -> set[int]:
    """Return the ids of all child processes, including zombies; none without /proc."""
    pids: set[int] = set()
    with contextlib.suppress(OSError):
        for thread in os.listdir("/proc/self/task"):  # noqa: PTH208 - `glob` is slow, in every test
            # The thread may have ended.
            with contextlib.suppress(OSError):
                pids.update(
                    map(int, Path(f"/proc/self/task/{thread}/children").read_bytes().split())
                )
    return pids
