"""The parts of `make long`. CONTRIBUTING.md says which one to run after which change."""

from __future__ import annotations

import re

FLOODS = "floods"
"""The part of the tests with the mark `floods`, in any file."""

PATHS = {
    "models": r"(api|machine|node|replication|simulation|swarm|wire)/",
    "storage": r"storage/|integration/(releases/|test_(backups|full_disks|kills|upgrade))",
    "gateway": r"(gateway|net)/|test_fuzz|integration/test_(certificates|crowds|limits)",
    "fronts": r"(integration/)?fronts/",
    "sdk": r"(client|django|telemetry|testing)/|integration/(hosts/|testing/|test_sdk)",
    "clients": r"(integration/)?clients/",
    "cli": r"(cli|launcher)/|integration/test_dev",
    "dashboard": r"dashboard/",
    "deploy": r"deploy/|test_installing|integration/test_(dist|prometheus)",
    "docs": r"(integration/)?docs/",
    "recipes": r"integration/recipes/",
    "jepsen": r"jepsen/",
    "cost": r"integration/test_cost",
    "cluster": r"",
}
"""For each other part, how its paths in `tests/` begin. The last one gets all remaining files."""


def part_of(path: str) -> str:
    """Return the first part that matches a path such as `tests/net/test_http.py`."""
    path = path.removeprefix("tests/")
    return next(part for part, pattern in PATHS.items() if re.match(pattern, path))
