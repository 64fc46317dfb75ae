"""A waiter of each kind, and the client that blocks it."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any

from coterie.client.aio import AsyncClient

HELD: dict[str, Callable[[Any], Any]] = {
    "lock": lambda session: session.lock("lock"),
    "locks": lambda session: session.locks("a", "b"),
    "semaphore": lambda session: session.semaphore("semaphore"),
    "claim": lambda session: session.claim("resource"),
    "election": lambda session: session.candidate("group"),
}
KINDS = [*HELD, "turn", "reserve", "revoke"]

Action = Callable[[], Coroutine[Any, Any, Any]]


@contextlib.asynccontextmanager
async def blocked(kind: str, near: AsyncClient, far: Any) -> AsyncIterator[tuple[Action, Action]]:
    """Yield a function that waits with `far`, and one that ends the wait with a true result."""
    async with near.session(ttl="1m") as other, far.session(ttl="1m") as session:
        if kind in HELD:
            await near.semaphore("semaphore").set_limit(1)
            if kind == "claim":
                await other.issue("resource", "ticket")
            held, wanted = HELD[kind](other), HELD[kind](session)
            await held.acquire()
            yield lambda: wanted.acquire("2h"), held.release
        elif kind == "turn":
            await near.fifo("fifo").create()
            turn = near.fifo("fifo").turn()
            await turn.acquire()
            yield far.fifo("fifo").turn().acquire, turn.release
        elif kind == "reserve":
            yield lambda: far.tube("tube").reserve(wait="2h"), lambda: near.tube("tube").put("job")
        else:
            holder = (await near.open_session(ttl_ms=600_000)).session
            grant = await near.acquire(holder, "revoked")

            async def revoke() -> bool:
                return bool((await far.revoke("revoked", wait_ms=7_200_000)).ended)

            yield revoke, lambda: near.release(holder, "revoked", grant.token)
