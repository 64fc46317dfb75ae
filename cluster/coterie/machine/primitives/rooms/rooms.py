"""Waiting rooms: numbered places, and a window that admits them in steps.

A place is a number, which its owner keeps in a signed pass (`gateway/credentials/passes.py`). A room stores two
counters and its last steps, however many visitors wait. Places up to `window_end` are admitted. Each
step of the window admits `window_size` more, and expires the places that were admitted
`active_windows` steps earlier, but none that has been active for less than `stay`, or 15 s: visitors
poll every few seconds, and the window may have become faster since they joined. The status of a place
changes from waiting to active to expired, and never back.

The window makes a step while visitors wait, one interval after the last step; and when a visitor
joins a room in which no one has waited for an interval. In both cases it admits at most
`window_size` places per interval. A step is part of a log entry, so nodes cannot make it twice.

A room is closed while it is paused, and before its opening. Visitors can join, but the window stands still.
In a room with a gate, a step admits `window_size` confirmed places; see `gate.py`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Any

from msgspec import UNSET, structs
from sortedcontainers import SortedDict

from coterie.api import limits
from coterie.api.rooms import (
    AdmissionRate,
    ConfirmPlace,
    DeleteRoom,
    JoinRoom,
    PlaceConfirmed,
    PlaceView,
    RoomDeleted,
    RoomInUse,
    RoomJoined,
    RoomKeyRotated,
    RoomNotFound,
    RoomSet,
    RoomView,
    RotateRoomKey,
    SetRoom,
)
from coterie.api.schema.base import InvalidSetting, Outcome, Refusal
from coterie.machine.kernel.accounts import OBJECT_BYTES
from coterie.machine.kernel.budget import ACTION
from coterie.machine.kernel.core import Core
from coterie.machine.kernel.deadlines import DISARMED, ROOM_OPENS, ROOM_SLIDES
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
    weight_of,
)
from coterie.machine.kernel.restoring import Restoring
from coterie.machine.primitives.rooms.gate import Gate
from coterie.machine.primitives.rooms.keys import RoomKeys
from coterie.machine.primitives.rooms.lottery import Lottery
from coterie.machine.primitives.rooms.room import (
    CheckedRoom,
    Room,
    WindowStep,
    WindowTimer,
    window_of,
)

KIND = "room"


class _GateRecord(Record):
    base: int
    free: int
    confirmed: bytes
    admitted: bytes
    invited_to: int
    due_to: int
    overdue_to: int
    round_ms: int


class _RoomRecord(Record):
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
    paused: bool = False
    opening: tuple[int, int] | None = None
    lottery: Lottery | None = None
    gate: _GateRecord | None = None
    is_served: bool = False
    rate: AdmissionRate | None = None
    stay_ms: int | None = None
    stay_max_ms: int | None = None
    keys: RoomKeys = RoomKeys(b"")


_GATE = Layout(_GateRecord, Gate)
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
            ConfirmPlace: self.confirm,
            RotateRoomKey: self.rotate_key,
        }
        self.timers = {ROOM_SLIDES: self._slide, ROOM_OPENS: self._on_opening}
        target = target_in(KIND, "room")
        self.checks = {
            SetRoom: Check(target, self._refuse_set, self._steps),
            DeleteRoom: Check(target, self._refuse),
            RotateRoomKey: Check(target, self._refuse),
            JoinRoom: Check(target, self._refuse, self._steps),
        }
        self.growths = {SetRoom: self._growth}
        self.tables = (Table("rooms", _RoomRecord, self._dump, self._load),)

    # Commands.

    def set(self, command: SetRoom, _: RequestId) -> Outcome:
        """Create a room, or change its settings; admitted places stay admitted."""
        if (refusal := self._refuse_set(command)) is not None:
            return refusal
        core, name = self._core, command.room
        room = self._by_name.get(name)
        command = _merged(command, room)
        assert command.window_size is not None
        assert command.window_interval_ms is not None
        settings = (command.window_size, command.window_interval_ms, command.active_windows)
        options, is_new = _options(command), room is None
        if room is None:
            kind = CheckedRoom if command.check_every_ms else Room
            room = kind(
                name,
                core.tokens.next(),
                *settings,
                core.now_ms,
                command.check_every_ms,
                core.principal,
                keys=RoomKeys(command.secret),
                **options,
            )
            room.open()
            self._by_name[room.name] = room
            core.accounts.add(room)
            self._emit("created", room)
        elif (settings, options) != (room.settings, _options(room)) and not command.only_new:
            with core.accounts.changing(room):
                if settings != room.settings:
                    room.change(settings)
                for option, value in options.items():
                    setattr(room, option, value)
                room.principal = core.principal
            self._emit("changed", room)
            if room.timer is not None:
                # A shorter interval counts from the last step, too.
                self._stop(room)
                self._start(room)
        if is_new or not command.only_new:
            with core.accounts.changing(room):
                if adds_gate := room.is_served and room.gate is None:
                    self._stop(room)
                    room.add_gate()
                self._schedule(room, command)
                if adds_gate:
                    self._run_gate(room)
        return RoomSet(name, *room.settings, room.token, is_new, **_shown_settings(room))

    def rotate_key(self, command: RotateRoomKey, _: RequestId) -> Outcome:
        """Replace the key of the admission tokens."""
        if (refusal := self._refuse(command)) is not None:
            return refusal
        room = self._by_name[command.room]
        # A token is valid for up to a minute longer than the stay.
        grace_ms = 0 if command.revoke else room.active_ms_min + 60_000
        room.keys = room.keys.rotated(self._core.wall_ms, grace_ms)
        self._emit("changed", room)
        return RoomKeyRotated(room.name)

    def delete(self, command: DeleteRoom, _: RequestId) -> Outcome:
        """Delete a room. A later room of the same name does not accept its passes."""
        if (refusal := self._refuse(command)) is not None:
            return refusal
        room = self._by_name[command.room]
        self._stop(room)
        self._cancel_opening(room)
        del self._by_name[room.name]
        self._core.accounts.remove(room)
        self._emit("deleted", room)
        return RoomDeleted(room.name)

    def join(self, command: JoinRoom, _: RequestId) -> Outcome:
        """Assign the next place; the first one that waits starts the timer."""
        if (refusal := self._refuse(command)) is not None:
            return refusal
        core, room = self._core, self._by_name[command.room]
        if room.gate is not None:
            with core.accounts.changing(room):
                self._join_with_gate(room)
        else:
            if room.is_idle(core.now_ms):
                with core.accounts.changing(room):
                    self._restart(room)
            room.joined += 1
            self._update_timer(room)
        place = room.place(room.joined, core.now_ms, core.wall_ms)
        return RoomJoined(
            room=room.name,
            room_token=room.token,
            position=place.position,
            status=place.status,
            ahead=place.ahead,
            eta_ms=place.eta_ms,
            wall_ms=core.wall_ms,
        )

    def confirm(self, command: ConfirmPlace, _: RequestId) -> Outcome:
        """Confirm a place, if the gate awaits that."""
        room = self._by_name.get(command.room)
        if room is None or room.token != command.room_token or command.position > room.joined:
            return PlaceConfirmed(counted=False)
        if room.gate is None or not room.gate.awaits(rank := room.rank(command.position)):
            return PlaceConfirmed(counted=False)
        with self._core.accounts.changing(room):
            room.gate.confirm(rank)
            self._run_gate(room)
        return PlaceConfirmed(counted=True)

    # The interface of all primitives. Sessions neither hold places nor wait for them.

    def skip_ids(self, last: int) -> None:
        """Expire all places: a window cannot jump over the positions that were assigned later."""
        for room in self._by_name.values():
            self._stop(room)
            room.joined, at_ms = max(last, room.joined), room.steps[-1].at_ms
            with self._core.accounts.changing(room):
                room.expire_all(at_ms)
            if room.gate is None and not room.is_closed:
                room.extend(room.joined + room.window_size, at_ms)

    def refusal(self, name: str, session: str) -> Refusal | None:
        return self._refuse(JoinRoom(name))

    # Reading.

    def get(self, name: str) -> Room | None:
        """Return a room; read-only."""
        return self._by_name.get(name)

    def place(
        self, name: str, token: int, position: int, now_ms: int, wall_ms: int = 0
    ) -> PlaceView | None:
        """Return the status of a place; None if this room did not assign it.

        Args:
            token: the token of the creation of the room.
            wall_ms: the current wall time; by default that of the last log entry.
        """
        room = self._by_name.get(name)
        if room is None or room.token != token or position < 1:
            return None
        return room.place(position, now_ms, max(wall_ms, self._core.wall_ms))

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
            waiting=room.waiting,
            active=room.active,
            expired=min(room.joined, room.expired_to),
            window_end=room.window_end,
            next_slide_in_ms=room.next_step_in_ms(now_ms),
            principal=room.principal or UNSET,
            **_shown_settings(room),
        )

    # Implementation.

    def _growth(self, commands: Sequence[SetRoom], principal: str) -> int:
        total = 0
        for command in commands:
            room = self._by_name.get(command.room)
            new = _merged(command, room)
            if new.window_size is None or new.window_interval_ms is None:
                continue
            settings = (new.window_size, new.window_interval_ms, new.active_windows)
            options = _options(new)
            if room is None:
                made = Room(new.room, 0, *settings, 0, **options)
                total += OBJECT_BYTES["rooms"] + made.data_bytes
            elif (settings, options) != (room.settings, _options(room)) and not new.only_new:
                after = replace(
                    room,
                    window_interval_ms=new.window_interval_ms,
                    active_windows=new.active_windows,
                    **options,
                )
                if room.principal == principal:
                    total += max(0, after.data_bytes - room.data_bytes)
                else:
                    total += OBJECT_BYTES["rooms"] + after.data_bytes
        return total

    def _steps(self, command: SetRoom | JoinRoom) -> int:
        if (room := self._by_name.get(command.room)) is None:
            return 0
        return ACTION + len(room.steps) // 3 + (0 if room.gate is None else room.gate.steps)

    def _refuse_set(self, command: SetRoom) -> Refusal | None:
        self._core.budget.spend(ACTION)
        room = self._by_name.get(command.room)
        if command.rate and command.settings.keeps(command.named, "rate.limit") and room is None:
            return InvalidSetting("rate.limit", "new_rate", ("room", command.room))
        command = _merged(command, room)
        if command.window_size is None and command.window_interval_ms is None:
            is_change = command.paused is not None or command.opens_at_ms is not None
            if is_change and not command.is_served:
                return RoomNotFound(command.room)
            return InvalidSetting("rate", "new_room", (command.room,))
        if command.window_size is None or command.window_interval_ms is None:
            field = "window_size" if command.window_size is None else "window_interval"
            return InvalidSetting(field, "new_room", (command.room,))
        if (refusal := _refuse_options(command, room)) is not None:
            return refusal
        if room is None:
            return self._core.full("rooms", limits.ROOMS_MAX, command.room)
        closes = room.opening is None and (command.opens_at_ms or 0) > self._core.wall_ms
        return RoomInUse(room.name) if closes and room.waiting else None

    def _refuse(self, command: DeleteRoom | JoinRoom | RotateRoomKey) -> Refusal | None:
        return None if command.room in self._by_name else RoomNotFound(command.room)

    def _emit(self, what: str, room: Room, *more: tuple[str, int]) -> None:
        self._core.events.append(Event(what, KIND, room.name, None, room.token, more))

    def _schedule(self, room: Room, command: SetRoom) -> None:
        """Apply `paused` and `opens_at_ms`."""
        core, was_closed = self._core, room.is_closed
        before = room.paused, room.opens_at_ms
        if command.paused is not None:
            room.paused = command.paused
        if command.opens_at_ms is not None and command.opens_at_ms > core.wall_ms:
            if room.opening is None:
                room.expire_all(core.now_ms)
                room.lottery = Lottery(0, 0, command.seed or 0)
            self._cancel_opening(room)
            room.opening = WindowTimer(command.opens_at_ms, core.tokens.next(), room)
            core.wall_deadlines.arm(ROOM_OPENS, room.opening.order, room.opening)
        elif command.opens_at_ms is not None and room.opening is not None:
            self._open(room)
        if room.is_closed:
            room.drop_unused()
            self._stop(room)
        elif was_closed:
            self._resume(room)
        if (room.paused, room.opens_at_ms) != before:
            self._emit("changed", room)

    def _cancel_opening(self, room: Room) -> None:
        if room.opening is not None:
            self._core.wall_deadlines.disarm(room.opening)
            room.opening = None

    def _on_opening(self, timer: WindowTimer) -> None:
        room = timer.room
        with self._core.accounts.changing(room):
            self._open(room)
            if not room.paused:
                self._resume(room)

    def _open(self, room: Room) -> None:
        """Draw the order of the early visitors, and begin the first step."""
        assert room.lottery is not None
        self._core.budget.spend(ACTION)
        self._cancel_opening(room)
        room.lottery = Lottery(room.expired_to, room.joined - room.expired_to, room.lottery.seed)
        room.since_ms = self._core.now_ms
        if room.gate is not None:
            room.gate.free = room.window_size
            self._invite(room, room.gate, more_ms=room.opening_spread_ms)
        self._emit("opened", room)

    def _resume(self, room: Room) -> None:
        """Continue the newest step if its interval has not ended."""
        if room.gate is not None:
            self._run_gate(room)
            return
        if self._core.now_ms < room.since_ms + room.pace_ms:
            room.extend(room.window_start + room.window_size, self._core.now_ms)
        self._update_timer(room)

    def _join_with_gate(self, room: Room) -> None:
        assert room.gate is not None
        room.joined += 1
        # Otherwise, a short queue would never end: each visitor would wait for one refresh.
        if not room.is_closed and room.joined - room.window_end <= room.admissions_in(1):
            room.gate.confirm(room.joined)
        self._run_gate(room)

    def _run_gate(self, room: Room) -> None:
        """Begin a round and a step if they are due, and admit confirmed places."""
        gate, now_ms = room.gate, self._core.now_ms
        assert gate is not None
        if room.is_closed:
            return
        self._core.budget.spend(gate.steps)
        if now_ms >= gate.round_ms:
            self._invite(room, gate)
        if gate.confirmed and gate.first_confirmed <= room.window_end:
            # A skipped visitor has returned, and must not expire before it can use its admission.
            self._core.budget.spend(room.postpone_expiry(gate.first_confirmed, now_ms) // 3)
        if now_ms >= room.since_ms + room.pace_ms:
            gate.free = room.window_size
            self._step(room, gate.admit(room.window_end))
        else:
            room.extend(gate.admit(room.window_end), now_ms)
        gate.forget(room.expired_to, room.window_end)
        self._update_timer(room)

    def _invite(self, room: Room, gate: Gate, *, more_ms: int = 0) -> None:
        gate.invite(room.window_end, room.joined, room.confirmed_wanted, room.invited_max)
        gate.round_ms = self._core.now_ms + limits.ROOM_ROUND_MS + more_ms

    def _update_timer(self, room: Room) -> None:
        """Let the timer run exactly while a visitor waits in an open room."""
        if room.is_closed or not room.waiting:
            self._stop(room)
        elif room.timer is None:
            self._start(room)

    def _start(self, room: Room) -> None:
        """Start the timer of the next step, because a visitor waits."""
        core = self._core
        due_ms = room.due_ms(core.now_ms)
        if room.gate is not None:
            due_ms = min(due_ms, room.gate.round_ms)
        room.timer = WindowTimer(due_ms, core.tokens.next(), room)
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
            if room.gate is None:
                self._step(room, room.window_end + room.window_size)
            else:
                self._run_gate(room)
        self._update_timer(room)

    def _restart(self, room: Room) -> None:
        """Make a step for the next visitor, and drop the unused places of the last one."""
        last = room.steps.pop()
        if room.joined > (room.steps[-1].end if room.steps else room.expired_to):
            room.steps.append(WindowStep(room.joined, last.at_ms))
        start = room.steps[-1].end if room.steps else room.expired_to
        self._step(room, start + room.window_size)

    def _step(self, room: Room, end: int) -> None:
        now_ms = self._core.now_ms
        step, before = WindowStep(end, now_ms), len(room.steps)
        if len(room.steps) < limits.ROOM_STEPS_MAX:
            room.steps.append(step)
        else:
            # Too many steps in a short time: the last two expire together.
            room.steps[-1] = step
        room.merge_steps()
        active_ms = room.active_ms_min
        while len(room.steps) > room.active_windows and room.steps[0].at_ms + active_ms <= now_ms:
            room.expired_to = room.steps.popleft().end
        self._core.budget.spend(ACTION + (before - len(room.steps)) // 3)
        room.since_ms = now_ms
        self._emit("moved", room, ("window_end", room.window_end), ("expired_to", room.expired_to))

    # Snapshots.

    def _dump(self) -> WeightedRows:
        for room in self._by_name.values():
            timer, steps = room.timer, list(room.steps)
            order, deadline_ms = (
                (0, DISARMED) if timer is None else (timer.order, timer.deadline_ms)
            )
            opening, gate = room.opening, room.gate
            row = _ROOM.dump(
                room,
                steps=steps,
                order=order,
                deadline_ms=deadline_ms,
                opening=opening and [opening.deadline_ms, opening.order],
                gate=gate
                and _GATE.dump(
                    gate, confirmed=_bytes_of(gate.confirmed), admitted=_bytes_of(gate.admitted)
                ),
            )
            yield len(steps) if gate is None else weight_of(room.data_bytes), row

    def _load(self, records: Iterable[_RoomRecord], restoring: Restoring) -> None:
        for record in records:
            layout = _CHECKED_ROOM if record.check_every_ms else _ROOM
            gate = record.gate and _load_gate(record.gate)
            room = layout.load(record, steps=deque(record.steps), opening=None, gate=gate)
            self._by_name[record.name] = room
            self._core.accounts.add(room)
            if record.opening is not None:
                room.opening = opening = WindowTimer(*record.opening, room)
                self._core.wall_deadlines.arm(ROOM_OPENS, opening.order, opening)
            if record.deadline_ms != DISARMED:
                room.timer = WindowTimer(record.deadline_ms, record.order, room)
                self._core.deadlines.arm(ROOM_SLIDES, record.order, room.timer)


def _merged(command: SetRoom, room: Room | None) -> SetRoom:
    """Return a command with the settings that it leaves as they are, and the window of its rate."""
    settings, named = command.settings, command.named
    if room is not None and command.rate is not None:
        room = replace(room, rate=room.shown_rate)  # For a part of the rate that is left out.
    command = settings.merge(command, named, room)
    names_window = not (
        settings.keeps(named, "window_size") and settings.keeps(named, "window_interval_ms")
    )
    if names_window and settings.keeps(named, "rate"):
        return structs.replace(command, rate=None)
    if command.rate is None:
        return command
    size, interval_ms = window_of(command.rate)
    return structs.replace(command, window_size=size, window_interval_ms=interval_ms)


def _options(source: SetRoom | Room) -> dict[str, Any]:
    """Return the settings that do not move the window."""
    return {name: getattr(source, name) for name in ("is_served", "rate", "stay_ms", "stay_max_ms")}


def _shown_settings(room: Room) -> dict[str, Any]:
    stay_ms, stay_max_ms = room.stays or (None, None)
    return {
        "rate": room.shown_rate,
        "opens_at_ms": room.opens_at_ms,
        "paused": room.paused,
        "gate": room.is_served,
        "stay_ms": stay_ms,
        "stay_max_ms": stay_max_ms,
    }


def _refuse_options(command: SetRoom, room: Room | None) -> Refusal | None:
    """Check the merged settings of a gate."""
    stay_ms, max_ms = command.stay_ms, command.stay_max_ms
    if stay_ms is not None and max_ms is not None and max_ms < stay_ms:
        return InvalidSetting("stay_max", "shorter_than_stay", lengths_ms=(max_ms, stay_ms))
    given = {"gate": command.is_served or None, "stay": stay_ms, "stay_max": max_ms}
    if command.check_every_ms if room is None else room.check_every_ms:
        for field, value in given.items():
            if value is not None:
                return InvalidSetting(field, "room_of_front")
    return None


def _bytes_of(bits: int) -> bytes:
    return bits.to_bytes((bits.bit_length() + 7) // 8)


def _load_gate(record: _GateRecord) -> Gate:
    confirmed, admitted = int.from_bytes(record.confirmed), int.from_bytes(record.admitted)
    return _GATE.load(record, confirmed=confirmed, admitted=admitted)
