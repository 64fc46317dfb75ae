"""Decides when the steps of requests run, so that they delay neither the node nor each other."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final, Protocol

import structlog

from coterie.net.http import Connection
from coterie.node.pending import Reply

_DEFERRED_S: Final = 0.005
"""Time for deferred steps in each iteration of the event loop."""

_SLOW_S: Final = 0.02
"""Duration of a slow read."""

_SLOW_MAX: Final = 1_000
_PAUSE: Final = 5
"""Interval between slow reads, as a multiple of their duration."""


class Scheduled(Protocol):
    """A request in progress; see `exchange.Exchange`."""

    connection: Connection
    is_abandoned: bool

    @property
    def read_path(self) -> str | None: ...
    def respond(self, reply: Reply) -> None: ...


class Scheduler:
    """Runs responses after the round of the node, and long steps in a part of each loop iteration."""

    def __init__(self, loop: asyncio.AbstractEventLoop, clock: Callable[[], float]):
        self._loop = loop
        self._clock = clock
        self._due: list[tuple[Scheduled, Reply]] = []
        self._after: deque[Callable[[], None]] = deque()
        self._is_responding = False
        self._deferred: deque[tuple[Scheduled, Callable[[], None]]] = deque()
        # Duration of slow reads in seconds, by path, and the time of the next one.
        self._slow: dict[str | None, float] = {}
        self._slow_at = 0.0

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

        Deferred steps take a limited part of each loop iteration, so that they do not delay keepalives,
        the log and the peers. Reads that took too long the last time also have pauses between them.
        """
        seconds = self._slow.get(exchange.read_path)
        if seconds is not None:
            self._slow_at = max(self._loop.time(), self._slow_at + _PAUSE * seconds)
            self._loop.call_at(self._slow_at, self._run, exchange, step)
            return
        if not self._deferred:
            self._loop.call_soon(self._run_deferred)
        self._deferred.append((exchange, step))

    def _run_deferred(self) -> None:
        deferred, clock = self._deferred, self._clock
        until = clock() + _DEFERRED_S
        while deferred and clock() < until:
            exchange, step = deferred.popleft()
            if exchange.read_path in self._slow:
                self.defer(exchange, step)
            else:
                self._run(exchange, step)
        if deferred:
            self._loop.call_soon(self._run_deferred)

    def _run(self, exchange: Scheduled, step: Callable[[], None]) -> None:
        if exchange.is_abandoned:
            return  # The client has disconnected.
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
            self._slow[exchange.read_path] = seconds
            self._slow_at = max(self._slow_at, self._loop.time())
        elif self._slow:
            self._slow.pop(exchange.read_path, None)


_log = structlog.get_logger("coterie.gateway")
