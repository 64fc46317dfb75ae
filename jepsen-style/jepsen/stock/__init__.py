"""Unmodified PySyncObj under the same faults, to show why Coterie's engine has additional checks.

It uses the library's own transport, journal, dump file, lock manager and counters, with the
settings recommended by its documentation. Only the status for the testbed and the HTTP interface
are added.

`serve.py` is a node, and `workloads.py` contains its workloads. `python jepsen-style --stock
--workload register --nemesis power-all` runs a test.
"""

from __future__ import annotations

from typing import Final

from jepsen.system import System

SYSTEM: Final = System(
    name="stock",
    arguments=("-P", "-m", "jepsen.stock.serve"),
    options="--stock",
    has_probes=False,
)
