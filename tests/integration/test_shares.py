"""Neither a stranger nor a tenant can stop another tenant, or make a node exceed its memory.

The attacker and the other tenant usually have the same address. `pytest -s` prints what each of them saw.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import ssl
import string
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import aiohttp
import pytest
import pytest_asyncio
import trustme
import yarl

from coterie import AsyncClient
from coterie.api.contract import OPERATIONS
from coterie.gateway.operations.router import Router
from coterie.launcher.cluster import HOST, LocalMember
from jepsen.progress import until
from tests.gateway.example_requests import EXAMPLES
from tests.gateway.examples import ExampleRequest
from tests.integration.cluster import NAMES, Cluster, started
from tests.integration.flooder import Flood, Run, flooder
from tests.integration.test_memory_shares import MEMORY_MAX, peak_bytes
from tests.sessions import Session, with_secrets

pytestmark = [pytest.mark.floods, pytest.mark.asyncio(loop_scope="module")]

TTL_S = 2
VICTIM, TENANT = "ct_victim_secret", "ct_tenant_secret"
RIGHTS = {
    "victim": ["use */zz-"],
    # The names of all examples.
    "tenant": [f"admin */{letter}" for letter in string.ascii_lowercase[:-1]],
}


class TlsMember(LocalMember):
    @property
    def url(self) -> str:
        return f"https://{self.http}"


@dataclass
class Arena:
    """A cluster with access control, its two tenants, and a hostile client."""

    cluster: Cluster
    http: aiohttp.ClientSession
    run: Run
    leader: str = ""

    async def ask(
        self, token: str | None, call: str, body: object = None, node: str = ""
    ) -> tuple[int, Any]:
        """Send a request once, on a new connection."""
        method, _, target = call.partition(" ")
        url = self.cluster.members[node or self.leader].url + target.replace(" ", "%20")
        headers = {"Authorization": f"Bearer {token or self.cluster.root_token}"}
        async with self.http.request(
            method, yarl.URL(url, encoded=True), json=with_secrets(body), headers=headers
        ) as response:
            is_json = response.content_type.endswith("json")
            return response.status, await response.json(content_type=None) if is_json else None

    async def must(self, token: str | None, call: str, body: object = None, node: str = "") -> Any:
        """Like `ask`, for a request that must succeed."""
        status, result = await self.ask(token, call, body, node)
        assert status < 300, (call, status, result)
        return result

    def flood(self, call: str, body: object = None, *, node: str = "", **more: Any) -> Flood:
        """Return a flood; by default at the leader."""
        member = self.cluster.members[node or self.leader]
        host, port = member.http
        return Flood(
            address=(host, port),
            call=call.replace(" ", "%20").replace("%20", " ", 1),
            body=body,
            has_tls=isinstance(member, TlsMember),
            **more,
        )

    async def attack(self, seconds: float, *floods: Flood) -> Counter[str]:
        """Check that the victim keeps its lease and is served during floods; return their statuses."""
        # If the floods cause an election, the victim must not escape to the new leader.
        url = self.cluster.members[self.leader].url
        self.leader = await self.cluster.leader()
        is_over = asyncio.Event()
        cycles_s: list[float] = []
        renewals_s: list[float] = []
        async with AsyncClient(url, token=VICTIM) as client:
            holding = asyncio.create_task(_hold(client, is_held := asyncio.Event(), is_over))
            await is_held.wait()
            cycles = (self._cycle(name, is_over, cycles_s) for name in NAMES)
            renewing = _renew(client, is_over, renewals_s)
            victim = asyncio.gather(holding, renewing, *cycles, return_exceptions=True)
            statuses = await self.run(seconds, floods)
            is_over.set()
            failures = [*filter(None, await victim)]
        seen = f"cycles {_summary(cycles_s)}, keepalives {_summary(renewals_s)}"
        print(f"{floods[0].call[:60]}: {dict(statuses)}; victim: {seen}; failures: {failures}")
        assert failures == []
        print(f"peak memory: {peak_bytes(self.cluster) >> 20} MiB")
        assert peak_bytes(self.cluster) <= MEMORY_MAX
        await until(self._is_idle, "all shares back at zero")
        return statuses

    async def _is_idle(self) -> bool:
        for name in NAMES:
            shares = (await self.must(None, "GET /v1/usage?all=true", node=name))["shares"]
            used = {(one["quota"], one["principal"], one["used"]) for one in shares}
            # Stored objects remain, and this request is in progress.
            used -= {("connections", "root", 1), ("keepalives", "root", 1)}
            if any(quota != "memory-bytes" for quota, _, _ in used):
                return False
        return True

    async def _cycle(self, node: str, is_over: asyncio.Event, cycles_s: list[float]) -> None:
        """Use a node as the victim, without retries."""
        must = partial(self.must, VICTIM, node=node)
        while not is_over.is_set():
            began = time.monotonic()
            session = Session.of((await must("POST /v1/sessions", {"ttl": "30s"}))["session"])
            lock = f"/v1/locks/zz-{session}"
            grant = await must(f"POST {lock}/acquire", {"session": session, "wait": "1s"})
            await must(f"GET {lock}")
            await must(f"POST {lock}/release", {"session": session, "token": grant["token"]})
            job = await must("POST /v1/tubes/zz-mail/jobs", {"body": "x"})
            await must(f"DELETE /v1/jobs/{job['job']}")
            await must("GET /v1/watch?path=/locks/zz-")
            await must(f"POST /v1/sessions/{session}/close", {"session": session})
            cycles_s.append(time.monotonic() - began)
            await _pause(is_over)


async def _hold(client: AsyncClient, is_held: asyncio.Event, is_over: asyncio.Event) -> None:
    """Hold a lock with a short lease. Raises LockLost."""
    try:
        async with client.session(ttl=TTL_S) as session, session.lock(f"zz-{session.id}"):
            is_held.set()
            await is_over.wait()
    finally:
        is_held.set()


async def _renew(client: AsyncClient, is_over: asyncio.Event, seconds: list[float]) -> None:
    """Measure keepalives on an open channel."""
    async with client.session(ttl=60) as session:
        while not is_over.is_set():
            began = time.monotonic()
            await client.keepalive(session.secret)
            seconds.append(time.monotonic() - began)
            await _pause(is_over)


async def _pause(is_over: asyncio.Event) -> None:
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(is_over.wait(), 0.2)


def _summary(seconds: list[float]) -> str:
    ordered = sorted(seconds) or [0.0]
    return f"{len(seconds)}, median {ordered[len(ordered) // 2]:.3f} s, longest {ordered[-1]:.3f} s"


@pytest_asyncio.fixture(loop_scope="module")
async def arena(
    tmp_path: Path, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Arena]:
    """Start a new cluster, because the peak of its memory never decreases. Its parameter can be "tls"."""
    settings: dict[str, Any] = {"access": True, "memory_max": MEMORY_MAX}
    tls = ssl.create_default_context()
    if has_tls := hasattr(request, "param"):
        authority, file = trustme.CA(), str(tmp_path / "node.pem")
        authority.issue_cert(HOST).private_key_and_cert_chain_pem.write_to_path(file)
        authority.cert_pem.write_to_path(ca := str(tmp_path / "ca.pem"))
        authority.configure_trust(tls)
        monkeypatch.setenv("COTERIE_CA", ca)
        settings |= {"http_tls_cert": file, "http_tls_key": file}
    async with (
        started(tmp_path / "cluster", is_founded=False, fronts=["gate"], **settings) as cluster,
        aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(limit=0, force_close=True, ssl=tls)
        ) as http,
        flooder() as run,
    ):
        if has_tls:
            for name, member in cluster.members.items():
                cluster.members[name] = TlsMember(name, member.http, member.listen)
        await cluster.found()
        arena = Arena(cluster, http, run, await cluster.leader())
        for name, rights in RIGHTS.items():
            await arena.must(None, f"PUT /v1/roles/{name}", {"rights": rights})
            token = {"digest": hashlib.sha256(b"secret").hexdigest(), "roles": [name]}
            await arena.must(None, f"PUT /v1/tokens/{name}", token | {"principal": name})
        yield arena


async def test_every_operation(arena: Arena) -> None:
    """One after the other, from a stranger and a tenant, over HTTP and on channels."""
    router = Router((one.method, one.path, one) for one in OPERATIONS)
    others = [ExampleRequest("", one.call) for one in OPERATIONS if not one.path.startswith("/v1/")]
    kept: dict[str, Any] = {}

    async def send(example: ExampleRequest) -> ExampleRequest:
        request = example.filled(kept)
        status, body = await arena.ask(TENANT, request.call, request.body)
        if status == example.status:
            with contextlib.suppress(LookupError, TypeError):
                kept.update(example.kept(body))
        return request

    # Floods change the state, so some values for later examples come only from this first pass.
    for example in EXAMPLES:
        await send(example)
    flooded, served = set(), set()
    for number, example in enumerate((*EXAMPLES, *others)):
        request = await send(example)
        operation = router.find(request.target.partition("?")[0]).get(request.method)
        if operation is None or operation.call in flooded:
            continue
        flood = partial(arena.flood, request.call, request.body, node=NAMES[number % 3])
        floods = [
            flood(token=token, how=how, connections=connections)
            for token in (None, TENANT)
            for how, connections in (("http", 100), ("channel", 4))
        ]
        statuses = await arena.attack(0.5, *floods)
        assert "500" not in statuses
        flooded.add(operation.call)
        served |= {operation.call} if statuses.keys() - {"401", "403", "closed"} else set()
    assert flooded == {operation.call for operation in OPERATIONS}
    assert len(served) > len(flooded) / 2


async def unread_responses(arena: Arena) -> Sequence[Flood]:
    return [arena.flood("GET /openapi.json", how="unread", connections=2_000)]


async def long_tokens(arena: Arena) -> Sequence[Flood]:
    more = {"token": "ct_NEW_" + "x" * 8_000, "how": "channel", "in_flight": 2_000}
    return [arena.flood("GET /v1/locks", connections=1, **more)]


async def heads_without_bodies(arena: Arena) -> Sequence[Flood]:
    """More than the node has connections."""
    calls = ("GET /livez", "POST /v1/sessions")
    return [arena.flood(call, {"ttl": 1}, how="no body", connections=2_500) for call in calls]


async def idle_workers(arena: Arena) -> Sequence[Flood]:
    more = {"token": TENANT, "how": "channel", "connections": 8, "in_flight": 512}
    return [
        arena.flood("POST /v1/reserve", {"tubes": [tube], "wait": "1h"}, **more) for tube in "abcd"
    ]


async def visitors_at_a_gate(arena: Arena) -> Sequence[Flood]:
    """Crawlers without cookies, and bots that take one place after another."""
    await arena.must(TENANT, "PUT /v1/rooms/sale", {"gate": True, "rate": {"limit": 100}})
    host, port = arena.cluster.members[arena.leader].fronts["gate"]
    flood = partial(Flood, address=(host, port), call="GET /sale", connections=1_000)
    return [flood(), flood(how="joining")]


async def large_sessions(arena: Arena) -> Sequence[Flood]:
    body = {"ttl": "30d", "meta": {"x": "x" * 4_000}}
    return [arena.flood("POST /v1/sessions", body, token=TENANT, how="channel", connections=4)]


async def large_keepalives(arena: Arena) -> Sequence[Flood]:
    secrets = [
        (await arena.must(TENANT, "POST /v1/sessions", {"ttl": "1h"}))["session"]
        for _ in range(500)
    ]
    flood = partial(arena.flood, "POST /v1/sessions/keepalive", token=TENANT)
    return [
        flood({"sessions": secrets}, connections=1_000),
        flood({"sessions": secrets[:100]}, connections=300, how="channel", in_flight=10),
        flood({"sessions": secrets}, connections=100, how="leaving"),
    ]


async def slow_reads(arena: Arena) -> Sequence[Flood]:
    session = Session.of((await arena.must(TENANT, "POST /v1/sessions", {"ttl": "1h"}))["session"])
    for part in range(20):
        calls = [f"POST /v1/locks/a{part}-{at}/acquire" for at in range(500)]
        commands = [{"call": call, "session": session} for call in calls]
        await arena.must(TENANT, "POST /v1/batch", {"commands": commands})
    read = partial(arena.flood, token=TENANT, how="channel", connections=8, in_flight=512)
    return [read(f"GET /v1/sessions/{session}"), read("GET /v1/locks?limit=1000&prefix=a")]


async def watchers(arena: Arena) -> Sequence[Flood]:
    """They replay the history, while it grows."""
    return [
        arena.flood("GET /v1/watch?after=1", token=TENANT, connections=1_000),
        arena.flood(
            "POST /v1/tubes/a/jobs", {"body": "x"}, token=TENANT, how="channel", connections=1
        ),
    ]


async def abandoned_waits(arena: Arena) -> Sequence[Flood]:
    """Each waits for a hundred tubes."""
    body = {"tubes": [f"a{at}" for at in range(100)], "wait": "1h"}
    more = {"token": TENANT, "how": "leaving channel", "connections": 8, "in_flight": 500}
    return [arena.flood("POST /v1/reserve", body, node=node, **more) for node in NAMES[:2]]


async def large_responses(arena: Arena) -> Sequence[Flood]:
    """JSON needs six bytes for each of these characters."""
    for _ in range(300):
        await arena.must(TENANT, "POST /v1/tubes/a/jobs", {"body": "\x01" * 65_000})
    flood = partial(arena.flood, "GET /v1/tubes/a/jobs?limit=1000", token=TENANT, connections=20)
    return [flood(), flood(how="unread")]


@pytest.mark.parametrize(
    "prepare",
    [
        unread_responses,
        long_tokens,
        heads_without_bodies,
        idle_workers,
        visitors_at_a_gate,
        large_sessions,
        large_keepalives,
        slow_reads,
        watchers,
        abandoned_waits,
        large_responses,
    ],
)
async def test_attack(arena: Arena, prepare: Callable[[Arena], Awaitable[Sequence[Flood]]]) -> None:
    """Most of these have stopped other clients, or exceeded the memory of a node."""
    statuses = await arena.attack(8, *await prepare(arena))
    assert "500" not in statuses


async def handshakes(arena: Arena) -> Sequence[Flood]:
    """From another address: before its handshake, nothing else distinguishes the victim."""
    return [arena.flood("ClientHello", how="hello", connections=3_000, source="127.0.0.2")]


async def idle_after_large_requests(arena: Arena) -> Sequence[Flood]:
    more = {"token": TENANT, "how": "idle", "connections": 400}
    return [arena.flood("POST /v1/tubes/a/jobs", {"body": "x" * 300_000}, **more)]


@pytest.mark.parametrize("arena", ["tls"], indirect=True)
@pytest.mark.parametrize("prepare", [handshakes, idle_after_large_requests, unread_responses])
async def test_attack_with_tls(
    arena: Arena, prepare: Callable[[Arena], Awaitable[Sequence[Flood]]]
) -> None:
    await test_attack(arena, prepare)


@pytest.mark.parametrize("arena", ["tls"], indirect=True)
async def test_many_clients_connect_with_tls_at_once(arena: Arena) -> None:
    """They are more than the node has connections, so some must try again."""

    async def connect() -> bool:
        with contextlib.suppress(aiohttp.ClientError):
            return (await arena.ask(VICTIM, "GET /v1/whoami"))[0] == 200
        return False

    await asyncio.gather(*(until(connect, "a response") for _ in range(1_000)))
