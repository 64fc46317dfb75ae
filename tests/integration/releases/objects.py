"""Give a node objects of every kind, in every lasting state."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
from typing import Any

from tests.integration.releases.only_node import OnlyNode
from tests.polling import until

TOKEN_SECRET = "a" * 64
FAR = "2099-01-01T00:00:00Z"
ERROR = {"type": "KeyError", "message": "'größe'"}


class Objects:
    """Creates objects whose names begin with a prefix.

    Attributes:
        secrets: what their clients know, such as the secrets of sessions and the fencing tokens.
        waits: the requests that still wait.
    """

    def __init__(self, node: OnlyNode, prefix: str) -> None:
        self.secrets: dict[str, Any] = {"access": f"ct_{prefix}_{TOKEN_SECRET}"}
        self.waits: list[asyncio.Task[Any]] = []
        self._node, self._prefix = node, prefix

    async def create(self) -> None:
        await self._access()
        for name in "holder", "waiter", "revoked":
            body = {"ttl": "1h", "name": name, "meta": {"host": "a7"}}
            opened = await self._ask("POST /v1/sessions", body, token=self.secrets["access"])
            self.secrets[name] = opened["session"]
        await self._locks()
        await self._tickets()
        await self._queues()
        await self._jobs()
        await self._flows()
        await self._schedules()
        await self._tasks()
        await self._beanstalkd()
        # The cluster keeps the roles of a principal that has objects, but no token any more.
        await self._ask(
            "PUT /v1/semaphores/@-left",
            {"limit": 1},
            token=f"ct_{self._prefix}-gone_{TOKEN_SECRET}",
        )
        await self._ask("DELETE /v1/tokens/@-gone")

    async def _ask(self, call: str, body: object = None, **options: str) -> Any:
        """Send a request that must succeed. The prefix replaces `@` in its path."""
        reply = await self._node.ask(call.replace("@", self._prefix), body, **options)
        assert "code" not in (reply or {}), (call, reply)
        return reply

    async def _as(self, session: str, call: str, **body: object) -> Any:
        body["session"] = self.secrets[session]
        return await self._ask(call, body, token=self.secrets["access"])

    async def _wait(self, call: str, **body: object) -> None:
        """Send a request of the waiter, and return when it is in its queue."""

        async def count() -> int:
            id = self.secrets["waiter id"]
            return len((await self._ask(f"GET /v1/sessions/{id}"))["waits"])

        async def is_queued() -> bool:
            return await count() > before

        before = await count()
        self.waits.append(asyncio.create_task(self._as("waiter", call, wait="1h", **body)))
        await until(is_queued)

    async def _access(self) -> None:
        role = {"rights": [f"admin */{self._prefix}-"], "rate": 1_000, "memory_limit": 20 << 20}
        await self._ask("PUT /v1/roles/@-team", role)
        digest = hashlib.sha256(TOKEN_SECRET.encode()).hexdigest()
        token = {"digest": digest, "principal": self._prefix, "roles": [f"{self._prefix}-team"]}
        await self._ask("PUT /v1/tokens/@", token)
        for name in "ci", "gone":
            temporary = {"principal": f"{self._prefix}-{name}", "ttl": "90d"}
            await self._ask(f"PUT /v1/tokens/@-{name}", token | temporary)

    async def _locks(self) -> None:
        held = await self._as("holder", "POST /v1/locks/@-orders/acquire", hold=1, note="import")
        self.secrets["lock"] = held["token"]
        for session in "holder", "waiter":
            shared = await self._as(session, "POST /v1/locks/@-prices/acquire", mode="shared")
            self.secrets[f"{session} id"] = shared["id"]
        await self._wait("POST /v1/locks/@-orders/acquire", hold=1, priority=3)
        both = [{"name": f"{self._prefix}-account/{number}"} for number in (1, 2)]
        await self._as("holder", "POST /v1/locks/acquire", locks=both)
        await self._ask("POST /v1/locks/@-report/acquire", {"ttl": "1h"})
        await self._as("revoked", "POST /v1/locks/@-revoked/acquire")
        await self._ask("POST /v1/locks/@-revoked/revoke", {"reason": "deploy 812"})
        await self._ask("PUT /v1/semaphores/@-printers", {"limit": 3})
        await self._as("holder", "POST /v1/semaphores/@-printers/acquire", units=2)
        await self._wait("POST /v1/semaphores/@-printers/acquire", hold=2, units=2)

    async def _tickets(self) -> None:
        phones = "POST /v1/resources/@-phones"
        await self._as("holder", f"{phones}/tickets", ticket="own", data={"base64": "AP8="})
        for ticket in "pixel-1", "pixel-2":
            await self._ask(f"{phones}/tickets", {"ticket": ticket, "labels": {"os": "android"}})
        await self._ask(f"{phones}/tickets/pixel-2/drain")
        await self._as("holder", f"{phones}/claim", labels={"os": "android"}, note="build 812")
        await self._wait(f"{phones}/claim", hold=3, labels={"os": "android"})

    async def _queues(self) -> None:
        timeouts = {f"{name}_timeout": "1h" for name in ("wait", "accept", "done")}
        await self._ask("POST /v1/fifos", {"name": f"{self._prefix}-checkout", **timeouts})
        tickets = "POST /v1/fifos/@-checkout/tickets"
        first, _ = [(await self._ask(tickets, {"note": note}))["ticket"] for note in "ab"]
        self.secrets["turn"] = first, (await self._ask(f"{tickets}/{first}/wait", {}))["token"]
        sale = {"gate": True, "rate": {"limit": 300, "per": "1m"}, "stay": "30m", "opens_at": FAR}
        await self._ask("PUT /v1/rooms/@-sale", sale)
        await self._ask("PUT /v1/rooms/@-open", {"window_size": 1, "window_interval": "1h"})
        for room in "sale", "open", "open", "open":
            self.secrets["pass"] = (await self._ask(f"POST /v1/rooms/@-{room}/join"))["token"]

    async def _jobs(self) -> None:
        async def put(body: object, **options: object) -> str:
            job = await self._ask("POST /v1/tubes/@-mail/jobs", {"body": body, **options})
            return f"/v1/jobs/{job['job']}"

        async def end(verb: str, body: dict[str, object], **options: object) -> None:
            job = await put(verb, **options)
            token = (await self._ask(f"POST {job}/reserve", {}))["token"]
            await self._ask(f"POST {job}/{verb}", {"token": token, **body})

        settings = {"group_limit": 1, "rate": {"limit": 100, "per": "1h"}, "keep": "7d"}
        await self._ask("PUT /v1/tubes/@-mail", settings | {"retry": {"max_failures": 5}})
        once = {"body": {"to": "Zoë"}, "key": "welcome", "priority": 5, "name": "welcome"}
        self.secrets["put"] = (
            once,
            await self._ask("POST /v1/tubes/@-mail/jobs", once, key=self._prefix),
        )
        await put({"base64": "AAEC"}, delay="1d", retry={"max_failures": 3, "delay": "1m"})
        await put("dated", at=FAR)
        await end("delete", {"result": {"sent": True}})
        await end("release", {"error": ERROR, "delay": "1d"})
        await end("fail", {"error": ERROR, "traceback": "line 7"}, group="ann")
        await put("behind the failed job", group="ann")
        await self._ask(f"DELETE {await put('cancelled')}")
        reserved = await put("reserved", ttr="1h")
        self.secrets["job"] = (
            reserved,
            (await self._as("holder", f"POST {reserved}/reserve"))["token"],
        )
        await self._ask("PUT /v1/tubes/@-paused/pause", {"for": "1d"})
        await self._wait("POST /v1/tubes/@-paused/reserve")
        for start in range(0, 1_000, 250):
            call = f"POST /v1/tubes/{self._prefix}-backlog/jobs"
            puts = [{"call": call, "body": n, "key": str(n)} for n in range(start, start + 250)]
            await self._ask("POST /v1/batch", {"commands": puts})

    async def _flows(self) -> None:
        """Leave a flow that runs, one that has failed, and one whose worker still adds its parts."""

        async def reserve(tube: str) -> tuple[str, int]:
            [job] = (await self._as("holder", f"POST /v1/tubes/@-{tube}/reserve"))["jobs"]
            return f"/v1/jobs/{job['job']}", job["token"]

        async def end(held: tuple[str, int], verb: str, **body: object) -> None:
            await self._ask(f"POST {held[0]}/{verb}", {"token": held[1], **body})

        async def put(name: str, *steps: list[str], **options: object) -> tuple[str, int]:
            await self._ask(
                "POST /v1/tubes/@-albums/jobs", {"body": name, "key": name, "ttr": "1h"}
            )
            held = await reserve("albums")
            for step, bodies in enumerate(steps):
                tube = f"{self._prefix}-{name}"
                jobs = [{"body": one, "ttr": "1h"} for one in bodies]
                await end(held, "parts", tube=tube, jobs=jobs, step=step, **options)
            return held

        await end(running := await put("running", ["a.jpg", "b.jpg"], ["publish"]), "delete")
        await end(await reserve("running"), "delete", result="small-a.jpg")
        self.secrets["flow"] = running[0], *await reserve("running")
        await end(await put("failed", ["c.jpg"], ["publish"]), "delete")
        await end(await reserve("failed"), "fail", error=ERROR)
        await put("building", ["report"], always=True)

    async def _schedules(self) -> None:
        job = {"tube": f"{self._prefix}-reports", "body": {"report": "sales"}, "priority": 2}
        weekly = {"cron": "0 6 * * 1", "timezone": "Europe/Berlin", "jitter": "5m", "job": job}
        await self._ask("PUT /v1/schedules/@-weekly", weekly | {"overlap": "buffer"})
        for _ in range(2):
            await self._ask("POST /v1/schedules/@-weekly/run")
        await self._ask("PUT /v1/schedules/@-paused", {"every": "1h", "paused": True, "job": job})

    async def _tasks(self) -> None:
        tasks = [{"id": id, "data": f"s3://in/{id}"} for id in ("failed", "held", "removed")]
        await self._ask("PUT /v1/pools/@-shards/tasks", {"tasks": tasks})
        failed, *_ = (await self._as("holder", "POST /v1/pools/@-shards/work", limit=3))["tasks"]
        ended = [{"id": failed["id"], "token": failed["token"]}]
        release = "POST /v1/pools/@-shards/release"
        await self._as("holder", release, tasks=ended, error=ERROR, final=True)
        await self._ask("DELETE /v1/pools/@-shards/tasks/removed")
        permanent = {"tasks": [{"id": "partition-0", "permanent": True}]}
        await self._ask("PUT /v1/pools/@-streams/tasks", permanent)
        await self._ask("PUT /v1/pools/@-empty/tasks", {"tasks": []})
        await self._wait("POST /v1/pools/@-empty/work")

    async def _beanstalkd(self) -> None:
        """Put a job through the front, and keep the connection, which keeps its tubes."""

        async def keep_open() -> None:
            with contextlib.closing(writer):
                await reader.read()

        await self._ask("PUT /v1/roles/fronts", {"rights": ["use jobs"]})
        reader, writer = await asyncio.open_connection(
            *self._node.members["n1"].fronts["beanstalkd"]
        )
        writer.write(f"use {self._prefix}-beans\r\nput 1024 0 60 2\r\nhi\r\n".encode())
        await reader.readuntil(b"INSERTED")
        self.waits.append(asyncio.create_task(keep_open()))
