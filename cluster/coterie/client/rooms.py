"""Waiting rooms: join, and wait until the visitor is admitted.

place = await client.room("sale").join()
await place.until_active(wait="10m")
show_shop(place.token)                     # the signed pass
"""

from __future__ import annotations

import asyncio
from typing import Any, ClassVar

import msgspec

from coterie.api.schema.durations import Length, ms_of
from coterie.client.objects import BaseObject
from coterie.client.refusals import NotYourTurn
from coterie.client.rpc.retry import Request, new_key, path_of, value_of
from coterie.errors import LockLost

# Limits of the pause between two reads of the status.
PAUSE_MS_MIN = 100
PAUSE_MS_MAX = 5_000


class PlaceStatus(msgspec.Struct, frozen=True):
    """The status of a place in a waiting room.

    Attributes:
        status: waiting, active or expired.
        ahead: number of waiting places before this one.
        eta_ms: estimated time until the place is active.
    """

    position: int
    status: str
    ahead: int
    eta_ms: int


class Room(BaseObject):
    """A waiting room.

    Examples:
        >>> await client.room("sale").set(window_size=100, window_interval="1m", active_windows=5)
        {...'window_size': 100, ...}
    """

    collection: ClassVar[str] = "rooms"

    async def set(
        self, *, window_size: int, window_interval: Length, active_windows: int
    ) -> dict[str, Any]:
        """Create the room, or change its settings.

        Args:
            window_size: number of places admitted together.
            window_interval: time between two admissions.
            active_windows: number of windows for which a place stays active.

        Examples:
            >>> await client.room("sale").set(window_size=100, window_interval="1m", active_windows=5)
            {...'window_size': 100, ...}
        """
        body: dict[str, object] = {
            "window_size": window_size,
            "window_interval": f"{ms_of(window_interval, 'window_interval')}ms",
            "active_windows": active_windows,
        }
        return await self._call("PUT", body)

    async def show(self) -> dict[str, Any]:
        """Return the settings and counters.

        Raises:
            RoomNotFound: the room does not exist.

        Examples:
            >>> room = client.room("sale")
            >>> settings = await room.set(window_size=100, window_interval="1m", active_windows=5)
            >>> await room.show()
            {'room': 'sale', ...}
        """
        return await self._call("GET")

    async def delete(self) -> None:
        """Delete the room with all its places.

        Examples:
            >>> room = client.room("sale")
            >>> settings = await room.set(window_size=100, window_interval="1m", active_windows=5)
            >>> await room.delete()
        """
        await self._call("DELETE")

    async def join(self) -> Place:
        """Take a place at the end of the queue.

        Examples:
            >>> room = client.room("sale")
            >>> settings = await room.set(window_size=100, window_interval="1m", active_windows=5)
            >>> place = await room.join()
            >>> place.standing
            PlaceStatus(position=1, ...)
        """
        request = Request("POST", path_of("rooms", self.name, "join"), key=new_key())
        response = await self.client.call(request)
        return Place(self, response.body["token"], value_of(response, PlaceStatus))

    def place(self, token: str) -> Place:
        """Return the place that belongs to a pass.

        Examples:
            >>> room = client.room("sale")
            >>> settings = await room.set(window_size=100, window_interval="1m", active_windows=5)
            >>> place = await room.join()
            >>> cookie = place.token
            >>> await room.place(cookie).status()
            PlaceStatus(position=1, ...)
        """
        return Place(self, token, None)


class Place:
    """A place in a waiting room.

    Attributes:
        token: the signed pass; it is all that a client needs to use the place.
        standing: the last known status; None if it was never read.

    Examples:
        >>> room = client.room("sale")
        >>> settings = await room.set(window_size=100, window_interval="1m", active_windows=5)
        >>> place = await room.join()
        >>> place.standing
        PlaceStatus(position=1, ...)
    """

    def __init__(self, room: Room, token: str, standing: PlaceStatus | None):
        self.room = room
        self.token = token
        self.standing = standing

    async def status(self) -> PlaceStatus:
        """Read the status.

        Raises:
            PassInvalid: the pass does not belong to this room.

        Examples:
            >>> room = client.room("sale")
            >>> settings = await room.set(window_size=100, window_interval="1m", active_windows=5)
            >>> place = await room.join()
            >>> cookie = place.token
            >>> await room.place(cookie).status()
            PlaceStatus(position=1, ...)
        """
        path = path_of("rooms", self.room.name, "status")
        response = await self.room.client.call(Request("GET", path, bearer=self.token))
        self.standing = value_of(response, PlaceStatus)
        return self.standing

    async def until_active(self, *, wait: Length | None = None) -> PlaceStatus:
        """Wait until the place is active.

        Raises:
            NotYourTurn: the place was not active within `wait`.
            LockLost: the place has expired.

        Examples:
            >>> room = client.room("sale")
            >>> settings = await room.set(window_size=100, window_interval="1m", active_windows=5)
            >>> place = await room.join()
            >>> await place.until_active(wait="10m")
            PlaceStatus(position=1, status='active', ahead=0, eta_ms=0)
        """
        clock = self.room.client.clock
        until_ms = None if wait is None else clock() + ms_of(wait, "wait")
        while (place := await self.status()).status == "waiting":
            pause_ms = min(max(place.eta_ms, PAUSE_MS_MIN), PAUSE_MS_MAX)
            if until_ms is not None:
                left_ms = until_ms - clock()
                if left_ms <= 0:
                    raise NotYourTurn(
                        f'{place.ahead} ahead in room "{self.room.name}"',
                        reason={"name": self.room.name, **msgspec.structs.asdict(place)},
                    )
                pause_ms = min(pause_ms, left_ms)
            await asyncio.sleep(pause_ms / 1_000)
        if place.status != "active":
            detail = f'place {place.position} in room "{self.room.name}" has expired'
            raise LockLost(detail, kind="place", name=self.room.name)
        return place
