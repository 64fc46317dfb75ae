"""Run the conformance suite from a test."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

SUITE = Path(__file__).parents[3] / "clients" / "conformance"


def assert_conforms(command: Sequence[str | Path]) -> None:
    """Run all cases with the driver that this command starts. The test's output has the reports."""
    run = subprocess.run([sys.executable, SUITE, "--", *command], check=False)
    assert run.returncode == 0, "the client does not conform; see the captured output"
