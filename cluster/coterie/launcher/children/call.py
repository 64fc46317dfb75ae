"""One call of a handler or of `on_give_up`, in the main thread of a child."""

from __future__ import annotations

import inspect
import os
import resource
from collections.abc import Awaitable, Callable
from contextvars import Context
from functools import partial
from typing import TypeAlias

from coterie.client.leases.held import hold_of
from coterie.client.rpc.connection import LOG
from coterie.client.rpc.parts import NewParts
from coterie.client.rpc.payloads import result_of
from coterie.client.workers.calls import HandlerCall, Plan, error_context_of
from coterie.client.workers.giving_up import log_broken
from coterie.client.workers.interruptions import call_function
from coterie.errors import LockLost
from coterie.launcher.children.failures import Failure
from coterie.launcher.children.job import ChildJob
from coterie.launcher.children.messages import Outcome, SomeParts

Wait: TypeAlias = Callable[[Awaitable[object], Context], object]
"""Runs a coroutine to its end."""


class ChildCall(HandlerCall):
    """A call of a handler. Its error is logged in this process, where Sentry has the frames and the context.

    Args:
        send: sends a message to the parent.

    Attributes:
        unlogged: the error of a failed attempt, until `log_error`.
    """

    unlogged: BaseException | None = None

    def __init__(self, plan: Plan, job: ChildJob, context: Context, send: Callable[[bytes], None]):
        super().__init__(plan.handler, job, context)
        self.plan, self._job, self._send = plan, job, send
        self._pid, self._subprocess_usage = os.getpid(), _subprocess_usage()

    def run(self, wait: Wait) -> Outcome:
        """Call the handler, and return the message for the parent."""
        result, error = None, None
        try:
            result = self._context.run(self._handler, self._job)
            if inspect.isawaitable(result):
                result = wait(result, self._context)
        except BaseException as raised:  # noqa: BLE001 - it is the outcome
            result, error = None, raised
        self._exit_if_forked(error)
        self._end(result, error)
        if isinstance(parts := self.ended.result, NewParts):
            for request in parts.requests:
                self._send(SomeParts(request).encoded())
            return Outcome("returned")
        if self.ended.error is None:
            return Outcome(self.ended.how, self._stored(self.ended.result))
        return self._after_error(self.ended.error)

    @property
    def had_subprocess(self) -> bool:
        """Whether a subprocess has ended since the start of the call."""
        return _subprocess_usage() != self._subprocess_usage

    def log_error(self) -> None:
        """Log the error of a failed attempt, once."""
        if (error := self.unlogged) is not None:
            self.unlogged, job = None, self._job
            text = "%s has raised an error at attempt %d"
            error_context_of(self.hold).run(LOG.error, text, job, job.attempt, exc_info=error)

    def save_result(self, result: object) -> None:
        """Also inform the parent, because this process may be killed before the handler ends."""
        self._exit_if_forked(None)
        super().save_result(result)
        self._send(Outcome("returned", self._stored(result), is_provisional=True).encoded())

    def _exit_if_forked(self, error: BaseException | None) -> None:
        """End a fork that has left the function, with the exit code that it would have in a script."""
        if os.getpid() == self._pid:
            return
        code = error.code if isinstance(error, SystemExit) else error
        if code is None or isinstance(code, int):
            os._exit(code or 0)
        LOG.error("a fork of %s has failed", self._job, exc_info=error)
        os._exit(1)

    def _stored(self, result: object) -> object:
        return result_of(result) if self._job.is_kept else None

    def _after_error(self, raised: BaseException) -> Outcome:
        """Return the message for an error.

        This needs no other thread, which could wait for a lock that an interruption has left taken.
        """
        ended = self.ended_under(self.plan.retry_on)
        if ended.waits_ms:
            failure = Failure.of(raised, with_copy=False)
            return Outcome(ended.how, failure=failure, waits_ms=ended.waits_ms)
        if self.reason not in {None, "limit"} and ended.how != "unrepeatable":
            # The clean-up may raise its own error, such as a rollback during an outage. That is not the job's fault.
            if isinstance(raised, Exception) and not isinstance(raised, LockLost):
                text = "%s was interrupted, so its error is not counted"
                error_context_of(self.hold).run(LOG.warning, text, self._job, exc_info=raised)
            return Outcome("incomplete")
        self.unlogged = error = self.final_error
        failure = Failure.of(error, with_copy=self.plan.on_give_up is not None)
        return Outcome(ended.how, failure=failure, is_listed=ended.is_listed)


def call_on_give_up(
    plan: Plan,
    job: ChildJob,
    error: BaseException,
    context: Context,
    wait: Wait,
    *,
    is_logged: bool,
) -> None:
    """Call `on_give_up`, and log its error. An interruption ends it like a function."""
    assert plan.on_give_up is not None
    function = partial(plan.on_give_up, job, error, is_logged)
    try:
        result = context.run(call_function, hold_of(job), function)
        if inspect.isawaitable(result):
            wait(result, context)
    except BaseException as raised:  # noqa: BLE001 - the job is given up anyway
        context.run(log_broken, job, raised)


def _subprocess_usage() -> object:
    """Return a value that changes whenever this process has waited for the end of a subprocess."""
    return resource.getrusage(resource.RUSAGE_CHILDREN)
