"""Decides when the steps of requests run, so that they delay neither the node nor each other."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial
from itertools import takewhile
from typing import Final, Protocol

import structlog

from coterie.net.time_share import SLOW_S, Source, TimeShare
from coterie.node.api import NodeApi
from coterie.node.pending import Reply
from coterie.node.window import LARGE, PLACES_MAX

_ITERATION_S: Final = 0.002
"""The time for one kind of work in each iteration of the event loop."""

_TURN_OPERATIONS: Final = 16

_STUCK_S: Final = 0.5
_OUTAGE_S: Final = 2.0
"""When the log has stood still for `_STUCK_S`, the window may be exceeded up to its largest size; after this
time, by any amount. An election is usually over by then, and the new leader must not begin with a large backlog."""

_LARGE_IN_ORDER_MAX: Final = 64
"""The most large requests that one client of the SDKs has in progress, so that these keep their order."""

_LARGE_PART: Final = 4
"""The large requests of one owner get this fraction of the window. A few of them keep a node busy, and each
further one would only delay all small writes behind it in the log."""

_LARGE_PLACES_MIN: Final = 8
"""Requests with fewer places do not count in that part. A node needs many of them in progress to be efficient."""

_SLOW_MAX: Final = 1_000
_REST: Final = 5
"""Interval between slow reads, as a multiple of their duration."""


class Answered(Source, Protocol):
    """A request that has its reply from the node; see `exchange.base.Exchange`."""

    def respond(self) -> None: ...


class Waiting(Source, Protocol):
    """A request that waits for its start; see `exchange.base.Exchange`."""

    arrived_at: float
    waits: bool
    is_abandoned: bool
    reply: Reply | None

    def refuse_as_late(self) -> None: ...


class Scheduler:
    """The kinds of work of a gateway.

    Attributes:
        urgent: reads the messages of channels, and starts their renewals and releases. It has the most time, so
            that a backlog forms only in `ordinary`, where its age is known.
        ordinary: starts the other requests.
        large: starts large HTTP requests, such as batches. They get a part of the same window, and do not wait before small ones.
        long: other steps that may take milliseconds, such as reading a list.
        late_reads: number of reads that have waited longer than their time for a turn.
    """

    def __init__(self, node: NodeApi, loop: asyncio.AbstractEventLoop, clock: Callable[[], float]):
        self.late_reads = 0
        self.urgent = TimeShare(loop, clock, 3 * _ITERATION_S, keeps_up=True)
        self.ordinary = TimeShare(loop, clock, _ITERATION_S, is_congested=self.is_congested)
        self.large = TimeShare(
            loop,
            clock,
            _ITERATION_S,
            in_order_max=_LARGE_IN_ORDER_MAX,
            is_congested=self._is_congested_for_large,
        )
        self.long = TimeShare(loop, clock, _ITERATION_S)
        self._slow_reads = TimeShare(loop, clock, _ITERATION_S, rest=_REST)
        # Owner and subject of the reads that were slow the last time.
        self._slow: set[tuple[str, object]] = set()
        # In order of arrival.
        self._waiting_large: dict[Source, Waiting] = {}
        # With their places in the window.
        self._started_large: dict[Waiting, int] = {}
        self._node = node
        self._window = node.window
        # The last log position that was seen in a congestion, and since when.
        self._progress = -1, 0.0
        self._loop = loop
        self._clock = clock
        self._due: list[Answered] = []
        self._after: deque[Callable[[], None]] = deque()
        self._is_responding = False

    def operations_per_turn(self) -> int:
        """Return how many operations a channel may start, so that all channels get a turn within one window."""
        return min(self._window.size // (len(self.ordinary) + 1) + 1, _TURN_OPERATIONS)

    def is_congested(self, owner: str) -> bool:
        """Return whether an owner has to wait for room in the window of the node."""
        window = self._window
        window.resize(self._clock())
        return window.is_full(owner) and self._is_log_advancing()

    def _forget_ended(self) -> None:
        self._started_large = {
            request: places
            for request, places in self._started_large.items()
            if request.reply is None and not request.is_abandoned
        }

    def _is_congested_for_large(self, owner: str) -> bool:
        self._forget_ended()
        if self.is_congested(owner) or self.is_congested(owner + LARGE):
            return True
        used = [places for one, places in self._started_large.items() if one.owner == owner]
        # The next request is not decoded yet, so assume that it is like the last one.
        needed = sum(used) + used[-1] if used else 0
        return _LARGE_PART * needed > self._window.size and self._is_log_advancing()

    def _is_log_advancing(self) -> bool:
        node, window = self._node, self._window
        if node.applied_index != self._progress[0]:
            self._progress = node.applied_index, self._clock()
        # If the log stands still, load is not the cause. Requests then get the true error, or stale state.
        return self._clock() - self._progress[1] < (
            _STUCK_S if window.total < PLACES_MAX else _OUTAGE_S
        )

    def start_large(self, request: Waiting, start: Callable[[], None], timeout_s: float) -> None:
        """Start a large request in its turn.

        Few of them get a turn in a second, so each turn also refuses all that are late, as that of a channel does.
        """
        waiting = self._waiting_large

        def step() -> None:
            del waiting[request]
            oldest = self._clock() - timeout_s
            for late in [*takewhile(lambda one: one.arrived_at < oldest, waiting.values())]:
                self.cancel(late)
                late.refuse_as_late()
            before = self._window.total
            start()
            if (places := self._window.total - before) >= _LARGE_PLACES_MIN and not request.waits:
                self._started_large[request] = places

        waiting[request] = request
        self.large.run_later(request, step)

    def respond_later(self, exchange: Answered) -> None:
        """Respond after the round of the node.

        A round replies to many requests. Encoding the responses would delay the disk and the peers, and an
        error must not end the round.
        """
        if not self._is_responding:
            self._respond_soon()
        self._due.append(exchange)

    def after_responses(self, step: Callable[[], None]) -> None:
        """Run a step soon, after the responses that are due."""
        if not self._is_responding:
            self._respond_soon()
        self._after.append(step)

    def _respond_soon(self) -> None:
        self._is_responding = True
        self._loop.call_soon(self._respond)

    def _respond(self) -> None:
        due, self._due = self._due, []
        if self._started_large:
            self._forget_ended()
        for exchange in due:
            try:
                exchange.respond()
            except Exception:  # noqa: BLE001 - logged; the other responses are sent
                _log.exception("a response could not be sent")
                exchange.force_close()
        try:
            while self._after:
                self._after.popleft()()
        finally:
            self._is_responding = False
            if self._due or self._after:
                self._respond_soon()

    def read_later(self, exchange: Answered, subject: object, timeout_s: float) -> None:
        """Respond to a read in its turn. If the last read of its subject was slow, it waits for a pause.

        Args:
            timeout_s: a read that waits longer is counted as late. It is still served, because a search would
                only ask for the same page again.
        """
        key, late_at = (exchange.owner, subject), self._clock() + timeout_s
        self.long.run_later(exchange, partial(self._read, exchange, key, late_at))

    def _read(
        self, exchange: Answered, key: tuple[str, object], late_at: float, has_waited: bool = False
    ) -> None:
        if key in self._slow and not has_waited:
            self._slow_reads.run_later(exchange, partial(self._read, exchange, key, late_at, True))
            return
        began = self._clock()
        self.late_reads += began > late_at
        exchange.respond()
        if self._clock() - began > SLOW_S:
            if len(self._slow) >= _SLOW_MAX:
                self._slow.clear()
            self._slow.add(key)
        elif has_waited:
            self._slow.discard(key)

    def cancel(self, source: Source) -> None:
        """Drop all steps of a request or a channel."""
        self._waiting_large.pop(source, None)
        if source in self._started_large:
            self._forget_ended()
        for share in self.urgent, self.ordinary, self.large, self.long, self._slow_reads:
            share.discard(source)


_log = structlog.get_logger("coterie.gateway")
