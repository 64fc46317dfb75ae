"""Each check of the drills can fail. `make drills` runs the drills themselves."""

from __future__ import annotations

import math
import subprocess
import sys
from pathlib import Path
from typing import Any
from xml.etree import ElementTree as ET

import pytest
from msgspec.structs import replace

from jepsen.drills import report
from jepsen.drills.application import MAIL, WORK
from jepsen.drills.checks import CHECKS, Record, failures
from jepsen.drills.command import BY_NAME, PAGES, publish
from jepsen.drills.monitoring import Sample
from jepsen.drills.reminders import Arrivals
from jepsen.drills.undone import FIXES
from jepsen.tools.debian_programs import found

WARNED = Sample(200, {"lock_wait a"}, {"CoterieLockWaitLong a"})
CALM = Sample(2_000)


def work(**gaps: range) -> dict[str, list[float]]:
    """Return a piece of each kind for each second, except in its gap."""
    return {kind: [at for at in range(1, 2_000) if at not in gaps.get(kind, ())] for kind in WORK}


GOOD = Record(
    name="hang",
    incident="A holder <hangs>",
    affected=("locks",),
    may_lose=("locks",),
    exemptions={},
    began=100,
    ended=500,
    drained=0,
    length=2_000,
    periods_s=dict.fromkeys(WORK, 1),
    finished=work(locks=range(100, 531), devices=range(200, 203)),
    lost=[(500, "locks")],
    errors={},
    samples=[WARNED, CALM],
    expected=["lock_wait a"],
    transcript=["! advice"],
    faults={},
    figures=[],
)


@pytest.mark.parametrize(
    ("change", "failed"),
    [
        ({}, []),
        ({"samples": [replace(WARNED, at=1_001), CALM]}, ["notices"]),
        ({"samples": [replace(WARNED, alerts=set()), CALM]}, ["notices"]),
        ({"samples": [replace(WARNED, warnings={"lock_wait b"}), CALM]}, ["notices"]),
        ({"samples": [WARNED]}, ["notices"]),
        ({"expected": []}, ["notices"]),
        ({"expected": [], "may_warn": ("lock_wait a",)}, []),
        ({"expected": [], "may_warn": ("lock_wait b",)}, ["notices"]),
        ({"faults": {"says why": ["no advice"]}}, ["says why"]),
        ({"finished": work(devices=range(200, 210))}, ["contains"]),
        ({"finished": work(devices=range(200, 400, 3))}, ["contains"]),
        ({"finished": work(welcomes=range(200, 300))}, ["contains"]),
        ({"lost": [(200, "election")]}, ["contains"]),
        ({"finished": work(locks=range(100, 570))}, ["recovers"]),
        ({"finished": work(locks=range(900, 950))}, ["recovers"]),
        ({"finished": work(locks=range(100, 2_000, 2))}, ["recovers"]),
        ({"finished": work(locks=range(2_000))}, ["recovers"]),
    ],
)
def test_a_record_is_judged_and_drawn(change: dict[str, Any], failed: list[str]) -> None:
    record = replace(GOOD, **change)
    assert [check for check, reasons in failures(record).items() if reasons] == failed
    assert report.row(record).count("FAILED") == len(failed)
    assert report.summary(record)[-1] == (f'**fails "{failed[0]}"**' if failed else "passes")
    assert record.incident in ET.fromstring(report.chart(record)).itertext()


def test_the_resources_are_drawn() -> None:
    usage = {"go <steady>": {"memory": [(100.0, 10.0), (300.0, 47.0)], "processes": [(200.0, 0.0)]}}
    texts = {*ET.fromstring(report.usage_chart(replace(GOOD, usage=usage))).itertext()}
    assert {"go <steady>", "47", "0"} <= texts


def test_the_times_of_the_table() -> None:
    assert (GOOD.warning_s, GOOD.alert_s, GOOD.recovery_s) == (100, 100, 30)
    assert replace(GOOD, finished=work(locks=range(100, 2_000))).recovery_s == math.inf


def test_jobs_may_wait_behind_a_backlog_that_shrinks() -> None:
    finished = work(**dict.fromkeys(MAIL, range(500, 700)))
    finished["invoices"] = sorted(finished["invoices"] + [*range(500, 700)] * 6)
    record = replace(GOOD, finished=finished, drained=700)
    assert (any(failures(record).values()), record.clear_s) == (False, 200)


def test_publishing_keeps_the_results_of_other_drills(tmp_path: Path) -> None:
    rows = [[one.incident, "old"] for one in BY_NAME.values()]
    proof, charts = tmp_path / "proof.md", tmp_path / "assets" / "drills"
    proof.write_text(f"Before\n\n{report.markdown([['A removed drill', 'old'], *rows])}\nAfter\n")
    charts.mkdir(parents=True)
    for name in "healthy-day", "holder-hangs":
        (charts / f"{name}.svg").write_text("old")
    record = replace(GOOD, incident=BY_NAME["healthy-day"].incident)

    assert publish({"healthy-day": record}, tmp_path) == 0
    table = report.markdown([report.summary(record), *rows[1:]])
    assert proof.read_text() == f"Before\n\n{table}\nAfter\n"
    assert (charts / "healthy-day.svg").read_text("utf-8") == report.chart(record)
    assert (charts / "holder-hangs.svg").read_text() == "old"

    proof.write_text(report.markdown(rows[1:]))
    assert publish({}, tmp_path) == 1


def test_the_manual_has_the_table_that_publishing_writes(tmp_path: Path) -> None:
    """Each drill has one row there, with as many cells as a new result."""
    text = (PAGES / "proof.md").read_text("utf-8")
    (tmp_path / "proof.md").write_text(text, "utf-8")
    assert publish({}, tmp_path) == 0
    assert (tmp_path / "proof.md").read_text("utf-8") == text
    for drill in BY_NAME.values():
        (line,) = (line for line in text.splitlines() if line.startswith(f"| {drill.incident} |"))
        assert len(line.split(" | ")) == len(report.summary(GOOD))


@pytest.mark.parametrize("name", FIXES)
def test_a_fix_can_still_be_undone(name: str) -> None:
    fix = FIXES[name]
    with fix.undo():
        assert (BY_NAME[fix.drill].virtual_nodes > 0, fix.check in CHECKS) == (True, True)


@pytest.mark.parametrize(
    ("id", "at_ms", "now_ms", "faults"),
    [
        (7, 101, 101, []),
        (7, 101, 100, ["early"]),
        (7, 99, 101, ["out of order"]),
        (7, 100, 101, ["out of order"]),
        (6, 101, 101, ["changed, cancelled or replaced"]),
    ],
)
def test_a_wrong_reminder_is_found(id: int, at_ms: int, now_ms: int, faults: list[str]) -> None:
    arrivals = Arrivals(ids=[8, 7])
    for number, (job, date_ms) in enumerate([(8, 100), (id, at_ms)]):
        body = f"{number} {date_ms} ".ljust(64, "x")
        arrivals.add({"job": job, "key": f"reminder-{number:07}", "body": body}, now_ms)
    assert [*arrivals.faults] == faults


@pytest.mark.long
@pytest.mark.timeout(600)
def test_a_whole_drill(tmp_path: Path) -> None:
    found("promtool")
    subprocess.run(
        [sys.executable, "-m", "jepsen.drills", "--out", tmp_path, "holder-hangs"], check=True
    )
    assert "coterie locks revoke stock" in (tmp_path / "index.html").read_text()
