"""The workload of temporary sessions must detect planted bugs within a few seeds."""

from __future__ import annotations

import pytest

from coterie.machine.kernel.deadlines import Deadlines
from coterie.machine.temporary import TemporarySessions
from tests.simulation.planted import Plant, assert_detected

pytestmark = [pytest.mark.usefixtures("quiet"), pytest.mark.long]


def a_grant_gets_less_than_its_ttl(monkeypatch: pytest.MonkeyPatch) -> None:
    advance = Deadlines.advance
    monkeypatch.setattr(Deadlines, "advance", lambda *args: advance(*args[:-1], args[-1] - 900))


def the_deadline_of_the_wait_stays(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Deadlines, "advance", lambda *_: None)


def the_session_outlasts_its_grant(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(TemporarySessions, "settle", lambda self, name: None)


@pytest.mark.parametrize(
    ("plant", "law"),
    [
        (a_grant_gets_less_than_its_ttl, "a lease ends before its session"),
        (the_deadline_of_the_wait_stays, "sessions end in time"),
        (the_session_outlasts_its_grant, "sessions end in time"),
    ],
)
def test_a_planted_bug_is_detected(plant: Plant, law: str, monkeypatch: pytest.MonkeyPatch) -> None:
    plant(monkeypatch)
    assert_detected("temporary", {law})
