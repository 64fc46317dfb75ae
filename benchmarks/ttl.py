"""The time from the last renewal of a session until its end.

It is measured by a client on the same machine. A session holds a lock, another one waits for it,
and the first one is renewed a few times and then no more. The waiter is granted the lock when the
TTL has passed:

    sent ── accepted ── response ──────── TTL since accepted ── expired ── granted
      │                     └───────────────── since_told_ms ──────────────────┘
      └──────── since_sent_ms: never below the TTL ────────────────────────────┘
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Sequence
from dataclasses import dataclass

from benchmarks import figures
from benchmarks.contenders import NODES, Contender
from benchmarks.dialects import DIALECTS
from benchmarks.exchange import request
from benchmarks.failover import Channel

SESSIONS = 400
TTLS_MS = (1_000, 1_500, 2_000, 3_000, 5_000)
RENEWALS_MAX = 3
# The first requests are spread over this time, or sent together.
SPREAD_S = 5.0
WAIT = b"60s"
ANSWER_S = 90.0
KINDS = ("one by one", "all at once")


class Unexpected(Exception):
    """A healthy cluster would have sent another response; the message has the response."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Ending:
    """A session that was not renewed any more.

    Attributes:
        kind: of KINDS.
        since_sent_ms: from sending the last renewal until the waiter's grant.
        since_told_ms: from the response to the renewal.
    """

    kind: str
    ttl_ms: int
    renewals: int
    since_sent_ms: float
    since_told_ms: float

    @property
    def is_early(self) -> bool:
        """Return whether the session ended before its TTL, which is an error."""
        return self.since_sent_ms < self.ttl_ms


def measure(contender: Contender, rng: random.Random, *, sessions: int = SESSIONS) -> list[Ending]:
    """Let sessions with several TTLs expire, then sessions with the same TTL together.

    Raises:
        Unsettled: the cluster was not stable.
        Unexpected, NoAnswer: a request failed.
    """
    contender.settled()
    return asyncio.run(_measure(contender.ports, rng, sessions))


async def _measure(ports: Sequence[int], rng: random.Random, sessions: int) -> list[Ending]:
    endings: list[Ending] = []
    for kind in KINDS:
        is_spread = kind == KINDS[0]
        plans = [
            _Plan(
                name=f"ttl-{rng.getrandbits(64):x}",
                holder_port=ports[number % NODES],
                waiter_port=ports[rng.randrange(NODES)],
                ttl_ms=rng.choice(TTLS_MS) if is_spread else TTLS_MS[2],
                begins_s=rng.uniform(0.0, SPREAD_S) if is_spread else 0.0,
                pauses=[
                    rng.uniform(0.2, 0.6)
                    for _ in range(rng.randrange(RENEWALS_MAX + 1) if is_spread else 1)
                ],
            )
            for number in range(sessions)
        ]
        # Renew them together, so that they expire together.
        together = asyncio.Barrier(sessions) if not is_spread else None
        endings += await asyncio.gather(*(_ending(kind, plan, together) for plan in plans))
    return endings


@dataclass(frozen=True, slots=True, kw_only=True)
class _Plan:
    """`pauses`: time before each renewal, as a fraction of the TTL."""

    name: str
    holder_port: int
    waiter_port: int
    ttl_ms: int
    begins_s: float
    pauses: Sequence[float]


async def _ending(kind: str, plan: _Plan, together: asyncio.Barrier | None) -> Ending:
    dialect, loop = DIALECTS["coterie"], asyncio.get_running_loop()
    await asyncio.sleep(plan.begins_s)
    _, holder = await loop.create_connection(Channel, "127.0.0.1", plan.holder_port)
    _, waiter = await loop.create_connection(Channel, "127.0.0.1", plan.waiter_port)
    try:
        waiting = await _opened(waiter, 600_000)
        if together is not None:
            await together.wait()
        sent_s = loop.time()
        session = await _opened(holder, plan.ttl_ms)
        responded_s = loop.time()
        status, body = await holder.exchange(dialect.acquire(session, plan.name), ANSWER_S)
        if dialect.granted(status, body) is None:
            raise Unexpected(f"{status} {body!r}")
        acquire_body = b'{"session":"%b","wait":"%b"}' % (waiting.encode(), WAIT)
        path = f"/v1/locks/{plan.name}/acquire"
        grant = asyncio.create_task(waiter.exchange(request("POST", path, acquire_body), ANSWER_S))
        for pause in plan.pauses:
            await asyncio.sleep(pause * plan.ttl_ms / 1_000)
            began_s = loop.time()
            status, body = await holder.exchange(dialect.renew(session), ANSWER_S)
            if not dialect.renewed(status, body):
                raise Unexpected(f"{status} {body!r}")
            sent_s, responded_s = began_s, loop.time()
        status, body = await grant
        granted_s = loop.time()
        if dialect.granted(status, body) is None:
            raise Unexpected(f"{status} {body!r}")
        await waiter.exchange(dialect.close(waiting), ANSWER_S)
    finally:
        holder.close()
        waiter.close()
    return Ending(
        kind=kind,
        ttl_ms=plan.ttl_ms,
        renewals=len(plan.pauses),
        since_sent_ms=(granted_s - sent_s) * 1_000,
        since_told_ms=(granted_s - responded_s) * 1_000,
    )


async def _opened(channel: Channel, ttl_ms: int) -> str:
    dialect = DIALECTS["coterie"]
    status, body = await channel.exchange(dialect.open(ttl_ms), ANSWER_S)
    session = dialect.opened(status, body)
    if session is None:
        raise Unexpected(f"{status} {body!r}")
    return session


def report(endings: Sequence[Ending]) -> str:
    """Return the table."""
    rows = []
    for kind in KINDS:
        these = [ending for ending in endings if ending.kind == kind]
        for field_name, meaning in (
            ("since_sent_ms", "since the last renewal was sent"),
            ("since_told_ms", "since its answer was here"),
        ):
            late = sorted(getattr(ending, field_name) - ending.ttl_ms for ending in these)
            if late:
                shares = (figures.percentile(late, share) for share in (0.5, 0.9, 0.99))
                early = sum(ending.is_early for ending in these)
                spread = [f"{value:.1f}" for value in (late[0], *shares, late[-1])]
                rows.append([f"{kind}: {meaning}", str(len(late)), str(early), *spread])
    head = ("waiter's grant after the TTL, ms", "sessions", "early", "min", *_SPREAD)
    return figures.table(head, rows)


_SPREAD = ("p50", "p90", "p99", "max")
