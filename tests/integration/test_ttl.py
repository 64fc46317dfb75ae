"""Sessions without renewals never end before their TTL, also after leadership transfers.

`benchmarks/ttl.py` measures how late they end.
"""

from __future__ import annotations

import asyncio
import random
from dataclasses import replace
from pathlib import Path

from coterie.client.rpc.requests import path_of
from tests.integration.cluster import NAMES, Cluster, Reply, started
from tests.sessions import Session

SESSIONS = 60
TTLS_MS = (200, 500, 900, 1_500)


async def test_locks_are_not_released_before_the_ttl(tmp_path: Path, rng: random.Random) -> None:
    """With several TTLs and two leadership transfers."""
    async with started(tmp_path / "ttl") as cluster:
        plans = [
            (number, rng.choice(TTLS_MS), rng.randrange(4), rng.sample(NAMES, 2))
            for number in range(SESSIONS)
        ]
        ends = [asyncio.create_task(_ends(cluster, *plan)) for plan in plans]
        for _ in range(2):
            leader = await cluster.leader()
            await cluster.ask(leader, "POST", path_of("cluster", "transfer"), {})
            await cluster.leader()
        lived = await asyncio.gather(*ends)
        await cluster.agree()
    early = [one for one in lived if one is not None and one[1] < one[0]]
    assert not early, f"(TTL, lived) in ms: {early}"
    # On a very slow machine, some sessions expire before they hold a lock.
    assert any(one is not None for one in lived)


async def _ends(
    cluster: Cluster, number: int, ttl_ms: int, renewals: int, nodes: list[str]
) -> tuple[int, float] | None:
    """Return the TTL of a session, and how long it held its lock after its last renewal.

    The time starts when the renewal was sent. It is None if the session never held the lock.
    """
    near, other = nodes
    lock = f"ttl-{number}"
    waiter = await cluster.open_session(other)
    opened = await _asked(
        cluster, near, path_of("sessions"), {"ttl": f"{ttl_ms}ms"}, f"{lock}-open"
    )
    session, sent_s = Session.of(opened.body["session"]), opened.sent_s
    path = path_of("locks", lock, "acquire")
    held = await _asked(cluster, near, path, {"session": session}, f"{lock}-hold")
    if held.status != 200:
        return None
    wanted = {"session": waiter, "wait": "10m"}
    wait = asyncio.create_task(_asked(cluster, other, path, wanted, f"{lock}-wait"))
    for _ in range(renewals):
        renewed = await cluster.ask(
            near, "POST", path_of("sessions", session, "keepalive"), {"session": session}
        )
        if renewed.status == 200:
            sent_s = renewed.sent_s
    granted = await wait
    assert (granted.status, granted.body["session"]) == (200, waiter), granted
    return ttl_ms, (granted.responded_s - sent_s) * 1_000


async def _asked(
    cluster: Cluster, node: str, path: str, body: dict[str, object], key: str
) -> Reply:
    """Repeat a request until it has a definite response; return when it was first sent."""
    first = None
    while True:
        reply = await cluster.ask(node, "POST", path, body, key=key)
        first = first or reply.sent_s
        if reply.status < 500:
            return replace(reply, sent_s=first)
