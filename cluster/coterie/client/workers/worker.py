"""Workers: reserve jobs, and call a function with each.

async def send(job):
mail(job.body)                       # returns: done; raises: retried later

worker = client.worker("mail", handle=send, concurrency=4)
await worker.run()                       # until cancelled or `stop`

A worker has `concurrency` slots, and reserves jobs only for free ones. A slot is free when its handler has
returned, so the delete of a job and the next reservation can be in the same log entry. The worker only reports
the outcome of an attempt; the tube decides about retries.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Literal, TypeAlias

from coterie.api.limits import JOBS_PER_RESERVE_MAX
from coterie.api.schema.durations import Length, roughly
from coterie.client.jobs import AsyncJob, delete_after_loss, release_all, reserve
from coterie.client.leases.held import hold_of
from coterie.client.leases.renewer import call_safely, check_callbacks
from coterie.client.rpc.connection import LOG, Connection
from coterie.client.rpc.deletes import DeleteBatcher
from coterie.client.workers.attempts import AttemptService
from coterie.client.workers.service import GRACE, Handler, checked
from coterie.errors import BadRequest, CoterieError, LockLost, Refused, TooLarge

# How long one request of a worker waits for jobs. The next one may go to another node.
RESERVE_WAIT_MS = 10_000
PAUSE_MS = 500
# How long a busy worker waits for the jobs that it has just started, before it reserves for other slots.
SHORT_JOB_S = 0.001

Verdict: TypeAlias = Literal["release", "fail"]
OnError: TypeAlias = Verdict | Callable[[AsyncJob, Exception], Verdict]


class AsyncWorker(AttemptService):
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
        concurrency: int,
        max_run_time: Length | None,
        handle: Handler[AsyncJob],
        on_error: OnError,
        on_lost: Callable[[AsyncJob], object] | None,
    ):
        check_callbacks(on_error=on_error, on_lost=on_lost)
        if not callable(on_error) and on_error not in {"release", "fail"}:
            raise ValueError(f'on_error: {on_error!r}; use "release", "fail" or a function')
        if not tubes:
            raise ValueError("name at least one tube")
        super().__init__(connection, f"worker of {', '.join(tubes)}", concurrency, max_run_time)
        self._tubes = tubes
        self._handle = checked(handle)
        self._on_error = on_error
        self._on_lost = on_lost
        self._deletes = DeleteBatcher(connection)
        # The calls whose handler has returned, and which wait for the delete of their job.
        self._deleting: set[asyncio.Task[Any]] = set()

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
            await self._unless_stopping(self._start_jobs())
            await self._finish_calls()

    async def _start_jobs(self) -> None:
        """Reserve jobs for the free slots, until the worker is stopped."""
        while not self._stopping.is_set():
            await self._raise_if_blocked()
            if (free := self._free_slots()) > 0:
                await self._reserve(min(free, JOBS_PER_RESERVE_MAX))
            else:
                await self._until_slots_change()

    def _free_slots(self) -> int:
        """Return how many jobs may start. Up to `concurrency` jobs that are being deleted take no slot."""
        concurrency = self._concurrency
        # Callbacks remove the tasks that are done, but only in the next iteration of the loop.
        deleting = sum(not task.done() for task in self._deleting)
        handling = len(self._calls) - len(self._deleting) + len(self._abandoned)
        return concurrency - handling - max(0, deleting - concurrency)

    async def _until_slots_change(self) -> None:
        self._slots_changed.clear()
        await self._slots_changed.wait()

    async def _reserve(self, limit: int) -> None:
        """Wait for jobs, and start their handlers."""
        try:
            jobs = await reserve(
                self._connection,
                self._tubes,
                wait=RESERVE_WAIT_MS / 1_000,
                limit=limit,
                deletes=self._deletes,
            )
        except CoterieError as error:
            if isinstance(error, Refused) and not error.retryable:
                raise
            self._log_outage(error)
            await asyncio.sleep(PAUSE_MS / 1_000)
            return
        self._log_recovery()
        for job in jobs:
            task = self._start_call(self._attempt(job, partial(self._call_once, self._handle, job)))
            task.add_done_callback(partial(self._ended_attempt, job))
        if len(jobs) == limit and (free := self._free_slots()) > 0:
            # Other slots became free during the request. Without this wait, the two groups of slots would
            # take turns for as long as there are jobs, each with its own requests.
            with suppress(TimeoutError):
                async with asyncio.timeout(SHORT_JOB_S):
                    while self._free_slots() < free + limit:
                        await self._until_slots_change()

    async def _succeeded(self, held: AsyncJob, result: Any) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._deleting.add(task)
        self._slots_changed.set()
        if result is not None and held.is_kept and hold_of(held).state in {"held", "grace"}:
            try:
                await held.done(result)
            except (TypeError, ValueError, RecursionError, BadRequest, TooLarge) as error:
                # The work is done, and must not be repeated.
                LOG.error("%s is done, but its result cannot be stored: %s", held, error)

    def _ended_attempt(self, job: AsyncJob, task: asyncio.Task[None]) -> None:
        """Forget a task, and release its job if it was cancelled before it started."""
        self._deleting.discard(task)
        if task.cancelled() and hold_of(job).state in {"held", "grace"}:
            releasing = release_all(self._connection, [(job.id, job.token)])
            self._connection.in_background(releasing)

    async def _lost(self, held: AsyncJob, loss: LockLost, results: list[Any]) -> None:
        if results and await delete_after_loss(held, loss, *results):
            return
        if self._on_lost is not None:
            loop = asyncio.get_running_loop()
            call_safely(loop, f"on_lost of {held}", self._on_lost, held)

    async def _failed(self, held: AsyncJob, error: Exception) -> None:
        end = held.fail if self._verdict(held, error) == "fail" else held.release
        result = "its handler had ended the job"
        try:
            if held.state != "free":
                result = "this could not be reported"
                moved = await end(error=error)
                if moved.state == "failed":
                    result = "given up"
                else:
                    result = f"retried in {roughly(moved.ready_in_ms)}"
        finally:
            self._log_failure(held, error, result)

    def _verdict(self, job: AsyncJob, error: Exception) -> Verdict:
        if isinstance(self._on_error, str):
            return self._on_error
        try:
            return self._on_error(job, error)
        except Exception as raised:  # noqa: BLE001 - callbacks may raise anything
            LOG.error("on_error raised for job %s", job.id, exc_info=raised)
            return "release"
