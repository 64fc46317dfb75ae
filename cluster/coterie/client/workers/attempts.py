"""The common part of `AsyncWorker` and `AsyncRunner`: call a handler, and report the outcome of its attempt."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from coterie.api.schema.durations import Length
from coterie.client.leases.held import Attempt, hold_of
from coterie.client.rpc.connection import LOG, Connection
from coterie.client.workers.service import Handler, Service, first_of
from coterie.errors import CoterieError, LockLost

# How long all slots may be taken by threads that have exceeded `max_run_time`.
BLOCKED_S = 5.0


class AttemptService(Service):
    """Calls handlers with jobs or tasks, several at a time.

    Args:
        connection: the connection of the client.
        name: name in logs.
        concurrency: number of attempts at the same time.
        max_run_time: time limit of an attempt. An attempt that takes longer has failed.
    """

    def __init__(
        self, connection: Connection, name: str, concurrency: int, max_run_time: Length | None
    ):
        if concurrency < 1:
            raise ValueError(f"concurrency: {concurrency}; use 1 or more")
        super().__init__(connection, name, max_run_time=max_run_time)
        self._concurrency = concurrency

    async def _attempt(self, held: Attempt, call: Callable[[], Awaitable[Any]]) -> None:
        """Await a call of a handler, and finish or release the job or task."""
        results = []
        try:
            async with held:
                try:
                    results.append(await call())
                except Exception as error:
                    task, is_lost = asyncio.current_task(), hold_of(held).state == "lost"
                    # The handler may have lost something else.
                    if isinstance(error, LockLost) and is_lost:
                        raise
                    if task is not None and task.cancelling() and not is_lost:
                        LOG.warning(
                            "%s was stopped, so its error is not counted", held, exc_info=error
                        )
                        raise asyncio.CancelledError from error
                    await self._failed(held, error)
                else:
                    await self._succeeded(held, *results)
        except LockLost as loss:
            await self._lost(held, loss, results)
        except CoterieError as error:
            LOG.warning("%s could not be finished; there will be another attempt: %s", held, error)

    async def _call_once(self, handler: Handler[Any], held: Attempt) -> Any:
        """Call a handler, unless an earlier attempt at the same job or task still runs in a thread."""
        if self._max_run_ms is not None and str(held) in self._abandoned.values():
            # It would block one slot after the other.
            raise TimeoutError("an earlier attempt still blocks its thread")
        return await self._call(handler, held)

    async def _raise_if_blocked(self) -> None:
        """Raise `RuntimeError` if all slots stay taken by threads that have exceeded `max_run_time`."""
        if self._max_run_ms is None or len(self._abandoned) < self._concurrency:
            return
        await first_of(self._abandoned, BLOCKED_S)
        if len(self._abandoned) >= self._concurrency:
            blocked = ", ".join(self._abandoned.values())
            text = f"the {self._name} cannot continue: all its threads are blocked ({blocked}); restart the process"
            # The program may not await `run` for a long time.
            LOG.error("%s", text)
            raise RuntimeError(text)

    def _log_failure(self, held: Attempt, error: Exception, result: str) -> None:
        LOG.error("%s failed at attempt %d; %s", held, held.attempt, result, exc_info=error)

    async def _succeeded(self, held: Any, result: Any) -> None:
        """Note that the handler of the current task has returned. The task finishes the attempt next."""

    async def _failed(self, held: Any, error: Exception) -> None:
        """Log a failed attempt, and release it unless the handler has."""
        raise NotImplementedError

    async def _lost(self, held: Any, loss: LockLost, results: list[Any]) -> None:
        """Handle a loss before the end of the attempt. `results` has the result if the handler has returned."""
        raise NotImplementedError
