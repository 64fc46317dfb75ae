"""A deployment over several steps, with imitations of the runners of GitHub and GitLab."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest
import yaml

from tests.integration.cluster import Cluster
from tests.integration.recipes.programs import RECIPES, Programs, running

pytestmark = pytest.mark.asyncio(loop_scope="package")


async def github(programs: Programs, job: str) -> tuple[int, str]:
    """Return the exit code and the log, which shows the environment of each step."""
    workflow = yaml.safe_load((RECIPES / "ci" / "github.yml").read_text())
    file, failure, log = programs.folder / f"env-{job}", 0, ""
    file.touch()
    for step in workflow["jobs"]["deploy"]["steps"]:
        if not failure or "always()" in step.get("if", ""):
            environ = dict(line.split("=") for line in file.read_text().splitlines())
            environ |= {"GITHUB_ENV": str(file), "GITHUB_RUN_ID": job, "CI_JOB_ID": job}
            code, output = await programs.finish(job, "bash", "-ec", step["run"], **environ)
            failure, log = failure or code, f"{log}{environ}\n{output}"
    before, secret, after = re.split(r"::add-mask::(.+)", log)
    return failure, before + after.replace(secret, "***")


async def gitlab(programs: Programs, job: str) -> tuple[int, str]:
    deploy = yaml.safe_load((RECIPES / "ci" / "gitlab-ci.yml").read_text())["deploy"]
    environ = {"CI_BUILDS_DIR": str(programs.folder), "CI_JOB_ID": job}
    (code, log), (last_code, last_log) = [
        await programs.finish(job, "bash", "-ec", "\n".join(deploy[part]), **environ)
        for part in ("script", "after_script")
    ]
    return last_code or code, log + last_log


async def fifo(programs: Programs, job: str) -> tuple[int, str]:
    await programs.finish(job, "coterie", "fifos", "new", "--name", "production")
    return await programs.finish(job, "sh", "deploy.sh", CI_JOB_ID=job)


@pytest.mark.parametrize("run", [github, gitlab, fifo])
async def test_the_steps_of_deployments_do_not_mix(
    cluster: Cluster, tmp_path: Path, run: Callable[[Programs, str], Awaitable[tuple[int, str]]]
) -> None:
    """The first deployment fails in its first step."""
    async with running(cluster, "ci", tmp_path) as programs:
        ledger = tmp_path / "ledger"
        for step in ("migrate", "roll-out"):
            programs.install(step, f"echo $COTERIE_FENCING_TOKEN >> {ledger}; test $CI_JOB_ID != 1")
        results = [
            await run(programs, "1"),
            *await asyncio.gather(run(programs, "2"), run(programs, "3")),
        ]
    assert [code for code, _ in results] == [1, 0, 0]
    assert not any(re.search(r"hold_|[0-9a-f]{32}", log) for _, log in results)
    a, b, c, d, e = map(int, ledger.read_text().split())
    assert a < b == c < d == e
