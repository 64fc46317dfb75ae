"""Waiting rooms: visitors take numbered places, and a window admits them in groups.

Commands and outcomes have the numbers 70 to 79.
"""

from __future__ import annotations

from typing import Annotated, Any, ClassVar, Final, Literal

import msgspec
from msgspec import Meta

from coterie.api import limits
from coterie.api.schema.base import (
    DATA_MEMORY_MAX,
    Command,
    NotFound,
    Outcome,
    QueueFull,
    Refusal,
    Verb,
)
from coterie.api.schema.fields import (
    Count,
    LengthMs,
    Ms,
    Name,
    Owner,
    Token,
    WallMs,
    WallTime,
    length_of,
)
from coterie.api.schema.operations import AFTER, LIMIT, PREFIX, Body, read, write
from coterie.api.schema.settings import KEEP, Settings

WindowSize = Annotated[
    int,
    Meta(ge=1, le=limits.WINDOW_SIZE_MAX, description="number of visitors admitted at a time"),
]
WindowIntervalMs = Annotated[int, Meta(ge=1, le=limits.LENGTH_MS_MAX)]
ActiveWindows = Annotated[
    int,
    Meta(
        ge=1,
        le=limits.ACTIVE_WINDOWS_MAX,
        description="number of admitted groups that are active at the same time; default: 2",
    ),
]
PlaceStatus = Literal["waiting", "active", "expired"]

WAITING: Final = "waiting"
ACTIVE: Final = "active"
EXPIRED: Final = "expired"


class SetRoomBody(Body, frozen=True):
    """Create a waiting room (201), or change its settings (200).

    While visitors wait, it admits `window_size` of them every `window_interval`. They stay active
    until `active_windows` further groups were admitted, but at least 15 seconds. With 1, a visitor
    who joins right before an admission is active for one interval less than others.

    Visitors who join before `opens_at` get a random order at that time. A later `opens_at` closes an open
    room again, and its places expire.

    A new room requires `window_size` and `window_interval`.
    A setting that is left out stays as it is; null gives it its default.
    """

    window_size: WindowSize = KEEP
    window_interval: Annotated[Any, length_of("time between admissions")] = KEEP
    active_windows: ActiveWindows | None = KEEP
    opens_at: WallTime | None = KEEP
    paused: Annotated[bool, Meta(description="visitors can join, but none is admitted")] | None = (
        KEEP
    )


class SetRoom(Command, frozen=True, tag=70):
    """Create a waiting room (201), or change its settings (200).

    Attributes:
        opens_at_ms, paused: None leaves them as they are.
        seed: random; it decides the order of the visitors who join before the opening.
    """

    adds: ClassVar[str] = "rooms"
    memory_max: ClassVar[float] = DATA_MEMORY_MAX
    verb: ClassVar[Verb] = "admin"
    internal: ClassVar[tuple[str, ...]] = ("check_every_ms", "only_new", "seed")
    settings: ClassVar[Settings] = Settings("window_size", "window_interval_ms", "active_windows")

    room: Name
    window_size: WindowSize | None
    window_interval_ms: WindowIntervalMs | None
    active_windows: ActiveWindows
    # For clients of session-queue; see `machine/primitives/rooms/room.py`. `only_new`: do not change a room.
    check_every_ms: LengthMs = 0
    only_new: bool = False
    opens_at_ms: WallMs | None = None
    paused: bool | None = None
    seed: Count | None = None
    kept: Count = 0


class DeleteRoom(Command, frozen=True, tag=71):
    """Delete a waiting room; its passes become invalid."""

    verb: ClassVar[Verb] = "admin"

    room: Name


class JoinRoom(Command, frozen=True, tag=72):
    """Join the queue and get a pass."""

    internal: ClassVar[tuple[str, ...]] = ("at_gate",)

    room: Name
    # From the first such join on, the room admits only confirmed places.
    at_gate: bool | None = None


class ConfirmPlace(Command, frozen=True, tag=73):
    """Note that the visitor of an invited place is still there. A repeat has no effect."""

    room: Name
    room_token: Token
    position: Count


class RoomSet(Outcome, frozen=True, tag=70):
    """The waiting room has these settings.

    `room_token` differs from that of a deleted room of the same name. `opens_at_ms` is in milliseconds
    since 1970; null if the room has opened.
    """

    http_statuses: ClassVar[tuple[int, ...]] = (200, 201)
    internal: ClassVar[tuple[str, ...]] = ("created",)

    room: str
    window_size: int
    window_interval_ms: Ms
    active_windows: int
    room_token: Token
    created: bool
    opens_at_ms: int | None = None
    paused: bool = False


class RoomDeleted(Outcome, frozen=True, tag=71):
    """The waiting room was deleted."""

    http_statuses: ClassVar[tuple[int, ...]] = (204,)

    room: str


class RoomNotFound(NotFound, frozen=True, tag=72):
    """No such waiting room."""

    code: ClassVar[str] = "room_not_found"

    name: str

    def detail(self) -> str:
        return f'there is no waiting room "{self.name}"; create it first'


class PlaceConfirmed(Outcome, frozen=True, tag=74):
    """The confirmation was processed. `counted`: the place was invited, and not confirmed before."""

    counted: bool


class RoomInUse(Refusal, frozen=True, tag=75):
    """Visitors wait in the open room."""

    code: ClassVar[str] = "room_in_use"

    name: str

    def detail(self) -> str:
        return (
            f'opens_at: room "{self.name}" has opened, and visitors wait in it; use paused to stop '
            "admissions, or delete the room first"
        )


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
        return msgspec.json.encode(self.claims()).decode()

    def claims(self) -> Pass:
        """Return the claims of the pass."""
        return Pass(self.wall_ms // 1000, self.room, self.room_token, str(self.position))


class PlaceView(msgspec.Struct, frozen=True):
    """The status of a place. `ahead` counts the visitors who wait before this one.

    For a visitor who joined before the opening, `position` changes at that time. Until then, `ahead` counts
    all other visitors, and `eta_ms` is the time until the opening.
    """

    position: int
    status: PlaceStatus
    ahead: int
    eta_ms: Ms


class RoomView(msgspec.Struct, frozen=True):
    """One waiting room: its settings, and the number of visitors by status.

    `joined` counts all visitors; the places up to `window_end` are admitted, or will be at once.
    `next_slide_in_ms` is the time until the next admission; null if no visitor waits, or the room is closed.
    `opens_at_ms` is in milliseconds since 1970; null if the room has opened. `gated`: a visitor has joined
    at its gate, so it skips abandoned places.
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
    opens_at_ms: int | None = None
    paused: bool = False
    gated: bool = False
    principal: Owner = msgspec.UNSET


class GateView(msgspec.Struct, frozen=True):
    """Why a visitor may not pass the gate yet. Ask again after `refresh_ms`, with the cookie.

    `status`: `early` before the opening; `limited` if the address has joined too often; `busy` if no place
    could be assigned. `ahead` and `eta_ms` are upper limits, because they include visitors who have left.
    Before the opening, `eta_ms` is the time until then. `progress` is in percent.
    """

    status: Literal["waiting", "early", "paused", "limited", "busy"]
    refresh_ms: Ms
    ahead: int | None = None
    eta_ms: Ms | None = None
    progress: int | None = None


class AdmissionKey(msgspec.Struct, frozen=True):
    """The key that signs the admission tokens of one room (HS256). Use the text as it is."""

    room: str
    key: str


class RoomPage(msgspec.Struct, frozen=True, omit_defaults=True):
    """Waiting rooms by name; pass `next` as `after` to get the next page."""

    rooms: list[RoomView]
    next: str | None = None


OPERATIONS = (
    write(
        "PUT /v1/rooms/{room}",
        SetRoom,
        RoomSet,
        QueueFull,
        RoomNotFound,
        RoomInUse,
        body=SetRoomBody,
    ),
    write("DELETE /v1/rooms/{room}", DeleteRoom, RoomDeleted, RoomNotFound),
    write("POST /v1/rooms/{room}/join", JoinRoom, RoomJoined, RoomNotFound),
    read(
        "GET /v1/rooms/{room}/status",
        PlaceView,
        RoomNotFound,
        summary="Show the position and status of a pass.",
    ),
    read(
        "GET /v1/rooms/{room}/key",
        AdmissionKey,
        RoomNotFound,
        summary="Show the key with which a site verifies admission tokens.",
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
