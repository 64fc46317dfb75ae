"""Waiting rooms over HTTP: passes, and reading the state. The rest follows from `api/rooms.py`."""

from __future__ import annotations

import secrets
from typing import Final

from msgspec.structs import replace

from coterie.api.rooms import OPERATIONS, AdmissionKey, PlaceView, RoomNotFound, RoomPage, SetRoom
from coterie.api.schema.base import Command
from coterie.api.schema.settings import KEEP, named
from coterie.gateway.credentials.passes import Passes, PassInvalid
from coterie.gateway.operations.derived import routes
from coterie.gateway.operations.parsing import ParsedRequest, check_name, length_ms, wall_ms
from coterie.gateway.operations.route import Gate, ReadContext
from coterie.gateway.operations.views import one, page_of
from coterie.gateway.replies import Problem, Response
from coterie.host import clock

CHALLENGE: Final = 'Bearer realm="coterie waiting room"'


def set_room(request: ParsedRequest) -> SetRoom:
    """Return the command of a request."""
    body, kept = SetRoom.settings.split(request.body)
    interval, opens_at = request.body.window_interval, named(body.opens_at, 0)
    return SetRoom(
        check_name(request.path["room"], "room"),
        body.window_size,
        None if interval is KEEP else length_ms(interval, "window_interval", 100, 366 * 86_400_000),
        body.active_windows or 2,
        opens_at_ms=None if opens_at is None else wall_ms(opens_at, "opens_at"),
        paused=named(body.paused, False),
        kept=kept,
    )


def with_seed(command: Command) -> Command:
    """Add the seed for the order of the visitors who join before an opening."""
    assert isinstance(command, SetRoom)
    return command if command.opens_at_ms is None else replace(command, seed=secrets.randbits(62))


def with_pass(response: Response, passes: Passes) -> Response:
    """Sign the pass in the response to a join."""
    assert response.body is not None
    token = passes.sign(response.body.token)  # type: ignore[attr-defined]  # of a derived Struct
    return replace(response, body=replace(response.body, token=token))


show = one("rooms", RoomNotFound)


def key(context: ReadContext, request: ParsedRequest) -> AdmissionKey:
    """Return the key of the admission tokens."""
    name = show(context, request).room  # type: ignore[attr-defined]  # a RoomView
    return AdmissionKey(name, context.passes.admission_key(name))


def status(context: ReadContext, request: ParsedRequest) -> PlaceView:
    """Return the status of the place of a pass."""
    name = show(context, request).room  # type: ignore[attr-defined]  # a RoomView
    try:
        claims = context.passes.read(_bearer(request))
    except PassInvalid as error:
        raise _invalid(str(error)) from None
    if claims.room != name:
        raise _invalid("it is for another room")
    rooms = context.machine.rooms
    place = rooms.place(name, claims.made, claims.position, context.now_ms, clock.wall_ms())
    if place is None:
        raise _invalid("it is for a deleted room of the same name")
    context.confirm(claims)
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


_DERIVED = routes(
    "rooms",
    OPERATIONS,
    {
        "GET /v1/rooms/{room}/status": status,
        "GET /v1/rooms/{room}/key": key,
        "GET /v1/rooms/{room}": show,
        "GET /v1/rooms": page_of("rooms", RoomPage),
    },
    {"PUT /v1/rooms/{room}": set_room},
    more={
        "PUT /v1/rooms/{room}": {"seal": with_seed},
        "GET /v1/rooms/{room}/key": {"verb": "admin"},
        "POST /v1/rooms/{room}/join": {"issue": with_pass},
        "GET /v1/rooms/{room}/status": {"wants_pass": True, "is_open": True},
    },
)
ROUTES = (
    *_DERIVED,
    Gate(
        method="GET",
        path="/v1/rooms/{room}/gate",
        summary="Let an admitted visitor pass; for the forward authentication of a proxy.",
        tag="rooms",
        codes=("room_not_found", "no_leader", "upgrade_not_finished"),
        ignores_query=True,
        verb="use",
    ),
)
