"""The rule for stopping: anything may interrupt a function, once, but its grant ends only after the function.

One `run` of a worker, runner or election has three kinds of tasks:

- The *intake* asks the cluster for work. It is cancelled when the service drains.
- An *attempt* owns one grant. It waits for its function, and then reports the outcome. The SDK never cancels it.
- A *function* is code of the program (`calls.py`).

`run` itself only waits, so nothing that happens to its caller can end a grant. There is one exception to the
rule: when the client is closed, the work of a function that still runs is *handed over*, that is, released with
a delay in which the process can end.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterable
from contextlib import suppress
from enum import IntEnum, auto
from typing import Any

from coterie.api.schema.durations import spell
from coterie.client.leases.held import Held
from coterie.client.rpc.clock import now_ms
from coterie.client.rpc.connection import LOG
from coterie.client.workers.calls import FunctionCall, Handler
from coterie.client.workers.threads import Spawn, Threads

# How long functions have for their clean-up after the grace time, before the service is overdue.
CLEAN_UP_S = 2.0
# How long an overdue service waits for the cluster to confirm the outcomes of its attempts.
REPORT_S = 2.0
# A function that still runs this long after its interruption is blocked.
BLOCKED_S = 60.0
# The delay of work that is handed over.
HANDOVER_S = 10.0


class Phase(IntEnum):
    """The state of a service. It only goes forward."""

    RUNNING = auto()
    DRAINING = auto()
    """It takes no new work."""
    INTERRUPTING = auto()
    """All its functions are interrupted."""
    OVERDUE = auto()
    """Its functions have not ended in time. They keep their grants, but the program may continue."""
    ENDED = auto()


class Supervisor:
    """Owns the tasks of one `run` of a service.

    Args:
        name: name of the service in logs, and of its threads.
        grace_s: grace time if the service is closed, is cancelled, or fails.
        spawn: the argument of `Threads`.

    Attributes:
        attempts: the attempts in progress.
        calls: the calls for which they wait.
        threads: the threads of plain functions.
        failure: the error that `run` raises.
        on_end: called when the service has ended.
    """

    _intake: asyncio.Task[None]

    def __init__(self, name: str, grace_s: float, spawn: Spawn | None):
        self.loop = asyncio.get_running_loop()
        self.phase = Phase.RUNNING
        self.attempts: set[asyncio.Task[None]] = set()
        self.calls: set[FunctionCall] = set()
        self.failure: BaseException | None = None
        self.on_end: Callable[[], object] = lambda: None
        self._name = name
        self._grace_s = grace_s
        self.threads = Threads(f"coterie {name}", spawn)
        self._tasks: set[asyncio.Task[None]] = set()
        self._blocked: set[FunctionCall] = set()
        self._is_closing = False
        # Set after each change from the start of the drain. Before it, no waiter is woken for each job.
        self._changed = asyncio.Event()

    # Starting.

    def start_intake(self, intake: Coroutine[Any, Any, None]) -> None:
        """Start to take work. An error of the intake ends the service."""
        self._intake = self.start_task(intake)

    def start_attempt(self, attempt: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Start a task that owns a grant."""
        task = self.start_task(attempt)
        self.attempts.add(task)
        return task

    def start_task(self, coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Start a task that has to end before the service does."""
        # Not with the loop's task factory: an eager task would run before it is known here.
        task = asyncio.Task(coroutine, loop=self.loop)
        self._tasks.add(task)
        task.add_done_callback(self._on_done)
        return task

    async def call(
        self, handler: Handler[Any], held: Held, limit_ms: int | None = None
    ) -> FunctionCall:
        """Call a handler for an attempt; return when it has ended, or its work has to be handed over."""
        call = FunctionCall(handler, held)
        timers: list[asyncio.TimerHandle] = []

        def on_limit(limit_ms: int) -> None:
            if call.reason is None:
                call.interrupt("limit", f"not finished after {spell(limit_ms)}")
            else:
                timers.append(self.loop.call_later(BLOCKED_S, self._fail_for, call))

        def on_interrupt() -> None:
            on_blocked = self._fail_for if call.reason == "limit" else self._warn_of
            timers.append(self.loop.call_later(BLOCKED_S, on_blocked, call))
            if call.hold.task is not None:
                # The call may continue in a thread, for which `run` does not wait.
                call.hold.task.add_done_callback(lambda _: self._update())

        if self.phase >= Phase.INTERRUPTING:
            self._interrupt(call)
        if limit_ms is not None:
            call.limit_at_ms = now_ms() + limit_ms
        self.calls.add(call)
        call.start(self.threads)
        call.hold.on_interrupt.append(on_interrupt)
        if limit_ms is not None:
            timers.append(self.loop.call_later(limit_ms / 1_000, on_limit, limit_ms))
        while call.is_running and not self._is_handing_over:
            try:
                await call.wait()
            except asyncio.CancelledError:
                self._on_cancelled_attempt()
        for timer in timers:
            timer.cancel()
        self.calls.discard(call)
        self._blocked.discard(call)
        self._update()
        if call.is_running:
            text = '%s: the function for %s "%s" still runs after the close; end the process'
            LOG.warning(text, self._name, held.kind, call.hold.name)
        return call

    async def pause(self, condition: Callable[[], bool], timeout_s: float) -> None:
        """Do the same as `until`, in an attempt."""
        try:
            await self.until(condition, timeout_s)
        except asyncio.CancelledError:
            self._on_cancelled_attempt()

    def _on_cancelled_attempt(self) -> None:
        # The program has cancelled all tasks, as `asyncio.run` does at its end.
        self._is_closing = True
        self.cancel()

    # Stopping.

    def drain(self, grace_s: float | None = None) -> None:
        """Take no new work, and interrupt the functions after the grace time, if there is one."""
        self._advance(Phase.DRAINING)
        if grace_s is not None and self.phase < Phase.OVERDUE:
            self.loop.call_later(grace_s, self.interrupt)
            self.loop.call_later(grace_s + CLEAN_UP_S, self._advance, Phase.OVERDUE)

    def interrupt(self) -> None:
        """Take no new work, and interrupt the functions now."""
        self._advance(Phase.INTERRUPTING)

    def cancel(self) -> None:
        """Interrupt the functions now, and leave them the grace time for their clean-up."""
        self.interrupt()
        self.drain(self._grace_s)

    def fail(self, error: BaseException) -> None:
        """Drain, and then let `run` raise the first error."""
        self.failure = self.failure or error
        self.drain(self._grace_s)

    def close(self, within_s: float | None = None) -> None:
        """Drain, and hand the work over when the service is overdue.

        Args:
            within_s: interrupt the functions now, and leave them only this time.
        """
        self._is_closing = True
        self.drain(self._grace_s)
        if within_s is not None:
            self.interrupt()
            self.loop.call_later(within_s, self._advance, Phase.OVERDUE)

    # Waiting.

    async def join(self) -> None:
        """Wait for the service as `run` does. A cancellation interrupts the functions, and is raised later."""
        try:
            await self._until_stopped()
        except asyncio.CancelledError:
            self.cancel()
            try:
                await self._until_stopped()
            except asyncio.CancelledError:
                # anyio repeats a cancellation at once. The code after `run` may close resources that
                # the functions need for their clean-up.
                await wait_despite_cancellation(self._tasks, CLEAN_UP_S)
            raise

    async def reach(self, phase: Phase) -> None:
        """Wait until the service is in this phase, or in a later one."""
        await self.until(lambda: self.phase >= phase)

    async def _until_stopped(self) -> None:
        await self.reach(Phase.OVERDUE)
        # The end of `asyncio.run` would cancel a coroutine again, in the middle of its clean-up.
        await self.until(
            lambda: not any(call.hold.task for call in self.calls - self._blocked), BLOCKED_S
        )
        await self.until(lambda: self.phase is Phase.ENDED or self._has_only(self.calls), REPORT_S)

    async def until(self, condition: Callable[[], bool], timeout_s: float | None = None) -> None:
        """Wait until a condition about a service that drains is true, or until the timeout."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while not condition():
                    self._changed.clear()
                    await self._changed.wait()

    # Changes of the phase.

    @property
    def _is_handing_over(self) -> bool:
        return self._is_closing and self.phase >= Phase.OVERDUE

    def _has_only(self, calls: set[FunctionCall]) -> bool:
        """Return whether there are attempts, and all of them wait for one of these calls."""
        return 0 < len(self.attempts) == len(calls)

    def _advance(self, phase: Phase) -> None:
        before, self.phase = self.phase, max(self.phase, phase)
        if before < Phase.DRAINING:
            self._intake.cancel()
        if before < Phase.INTERRUPTING <= phase:
            for call in self.calls:
                self._interrupt(call)
        if before < Phase.ENDED <= phase:
            self._changed.set()
            self.threads.close()
            self.on_end()
        self._update()

    def _update(self) -> None:
        if self.phase in {Phase.RUNNING, Phase.ENDED}:
            return
        self._changed.set()
        if not self._tasks:
            self._advance(Phase.ENDED)
        elif self.phase < Phase.OVERDUE and self._has_only(self._blocked):
            self._advance(Phase.OVERDUE)
        elif self._is_handing_over:
            for call in self.calls:
                call.stop_waiting()
            # In an outage, the attempts end with the connection.
            self.loop.call_later(REPORT_S, self._advance, Phase.ENDED)

    def _interrupt(self, call: FunctionCall) -> None:
        call.interrupt("stop", f"the {self._name} was stopped")

    def _on_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        self.attempts.discard(task)
        if task is self._intake:
            if not task.cancelled():
                self.failure = self.failure or task.exception()
            if self.phase is Phase.RUNNING:
                self.cancel()
        self._update()

    def _warn_of(self, call: FunctionCall) -> None:
        text = "%s: a function still runs %gs after its interruption, and counts against the concurrency: %s"
        LOG.warning(text, self._name, BLOCKED_S, call.hold.loss())

    def _fail_for(self, call: FunctionCall) -> None:
        """Fail because of a blocked function, which only the end of the process can end."""
        text = f"{call.held} still runs {BLOCKED_S:g}s after its time limit; restart the process"
        # The program may not await `run` for a long time.
        LOG.error("%s: %s", self._name, text)
        self._blocked.add(call)
        self.fail(RuntimeError(text))


async def first_of(futures: Iterable[asyncio.Future[Any]], timeout_s: float | None = None) -> None:
    """Return when one of the futures is done, or after the timeout."""
    await asyncio.wait(futures, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)


async def wait_despite_cancellation(
    tasks: Iterable[asyncio.Task[Any]], timeout_s: float | None = None
) -> None:
    """Return when all tasks of a collection, which may grow, are done, or after the timeout."""
    loop = asyncio.get_running_loop()
    began = loop.time()
    while running := {each for each in tasks if not each.done()}:
        left_s = None if timeout_s is None else began + timeout_s - loop.time()
        if left_s is not None and left_s <= 0:
            return
        with suppress(asyncio.CancelledError):
            await asyncio.wait(running, timeout=left_s)
