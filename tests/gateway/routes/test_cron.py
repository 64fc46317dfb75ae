"""Cron expressions as users of other schedulers write them, and their catch-up windows."""

from __future__ import annotations

import pytest

from coterie.api.cron import parse_cron
from coterie.api.schedules import DueTimeRequest
from coterie.node.schedules import MISSED_COUNTED_MAX, answer, following
from coterie.testing.local_node import LocalNode
from tests.gateway.conftest import Api, MakeApi
from tests.gateway.routes.test_schedules import schedule

MINUTE, HOUR, DAY = 60_000, 3_600_000, 86_400_000


@pytest.mark.parametrize(
    ("text", "cron", "zone"),
    [
        ("0 9 ? * SAT-SUN", "0 9 * * 6,0", "UTC"),
        ("0 22-2/2 * Nov-Mar ?", "0 22,0,2 * 11,12,1,2,3 *", "UTC"),
        ("0 0 * * 7-2,FRI", "0 0 * * 0,1,2,FRI", "UTC"),
        ("CRON_TZ=Asia/Tokyo @daily", "0 0 * * *", "Asia/Tokyo"),
    ],
)
def test_other_forms_are_stored_as_plain_cron(text: str, cron: str, zone: str) -> None:
    """A leader of an earlier version must be able to compute the due times."""
    timing = parse_cron(text)
    assert (timing.cron, timing.timezone) == (cron, zone)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("0 1,24 * * *", 'invalid hour "24"; expected 0-23'),
        ("61 0 1 * * *", 'invalid second "61"'),
        ("0 0 * * SAT-SON", 'invalid day of week "SAT-SON"'),
        ("0 22-2/0 * * *", 'invalid hour "22-2/0"'),
        ("0 0 30 2 *", 'day of month "30" does not exist in month "2"'),
        ("* * *", "it has 3 fields"),
        ("30-29 * * * *", "more than 100 characters"),
        ("CRON_TZ=Asia/Tokyo 0 0 * * *", 'timezone: "UTC" differs from "Asia/Tokyo"'),
    ],
)
def test_errors_name_the_field_and_the_value(text: str, message: str) -> None:
    """Of a list, only the invalid item."""
    with pytest.raises(ValueError, match=message):
        parse_cron(text, "UTC")


@pytest.mark.parametrize(("window", "fired"), [({}, 1), ({"catchup_window": "5m"}, 0)])
async def test_each_due_time_has_its_own_catchup_window(
    make_api: MakeApi, window: dict[str, str], fired: int
) -> None:
    """An outage from 3:01 to 9:00 does not lose the run of 3:05, unless the window is set."""
    node = LocalNode(wall_ms=DAY + 3 * HOUR + MINUTE)
    api = await make_api(node)
    await schedule(api, cron="0,5 3 * * *", **window)
    node.pass_without_leader(6 * HOUR)
    shown = (await api.get("/v1/schedules/a")).body
    assert (shown["fired"], shown["missed"]) == (fired, 1 - fired)


def test_the_leader_finds_the_last_due_time_after_an_outage() -> None:
    """Also if there are too many missed due times to count."""
    timing = parse_cron("0,5 3 * * *")
    due_time = answer(DueTimeRequest("a", 1, timing, 0), 9 * HOUR)
    assert (due_time.due_at_ms, due_time.missed, due_time.catchup_ms) == (
        3 * HOUR + 5 * MINUTE,
        1,
        DAY - 5 * MINUTE,
    )
    late = following(timing, 0, 900 * DAY + 9 * HOUR)
    assert late == (900 * DAY + 3 * HOUR + 5 * MINUTE, MISSED_COUNTED_MAX)


async def test_the_cron_expressions_of_a_batch_have_a_limited_length(api: Api) -> None:
    """Otherwise, parsing them would stop the node for seconds."""
    crons = (f"{minute} 0 * * " + "1," * 44 + "1" for minute in range(60))
    puts = [{"call": "PUT /v1/schedules/a", "cron": cron} for cron in crons]
    got = await api.post("/v1/batch", {"commands": puts})
    assert (got.status, got.body["field"]) == (400, "commands")
