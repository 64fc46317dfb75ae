"""Waiting rooms against a simple model, and against their invariants, with random log entries.

The model keeps all places and all steps, and counts them again each time.
A failing walk prints its number; `--seed N` shifts all walks to other ones.
"""

from __future__ import annotations

import random
from dataclasses import dataclass, field

import pytest

from coterie.api.rooms import (
    AdmissionRate,
    DeleteRoom,
    JoinRoom,
    RoomDeleted,
    RoomJoined,
    RoomNotFound,
    RoomSet,
    SetRoom,
)
from coterie.api.schema.base import Command, Outcome
from coterie.machine.kernel.entry import Group, LogEntry, LogRequest, Origin
from coterie.machine.machine import Machine
from coterie.wire import commands
from tests.machine.drive import listed
from tests.machine.snapshots import reloaded
from tests.walks import mostly_long, scaled, walk_rng

WALKS = range(scaled(20))
ENTRIES = 120
NAMES = ("a", "b")


@dataclass
class ModelRoom:
    """One room: its places by status, and the steps of its window."""

    name: str
    token: int
    settings: tuple[int, int, int]
    since_ms: int
    places: list[str] = field(default_factory=list)
    admitted: list[tuple[int, int]] = field(default_factory=list)
    admits: int = 0
    waits_since_ms: int = 0
    number: int = 0
    steps: list[int] = field(default_factory=list)
    every_ms: int = 0
    stepped_ms: int = 0

    @property
    def pace_ms(self) -> int:
        """Minimum time between two steps."""
        return max(self.settings[1], self.every_ms)

    def due_ms(self) -> int | None:
        """Return the time of the next step; None while no visitor waits."""
        if "waiting" not in self.places:
            return None
        look_ms = self.since_ms + self.pace_ms
        if not self.every_ms:
            return max(look_ms, self.waits_since_ms)
        while look_ms <= self.waits_since_ms:
            look_ms += self.every_ms
        return look_ms

    def joins(self, now_ms: int) -> int:
        """Assign a place."""
        is_idle = "waiting" not in self.places and now_ms >= self.since_ms + self.pace_ms
        if is_idle and not self.every_ms:
            self.admits = 0
            self.moves(now_ms, is_new=any(number == self.number for number, _ in self.admitted))
        if self.admits:
            self.admits -= 1
            self.places.append("active")
            self.admitted.append((self.number, self.stepped_ms))
        else:
            if "waiting" not in self.places:
                self.waits_since_ms = now_ms
            self.places.append("waiting")
        return len(self.places)

    def moves(self, now_ms: int, *, is_new: bool = True) -> None:
        """Make one step: admit a window of visitors, and expire the oldest ones.

        Args:
            is_new: the previous step was used; otherwise this one replaces it.
        """
        size, _, active = self.settings
        self.number += is_new
        self.stepped_ms = now_ms
        self.admits += size
        while self.admits and "waiting" in self.places:
            self.places[self.places.index("waiting")] = "active"
            self.admitted.append((self.number, now_ms))
            self.admits -= 1
        least_ms = 0 if self.every_ms else 15_000
        for position, (number, at_ms) in enumerate(self.admitted):
            if self.number - number < active or now_ms < at_ms + least_ms:
                break
            self.places[position] = "expired"
        self.since_ms = self.waits_since_ms = now_ms
        self.steps.append(now_ms)


class RoomModel:
    """All rooms."""

    def __init__(self) -> None:
        self.now_ms = self.index = self.token = 0
        self.rooms: list[ModelRoom] = []

    def entry(self, index: int, now_ms: int, asked: list[Command]) -> list[Outcome]:
        """Apply one entry."""
        self.index, self.now_ms = index, max(self.now_ms, now_ms)
        due = [
            room for room in self.rooms if (at := room.due_ms()) is not None and at <= self.now_ms
        ]
        for room in due:
            room.moves(self.now_ms)
        return [self.do(command) for command in asked]

    def do(self, command: Command) -> Outcome:
        """Execute a command."""
        assert isinstance(command, SetRoom | JoinRoom | DeleteRoom)
        room = next((room for room in self.rooms if room.name == command.room), None)
        if isinstance(command, SetRoom):
            settings = (command.window_size, command.window_interval_ms, command.active_windows)
            is_new = room is None
            if room is not None and command.only_new:
                return RoomSet(
                    command.room,
                    *room.settings,
                    room.token,
                    is_new,
                    AdmissionRate(*room.settings[:2]),
                )
            if room is None:
                room = ModelRoom(command.room, 0, settings, self.now_ms, admits=settings[0])
                room.every_ms = command.check_every_ms
                room.stepped_ms = self.now_ms
                if room.every_ms:
                    room.since_ms -= room.pace_ms
                self.rooms.append(room)
            elif settings != room.settings and room.due_ms() is not None:
                # The timer restarts; a step that would be overdue is due now.
                room.waits_since_ms = self.now_ms
            is_unused = all(number != room.number for number, _ in room.admitted)
            if settings != room.settings and is_unused and not room.every_ms:
                room.admits = settings[0]
            room.settings = settings
            return RoomSet(
                command.room, *settings, room.token, is_new, AdmissionRate(*settings[:2])
            )
        if room is None:
            return RoomNotFound(command.room)
        if isinstance(command, DeleteRoom):
            self.rooms.remove(room)
            return RoomDeleted(command.room)
        position = room.joins(self.now_ms)
        return RoomJoined(command.room, room.token, position, *self.place(room, position), 0)

    def place(self, room: ModelRoom, position: int) -> tuple[str, int, int]:
        """Return the status of a place, the places ahead, and the estimated time."""
        status = room.places[position - 1]
        if status != "waiting":
            return status, 0, 0
        ahead = room.places[: position - 1].count("waiting")
        due_ms = room.due_ms()
        assert due_ms is not None
        steps = ahead // room.settings[0]
        return status, ahead, max(0, due_ms - self.now_ms) + steps * room.pace_ms


class RoomWalk:
    """Generates random log entries."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.now_ms = 0

    def entry(self, next_deadline_ms: int | None) -> list[Command]:
        """Return the next commands and their time."""
        rng = self.rng
        if next_deadline_ms is not None and rng.random() < 0.4:
            self.now_ms = max(self.now_ms, next_deadline_ms + rng.choice((-1, 0, 0, 1)))
        else:
            self.now_ms += rng.choice((0, 0, 1, 5, 15, 300, 16_000))
        return [self.command() for _ in range(rng.choice((0, 1, 1, 2, 4)))]

    def command(self) -> Command:
        """Return a random command."""
        rng, name = self.rng, self.rng.choice(NAMES)
        draw = rng.random()
        if draw < 0.15:
            command: Command = SetRoom(
                name,
                rng.choice((1, 2, 3)),
                rng.choice((10, 40, 9_000)),
                rng.choice((1, 2, 3)),
                rng.choice((0, 0, 7, 30)),
                rng.random() < 0.2,
            )
        elif draw < 0.17:
            command = DeleteRoom(name)
        else:
            command = JoinRoom(name)
        return commands.decode(commands.encode(command))


def applied(
    machine: Machine, index: int, now_ms: int, asked: list[Command], wall_ms: int = 0
) -> list[Outcome]:
    """Apply a log entry, and return the outcomes."""
    first = index * 10
    requests = tuple(LogRequest(seq, command) for seq, command in enumerate(asked, first))
    groups = (Group(Origin("n1", 1), first, requests),) if requests else ()
    return [answer.outcome for answer in machine.apply(index, LogEntry(now_ms, wall_ms, groups))]


@pytest.mark.parametrize("number", mostly_long(WALKS))
def test_rooms_behave_like_the_model(number: int, seed: int) -> None:
    """After each entry, compare all outcomes and the status of every place."""
    walk, machine, model = RoomWalk(walk_rng(seed, number)), Machine(), RoomModel()
    for index in range(1, ENTRIES + 1):
        asked = walk.entry(machine.next_deadline_ms())
        answers = applied(machine, index, walk.now_ms, asked)
        expected = model.entry(index, walk.now_ms, asked)
        # The model does not know tokens.
        assert [_without_token(one) for one in answers] == [_without_token(one) for one in expected]
        for room in model.rooms:
            info = machine.rooms.view(room.name, machine.now_ms)
            assert info is not None
            assert (info.joined, info.waiting, info.active) == (
                len(room.places),
                room.places.count("waiting"),
                room.places.count("active"),
            )
            for position in range(1, len(room.places) + 1):
                place = machine.rooms.place(room.name, info.room_token, position, machine.now_ms)
                assert place is not None
                response = (place.status, place.ahead, place.eta_ms)
                assert response == model.place(room, position)
        if walk.rng.random() < 0.05:
            machine = reloaded(machine)
    for room in model.rooms:
        gaps = [after - before for before, after in zip(room.steps, room.steps[1:], strict=False)]
        assert all(gap > 0 for gap in gaps)


@pytest.mark.parametrize("number", mostly_long(WALKS))
def test_the_invariants_of_a_room(number: int, seed: int) -> None:
    """Places are assigned once, in order, and never go back; the window makes one step per interval."""
    walk, machine = RoomWalk(walk_rng(seed, 500 + number)), Machine()
    given: dict[tuple[str, int], int] = {}
    moved: dict[int, int] = {}
    order = ("waiting", "active", "expired")
    seen: dict[tuple[str, int, int], int] = {}
    for index in range(1, ENTRIES + 1):
        intervals = {info.room_token: info.window_interval_ms for info in listed(machine.rooms, 0)}
        asked = walk.entry(machine.next_deadline_ms())
        answers = applied(machine, index, walk.now_ms, asked)
        for event in machine.core.events:
            if event.what == "moved":
                since = machine.now_ms - moved.get(event.token, -(10**9))
                # One entry may shorten the interval and also add a visitor.
                changed = [
                    command.window_interval_ms
                    for command in asked
                    if isinstance(command, SetRoom) and command.room == event.name
                ]
                interval_ms = min([intervals.get(event.token, 0), *changed])
                assert since >= interval_ms, "the window moved before its time"
                moved[event.token] = machine.now_ms
        for outcome in answers:
            if isinstance(outcome, RoomJoined):
                place = (outcome.room, outcome.room_token)
                assert outcome.position == given.get(place, 0) + 1
                given[place] = outcome.position
        for info in listed(machine.rooms, machine.now_ms):
            assert info.active + info.waiting + info.expired == info.joined
            assert (info.next_slide_in_ms is not None) == (info.waiting > 0)
            for position in range(1, info.joined + 1):
                picture = machine.rooms.place(info.room, info.room_token, position, machine.now_ms)
                assert picture is not None
                rank = order.index(picture.status)
                assert rank >= seen.get((info.room, info.room_token, position), 0), (
                    "a place went back"
                )
                seen[info.room, info.room_token, position] = rank


def _without_token(outcome: Outcome) -> list[object]:
    fields = outcome.__struct_fields__
    return [type(outcome), *(getattr(outcome, name) for name in fields if name != "room_token")]
