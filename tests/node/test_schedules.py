"""Schedules: intervals and cron expressions, daylight saving time, and missed due times."""

from __future__ import annotations

from datetime import UTC, datetime
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from coterie.api.cron import ALIASES, parse_cron
from coterie.api.limits import WALL_MS_MAX
from coterie.api.schedules import SKIP, DueTimeRequest, SetDueTime, Timing
from coterie.node.schedules import (
    MISSED_COUNTED_MAX,
    NextDueTime,
    _own_window_ms,
    answer,
    following,
    jitter,
)

MINUTE, HOUR, DAY = 60_000, 3_600_000, 86_400_000
BERLIN = "Europe/Berlin"


def every(every_ms: int, start_ms: int = 0, catchup_ms: int = MINUTE) -> Timing:
    """Create an interval."""
    return Timing(every_ms, start_ms, "", "", SKIP, catchup_ms, 0)


def cron(text: str, timezone: str = "UTC", catchup_ms: int = MINUTE) -> Timing:
    """Create a cron schedule."""
    return Timing(0, 0, text, timezone, SKIP, catchup_ms, 0)


def ms(text: str) -> int:
    """Convert an ISO time to milliseconds since 1970."""
    return round(datetime.fromisoformat(text).timestamp() * 1000)


def due_times(schedule: Timing, after: str, count: int) -> list[str]:
    """Return the next due times in UTC, each computed from the previous one."""
    found: list[str] = []
    after_ms = ms(after)
    for _ in range(count):
        due_at_ms, missed = following(schedule, after_ms, after_ms)
        assert due_at_ms is not None
        assert missed == 0
        found.append(datetime.fromtimestamp(due_at_ms / 1000, UTC).strftime("%d %H:%M"))
        after_ms = due_at_ms
    return found


class TestInterval:
    def test_due_times_are_multiples_since_1970(self) -> None:
        """A due time every five minutes is at :00, :05, and so on, whenever the schedule was created."""
        assert due_times(every(5 * MINUTE), "2026-03-01T10:03:00Z", 2) == ["01 10:05", "01 10:10"]

    def test_due_times_follow_from_the_start(self) -> None:
        """The first due time is the start, in the past or in the future."""
        start_ms = ms("2026-03-01T10:01:00Z")
        schedule = every(HOUR, start_ms)
        assert due_times(schedule, "2026-03-01T09:00:00Z", 2) == ["01 10:01", "01 11:01"]
        assert due_times(schedule, "2026-03-01T12:01:00Z", 1) == ["01 13:01"]

    def test_due_times_too_late_are_missed_in_one_step(self) -> None:
        """Only due times within the catch-up window run."""
        schedule = every(1_000, catchup_ms=2_500)
        assert following(schedule, 10_000, 20_000) == NextDueTime(18_000, 7)
        assert following(schedule, 10_000, 13_500) == NextDueTime(11_000, 0)
        assert following(schedule, 10_000, 13_501) == NextDueTime(12_000, 1)

    def test_ends_with_the_last_year(self) -> None:
        """Due times end with the year 9999."""
        assert following(every(DAY), WALL_MS_MAX - 1, 0).due_at_ms is None

    @given(
        st.integers(1, 10**7), st.integers(0, 10**10), st.integers(0, 10**10), st.integers(0, 10**7)
    )
    def test_due_times_rise_and_none_is_left_out(
        self, every_ms: int, after_ms: int, ahead_ms: int, catchup_ms: int
    ) -> None:
        """The number of missed due times equals those before the window."""
        every_ms = max(every_ms, ahead_ms // 500)
        schedule, wall_ms = every(every_ms, 0, catchup_ms), after_ms + ahead_ms
        due_at_ms, missed = following(schedule, after_ms, wall_ms)
        assert due_at_ms is not None
        first = after_ms // every_ms + 1
        slow = [n * every_ms for n in range(first, first + 600)]
        late = [
            due_time
            for due_time in slow
            if due_time < wall_ms - (catchup_ms or max(every_ms, MINUTE))
        ]
        assert missed == len(late)
        assert due_at_ms == slow[len(late)]


class TestCatchup:
    @pytest.mark.parametrize(
        ("schedule", "window_ms"),
        [
            (every(1_000), MINUTE),
            (every(HOUR), HOUR),
            (every(30 * DAY), DAY),
            (cron("30 2 * * *", BERLIN), DAY),
            (cron("*/5 8-18 * * MON-FRI"), 5 * MINUTE),
            (cron("0 0 29 2 *"), DAY),
            (cron("*/10 * * * * *"), MINUTE),
        ],
    )
    def test_a_due_time_is_made_up_for_until_the_next_one(
        self, schedule: Timing, window_ms: int
    ) -> None:
        """At least for a minute, and at most for a day."""
        schedule = replace(schedule, catchup_ms=0)
        first_ms = following(schedule, 0, 0).due_at_ms
        assert first_ms is not None
        assert (schedule.window_ms or _own_window_ms(schedule, first_ms)) == window_ms


class TestCron:
    @pytest.mark.parametrize("alias", ALIASES)
    def test_names_of_common_crons_are_crons(self, alias: str) -> None:
        """An unknown one lists the others."""
        assert parse_cron(alias).cron == ALIASES[alias]
        with pytest.raises(ValueError, match="cron: .* is unknown; use one of @yearly"):
            parse_cron(f"{alias}s")

    def test_due_times_are_by_the_clock_of_the_zone(self) -> None:
        """Half past eight in Berlin is half past seven in UTC, in winter."""
        assert due_times(cron("30 8 * * MON-FRI", BERLIN), "2026-01-02T12:00:00Z", 2) == [
            "05 07:30",
            "06 07:30",
        ]

    def test_a_time_in_the_gap_runs_at_its_end(self) -> None:
        """29 March 2026: 02:30 does not exist, so the due time is at 03:00 summer time, once."""
        assert due_times(cron("30 2 * * *", BERLIN), "2026-03-28T00:00:00Z", 3) == [
            "28 01:30",
            "29 01:00",
            "30 00:30",
        ]

    def test_a_fixed_time_in_the_repeated_hour_runs_once(self) -> None:
        """25 October 2026: 02:30 occurs twice, and only the first one counts."""
        schedule = cron("30 2 * * *", BERLIN)
        assert due_times(schedule, "2026-10-24T12:00:00Z", 2) == ["25 00:30", "26 01:30"]
        assert due_times(schedule, "2026-10-25T01:15:00Z", 1) == ["26 01:30"]

    def test_every_hour_is_every_hour_of_real_time(self) -> None:
        """There is neither a gap nor a duplicate."""
        schedule = cron("0 * * * *", BERLIN)
        spring = due_times(schedule, "2026-03-28T23:30:00Z", 4)
        assert spring == ["29 00:00", "29 01:00", "29 02:00", "29 03:00"]
        autumn = due_times(schedule, "2026-10-24T22:30:00Z", 4)
        assert autumn == ["24 23:00", "25 00:00", "25 01:00", "25 02:00"]

    @pytest.mark.parametrize(
        ("text", "spring", "autumn"),
        [
            ("0 30 2 * * *", ["29 01:00", "30 00:30"], ["25 00:30", "26 01:30"]),
            ("*/30 30 2 * * *", ["29 01:00", "30 00:30"], ["25 00:30", "25 00:30", "26 01:30"]),
            ("0 0,30 2,3 * * *", ["29 01:00", "29 01:30"], ["25 00:00", "25 00:30", "25 02:00"]),
            ("0 0 * * * *", ["29 00:00", "29 01:00"], ["25 00:00", "25 01:00", "25 02:00"]),
            ("0 */30 2 * * *", ["30 00:00"], ["25 00:00", "25 00:30", "25 01:00", "25 01:30"]),
        ],
    )
    def test_only_hour_and_minute_select_the_rule_for_daylight_saving(
        self, text: str, spring: list[str], autumn: list[str]
    ) -> None:
        """So six fields behave as the last five of them do."""
        schedule = cron(text, BERLIN)
        assert due_times(schedule, "2026-03-28T23:30:00Z", len(spring)) == spring
        assert due_times(schedule, "2026-10-24T23:30:00Z", len(autumn)) == autumn

    def test_a_second_in_the_gap_runs_at_its_end(self) -> None:
        after_ms = ms("2026-03-29T00:00:00Z")
        assert following(cron("15 30 2 * * *", BERLIN), after_ms, after_ms) == (after_ms + HOUR, 0)

    def test_a_step_does_not_extend_a_range_of_one_value(self) -> None:
        assert due_times(cron("0 0 1-1/3 * *"), "2026-01-01T12:00:00Z", 1) == ["01 00:00"]

    def test_six_fields_have_seconds_in_front(self) -> None:
        """For several due times in a minute."""
        assert following(cron("*/10 * * * * *"), 5_000, 5_000) == NextDueTime(10_000, 0)

    def test_due_times_too_late_are_missed_in_one_step(self) -> None:
        """They are counted, and the first one within the window is next."""
        after_ms = ms("2026-01-01T00:00:00Z")
        schedule = cron("0 * * * *", catchup_ms=90 * MINUTE)
        assert following(schedule, after_ms, after_ms + 10 * HOUR) == NextDueTime(
            after_ms + 9 * HOUR, 8
        )

    def test_a_long_time_is_passed_over(self) -> None:
        """Only some of the missed minutes of a year are counted."""
        after_ms = ms("2025-01-01T00:00:00Z")
        wall_ms = ms("2026-01-01T00:00:30Z")
        assert following(cron("* * * * *"), after_ms, wall_ms) == NextDueTime(
            ms("2026-01-01T00:00:00Z"), MISSED_COUNTED_MAX
        )

    def test_a_date_that_never_comes_has_no_due_time(self) -> None:
        """Due times end with the last supported year."""
        assert following(cron("0 0 1 1 *"), WALL_MS_MAX - DAY, 0).due_at_ms is None

    @given(st.integers(ms("2026-01-01T00:00:00Z"), ms("2027-01-01T00:00:00Z")))
    def test_due_times_increase_in_every_time_zone(self, after_ms: int) -> None:
        """Each due time is after the given time, also when clocks change."""
        for text in ("*/20 * * * *", "30 2 * * *", "15,45 1-3 * * *"):
            found = [after_ms]
            for _ in range(4):
                due_at_ms, _ = following(cron(text, BERLIN), found[-1], found[-1])
                assert due_at_ms is not None
                found.append(due_at_ms)
            assert all(a < b for a, b in pairwise(found))


class TestCheck:
    @pytest.mark.parametrize(
        "text",
        ["", "* * *", "60 * * * *", "0 0 30 2 *", "a b c d e", "0 0 * * MON#9", "-1 * * * *"],
    )
    def test_refuses_a_cron_without_sense(self, text: str) -> None:
        """The message contains the expression and an example."""
        with pytest.raises(ValueError, match="cron: .* is not a valid cron expression"):
            parse_cron(text)
        with pytest.raises(ValueError, match="cron"):
            following(cron(text), 0, 0)

    @pytest.mark.parametrize("zone", ["", "Europe", "Mars/Olympus", "../etc/passwd", "UTC\x00"])
    def test_refuses_an_unknown_zone(self, zone: str) -> None:
        """A path is not a time zone either."""
        with pytest.raises(ValueError, match="timezone: .* is not a known time zone"):
            parse_cron("* * * * *", zone)

    @pytest.mark.parametrize(
        "text", ["0 12 * JAN,jul SUN", "0 0 L * *", "0 0 LW * *", "0 0 * * 5L"]
    )
    def test_takes_names_and_last_days(self, text: str) -> None:
        """Supported by cronsim in addition to numbers."""
        parse_cron(text, BERLIN)


class TestAnswer:
    def test_answers_under_the_revision_of_the_question(self) -> None:
        """The state machine accepts no other revision."""
        wanted = DueTimeRequest("t", 7, every(1_000), 5_000)
        assert answer(wanted, 5_100) == SetDueTime("t", 7, 6_000, wall_ms=5_100)

    def test_jitter_is_the_same_for_the_same_due_time(self) -> None:
        """It is derived from the names: two leaders agree, and two tasks or due times usually differ."""
        schedule = replace(every(HOUR), jitter_ms=600_000)
        wanted = DueTimeRequest("t", 7, schedule, 0)
        drawn = [jitter(wanted, due_time * HOUR) for due_time in range(50)]
        again = wanted._replace(revision=9, after_ms=5)
        assert drawn == [jitter(again, due_time * HOUR) for due_time in range(50)]
        assert len(set(drawn)) > 45
        assert all(0 <= one <= 600_000 for one in drawn)
        assert jitter(wanted._replace(name="u"), 0) != drawn[0]
        assert answer(wanted, 0).jitter_ms == drawn[1]

    def test_a_due_time_within_its_jitter_is_not_too_late(self) -> None:
        """It may still become due."""
        schedule = replace(every(1_000, catchup_ms=500), jitter_ms=5_000)
        assert following(schedule, 10_000, 16_000) == NextDueTime(11_000, 0)
