"""The pytest plugin: fixtures, marks and settings. `pytest --fixtures` lists them.

It imports only pytest at first, because pytest loads this file in every environment where Coterie
is installed. For the same reason, it must work with pytest 6.2 and pluggy 1.0, which lack `stash` and `wrapper`.
"""

from __future__ import annotations

import sys
from collections.abc import Generator, Iterator
from contextlib import nullcontext
from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary

import pytest

if TYPE_CHECKING:
    from contextlib import AbstractContextManager

    from pluggy import Result

    from coterie.testing.processes import ProcessCluster
    from coterie.testing.virtual import VirtualCluster

NODES_DEFAULT = "3"
LOG_LEVEL_DEFAULT = "info"
SCOPES = ("session", "package", "module", "class", "function")
FIXTURES = frozenset({"coterie", "coterie_cluster", "coterie_fresh_cluster"})
MARKS = ("coterie_nodes", "coterie_log_level", "coterie_access")
LINES_SHOWN = 200

_SHARED: dict[pytest.Config, ProcessCluster] = {}
# The clusters of a test, and the number of lines each had written when the test began.
_OF_TEST: WeakKeyDictionary[pytest.Item, dict[ProcessCluster, int]] = WeakKeyDictionary()


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the settings."""
    parser.addini(
        "coterie_nodes",
        "number of nodes of coterie_cluster and coterie_fresh_cluster",
        default=NODES_DEFAULT,
    )
    parser.addini(
        "coterie_log_level",
        "log level of the nodes of coterie_cluster and coterie_fresh_cluster",
        default=LOG_LEVEL_DEFAULT,
    )
    parser.addini(
        "coterie_access",
        "coterie_cluster and coterie_fresh_cluster require access tokens",
        type="bool",
        default=False,
    )
    parser.addini(
        "coterie_cluster_scope",
        f"scope of the fixture coterie_cluster: {', '.join(SCOPES)}",
        default="session",
    )


def pytest_configure(config: pytest.Config) -> None:
    """Register the marks, and check the settings.

    Raises:
        pytest.UsageError: a setting is invalid.
    """
    _nodes(config.getini("coterie_nodes"), pytest.UsageError)
    scope = config.getini("coterie_cluster_scope")
    if scope not in SCOPES:
        raise pytest.UsageError(
            f'coterie_cluster_scope: "{scope}" is invalid; use one of {", ".join(SCOPES)}'
        )
    config.addinivalue_line(
        "markers", "coterie_nodes(count): number of nodes of this test's coterie_fresh_cluster"
    )
    config.addinivalue_line(
        "markers", "coterie_log_level(level): log level of this test's coterie_fresh_cluster"
    )
    config.addinivalue_line(
        "markers", "coterie_access(on): this test's coterie_fresh_cluster requires access tokens"
    )


@pytest.fixture
def coterie() -> Iterator[VirtualCluster]:
    """A fast cluster of one node in this process, with simulated time.

    `coterie.async_client()` and `coterie.client()` create clients that use the simulated time;
    `coterie.url` is for other programs. `coterie.advance("30s")` advances the time immediately.
    `cut`, `pause`, `fail_next` and `lose_next` simulate failures. Works in functions and
    coroutines. Each `App` uses this cluster during the test.
    """
    _check_platform("coterie")
    from coterie.testing.virtual import VirtualCluster  # noqa: PLC0415 - keeps the start of pytest fast

    with VirtualCluster() as cluster, _isolated(cluster.url), _for_apps(cluster):
        yield cluster


def _scope(fixture_name: str, config: pytest.Config) -> str:
    scope: str = config.getini("coterie_cluster_scope")
    return scope


@pytest.fixture(scope=_scope)  # type: ignore[arg-type] # as it comes from the settings
def coterie_cluster(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[ProcessCluster]:
    """A cluster of three processes that all tests share; all its nodes run at the start of each
    test.

    `coterie_cluster.urls`, `async_client()` and `client()` give access to it. `kill("leader")`,
    `restart`, `pause`, `resume`, `leader()` and `wait_ready()` control its nodes. Its data remains
    after a test: use different names in each test, or use `coterie_fresh_cluster`. The report of a
    failed test contains the log of the nodes.

    Settings: `coterie_nodes`, `coterie_log_level`, `coterie_access`, `coterie_cluster_scope`.
    """
    with (
        _processes("coterie_cluster", tmp_path_factory, request.config, None) as cluster,
        _isolated(*cluster.urls),
        _for_apps(cluster),
    ):
        _SHARED[request.config] = cluster
        yield cluster
        del _SHARED[request.config]


@pytest.fixture
def coterie_fresh_cluster(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[ProcessCluster]:
    """Like `coterie_cluster`, but started for this test only.

    Marks: `coterie_nodes(5)`, `coterie_log_level("debug")`, `coterie_access(True)`.
    """
    with (
        _processes(
            "coterie_fresh_cluster", tmp_path_factory, request.config, request.node
        ) as cluster,
        _isolated(*cluster.urls),
        _for_apps(cluster),
    ):
        _of_test(request.node)[cluster] = 0
        yield cluster


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, None]:
    """Also isolate those fixtures of a test that begin before ours, or end after them."""
    with nullcontext() if FIXTURES.isdisjoint(getattr(item, "fixturenames", ())) else _isolated():
        yield


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Start and resume the nodes of the shared cluster, and store the position of its log."""
    if "coterie_cluster" not in getattr(item, "fixturenames", ()):
        return
    for mark in MARKS:
        uses_fresh = "coterie_fresh_cluster" in getattr(item, "fixturenames", ())
        if item.get_closest_marker(mark) is not None and not uses_fresh:
            raise pytest.UsageError(
                f"{mark} only applies to coterie_fresh_cluster; coterie_cluster is shared: set "
                f"{mark} in the settings of pytest"
            )
    shared = _SHARED.get(item.config)
    if shared is not None:
        _of_test(item)[shared] = shared.lines_heard
        shared.make_whole()


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, Result[pytest.TestReport], None]:
    """Add the log of the nodes to the report of a failed test."""
    outcome = yield
    if outcome.excinfo is None and (report := outcome.get_result()).failed:
        clusters = dict(_of_test(item))
        shared = _SHARED.get(item.config)
        if shared is not None and "coterie_cluster" in getattr(item, "fixturenames", ()):
            clusters.setdefault(shared, 0)
        for cluster, since in clusters.items():
            report.sections.append(("coterie nodes", _log_of(cluster, since)))
    if call.when == "teardown":
        _OF_TEST.pop(item, None)


def _isolated(*defaults: str) -> AbstractContextManager[None]:
    from coterie.testing.isolation import isolated  # noqa: PLC0415 - keeps the start of pytest fast

    return isolated(*defaults)


def _for_apps(cluster: VirtualCluster | ProcessCluster) -> AbstractContextManager[None]:
    from coterie.client.functions.app import redirect_apps  # noqa: PLC0415 - keeps the start of pytest fast

    return redirect_apps(cluster.client)


def _log_of(cluster: ProcessCluster, since: int) -> str:
    from coterie.testing.processes import readable_log  # noqa: PLC0415 - keeps the start of pytest fast

    lines = cluster.log(since=since)
    left_out = max(0, len(lines) - LINES_SHOWN)
    head = f"({left_out} lines omitted)\n" if left_out else ""
    return head + readable_log(lines[left_out:])


def _of_test(item: pytest.Item) -> dict[ProcessCluster, int]:
    return _OF_TEST.setdefault(item, {})


def _processes(
    fixture: str, folders: pytest.TempPathFactory, config: pytest.Config, item: pytest.Item | None
) -> ProcessCluster:
    """Start a cluster with the marks of this test, or else with the settings."""
    _check_platform(fixture)
    from coterie.testing.processes import CannotStart, ProcessCluster  # noqa: PLC0415 - keeps the start of pytest fast

    found: dict[str, object] = {}
    for name in MARKS:
        mark = None if item is None else item.get_closest_marker(name)
        if mark is not None and len(mark.args) != 1:
            pytest.fail(f"{name} takes one argument", pytrace=False)
        found[name] = config.getini(name) if mark is None else mark.args[0]
    try:
        return ProcessCluster(
            folders.mktemp("coterie"),
            nodes=_nodes(found["coterie_nodes"], pytest.fail.Exception),
            log_level=str(found["coterie_log_level"]),
            access=bool(found["coterie_access"]),
        )
    except CannotStart as error:
        pytest.fail(f"{fixture}: {error}", pytrace=False)


def _nodes(text: object, error: type[BaseException]) -> int:
    """Parse a number of nodes; raise `error` if it is invalid."""
    if not str(text).isdecimal() or not 1 <= int(str(text)) <= 9:
        raise error(f'coterie_nodes: "{text}" is invalid; use a number from 1 to 9')
    return int(str(text))


def _check_platform(fixture: str) -> None:
    if sys.platform == "win32":
        pytest.fail(
            f"{fixture}: Coterie runs on Linux and macOS, not on Windows; run these tests "
            "in WSL or in a container",
            pytrace=False,
        )
