"""Gates, openings and pauses of waiting rooms: against a model that stores every place, and in examples."""

from __future__ import annotations

import random
from collections import Counter

import pytest
from msgspec.structs import replace

from coterie.api import limits
from coterie.api.rooms import (
    AdmissionRate,
    ConfirmPlace,
    JoinRoom,
    PlaceConfirmed,
    RoomInUse,
    RotateRoomKey,
    SetRoom,
)
from coterie.api.schema.base import Command, Outcome
from coterie.machine.machine import Machine
from coterie.machine.primitives.rooms.lottery import Lottery
from coterie.machine.primitives.rooms.room import Room
from tests.machine.primitives.test_rooms_model import RoomWalk, applied
from tests.machine.snapshots import reloaded
from tests.walks import mostly_long, scaled, walk_rng

JOIN = JoinRoom("r")


class GateWalk(RoomWalk):
    """Also adds gates, confirms places, pauses rooms, sets openings, rates and stays, and rotates keys."""

    machine = Machine()

    def command(self) -> Command:
        rng, command = self.rng, super().command()
        if isinstance(command, SetRoom):
            opens_at_ms = max(0, self.machine.core.wall_ms + rng.choice((-5, 20, 200)))
            return replace(
                command,
                opens_at_ms=rng.choice((None, None, opens_at_ms)),
                paused=rng.choice((None, False, False, True)),
                seed=rng.getrandbits(62),
                is_served=rng.random() < 0.4,
                rate=rng.choice((None, None, AdmissionRate(rng.randrange(1, 9), 2_000))),
                stay_ms=rng.choice((None, None, None, 20_000)),
                stay_max_ms=rng.choice((None, None, None, None, 16_000, 50_000)),
                secret=rng.randbytes(32),
            )
        if isinstance(command, JoinRoom) and (room := self.machine.rooms.get(command.room)):
            if rng.random() < 0.4:
                position = max(0, room.window_end + rng.randrange(-2, 6))
                return ConfirmPlace(room.name, room.token, position)
            if rng.random() < 0.1:
                return RotateRoomKey(room.name, revoke=rng.random() < 0.3)
        return command


def gated(size: int, interval_ms: int, windows: int = 2, stay_ms: int = 15_000) -> SetRoom:
    """Return the settings of the room "r" with a gate."""
    return SetRoom("r", size, interval_ms, windows, is_served=True, stay_ms=stay_ms)


class Bench:
    """A machine with the room "r". Wall time is cluster time."""

    def __init__(self, settings: SetRoom) -> None:
        self.machine, self.settings = Machine(), settings
        self.do(settings)

    @property
    def room(self) -> Room:
        room = self.machine.rooms.get("r")
        assert room is not None
        return room

    def do(self, *commands: Command, after_ms: int = 0) -> list[Outcome]:
        """Apply an entry."""
        now_ms = self.machine.now_ms + after_ms
        # `applied` has numbers for ten requests in an entry.
        outcomes = []
        for start in range(0, max(len(commands), 1), 10):
            part = list(commands[start : start + 10])
            outcomes += applied(self.machine, self.machine.index + 1, now_ms, part, now_ms)
        return outcomes

    def confirm(self, *positions: int) -> list[Outcome]:
        """Confirm places."""
        return self.do(*(ConfirmPlace("r", self.room.token, one) for one in positions))

    def statuses(self) -> list[str]:
        """Return the status of each rank."""
        return [self.room.status(rank) for rank in range(1, self.room.joined + 1)]

    def active(self) -> list[int]:
        """Return the active ranks."""
        return [rank for rank, one in enumerate(self.statuses(), 1) if one == "active"]


class GateModel:
    """A room with a gate, with one state for each rank: silent, confirmed, admitted or expired.

    The number of invitations only affects the speed, so the model takes it from the machine.
    """

    def __init__(self, settings: SetRoom) -> None:
        self.size, self.pace_ms = settings.window_size, settings.window_interval_ms
        self.windows = settings.active_windows
        self.places: list[str] = []
        self.steps = [[0, 0]]
        self.free, self.since_ms, self.round_ms = self.size, 0, 0
        self.invited = self.due = self.overdue = 0
        self.paused = False

    def is_due(self, now_ms: int) -> bool:
        """Return whether the room acts without a command."""
        waits = len(self.places) > self.steps[-1][0] or "confirmed" in self.places
        return waits and now_ms >= min(self.round_ms, self.since_ms + self.pace_ms)

    def join(self) -> None:
        """Add a place, which is confirmed if its turn is near."""
        near = self.size + self.size * limits.ROOM_ROUND_MS // self.pace_ms
        is_near = not self.paused and len(self.places) - self.steps[-1][0] < near
        self.places.append("confirmed" if is_near else "silent")

    def confirm(self, rank: int) -> bool:
        """Confirm a place; return whether that counts."""
        counts = rank <= min(self.invited, len(self.places)) and self.places[rank - 1] == "silent"
        if counts:
            self.places[rank - 1] = "confirmed"
        return counts

    def run(self, now_ms: int, invited: int) -> None:
        """Do what is due, and admit places."""
        if self.paused:
            return
        if now_ms >= self.round_ms:
            self.overdue, self.due = self.due, min(invited, len(self.places))
            self.invited, self.round_ms = invited, now_ms + limits.ROOM_ROUND_MS
        if "confirmed" in self.places[: self.steps[-1][0]]:
            for step in self.steps:
                if step[0] > self.places.index("confirmed"):
                    step[1] = now_ms  # It expires in 15 s at the earliest.
        if is_step := now_ms >= self.since_ms + self.pace_ms:
            self.free, self.since_ms = self.size, now_ms
            self.steps.append([self.steps[-1][0], now_ms])
        for rank, state in enumerate(self.places, 1):
            if not self.free or (state == "silent" and rank > max(self.overdue, self.steps[-1][0])):
                break
            if state == "confirmed":
                self.places[rank - 1], self.free = "admitted", self.free - 1
            if rank > self.steps[-1][0]:
                self.steps[-1] = [rank, now_ms]
        grains = [at_ms // 150 for _, at_ms in self.steps[-3:-1]]
        if is_step and len(self.steps) > self.windows + 2 and grains[0] == grains[1]:
            del self.steps[-3]
        while is_step and len(self.steps) > self.windows and self.steps[0][1] + 15_000 <= now_ms:
            end = self.steps.pop(0)[0]
            self.places[:end] = ["expired"] * end

    def statuses(self) -> list[str]:
        """Return the status of each rank."""
        names = {"admitted": "active", "expired": "expired"}
        return [names.get(state, "waiting") for state in self.places]


@pytest.mark.parametrize("number", mostly_long(range(scaled(20))))
def test_a_gate_behaves_like_the_model(number: int, seed: int) -> None:
    rng = walk_rng(seed, number)
    settings = gated(rng.choice((1, 3)), rng.choice((2_000, 9_000)), rng.choice((1, 4)))
    bench, model = Bench(settings), GateModel(settings)

    def run() -> None:
        assert bench.room.gate is not None
        model.run(bench.machine.now_ms, bench.room.gate.invited_to)

    run()
    for _ in range(300):
        draw = rng.random()
        if draw < 0.4:
            bench.do(JOIN)
            model.join()
            run()
        elif draw < 0.8:
            rank = max(1, bench.room.window_end + rng.randrange(-5, 15))
            counts = model.confirm(rank)
            assert bench.confirm(rank) == [PlaceConfirmed(counts)]
            if counts:
                run()
        elif draw < 0.83 or (model.paused and draw < 0.9):
            model.paused = not model.paused
            bench.do(replace(settings, paused=model.paused))
            run()
        else:
            bench.do(after_ms=rng.choice((1, 1_000, 2_000, 5_999, 6_000)))
            if model.is_due(bench.machine.now_ms):
                run()
        assert bench.statuses() == model.statuses()
        if rng.random() < 0.05:
            bench.machine = reloaded(bench.machine)


@pytest.mark.parametrize("number", mostly_long(range(scaled(20))))
def test_no_place_goes_back_and_a_closed_room_admits_none(number: int, seed: int) -> None:
    walk, order = GateWalk(walk_rng(seed, number)), ("waiting", "active", "expired")
    walk.machine = Machine()
    seen: dict[tuple[int, int], int] = {}
    for index in range(1, 200):
        asked = walk.entry(walk.machine.next_deadline_ms())[:1]
        rooms = walk.machine.rooms
        paused = {room.token for name in rooms.names if (room := rooms.get(name)) and room.paused}
        applied(walk.machine, index, walk.now_ms, asked, walk.now_ms)
        for room in filter(None, map(rooms.get, rooms.names)):
            is_closed = room.opening is not None or (room.paused and room.token in paused)
            for position in range(1, room.joined + 1):
                before = seen.get((room.token, position), 0)
                now = seen[room.token, position] = order.index(room.status(room.rank(position)))
                assert now >= before
                assert not (is_closed and (before, now) == (0, 1))
        if walk.rng.random() < 0.1:
            walk.machine = reloaded(walk.machine)


def test_5000_abandoned_places_delay_the_next_visitor_by_two_minutes_instead_of_25() -> None:
    bench = Bench(gated(100, 30_000, 10))
    bench.do(*[JOIN] * 5_001)
    while bench.room.status(5_001) == "waiting":
        bench.do(after_ms=3_000)
        bench.confirm(5_001)
    assert bench.machine.now_ms <= 120_000


def test_3000_abandoned_places_stop_a_slow_gate_for_little_more_than_a_minute() -> None:
    bench = Bench(gated(1, 1_000))
    bench.do(*[JOIN] * 3_001)
    while bench.room.status(3_001) == "waiting":
        bench.do(after_ms=3_000)
        bench.confirm(3_001)
    assert bench.machine.now_ms <= 90_000


def test_visitors_who_return_together_are_next_but_keep_the_rate() -> None:
    bench = Bench(gated(2, 10_000, 100))
    bench.do(*[JOIN] * 20)
    while bench.room.window_end < 20:
        bench.do(after_ms=1_000)
    bench.do(replace(bench.settings, paused=True), JOIN)
    bench.confirm(21, *range(20, 0, -1))
    admitted = len(bench.active())
    bench.do(replace(bench.settings, paused=False), after_ms=10_000)
    for step in range(1, 4):
        assert bench.active() == list(range(1, admitted + 2 * step + 1))
        bench.do(after_ms=10_000)


def test_the_size_of_a_gate_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "ROOM_GATE_PLACES_MAX", 16)
    bench = Bench(gated(1_000, 1_000, 1_000))
    bench.do(*[JOIN] * 200)
    assert bench.active() == list(range(185, 201))
    reloaded(bench.machine)


@pytest.mark.parametrize(
    ("rate", "window"),
    [
        ((300, 60_000), (5, 1_000)),
        ((301, 60_000), (6, 1_197)),
        ((1, 3_600_000), (1, 3_600_000)),
        ((7, 60_000), (1, 8_572)),
        ((5, 100), (50, 1_000)),
        ((10**9, 1), (10**9, 1)),
    ],
)
def test_a_rate_is_spread_evenly(rate: tuple[int, int], window: tuple[int, int]) -> None:
    room = Bench(
        SetRoom(
            "r",
            window_size=None,
            window_interval_ms=None,
            active_windows=2,
            rate=AdmissionRate(*rate),
        )
    ).room
    assert room.settings[:2] == window


@pytest.mark.parametrize("is_served", [False, True])
@pytest.mark.long
def test_a_long_stay_needs_few_steps(is_served: bool) -> None:
    """Three hours at one step per second, which are far more steps than a room can store."""
    stay_ms = 10_800_000
    bench = Bench(replace(gated(1, 1_000, stay_ms=stay_ms), is_served=is_served))
    accounted = bench.room.data_bytes
    while not bench.room.expired_to:
        bench.do(JOIN, after_ms=1_000)
    assert stay_ms <= bench.machine.now_ms <= stay_ms * 1.011
    assert len(bench.room.steps) < 110
    assert bench.room.data_bytes <= accounted + 11_000 // 3  # The bits of a gate.


def test_a_skipped_visitor_who_returns_in_a_long_pause_is_admitted_and_has_time_to_enter() -> None:
    bench = Bench(gated(1, 1_000, stay_ms=60_000))
    bench.do(*[JOIN] * 12)
    while bench.room.waiting:
        bench.do(after_ms=1_000)
    assert bench.statuses()[-3:] == ["waiting"] * 3
    bench.do(replace(bench.settings, paused=True))
    bench.confirm(10, 11, 12)
    bench.do(replace(bench.settings, paused=False), *[JOIN] * 30, after_ms=3_600_000)
    for _ in range(14):
        bench.do(after_ms=1_000)
    assert bench.statuses()[9:12] == ["active"] * 3


def test_turning_a_gate_off_and_on_admits_no_skipped_place() -> None:
    bench = Bench(gated(1, 1_000, stay_ms=600_000))
    bench.do(*[JOIN] * 50)
    while bench.room.waiting:
        bench.do(after_ms=1_000)
    before = bench.active()
    bench.do(replace(bench.settings, is_served=False), bench.settings)
    assert bench.active() == before == list(range(1, 9))


@pytest.mark.parametrize(
    ("visitors", "rate", "polls_max"),
    [
        (100_000, 5, 2_600),
        (100_000, 100, 3_600),
        (100_000, 200, 5_200),
        (1_000_000, 5, 3_400),
        (1_000_000, 100, 4_800),
        (1_000_000, 200, 7_100),
    ],
)
@pytest.mark.parametrize("opens_at_ms", [None, 1])
def test_the_polls_of_a_crowd_are_limited(
    visitors: int, rate: int, polls_max: int, opens_at_ms: int | None
) -> None:
    """The figures of `docs/pages/rooms.md`."""
    bench = Bench(replace(gated(rate, 1_000), opens_at_ms=opens_at_ms))
    room, sample = bench.room, range(1, visitors, 20)
    room.joined = visitors
    polls = sum(20_000 / room.poll_ms(room.place(position, 0, 0)) for position in sample)
    assert polls <= (polls_max if opens_at_ms is None else limits.ROOM_POLLS_PER_S + 1)


def test_a_paused_room_without_a_gate_continues_its_step() -> None:
    bench = Bench(SetRoom("r", window_size=3, window_interval_ms=60_000, active_windows=2))
    bench.do(JoinRoom("r"), replace(bench.settings, paused=True), *[JoinRoom("r")] * 4)
    bench.do(bench.settings, after_ms=1_000)
    assert bench.active() == [1]
    bench.do(replace(bench.settings, paused=False))
    assert bench.active() == [1, 2, 3]
    bench.do(replace(bench.settings, paused=True))
    bench.do(after_ms=600_000)
    assert bench.active() == [1, 2, 3]
    bench.do(replace(bench.settings, paused=False))
    bench.do()
    assert bench.active() == [1, 2, 3, 4, 5]


def test_early_visitors_get_a_random_order_and_later_ones_follow() -> None:
    bench = Bench(
        SetRoom(
            "r",
            window_size=5,
            window_interval_ms=60_000,
            active_windows=2,
            opens_at_ms=1_000,
            seed=7,
        )
    )
    bench.do(*[JoinRoom("r")] * 50, after_ms=999)
    early = [bench.room.place(position, 999, 999) for position in range(1, 51)]
    assert {(one.status, one.ahead, one.eta_ms) for one in early} == {("waiting", 49, 1)}
    bench.do(JoinRoom("r"), after_ms=1)
    ranks = [bench.room.rank(position) for position in range(1, 52)]
    assert ranks != sorted(ranks) == list(range(1, 52))
    assert (ranks[-1], bench.active()) == (51, [1, 2, 3, 4, 5])
    assert bench.do(bench.settings) != [RoomInUse("r")]
    assert bench.do(replace(bench.settings, opens_at_ms=5_000)) == [RoomInUse("r")]


@pytest.mark.parametrize("size", [1, 2, 3, 10, 17, 1_000])
def test_a_lottery_is_a_permutation(size: int, seed: int) -> None:
    positions = range(1, size + 11)
    assert sorted(map(Lottery(5, size, seed).rank, positions)) == list(positions)


@pytest.mark.parametrize("size", [2, 3, 5, 10])
def test_every_rank_is_equally_likely(size: int) -> None:
    rng = random.Random(size)
    ranks = Counter(Lottery(0, size, rng.getrandbits(62)).rank(1) for _ in range(500 * size))
    assert all(420 < ranks[rank] < 580 for rank in range(1, size + 1))
