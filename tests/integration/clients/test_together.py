"""The libraries for Python, Go and TypeScript share one lock and one tube while faults occur."""

from __future__ import annotations

from pathlib import Path

from jepsen.runner import Plan, Tools, run
from jepsen.toxiproxy import Server
from jepsen.workloads import BY_NAME_ONLY


async def test_a_short_run_passes(toxiproxy_server: Server, tmp_path: Path) -> None:
    plan = Plan("libraries", "kill-leader", 1, 0.3, tmp_path)
    outcome = await run(plan, Tools(server=toxiproxy_server), echo=print, makers=BY_NAME_ONLY)
    # pytest shortens a message unless it is a string.
    failed = [verdict for verdict in outcome.verdicts if not verdict.passed]
    assert outcome.passed, f"{plan.replay}: {outcome.trouble} {failed}"
