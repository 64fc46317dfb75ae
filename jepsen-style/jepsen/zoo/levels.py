"""Planted bugs in rolling upgrades; see `cluster/coterie/api/schema/levels.py`."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager
from typing import Any, Final

from coterie.api.schema.base import NotHolder, StaleToken
from coterie.machine.kernel.core import Core
from coterie.machine.machine import Machine
from coterie.node import upgrade
from coterie.node.health import Health
from coterie.node.peers import NodeStatus
from jepsen.zoo.bug import Plant, Simulated, edited, replaced, together

Off = AbstractContextManager[Any]


def _raised_early() -> Off:
    """The level is raised although some nodes have the earlier version."""

    def newest(nodes: Sequence[NodeStatus]) -> int:
        return max(node.newest_level or 1 for node in nodes)

    return replaced(upgrade, level_of_all=newest)


def _limit_without_level() -> Off:
    """A later version has another limit before the upgrade is finished."""
    apply = Machine.apply

    def hasty(self: Machine, *entry: Any) -> Any:
        self.core.version = self.newest  # type: ignore[attr-defined]
        return apply(self, *entry)

    def newest(self: Core, values: Any) -> Any:
        return values[max(since for since in values if since <= self.version)]  # type: ignore[attr-defined]

    return together(replaced(Machine, apply=hasty), replaced(Core, at_level=newest))


def _field_before_level() -> Off:
    """A new field of an outcome gets a value before the earlier version is gone."""
    return together(replaced(StaleToken, newer={"kind": 2}), replaced(NotHolder, newer={"kind": 2}))


_DIFFERS = frozenset({"state machine safety", "equal states", "snapshots lose nothing"})

PLANTS: Final = (
    Plant(
        "levels-early",
        "an upgrade is finished before all nodes have the new version",
        "node",
        _raised_early,
        # The law applies to a node that has had its version for 8 s.
        Simulated(
            frozenset({"an upgrade ends after all nodes have it"}),
            "upgrades",
            settings={"faults": {"finish_upgrade": 1}, "gap_us": (4_000_000, 10_000_000)},
        ),
    ),
    Plant(
        "levels-first",
        "a new cluster serves clients before it has its level",
        "node",
        lambda: edited(Health, "check", ("replica.first_level", "1")),
        Simulated(frozenset({"a new cluster has the newest level"}), "operators"),
    ),
    Plant(
        "levels-limit",
        "a new limit applies before the upgrade is finished",
        "machine",
        _limit_without_level,
        Simulated(_DIFFERS, "upgrades", "mixed"),
    ),
    Plant(
        "levels-field",
        "a new field has a value before the upgrade is finished",
        "machine",
        _field_before_level,
        # It shows only if a release is refused while the versions differ, which few seeds do.
        Simulated(_DIFFERS, "upgrades", "semaphores", budget=100),
    ),
)
