"""Waiting rooms: numbered places, and a window that admits them in steps.

A place is a number, which its owner keeps in a signed pass (`gateway/auth/passes.py`). A room stores two
counters and its last steps, however many visitors wait. Places up to `window_end` are admitted. Each
step of the window admits `window_size` more, and expires the places that were admitted
`active_windows` steps earlier, but none that has been active for less than 15 s: visitors poll
every few seconds, and the window may have become faster since they joined. The status of a place
changes from waiting to active to expired, and never back.

The window makes a step while visitors wait, one interval after the last step; and when a visitor
joins a room in which no one has waited for an interval. In both cases it admits at most
`window_size` places per interval. A step is part of a log entry, so nodes cannot make it twice.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from itertools import pairwise
from typing import ClassVar, NamedTuple

from sortedcontainers import SortedDict

from coterie.api import limits
from coterie.api.rooms import (
    ACTIVE,
    EXPIRED,
    WAITING,
    DeleteRoom,
    JoinRoom,
    PlaceStatus,
    PlaceView,
    RoomDeleted,
    RoomJoined,
    RoomNotFound,
    RoomSet,
    RoomView,
    SetRoom,
)
from coterie.api.schema.base import Outcome, Refusal
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.deadlines import DISARMED, ROOM_SLIDES
from coterie.machine.kernel.entry import RequestId
from coterie.machine.kernel.events import Event
from coterie.machine.kernel.primitive import (
    Check,
    Layout,
    Primitive,
    Record,
    Table,
    WeightedRows,
    target_in,
)
from coterie.machine.kernel.restoring import Restoring, in_order, must
from coterie.machine.kernel.sizes import text_bytes

KIND = "room"


class WindowStep(NamedTuple):
    """One step of a window: it admitted the places up to `end`."""

    end: int
    at_ms: int


@dataclass(slots=True, eq=False)
class Room:
    """One waiting room.

    Attributes:
        token: of its creation.
        joined: number of places assigned.
        steps: the steps whose places have not expired, oldest first.
        expired_to: places up to this one have expired.
        since_ms: time of the last step, or of the creation.
        timer: of the next step; None while no visitor waits.
        check_every_ms: see `CheckedRoom`.
        active_ms_min: a place does not expire earlier after its admission.
    """

    active_ms_min: ClassVar[int] = limits.ROOM_ACTIVE_MS_MIN
    counts_as: ClassVar[str] = "rooms"

    name: str
    token: int
    window_size: int
    window_interval_ms: int
    active_windows: int
    since_ms: int
    check_every_ms: int = 0
    principal: str = ""
    joined: int = 0
    expired_to: int = 0
    timer: WindowTimer | None = None
    steps: deque[WindowStep] = field(default_factory=deque)

    def open(self) -> None:
        """Make the first step of a new room."""
        self.steps.append(WindowStep(self.window_size, self.since_ms))

    @property
    def data_bytes(self) -> int:
        """Its name, and the steps that its settings can cause, because visitors cannot be refused."""
        possible = max(self.active_windows, self.active_ms_min // self.pace_ms + 1)
        steps = max(len(self.steps), min(possible, limits.ROOM_STEPS_MAX))
        return text_bytes(self.name) + 130 * steps

    @property
    def settings(self) -> tuple[int, int, int]:
        """Size, interval and number of active windows."""
        return self.window_size, self.window_interval_ms, self.active_windows

    @property
    def window_end(self) -> int:
        """The last place that is admitted."""
        return self.steps[-1].end

    @property
    def window_start(self) -> int:
        """The last place that was admitted before the newest step."""
        return self.steps[-2].end if len(self.steps) > 1 else self.expired_to

    @property
    def pace_ms(self) -> int:
        """Minimum time between two steps."""
        return self.window_interval_ms

    def is_idle(self, now_ms: int) -> bool:
        """Return whether no visitor has waited since the last interval ended."""
        return self.timer is None and now_ms >= self.since_ms + self.pace_ms

    def due_ms(self, now_ms: int) -> int:
        """Return the time of the next step if a visitor waits from now on."""
        return max(self.since_ms + self.pace_ms, now_ms)

    def change(self, settings: tuple[int, int, int]) -> None:
        """Change the settings for future steps, and for the newest one if it is still unused."""
        self.window_size, self.window_interval_ms, self.active_windows = settings
        if self.joined <= self.window_start:
            end = self.window_start + self.window_size
            self.steps[-1] = WindowStep(end, self.steps[-1].at_ms)

    def status(self, position: int) -> PlaceStatus:
        """Return the status of a place."""
        if position > self.window_end:
            return WAITING
        return ACTIVE if position > self.expired_to else EXPIRED


class CheckedRoom(Room):
    """A waiting room that behaves as those of HarrisonTCodes/session-queue, for its clients.

    The window may make its first step at once, but it is checked only every `check_every_ms`. Only
    waiting visitors move it. Places have no minimum active time.
    """

    __slots__ = ()

    active_ms_min: ClassVar[int] = 0

    def open(self) -> None:
        super().open()
        self.since_ms -= self.pace_ms

    @property
    def pace_ms(self) -> int:
        return max(self.window_interval_ms, self.check_every_ms)

    def is_idle(self, now_ms: int) -> bool:
        return False

    def due_ms(self, now_ms: int) -> int:
        first_ms, every_ms = self.since_ms + self.pace_ms, self.check_every_ms
        # A check at exactly this time has already happened.
        checks = max(0, (now_ms - first_ms) // every_ms + 1)
        return first_ms + checks * every_ms

    def change(self, settings: tuple[int, int, int]) -> None:
        self.window_size, self.window_interval_ms, self.active_windows = settings


@dataclass(slots=True, eq=False)
class WindowTimer:
    """The next step of a room's window.

    Attributes:
        order: unique; a restarted timer is a new one.
    """

    deadline_ms: int
    order: int
    room: Room


class _RoomRecord(Record):
    newer: ClassVar[Mapping[str, int]] = {"principal": 2}

    name: str
    token: int
    window_size: int
    window_interval_ms: int
    active_windows: int
    joined: int
    steps: tuple[WindowStep, ...]
    expired_to: int
    since_ms: int
    order: int
    deadline_ms: int
    check_every_ms: int
    principal: str = ""


_ROOM = Layout(_RoomRecord, Room, derived=("timer",))
_CHECKED_ROOM = Layout(_RoomRecord, CheckedRoom, derived=("timer",))


class Rooms(Primitive):
    """All rooms."""

    kind = KIND

    def __init__(self, core: Core) -> None:
        self._core = core
        self._by_name: dict[str, Room] = SortedDict()
        self.names = self._by_name
        self.handlers = {
            SetRoom: self.set,
            DeleteRoom: self.delete,
            JoinRoom: self.join,
        }
        self.timers = {ROOM_SLIDES: self._slide}
        target = target_in(KIND, "room")
        self.checks = {
            SetRoom: Check(target, self._refuse_set),
            DeleteRoom: Check(target, self._refuse),
            JoinRoom: Check(target, self._refuse),
        }
        self.tables = (Table("rooms", _RoomRecord, self._dump, self._load),)

    # Commands.

    def set(self, command: SetRoom, _: RequestId) -> Outcome:
        """Create a room, or change its settings; admitted places stay admitted."""
        if (refusal := self._refuse_set(command)) is not None:
            return refusal
        core, name = self._core, command.room
        settings = (command.window_size, command.window_interval_ms, command.active_windows)
        room = self._by_name.get(name)
        if room is None:
            kind = CheckedRoom if command.check_every_ms else Room
            room = kind(
                name,
                core.tokens.next(),
                *settings,
                core.now_ms,
                command.check_every_ms,
                core.principal,
            )
            room.open()
            self._by_name[room.name] = room
            core.accounts.add(room)
            self._emit("created", room)
            return RoomSet(name, *settings, room.token, created=True)
        if settings != room.settings and not command.only_new:
            with core.accounts.changing(room):
                room.change(settings)
                room.principal = core.principal
            self._emit("changed", room)
            if room.timer is not None:
                # A shorter interval counts from the last step, too.
                self._stop(room)
                self._start(room)
        return RoomSet(name, *room.settings, room.token, created=False)

    def delete(self, command: DeleteRoom, _: RequestId) -> Outcome:
        """Delete a room. A later room of the same name does not accept its passes."""
        if (refusal := self._refuse(command)) is not None:
            return refusal
        room = self._by_name[command.room]
        self._stop(room)
        del self._by_name[room.name]
        self._core.accounts.remove(room)
        self._emit("deleted", room)
        return RoomDeleted(room.name)

    def join(self, command: JoinRoom, _: RequestId) -> Outcome:
        """Assign the next place; the first one that waits starts the timer."""
        if (refusal := self._refuse(command)) is not None:
            return refusal
        core, room = self._core, self._by_name[command.room]
        if room.is_idle(core.now_ms):
            with core.accounts.changing(room):
                self._restart(room)
        room.joined += 1
        if room.timer is None and room.joined > room.window_end:
            self._start(room)
        place = _place(room, room.joined, core.now_ms)
        return RoomJoined(
            room=room.name,
            room_token=room.token,
            position=place.position,
            status=place.status,
            ahead=place.ahead,
            eta_ms=place.eta_ms,
            wall_ms=core.wall_ms,
        )

    # The interface of all primitives. Sessions neither hold places nor wait for them.

    def skip_ids(self, last: int) -> None:
        """Expire all places: a window cannot jump over the positions that were assigned later."""
        for room in self._by_name.values():
            self._stop(room)
            room.joined = room.expired_to = max(last, room.joined)
            step = WindowStep(room.joined + room.window_size, room.steps[-1].at_ms)
            with self._core.accounts.changing(room):
                room.steps = deque([step])

    def refusal(self, name: str, session: str) -> Refusal | None:
        return self._refuse(JoinRoom(name))

    # Reading.

    def place(self, name: str, token: int, position: int, now_ms: int) -> PlaceView | None:
        """Return the status of a place; None if this room did not assign it.

        Args:
            token: of the creation of the room.
        """
        room = self._by_name.get(name)
        if room is None or room.token != token or position < 1:
            return None
        return _place(room, position, now_ms)

    def view(self, name: str, now_ms: int) -> RoomView | None:
        """Return the state of one room; None if it does not exist."""
        room = self._by_name.get(name)
        if room is None:
            return None
        return RoomView(
            name,
            *room.settings,
            room_token=room.token,
            joined=room.joined,
            waiting=max(0, room.joined - room.window_end),
            active=max(0, min(room.joined, room.window_end) - room.expired_to),
            expired=min(room.joined, room.expired_to),
            window_end=room.window_end,
            next_slide_in_ms=None if room.timer is None else _until(room.timer, now_ms),
        )

    # Implementation.

    def _refuse_set(self, command: SetRoom) -> Refusal | None:
        if command.room in self._by_name:
            return None
        return self._core.full("rooms", limits.ROOMS_MAX, command.room)

    def _refuse(self, command: DeleteRoom | JoinRoom) -> Refusal | None:
        return None if command.room in self._by_name else RoomNotFound(command.room)

    def _emit(self, what: str, room: Room, *more: tuple[str, int]) -> None:
        self._core.events.append(Event(what, KIND, room.name, None, room.token, more))

    def _start(self, room: Room) -> None:
        """Start the timer of the next step, because a visitor waits."""
        core = self._core
        room.timer = WindowTimer(room.due_ms(core.now_ms), core.tokens.next(), room)
        core.deadlines.arm(ROOM_SLIDES, room.timer.order, room.timer)

    def _stop(self, room: Room) -> None:
        if room.timer is not None:
            self._core.deadlines.disarm(room.timer)
            room.timer = None

    def _slide(self, timer: WindowTimer) -> None:
        """Move the window by one step, however late it is."""
        room = timer.room
        room.timer = None
        with self._core.accounts.changing(room):
            self._step(room)
        if room.joined > room.window_end:
            self._start(room)

    def _restart(self, room: Room) -> None:
        """Make a step for the next visitor, and drop the unused places of the last one."""
        last = room.steps.pop()
        if room.joined > (room.steps[-1].end if room.steps else room.expired_to):
            room.steps.append(WindowStep(room.joined, last.at_ms))
        self._step(room)

    def _step(self, room: Room) -> None:
        now_ms = self._core.now_ms
        start = room.steps[-1].end if room.steps else room.expired_to
        step = WindowStep(start + room.window_size, now_ms)
        if len(room.steps) < limits.ROOM_STEPS_MAX:
            room.steps.append(step)
        else:
            # Too many steps in a short time: the last two expire together.
            room.steps[-1] = step
        while (
            len(room.steps) > room.active_windows
            and room.steps[0].at_ms + room.active_ms_min <= now_ms
        ):
            room.expired_to = room.steps.popleft().end
        room.since_ms = now_ms
        self._emit("moved", room, ("window_end", room.window_end), ("expired_to", room.expired_to))

    # Snapshots.

    def _dump(self) -> WeightedRows:
        for room in self._by_name.values():
            timer, steps = room.timer, list(map(list, room.steps))
            order, deadline_ms = (
                (0, DISARMED) if timer is None else (timer.order, timer.deadline_ms)
            )
            yield 1, _ROOM.dump(room, steps=steps, order=order, deadline_ms=deadline_ms)

    def _load(self, records: Iterable[_RoomRecord], restoring: Restoring) -> None:
        orders: dict[int, None] = {}
        for record in in_order(records, "rooms", "name"):
            restoring.token(record.token)
            settings = (record.window_size, record.window_interval_ms, record.active_windows)
            must(min(settings) > 0, "a setting of a room is not positive")
            ends = [record.expired_to, *(step.end for step in record.steps)]
            times = [step.at_ms for step in record.steps]
            must(
                bool(record.steps)
                and all(before < after for before, after in pairwise(ends))
                and times == sorted(times)
                and min(record.expired_to, times[0]) >= 0
                and min(record.joined, record.check_every_ms) >= 0
                and record.since_ms >= (-limits.LENGTH_MS_MAX if record.check_every_ms else 0),
                "the window of a room is not valid",
            )
            layout = _CHECKED_ROOM if record.check_every_ms else _ROOM
            room = self._by_name[record.name] = layout.load(record, steps=deque(record.steps))
            self._core.accounts.add(room)
            if room.joined <= room.window_end:
                must(
                    (record.order, record.deadline_ms) == (0, DISARMED),
                    "a room without waiting visitors has a timer",
                )
                continue
            restoring.token(record.order)
            must(record.order not in orders, "two rooms have the same timer")
            orders[record.order] = None
            must(
                record.deadline_ms >= record.since_ms + room.pace_ms,
                "a window would move too early",
            )
            room.timer = WindowTimer(record.deadline_ms, record.order, room)
            self._core.deadlines.arm(ROOM_SLIDES, record.order, room.timer)


def _place(room: Room, position: int, now_ms: int) -> PlaceView:
    status = room.status(position)
    if status != WAITING:
        return PlaceView(position, status, 0, 0)
    steps = (position - room.window_end - 1) // room.window_size
    first_ms = room.pace_ms if room.timer is None else _until(room.timer, now_ms)
    # The number of places is unlimited: the product could exceed what JSON clients can read.
    eta_ms = min(first_ms + steps * room.pace_ms, limits.ROOM_ETA_MS_MAX)
    return PlaceView(position, status, position - room.window_end - 1, eta_ms)


def _until(timer: WindowTimer, now_ms: int) -> int:
    return max(0, timer.deadline_ms - now_ms)
