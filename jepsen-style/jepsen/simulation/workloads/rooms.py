"""Waiting rooms in the simulator: many visitors join, and each keeps its place.

The checker counts places and steps itself, and compares the numbers with the machine.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass

from msgspec.structs import replace

from coterie.api.rooms import (
    ConfirmPlace,
    DeleteRoom,
    JoinRoom,
    PlaceConfirmed,
    RoomDeleted,
    RoomJoined,
    RoomSet,
    SetRoom,
)
from coterie.api.schema.base import Outcome
from coterie.machine.kernel.entry import RequestId
from coterie.machine.machine import Machine
from coterie.machine.primitives.rooms.room import Room as LiveRoom
from jepsen.simulation.checker import Checker, Complain, Entry, views_of
from jepsen.simulation.clients import Client, Pause, Script, Workload
from jepsen.simulation.network import MS

ROOMS = ("launch", "sale")
SIZES, INTERVALS_MS, ACTIVE = (1, 3), (300, 700), (1, 2)
# The first moves as soon as possible, the second is checked periodically.
CHECKS_MS = {"launch": 0, "sale": 130}
GATE_SIZE, GATE_INTERVAL_MS = 2, 900
GATED = SetRoom("gated", GATE_SIZE, GATE_INTERVAL_MS, 2, is_served=True, stay_ms=15_000)


@dataclass(slots=True)
class Room:
    """One room, as the checker counts it.

    Attributes:
        steps: end and time of each step that has not expired.
        due_ms: time at which the window must have moved; None while no visitor waits.
    """

    token: int
    size: int
    interval_ms: int
    active: int
    moved_ms: int
    steps: list[tuple[int, int]]
    expired: int = 0
    given: int = 0
    due_ms: int | None = None
    check_ms: int = 0

    @property
    def end(self) -> int:
        """The last place that is admitted."""
        return self.steps[-1][0]

    @property
    def start(self) -> int:
        """The last place that was admitted before the newest step."""
        return self.steps[-2][0] if len(self.steps) > 1 else self.expired

    def move(self, now_ms: int) -> None:
        """Admit the places of one more step, and expire the oldest ones."""
        self.steps.append((self.end + self.size, now_ms))
        least_ms = 0 if self.check_ms else 15_000
        while len(self.steps) > self.active and self.steps[0][1] + least_ms <= now_ms:
            self.expired = self.steps.pop(0)[0]
        self.moved_ms, self.due_ms = now_ms, None

    def restarts(self, now_ms: int) -> bool:
        """Make a step if no visitor has waited for an interval, and drop unused places of the last one."""
        if self.check_ms or self.due_ms is not None or now_ms < self.moved_ms + self.interval_ms:
            return False
        _, at_ms = self.steps.pop()
        before = self.steps[-1][0] if self.steps else self.expired
        if self.given > before:
            self.steps.append((self.given, at_ms))
        if not self.steps:
            self.steps.append((self.expired + self.size, now_ms))
            self.moved_ms = now_ms
        else:
            self.move(now_ms)
        return True

    def wait(self, now_ms: int) -> None:
        """Note that a visitor waits from now on."""
        if self.due_ms is None and self.given > self.end:
            due_ms = self.moved_ms + max(self.interval_ms, self.check_ms)
            if not self.check_ms:
                due_ms = max(due_ms, now_ms)
            elif due_ms <= now_ms:
                due_ms += ((now_ms - due_ms) // self.check_ms + 1) * self.check_ms
            self.due_ms = due_ms


class GateChecker(Checker):
    """The rules of the room with a gate: each admission is of the first confirmed place, within the rate."""

    def __init__(self, complain: Complain) -> None:
        super().__init__(complain)
        self._confirmed: set[int] = set()
        self._admitted: set[int] = set()
        self._free = GATE_SIZE
        self._stepped_ms = -GATE_INTERVAL_MS
        self._was_paused = False

    def applied(self, entry: Entry) -> None:
        """Compare the places with those before the entry."""
        room = entry.machine.rooms.get(GATED.room)
        if room is None or room.gate is None:
            return
        changes = [e.what for e in entry.events if (e.kind, e.name) == ("room", room.name)]
        for _, command, outcome in entry.fresh:
            if isinstance(command, ConfirmPlace) and outcome == PlaceConfirmed(counted=True):
                self.count("confirmed")
                if command.position in self._confirmed:
                    self.complain("a place counts once", f"{command} at {entry.index}")
                self._confirmed.add(command.position)
        if room.opening is not None:
            return
        # Admissions before a step in this entry belong to the previous step.
        allowed = 0 if self._was_paused and not changes else self._free
        if "moved" in changes or "opened" in changes:
            if "opened" not in changes and entry.now_ms < self._stepped_ms + room.pace_ms:
                self.complain("one step per interval", f"the gate moved early at {entry.index}")
            self._stepped_ms, self._free = entry.now_ms, room.window_size
            allowed += room.window_size
        new = self._new_admissions(entry, room)
        if new > allowed:
            self.complain("the gate keeps its rate", f"{new} admissions at {entry.index}")
        self._free = min(self._free, allowed - new) if new else self._free
        self._was_paused = room.paused

    def _new_admissions(self, entry: Entry, room: LiveRoom) -> int:
        """Return the number of places that have become active, and check their order."""
        positions = set(range(1, room.joined + 1)) - self._admitted
        ranks = {position: room.rank(position) for position in positions}
        new = {position for position in positions if room.status(ranks[position]) == "active"}
        self._admitted |= new
        self.count("admitted at the gate", len(new))
        last = max((ranks[position] for position in new), default=0)
        fresh = {getattr(one.command, "position", 0) for one in entry.fresh}
        for position in (self._confirmed & positions) - fresh:
            if ranks[position] < last and room.status(ranks[position]) == "waiting":
                self.complain(
                    "no visitor overtakes", f"{last} before {ranks[position]} at {entry.index}"
                )
        return len(new)


class RoomChecker(Checker):
    """Invariants K4 and K5: places in order, each assigned once; one step per interval; never back."""

    def __init__(self, complain: Complain) -> None:
        super().__init__(complain)
        self._rooms: dict[str, Room] = {}
        self._places: dict[tuple[int, int], RequestId] = {}
        self._gate = GateChecker(complain)
        self._gate.counts = self.counts

    def applied(self, entry: Entry) -> None:
        """Read the steps of the window first, then the outcomes, in order."""
        self._gate.applied(entry)
        moves = Counter(e.name for e in entry.events if e.kind == "room" and e.what == "moved")
        del moves[GATED.room]
        for name in moves:
            room = self._rooms.get(name)
            if room is not None and room.due_ms is not None and entry.now_ms >= room.due_ms:
                self.count("moved")
                room.move(entry.now_ms)
                room.wait(entry.now_ms)
                moves[name] -= 1
        for room in self._rooms.values():
            if room.due_ms is not None and room.due_ms <= entry.now_ms and not entry.is_late:
                self.complain("the window moves in time", f"{room} at {entry.index}")
        for request, _, outcome in entry.fresh:
            if getattr(outcome, "room", None) != GATED.room:
                self._asked(entry, request, outcome, moves)
        if any(moves.values()):
            self.complain("one step per interval", f"{+moves} moved too often at {entry.index}")
        for name, room in self._rooms.items():
            self._compare(entry, name, room)

    def acknowledged(self, request: RequestId, outcome: Outcome) -> None:
        """Check that the place of a client has been assigned."""
        if isinstance(outcome, RoomJoined) and outcome.room != GATED.room:
            self.count("places told")
            if (outcome.room_token, outcome.position) not in self._places:
                self.complain(
                    "places", f"{outcome} was sent to {request}, but the place was never assigned"
                )

    def check(self, machine: Machine) -> None:
        """Check that the machine has no other rooms."""
        held = [
            info.room for info in views_of(machine.rooms, machine.now_ms) if info.room != GATED.room
        ]
        if held != sorted(self._rooms):
            self.complain("places", f"rooms: found {held}; expected {sorted(self._rooms)}")

    def _asked(
        self, entry: Entry, request: RequestId, outcome: Outcome, moves: Counter[str]
    ) -> None:
        if isinstance(outcome, RoomSet):
            settings = (
                outcome.window_size,
                outcome.window_interval_ms,
                outcome.active_windows,
            )
            room = self._rooms.get(outcome.room)
            if (room is None) != outcome.created:
                self.complain("places", f"{outcome} at {entry.index}; expected {room}")
            if room is None:
                entry.gave(outcome.room_token, outcome)
                size = outcome.window_size
                steps = [(size, entry.now_ms)]
                room = Room(outcome.room_token, *settings, moved_ms=entry.now_ms, steps=steps)
                room.check_ms = CHECKS_MS.get(outcome.room, 0)
                if room.check_ms:
                    room.moved_ms -= max(room.interval_ms, room.check_ms)
                self._rooms[outcome.room] = room
            elif settings != (room.size, room.interval_ms, room.active):
                room.size, room.interval_ms, room.active = settings
                if room.given <= room.start and not room.check_ms:
                    room.steps[-1] = (room.start + room.size, room.steps[-1][1])
                room.due_ms = None
                room.wait(entry.now_ms)
        elif isinstance(outcome, RoomDeleted):
            del self._rooms[outcome.room]
        elif isinstance(outcome, RoomJoined):
            room = self._rooms[outcome.room]
            if room.restarts(entry.now_ms):
                moves[outcome.room] -= 1
            room.given += 1
            self.count("joined")
            if (outcome.room_token, outcome.position) != (room.token, room.given):
                self.complain("places in order", f"{outcome} at {entry.index}, {room}")
            self._places[outcome.room_token, outcome.position] = request
            room.wait(entry.now_ms)

    def _compare(self, entry: Entry, name: str, room: Room) -> None:
        info = entry.machine.rooms.view(name, entry.now_ms)
        found = info and (info.room_token, info.joined, info.window_end, info.expired)
        expected = (room.token, room.given, room.end, min(room.given, room.expired))
        if found != expected:
            self.complain(
                "places", f"{name} after {entry.index}: found {found}; expected {expected}"
            )


def live(client: Client) -> Script:
    """Create a room, join it several times, and sometimes change or delete it."""
    rng = client.rng
    if rng.random() < 0.3:
        yield from _visit_gate(client)
        return
    name = rng.choice(ROOMS)
    at = ROOMS.index(name)
    settings = SetRoom(name, SIZES[at], INTERVALS_MS[at], ACTIVE[at], CHECKS_MS[name])
    if rng.random() < 0.1:
        settings = SetRoom(
            name,
            rng.randrange(1, 5),
            rng.randrange(50, 900),
            rng.randrange(1, 4),
            CHECKS_MS[name],
            only_new=rng.random() < 0.3,
        )
    yield from client.call(settings)
    for _ in range(rng.randrange(1, 8)):
        if client.is_stopped:
            return
        yield from client.call(JoinRoom(name))
        yield Pause(1 + int(rng.expovariate(1 / (200 * MS))))
    if rng.random() < 0.02:
        yield from client.call(DeleteRoom(name))


def _visit_gate(client: Client) -> Script:
    """Join at the gate several times, and confirm most places, some of them twice or late."""
    rng = client.rng
    # The wall clocks of the simulator start at about this time.
    opens_at_ms, paused = 1_700_000_003_000, rng.random() < 0.15
    settings = replace(GATED, opens_at_ms=opens_at_ms, paused=paused, seed=rng.getrandbits(62))
    if not isinstance((yield from client.call(settings)), RoomSet):
        return
    places = []
    for _ in range(rng.randrange(1, 6)):
        joined = yield from client.call(JoinRoom(GATED.room))
        if isinstance(joined, RoomJoined):
            places.append(ConfirmPlace(GATED.room, joined.room_token, joined.position))
    for _ in range(2 * len(places)):
        yield Pause(1 + int(rng.expovariate(1 / (200 * MS))))
        yield from client.call(rng.choice(places))


WORKLOAD = Workload("rooms", checker=RoomChecker, live=live)
