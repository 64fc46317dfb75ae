"""The common part of `Worker` and `Runner`: attempts, their failures, and retries."""

from __future__ import annotations

from typing import Any

from coterie.api.schema.durations import Length, ms_of
from coterie.client.leases.held import Attempt
from coterie.client.rpc.connection import LOG
from coterie.client.workers.service import Handler, Service
from coterie.errors import CoterieError, LockLost

MAX_FAILURES = 25


class TooManyFailures(Exception):
    """The handler was not called, because too many attempts have failed."""


class AttemptService(Service):
    """Calls handlers with jobs or tasks, several at a time.

    Args:
        name: name in logs.
        concurrency: number of attempts at the same time.
        retry: pause after the first failure. It doubles with every failure.
        retry_ms_max: the longest pause.
        max_failures: no further attempt after this many failures; None: no limit.
        max_run_time: time limit of an attempt. An attempt that takes longer has failed.
    """

    def __init__(
        self,
        name: str,
        *,
        concurrency: int,
        retry: Length,
        retry_ms_max: int,
        max_failures: int | None,
        max_run_time: Length | None,
    ):
        super().__init__(name, max_run_time=max_run_time)
        if concurrency < 1:
            raise ValueError(f"concurrency: {concurrency}; use 1 or more")
        if max_failures is not None and max_failures < 1:
            raise ValueError(f"max_failures: {max_failures}; use 1 or more, or None for no limit")
        self._concurrency = concurrency
        self._retry_ms = ms_of(retry, "retry")
        self._retry_ms_max = retry_ms_max
        self._max_failures = max_failures

    async def _attempt(self, held: Attempt, handler: Handler[Any]) -> None:
        """Call a handler, and finish or release the job or task."""
        try:
            async with held:
                try:
                    if self._has_failed_too_often(held):
                        raise TooManyFailures(
                            f"{held.failures} attempts have failed; there is no further attempt"
                        )
                    await self._call(handler, held)
                except Exception as error:
                    # The handler may have lost something else.
                    if isinstance(error, LockLost) and held.state == "lost":
                        raise
                    await self._failed(held, error)
        except LockLost as loss:
            self._lost(held, loss)
        except CoterieError as error:
            LOG.warning("%s could not be finished; there will be another attempt: %s", held, error)

    def _has_failed_too_often(self, held: Attempt) -> bool:
        """Whether too many attempts have failed. They may have killed their workers."""
        return self._max_failures is not None and held.failures >= self._max_failures

    def _is_last(self, held: Attempt) -> bool:
        """Whether this is the last attempt."""
        return self._max_failures is not None and held.failures + 1 >= self._max_failures

    def _retry_pause_ms(self, held: Attempt) -> int:
        """Return the pause before the next attempt if this one fails."""
        return min(self._retry_ms << min(held.failures, 20), self._retry_ms_max)

    def _log_failure(self, held: Attempt, error: Exception, result: str) -> None:
        LOG.error("%s failed at attempt %d; %s", held, held.attempt, result, exc_info=error)

    async def _failed(self, held: Any, error: Exception) -> None:
        """Log a failed attempt, and release it unless the handler has."""
        raise NotImplementedError

    def _lost(self, held: Any, loss: LockLost) -> None:
        """Handle a loss before the end of the attempt."""
        raise NotImplementedError
