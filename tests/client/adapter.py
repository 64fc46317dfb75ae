"""Use both clients with the same test code.

`either_client` returns a client with the methods of the asyncio client. Those of a Client run in threads.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Any

from coterie.client.aio import AsyncClient
from coterie.client.sync.client import Client

# They send no requests, and are not awaited.
MAKERS = frozenset(
    {
        "candidate",
        "claim",
        "ensure_held",
        "election",
        "fifo",
        "lock",
        "locks",
        "place",
        "pool",
        "resource",
        "room",
        "runner",
        "schedule",
        "semaphore",
        "session",
        "stop",
        "task",
        "tube",
        "turn",
        "worker",
    }
)


class AsyncAdapter:
    """An object of the sync client with the interface of the asyncio client."""

    def __init__(self, sync_object: Any):
        self._wrapped = sync_object

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._wrapped, name)
        if not callable(found):
            return wrapped(found)
        if name in {"watch", "observe"}:
            return lambda *args, **kwargs: each(found, *args, **kwargs)
        if name in MAKERS:
            return lambda *args, **kwargs: wrapped(found(*args, **kwargs))

        async def call(*args: Any, **kwargs: Any) -> Any:
            return wrapped(await asyncio.to_thread(found, *args, **kwargs))

        return call

    async def __aenter__(self) -> AsyncAdapter:
        return AsyncAdapter(await asyncio.to_thread(self._wrapped.__enter__))

    async def __aexit__(self, *left: Any) -> None:
        await asyncio.to_thread(self._wrapped.__exit__, *left)


def wrapped(found: Any) -> Any:
    """Wrap the result of a method of the sync client."""
    if isinstance(found, list):
        return [wrapped(each) for each in found]
    return (
        AsyncAdapter(found) if type(found).__module__.startswith("coterie.client.sync") else found
    )


async def each(watch: Callable[..., Any], *args: Any, **kwargs: Any) -> AsyncIterator[Any]:
    """Yield the items of a generator, each from a thread."""
    items, end = watch(*args, **kwargs), object()
    try:
        while (item := await asyncio.to_thread(next, items, end)) is not end:
            yield item
    finally:
        await asyncio.to_thread(items.close)


def either_client(variant: str, endpoint: str, **settings: Any) -> Any:
    """Return a client: "asyncio" or "sync"."""
    if variant == "asyncio":
        return AsyncClient(endpoint, **settings)
    return AsyncAdapter(Client(endpoint, **settings))
