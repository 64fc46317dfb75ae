"""All nemeses by name, and the schedules made of them.

The faults are in the modules of their families; `base` defines how they follow one another.

A nemesis is a single fault "kill-leader", a family ("network": its faults in random order),
"mixed" (several families at once, overlapping), or "none".
"""

from __future__ import annotations

from collections.abc import Collection

from jepsen.arena import Arena
from jepsen.nemeses import (
    clients,
    clocks,
    disasters,
    disks,
    files,
    members,
    mistakes,
    network,
    operations,
    processes,
)
from jepsen.nemeses.base import Fault, FaultContext, Lanes, Nemesis

__all__ = [
    "FAMILIES",
    "FAULTS",
    "Lanes",
    "Nemesis",
    "NotHereError",
    "FaultContext",
    "make",
    "names",
]

FAULTS: dict[str, Fault] = {
    fault.name: fault
    for room in (
        *(network, processes, operations, clients, clocks, disks, files),
        *(members, mistakes, disasters),
    )
    for fault in room.FAULTS
}
FAMILIES: tuple[str, ...] = tuple(dict.fromkeys(fault.family for fault in FAULTS.values()))

# Families that stop and start nodes share one lane, because they would otherwise wait for each
# other.
_NODE_FAMILIES = ("processes", "operations", "disks", "clocks")
# Families that make nodes lose their data share one lane, so that a majority always has it.
_DATA_FAMILIES = ("files", "members", "mistakes")


class NotHereError(Exception):
    """A nemesis needs something that is not installed; the message explains what to install."""


def names() -> list[str]:
    """Return the names of all nemeses."""
    return ["none", "mixed", *FAMILIES, *FAULTS]


def make(name: str, *, equipment: Collection[str], arena: Arena | None = None) -> Lanes:
    """Return a nemesis for one run.

    Args:
        equipment: what this run can have: the libraries "shim" and "faketime", and "spares" (nodes).
        arena: the environment of the clients.
    Raises:
        KeyError: the name is unknown.
        NotHereError: this nemesis needs something that is not installed.
    """
    here = [fault for fault in FAULTS.values() if fault.needs <= set(equipment)]
    if name == "none":
        return Lanes(name, [], arena=arena)
    if name == "mixed":
        lanes = [
            [fault for fault in here if fault.family in _NODE_FAMILIES],
            [fault for fault in here if fault.family == network.FAMILY],
            [fault for fault in here if fault.family == clients.FAMILY],
            [fault for fault in here if fault.family in _DATA_FAMILIES],
        ]
        return Lanes(name, lanes, rest_s=(0.5, 5.0), arena=arena)
    if name in FAMILIES:
        asked = [fault for fault in FAULTS.values() if fault.family == name]
    else:
        asked = [FAULTS[name]]
    missing = sorted({need for fault in asked for need in fault.needs - set(equipment)})
    if missing:
        raise NotHereError(
            f'nemesis "{name}" needs {", ".join(missing)}: '
            + "; ".join(_HINTS[need] for need in missing)
        )
    return Lanes(name, [asked], arena=arena)


_HINTS = {
    "spares": "use it without --stock",
    "faketime": "install libfaketime (Debian: apt-get install libfaketime)",
    "shim": "install a C compiler (cc on PATH; Debian: apt-get install gcc libc6-dev)",
}
