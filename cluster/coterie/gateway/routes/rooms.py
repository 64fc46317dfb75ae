"""Waiting rooms over HTTP: passes, and reading the state. The rest follows from `api/rooms.py`."""

from __future__ import annotations

import secrets
from typing import Any, Final

from msgspec.structs import replace

from coterie.api import limits
from coterie.api.rooms import (
    OPERATIONS,
    AdmissionKey,
    AdmissionRate,
    PlaceView,
    RoomNotFound,
    RoomPage,
    SetRoom,
    cookie_name,
)
from coterie.api.schema.base import Command
from coterie.api.schema.settings import KEEP, if_named
from coterie.gateway.credentials import passes
from coterie.gateway.operations.derived import routes
from coterie.gateway.operations.parsing import (
    ParsedRequest,
    bad_request,
    check_name,
    length_ms,
    wall_ms,
)
from coterie.gateway.operations.route import ReadContext
from coterie.gateway.operations.views import one, page_of
from coterie.gateway.replies import Problem, Response
from coterie.machine.machine import Machine
from coterie.machine.primitives.rooms.keys import RoomKeys
from coterie.machine.primitives.rooms.room import Room

CHALLENGE: Final = 'Bearer realm="coterie waiting room"'


def set_room(request: ParsedRequest) -> SetRoom:
    """Return the command that creates or changes a room."""
    body, named = SetRoom.settings.split(request.body)
    # From the original body, in which a missing interval (KEEP) differs from null.
    interval = request.body.window_interval
    opens_at = if_named(body.opens_at, 0)
    rate, interval_ms = None, None
    if body.rate is not None:
        if body.window_size is not None or interval is not KEEP:
            problem = (
                "cannot be used together with window_size or window_interval; it replaces them"
            )
            raise bad_request("rate", problem)
        per = "1s" if body.rate.per is None else body.rate.per
        per_ms = length_ms(per, "rate.per", 1, limits.ROOM_INTERVAL_MS_MAX)
        rate = AdmissionRate(body.rate.limit or 1, per_ms)
    elif interval is not KEEP:
        interval_ms = length_ms(interval, "window_interval", 100, limits.ROOM_INTERVAL_MS_MAX)
    return SetRoom(
        check_name(request.path["room"], "room"),
        body.window_size,
        interval_ms,
        body.active_windows or 2,
        opens_at_ms=None if opens_at is None else wall_ms(opens_at, "opens_at"),
        paused=if_named(body.paused, False),
        named=named,
        is_served=bool(body.gate),
        rate=rate,
        stay_ms=_stay_ms(body.stay, "stay"),
        stay_max_ms=_stay_ms(body.stay_max, "stay_max"),
    )


def _stay_ms(value: object, field: str) -> int | None:
    return None if value is None else length_ms(value, field, 1_000, limits.ROOM_STAY_MS_MAX)


def with_secrets(command: Command) -> Command:
    """Add the secret of a new room, and the seed for the order of the visitors before an opening."""
    assert isinstance(command, SetRoom)
    return replace(command, secret=secrets.token_bytes(32), seed=secrets.randbits(62))


def with_signed_pass(response: Response, machine: Machine) -> Response:
    """Sign the pass in the response to a join."""
    body: Any = response.body
    # If the room has been deleted in the meantime, the pass is not valid anywhere.
    room = machine.rooms.get(body.room)
    keys = RoomKeys(secrets.token_bytes(32)) if room is None else room.keys
    return replace(response, body=replace(body, token=passes.sign(body.token, keys)))


show = one("rooms", RoomNotFound)


def _room(context: ReadContext, request: ParsedRequest) -> Room:
    room = context.machine.rooms.get(show(context, request).room)  # type: ignore[attr-defined]
    assert room is not None
    return room


def key(context: ReadContext, request: ParsedRequest) -> AdmissionKey:
    """Return the key of the admission tokens."""
    room = _room(context, request)
    text = room.keys.admission_key(room.keys.number)
    return AdmissionKey(room.name, text, cookie_name(room.name))


def status(context: ReadContext, request: ParsedRequest) -> PlaceView:
    """Return the status of the place of a pass."""
    room = _room(context, request)
    try:
        claims = passes.read(_bearer(request), room.keys)
    except passes.PassInvalid as error:
        raise _invalid(str(error)) from None
    rooms = context.machine.rooms
    place = rooms.place(room.name, claims.made, claims.position, context.now_ms, context.wall_ms())
    if place is None:
        raise _invalid("it is for a deleted room of the same name")
    context.confirm(room, claims.position)
    return place


def _bearer(request: ParsedRequest) -> str:
    if request.authorization is None:
        raise Problem(
            "pass_missing",
            "send the pass that join returned",
            headers={"WWW-Authenticate": CHALLENGE},
        )
    scheme, _, text = request.authorization.strip().partition(" ")
    if scheme.lower() != "bearer" or not text:
        raise _invalid("Authorization has no bearer token")
    return text.strip()


def _invalid(reason: str) -> Problem:
    return Problem(
        "pass_invalid",
        f"invalid pass: {reason}; join the room to get a new one",
        headers={"WWW-Authenticate": f'{CHALLENGE}, error="invalid_token"'},
    )


ROUTES = routes(
    "rooms",
    OPERATIONS,
    {
        "GET /v1/rooms/{room}/status": status,
        "GET /v1/rooms/{room}/key": key,
        "GET /v1/rooms/{room}": show,
        "GET /v1/rooms": page_of("rooms", RoomPage),
    },
    makers={"PUT /v1/rooms/{room}": set_room},
    overrides={
        "PUT /v1/rooms/{room}": {"randomize": with_secrets},
        "GET /v1/rooms/{room}/key": {"verb": "admin"},
        "POST /v1/rooms/{room}/join": {"sign_pass": with_signed_pass},
        "GET /v1/rooms/{room}/status": {"wants_pass": True, "is_open": True},
    },
)
