"""A stop waits for the running jobs: for an app, for Django, and for `coterie jobs work`."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from coterie.testing import VirtualCluster
from tests.django.working import until
from tests.host.systems import needs_linux
from tests.launcher.children.project import KINDS, Project

pytestmark = needs_linux

# Each process of the worker runs this first. A stop that used `GRACE` would interrupt before its first line in the log.
SHORT_TIMES = """
import sys
if "coterie_worker" in sys.orig_argv or sys.orig_argv[1:3] == ["-m", "coterie"]:
    from coterie.client.workers import stopping
    stopping.GRACE, stopping.CHECK_S, stopping.FIRST_LINE_S = "100ms", 0.05, 0.5
"""


@pytest.fixture(params=[*KINDS, "command"])
def project(
    request: pytest.FixtureRequest, tmp_path: Path, coterie: VirtualCluster
) -> Iterator[Project]:
    (tmp_path / "sitecustomize.py").write_text(SHORT_TIMES)
    with Project(request.param, tmp_path, coterie.client(), [coterie.url]) as found:
        found.variables["PYTHONPATH"] = str(tmp_path)
        found.variables.pop("KUBERNETES_SERVICE_HOST", None)
        yield found


@pytest.mark.long
@pytest.mark.parametrize("is_repeated", [False, True], ids=["one signal", "two signals"])
def test_a_stop_waits_until_the_end_of_the_job_or_a_second_signal(
    project: Project, is_repeated: bool
) -> None:
    job, worker = project.put("gated"), project.start()
    project.pids("started", 1)
    worker.terminate()
    until(lambda: f"waiting for job {job} of default (gated), which has run for" in project.log)
    if is_repeated:
        worker.terminate()
    else:
        project.open_gate()
    project.check_exit(worker, 130 if is_repeated and project.kind == "command" else 0)
    view = project.tube.job(job)
    assert (view.state, view.failures) == ("ready" if is_repeated else "done", 0)


@pytest.mark.long
def test_in_kubernetes_a_stop_has_a_limit(project: Project) -> None:
    job, worker = project.put("gated"), project.start(KUBERNETES_SERVICE_HOST="10.96.0.1")
    project.pids("started", 1)
    worker.terminate()
    project.check_exit(worker)
    view = project.tube.job(job)
    assert (view.state, view.failures) == ("ready", 0)


@pytest.mark.parametrize("options", [[], ["--grace", "1h"]], ids=["default", "an hour"])
@pytest.mark.long
def test_in_an_outage_a_stop_ends_soon_after_the_last_function(
    project: Project, coterie: VirtualCluster, options: list[str]
) -> None:
    job, worker = project.put("gated", ttr="1h"), project.start(*options)
    project.pids("started", 1)
    coterie.fail_next("no_leader", times=1_000_000)
    worker.terminate()
    until(lambda: "waiting for job" in project.log)
    project.open_gate()
    project.check_exit(worker)
    assert f"so they may run again: {job}\n" in project.log
