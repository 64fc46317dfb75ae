"""The list of workloads."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from jepsen.arena import Arena
from jepsen.workloads.base import Workload
from jepsen.workloads.exactly_once import ExactlyOnce
from jepsen.workloads.fenced import Fenced, Unfenced
from jepsen.workloads.fifos import Fifos
from jepsen.workloads.flows import Flows
from jepsen.workloads.jobs import Jobs
from jepsen.workloads.libraries import Libraries
from jepsen.workloads.locks import Locks, MultiLocks, SharedLocks
from jepsen.workloads.mixed import Mixed
from jepsen.workloads.naive import Naive
from jepsen.workloads.rooms import Rooms
from jepsen.workloads.semaphores import Semaphores
from jepsen.workloads.sessions import Sessions
from jepsen.workloads.tasks import Tasks
from jepsen.workloads.tickets import Tickets
from jepsen.workloads.watch import Watch

__all__ = ["BY_NAME_ONLY", "WORKLOADS", "Arena", "Workload", "make"]

_SINGLE: Final[tuple[type[Workload], ...]] = (
    Locks,
    SharedLocks,
    MultiLocks,
    Fenced,
    Unfenced,
    Semaphores,
    Tickets,
    Fifos,
    Rooms,
    Jobs,
    Flows,
    Tasks,
    Sessions,
    Watch,
    ExactlyOnce,
    Naive,
)
_MIXED: Final[tuple[type[Workload], ...]] = (
    MultiLocks,
    Semaphores,
    Tickets,
    Fifos,
    Rooms,
    Jobs,
    Tasks,
    Sessions,
    Watch,
)


def _mixed(**options: Any) -> Mixed:
    return Mixed({kind.name: kind for kind in _MIXED}, **options)


WORKLOADS: Final[dict[str, Callable[..., Workload]]] = {
    **{kind.name: kind for kind in _SINGLE},
    Mixed.name: _mixed,
}
"""Creates each workload, with keyword arguments of `Workload`; a workload can be used for one run."""

BY_NAME_ONLY: Final[dict[str, Callable[..., Workload]]] = {Libraries.name: Libraries}
"""These need Go and Node.js, so `all` does not include them."""


def make(name: str, **options: Any) -> Workload:
    """Return a workload for one run.

    Raises:
        KeyError: the name is unknown; `WORKLOADS` contains all names.
    """
    return WORKLOADS[name](**options)
