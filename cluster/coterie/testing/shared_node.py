"""One node for all tests of a process that have no fixture, as under Django's `manage.py test`.

It starts only when a client needs it, so other tests pay nothing. Its time is real, because no test can advance it.
While a pytest fixture is active, the cluster of that fixture is used instead.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator
from contextlib import AsyncExitStack, ExitStack, contextmanager

from coterie.client.functions.app import App, redirect_apps
from coterie.client.rpc import environment
from coterie.client.sync.client import Client
from coterie.client.sync.portal import Portal
from coterie.host.clock import wall_ms
from coterie.testing.isolation import allow_endpoints, has_fixture, isolated


class _Node:
    """A node that runs until the end of the process, and a client for it."""

    def __init__(self) -> None:
        from coterie.testing.served_node import running_node  # noqa: PLC0415 - takes long to import

        self._stack = AsyncExitStack()
        self._portal = Portal(at_end=self._stack.aclose)
        starting = self._stack.enter_async_context(running_node(wall_ms()))
        self.url = f"http://{self._portal.run(starting).endpoint}"
        self._stack.enter_context(allow_endpoints(self.url))
        self.client = Client(self.url)


# By process id: Django's parallel tests fork, and a fork does not have the thread of the node.
_nodes: dict[int, _Node] = {}
_lock = threading.Lock()


def _node() -> _Node:
    with _lock:
        if os.getpid() not in _nodes:
            _nodes[os.getpid()] = _Node()
        return _nodes[os.getpid()]


def client() -> Client:
    """Return a client for the test. Do not close it."""
    # A fixture gives all apps one client of its cluster.
    return App("test").client if has_fixture() else _node().client


def delete_schedules() -> None:
    """Delete the schedules that earlier tests have left in the node."""
    if node := _nodes.get(os.getpid()):
        for schedule in node.client.schedules():
            node.client.schedule(schedule.name).delete()


@contextmanager
def isolated_block() -> Iterator[None]:
    """Within the block, let apps and new clients without endpoints use the node, and refuse other clients."""
    with ExitStack() as stack:
        if not has_fixture():
            stack.enter_context(isolated())
            environment.test_nodes.append(lambda: _node().url)
            stack.callback(environment.test_nodes.pop)
            stack.enter_context(redirect_apps(lambda: stack.enter_context(Client(_node().url))))
        yield
