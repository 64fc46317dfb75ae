"""Sessions of connections."""

from __future__ import annotations

import asyncio

from coterie.fronts.shared.sessions import TTL_MS, SessionKeeper
from coterie.testing.local_node import LocalNode
from tests.fronts.context import context_of
from tests.polling import until


async def test_an_abandoned_session_is_closed() -> None:
    """Its client disconnected while it was being opened."""
    node = LocalNode()
    keeper = SessionKeeper(context_of(node))
    opening = asyncio.create_task(keeper.open("one", lambda: None))
    while not node.taken:
        await asyncio.sleep(0)
    assert opening.cancel()
    await until(lambda: len(node.taken) == 2)
    await until(lambda: not node.in_progress)
    assert len(node.machine.sessions) == 0
    await keeper.stop()


async def test_a_session_is_renewed_until_it_is_closed() -> None:
    """If it ends earlier, its owner is informed once."""
    node = LocalNode()
    keeper = SessionKeeper(context_of(node))
    lost: list[str] = []
    kept = await keeper.open("kept", lambda: lost.append("kept"))
    await keeper.open("gone", lambda: lost.append("gone"))
    node.advance(TTL_MS - 1)
    await keeper.renew()
    node.advance(TTL_MS)
    await keeper.renew()
    assert sorted(lost) == ["gone", "kept"]
    again = await keeper.open("kept", lambda: lost.append("again"))
    assert again != kept
    keeper.close(again)
    await until(lambda: len(node.machine.sessions) == 0)
    await keeper.renew()
    assert len(lost) == 2
    await keeper.stop()
