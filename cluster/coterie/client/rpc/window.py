"""Limit the calls that a client has in progress, and keep the puts of a tube in order.

A burst of calls waits here, and not in the buffers of a connection, where it would delay the renewals.

A node executes the puts of one channel in order, so these are sent without waiting for each other. Any other put
waits for the earlier ones of its tube. A put keeps its places until all earlier ones have ended, so one that has
to be repeated is overtaken by at most a window of others. Puts that share a request (`puts.py`) each take their place.
In an overload, `congestion.py` changes the size and the order.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict, deque
from collections.abc import Callable
from typing import Final

import msgspec

from coterie.client.rpc.congestion import Congestion
from coterie.errors import ClientClosed, Definite

PLACES: Final = 128
PLACE_BYTES: Final = 2 * 1024
"""A call takes one place, plus the size of its body divided by this."""
BODY_BYTES_MAX: Final = 64 * 1024
"""From this size on, a body takes no further places, and is not sent on a channel."""
ACQUIRES_MAX: Final = 64
"""New acquires in progress, above which the first poll of each takes a place in a window for acquires."""
RELEASES_MAX: Final = 256
"""Releases of one session in progress. They take no places, but a renewal could not overtake them."""
_COUNT_MAX: Final = 1 + BODY_BYTES_MAX // PLACE_BYTES


class Place(msgspec.Struct, eq=False):
    """The part of the window that one call takes.

    Attributes:
        count: number of places.
        tube: for puts, the path of their tube.
        is_large: its body is too large for a channel.
        channel: the channel of a put; None if it is unknown.
        follows: an earlier put of its tube was in progress when it started.
        began: when its call reached the window; None if it was forced.
    """

    count: int
    tube: str | None = None
    is_large: bool = False
    channel: object = None
    follows: bool = False
    has_ended: bool = False
    began: float | None = None


class Window:
    """A window of one client, and its queue.

    Args:
        channel: returns the open channel that the next call would use, or None.
    """

    def __init__(self, channel: Callable[[], object]) -> None:
        self._channel = channel
        self._loop = asyncio.get_running_loop()
        self._free = PLACES
        self._congestion = Congestion(PLACES)
        self._puts: dict[str, deque[Place]] = {}
        self._queue: OrderedDict[Place, asyncio.Future[None]] = OrderedDict()
        # Also calls that have left the queue, and whose tasks have not continued yet.
        self._waiting = 0
        self._served_at = 0.0

    def try_enter(self, place: Place) -> bool:
        """Enter the window, unless the call has to `wait`."""
        place.began = self._loop.time()
        return not self._waiting and self._take(place)

    def force(self) -> Place:
        """Take a place even if none is free."""
        self._free -= 1
        return Place(1)

    async def wait(self, place: Place, timeout_ms: int) -> int:
        """After `try_enter` has failed, enter after all earlier calls, and return the rest of the timeout.

        The timeout starts again whenever the cluster serves a call, so only an outage ends a long queue.

        Raises:
            Definite: the time is over.
        """
        loop, began = self._loop, place.began
        assert began is not None
        entered = self._queue[place] = loop.create_future()
        timer: asyncio.TimerHandle

        def left_s() -> float:
            return max(began, self._served_at) + timeout_ms / 1_000 - loop.time()

        def check() -> None:
            nonlocal timer
            if left_s() > 0:
                timer = loop.call_later(left_s(), check)
            elif not entered.done():
                detail = (
                    "the request was not sent, because the cluster has not served the earlier ones"
                )
                entered.set_exception(Definite(detail, code="deadline"))

        timer = loop.call_later(timeout_ms / 1_000, check)
        self._waiting += 1
        if len(self._queue) == 1:
            loop.call_soon(self._admit)
        try:
            await entered
        except BaseException:
            if self._queue.pop(place, None) is None:
                self.leave(place, was_served=False)
            else:
                self._note_end(place, was_sent=False)
                self._admit()
            raise
        finally:
            self._waiting -= 1
            timer.cancel()
        return int(1_000 * left_s())

    def leave(self, place: Place, *, was_served: bool) -> None:
        """End a call that has entered."""
        if not was_served:
            self._note_end(place, was_sent=True)
        elif self._congestion.closed:
            self._congestion.on_served()
        if place.tube is None:
            self._free += place.count
        else:
            place.has_ended = True
            puts = self._puts[place.tube]
            while puts and puts[0].has_ended:
                self._free += puts.popleft().count
            if not puts:
                del self._puts[place.tube]
        if self._queue:
            if was_served:
                self._served_at = self._loop.time()
            self._admit()

    def fail_queued(self) -> None:
        """Raise `ClientClosed` in the calls that have not entered."""
        for entered in self._queue.values():
            if not entered.done():
                entered.set_exception(ClientClosed())

    def _note_end(self, place: Place, *, was_sent: bool) -> None:
        """Record a call that ends without a response. This runs in its task."""
        if place.began is None:
            return
        now, task = self._loop.time(), asyncio.current_task(self._loop)
        if was_sent:
            self._congestion.on_unserved(now - place.began)
        if task is not None and task.cancelling():
            self._congestion.on_given_up(place.tube, now - place.began, now)

    def _next(self) -> Place:
        oldest = next(iter(self._queue))
        if not self._congestion.closed:
            return oldest
        newest, now = next(reversed(self._queue)), self._loop.time()
        oldest_s = now - (oldest.began or now)
        return newest if self._congestion.lets_overtake(newest.tube, oldest_s, now) else oldest

    def _admit(self) -> None:
        while self._queue:
            entered = self._queue[place := self._next()]
            # A call that was cancelled removes itself.
            if entered.done() or not self._take(place):
                return
            self._queue.pop(place).set_result(None)

    def _take(self, place: Place) -> bool:
        # A large call must also fit into a window that has shrunk.
        if place.count > self._free - self._congestion.closed and self._free < PLACES:
            return False
        if place.tube is not None:
            place.channel = None if place.is_large else self._channel()
            if (puts := self._puts.get(place.tube)) is None:
                self._puts[place.tube] = deque([place])
            elif place.channel is not None and place.channel is puts[-1].channel:
                place.follows = True
                puts.append(place)
            else:
                return False
        self._free -= place.count
        return True


def place_of(body_bytes: int, tube: str | None = None, calls: int = 1) -> Place:
    """Return the place for a request whose body has this size. Several calls can share one, if they are puts."""
    if body_bytes >= BODY_BYTES_MAX:
        return Place(_COUNT_MAX, tube, is_large=True)
    return Place(calls + body_bytes // PLACE_BYTES, tube)
