"""Waiting rooms in the state machine: positions, the window, and snapshots."""

from __future__ import annotations

import copy
import random
from typing import Any

import pytest

from coterie.api import limits
from coterie.api.rooms import (
    AdmissionRate,
    DeleteRoom,
    JoinRoom,
    PlaceView,
    RoomDeleted,
    RoomJoined,
    RoomSet,
    RoomView,
    SetRoom,
)
from coterie.api.schema.base import QueueFull
from tests.machine.drive import Drive, listed
from tests.machine.snapshots import load_checked, load_exactly, plain

EVERY = 20_000


def room(places: int = 0, *, size: int = 2, active: int = 2) -> Drive:
    """Return a machine with one room, created at 0 ms, in which visitors have joined."""
    drive = Drive()
    drive.ask(SetRoom("r", size, EVERY, active), *[JoinRoom("r")] * places, now_ms=0)
    return drive


def statuses(drive: Drive, *positions: int) -> list[str]:
    """Return the status of each place."""
    found = []
    for position in positions:
        place = drive.machine.rooms.place("r", 1, position, drive.machine.now_ms)
        assert place is not None
        found.append(place.status)
    return found


def end(drive: Drive) -> int:
    """Return the end of the window."""
    info = drive.machine.rooms.view("r", 0)
    assert info is not None
    return info.window_end


class TestPlaces:
    def test_the_estimate_has_a_maximum(self) -> None:
        """The number of places is unlimited, but JSON clients must be able to read the estimate."""
        drive = Drive()
        drive.ask(
            SetRoom("r", window_size=1, window_interval_ms=limits.LENGTH_MS_MAX, active_windows=1),
            JoinRoom("r"),
            JoinRoom("r"),
        )
        rows = plain(drive.machine.dump())
        ((_, (record,)),) = [row for row in rows if row[0] == "rooms"]
        joined = 5
        record[joined] = 2**60
        drive.machine = load_checked(rows)
        place = drive.one(JoinRoom("r"))
        assert isinstance(place, RoomJoined)
        assert (place.position, place.eta_ms) == (2**60 + 1, limits.ROOM_ETA_MS_MAX)

    def test_of_a_deleted_room_are_unknown(self) -> None:
        """Even if there is a new room with the same name."""
        drive = room(3)
        assert drive.one(DeleteRoom("r")) == RoomDeleted("r")
        drive.ask(
            SetRoom("r", window_size=2, window_interval_ms=EVERY, active_windows=2), JoinRoom("r")
        )
        assert drive.machine.rooms.place("r", 1, 1, 0) is None
        info = drive.machine.rooms.view("r", 0)
        assert info is not None
        assert drive.machine.rooms.place("r", info.room_token, 1, 0) == PlaceView(
            position=1, status="active", ahead=0, eta_ms=0
        )
        assert drive.machine.rooms.place("r", info.room_token, 0, 0) is None
        drive.at(EVERY)
        assert end(drive) == 2


class TestChecks:
    def test_the_first_step_waits_for_a_check_but_not_for_an_interval(self) -> None:
        """The room is due when it is created."""
        drive = Drive()
        drive.ask(
            SetRoom(
                "r",
                window_size=2,
                window_interval_ms=10 * EVERY,
                active_windows=2,
                check_every_ms=300,
            ),
            *[JoinRoom("r")] * 3,
            now_ms=100,
        )
        drive.at(399)
        assert statuses(drive, 3) == ["waiting"]
        drive.at(400)
        assert statuses(drive, 3) == ["active"]
        drive.ask(*[JoinRoom("r")] * 2)
        drive.at(400 + 10 * EVERY - 1)
        assert statuses(drive, 5) == ["waiting"]
        drive.at(400 + 10 * EVERY)
        assert statuses(drive, 1, 3, 5) == ["expired", "active", "active"]

    def test_a_window_that_is_due_moves_at_the_next_check(self) -> None:
        """A check at exactly this time has already happened."""
        drive = Drive()
        drive.ask(
            SetRoom(
                "r", window_size=1, window_interval_ms=EVERY, active_windows=2, check_every_ms=300
            ),
            *[JoinRoom("r")] * 2,
            now_ms=0,
        )
        drive.at(300)
        assert statuses(drive, 2) == ["active"]
        joined = drive.one(JoinRoom("r"), now_ms=300 + EVERY + 600)
        assert joined == RoomJoined(
            "r", room_token=1, position=3, status="waiting", ahead=0, eta_ms=300, wall_ms=0
        )
        joined = drive.one(JoinRoom("r"), now_ms=300 + EVERY + 700)
        assert joined == RoomJoined(
            "r", room_token=1, position=4, status="waiting", ahead=1, eta_ms=200 + EVERY, wall_ms=0
        )
        drive.at(300 + EVERY + 900)
        assert statuses(drive, 3, 4) == ["active", "waiting"]

    def test_no_step_happens_between_checks(self) -> None:
        """Even if the interval is shorter."""
        drive = Drive()
        drive.ask(
            SetRoom("r", window_size=1, window_interval_ms=1, active_windows=1, check_every_ms=300),
            *[JoinRoom("r")] * 4,
            now_ms=0,
        )
        ends = [(drive.at(now_ms), end(drive))[1] for now_ms in (299, 300, 599, 600, 900)]
        assert ends == [1, 2, 2, 3, 4]

    def test_are_set_when_a_room_is_created(self) -> None:
        """An existing room keeps them, and with `only_new` all its settings."""
        drive = Drive()
        drive.ask(
            SetRoom(
                "r", window_size=1, window_interval_ms=EVERY, active_windows=2, check_every_ms=300
            ),
            now_ms=0,
        )
        assert drive.one(
            SetRoom("r", window_size=9, window_interval_ms=9, active_windows=9, only_new=True)
        ) == RoomSet(
            "r",
            window_size=1,
            window_interval_ms=EVERY,
            active_windows=2,
            room_token=1,
            created=False,
            rate=AdmissionRate(1, EVERY),
        )
        assert drive.one(
            SetRoom("r", window_size=2, window_interval_ms=EVERY, active_windows=2)
        ) == RoomSet(
            "r",
            window_size=2,
            window_interval_ms=EVERY,
            active_windows=2,
            room_token=1,
            created=False,
            rate=AdmissionRate(2, EVERY),
        )
        drive.ask(*[JoinRoom("r")] * 2)
        drive.at(299)
        assert end(drive) == 1
        drive.at(300)
        assert end(drive) == 3
        made = drive.one(
            SetRoom("s", window_size=1, window_interval_ms=1, active_windows=1, only_new=True)
        )
        assert isinstance(made, RoomSet) and made.created


class TestWindow:
    def test_moves_once_per_interval_while_visitors_wait(self) -> None:
        """Places are waiting, then active, then expired, and never go back."""
        drive = room(7)
        drive.at(EVERY - 1)
        assert end(drive) == 2
        drive.at(EVERY)
        assert end(drive) == 4
        assert [event.what for event in drive.machine.core.events] == ["moved"]
        assert statuses(drive, 1, 2, 3, 4, 5) == ["active"] * 4 + ["waiting"]
        drive.at(2 * EVERY)
        assert statuses(drive, 1, 2, 3, 6, 7) == ["expired"] * 2 + ["active"] * 2 + ["waiting"]
        drive.at(3 * EVERY)
        assert (end(drive), drive.machine.next_deadline_ms()) == (8, None)
        drive.at(9 * EVERY)
        assert end(drive) == 8

    def test_makes_only_one_step_if_it_is_late(self) -> None:
        """More steps would expire places too early."""
        drive = room(9)
        drive.at(5 * EVERY + 300)
        assert end(drive) == 4
        assert drive.machine.next_deadline_ms() == 6 * EVERY + 300

    def test_admits_one_window_after_a_pause(self) -> None:
        """Unused places of the last step are dropped."""
        drive = room(1)
        joined = [drive.one(JoinRoom("r"), now_ms=4 * EVERY) for _ in range(4)]
        assert [(place.status, place.eta_ms) for place in joined] == [
            ("active", 0),
            ("active", 0),
            ("waiting", EVERY),
            ("waiting", EVERY),
        ]
        assert drive.machine.next_deadline_ms() == 5 * EVERY

    def test_does_not_move_without_waiting_visitors(self) -> None:
        """No timer is set."""
        drive = room(2)
        assert drive.machine.next_deadline_ms() is None
        drive.at(10 * EVERY)
        assert end(drive) == 2

    def test_with_one_active_window_expires_the_previous_one(self) -> None:
        """As documented."""
        drive = room(3, active=1)
        drive.at(EVERY)
        assert statuses(drive, 1, 2, 3) == ["expired", "expired", "active"]


class TestChange:
    def test_differs_from_creation(self) -> None:
        """The same settings change nothing."""
        drive = room(1)
        assert drive.one(
            SetRoom("r", window_size=2, window_interval_ms=EVERY, active_windows=2)
        ) == RoomSet(
            "r",
            window_size=2,
            window_interval_ms=EVERY,
            active_windows=2,
            room_token=1,
            created=False,
            rate=AdmissionRate(2, EVERY),
        )
        assert drive.machine.core.events == []
        changed = drive.one(SetRoom("r", window_size=5, window_interval_ms=50, active_windows=1))
        assert changed == RoomSet(
            "r",
            window_size=5,
            window_interval_ms=50,
            active_windows=1,
            room_token=1,
            created=False,
            rate=AdmissionRate(limit=5, per_ms=50),
        )
        assert [event.what for event in drive.machine.core.events] == ["changed"]
        assert end(drive) == 2

    def test_of_the_size_applies_immediately_before_the_first_visitor(self) -> None:
        """A corrected typing error delays no visitor."""
        drive = room(size=1)
        drive.ask(
            SetRoom("r", window_size=100, window_interval_ms=EVERY, active_windows=2),
            *[JoinRoom("r")] * 2,
        )
        assert statuses(drive, 1, 2) == ["active", "active"]

    def test_of_the_size_does_not_expire_places_earlier(self) -> None:
        """Places stay active for the same number of steps."""
        drive = room(30, size=10, active=5)
        drive.ask(SetRoom("r", window_size=2, window_interval_ms=EVERY, active_windows=5))
        for step in range(1, 5):
            drive.at(step * EVERY)
            assert statuses(drive, 1, 10) == ["active", "active"]
        drive.at(5 * EVERY)
        assert statuses(drive, 1, 10, 11) == ["expired", "expired", "active"]

    def test_of_the_interval_keeps_the_minimum_active_time(self) -> None:
        """A place is active for at least 15 s."""
        drive = room(50)
        drive.ask(
            SetRoom("r", window_size=2, window_interval_ms=1_000, active_windows=2), now_ms=EVERY
        )
        assert statuses(drive, 3, 4, 5) == ["active", "active", "waiting"]
        for second in range(1, 15):
            drive.at(EVERY + second * 1_000)
            assert statuses(drive, 3, 4) == ["active", "active"]
        drive.at(EVERY + 15_000)
        assert statuses(drive, 4, 5) == ["expired", "active"]

    def test_of_the_interval_counts_from_the_last_step(self) -> None:
        """Shorter or longer, it applies immediately."""
        drive = room(9)
        drive.ask(
            SetRoom("r", window_size=2, window_interval_ms=5 * EVERY, active_windows=2), now_ms=100
        )
        assert drive.machine.next_deadline_ms() == 5 * EVERY
        drive.ask(SetRoom("r", window_size=2, window_interval_ms=300, active_windows=2), now_ms=200)
        assert drive.machine.next_deadline_ms() == 300
        drive.ask(SetRoom("r", window_size=2, window_interval_ms=100, active_windows=2), now_ms=250)
        assert drive.machine.next_deadline_ms() == 250
        drive.at(250)
        assert end(drive) == 4
        assert drive.machine.next_deadline_ms() == 350

    def test_does_not_reactivate_expired_places(self) -> None:
        """Fewer active windows apply from the next step."""
        drive = room(20, active=1)
        drive.at(EVERY)
        drive.ask(SetRoom("r", window_size=2, window_interval_ms=EVERY, active_windows=9))
        assert statuses(drive, 1, 3) == ["expired", "active"]
        drive.at(2 * EVERY)
        drive.at(3 * EVERY)
        assert statuses(drive, 2, 3, 8, 9) == ["expired", "active", "active", "waiting"]
        drive.ask(SetRoom("r", window_size=2, window_interval_ms=EVERY, active_windows=1))
        assert statuses(drive, 3) == ["active"]
        drive.at(4 * EVERY)
        assert statuses(drive, 8, 9) == ["expired", "active"]

    def test_of_the_size_counts_from_the_next_step(self) -> None:
        """Admitted places stay admitted."""
        drive = room(20)
        drive.ask(SetRoom("r", window_size=5, window_interval_ms=EVERY, active_windows=2))
        drive.at(EVERY)
        assert end(drive) == 7


class TestReading:
    def test_shows_the_number_of_places_by_status(self) -> None:
        """The numbers add up."""
        drive = room(7)
        drive.at(EVERY)
        drive.at(2 * EVERY)
        info = drive.machine.rooms.view("r", 2 * EVERY + 100)
        assert info == RoomView(
            "r",
            window_size=2,
            window_interval_ms=EVERY,
            active_windows=2,
            room_token=1,
            joined=7,
            waiting=1,
            active=4,
            expired=2,
            window_end=6,
            next_slide_in_ms=EVERY - 100,
            rate=AdmissionRate(2, EVERY),
        )

    def test_lists_by_name_in_pages(self) -> None:
        """With a prefix, and after a name."""
        drive = Drive()
        drive.ask(
            *(
                SetRoom(name, window_size=1, window_interval_ms=1, active_windows=1)
                for name in ("b/2", "a", "b/1", "c")
            )
        )
        rooms = drive.machine.rooms
        assert [info.room for info in listed(rooms, 0)] == ["a", "b/1", "b/2", "c"]
        assert [info.room for info in listed(rooms, 0, prefix="b/", limit=1)] == ["b/1"]
        assert [info.room for info in listed(rooms, 0, prefix="b/", after="b/1")] == ["b/2"]

    def test_sessions_do_not_hold_places(self) -> None:
        """The interface for sessions and waits does nothing, or raises an error."""
        rooms = room(5).machine.rooms
        assert list(rooms.entries()) == []
        assert list(rooms.blockers("r", "", None)) == []
        rooms.settle("r")

    def test_the_number_of_rooms_is_limited(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """Existing ones can still be changed."""
        monkeypatch.setattr(limits, "ROOMS_MAX", 1)
        drive = room()
        assert drive.one(
            SetRoom("s", window_size=1, window_interval_ms=1, active_windows=1)
        ) == QueueFull("rooms", 1)
        assert isinstance(
            drive.one(SetRoom("r", window_size=1, window_interval_ms=1, active_windows=1)), RoomSet
        )

    @pytest.mark.parametrize(
        "command",
        [
            SetRoom("r", window_size=9, window_interval_ms=9, active_windows=9),
            SetRoom("s", window_size=9, window_interval_ms=9, active_windows=9),
            JoinRoom("r"),
            JoinRoom("s"),
            DeleteRoom("r"),
            DeleteRoom("s"),
        ],
    )
    def test_a_check_predicts_the_refusal_of_a_command(self, command: Any) -> None:
        """It changes nothing."""
        drive = room(3)
        before = list(drive.machine.dump())
        check = drive.machine.rooms.checks[type(command)]
        refusal = check.refusal(command)
        assert check.target(command) == ("room", command.room)
        assert list(drive.machine.dump()) == before
        outcome = drive.one(command)
        assert (outcome == refusal) == (refusal is not None)


def busy() -> Drive:
    """Return a machine with rooms in every state."""
    drive = room(7)
    drive.ask(
        SetRoom("idle", window_size=2, window_interval_ms=50, active_windows=3),
        SetRoom("late", window_size=1, window_interval_ms=10, active_windows=1),
        now_ms=100,
    )
    drive.at(EVERY)
    drive.ask(JoinRoom("late"), JoinRoom("late"))
    return drive


class TestSnapshot:
    def test_a_loaded_machine_behaves_like_the_original(self) -> None:
        """It has the same rows and views, and makes the same steps."""
        drive = busy()
        loaded = load_checked(plain(drive.machine.dump()))
        assert plain(loaded.dump()) == plain(drive.machine.dump())
        assert listed(loaded.rooms, EVERY) == listed(drive.machine.rooms, EVERY)
        assert loaded.counts() == drive.machine.counts()
        other = Drive(loaded)
        other.seqs = dict(drive.seqs)
        for now_ms in (EVERY, 2 * EVERY, 3 * EVERY):
            for one in (drive, other):
                one.ask(JoinRoom("late"), JoinRoom("r"), now_ms=now_ms)
            assert drive.outcomes == other.outcomes
            assert plain(loaded.dump()) == plain(drive.machine.dump())

    @pytest.mark.parametrize(
        ("row", "column", "value"),
        [
            (0, 0, "zz"),
            (0, 1, 0),
            (0, 1, 10**9),
            (0, 2, 0),
            (0, 3, -1),
            (0, 4, 0),
            (0, 5, -1),
            (0, 5, 10**9),
            (0, 6, 0),
            (0, 7, -1),
            (0, 8, -1),
            (0, 9, 1),
            (0, 10, 5),
            (1, 9, 0),
            (1, 9, 10**9),
            (2, 10, -1),
            (2, 10, 0),
            (2, 7, 10**9),
            (2, 5, 2),
            (0, 11, -1),
            (0, 11, True),
        ],
    )
    def test_refuses_invalid_records(self, row: int, column: int, value: object) -> None:
        """Every field is checked, alone and against the others."""
        rows = plain(busy().machine.dump())
        (found,) = (each for each in rows if each[0] == "rooms")
        assert found[1][row][column] != value
        found[1][row][column] = value
        with pytest.raises(ValueError, match="invalid snapshot"):
            load_exactly(rows)

    def test_raises_only_value_errors(self, rng: random.Random) -> None:
        """Any other rows make a machine that can be saved again."""
        original = plain(busy().machine.dump())
        junk: list[Any] = [None, True, -1, 0, 1, 10**18, "", "r", b"x", [], [[1]]]
        for _ in range(500):
            rows = copy.deepcopy(original)
            (target,) = (row[1] for row in rows if row[0] == "rooms")
            record = rng.choice(target)
            record[rng.randrange(len(record))] = rng.choice(junk)
            try:
                machine = load_checked(rows)
            except ValueError:
                continue
            assert plain(load_checked(plain(machine.dump())).dump()) == plain(machine.dump())
