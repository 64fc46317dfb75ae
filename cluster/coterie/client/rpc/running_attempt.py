"""One attempt of a call, as `transport.py` and `channel.py` share it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import msgspec

from coterie.client.rpc.retry import AttemptFailed, Call, FailureKind, RawResponse, Send


class RunningAttempt(msgspec.Struct, eq=False):
    """One attempt of a call: a request to one node, on a channel or in a task that uses HTTP.

    Attributes:
        began, due: loop time of its start, and of its timeout.
        withdraw: while it is on a channel or in a thread, cancels it by its `id`, and returns whether it was sent.
        is_sent: while it is on a channel or in a thread, returns whether it may have been sent; None: it may.
        has_connected: its task has got an HTTP connection, so it may have been sent.
        result: None while it is in progress. An exception is raised in the caller.
        woken: the caller waits for this future, which gets the attempt.
    """

    sent: Send
    began: float
    due: float
    withdraw: Callable[[int], bool] | None = None
    is_sent: Callable[[], bool] | None = None
    id: int = 0
    task: asyncio.Task[None] | None = None
    has_connected: bool = False
    result: RawResponse | AttemptFailed | Exception | None = None
    woken: asyncio.Future[RunningAttempt] | None = None

    @property
    def may_be_sent(self) -> bool:
        """Whether a node may have received it, while it is in progress."""
        return (
            self.has_connected if self.withdraw is None else self.is_sent is None or self.is_sent()
        )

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


class Progress:
    """The attempts of a call, for a caller that wants to take it back.

    Attributes:
        call: None until its first attempt.
        attempts: the attempts that are in progress, or whose result the call has not seen yet.
        has_ended: the call has its result, and only cleans up.
    """

    def __init__(self) -> None:
        self.call: Call | None = None
        self.attempts: list[RunningAttempt] = []
        self.has_ended = False

    def withdraw(self) -> bool:
        """End all attempts if none may have taken effect, and return whether that is so. Then cancel the call."""
        if self.has_ended or (self.call is not None and self.call.has_unknown_attempts):
            return False
        for running in self.attempts:
            if running.result is None and not running.may_be_sent:
                running.cancel()
            # A thread can send its request between the check and the cancel. Then the call just repeats it.
            if not (isinstance(running.result, AttemptFailed) and running.result.how == "unsent"):
                return False
        return True


def wake(woken: asyncio.Future[None]) -> None:
    """Complete a future, unless it is done."""
    if not woken.done():
        woken.set_result(None)
