"""Fixes that can be undone, to show that the drills can fail. They affect only nodes in this process."""

from __future__ import annotations

from functools import partial
from typing import Final, NamedTuple

from coterie.machine.primitives.jobs import failures
from coterie.machine.primitives.jobs.health import Health
from coterie.machine.primitives.schedules.runs import Runs
from jepsen.zoo.bug import Patch, edited, replaced


class Fix(NamedTuple):
    """A rule, the patch that undoes it, and the check of a drill that must then fail."""

    rule: str
    undo: Patch
    drill: str
    check: str


FIXES: Final = {
    "failing-tube": Fix(
        "a tube whose jobs keep failing has a warning before they are given up",
        partial(replaced, Health, is_failing=False),
        "bad-deployment",
        "notices",
    ),
    "schedule-backoff": Fix(
        "the next due time of a schedule ends the backoff of its run",
        partial(edited, Runs, "fire", ("job.state == RETRYING", "False")),
        "database-down",
        "recovers",
    ),
    "killer-given-up": Fix(
        "a job that keeps killing its workers is given up after six deaths",
        partial(edited, failures, "is_exhausted", (" or past.deaths >= DEATHS_MAX", "")),
        "killer-job",
        "contains",
    ),
}
