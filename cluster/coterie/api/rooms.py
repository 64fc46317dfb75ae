"""Waiting rooms: visitors take numbered places, and a window admits them in groups.

Commands and outcomes have the numbers 70 to 79.
"""

from __future__ import annotations

from typing import Annotated, ClassVar, Final, Literal

import msgspec
from msgspec import Meta

from coterie.api import limits
from coterie.api.schema.base import DATA_MEMORY_MAX, Command, NotFound, Outcome, QueueFull, Verb
from coterie.api.schema.fields import LengthMs, Ms, Name, Token
from coterie.api.schema.operations import AFTER, LIMIT, PREFIX, read, write

WindowSize = Annotated[
    int,
    Meta(ge=1, le=limits.WINDOW_SIZE_MAX, description="number of visitors admitted at a time"),
]
WindowIntervalMs = Annotated[
    int,
    Meta(
        ge=1,
        le=limits.LENGTH_MS_MAX,
        description="time between admissions",
        extra={"http_ms": (100, 366 * 86_400_000)},
    ),
]
ActiveWindows = Annotated[
    int,
    Meta(
        ge=1,
        le=limits.ACTIVE_WINDOWS_MAX,
        description="number of admitted groups that are active at the same time",
    ),
]
PlaceStatus = Literal["waiting", "active", "expired"]

WAITING: Final = "waiting"
ACTIVE: Final = "active"
EXPIRED: Final = "expired"


class SetRoom(Command, frozen=True, tag=70):
    """Create a waiting room (201), or change its settings (200).

    While visitors wait, it admits `window_size` of them every `window_interval`. They stay active
    until `active_windows` further groups were admitted, but at least 15 seconds. With 1, a visitor
    who joins right before an admission is active for one interval less than others.
    """

    adds: ClassVar[str] = "rooms"
    memory_max: ClassVar[float] = DATA_MEMORY_MAX
    verb: ClassVar[Verb] = "admin"
    internal: ClassVar[tuple[str, ...]] = ("check_every_ms", "only_new")

    room: Name
    window_size: WindowSize
    window_interval_ms: WindowIntervalMs
    active_windows: ActiveWindows
    # For clients of session-queue; see `machine/primitives/rooms.py`. `only_new`: do not change a room.
    check_every_ms: LengthMs = 0
    only_new: bool = False


class DeleteRoom(Command, frozen=True, tag=71):
    """Delete a waiting room; its passes become invalid."""

    verb: ClassVar[Verb] = "admin"

    room: Name


class JoinRoom(Command, frozen=True, tag=72):
    """Join the queue and get a pass."""

    room: Name


class RoomSet(Outcome, frozen=True, tag=70):
    """The waiting room has these settings.

    `room_token` differs from that of a deleted room of the same name.
    """

    http_statuses: ClassVar[tuple[int, ...]] = (200, 201)
    internal: ClassVar[tuple[str, ...]] = ("created",)

    room: str
    window_size: int
    window_interval_ms: Ms
    active_windows: int
    room_token: Token
    created: bool


class RoomDeleted(Outcome, frozen=True, tag=71):
    """The waiting room was deleted."""

    http_statuses: ClassVar[tuple[int, ...]] = (204,)

    room: str


class RoomNotFound(NotFound, frozen=True, tag=72):
    """No such waiting room."""

    code: ClassVar[str] = "room_not_found"

    name: str

    def detail(self) -> str:
        return f'there is no waiting room "{self.name}"; create it with PUT /v1/rooms/{{room}}'


class Pass(msgspec.Struct, frozen=True):
    """The claims of a pass, in the order in which they are signed.

    Attributes:
        iat: when the visitor joined, in seconds since 1970.
        made: `room_token` of the room.
        sub: the position, as text, as RFC 7519 requires.
    """

    iat: int
    room: str
    made: int
    sub: Annotated[str, Meta(pattern="^[1-9][0-9]{0,18}$")]

    @property
    def position(self) -> int:
        return int(self.sub)


class RoomJoined(Outcome, frozen=True, tag=73):
    """A place in the queue.

    `token` is the pass, a signed JWT: send it to get the status. `ahead` counts the visitors who
    wait before this one, `eta_ms` is the estimated time until it is admitted.
    """

    http_statuses: ClassVar[tuple[int, ...]] = (201,)
    internal: ClassVar[tuple[str, ...]] = ("room_token", "wall_ms")

    room: str
    room_token: Token
    position: int
    status: PlaceStatus
    ahead: int
    eta_ms: Ms
    wall_ms: int

    @property
    def token(self) -> str:
        """The claims of the pass as JSON; the gateway signs them."""
        claims = Pass(self.wall_ms // 1000, self.room, self.room_token, str(self.position))
        return msgspec.json.encode(claims).decode()


class PlaceView(msgspec.Struct, frozen=True):
    """The status of a place. `ahead` counts the visitors who wait before this one."""

    position: int
    status: PlaceStatus
    ahead: int
    eta_ms: Ms


class RoomView(msgspec.Struct, frozen=True):
    """One waiting room: its settings, and the number of visitors by status.

    `joined` counts all visitors; the places up to `window_end` are admitted, or will be at once.
    `next_slide_in_ms` is the time until the next admission; null if no visitor waits.
    """

    room: str
    window_size: int
    window_interval_ms: Ms
    active_windows: int
    room_token: Token
    joined: int
    waiting: int
    active: int
    expired: int
    window_end: int
    next_slide_in_ms: Ms | None


class RoomPage(msgspec.Struct, frozen=True, omit_defaults=True):
    """Waiting rooms by name; pass `next` as `after` to get the next page."""

    rooms: list[RoomView]
    next: str | None = None


OPERATIONS = (
    write("PUT /v1/rooms/{room}", SetRoom, RoomSet, QueueFull),
    write("DELETE /v1/rooms/{room}", DeleteRoom, RoomDeleted, RoomNotFound),
    write("POST /v1/rooms/{room}/join", JoinRoom, RoomJoined, RoomNotFound),
    read(
        "GET /v1/rooms/{room}/status",
        PlaceView,
        RoomNotFound,
        summary="Show the position and status of a pass.",
    ),
    read(
        "GET /v1/rooms/{room}",
        RoomView,
        RoomNotFound,
        summary="Show a waiting room: its settings and the number of visitors.",
    ),
    read(
        "GET /v1/rooms",
        RoomPage,
        query=(PREFIX, AFTER, LIMIT),
        summary="List the waiting rooms by name.",
    ),
)
