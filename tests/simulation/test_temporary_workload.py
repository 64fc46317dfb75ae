"""The workload of temporary sessions must detect planted bugs within a few seeds."""

from __future__ import annotations

import pytest

from coterie.api.schema.base import Outcome
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.deadlines import SESSION_ENDS, Deadlines
from coterie.machine.kernel.waits import QueueEntry
from coterie.machine.temporary import TemporarySessions
from tests.simulation.planted import Plant, assert_detected

pytestmark = [pytest.mark.usefixtures("quiet"), pytest.mark.long]


def a_grant_gets_less_than_its_ttl(monkeypatch: pytest.MonkeyPatch) -> None:
    grant = Core.grant

    def too_short(core: Core, entry: QueueEntry, outcome: Outcome) -> None:
        grant(core, entry, outcome)
        if (session := core.sessions.get(entry.session or "")) and session.is_temporary:
            core.expiries.advance(SESSION_ENDS, session.token, session, session.deadline_ms - 900)

    monkeypatch.setattr(Core, "grant", too_short)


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
