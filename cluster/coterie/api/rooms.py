"""Waiting rooms: visitors take numbered places, and a window admits them in groups.

Commands and outcomes have the numbers 70 to 79.
"""

from __future__ import annotations

from typing import Annotated, Any, ClassVar, Final, Literal
from urllib.parse import quote

import msgspec
from msgspec import Meta

from coterie.api import limits
from coterie.api.schema.base import (
    Command,
    NotFound,
    Outcome,
    QueueFull,
    Refusal,
    Space,
    Value,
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
from coterie.api.schema.settings import ALL, KEEP, Named, Settings

WindowSize = Annotated[
    int,
    Meta(ge=1, le=limits.WINDOW_SIZE_MAX, description="number of visitors admitted at a time"),
]
WindowIntervalMs = Annotated[int, Meta(ge=1, le=limits.LENGTH_MS_MAX)]
StayMs = Annotated[int, Meta(ge=1, le=limits.ROOM_STAY_MS_MAX)]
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


class AdmissionRate(Value, frozen=True):
    """`limit` visitors are admitted in `per_ms`."""

    limit: WindowSize
    per_ms: WindowIntervalMs


class AdmissionRateRule(Body, frozen=True):
    """Admit `limit` visitors in the time `per`, spread evenly. A new room requires `limit`."""

    limit: WindowSize = KEEP
    per: Annotated[Any, length_of("length of the period; default: 1s")] | None = KEEP


class SetRoomBody(Body, frozen=True):
    """Create a waiting room (201), or change its settings (200).

    While visitors wait, it admits them at its `rate`, in groups about every second. To choose the groups
    yourself, set `window_size` and `window_interval` instead, never both ways. A place stays active for `stay`, but at
    least 15 seconds, and until `active_windows` further groups were admitted.

    With `gate`, a proxy can put the room in front of a site, through the port `front_gate`. A visitor
    may then use the site until `stay` after the last request, and at most for `stay_max`.

    Visitors who join before `opens_at` get a random order at that time. A later `opens_at` closes an open
    room again, and its places expire.

    A new room requires `rate`, or `window_size` and `window_interval`.
    A setting that is left out stays as it is; null gives it its default.
    """

    window_size: WindowSize = KEEP
    window_interval: Annotated[Any, length_of("time between admissions")] = KEEP
    active_windows: ActiveWindows | None = KEEP
    opens_at: WallTime | None = KEEP
    paused: Annotated[bool, Meta(description="visitors can join, but none is admitted")] | None = (
        KEEP
    )
    gate: Annotated[bool, Meta(description="serve the room at the port front_gate")] | None = KEEP
    rate: AdmissionRateRule = KEEP
    stay: (
        Annotated[
            Any, length_of("how long an idle visitor stays admitted; with a gate, default: 30m")
        ]
        | None
    ) = KEEP
    stay_max: (
        Annotated[
            Any, length_of("how long an active visitor stays admitted; default: 4 times stay")
        ]
        | None
    ) = KEEP


class SetRoom(Command, frozen=True, tag=70):
    """Create a waiting room (201), or change its settings (200).

    Attributes:
        opens_at_ms, paused: None leaves them as they are.
        seed: random; it decides the order of the visitors who join before the opening.
        rate: replaces `window_size` and `window_interval_ms`.
        secret: random; the keys of a new room are derived from it.
    """

    adds: ClassVar[str] = "rooms"
    needs_space: ClassVar[Space] = Space.SNAPSHOT
    verb: ClassVar[Verb] = "admin"
    internal: ClassVar[tuple[str, ...]] = ("check_every_ms", "only_new", "seed", "secret")
    settings: ClassVar[Settings] = Settings(
        "window_size",
        "window_interval_ms",
        "active_windows",
        "gate=is_served",
        "rate",
        "rate.limit",
        "rate.per_ms",
        "stay_ms",
        "stay_max_ms",
    )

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
    named: Named = ALL
    is_served: bool = False
    rate: AdmissionRate | None = None
    stay_ms: StayMs | None = None
    stay_max_ms: StayMs | None = None
    secret: Annotated[bytes, Meta(max_length=32)] = b""


class DeleteRoom(Command, frozen=True, tag=71):
    """Delete a waiting room; its passes become invalid."""

    verb: ClassVar[Verb] = "admin"

    room: Name


class JoinRoom(Command, frozen=True, tag=72):
    """Join the queue and get a pass."""

    room: Name


class ConfirmPlace(Command, frozen=True, tag=73):
    """Note that the visitor of an invited place is still there. A repeat has no effect."""

    room: Name
    room_token: Token
    position: Count


class RotateRoomKey(Command, frozen=True, tag=74):
    """Replace the key of the admission tokens. Waiting visitors keep their places.

    For the room's `stay`, the gate still accepts tokens of earlier keys, and replaces them.
    """

    verb: ClassVar[Verb] = "admin"

    room: Name
    revoke: Annotated[
        bool, Meta(description="refuse all earlier tokens at once; their visitors must join again")
    ] = False


class RoomKeyRotated(Outcome, frozen=True, tag=76):
    """The room has a new key."""

    room: str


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
    rate: AdmissionRate
    opens_at_ms: int | None = None
    paused: bool = False
    gate: bool = False
    stay_ms: Ms | None = None
    stay_max_ms: Ms | None = None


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
        claims = Pass(self.wall_ms // 1000, self.room, self.room_token, str(self.position))
        return msgspec.json.encode(claims).decode()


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
    `opens_at_ms` is in milliseconds since 1970; null if the room has opened.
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
    rate: AdmissionRate
    opens_at_ms: int | None = None
    paused: bool = False
    gate: bool = False
    stay_ms: Ms | None = None
    stay_max_ms: Ms | None = None
    principal: Owner = msgspec.UNSET


class AdmissionKey(msgspec.Struct, frozen=True):
    """The key that signs the admission tokens of one room (HS256). Use the text as it is.

    `cookie` is the name of the cookie that contains the token.
    """

    room: str
    key: str
    cookie: str


class RoomPage(msgspec.Struct, frozen=True, omit_defaults=True):
    """Waiting rooms by name; pass `next` as `after` to get the next page."""

    rooms: list[RoomView]
    next: str | None = None


def cookie_name(room: str, kind: str = "pass") -> str:
    """Return the name of a cookie of the gate. PHP would change a dot in it."""
    return f"queue_{kind}_{quote(room, safe='').replace('.', '%2E')}"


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
    write("POST /v1/rooms/{room}/key/rotate", RotateRoomKey, RoomKeyRotated, RoomNotFound),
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
