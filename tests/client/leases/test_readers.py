"""Readers and writers among the tasks and threads of one session."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from contextvars import copy_context

import pytest

from coterie import AsyncClient, AsyncLock, AsyncSession, Client, LockHeld, LockLost
from coterie.errors import NotReentrant
from coterie.testing.served_node import ServedNode
from tests.polling import until


@pytest.fixture
async def client(served: ServedNode) -> AsyncIterator[AsyncClient]:
    """A client."""
    async with AsyncClient(served.endpoint) as client:
        yield client


@pytest.fixture
async def session(client: AsyncClient) -> AsyncSession:
    """A session."""
    return await client.session(owner="process").open()


async def reader(session: AsyncSession, wait: float = 30) -> AsyncLock:
    """Acquire the shared lock in another task."""
    return await asyncio.create_task(session.lock("prices", shared=True, wait=wait).acquire())


async def test_each_reader_has_its_own_grant(client: AsyncClient, session: AsyncSession) -> None:
    """Readers that start together, and a later one; none of them may wait."""
    readers = [*await asyncio.gather(*(reader(session, 0) for _ in range(10)))]
    readers.append(await reader(session, 0))
    for each in readers:
        assert (await client.check("prices", token := each.token)).valid
        await each.release()
        assert not (await client.check("prices", token)).valid


@pytest.mark.parametrize("order", [1, -1])
async def test_a_nested_reader_does_not_wait_behind_a_writer(
    served: ServedNode, client: AsyncClient, session: AsyncSession, order: int
) -> None:
    lock = session.lock("prices", shared=True)
    outer = await lock.acquire()
    writing = asyncio.create_task(client.lock("prices").acquire())
    await until(lambda: served.node.machine.core.parked)
    for each in [outer, await lock.acquire()][::order]:
        assert await each.check()
        await each.release()
    assert await writing


async def test_the_delay_of_a_nested_release_is_kept(
    client: AsyncClient, session: AsyncSession
) -> None:
    lock = session.lock("prices", shared=True)
    outer, inner = await lock.acquire(), await lock.acquire()
    with pytest.raises(ValueError, match="to 30d"):
        await inner.release(after="31d")
    await inner.release(after="1h")
    await outer.release()
    assert not await client.lock("prices").acquire(blocking=False)


async def test_nested_readers_are_revoked_together(
    client: AsyncClient, session: AsyncSession
) -> None:
    lock = session.lock("prices", shared=True)
    readers = [await lock.acquire(), await lock.acquire()]
    await client.revoke("prices")
    await until(lambda: all(each.state == "lost" for each in readers))
    with pytest.raises(NotReentrant):
        await lock.acquire()
    for each in readers:
        assert (await lock.show()).holders
        with pytest.raises(LockLost):
            await each.release()
    assert await session.lock("prices").acquire()


@pytest.mark.parametrize("is_own", [True, False])
async def test_new_readers_wait_behind_a_writer(
    served: ServedNode, client: AsyncClient, session: AsyncSession, is_own: bool
) -> None:
    """The writer belongs to the same session, or to another one."""
    first = await reader(session)
    writer = (session if is_own else await client.session().open()).lock("prices")
    writing = asyncio.create_task(writer.acquire())
    await until(lambda: served.node.machine.core.parked)
    late = asyncio.create_task(reader(session))
    with pytest.raises(LockHeld):
        await reader(session, 0)
    await first.release()
    token = (await writing).token
    assert not late.done()
    await writer.release()
    assert (await late).token > token


async def test_readers_continue_if_the_writer_gives_up(
    served: ServedNode, client: AsyncClient, session: AsyncSession
) -> None:
    """The first reader never leaves."""
    first = await reader(session)
    writing = asyncio.create_task((await client.session().open()).lock("prices").acquire())
    await until(lambda: served.node.machine.core.parked)
    late = asyncio.create_task(reader(session))
    with pytest.raises(LockHeld):
        await reader(session, 0)
    writing.cancel()
    assert (await late).token > first.token


@pytest.mark.parametrize("force", [False, True])
async def test_a_revocation_reaches_all_readers(
    client: AsyncClient, session: AsyncSession, force: bool
) -> None:
    """A new reader does not get the revoked grant."""
    readers = [await reader(session) for _ in range(3)]
    token = readers[-1].token
    await client.revoke("prices", force=force)
    await until(lambda: all(each.state == "lost" for each in readers))
    late = asyncio.create_task(reader(session))
    for each in readers:
        assert (await client.check("prices", token)).valid != force
        with pytest.raises(LockLost):
            await each.release()
    assert (await late).token > token


@pytest.mark.parametrize("shared", [False, True])
async def test_a_thread_cannot_acquire_its_own_lock(served: ServedNode, shared: bool) -> None:
    """It would wait for itself."""

    def twice() -> None:
        with Client(served.endpoint) as client, client.session() as session:
            lock = session.lock("prices", shared=shared, wait="1s")
            with lock:
                for again in (session.lock("prices"), session.locks("a", "prices")):
                    with pytest.raises(NotReentrant, match="this thread already holds the lock"):
                        again.acquire()
                    with pytest.raises(LockHeld):
                        again.acquire(0)

    await asyncio.to_thread(twice)


async def test_a_loss_cancels_all_readers_of_one_object(client: AsyncClient) -> None:
    lock, inside = client.lock("prices", shared=True), []

    async def read() -> None:
        async with lock as own:
            inside.append(own)
            await asyncio.Event().wait()

    readers = [asyncio.create_task(read()) for _ in range(3)]
    await until(lambda: len(inside) == 3)
    assert len(set(inside)) == 3
    await client.revoke("prices")
    errors = await asyncio.gather(*readers, return_exceptions=True)
    assert [type(error) for error in errors] == [LockLost] * 3


async def test_a_thread_releases_only_its_own_use_of_one_object(served: ServedNode) -> None:
    """A reader stays inside while another one comes and goes."""

    def read() -> None:
        with Client(served.endpoint) as client, ThreadPoolExecutor(1) as other:
            lock = client.lock("prices", shared=True)

            def visit() -> None:
                with lock:
                    pass

            with lock:
                for _ in range(2):
                    other.submit(visit).result()
                    with client.session() as writer, pytest.raises(LockHeld):
                        writer.lock("prices", wait=0.3).acquire()
                    assert lock.check()
            assert not lock.show().holders

    await asyncio.to_thread(read)


async def test_a_refusal_behind_a_waiting_task_names_the_holder(
    served: ServedNode, client: AsyncClient
) -> None:
    """The first task of the session only waits, so it is not the holder."""
    async with client.session() as other, other.lock("prices", note="import") as held:
        first = asyncio.create_task(client.lock("prices").acquire())
        await until(lambda: served.node.machine.core.parked)
        with pytest.raises(LockHeld, match=f"held by session {other.id}") as caught:
            await client.lock("prices", wait=0).acquire()
        refusal = caught.value
        assert (refusal.holder, refusal.holder_token) == (other.id, held.token)
        assert refusal.holder_note == "import"
    await first


async def test_a_reused_thread_waits_for_the_lock_of_its_earlier_call(served: ServedNode) -> None:
    """Web frameworks enter and leave a `with` block in pool threads, with a context for each call."""

    def serve() -> None:
        with Client(served.endpoint) as client:
            lock = client.lock("prices", wait=0)
            # The program has used a lock at its start.
            with lock:
                pass
            with ExitStack() as request:
                copy_context().run(request.enter_context, lock)
                second = copy_context()
                second.run(request.enter_context, client.lock("rates"))
                with pytest.raises(LockHeld):
                    second.run(lock.acquire, "10ms")

    await asyncio.to_thread(serve)
