"""The workload of temporary sessions must detect planted bugs within a few seeds."""

from __future__ import annotations

from functools import partial
from typing import Any

import pytest

from coterie.api.locks import AcquireLock
from coterie.api.schema.base import Command
from coterie.api.sessions import ChangeTtl
from coterie.machine.kernel.core import Core
from coterie.machine.repeats import Repeats
from coterie.machine.temporary import TemporarySessions
from tests.simulation.planted import Plant, assert_detected

pytestmark = [pytest.mark.usefixtures("quiet"), pytest.mark.long]


def a_repeat_does_not_renew(kind: type[Command], monkeypatch: pytest.MonkeyPatch) -> None:
    answer = Repeats.answer

    def stored(self: Repeats, command: Command, request: Any, first: Any, age_ms: int) -> Any:
        return first if type(command) is kind else answer(self, command, request, first, age_ms)

    monkeypatch.setattr(Repeats, "answer", stored)


def the_deadline_of_the_wait_stays(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Core, "shorten", lambda self, session: None)


def the_session_outlasts_its_grant(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(TemporarySessions, "settle", lambda self, name: None)


@pytest.mark.parametrize(
    ("plant", "law"),
    [
        (partial(a_repeat_does_not_renew, AcquireLock), "a lease ends before its session"),
        (partial(a_repeat_does_not_renew, ChangeTtl), "a lease ends before its session"),
        (the_deadline_of_the_wait_stays, "sessions end in time"),
        (the_session_outlasts_its_grant, "sessions end in time"),
    ],
)
def test_a_planted_bug_is_detected(plant: Plant, law: str, monkeypatch: pytest.MonkeyPatch) -> None:
    plant(monkeypatch)
    assert_detected("temporary", {law})
