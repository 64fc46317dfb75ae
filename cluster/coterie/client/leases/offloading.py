"""Notice when a coroutine stops waiting for a thread, as in a cancelled `asyncio.to_thread`.

The thread continues, so the work of the coroutine's function, or of its lock's block, is still in progress. Neither asyncio nor anyio
has a public way from a task to the threads that it waits for. So this module wraps the two methods that start
such threads: `run_in_executor` of the event loop, and `run_sync_in_worker_thread` of anyio. The wrappers
change nothing for code outside of such blocks, and of the functions of workers, runners and elections.
"""

from __future__ import annotations

import asyncio
import importlib
import sys
from collections.abc import Awaitable, Callable
from concurrent.futures import Executor, Future
from contextlib import AbstractContextManager, nullcontext, suppress
from contextvars import ContextVar
from functools import cache, partial
from typing import Any, cast
from weakref import ref

from coterie.client.rpc.function_call import current_call

# Weak, because the tasks that a block starts inherit this variable, and can outlast the block.
_BLOCKS: ContextVar[tuple[ref[BlockThreads], ...]] = ContextVar("blocks", default=())


class BlockThreads:
    """The work that the current task and its new subtasks pass to threads, while this object exists."""

    def __init__(self) -> None:
        follow_threads(asyncio.get_running_loop())
        # For each one, whether its wait was cancelled.
        self.work: dict[Future[Any], bool] = {}
        _BLOCKS.set((*map(ref, _blocks()), ref(self)))

    def left(self, *, has_failed: bool) -> list[Future[Any]]:
        """Return the work that a block has to wait for. Without an error, work that has its waiter is meant to continue."""
        found = self.work.copy().items()
        return [each for each, is_left in found if (is_left or has_failed) and not each.done()]


def shielded() -> AbstractContextManager[object]:
    """Return a context in which anyio cancels nothing. Otherwise, it would cancel each new wait at once."""
    anyio = sys.modules.get("anyio")
    return nullcontext() if anyio is None else cast("Any", anyio.CancelScope(shield=True))


def _blocks() -> list[BlockThreads]:
    return [block for each in _BLOCKS.get() if (block := each()) is not None]


def _followed(work: Future[Any]) -> Future[Any]:
    for each in _blocks():
        each.work[work] = False
        work.add_done_callback(each.work.pop)
    return work


def follow_threads(loop: Any) -> None:
    """Install the wrappers for an event loop, unless it has them. anyio gets one only if it is imported."""
    if getattr(loop.run_in_executor, "func", None) is not _run_in_executor:
        loop.run_in_executor = partial(_run_in_executor, loop, loop.run_in_executor)
        if "anyio" in sys.modules:
            _follow_anyio()


def _run_in_executor(
    loop: asyncio.AbstractEventLoop,
    original: Callable[..., asyncio.Future[Any]],
    executor: Executor | None,
    func: Callable[..., Any],
    *args: object,
) -> asyncio.Future[Any]:
    if current_call() is None and not _blocks():
        return original(executor, func, *args)
    if executor is None:
        work: Future[Any] = Future()
        waiter = original(None, partial(_run_as, work, func), *args)
        _followed(work)
    else:
        # The executor may pickle the function.
        work = _followed(executor.submit(func, *args))
        waiter = asyncio.wrap_future(work, loop=loop)
    waiter.add_done_callback(lambda _: _on_cancelled(work) if waiter.cancelled() else None)
    return waiter


@cache
def _follow_anyio() -> None:
    # Its public function can be imported by name, so a wrapper of that would miss calls.
    with suppress(ImportError, AttributeError):
        backend = importlib.import_module("anyio._backends._asyncio").AsyncIOBackend
        backend.run_sync_in_worker_thread = staticmethod(
            partial(_run_in_anyio, backend.run_sync_in_worker_thread)
        )


async def _run_in_anyio(
    original: Callable[..., Awaitable[Any]], func: Callable[..., Any], *args: Any, **options: Any
) -> Any:
    if current_call() is None and not _blocks():
        return await original(func, *args, **options)
    work = _followed(Future())
    try:
        return await original(partial(_run_as, work, func), *args, **options)
    except BaseException:
        # This also ends work that has not reached a thread.
        _on_cancelled(work)
        raise


def _run_as(work: Future[Any], func: Callable[..., Any], *args: object) -> Any:
    """Call a function unless `work` is cancelled, and complete `work` at its end."""
    if not work.set_running_or_notify_cancel():
        return None
    try:
        return func(*args)
    finally:
        work.set_result(None)


def _on_cancelled(work: Future[Any]) -> None:
    if work.cancel() or work.done():
        return
    for each in _blocks():
        if work in each.work:
            each.work[work] = True
    if (call := current_call()) is not None:
        call.on_cancelled_wait(work)
