"""Run the plain functions of a service outside of its event loop."""

from __future__ import annotations

import asyncio
import queue
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TypeAlias

Action: TypeAlias = Callable[[], object]
Spawn: TypeAlias = Callable[[Action], object]


class Threads:
    """A pool of threads for one event loop.

    The threads are daemons. With a ThreadPoolExecutor, the process could not exit while a function hangs.

    Args:
        name: name of the threads.
        spawn: starts a function in a greenlet, which then replaces the thread.
    """

    def __init__(self, name: str, spawn: Spawn | None):
        self._name = name
        self._spawn = spawn
        self._loop = asyncio.get_running_loop()
        # The class is looked up now, because gevent may have replaced it since the import.
        self._waiting: queue.SimpleQueue[Action | None] = queue.SimpleQueue()
        self._ended: deque[Action] = deque()
        self._is_loop_woken = False
        self._idle = 0

    def start(self, function: Action, on_end: Action) -> None:
        """Call `function` in an idle or a new thread, and then `on_end` in the event loop.

        Raises:
            RuntimeError: no more threads can be started.
        """
        run = partial(self._run, function, on_end)
        if self._spawn is not None:
            self._spawn(run)
            return
        if self._idle:
            self._idle -= 1
        else:
            threading.Thread(target=self._serve, name=self._name, daemon=True).start()
        self._waiting.put(run)

    async def call(self, function: Action) -> None:
        """Call `function` in a thread; return at its end, or raise its exception."""
        ended, errors = asyncio.Event(), []

        def run() -> None:
            try:
                function()
            except BaseException as error:  # noqa: BLE001 - the caller gets it
                errors.append(error)

        self.start(run, ended.set)
        await ended.wait()
        if errors:
            raise errors[0]

    def close(self) -> None:
        """End each thread when it is idle."""
        self._waiting.put(None)

    def _serve(self) -> None:
        while (run := self._waiting.get()) is not None:
            run()
            del run
        # For the next thread.
        self._waiting.put(None)

    def _run(self, function: Action, on_end: Action) -> None:
        function()
        self._ended.append(on_end)
        # Waking the loop costs more than a short function, so functions that end together wake it once.
        if not self._is_loop_woken:
            self._is_loop_woken = True
            # The loop may have been closed while the function was running.
            with suppress(RuntimeError):
                self._loop.call_soon_threadsafe(self._complete)

    def _complete(self) -> None:
        self._is_loop_woken = False
        while self._ended:
            self._ended.popleft()()
            self._idle += 1
