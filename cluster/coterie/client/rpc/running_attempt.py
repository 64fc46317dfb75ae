"""One attempt of a call, as `transport.py` and `channel.py` share it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import msgspec

from coterie.client.rpc.retry import AttemptFailed, FailureKind, RawResponse, Send


class RunningAttempt(msgspec.Struct, eq=False):
    """One attempt of a call: a request to one node, on a channel or in a task that uses HTTP.

    Attributes:
        began, due: loop time of its start, and of its timeout.
        withdraw: while it is on a channel or in a thread, cancels it by its `id`, and returns whether it was sent.
        has_connected: its task has got an HTTP connection, so it may have been sent.
        result: None while it is in progress. An exception is raised in the caller.
        woken: the caller waits for this future, which gets the attempt.
    """

    sent: Send
    began: float
    due: float
    withdraw: Callable[[int], bool] | None = None
    id: int = 0
    task: asyncio.Task[None] | None = None
    has_connected: bool = False
    result: RawResponse | AttemptFailed | Exception | None = None
    woken: asyncio.Future[RunningAttempt] | None = None

    def end(self, result: RawResponse | AttemptFailed | Exception) -> None:
        """Set the result, and wake the caller."""
        self.result, self.withdraw = result, None
        if self.woken is not None and not self.woken.done():
            self.woken.set_result(self)
            self.woken = None  # No reference cycle.

    def cancel(self, how: FailureKind = "lost", why: str = "the response was overdue") -> None:
        """End without a response, unless it has ended."""
        if self.result is None:
            if self.task is not None:
                self.task.cancel()
            was_sent = self.has_connected if self.withdraw is None else self.withdraw(self.id)
            self.end(AttemptFailed(how if was_sent else "unsent", why))


def wake(woken: asyncio.Future[None]) -> None:
    """Complete a future, unless it is done."""
    if not woken.done():
        woken.set_result(None)
