"""Several streams of the same events, with interruptions, resumes and slow readers.

The load creates events of locks and jobs at a known rate; every stream, and a client that polls
pages, records all events.
"""

from __future__ import annotations

from collections.abc import Coroutine, Iterable, Sequence
from typing import Any, Final
from urllib.parse import quote

from jepsen.arena import Arena
from jepsen.calls import call
from jepsen.checkers.locks import MutualExclusion
from jepsen.checkers.sessions import Sessions
from jepsen.checkers.streams import Streams
from jepsen.clients import Ask, Client, Links
from jepsen.history import Type
from jepsen.verdicts import Checker
from jepsen.workloads.base import RETRY_S, SETTLE_S, KeptSession, Workload, together
from jepsen.workloads.watching import WATCHER, Stream

TTL_MS: Final = 3_000
POLL_LIMIT: Final = 50


class Watch(Workload):
    """Clients that create events, streams of several kinds, and one client that polls."""

    name = "watch"
    clients = 3
    count = 3

    def __init__(self, **options: Any):
        super().__init__(**options)
        self._streams: list[Stream] = []
        self._polled: int | None = None

    def checkers(self) -> Sequence[Checker]:
        return [Streams(), MutualExclusion(), Sessions()]

    def tasks(self, links: Links) -> Iterable[Coroutine[Any, Any, None]]:
        arena = links.arena
        below = [f"/locks/{self.unique(arena)}/", f"/tubes/{self.unique(arena)}/"]
        kinds: list[dict[str, Any]] = [
            {"prefixes": below},
            {"prefixes": below, "cut_s": 0.7},
            {"prefixes": below, "cut_s": 2.0},
            {"prefixes": below, "rest_s": 0.03},
            {"prefixes": below[:1], "cut_s": 1.0},
        ]
        self._streams = [
            Stream(links, number, self.unique(arena, "stream", number), **kind)
            for number, kind in enumerate(kinds)
        ]
        for stream in self._streams:
            yield stream.follow(links)
        yield self._poll(links.client(0, f"{self.name}/poll"), below)
        for number in range(self.clients):
            client = links.client(number, f"{self.name}/{number}")
            kept = self.kept(client, TTL_MS)
            yield self._run_client(client, kept)
            yield kept.keep()

    async def settle(self, arena: Arena) -> None:
        """End all sessions, then wait until every stream has received this."""
        async with self.links(arena) as links:
            client = links.client(0, f"{self.name}/settle")
            await self.close_sessions(client)
            opened = await call(client, "session.open", retry_s=SETTLE_S, ttl_ms=60_000)
            if not opened.is_ok:
                return
            session, lock = opened.body["session"], self.unique(arena, "last")
            last = await call(client, "lock.acquire", lock, retry_s=SETTLE_S, session=session)
            if last.is_ok:
                # Its event is the last one that any stream must receive.
                await together(
                    stream.follow(links, until=last.body["token"], within_s=SETTLE_S)
                    for stream in self._streams
                )
            await call(client, "session.close", session, retry_s=SETTLE_S)

    async def _run_client(self, client: Client, kept: KeptSession) -> None:
        rng, number = client.rng, 0
        locks = [self.unique(client.arena, number) for number in range(self.count)]
        while await self.pause(client):
            session = await kept.open()
            if session is None:
                continue
            if rng.random() < 0.3:
                number += 1
                body = f"{client.name}-{number}"
                tube = self.unique(client.arena, "tube")
                put = await call(client, "job.put", tube, retry_s=RETRY_S, body=body)
                if put.is_ok:
                    await call(client, "job.cancel", tube, retry_s=RETRY_S, job=put.body["job"])
                continue
            lock = rng.choice(locks)
            reply = await call(
                client, "lock.acquire", lock, retry_s=RETRY_S, session=session, wait_ms=300
            )
            if not reply.is_ok:
                await kept.learn(reply)
                continue
            released = await call(
                client,
                "lock.release",
                lock,
                retry_s=RETRY_S,
                session=session,
                token=reply.body["token"],
            )
            await kept.learn(released)

    async def _poll(self, client: Client, prefixes: Sequence[str]) -> None:
        """Poll pages of events, and record them like a stream."""
        recorder, name = client.arena.recorder, self.unique(client.arena, "poll")
        wanted = "&".join(f"prefix={quote(prefix, safe='/')}" for prefix in prefixes)
        while await self.pause(client):
            after = "" if self._polled is None else f"&after={self._polled}"
            ask = Ask("GET", f"/v1/events?{wanted}&limit={POLL_LIMIT}{after}", is_read=True)
            node = client.pick()
            reply = await client.links.send(client.slot, node, ask)
            if not reply.is_ok:
                continue
            asked = {"prefix": list(prefixes), "after": self._polled, "node": node}
            recorder.note(WATCHER, Type.INFO, "watch.ask", name, asked, node=node)
            page = reply.body
            if page["lost"]:
                # The events that the node still has are in this page.
                first = page["events"][0]["index"] - 1 if page["events"] else page["next"]
                lost = {"lost_after": self._polled, "from": first}
                recorder.note(WATCHER, Type.INFO, "watch.resync", name, lost, node=node)
            for event in page["events"]:
                recorder.note(WATCHER, Type.INFO, "watch.event", name, event, node=node)
            self._polled = page["next"]
            marked = {"index": self._polled}
            recorder.note(WATCHER, Type.INFO, "watch.bookmark", name, marked, node=node)
