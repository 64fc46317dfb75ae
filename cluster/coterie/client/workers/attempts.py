"""The common part of `AsyncWorker` and `AsyncRunner`: attempts, their failures, and retries.

If a process dies, all its attempts fail, and the cluster cannot know which one was the cause. Their jobs
or tasks are *suspects*. A suspect runs alone, so that only the guilty one fails again.
"""

from __future__ import annotations

import asyncio
import random
from typing import Any, ClassVar

from coterie.api.failures import SESSION_EXPIRED, TIME_TO_RUN_EXCEEDED
from coterie.api.schema.durations import Length, ms_of
from coterie.client.leases.held import Attempt
from coterie.client.rpc.connection import LOG, Connection
from coterie.client.workers.service import Handler, Service, first_of
from coterie.errors import CoterieError, LockLost, TooManyFailures

MAX_FAILURES = 25
# The errors of attempts whose worker has disappeared.
CRASHES = frozenset({SESSION_EXPIRED, TIME_TO_RUN_EXCEEDED})
# How long all slots may be taken by threads that have exceeded `max_run_time`.
BLOCKED_S = 5.0


class AttemptLimits:
    """How many attempts run at the same time, how long each may take, and when there is another one.

    Args:
        concurrency: number of attempts at the same time.
        retry: pause after the first failure. It doubles with every failure, and has jitter.
        max_failures: no further attempt after this many failures; None: no limit.
        max_run_time: time limit of an attempt. An attempt that takes longer has failed.
    """

    def __init__(
        self, concurrency: int, retry: Length, max_failures: int | None, max_run_time: Length | None
    ):
        if concurrency < 1:
            raise ValueError(f"concurrency: {concurrency}; use 1 or more")
        if max_failures is not None and max_failures < 1:
            raise ValueError(f"max_failures: {max_failures}; use 1 or more, or None for no limit")
        self.concurrency = concurrency
        self.max_failures = max_failures
        self.max_run_time = max_run_time
        self._retry_ms = ms_of(retry, "retry")

    def is_last(self, held: Attempt) -> bool:
        """Return whether this is the last attempt."""
        return self.max_failures is not None and held.failures + 1 >= self.max_failures

    def retry_pause_ms(self, held: Attempt, most_ms: int) -> int:
        """Return the pause before the next attempt if this one fails: half of its limit, or more.

        Args:
            most_ms: the longest pause, unless `retry` is longer.
        """
        limit_ms = min(self._retry_ms << min(held.failures, 20), max(most_ms, self._retry_ms))
        # It differs between jobs, and is the same in each run of a test.
        return random.Random(f"{held} {held.attempt}").randint((limit_ms + 1) // 2, limit_ms)


class AttemptService(Service):
    """Calls handlers with jobs or tasks, several at a time.

    Args:
        connection: of the client.
        name: name in logs.
    """

    # How long a suspect waits for the other attempts, and how long it keeps new ones away; None: unlimited.
    _SUSPECT_WAIT_S: ClassVar[float | None] = None
    _SUSPECT_ALONE_S: ClassVar[float | None] = None

    def __init__(self, connection: Connection, name: str, limits: AttemptLimits):
        super().__init__(connection, name, max_run_time=limits.max_run_time)
        self._limits = limits
        # No new work is requested until these are done: one for each attempt that may be a suspect.
        self._suspicions: set[asyncio.Future[None]] = set()
        # The one of the last suspect that was to run alone.
        self._alone: asyncio.Future[None] | None = None

    def _start_attempt(self, held: Attempt, handler: Handler[Any]) -> asyncio.Task[None]:
        """Start a task for an attempt."""
        if self._limits.concurrency == 1 or not self._may_be_suspect(held):
            return self._start_call(self._attempt(held, handler, None))
        suspicion = asyncio.get_running_loop().create_future()
        self._suspicions.add(suspicion)
        suspicion.add_done_callback(self._suspicions.discard)
        task = self._start_call(self._attempt(held, handler, suspicion))
        task.add_done_callback(lambda _: suspicion.cancel())
        return task

    async def _attempt(
        self, held: Attempt, handler: Handler[Any], suspicion: asyncio.Future[None] | None
    ) -> None:
        """Call a handler, and finish or release the job or task."""
        try:
            async with held:
                if suspicion is not None and not await self._may_start(held, suspicion):
                    await held.release()
                    return
                try:
                    if self._has_failed_too_often(held):
                        raise TooManyFailures(
                            f"{held.failures} attempts have failed; there is no further attempt"
                        )
                    if self._max_run_ms is not None and str(held) in self._abandoned.values():
                        # It would block one slot after the other.
                        raise TimeoutError("an earlier attempt still blocks its thread")
                    result = await self._call(handler, held)
                except Exception as error:
                    # The handler may have lost something else.
                    if isinstance(error, LockLost) and held.state == "lost":
                        raise
                    await self._failed(held, error)
                else:
                    await self._succeeded(held, result)
        except LockLost as loss:
            self._lost(held, loss)
        except CoterieError as error:
            LOG.warning("%s could not be finished; there will be another attempt: %s", held, error)

    async def _may_start(self, held: Attempt, suspicion: asyncio.Future[None]) -> bool:
        """Let a suspect wait until it is alone; return False if another one is to run alone first."""
        try:
            is_suspect = not self._has_failed_too_often(held) and await self._is_suspect(held)
        except CoterieError:
            is_suspect = False
        if not is_suspect:
            suspicion.cancel()
            return True
        if self._alone is not None and not self._alone.done():
            # If it waited here, it would fail again with the other one.
            return False
        self._alone = suspicion
        LOG.warning("%s runs alone, because the worker of its last attempt has disappeared", held)
        if self._SUSPECT_ALONE_S is not None:
            asyncio.get_running_loop().call_later(self._SUSPECT_ALONE_S, suspicion.cancel)
        if others := self._calls - {asyncio.current_task()}:
            _, running = await asyncio.wait(others, timeout=self._SUSPECT_WAIT_S)
            if running:
                # It cannot be alone.
                suspicion.cancel()
        return True

    async def _raise_if_blocked(self) -> None:
        """Raise `RuntimeError` if all slots stay taken by threads that have exceeded `max_run_time`."""
        if self._max_run_ms is None or len(self._abandoned) < self._limits.concurrency:
            return
        await first_of(self._abandoned, BLOCKED_S)
        if len(self._abandoned) >= self._limits.concurrency:
            blocked = ", ".join(self._abandoned.values())
            text = f"the {self._name} cannot continue: all its threads are blocked ({blocked}); restart the process"
            # The program may not await `run` for a long time.
            LOG.error("%s", text)
            raise RuntimeError(text)

    def _has_failed_too_often(self, held: Attempt) -> bool:
        """Whether too many attempts have failed. They may have killed their workers."""
        most = self._limits.max_failures
        return most is not None and held.failures >= most

    def _log_failure(self, held: Attempt, error: Exception, result: str) -> None:
        LOG.error("%s failed at attempt %d; %s", held, held.attempt, result, exc_info=error)

    def _may_be_suspect(self, held: Any) -> bool:
        """Whether `_is_suspect` has to be asked."""
        raise NotImplementedError

    async def _is_suspect(self, held: Any) -> bool:
        """Ask the cluster whether it has to run alone."""
        raise NotImplementedError

    async def _succeeded(self, held: Any, result: Any) -> None:
        """Note that the handler of the current task has returned. The task finishes the attempt next."""

    async def _failed(self, held: Any, error: Exception) -> None:
        """Log a failed attempt, and release it unless the handler has."""
        raise NotImplementedError

    def _lost(self, held: Any, loss: LockLost) -> None:
        """Handle a loss before the end of the attempt."""
        raise NotImplementedError
