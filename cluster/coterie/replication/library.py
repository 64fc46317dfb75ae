"""The supported version of PySyncObj, and replacements for some of its parts.

The private names of the library are only used in `base.py`, `catchup.py`, `elections.py` and
`engine.py`, which are four layers of one class. Each name is in the list below, and the node does
not start if one is missing.
"""

from __future__ import annotations

import hashlib
import inspect
from collections.abc import Callable
from operator import attrgetter
from pathlib import Path
from typing import Any, Self

import pysyncobj
from pysyncobj import syncobj
from pysyncobj.node import Node as StockNode
from pysyncobj.transport import Transport as StockTransport

from coterie.replication.guard import EngineFault

LIBRARY_VERSION = "0.3.17"
LIBRARY_SHA256 = "e8bdf06797085d734df86e24ab4802fe87893dff77268565ec036f7ad4a1cfe4"

# The private names that the engine uses. To upgrade the library: read its diff, run the simulator
# and all its ablations, then change these constants.
PRIVATE_METHODS = (
    "_SyncObj__onMessageReceived",
    "_SyncObj__setCurrentTerm",
    "_SyncObj__setState",
    "_SyncObj__sendAppendEntries",
    "_SyncObj__applyLogEntries",
    "_SyncObj__doApplyCommand",
    "_SyncObj__deleteEntriesFrom",
    "_SyncObj__onBecomeLeader",
    "_SyncObj__generateRaftTimeout",
    "_onTick",
    "_checkCommandsToApply",
    "transferLeadership",
    "forceLogCompaction",
)
PRIVATE_ATTRIBUTES = (
    "_SyncObj__transport",
    "_SyncObj__otherNodes",
    "_SyncObj__readonlyNodes",
    "_SyncObj__raftState",
    "_SyncObj__raftCurrentTerm",
    "_SyncObj__votedForNodeId",
    "_SyncObj__raftLeader",
    "_SyncObj__raftElectionDeadline",
    "_SyncObj__raftLog",
    "_SyncObj__serializer",
    "_SyncObj__raftCommitIndex",
    "_SyncObj__raftLastApplied",
    "_SyncObj__raftNextIndex",
    "_SyncObj__raftMatchIndex",
    "_SyncObj__lastResponseTime",
    "_SyncObj__connectedNodes",
    "_SyncObj__commandsWaitingCommit",
    "_SyncObj__noopIDx",
    "_SyncObj__newAppendEntriesTime",
    "_SyncObj__needLoadDumpFile",
    "_SyncObj__transferInProgress",
    "_poller",
)

FOLLOWER, CANDIDATE, LEADER = 0, 1, 2
"""States of a member, with the library's numbers."""


def check_library() -> None:
    """Check that exactly the supported version of PySyncObj is installed.

    Raises:
        EngineFault: the version or a private name differs.
    """
    hint = f"install exactly pysyncobj=={LIBRARY_VERSION} (pip install -r requirements/deploy.lock)"
    version = pysyncobj.version.VERSION
    if version != LIBRARY_VERSION:
        raise EngineFault(f"pysyncobj has version {version} instead of {LIBRARY_VERSION}: {hint}")
    missing = [name for name in PRIVATE_METHODS if not hasattr(syncobj.SyncObj, name)]
    source = inspect.getsource(syncobj.SyncObj.__init__)
    for name in PRIVATE_ATTRIBUTES:
        plain = name.removeprefix("_SyncObj")
        if f"self.{plain}" not in source:
            missing.append(name)
    if missing:
        raise EngineFault(f"pysyncobj lacks the private names {', '.join(missing)}: {hint}")
    digest = hashlib.sha256(Path(inspect.getfile(syncobj)).read_bytes()).hexdigest()
    if digest != LIBRARY_SHA256:
        raise EngineFault(f"pysyncobj's syncobj.py was modified (sha256 {digest}): {hint}")


def use_clock(clock: Callable[[], float]) -> None:
    """Replace the library's monotonic clock (one per process)."""
    syncobj.monotonicTime = clock


def now() -> float:
    """Return monotonic seconds from the library's clock."""
    return float(syncobj.monotonicTime())


def attribute(name: str) -> Any:
    """Return a read-only property for an attribute of the library. Reading it runs no Python code."""
    return property(attrgetter(name))


class Peer(int, StockNode):
    """A member for the library: a small number with a name.

    The library uses members as dictionary keys and compares them by a property, in Python, which
    takes a twentieth of the time of a command. Integers are faster, and make the order of a set the
    same in every run.
    """

    id = ""

    def __new__(cls, number: int, name: str) -> Self:
        """Create member `number` of this node's list."""
        return super().__new__(cls, number)

    def __init__(self, number: int, name: str) -> None:
        StockNode.__init__(self, name)
        object.__setattr__(self, "id", name)


class Outbox(StockTransport):
    """Replaces the library's transport: passes every message to the engine."""

    def __init__(self, on_send: Callable[[Peer, dict[str, Any]], bool]) -> None:
        super().__init__(None, None, ())
        self.send = on_send


class NoPoller:
    """Replaces the library's poller, because the node has its own event loop."""

    def poll(self, timeout: float) -> None:
        """Return immediately."""
