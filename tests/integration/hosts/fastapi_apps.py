"""Applications for uvicorn."""

import asyncio
import os
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from typing import Annotated

import anyio
from fastapi import Depends, FastAPI

from coterie import AsyncClient, Client, Lock
from tests.integration.hosts import handlers


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    handle = getattr(handlers, os.environ["HANDLER"])
    async with AsyncClient() as client, anyio.create_task_group() as group:
        group.start_soon(client.worker(os.environ["TUBE"], handle=handle).run)
        yield
        group.cancel_scope.cancel()


working = FastAPI(lifespan=lifespan)
locking = FastAPI()
sync_client = Client()
# Gives each of the test's requests a thread of its own.
together = threading.Barrier(4)


def locked(name: str) -> Iterator[Lock]:
    with sync_client.session() as session, session.lock(name) as lock:
        together.wait()
        yield lock


@locking.get("/{name}")
async def slow(lock: Annotated[Lock, Depends(locked, scope="function")]) -> str:
    await asyncio.sleep(11)
    # A call takes one thread of the pool, and ends the others if they have been idle for 10 s.
    await anyio.to_thread.run_sync(lambda: None)
    await asyncio.sleep(2)
    return lock.state
