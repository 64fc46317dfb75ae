"""Retries of tasks: the pause, the limit of failures, and suspects. For jobs, the cluster does all this.

If a process dies, all its attempts fail, and the cluster cannot know which one was the cause. Their tasks
are *suspects*. A suspect runs alone, so that only the guilty one fails again.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from typing import Any

from coterie.api.schema.durations import Length, ms_of
from coterie.client.leases.held import Attempt
from coterie.client.rpc.connection import LOG
from coterie.client.workers.supervisor import first_of
from coterie.errors import CoterieError

MAX_FAILURES = 25
RETRY_MS_MAX = 300_000
# How long a suspect waits for the other attempts, and how long it keeps new ones away. Tasks may run forever.
SUSPECT_WAIT_S = 10.0
SUSPECT_ALONE_S = 60.0


class Retries:
    """When there is another attempt at a task.

    Args:
        retry: pause after the first failure. It doubles with every failure, and has jitter.
        max_failures: no further attempt after this many failures; None: no limit.
    """

    def __init__(self, retry: Length, max_failures: int | None):
        if max_failures is not None and max_failures < 1:
            raise ValueError(f"max_failures: {max_failures}; use 1 or more, or None for no limit")
        self._max_failures = max_failures
        self._retry_ms = ms_of(retry, "retry")

    def is_exhausted(self, failures: int) -> bool:
        """Return whether there is no further attempt after this many failures."""
        return self._max_failures is not None and failures >= self._max_failures

    def pause_ms(self, held: Attempt) -> int:
        """Return the pause before the next attempt if this one fails: half of its limit, or more."""
        limit_ms = min(self._retry_ms << min(held.failures, 20), max(RETRY_MS_MAX, self._retry_ms))
        # It differs between tasks, and is the same in each run of a test.
        return random.Random(f"{held} {held.attempt}").randint((limit_ms + 1) // 2, limit_ms)


class Suspects:
    """Lets one suspect at a time run alone.

    Args:
        attempts: the attempts in progress.

    Attributes:
        suspicions: one for each attempt that may be a suspect. No new task is requested until they are done.
    """

    def __init__(self, attempts: set[asyncio.Task[Any]]):
        self._attempts = attempts
        self.suspicions: set[asyncio.Future[None]] = set()
        # That of the last suspect that was to run alone.
        self._alone: asyncio.Future[None] | None = None

    def suspect(self) -> asyncio.Future[None]:
        """Return a new suspicion. Cancel it at the end of its attempt."""
        suspicion = asyncio.get_running_loop().create_future()
        self.suspicions.add(suspicion)
        suspicion.add_done_callback(self.suspicions.discard)
        return suspicion

    def dismiss(self) -> None:
        """End all suspicions, because the runner takes no more tasks with this session."""
        for suspicion in self.suspicions:
            suspicion.cancel()

    async def may_start(
        self, held: Attempt, suspicion: asyncio.Future[None], check: Callable[[], Awaitable[bool]]
    ) -> bool:
        """Let a suspect wait until it is alone; return False if another one is to run alone first, or after `dismiss`.

        Args:
            check: asks the cluster whether it is a suspect.
        """
        try:
            is_suspect = await check()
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
        asyncio.get_running_loop().call_later(SUSPECT_ALONE_S, suspicion.cancel)
        if others := self._attempts - {asyncio.current_task()}:
            alone = asyncio.gather(*others, return_exceptions=True)
            await first_of({alone, suspicion}, SUSPECT_WAIT_S)
            if suspicion.done():
                return False
            if not alone.done():
                # It cannot be alone.
                suspicion.cancel()
        return True
