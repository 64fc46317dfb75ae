"""Decides when the steps of requests run, so that they delay neither the node nor each other."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final, Protocol

import structlog

from coterie.net.http import HttpConnection
from coterie.node.pending import Reply
from coterie.shares import EVERYBODY, Turns, group_of

_DEFERRED_S: Final = 0.002
"""Time for the steps of one `TimeShare` in each iteration of the event loop. A write needs about ten
iterations, so this decides how much a flood delays it."""

_SLOW_S: Final = 0.02
"""Duration of a slow step."""

_SLOW_MAX: Final = 1_000
_PAUSE: Final = 5
"""Interval between slow reads, as a multiple of their duration."""


class Scheduled(Protocol):
    """A request in progress; see `exchange.Exchange`."""

    connection: HttpConnection
    is_abandoned: bool
    owner: str

    @property
    def read_path(self) -> str | None: ...
    def respond(self, reply: Reply) -> None: ...


class TimeShare:
    """Runs steps in a limited part of each loop iteration, so that they delay neither the log nor the peers.

    Principals get the same time, and so do all strangers together. A step cannot be interrupted, so
    after a slow one, its owner pauses for the same time. It therefore gets at most half, as of every pool.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, clock: Callable[[], float]):
        self.turns: Turns[object, Callable[[], None]] = Turns()
        self._loop = loop
        self._clock = clock
        self._is_running = False

    def add(self, owner: str, key: object, step: Callable[[], None]) -> None:
        """Run a step in a turn of its owner, unless one with this key is waiting. It must not raise."""
        self.turns.add(group_of(owner), key, step)
        if not self._is_running:
            self._run_soon()

    def discard(self, owner: str, key: object) -> None:
        """Drop a step, if it is waiting."""
        self.turns.discard(group_of(owner), key)

    def _run_soon(self) -> None:
        self._is_running = True
        self._loop.call_soon(self._run)

    def _run(self) -> None:
        turns, clock = self.turns, self._clock
        now = clock()
        until = now + _DEFERRED_S
        while (turn := turns.pop()) is not None:
            owner, _, step = turn
            step()
            began, now = now, clock()
            if now - began > _SLOW_S and owner != EVERYBODY:
                self._loop.call_later(now - began, self._resume, owner)
            else:
                turns.done(owner, now - began)
            if now >= until:
                self._run_soon()
                return
        self._is_running = False

    def _resume(self, owner: str) -> None:
        self.turns.done(owner, 0.0)
        if not self._is_running:
            self._run_soon()


class Scheduler:
    """Runs responses after the round of the node, and long steps in a part of each loop iteration."""

    def __init__(self, loop: asyncio.AbstractEventLoop, clock: Callable[[], float]):
        self._loop = loop
        self._clock = clock
        self._due: list[tuple[Scheduled, Reply]] = []
        self._after: deque[Callable[[], None]] = deque()
        self._is_responding = False
        self._deferred = TimeShare(loop, clock)
        # Owner and path of the reads that were slow the last time, and such reads that wait.
        self._slow: set[tuple[str, str | None]] = set()
        self._slow_reads: Turns[Scheduled, Callable[[], None]] = Turns()
        self._is_pausing = False

    def respond_later(self, exchange: Scheduled, reply: Reply) -> None:
        """Respond with a reply of the node, after its round.

        A round replies to many requests. Encoding the responses would delay the disk and the peers, and an
        error must not end the round.
        """
        if not self._is_responding:
            self._respond_soon()
        self._due.append((exchange, reply))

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
        for exchange, reply in due:
            try:
                exchange.respond(reply)
            except Exception:  # noqa: BLE001 - logged; the other responses are sent
                _log.exception("a response could not be sent")
                exchange.connection.force_close()
        try:
            while self._after:
                self._after.popleft()()
        finally:
            self._is_responding = False
            if self._due or self._after:
                self._respond_soon()

    def defer(self, exchange: Scheduled, step: Callable[[], None]) -> None:
        """Run a step that may take milliseconds, such as reading a long list.

        Reads that took too long the last time have pauses between them.
        """
        self._deferred.add(exchange.owner, exchange, partial(self._run_or_queue, exchange, step))

    def cancel(self, exchange: Scheduled) -> None:
        """Drop the deferred step of an exchange, if it has one."""
        self._deferred.discard(exchange.owner, exchange)
        self._slow_reads.discard(exchange.owner, exchange)

    def _run_or_queue(self, exchange: Scheduled, step: Callable[[], None]) -> None:
        if (exchange.owner, exchange.read_path) in self._slow:
            self._slow_reads.add(exchange.owner, exchange, step)
            self._pause(0.0)
        else:
            self._run(exchange, step)

    def _pause(self, seconds: float) -> None:
        """Run the next slow read after a pause, unless one has begun."""
        if not self._is_pausing:
            self._is_pausing = True
            self._loop.call_later(seconds, self._run_slow_read)

    def _run_slow_read(self) -> None:
        self._is_pausing = False
        if (turn := self._slow_reads.pop()) is not None:
            owner, exchange, step = turn
            self._slow_reads.done(owner, self._run(exchange, step))
            self._pause(0.0)

    def _run(self, exchange: Scheduled, step: Callable[[], None]) -> float:
        """Run a step, and return its duration in seconds."""
        if exchange.is_abandoned:
            return 0.0  # The client has disconnected.
        began = self._clock()
        try:
            step()
        except Exception:  # noqa: BLE001 - as above
            _log.exception("a response could not be sent")
            exchange.connection.force_close()
        seconds = self._clock() - began
        if seconds > _SLOW_S and exchange.read_path is not None:
            if len(self._slow) >= _SLOW_MAX:
                self._slow.clear()
            self._slow.add((exchange.owner, exchange.read_path))
            self._pause(_PAUSE * seconds)
        elif self._slow:
            self._slow.discard((exchange.owner, exchange.read_path))
        return seconds


_log = structlog.get_logger("coterie.gateway")
