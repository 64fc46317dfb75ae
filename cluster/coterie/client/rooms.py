"""Waiting rooms: join, and wait until the visitor is admitted.

place = await client.room("sale").join()
await place.until_active(wait="10m")
show_shop(place.token)                     # the signed pass
"""

from __future__ import annotations

import asyncio

import msgspec

from coterie.api.schema.converting import convert
from coterie.api.schema.durations import Length, ms_of, wait_ms_of
from coterie.api.schema.settings import KEEP
from coterie.client.objects import BaseObject, Moment
from coterie.client.rpc import operations
from coterie.client.rpc.connection import Connection
from coterie.client.rpc.requests import rate_setting, setting
from coterie.client.rpc.responses import PlaceView, RoomSet, RoomView
from coterie.errors import LockLost, NotYourTurn

# Limits of the pause between two reads of the status.
PAUSE_MS_MIN = 100
PAUSE_MS_MAX = 5_000


class AsyncRoom(BaseObject):
    """A waiting room.

    Examples:
        >>> await client.room("sale").set(window_size=100, window_interval="1m", active_windows=5)
        RoomSet(room='sale', window_size=100, ...)
    """

    async def set(
        self,
        *,
        window_size: int = KEEP,
        window_interval: Length = KEEP,
        active_windows: int | None = KEEP,
        opens_at: Moment | None = KEEP,
        paused: bool | None = KEEP,
        gate: bool | None = KEEP,
        rate: int = KEEP,
        per: Length | None = KEEP,
        stay: Length | None = KEEP,
        stay_max: Length | None = KEEP,
    ) -> RoomSet:
        """Create the room, or change the given settings. None gives one its default.

        A new room requires `rate`, or `window_size` and `window_interval`.

        Args:
            window_size: number of places admitted together.
            window_interval: time between two admissions.
            active_windows: number of windows for which a place stays active; default: 2.
            opens_at: no visitor is admitted before this time, and those who have joined by then get a
                random order.
            paused: visitors can join, but none is admitted.
            gate: serve the room at the port `front_gate`, so that a proxy can put it in front of a site.
            rate: number of visitors admitted in the time `per`, spread evenly.
            per: the period of `rate`; a second for a new room.
            stay: how long an idle visitor stays admitted; with a gate, default: 30 minutes.
            stay_max: how long an active visitor stays admitted at a gate; default: 4 times `stay`.

        Raises:
            RoomInUse: `opens_at` is in the future, but visitors wait in the open room.

        Examples:
            >>> await client.room("sale").set(window_size=100, window_interval="1m", active_windows=5)
            RoomSet(room='sale', window_size=100, ...)
            >>> await client.room("shop").set(gate=True, rate=300, per="1m", stay="30m")
            RoomSet(room='shop', window_size=5, window_interval_ms=1000, ...)
        """
        return await self._connection.send(
            operations.set_room(
                self.name,
                window_size=setting(window_size),
                window_interval_ms=setting(
                    window_interval, lambda length: ms_of(length, "window_interval")
                ),
                active_windows=setting(active_windows),
                opens_at=setting(opens_at),
                paused=setting(paused),
                gate=setting(gate),
                rate=rate_setting(rate, per),
                stay_ms=setting(stay, lambda length: ms_of(length, "stay")),
                stay_max_ms=setting(stay_max, lambda length: ms_of(length, "stay_max")),
            )
        )

    async def admission_key(self) -> str:
        """Return the key with which a site verifies the admission tokens of the gate (JWT, HS256).

        Examples:
            >>> room = client.room("sale")
            >>> settings = await room.set(window_size=100, window_interval="1m", active_windows=5)
            >>> len(await room.admission_key())
            64
        """
        return (await self._connection.send(operations.get_admission_key(self.name))).key

    async def rotate_admission_key(self, *, revoke: bool = False) -> None:
        """Replace the key of the admission tokens. All visitors keep their places and admissions.

        Args:
            revoke: refuse all earlier tokens at once; their visitors must join again.

        Examples:
            >>> room = client.room("sale")
            >>> settings = await room.set(gate=True, rate=300, per="1m")
            >>> await room.rotate_admission_key()
        """
        await self._connection.call(operations.rotate_admission_key(self.name, revoke=revoke))

    async def show(self) -> RoomView:
        """Return the settings and counters.

        Raises:
            RoomNotFound: the room does not exist.

        Examples:
            >>> room = client.room("sale")
            >>> settings = await room.set(window_size=100, window_interval="1m", active_windows=5)
            >>> await room.show()
            RoomView(room='sale', ...)
        """
        return await self._connection.send(operations.get_room(self.name))

    async def delete(self) -> None:
        """Delete the room with all its places.

        Examples:
            >>> room = client.room("sale")
            >>> settings = await room.set(window_size=100, window_interval="1m", active_windows=5)
            >>> await room.delete()
        """
        await self._connection.call(operations.delete_room(self.name))

    async def join(self) -> AsyncPlace:
        """Take a place at the end of the queue.

        Examples:
            >>> room = client.room("sale")
            >>> settings = await room.set(window_size=100, window_interval="1m", active_windows=5)
            >>> place = await room.join()
            >>> place.standing
            PlaceView(position=1, ...)
        """
        joined = await self._connection.send(operations.join_room(self.name))
        standing = convert(joined, PlaceView, from_attributes=True)
        return AsyncPlace(self._connection, self.name, joined.token, standing)

    def place(self, token: str) -> AsyncPlace:
        """Return the place that belongs to a pass.

        Examples:
            >>> room = client.room("sale")
            >>> settings = await room.set(window_size=100, window_interval="1m", active_windows=5)
            >>> place = await room.join()
            >>> cookie = place.token
            >>> await room.place(cookie).status()
            PlaceView(position=1, ...)
        """
        return AsyncPlace(self._connection, self.name, token, None)


class AsyncPlace:
    """A place in a waiting room.

    Attributes:
        token: the signed pass; it is all that a client needs to use the place.
        standing: the last known status; None if it was never read.

    Examples:
        >>> room = client.room("sale")
        >>> settings = await room.set(window_size=100, window_interval="1m", active_windows=5)
        >>> place = await room.join()
        >>> place.standing
        PlaceView(position=1, ...)
    """

    def __init__(self, connection: Connection, room: str, token: str, standing: PlaceView | None):
        self._connection = connection
        self._room = room
        self.token = token
        self.standing = standing

    async def status(self) -> PlaceView:
        """Read the status.

        Raises:
            PassInvalid: the pass does not belong to this room.

        Examples:
            >>> room = client.room("sale")
            >>> settings = await room.set(window_size=100, window_interval="1m", active_windows=5)
            >>> place = await room.join()
            >>> cookie = place.token
            >>> await room.place(cookie).status()
            PlaceView(position=1, ...)
        """
        return await self._status(0)

    async def _status(self, left_ms: int) -> PlaceView:
        """Read the status, and retry for the rest of a wait."""
        request = operations.get_place(self._room)
        request = msgspec.structs.replace(request, bearer=self.token, later_ms=max(0, left_ms))
        self.standing = await self._connection.send(request)
        return self.standing

    async def until_active(self, *, wait: Length | None = None) -> PlaceView:
        """Wait until the place is active.

        Raises:
            NotYourTurn: the place was not active within `wait`.
            LockLost: the place has expired.

        Examples:
            >>> room = client.room("sale")
            >>> settings = await room.set(window_size=100, window_interval="1m", active_windows=5)
            >>> place = await room.join()
            >>> await place.until_active(wait="10m")
            PlaceView(position=1, status='active', ahead=0, eta_ms=0)
        """
        clock = self._connection.clock
        until_ms = clock() + wait_ms_of("forever" if wait is None else wait)
        while (place := await self._status(until_ms - clock())).status == "waiting":
            if (left_ms := until_ms - clock()) <= 0:
                raise NotYourTurn(
                    f'{place.ahead} ahead in room "{self._room}"',
                    reason={"name": self._room, **msgspec.structs.asdict(place)},
                )
            await asyncio.sleep(min(max(place.eta_ms, PAUSE_MS_MIN), PAUSE_MS_MAX, left_ms) / 1_000)
        if place.status != "active":
            detail = f'place {place.position} in room "{self._room}" has expired'
            raise LockLost(detail, kind="place", name=self._room)
        return place
