"""The table of `decide`: what becomes of a job after each end of its function."""

from __future__ import annotations

import itertools
from typing import Any, get_args

import pytest

from coterie.client.leases.holds import Reason, lock_lost
from coterie.client.workers.decisions import Ended, How, Rules, decide, ended_by
from coterie.errors import Definite, NoLeader, PutIncomplete, Refused, Timeout

LOST = lock_lost("lock", "report", 7, "it was revoked")
REFUSED = Refused("it is held", code="lock_held", status=409, reason={})
RETURNED, INCOMPLETE, SKIPPED = Ended("returned"), Ended("incomplete"), Ended("skipped")
RAISED, EXITED = Ended("raised", KeyError()), Ended("exited", SystemExit())
HINDERED, UNREPEATABLE = Ended("hindered", LOST), Ended("unrepeatable", ValueError())
UNLISTED, UNKNOWN = RAISED._replace(is_listed=False), HINDERED._replace(waits_ms=1)

ANY, LAST, ENDLESS = Rules(), Rules(is_last=True), Rules(is_endless=True)
NO_RETRY, NO_RERUN = Rules(has_retry=False), Rules(has_rerun=False)
STOPPING, NOT_HELD = {"is_stopping": True}, {"state": "lost"}

TABLE: list[tuple[Ended, Rules, Reason | None, dict[str, Any], str]] = [
    (RETURNED, ANY, None, {}, "done"),
    (RETURNED, ANY, "limit", {}, "done"),
    (RETURNED, ANY, "cancel", {}, "done"),
    (RETURNED, ANY, "loss", NOT_HELD, "done"),
    (RETURNED, ENDLESS, None, STOPPING, "done"),
    (RETURNED, ENDLESS, "stop", STOPPING, "release"),
    (RETURNED, ENDLESS, "limit", {}, "retry"),
    (RETURNED, ENDLESS, "loss", NOT_HELD, "release"),
    (RETURNED, ENDLESS, "limit", {"state": "free"}, "done"),
    (INCOMPLETE, ANY, None, {}, "release"),
    (INCOMPLETE, ANY, "stop", STOPPING, "release"),
    (INCOMPLETE, ANY, "cancel", {}, "cancelled"),
    (INCOMPLETE, ANY, "limit", STOPPING, "retry"),
    (SKIPPED, ANY, None, {}, "release"),
    (SKIPPED, LAST, "limit", {}, "release"),
    (RAISED, ANY, None, {}, "retry"),
    (RAISED._replace(is_listed=True), ANY, None, {}, "retry"),
    (UNLISTED, ANY, None, {}, "give up"),
    (RAISED, NO_RETRY, None, {}, "give up"),
    (RAISED, LAST, None, {}, "give up"),
    (RAISED, LAST, None, NOT_HELD, "give up"),
    (RAISED, LAST, None, STOPPING, "release"),
    (RAISED, LAST, "loss", NOT_HELD, "release"),
    (RAISED, LAST, "cancel", {}, "cancelled"),
    (UNLISTED, ANY, "limit", STOPPING, "retry"),
    (RAISED, NO_RETRY, "limit", STOPPING, "give up"),
    (EXITED, ANY, None, STOPPING, "retry"),
    (EXITED._replace(is_listed=False), ANY, None, STOPPING, "give up"),
    (HINDERED._replace(is_listed=False), ANY, None, {}, "retry"),
    (HINDERED._replace(is_listed=True), NO_RERUN, None, {}, "retry"),
    (HINDERED, NO_RERUN, None, {}, "give up"),
    (HINDERED, NO_RETRY, "limit", {}, "give up"),
    (UNKNOWN, NO_RERUN, None, {}, "retry"),
    (UNKNOWN, LAST, None, {}, "give up"),
    (HINDERED, NO_RETRY, None, {}, "retry"),
    (HINDERED, LAST, None, {}, "give up"),
    (HINDERED, ANY, None, STOPPING, "release"),
    (UNREPEATABLE, ANY, None, {}, "give up"),
    (UNREPEATABLE, ANY, "stop", STOPPING, "give up"),
]


@pytest.mark.parametrize(("ended", "rules", "reason", "facts", "decision"), TABLE)
def test_the_table(
    ended: Ended, rules: Rules, reason: Reason | None, facts: dict[str, Any], decision: str
) -> None:
    assert decide(ended, rules, reason, **facts) == decision


def test_the_table_has_each_end() -> None:
    assert {row[0].how for row in TABLE} == set(get_args(How))


def test_only_a_return_is_done_and_only_an_error_or_a_limit_is_a_failure() -> None:
    ends, rules = ({row[at] for row in TABLE} for at in (0, 1))
    reasons, flags = (None, *get_args(Reason)), (False, True)
    for ended, own, reason, stops, state in itertools.product(
        ends, rules, reasons, flags, ("held", "lost", "free")
    ):
        decision = decide(ended, own, reason, is_stopping=stops, state=state)
        assert decision != "done" or ended.how == "returned"
        assert decision not in {"retry", "give up"} or ended.error or reason == "limit"


@pytest.mark.parametrize(
    ("error", "how"),
    [
        (KeyError(), "raised"),
        (LOST, "hindered"),
        (NoLeader("down"), "hindered"),
        (PutIncomplete([None, Timeout("late")]), "hindered"),
        (REFUSED, "raised"),
        (PutIncomplete([REFUSED, Definite("not sent")]), "raised"),
        (ExceptionGroup("", [KeyError()]), "raised"),
        (ExceptionGroup("", [KeyError(), ExceptionGroup("", [LOST])]), "hindered"),
    ],
)
def test_a_lost_lock_or_an_outage_is_not_the_fault_of_its_function(
    error: Exception, how: str
) -> None:
    assert ended_by(error).how == how
