"""The state of one waiting room.

A visitor has a position, in the order of joining. The window moves over ranks. They are the same, except
for the positions of a `Lottery`.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from dataclasses import dataclass, field
from operator import attrgetter
from typing import ClassVar, Final

from coterie.api import limits
from coterie.api.rooms import ACTIVE, EXPIRED, WAITING, AdmissionRate, PlaceStatus, PlaceView
from coterie.api.schema.base import Value
from coterie.machine.kernel.sizes import text_bytes
from coterie.machine.primitives.rooms.gate import Gate
from coterie.machine.primitives.rooms.keys import RoomKeys
from coterie.machine.primitives.rooms.lottery import Lottery

POLL_MS_MIN: Final = limits.ROOM_ROUND_MS // 2
"""The shortest time between two polls of a visitor at a gate; it leaves half a round for the network."""

_STEPS_PER_STAY: Final = 100
"""Steps are merged so that about this many remain. A place is then active for up to 1 % longer."""


def window_of(rate: AdmissionRate) -> tuple[int, int]:
    """Return the size and the interval of the smallest groups that are at least a second apart."""
    size = min(-(-rate.limit * 1000 // rate.per_ms), limits.WINDOW_SIZE_MAX)
    return size, -(-size * rate.per_ms // rate.limit)


class WindowStep(Value, frozen=True):
    """One step of a window: it admitted the places up to `end`."""

    end: int
    at_ms: int


@dataclass(slots=True, eq=False)
class Room:
    """One waiting room.

    Attributes:
        token: the token of its creation.
        joined: number of places assigned.
        steps: the steps whose places have not expired, oldest first.
        expired_to: places up to this one have expired.
        since_ms: time of the last step, or of the creation.
        timer: the timer of the next step, or round of the gate; None while no visitor waits, or the room is closed.
        opening: None if the room has opened.
        lottery: the lottery of the last opening. Before it, its size is 0.
        is_served: the setting `gate`.
        gate: None until the room is served. It stays afterwards, or all skipped places would be active.
        rate, stay_ms, stay_max_ms: the settings as they were set; None for the default.
        check_every_ms: see `CheckedRoom`.
    """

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
    paused: bool = False
    opening: WindowTimer | None = None
    lottery: Lottery | None = None
    gate: Gate | None = None
    is_served: bool = False
    rate: AdmissionRate | None = None
    stay_ms: int | None = None
    stay_max_ms: int | None = None
    keys: RoomKeys = field(default=RoomKeys(b""), repr=False)

    def open(self) -> None:
        """Make the first step of a new room."""
        self.steps.append(WindowStep(self.window_size, self.since_ms))

    @property
    def data_bytes(self) -> int:
        """Its name, and the steps that its settings can cause, because visitors cannot be refused."""
        possible = max(self.active_windows, self.active_ms_min // self.pace_ms + 1)
        if self.stays is not None:
            possible = min(possible, self.active_windows + _STEPS_PER_STAY + 4)
        steps = max(len(self.steps), min(possible, limits.ROOM_STEPS_MAX))
        gate = self.gate
        bits = 0 if gate is None else (gate.confirmed | gate.admitted).bit_length()
        gate_bytes = 0 if gate is None and not self.is_served else 400 + bits // 3
        return text_bytes(self.name) + 300 + 130 * steps + gate_bytes

    @property
    def shown_rate(self) -> AdmissionRate:
        """The rate as it was set, or else that of the window."""
        return self.rate or AdmissionRate(self.window_size, self.window_interval_ms)

    @property
    def stays(self) -> tuple[int, int] | None:
        """`stay` and `stay_max` with their defaults; None for a room that has neither them nor a gate."""
        stay_ms, max_ms = self.stay_ms, self.stay_max_ms
        if stay_ms is None:
            if not self.is_served and max_ms is None:
                return None
            stay_ms = min(limits.ROOM_STAY_MS, max_ms or limits.ROOM_STAY_MS)
        return stay_ms, max_ms or limits.ROOM_STAYS * stay_ms

    @property
    def active_ms_min(self) -> int:
        """A place does not expire earlier after its admission."""
        stays = self.stays
        return max(limits.ROOM_ACTIVE_MS_MIN, 0 if stays is None else stays[0])

    @property
    def opens_at_ms(self) -> int | None:
        """Wall time of the opening; None if the room has opened."""
        return None if self.opening is None else self.opening.deadline_ms

    @property
    def is_closed(self) -> bool:
        """Whether it admits no visitors for now."""
        return self.paused or self.opening is not None

    @property
    def waiting(self) -> int:
        """Number of places after the window, and of skipped ones that were confirmed later."""
        waiting = max(0, self.joined - self.window_end)
        if (gate := self.gate) is not None:
            after = gate.confirmed >> (self.window_end - gate.base)
            waiting += gate.confirmed.bit_count() - after.bit_count()
        return waiting

    @property
    def active(self) -> int:
        """Number of admitted places that have not expired."""
        if self.gate is not None:
            return self.gate.admitted.bit_count()
        return max(0, min(self.joined, self.window_end) - self.expired_to)

    @property
    def settings(self) -> tuple[int, int, int]:
        """Size, interval and number of active windows."""
        return self.window_size, self.window_interval_ms, self.active_windows

    @property
    def window_end(self) -> int:
        """The last place that is admitted, or was skipped by the gate."""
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
        return self.timer is None and not self.is_closed and now_ms >= self.since_ms + self.pace_ms

    def due_ms(self, now_ms: int) -> int:
        """Return the time of the next step if a visitor waits from now on."""
        return max(self.since_ms + self.pace_ms, now_ms)

    def change(self, settings: tuple[int, int, int]) -> None:
        """Change the settings for future steps, and for the newest one if it is still unused."""
        self.window_size, self.window_interval_ms, self.active_windows = settings
        if self.gate is not None:
            self.gate.free = min(self.gate.free, self.window_size)
        elif self.joined <= self.window_start and not self.is_closed:
            end = self.window_start + self.window_size
            self.steps[-1] = WindowStep(end, self.steps[-1].at_ms)

    def drop_unused(self) -> None:
        """Take back the places of the newest step that no visitor has."""
        step = self.steps[-1]
        self.steps[-1] = WindowStep(min(step.end, self.joined), step.at_ms)

    def extend(self, end: int, now_ms: int) -> None:
        """Let the newest step reach at least this place."""
        if end > self.window_end:
            self.steps[-1] = WindowStep(end, now_ms)

    def merge_steps(self) -> None:
        """Let the places of an older step expire with those of the next one, if that is hardly later."""
        steps, grain_ms = self.steps, self.active_ms_min // _STEPS_PER_STAY
        if self.stays is None or len(steps) <= self.active_windows + 2:
            return
        if steps[-3].at_ms // grain_ms == steps[-2].at_ms // grain_ms:
            del steps[-3]

    def postpone_expiry(self, rank: int, now_ms: int) -> int:
        """Keep the places from this one on for at least 15 s more; return the steps that were read."""
        at_ms = now_ms - self.active_ms_min + limits.ROOM_ACTIVE_MS_MIN
        steps = [
            step if step.end < rank or step.at_ms >= at_ms else WindowStep(step.end, at_ms)
            for step in self.steps
        ]
        self.steps = deque(steps)
        return len(steps)

    def expire_all(self, at_ms: int) -> None:
        """Expire all places, and begin a step without any."""
        self.expired_to = self.joined
        self.steps = deque([WindowStep(self.joined, at_ms)])
        if self.gate is not None:
            self.gate = Gate(self.joined, self.window_size)

    def add_gate(self) -> None:
        """Admit only confirmed places from now on."""
        self.drop_unused()
        end = self.window_end
        base = max(self.expired_to, end - limits.ROOM_GATE_PLACES_MAX)
        free = max(0, self.window_start + self.window_size - end)
        self.gate = Gate(base, free, admitted=(1 << (end - base)) - 1)

    def admissions_in(self, rounds: int) -> int:
        """Return the most places that the gate can admit in this many rounds."""
        number = self.window_size + self.window_size * rounds * limits.ROOM_ROUND_MS // self.pace_ms
        return min(number, limits.ROOM_GATE_PLACES_MAX // 2)

    @property
    def confirmed_wanted(self) -> int:
        """The confirmed places that should wait. With more, more visitors leave after their confirmation."""
        return self.admissions_in(3)

    @property
    def invited_max(self) -> int:
        """The most places that a round invites, which is also the most that it can skip."""
        # After many abandoned places, a round invites this many visitors. The earlier it does, the more leave.
        useful = self.confirmed_wanted * limits.ROOM_INVITED_FACTOR_MAX
        useful = max(useful, self.admissions_in(limits.ROOM_INVITED_ROUNDS))
        return min(useful, max(3 * self.admissions_in(1), limits.ROOM_INVITED_MAX))

    def rank(self, position: int) -> int:
        """Return the rank of a position."""
        return position if self.lottery is None else self.lottery.rank(position)

    def status(self, rank: int) -> PlaceStatus:
        """Return the status of a place."""
        if rank > self.window_end:
            return WAITING
        if (gate := self.gate) is None:
            return ACTIVE if rank > self.expired_to else EXPIRED
        if rank <= gate.base:
            return EXPIRED
        return ACTIVE if gate.is_admitted(rank) else WAITING

    def place(self, position: int, now_ms: int, wall_ms: int) -> PlaceView:
        """Return the status of a position, and its rank."""
        rank = self.rank(position)
        if (status := self.status(rank)) != WAITING:
            return PlaceView(rank, status, 0, 0)
        if self.opening is not None:
            others = max(0, self.waiting - 1)
            return PlaceView(rank, status, others, max(0, self.opening.deadline_ms - wall_ms))
        ahead = max(0, rank - self.window_end - 1)
        first_ms = self.next_step_in_ms(now_ms)
        eta_ms = self.pace_ms if first_ms is None else first_ms
        eta_ms += ahead // self.window_size * self.pace_ms
        # The number of places is unlimited: the product could exceed what JSON clients can read.
        return PlaceView(rank, status, ahead, min(eta_ms, limits.ROOM_ETA_MS_MAX))

    def next_step_in_ms(self, now_ms: int) -> int | None:
        """Return the time until the next step; None if none is planned."""
        if self.timer is None:
            return None
        return max(
            0, (self.timer.deadline_ms if self.gate is None else self.due_ms(now_ms)) - now_ms
        )

    def admitted_ms(self, rank: int) -> int:
        """Return the time of the step of an active place."""
        return self.steps[bisect_left(self.steps, rank, key=attrgetter("end"))].at_ms

    def poll_ms(self, place: PlaceView) -> int:
        """Return when a visitor who waits at the gate must ask again.

        That is as late as possible: before the place can be admitted or skipped, at the current settings.
        The end of the queue asks every minute, or less often if that would take over half of
        `ROOM_POLLS_PER_S`. The other half is for the front.
        """
        gate, rank = self.gate, place.position
        assert gate is not None
        if self.opening is not None:
            # If all visitors asked at the time of the opening, they would overload the gate.
            poll_ms = max(self.opening_spread_ms, place.eta_ms // 2)
        elif (before := gate.confirmed_before(rank)) is not None:
            poll_ms = max(0, before - gate.free) // self.window_size * self.pace_ms
            # If the rate is raised, the place must not be admitted and expire in the meantime.
            poll_ms = min(poll_ms, self.active_ms_min - POLL_MS_MIN)
        else:
            distance = rank - max(gate.invited_to, self.window_end)
            poll_ms = POLL_MS_MIN + max(0, distance - 1) // self.invited_max * limits.ROOM_ROUND_MS
        return max(POLL_MS_MIN, min(poll_ms, max(60_000, 2 * self.opening_spread_ms)))

    @property
    def opening_spread_ms(self) -> int:
        """The time in which all visitors can ask once."""
        return self.waiting * 1000 // limits.ROOM_POLLS_PER_S


class CheckedRoom(Room):
    """A waiting room that behaves as those of HarrisonTCodes/session-queue, for its clients.

    The window may make its first step at once, but it is checked only every `check_every_ms`. Only
    waiting visitors move it. Places have no minimum active time.
    """

    __slots__ = ()

    @property
    def active_ms_min(self) -> int:
        return 0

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
    """The next step of a room's window, or its opening.

    Attributes:
        order: unique; a restarted timer is a new one.
    """

    deadline_ms: int
    order: int
    room: Room
