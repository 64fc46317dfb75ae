"""The workflows for GitHub Actions."""

from __future__ import annotations

import subprocess
from pathlib import Path

import yaml

from jepsen.tools import go_programs
from tests.deploy.files import ROOT

WORKFLOWS = ROOT / ".github" / "workflows"


def test_actionlint_finds_no_errors() -> None:
    pinned, package = Path(__file__).with_name("actionlint"), "github.com/rhysd/actionlint"
    actionlint = go_programs.build_package(pinned, f"{package}/cmd/actionlint", "actionlint")
    # Otherwise, the result would depend on whether these two programs are installed.
    command = [actionlint, "-shellcheck=", "-pyflakes=", *WORKFLOWS.iterdir()]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_only_a_checked_and_tested_build_is_published() -> None:
    """Each job that may write waits for these jobs, has an environment, and runs no code of the checkout."""
    workflow = yaml.safe_load((WORKFLOWS / "release.yml").read_bytes())
    assert workflow["permissions"] == {"contents": "read"}
    jobs = workflow["jobs"]
    assert jobs["test"]["needs"] == jobs["build"]["needs"] == "check"
    publishers = [job for job in jobs.values() if "permissions" in job]
    assert publishers
    for job in publishers:
        assert {"test", "build"} <= set(job["needs"])
        assert "environment" in job
        assert not any("checkout" in step.get("uses", "") for step in job["steps"])
