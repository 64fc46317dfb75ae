"""One job in a child, as the parent sees it: pass the job on, answer the questions about it, and return how it has ended.

A job that was not completed stays reserved until its interrupted or dead child has no process left, and the grants of
that child are free. A complete job waits in the same way if its child ends, and has grants.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from coterie.api.limits import TRACEBACK_LENGTH_MAX
from coterie.client.jobs import AsyncJob, end_job, has_retry, reservation_of
from coterie.client.leases.held import hold_of
from coterie.client.leases.holds import Interruption
from coterie.client.rpc.clock import now_ms
from coterie.client.rpc.connection import LOG
from coterie.client.rpc.function_call import current_call
from coterie.client.rpc.parts import NewParts
from coterie.client.rpc.payloads import payload_in
from coterie.client.rpc.responses import JobMoved
from coterie.client.workers.decisions import Ended
from coterie.client.workers.giving_up import log_broken
from coterie.client.workers.setup import Running
from coterie.errors import LockLost
from coterie.launcher.children import process
from coterie.launcher.children.failures import ChildFailed, Failure
from coterie.launcher.children.messages import (
    NEVER,
    AboutJob,
    Answer,
    Conclusion,
    End,
    HasRetry,
    Outcome,
    Question,
    Raised,
    SomeParts,
    Status,
    Touch,
    Work,
)
from coterie.launcher.processes import Deadlines

# How long an interrupted child still waits for its request to the cluster, as for `job.release()` in an outage.
REQUEST_GRACE_S = 1.0
# How long an interrupted job waits until the grants of its dead child are free.
CLOSE_WAIT_S = 1.0


class ChildAttempt:
    """One attempt at a job, in a child that is ready.

    Attributes:
        outcome: the last one that the child has sent.
    """

    _has_started = False
    outcome: Outcome | None = None
    _deferred_end: End | None = None
    # Set if the loss of a lock has interrupted the function. The worker still has the job, and sees an ordinary failure.
    _lock_loss: Interruption | None = None
    # The time limit of the question that is being answered.
    _answering: asyncio.Timeout | None = None

    def __init__(self, worker: Running, child: process.ChildProcess, job: AsyncJob):
        self._worker, self._child, self._job, self._hold = worker, child, job, hold_of(job)
        self._changed = asyncio.Event()
        # The tasks that answer questions.
        self._answers: set[asyncio.Task[None]] = set()
        self._parts = NewParts([])

    async def run(self) -> Ended:
        """Return how the function has ended. A cancellation stops the child, and is not raised."""
        child = self._child
        child.guest = self
        try:
            # First, so that the guard knows the lease even if this process freezes now.
            child.guard.update_deadlines()
            child.send(self._work())
            await self._until(lambda: self._has_finished or child.ending is not None)
            # An interruption may have ended the function while its request was on the way.
            await self._until(lambda: not self._answers)
            self._has_started = child.has_started()
            if self._has_started and not self._has_finished and child.was_stopped_by_guard:
                self._note_kill()
            elif self.outcome is not None and self.outcome.is_provisional:
                LOG.error("%s has ended, but then its process %s", self._job, child.ending)
            outcome = self.outcome
            is_complete = outcome and outcome.how == "returned" and not self._deferred_end
            if not child.is_usable and (child.grantees or not is_complete):
                await self._until(lambda: child.ending is not None)
            # In an outage, the rest can take much longer than the function.
            if (call := current_call()) is not None:
                call.stop_clock()
            if child.freeing:
                await self._until_grants_are_free()
            if self._deferred_end is not None:
                await end_job(self._job, self._deferred_end.operation, self._deferred_end.fields)
                return Ended("returned")
            return self._ended()
        finally:
            child.guest = None

    def _work(self) -> Work:
        return Work(*reservation_of(self._job), self._status())

    def _ended(self) -> Ended:
        child, outcome = self._child, self.outcome
        if not self._has_started:
            return Ended("skipped")
        if outcome is not None and outcome.how != "incomplete":
            error = outcome.failure and ChildFailed(outcome.failure, is_logged=not outcome.waits_ms)
            facts = outcome.waits_ms, outcome.is_listed, outcome.waits_for_stop
            result = self._parts if self._parts.requests else payload_in(outcome.result)
            return Ended(outcome.how, error, result, *facts)
        if self._lock_loss is not None:
            # A function that blocks the renewals loses its lock each time. Without a failure, it would run forever.
            why = self._lock_loss.why
            traceback = f"{LockLost.__module__}.LockLost: {why}\n"
            return Ended("hindered", _failed(LockLost(why, kind="lock", name=""), traceback))
        if outcome is not None:
            return Ended("incomplete")
        if not child.was_stopped_by_guard:
            text = f"the job's process {child.guard.pid} {child.ending}"
            return Ended(
                "hindered", _failed(ChildProcessError(text), f"ChildProcessError: {text}\n")
            )
        self._note_signal()
        if (interruption := self._hold.interruption) is None or interruption.reason != "limit":
            return Ended("incomplete")
        # The main thread comes last.
        where = f"{child.stacks}TimeoutError: {interruption.why}\n"[-TRACEBACK_LENGTH_MAX:]
        return Ended("raised", _failed(TimeoutError(interruption.why), where))

    @property
    def _has_finished(self) -> bool:
        return self.outcome is not None and not self.outcome.is_provisional

    @property
    def _interruption(self) -> Interruption | None:
        return self._lock_loss or self._hold.interruption

    async def _until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            self._changed.clear()
            try:
                await self._changed.wait()
            except asyncio.CancelledError:
                self._child.stop()

    async def _until_grants_are_free(self) -> None:
        """Wait until the sessions and tickets of the dead child have ended.

        Otherwise, a retry with `wait=0` would take its own old lock for that of another process, and skip the work.
        """
        # In an outage, a stop or another interruption must not wait. The requests then continue in the background.
        with suppress(asyncio.CancelledError):
            if self._hold.interruption is None:
                await asyncio.wait(self._child.freeing)
        with suppress(asyncio.CancelledError):
            await asyncio.wait(self._child.freeing, timeout=CLOSE_WAIT_S)

    def _note_kill(self) -> None:
        """Find out why the guard has killed the child, and log it."""
        if self._interruption is None and now_ms() >= self._child.deadline.kill_at_ms:
            self._lock_loss = Interruption("loss", self._child.deadline.detail)
            LOG.warning("%s has not renewed a lease in time, so its process was killed", self._job)
            return
        text = "%s did not end after its interruption, so its process was killed"
        if stacks := self._child.stacks:
            # As an argument, the stacks would become one line.
            text += f". It was here:\n{stacks.rstrip()}".replace("%", "%%")
        LOG.warning(text, self._job)

    def _note_signal(self) -> None:
        """Interrupt the hold, if the child got its signal from a deadline of the guard or from another process."""
        self._child.stop()
        if self._interruption is None:
            why = "it was not renewed in time, or its process got SIGUSR2"
            LOG.warning("%s was interrupted, and will run again: %s", self._job, why)
            self._hold.interrupt("loss", why)

    # The methods of `Guest`.

    def deadlines(self) -> Deadlines:
        """Return when the guard has to signal and to kill the child, because the job's lease ends."""
        if self._hold.grant is None:
            return NEVER, NEVER
        lease = self._hold.lease
        # As late as possible, because a renewal may still succeed.
        signal_at_ms = max(lease.grace_at_ms, lease.lost_at_ms - process.KILL_AFTER_MS)
        return signal_at_ms, lease.lost_at_ms

    def on_stop(self) -> None:
        """Limit the wait of the current question, and find out where the function is before it is killed."""
        loop = asyncio.get_running_loop()
        loop.call_later(process.DUMP_AFTER_MS / 1_000, self._ask_for_stacks)
        if self._answering is not None:
            self._answering.reschedule(loop.time() + REQUEST_GRACE_S)

    def _ask_for_stacks(self) -> None:
        if not self._has_finished:
            self._child.ask_for_stacks()

    def on_end(self) -> None:
        """Wake `run`."""
        self._changed.set()

    def on_lost_lock(self, detail: str) -> None:
        """Note the reason for the failure."""
        if self._interruption is None:
            self._lock_loss = Interruption("loss", detail)

    def on_message(self, message: AboutJob) -> None:
        """Handle a message about the job."""
        if isinstance(message, SomeParts):
            self._parts.requests.append(message.request)
        elif isinstance(message, Outcome):
            self.outcome, self._child.peak_bytes = message, message.peak_bytes
            self._changed.set()
            if message.is_last:
                self._child.stop()
        else:
            if message.is_signalled:
                self._note_signal()
            # An answer can wait for the cluster, and must not delay the next deadline of the child.
            task = self._worker.connection.until_closed(
                self._send_answer(message, {*self._answers})
            )
            self._answers.add(task)
            task.add_done_callback(self._answers.discard)
            task.add_done_callback(lambda _: self._changed.set())

    async def _send_answer(self, question: Question, earlier: set[asyncio.Task[None]]) -> None:
        if earlier:
            await asyncio.wait(earlier)
        try:
            async with asyncio.timeout(None) as self._answering:
                answer = Answer(number=question.number, value=await self._answer(question))
        except Exception as error:  # noqa: BLE001 - the function gets it
            answer = Answer(number=question.number, error=Raised.of(error))
        finally:
            self._answering = None
        self._child.send(answer)

    async def _answer(self, question: Question) -> Any:
        job = self._job
        match question:
            case Touch():
                return await job.touch()
            case HasRetry():
                return await has_retry(job)
            case End() if self._interruption is None:
                return await end_job(job, question.operation, question.fields)
            case End():
                # Another worker would get the job, or the next one of its group, beside the subprocesses of this one.
                self._deferred_end = question
                return JobMoved(job=job.id, tube=job.tube, state="reserved", ready_in_ms=0)
        return self._status()

    def _status(self) -> Status:
        hold = self._hold
        return Status(
            lease_fields=vars(hold.lease),
            why_lost=None if hold.state in {"held", "grace"} else hold.loss().detail,
            is_exclusive=hold.is_exclusive,
            interruption=self._interruption,
        )


class ChildConclusion(ChildAttempt):
    """The conclusion of a failed attempt, in a child that is ready. Only a cancellation or a lost lock interrupts it."""

    def __init__(
        self, worker: Running, child: process.ChildProcess, job: AsyncJob, conclusion: Conclusion
    ):
        super().__init__(worker, child, job)
        self._conclusion = conclusion

    def deadlines(self) -> Deadlines:
        """Return none. After an outage, the job's lease is lost, although the cluster has confirmed the reservation."""
        return NEVER, NEVER

    def _work(self) -> Work:
        return Work(*reservation_of(self._job), self._status(), self._conclusion)

    @property
    def _interruption(self) -> Interruption | None:
        is_stopped = not self._child.is_usable
        return self._lock_loss or (
            Interruption("limit", "its time is over") if is_stopped else None
        )

    def _ended(self) -> Ended:
        child = self._child
        if self._conclusion.is_given_up and self.outcome is None and not child.was_stopped_by_guard:
            log_broken(self._job, ChildProcessError(f"its process {child.ending}"))
        return Ended("returned")


def _failed(error: Exception, traceback: str) -> ChildFailed:
    """Return the error of a child that could not send one."""
    return ChildFailed(Failure.of(error)._replace(traceback=traceback))
