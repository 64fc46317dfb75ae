"""Wait for a condition in async tests. Tests of real clusters use `jepsen.progress.until`."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable

DEADLINE_S = 60.0


async def until(condition: Callable[[], object], *, deadline_s: float = DEADLINE_S) -> None:
    """Run the event loop until the condition is true. It may be a coroutine function."""
    async with asyncio.timeout(deadline_s):
        while True:
            result = condition()
            if inspect.iscoroutine(result):
                result = await result
            if result:
                return
            await asyncio.sleep(0.001)
