"""A copy of a task, made with `using`, does not take the place of the task."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

import pytest
from django.core.management import call_command

IMPORT = "from coterie.django.compat import tasks\n"
REPORT = IMPORT + "@tasks.task(priority=1)\ndef report(): ...\n"
WRAPPED = IMPORT + "def report(): ...\nreport_task = tasks.task(priority=1)(report)\n"
COPY = 'urgent = {}.using(queue_name="mail", priority=9)\n'


@pytest.mark.parametrize(
    "sources",
    [
        {"m": REPORT + COPY.format("report")},
        {"m": "urgent = None\n" + REPORT + COPY.format("report")},
        {"m": REPORT, "a": "from . import m\n" + COPY.format("m.report")},
        {"m": REPORT, "z": "from . import m\n" + COPY.format("m.report")},
        {"m": WRAPPED + COPY.format("report_task")},
        {"m": WRAPPED, "a": "from . import m\n" + COPY.format("m.report_task")},
    ],
    ids=["later", "earlier", "earlier module", "later module", "other name", "both"],
)
def test_a_copy_does_not_move_the_schedule(
    make: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, sources: dict[str, str]
) -> None:
    package = tmp_path.name
    (tmp_path / package).mkdir()
    for name, source in (sources | {"__init__": ""}).items():
        (tmp_path / package / f"{name}.py").write_text(source)
    monkeypatch.setattr(sys, "path", [str(tmp_path), *sys.path])
    nightly = {"TASK": f"{package}.m.report", "CRON": "@daily"}
    backend = make(MODULES=[package], SCHEDULES={"nightly": nightly})
    call_command("coterie_apply")
    job = backend.client.schedule("shop/default.schedules/nightly").show().job
    assert (job.tube, job.priority) == ("shop/default", -1)
