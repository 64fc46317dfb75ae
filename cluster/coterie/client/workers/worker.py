"""Workers: reserve jobs, and call a function with each.

async def send(job):
mail(job.body)                       # returns: done; raises: retried later

worker = client.worker("mail", handle=send, concurrency=4)
await worker.run()                       # until cancelled or `stop`
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, Literal, TypeAlias

from coterie.api.schema.durations import Length, roughly
from coterie.client.jobs import Job, release_all, reserve
from coterie.client.leases.renewer import call_safely
from coterie.client.rpc import operations
from coterie.client.rpc.connection import LOG, Connection
from coterie.client.workers.attempts import CRASHES, AttemptLimits, AttemptService, TooManyFailures
from coterie.client.workers.service import GRACE, Handler, checked, first_of
from coterie.errors import CoterieError, LockLost, Refused

# How long one request of a worker waits for jobs. The next one may go to another node.
RESERVE_WAIT_MS = 10_000
PAUSE_MS = 500
RETRY_MS_MAX = 3_600_000

Verdict: TypeAlias = Literal["release", "bury"]
OnError: TypeAlias = Verdict | Callable[[Job, Exception], Verdict]


class Worker(AttemptService):
    """Reserves jobs, and calls a handler with each.

    Examples:
        >>> async def send(job):
        ...     print(job.body)
        ...     worker.stop()
        >>> put = await client.tube("mail").put("welcome")
        >>> worker = client.worker("mail", handle=send, concurrency=4)
        >>> await worker.run()
        welcome
    """

    def __init__(
        self,
        connection: Connection,
        tubes: tuple[str, ...],
        limits: AttemptLimits,
        handle: Handler[Job],
        on_error: OnError,
        on_lost: Callable[[Job], object] | None,
    ):
        if not tubes:
            raise ValueError("name at least one tube")
        super().__init__(connection, f"worker of {', '.join(tubes)}", limits)
        self._tubes = tubes
        self._handle = checked(handle)
        self._on_error = on_error
        self._on_lost = on_lost

    async def run(self, *, signals: bool | None = None, grace: Length = GRACE) -> None:
        """Process jobs until `stop`, SIGTERM or SIGINT, then finish the jobs in progress.

        If this task is cancelled, the handlers are cancelled as well, and their jobs are released.

        Args:
            signals: stop on SIGTERM and SIGINT, unless the program handles them itself; by default, only
                if this is the main program, not a background task. A second signal ends the grace time.
            grace: time that handlers have after a signal or `client.close()`, before their jobs are
                released.

        Raises:
            Refused: the cluster has refused a request for good.
            RuntimeError: all threads are blocked although `max_run_time` has passed, or an earlier `run`
                was stopped.

        Examples:
            >>> async def send(job):
            ...     print(job.body)
            ...     worker.stop()
            >>> put = await client.tube("mail").put("welcome")
            >>> worker = client.worker("mail", handle=send, concurrency=4)
            >>> await worker.run()
            welcome
        """
        async with self._running(signals, grace):
            while not self._stopping.is_set():
                await self._unless_stopping(self._update())
            await self._finish_calls()

    async def _update(self) -> None:
        """Start jobs, or wait until that may be possible."""
        await self._raise_if_blocked()
        free = self._limits.concurrency - len(self._busy)
        if self._suspicions or free <= 0:
            await first_of(self._suspicions or self._busy)
        else:
            # The next job is probably a suspect too.
            limit, self._alone = free if self._alone is None else 1, None
            await self._reserve(limit)

    async def _reserve(self, limit: int) -> None:
        """Wait for jobs, and start their handlers."""
        try:
            jobs = await reserve(
                self._connection, self._tubes, wait=RESERVE_WAIT_MS / 1_000, limit=limit
            )
        except CoterieError as error:
            if isinstance(error, Refused) and not error.retryable:
                raise
            self._log_outage(error)
            await asyncio.sleep(PAUSE_MS / 1_000)
            return
        self._log_recovery()
        for job in jobs:
            task = self._start_attempt(job, self._handle)
            task.add_done_callback(partial(self._release_unstarted, job))

    def _release_unstarted(self, job: Job, task: asyncio.Task[None]) -> None:
        """Release the job of a task that was cancelled before it started."""
        if task.cancelled() and job.state in {"held", "grace"}:
            releasing = release_all(self._connection, [(job.id, job.token)])
            self._connection.in_background(releasing)

    def _has_failed_too_often(self, held: Any) -> bool:
        # The cluster moves a job with a dead letter in time.
        return held.dead_letter is None and super()._has_failed_too_often(held)

    def _may_be_suspect(self, held: Job) -> bool:
        # Not after the first failure, if possible: most workers disappear for other reasons.
        limit = self._limits.max_failures if held.dead_letter is None else held.dead_letter["after"]
        return held.failures >= (1 if limit == 2 else 2)

    async def _is_suspect(self, held: Job) -> bool:
        error = (await self._connection.call(operations.get_job(held.id))).body["last_error"]
        return error is not None and error["type"] in CRASHES

    def _lost(self, held: Job, loss: LockLost) -> None:
        if self._on_lost is not None:
            loop = asyncio.get_running_loop()
            call_safely(loop, f"on_lost of {held}", self._on_lost, held)

    async def _failed(self, held: Job, error: Exception) -> None:
        verdict, letter = self._verdict(held, error), held.dead_letter
        failures, pause_ms = held.failures + 1, self._limits.retry_pause_ms(held, RETRY_MS_MAX)
        if held.state == "free":
            self._log_failure(held, error, "its handler had ended the job")
        elif isinstance(error, TooManyFailures):
            self._log_failure(held, error, "buried")
            # Without an error, so that the job keeps that of its last attempt.
            await held.bury()
        elif verdict == "bury" or (letter is None and self._limits.is_last(held)):
            result = "buried" if verdict == "bury" else f"buried after {failures} failures"
            self._log_failure(held, error, result)
            await held.bury(error=error)
        else:
            result = f"retried in {roughly(pause_ms)}"
            if letter is not None and failures >= letter["after"]:
                result = f"moved to {letter['tube']} after {failures} failures"
            self._log_failure(held, error, result)
            await held.release(delay=pause_ms / 1_000, error=error)

    def _verdict(self, job: Job, error: Exception) -> Verdict:
        if isinstance(self._on_error, str):
            return self._on_error
        try:
            return self._on_error(job, error)
        except Exception as raised:  # noqa: BLE001 - callbacks may raise anything
            LOG.error("on_error raised for job %s", job.id, exc_info=raised)
            return "release"
