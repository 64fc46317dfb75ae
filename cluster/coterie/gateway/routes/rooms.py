"""Waiting rooms over HTTP: passes, and reading the state. The rest follows from `api/rooms.py`."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from coterie.api.rooms import OPERATIONS, PlaceView, RoomNotFound, RoomPage
from coterie.gateway.auth.passes import Passes, PassInvalid
from coterie.gateway.operations.derived import routes
from coterie.gateway.operations.parsing import ParsedRequest
from coterie.gateway.operations.route import ReadContext
from coterie.gateway.operations.views import one, page_of
from coterie.gateway.replies import Problem, Response

CHALLENGE: Final = 'Bearer realm="coterie waiting room"'


def with_pass(response: Response, passes: Passes) -> Response:
    """Sign the pass in the response to a join."""
    assert response.body is not None
    token = passes.sign(response.body.token)  # type: ignore[attr-defined]  # of a derived Struct
    return replace(response, body=replace(response.body, token=token))


show = one("rooms", RoomNotFound)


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
    place = rooms.place(name, claims.made, claims.position, context.now_ms)
    if place is None:
        raise _invalid("it is for a deleted room of the same name")
    return place


def _bearer(request: ParsedRequest) -> str:
    if request.authorization is None:
        raise Problem(
            "pass_missing",
            "send the pass that join returned: Authorization: Bearer <token>",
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
        "GET /v1/rooms/{room}": show,
        "GET /v1/rooms": page_of("rooms", RoomPage),
    },
    more={
        "POST /v1/rooms/{room}/join": {"issue": with_pass},
        "GET /v1/rooms/{room}/status": {"wants_pass": True, "is_open": True},
    },
)
