"""The checker of semaphores must detect planted bugs, and report the right rule."""

from __future__ import annotations

from typing import Any

import pytest

from coterie.api.semaphores import AcquireSemaphore, DeleteSemaphore, ReleaseSemaphore, SetSemaphore
from coterie.api.sessions import CloseSession
from coterie.machine.kernel.core import Core
from coterie.machine.primitives.semaphores import Semaphore, Semaphores
from jepsen.simulation.workloads.semaphores import SEMAPHORES, SemaphoreChecker
from tests.simulation import test_timeline

DOCK, PIER = SEMAPHORES


class Bench(test_timeline.Bench):
    """A timeline with the checker of semaphores."""

    def __init__(self) -> None:
        super().__init__(SemaphoreChecker)

    def acquire(self, session: str, units: int = 1, wait_ms: int = 0) -> Any:
        """Acquire units of the semaphore "dock", and return the outcome."""
        return self.outcome(self.do(AcquireSemaphore(session, DOCK, units, 0, wait_ms)))


def script(bench: Bench) -> None:
    """Acquire, wait, release, resize and delete, many of them in one entry."""
    bench.do(SetSemaphore(DOCK, 3))
    a, b, c = bench.open(), bench.open(), bench.open()
    grant = bench.acquire(a, 2)
    bench.acquire(b, 2, wait_ms=60_000)
    bench.acquire(c)
    bench.acquire(c, 1, wait_ms=60_000)
    bench.do(ReleaseSemaphore(a, DOCK, grant.token))
    bench.do(SetSemaphore(DOCK, 1))
    bench.commit(
        bench.ask(SetSemaphore(PIER, 1)),
        bench.ask(AcquireSemaphore(a, PIER)),
        bench.ask(AcquireSemaphore(c, PIER, wait_ms=500)),
        bench.ask(CloseSession(a)),
        bench.ask(CloseSession(b)),
        bench.ask(SetSemaphore(PIER, 0)),
    )
    bench.do(CloseSession(c))
    bench.do(DeleteSemaphore(DOCK))


def test_a_valid_history_is_accepted() -> None:
    bench = Bench()
    script(bench)
    assert bench.violations == []


def test_too_many_units_are_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Semaphore, "fits", lambda self, units: self.held + units <= self.limit + 1)
    bench = Bench()
    script(bench)
    assert "capacity" in bench.violations


def test_barging_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    """A small request is granted before an earlier one."""
    monkeypatch.setattr(Semaphore, "rank", lambda *_: 0)
    bench = Bench()
    script(bench)
    assert "no barging" in bench.violations


def test_units_that_outlive_their_session_are_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Semaphores, "free", lambda *_: None)
    bench = Bench()
    script(bench)
    assert "no orphaned grants" in bench.violations


def test_a_grant_without_an_outcome_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    def grant(core: Core, entry: Any, _: Any) -> None:
        core.sessions.get(entry.session).remove_wait(entry)  # type: ignore[union-attr]
        for wait in entry.waits.values():
            core._unpark(wait)

    monkeypatch.setattr(Core, "grant", grant)
    bench = Bench()
    bench.do(SetSemaphore(DOCK, 1))
    first = bench.acquire(bench.open())
    bench.acquire(bench.open(), wait_ms=60_000)
    bench.do(ReleaseSemaphore(first.session, DOCK, first.token))
    assert "grants are told" in bench.violations


def test_a_lost_limit_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    bench = Bench()
    bench.do(SetSemaphore(DOCK, 3))
    monkeypatch.setattr(bench.timeline.machine.semaphores._by_name[DOCK], "limit", 2)
    bench.commit()
    assert bench.violations == ["semaphores"]
