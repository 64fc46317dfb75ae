"""One call of a handler, in the main thread of a child."""

from __future__ import annotations

import inspect
import os
import resource
from collections.abc import Awaitable, Callable
from contextvars import Context
from typing import cast

import msgspec

from coterie.client.leases.holds import State
from coterie.client.rpc.connection import LOG
from coterie.client.rpc.payloads import failure_of, result_of, traceback_of
from coterie.client.workers.calls import HandlerCall, Plan, error_context_of
from coterie.client.workers.decisions import Decision, decide
from coterie.errors import LockLost
from coterie.launcher.children.job import ChildHold, ChildJob
from coterie.launcher.children.messages import Failure, GetStatus, Outcome, Status


class ChildCall(HandlerCall):
    """A call with empty context variables. It logs its error here, where Sentry has the frames and the context.

    Args:
        send: sends a message to the parent.
    """

    def __init__(self, plan: Plan, job: ChildJob, send: Callable[[bytes], None]):
        super().__init__(plan.handler, job, Context())
        self._plan, self._job, self._send = plan, job, send
        self._pid, self._subprocess_usage = os.getpid(), _subprocess_usage()

    def run(self, wait: Callable[[Awaitable[object], Context], object]) -> Outcome:
        """Call the handler, and return the message for the parent. `wait` runs a coroutine."""
        result, error = None, None
        try:
            result = self._context.run(self._handler, self._job)
            if inspect.isawaitable(result):
                result = wait(result, self._context)
        except BaseException as raised:  # noqa: BLE001 - it is the outcome
            result, error = None, raised
        self._exit_if_forked(error)
        self._end(result, error)
        if self.ended.error is None:
            return Outcome(self.ended.how, self._stored(self.ended.result))
        return error_context_of(self.hold).run(self._after_error, self.ended.error)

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
        try:
            return result_of(result) if self._job.is_kept else None
        except (TypeError, ValueError, RecursionError) as error:
            # The work is done, and must not be repeated.
            LOG.error("%s is done, but its result cannot be stored: %s", self._job, error)
            return None

    def _after_error(self, raised: BaseException) -> Outcome:
        """Log an error, or pass it to `on_give_up`.

        This needs no other thread, which could wait for a lock that an interruption has left taken.
        """
        job, ended = self._job, self.ended
        if ended.waits_ms:
            return Outcome(ended.how, failure=_failure_of(raised), waits_ms=ended.waits_ms)
        decision = self._decision()
        if decision == "give up" and self._plan.on_give_up is not None:
            outcome = Outcome("unrepeatable", failure=_failure_of(self.final_error))
            self._send(msgspec.structs.replace(outcome, is_provisional=True).encoded())
            self._plan.on_give_up(self.final_error)
            return outcome
        if decision in {"release", "cancelled"} and self.reason is not None:
            # The clean-up may raise its own error, such as a rollback during an outage. That is not the job's fault.
            if isinstance(raised, Exception) and not isinstance(raised, LockLost):
                LOG.warning("%s was interrupted, so its error is not counted", job, exc_info=raised)
            return Outcome("incomplete")
        error = self.failure
        LOG.error("%s has raised an error at attempt %d", job, job.attempt, exc_info=error)
        return Outcome(ended.how, failure=_failure_of(error))

    def _decision(self) -> Decision:
        """Return the decision, as far as it concerns this process. The parent decides again, with later facts."""
        ended, rules = self.ended, self._plan.rules
        decision = decide(ended, rules, self.reason)
        if decision != "give up" or ended.how == "unrepeatable":
            return decision
        # The signal of a stop can kill a subprocess before it reaches the parent. The wait for that signal
        # keeps this process busy, so a function without a subprocess does not wait.
        question = GetStatus(waits_for_stop=_subprocess_usage() != self._subprocess_usage)
        try:
            status = msgspec.convert(cast("ChildHold", self.hold).ask(question), Status)
        except LockLost:
            return "retry"
        reason = status.interruption.reason if status.interruption else None
        state: State = "held" if status.why_lost is None else "lost"
        return decide(ended, rules, reason, is_stopping=status.is_stopping, state=state)


def _failure_of(error: BaseException | None) -> Failure:
    stored = failure_of(error)
    assert stored is not None
    return Failure(stored["type"], stored["message"], traceback_of(error))


def _subprocess_usage() -> object:
    """Return a value that changes whenever this process has waited for the end of a subprocess."""
    return resource.getrusage(resource.RUSAGE_CHILDREN)
