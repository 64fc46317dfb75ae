"""Semaphores: limits, order, resizing, refusals."""

from __future__ import annotations

import pytest

from coterie.api import limits
from coterie.api.schema.base import (
    SESSION_OBJECTS,
    Abandon,
    Abandoned,
    NotHolder,
    Queued,
    QueueFull,
    SessionExpired,
    SessionNotFound,
    StaleToken,
    Withdrawn,
)
from coterie.api.semaphores import (
    AcquireSemaphore,
    ReleaseSemaphore,
    SemaphoreFull,
    SemaphoreNotFound,
    SemaphoreSet,
    SemaphoreTooSmall,
    SetSemaphore,
    UnitsGranted,
    UnitsReleased,
)
from coterie.api.sessions import CloseSession, SessionClosed
from coterie.machine.kernel.primitive import Blocker
from coterie.machine.machine import Machine
from tests.machine.drive import Drive, listed
from tests.machine.primitives.semaphore_model import view_of
from tests.machine.snapshots import load_checked, plain, reloaded


def ask(session: str, units: int = 1, wait_ms: int = 0, priority: int = 0) -> AcquireSemaphore:
    """Acquire units of the semaphore "dock"."""
    return AcquireSemaphore(session, "dock", units, priority, wait_ms)


def dock(limit: int, sessions: int = 3) -> tuple[Drive, list[str]]:
    """Return a state machine with a semaphore and several sessions. The first token is 10."""
    drive = Drive()
    drive.ask(SetSemaphore("dock", limit))
    ids = drive.open(*[10_000] * sessions)
    while drive.machine.index < 9:
        drive.at(0)
    return drive, ids


class TestSet:
    def test_a_higher_limit_grants_waiters(self) -> None:
        """In order and in the same entry."""
        drive, (a, b, c) = dock(1)
        drive.ask(ask(a), ask(b, wait_ms=500), ask(c, wait_ms=500))
        assert drive.ask(SetSemaphore("dock", 2)) == [
            SemaphoreSet(
                "dock",
                limit=2,
                created=False,
                previous_limit=1,
                held=1,
                holder_count=1,
                queue_length=2,
            ),
            UnitsGranted("dock", b, token=11, units=1),
        ]

    def test_a_lower_limit_does_not_revoke_grants(self) -> None:
        """New grants start when enough units were released."""
        drive, (a, b, c) = dock(3)
        drive.ask(ask(a, 2), ask(b, 1))
        assert drive.one(SetSemaphore("dock", 1)) == SemaphoreSet(
            "dock", limit=1, created=False, previous_limit=3, held=3, holder_count=2, queue_length=0
        )
        assert drive.one(ask(c, wait_ms=500)) == Queued("dock", 1)
        assert drive.ask(ReleaseSemaphore(a, "dock", 10)) == [UnitsReleased("dock", 2)]
        assert drive.ask(ReleaseSemaphore(b, "dock", 11)) == [
            UnitsReleased("dock", 1),
            UnitsGranted("dock", c, token=14, units=1),
        ]

    def test_a_limit_of_zero_closes_a_semaphore(self) -> None:
        """Waiters remain until it is opened."""
        drive, (a, b, _) = dock(0)
        assert drive.one(ask(a)) == SemaphoreFull(
            "dock",
            units=1,
            held=0,
            limit=0,
            holders=0,
            holder=None,
            held_for_ms=0,
            holder_token=None,
            queue_length=0,
            position=1,
        )
        assert drive.one(ask(b, 5, wait_ms=500)) == Queued("dock", 1)
        assert drive.ask(SetSemaphore("dock", 5))[1:] == [
            UnitsGranted("dock", b, token=12, units=5)
        ]

    def test_a_waiter_above_a_new_limit_is_refused(self) -> None:
        """When it is the first one, because it would block the others."""
        drive, (a, b, c) = dock(3)
        drive.ask(ask(a), ask(b, 3, wait_ms=500), ask(c, wait_ms=500))
        assert drive.ask(SetSemaphore("dock", 2)) == [
            SemaphoreSet(
                "dock",
                limit=2,
                created=False,
                previous_limit=3,
                held=1,
                holder_count=1,
                queue_length=2,
            ),
            SemaphoreTooSmall("dock", units=3, limit=2),
            UnitsGranted("dock", c, token=11, units=1),
        ]

    def test_the_number_of_semaphores_is_limited(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """Existing ones can be resized."""
        monkeypatch.setattr(limits, "SEMAPHORES_MAX", 1)
        drive, _ = dock(1)
        assert drive.one(SetSemaphore("pier", 1)) == QueueFull("semaphores", 1)
        assert isinstance(drive.one(SetSemaphore("dock", 2)), SemaphoreSet)


class TestPartOfAGrant:
    def test_release_more_units_than_held(self) -> None:
        """All are released."""
        drive, (a, b, *_) = dock(3)
        drive.ask(ask(a, 2), ask(b, 1))
        assert drive.one(ReleaseSemaphore(a, "dock", 10, units=9)) == UnitsReleased("dock", 2)
        assert drive.one(ReleaseSemaphore(a, "dock", 10, units=1)) == StaleToken(
            "dock", token=10, current_token=11, kind="semaphore"
        )

    def test_remaining_units_end_with_the_session(self) -> None:
        drive, (a, *_) = dock(3)
        drive.ask(ask(a, 3))
        drive.ask(ReleaseSemaphore(a, "dock", 10, units=2))
        drive.ask(CloseSession(a))
        assert drive.machine.semaphores.view("dock", 0) == view_of("dock", 3, 0)


class TestAcquire:
    def test_each_acquire_is_a_new_grant(self) -> None:
        """With its own token."""
        drive, (a, *_) = dock(3)
        assert drive.ask(ask(a), ask(a, 2)) == [
            UnitsGranted("dock", a, token=10, units=1),
            UnitsGranted("dock", a, token=11, units=2),
        ]
        assert drive.one(ReleaseSemaphore(a, "dock", 10)) == UnitsReleased("dock", 1)
        assert drive.machine.semaphores.view("dock", 0) == view_of("dock", 3, 2, ((a, 11, 2, 0),))

    def test_the_first_waiter_blocks_smaller_requests(self) -> None:
        drive, (a, b, c) = dock(3)
        drive.ask(ask(a, 2), ask(b, 2, wait_ms=500))
        assert drive.one(ask(c, 1, wait_ms=500)) == Queued("dock", 2)
        assert drive.ask(ReleaseSemaphore(a, "dock", 10)) == [
            UnitsReleased("dock", 2),
            UnitsGranted("dock", b, token=12, units=2),
            UnitsGranted("dock", c, token=13, units=1),
        ]

    def test_priorities(self) -> None:
        """Smaller numbers first, then in order of arrival."""
        drive, (a, b, c) = dock(3)
        drive.ask(ask(a, 2), ask(b, 2, wait_ms=500))
        assert drive.one(ask(c, 1, priority=-1)) == UnitsGranted("dock", c, token=11, units=1)
        assert drive.one(ask(a, 1, wait_ms=500, priority=-2)) == Queued("dock", 1)

    def test_limits(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """Objects of a session, grants, waiters, and waiting requests."""
        drive, (a, b, c) = dock(5)
        drive.ask(ask(a))
        monkeypatch.setattr(limits, "OWNED_PER_SESSION_MAX", 1)
        assert drive.one(ask(a)) == QueueFull(SESSION_OBJECTS, 1)
        monkeypatch.setattr(limits, "OWNED_PER_SESSION_MAX", 9)
        monkeypatch.setattr(limits, "GRANTS_PER_SEMAPHORE_MAX", 1)
        assert drive.one(ask(b)) == QueueFull("grants of a semaphore", 1)
        monkeypatch.setattr(limits, "GRANTS_PER_SEMAPHORE_MAX", 9)
        drive.ask(ask(b, 5, wait_ms=500))
        monkeypatch.setattr(limits, "WAITERS_PER_SEMAPHORE_MAX", 1)
        assert drive.one(ask(c, wait_ms=500)) == QueueFull("waiters of a semaphore", 1)
        monkeypatch.setattr(limits, "WAITERS_PER_SEMAPHORE_MAX", 9)
        monkeypatch.setattr(limits, "PARKED_MAX", 1)
        assert drive.one(ask(c, wait_ms=500)) == QueueFull("parked requests", 1)

    def test_the_limit_of_grants_applies_to_waiters(self, monkeypatch: pytest.MonkeyPatch) -> None:
        drive, (a, b, c) = dock(2)
        drive.ask(ask(a), ask(b), ask(c, 2, wait_ms=500))
        monkeypatch.setattr(limits, "GRANTS_PER_SEMAPHORE_MAX", 2)
        assert drive.ask(SetSemaphore("dock", 9))[1:] == []
        assert drive.ask(ReleaseSemaphore(a, "dock", 10))[1:] == [
            UnitsGranted("dock", c, token=12, units=2)
        ]


class TestRelease:
    def test_release_requires_the_current_token(self) -> None:
        drive, (a, b, _) = dock(2)
        drive.ask(ask(a), ask(b))
        assert drive.one(ReleaseSemaphore(a, "dock", 9)) == StaleToken(
            "dock", token=9, current_token=11, kind="semaphore"
        )
        assert drive.one(ReleaseSemaphore(a, "dock", 11)) == NotHolder("dock", a, "semaphore")
        assert drive.one(ReleaseSemaphore(a, "dock", 10)) == UnitsReleased("dock", 1)
        assert drive.one(ReleaseSemaphore(b, "dock", 11)) == UnitsReleased("dock", 1)
        assert drive.one(ReleaseSemaphore(b, "dock", 11)) == NotHolder("dock", b, "semaphore")
        assert drive.one(ReleaseSemaphore(b, "pier", 11)) == SemaphoreNotFound("pier")
        assert drive.one(ReleaseSemaphore("ff-x", "dock", 1)) == SessionNotFound("ff-x")


class TestSessions:
    def test_the_end_of_a_session_releases_its_units(self) -> None:
        """In the same step, for the next waiters."""
        drive, (a, b, c) = dock(2)
        drive.ask(ask(a), ask(a), ask(b, 2, wait_ms=900), ask(c, wait_ms=900))
        assert drive.ask(CloseSession(a)) == [
            SessionClosed(a),
            UnitsGranted("dock", b, token=12, units=2),
        ]
        assert [event.what for event in drive.machine.core.events] == [
            "closed",
            "lost",
            "lost",
            "granted",
        ]

    def test_an_expiring_session_is_not_granted(self) -> None:
        """If two sessions end at the same time."""
        drive = Drive()
        drive.ask(SetSemaphore("dock", 1), now_ms=0)
        a, b, c = drive.open(100, 100, 1000)
        drive.ask(ask(a), ask(b, wait_ms=500), ask(c, wait_ms=500))
        assert drive.at(100) == [SessionExpired(b), UnitsGranted("dock", c, token=6, units=1)]

    def test_a_wait_times_out(self) -> None:
        """The refusal has the last position, and later waiters can be granted."""
        drive, (a, b, c) = dock(3)
        drive.ask(ask(a, 2), ask(b, 2, wait_ms=50), ask(c, 1, wait_ms=500))
        assert drive.at(50) == [
            SemaphoreFull(
                "dock",
                units=2,
                held=2,
                limit=3,
                holders=1,
                holder=a,
                held_for_ms=50,
                holder_token=10,
                queue_length=1,
                position=1,
            ),
            UnitsGranted("dock", c, token=11, units=1),
        ]

    def test_a_disconnected_client_leaves_the_queue(self) -> None:
        drive, (a, b, c) = dock(3)
        drive.ask(ask(a, 2), ask(b, 2, wait_ms=50), ask(c, 1, wait_ms=500))
        seq = drive.seqs["n1", 1] - 1
        assert drive.ask(Abandon(seq)) == [
            Withdrawn(),
            Abandoned(),
            UnitsGranted("dock", c, token=11, units=1),
        ]


class TestViews:
    def test_check_a_token(self) -> None:
        """All current grants are valid, and the newest token is returned."""
        drive, (a, b, _) = dock(2)
        assert drive.machine.semaphores.check("dock", 10) == (False, None)
        drive.ask(ask(a), ask(b))
        check = drive.machine.semaphores.check
        assert [check("dock", token) for token in (9, 10, 11)] == [
            (False, 11),
            (True, 11),
            (True, 11),
        ]
        assert check("pier", 10) == (False, None)

    def test_blockers_are_holders_and_earlier_waiters(self) -> None:
        """Including the session itself, if it holds all units."""
        drive, (a, b, c) = dock(2)
        drive.ask(ask(a, 2), now_ms=5)
        drive.ask(ask(b, wait_ms=500), ask(a, wait_ms=500), now_ms=6)
        semaphores = drive.machine.semaphores
        entry = next(p for p in semaphores.entries() if p.session == a)
        before = [Blocker(a, 10, 5, None), Blocker(b, None, 6, 1)]
        assert list(semaphores.blockers("dock", a, entry)) == before
        assert list(semaphores.blockers("dock", c, None)) == [*before, Blocker(a, None, 6, 2)]
        assert list(semaphores.blockers("pier", c, None)) == []


def busy() -> Machine:
    """Return a state machine with semaphores in all states."""
    drive, (a, b, c) = dock(3)
    drive.ask(SetSemaphore("shut", 0), SetSemaphore("idle", 7))
    drive.ask(ask(a, 2), ask(b), ask(c, 2, wait_ms=500), ask(c, wait_ms=900), now_ms=10)
    drive.ask(AcquireSemaphore(a, "shut", wait_ms=700, priority=-1), key="k", fingerprint=b"f")
    return drive.machine


class TestSnapshots:
    def test_a_loaded_machine_is_equal(self) -> None:
        machine = busy()
        loaded = reloaded(machine)
        assert loaded.counts() == machine.counts()
        assert listed(loaded.semaphores, 20) == listed(machine.semaphores, 20)
        assert loaded.sessions.list(20) == machine.sessions.list(20)

    @pytest.mark.parametrize(
        ("kind", "column", "value"),
        [
            ("semaphores", 0, "zzz"),
            ("semaphores", 1, -1),
            ("semaphores", 1, 9),
            ("semaphore grants", 0, "unknown"),
            ("semaphore grants", 1, "9-nobody"),
            ("semaphore grants", 2, 0),
            ("semaphore grants", 2, 99),
            ("semaphore grants", 2, 12),
            ("semaphore grants", 3, 0),
            ("semaphore places", 0, "unknown"),
            ("semaphore places", 0, "idle"),
            ("semaphore places", 1, "9-nobody"),
            ("semaphore places", 2, 0),
            ("semaphore places", 2, 4),
            ("semaphore places", 4, 99),
            ("semaphore places", 4, 2),
        ],
    )
    def test_inconsistent_records_are_refused(self, kind: str, column: int, value: object) -> None:
        rows = plain(busy().dump())
        (row,) = (row for row in rows if row[0] == kind)
        row[1][0][column] = value
        with pytest.raises(ValueError, match="invalid snapshot"):
            load_checked(rows)
