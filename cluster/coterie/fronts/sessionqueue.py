"""The front for clients of session-queue (a virtual waiting room).

Source: its Go servers at 1f456c3; net/http's ServeMux; golang-jwt 5.3.0; RFC 7519.

All nodes serve one room, with the native name "session-queue". The first request creates it with the
settings of its node. After that, the settings of the room apply on all nodes. A node with other
settings logs a warning once; to change the room, use `PUT /v1/rooms/session-queue`.

As in the original, a token contains the position of its client, and is valid by its signature and its
times. Tokens that the original system has signed with the same secret are therefore valid as well. The
passes of the native API are different, and not valid here.

Wall time is only used for tokens. Defects of the original that are not imitated: it may lose the room,
or move the window twice; large positions are inexact; without its store, it returns a guessed status.
"""

from __future__ import annotations

import hmac
import json
import math
import re
from base64 import urlsafe_b64decode
from collections.abc import Callable, Mapping
from typing import Any, Final, TypeGuard

import structlog
from msgspec.structs import replace

from coterie.api import limits
from coterie.api.rooms import (
    ACTIVE,
    EXPIRED,
    WAITING,
    JoinRoom,
    PlaceView,
    RoomJoined,
    RoomNotFound,
    RoomSet,
    RoomView,
    SetRoom,
)
from coterie.config.settings import Config
from coterie.errors import CoterieError
from coterie.fronts.gohttp.messages import (
    GoRequest,
    GoResponse,
    error_response,
    failure,
    json_response,
    text_response,
)
from coterie.fronts.gohttp.routers import ServeMux
from coterie.fronts.gohttp.server import GoServer
from coterie.fronts.shared.front import Front, FrontContext
from coterie.net.signatures import signed_jwt

ROOM: Final = "session-queue"
CHECK_EVERY_MS: Final = 3_000
TOKEN_LIFETIME_S: Final = 3 * 3_600
TOKEN_CHARACTERS_MAX: Final = 8_190

_INT_MAX: Final = 2**63 - 1
_INT_MIN: Final = -(2**63)
_PART = re.compile(r"[A-Za-z0-9_-]*")

_INVALID = error_response("invalid token", 400)
_log = structlog.get_logger("coterie.fronts")


class TokenInvalid(Exception):
    """The token is not valid; clients do not learn the reason."""


def make(config: Config, context: FrontContext) -> SessionQueueFront:
    """Create the front from the settings of a node."""
    return SessionQueueFront(
        context,
        secret=config.front_session_queue_secret.encode(),
        settings=SetRoom(
            ROOM,
            config.front_session_queue_size,
            # The original accepts 0, which has the same effect as any short interval.
            min(max(1, config.front_session_queue_interval_ms), limits.LENGTH_MS_MAX),
            min(config.front_session_queue_active, limits.ACTIVE_WINDOWS_MAX),
            check_every_ms=CHECK_EVERY_MS,
            only_new=True,
        ),
    )


class SessionQueueFront(Front):
    """Serves clients of session-queue.

    Args:
        secret: the key of the tokens, the same on all nodes; empty for a random key of the room.
        settings: the command that creates the room if it does not exist.
    """

    def __init__(self, context: FrontContext, *, secret: bytes, settings: SetRoom):
        self._node = context.node
        self._client = context.client
        self._wall_ms: Callable[[], int] = context.wall_ms
        self._secret = secret
        self._settings = settings
        self._random_bytes = context.random_bytes
        self._has_checked_settings = False
        mux = ServeMux(
            {
                "POST /join": self._join,
                "/status": self._status,
                "/livez": self._livez,
                "/readyz": self._readyz,
            }
        )
        self._server = GoServer(
            ROOM,
            mux.serve,
            health_checks=("/livez", "/readyz"),
            trusted_proxies=context.trusted_proxies,
        )

    # Handlers.

    async def _join(self, _: GoRequest, __: Mapping[str, str]) -> GoResponse:
        try:
            outcome = await self._client.execute(JoinRoom(ROOM))
            if isinstance(outcome, RoomNotFound):
                await self._create_room()
                outcome = await self._client.execute(JoinRoom(ROOM))
        except CoterieError as error:
            return failure(error, "failed to issue token")
        if not isinstance(outcome, RoomJoined) or (key := self._key()) is None:
            return error_response("failed to issue token", 500)
        self._check_settings(self._view())
        return json_response({"token": issue(outcome.position, self._wall_ms() // 1000, key)})

    async def _status(self, request: GoRequest, _: Mapping[str, str]) -> GoResponse:
        header = request.headers.get("Authorization", "")
        if not header:
            return error_response("missing Authorization header", 400)
        try:
            if not self._secret:
                await self._client.read(ROOM)  # This node may not have the room and its key yet.
            if (key := self._key()) is None:
                return _INVALID
            position = verify(header.removeprefix("Bearer").strip(), key, now_ms=self._wall_ms())
            if self._secret:
                await self._client.read(ROOM)
            view = self._view()
            if view is None:
                await self._create_room()
                view = self._view()
        except TokenInvalid:
            return _INVALID
        except CoterieError as error:
            return failure(error, "Redis not ready", 503)
        if view is None:
            return error_response("Redis not ready", 503)
        self._check_settings(view)
        machine = self._client.machine
        place = machine.rooms.place(ROOM, view.room_token, position, machine.now_ms)
        return json_response({"position": position, "status": status_of(position, view, place)})

    async def _livez(self, _: GoRequest, __: Mapping[str, str]) -> GoResponse:
        return text_response("ok")

    async def _readyz(self, _: GoRequest, __: Mapping[str, str]) -> GoResponse:
        # Immediately, without waiting for a leader.
        return (
            text_response("ok")
            if self._node.status().ready
            else error_response("Redis not ready", 503)
        )

    # Helpers.

    def _key(self) -> bytes | None:
        """Return the key of the tokens; None if it belongs to the room, which does not exist."""
        if self._secret:
            return self._secret
        room = self._client.machine.rooms.get(ROOM)
        return None if room is None else room.keys.derive(b"session-queue")

    def _view(self) -> RoomView | None:
        machine = self._client.machine
        return machine.rooms.view(ROOM, machine.now_ms)

    async def _create_room(self) -> None:
        """Create the room, unless another request has created it in the meantime.

        Raises:
            CoterieError: no response.
        """
        outcome = await self._client.execute(replace(self._settings, secret=self._random_bytes(32)))
        if not isinstance(outcome, RoomSet):
            _log.error("cannot create the waiting room", front=ROOM, reason=str(outcome))

    def _check_settings(self, view: RoomView | None) -> None:
        """Log a warning, only once, if the room has other settings than this node."""
        if self._has_checked_settings or view is None:
            return
        self._has_checked_settings = True
        local = self._settings
        configured = (local.window_size, local.window_interval_ms, local.active_windows)
        actual = (view.window_size, view.window_interval_ms, view.active_windows)
        if configured != actual:
            _log.warning(
                "the waiting room has other settings than this node, which are ignored; "
                f"to change the room, use PUT /v1/rooms/{ROOM}",
                front=ROOM,
                size=actual[0],
                interval_ms=actual[1],
                active=actual[2],
                configured_size=configured[0],
                configured_interval_ms=configured[1],
                configured_active=configured[2],
            )


def status_of(position: int, view: RoomView, place: PlaceView | None) -> str:
    """Return the status of any position, as the original computes it.

    Args:
        place: None if the room cannot have assigned this position.
    """
    if position > view.window_end:
        return WAITING
    if position <= view.window_end - view.window_size * view.active_windows:
        return EXPIRED
    # The room also remembers which places expired before its settings changed.
    return ACTIVE if place is None else place.status


def issue(position: int, now_s: int, key: bytes) -> str:
    """Return the token of a position, with the same bytes as the original.

    Args:
        now_s: seconds since 1970.
    """
    claims = f'{{"exp":{now_s + TOKEN_LIFETIME_S},"iat":{now_s},"sub":{position}}}'
    return signed_jwt(claims.encode(), key).decode()


def verify(token: str, key: bytes, *, now_ms: int) -> int:
    """Return the position in a token.

    Args:
        now_ms: milliseconds since 1970.

    Raises:
        TokenInvalid: the algorithm, signature, times or position are not valid.
    """
    if len(token) > TOKEN_CHARACTERS_MAX or not token.isascii() or token.count(".") != 2:
        raise TokenInvalid
    signed, _, signature = token.rpartition(".")
    head, _, body = signed.partition(".")
    if _object(_decoded(head)).get("alg") != "HS256":
        raise TokenInvalid
    if not hmac.compare_digest(hmac.digest(key, signed.encode(), "sha256"), _decoded(signature)):
        raise TokenInvalid
    claims = _object(_decoded(body))
    expires_s, begins_s = _time(claims, "exp"), _time(claims, "nbf")
    if expires_s is not None and now_ms >= expires_s * 1000:
        raise TokenInvalid
    if begins_s is not None and now_ms < begins_s * 1000:
        raise TokenInvalid
    position = claims.get("sub")
    if not _is_number(position):
        raise TokenInvalid
    return _int64(position)


def _time(claims: Mapping[str, Any], name: str) -> int | None:
    """Return a time in seconds, or None; like the original, treat 0 as missing."""
    if name not in claims:
        return None
    value = claims[name]
    if not _is_number(value):
        raise TokenInvalid
    # Go reads all numbers as floats, so the largest integers are rounded to 2^63.
    return _int64(float(value)) if value else None


def _int64(number: int | float) -> int:
    """Convert to an integer of 64 bits; like x86, return the smallest one after an overflow."""
    integer = int(number)
    return integer if _INT_MIN <= integer <= _INT_MAX else _INT_MIN


def _is_number(value: object) -> TypeGuard[int | float]:
    return isinstance(value, (int, float)) and not isinstance(value, bool)


def _decoded(part: str) -> bytes:
    """Decode URL-safe base64 without padding; ignore surplus bits at the end."""
    if len(part) % 4 == 1 or not _PART.fullmatch(part):
        raise TokenInvalid
    return urlsafe_b64decode(part + "=" * (-len(part) % 4))


def _object(data: bytes) -> dict[str, Any]:
    """Parse a JSON object as Go does; the last of several equal names is used."""
    try:
        value = json.loads(
            data.decode("utf-8", "replace"),
            parse_int=_integer,
            parse_float=_float,
            parse_constant=_no_constant,
        )
    except (ValueError, RecursionError):
        raise TokenInvalid from None
    if not isinstance(value, dict):
        raise TokenInvalid
    return value


def _integer(text: str) -> int:
    _float(text)
    return int(text)


def _float(text: str) -> float:
    """Parse a number; like Go, reject one that is too large for a float."""
    number = float(text)
    if math.isinf(number):
        raise ValueError(f"{text[:20]} is too large")
    return number


def _no_constant(name: str) -> object:
    raise ValueError(f"{name} is not valid JSON")
