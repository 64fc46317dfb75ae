"""Several workloads on one cluster at the same time, each at a lower rate.

Each uses its own names.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from typing import Any, Final

from jepsen.arena import Arena
from jepsen.clients import Links
from jepsen.verdicts import Checker
from jepsen.workloads.base import ReplyFilter, Workload

SLOWER: Final = 3.0
CLIENTS: Final = 3


class Mixed(Workload):
    """All workloads run concurrently; their checkers get the whole history.

    Args:
        parts: functions that create the workloads.
        pace_s: mean pause of a client between two operations.
        reply_filter: see `Links`.
    """

    name = "mixed"

    def __init__(
        self,
        parts: Mapping[str, Callable[..., Workload]],
        *,
        pace_s: float = 0.12,
        reply_filter: ReplyFilter | None = None,
    ):
        super().__init__()
        self._parts = [
            make(pace_s=SLOWER * pace_s, clients=CLIENTS, reply_filter=reply_filter)
            for make in parts.values()
        ]

    def checkers(self) -> Sequence[Checker]:
        """Return one checker of each type."""
        kinds = {checker.name: checker for part in self._parts for checker in part.checkers()}
        return list(kinds.values())

    async def prepare(self, arena: Arena) -> None:
        for part in self._parts:
            await part.prepare(arena)

    def tasks(self, links: Links) -> Iterable[Coroutine[Any, Any, None]]:
        return (part.run(links.arena) for part in self._parts)

    async def settle(self, arena: Arena) -> None:
        for part in self._parts:
            await part.settle(arena)
