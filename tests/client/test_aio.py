"""The asyncio client over real sockets."""

from __future__ import annotations

import asyncio
import socket
import ssl
from pathlib import Path

import pytest
import trustme
from aiohttp import web
from msgspec.structs import replace

from coterie.api.sessions import id_of
from coterie.client.aio import AsyncClient
from coterie.client.rpc import connection, http_pool
from coterie.client.rpc.clock import now_ms
from coterie.client.rpc.requests import Request
from coterie.client.rpc.retry import Policy
from coterie.errors import ConnectionLost, Definite, Indefinite, NoLeader, Refused, Timeout
from tests.client.proxied_node import Gate, ProxiedNode, problem

FAST_RETRIES = Policy(attempt_ms=2_000, connect_ms=500, pause_first_ms=1, pause_most_ms=5)


def unused_endpoint() -> str:
    """Return an address where no server listens."""
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{taken.getsockname()[1]}"


async def test_a_session_holds_a_lock_from_opening_to_closing() -> None:
    """With single requests, and times of the client's clock."""
    async with ProxiedNode() as server, AsyncClient(server.endpoint) as client:
        before_ms = now_ms()
        session = await client.open_session(ttl_ms=9_000, name="me", meta={"host": "h"})
        grant = await client.acquire(session.session, "a/../b", priority=1)
        renewed = await client.keepalive(session.session)
        assert (grant.session, grant.name) == (session.id, "a/../b")
        assert before_ms <= session.sent_ms <= renewed.sent_ms <= now_ms()
        assert (session.ttl_ms, renewed.expires_in_ms) == (9_000, 9_000)
        assert (await client.check("a/../b", grant.token)).valid
        assert (await client.lock("a/../b").show()).holders[0].session == session.id

        await client.release(session.session, "a/../b", grant.token)
        await client.close_session(session.session)

        assert not (await client.check("a/../b", grant.token)).valid
        assert not server.sessions


async def test_every_write_except_renewals_has_its_own_key() -> None:
    """A renewal must not get the response of an earlier one."""
    async with ProxiedNode() as server, AsyncClient(server.endpoint) as client:
        session = (await client.open_session(ttl_ms=9_000)).session
        await client.tube("mail").put("hello")
        await client.keepalive(session)
        await client.close_session(session)
    keys = [key for _, _, key in server.seen[1:]]
    assert keys[1] is None
    assert None not in (keys[0], keys[2])
    assert keys[0] != keys[2]


async def test_aiohttp_does_not_repeat_requests_by_itself(monkeypatch: pytest.MonkeyPatch) -> None:
    """It would repeat a DELETE, and report that nothing was sent."""
    monkeypatch.setenv("COTERIE_NO_CHANNEL", "1")
    asked: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        asked.append((await reader.readuntil(b"\r\n\r\n")).split()[0])
        body = b'{"nodes":[]}'
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))
        asked.append((await reader.readuntil(b"\r\n\r\n")).split()[0])
        server.close()
        writer.transport.abort()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    host, port = server.sockets[0].getsockname()
    async with AsyncClient(f"{host}:{port}", policy=Policy(attempts_max=1)) as client:
        with pytest.raises(Indefinite):
            await client.cluster()
        with pytest.raises(ConnectionLost):
            await client.semaphore("s").delete()
    assert asked == [b"GET", b"DELETE"]


async def test_the_client_skips_a_node_that_is_down() -> None:
    """It stays with the next one."""
    async with ProxiedNode() as server:
        endpoints = [unused_endpoint(), server.endpoint]
        client = AsyncClient(endpoints, policy=FAST_RETRIES)
        await client.open_session(ttl_ms=9_000)
        await client.open_session(ttl_ms=9_000)
        await client.close()
    assert [path for _, path, _ in server.seen] == ["/livez", "/v1/sessions", "/v1/sessions"]


async def test_a_lost_response_is_requested_again_with_the_same_key() -> None:
    """The connection is closed after the request took effect."""
    async with ProxiedNode() as server, AsyncClient(server.endpoint, policy=FAST_RETRIES) as client:
        session = (await client.open_session(ttl_ms=9_000)).session
        server.gate = breaks_after_acquire(server)
        grant = await client.acquire(session, "a")
        assert grant.token == 2
    acquires = [key for _, path, key in server.seen if path.endswith("acquire")]
    assert len(acquires) == 2
    assert len(set(acquires)) == 1


def breaks_after_acquire(server: ProxiedNode) -> Gate:
    """Return a gate that applies the first acquire, and then responds with 502 like a broken proxy."""

    async def gate(path: str) -> web.Response | None:
        if path.endswith("acquire") and server.count("POST", "acquire") == 1:
            async with AsyncClient(server.served.endpoint) as direct:
                await direct.call(server.writes[-1])
            return web.Response(status=502)
        return None

    return gate


async def test_a_waiter_repeats_its_request_after_a_broken_connection() -> None:
    """The node has removed the first request from the queue."""
    async with ProxiedNode() as server, AsyncClient(server.endpoint, policy=FAST_RETRIES) as client:
        session = (await client.open_session(ttl_ms=9_000)).session

        async def gate(path: str) -> web.Response | None:
            first = path.endswith("acquire") and server.count("POST", "acquire") == 1
            return problem("withdrawn") if first else None

        server.gate = gate
        assert (await client.acquire(session, "a", wait_ms=60_000)).name == "a"
    keys = {key for _, path, key in server.seen if path.endswith("acquire")}
    assert len(keys) == 2


async def test_a_refused_acquire_has_the_holder() -> None:
    """All reasons are attributes."""
    async with ProxiedNode() as server, AsyncClient(server.endpoint) as client:
        server.hold("a")
        session = (await client.open_session(ttl_ms=9_000)).session
        with pytest.raises(Refused) as caught:
            await client.acquire(session, "a")
    assert caught.value.code == "lock_held"
    assert (caught.value.reason["holder"], caught.value.reason["holder_token"]) == server.holder(
        "a"
    )


async def test_a_waiter_gets_the_lock_when_it_is_released() -> None:
    """The long poll ends with the grant."""
    async with ProxiedNode() as server, AsyncClient(server.endpoint) as client:
        server.hold("a")
        session = (await client.open_session(ttl_ms=9_000)).session
        waiting = asyncio.ensure_future(client.acquire(session, "a", wait_ms=60_000))
        await server.until_seen("POST", "acquire")
        while not server.waiters:
            await asyncio.sleep(0)
        server.release("a")
        assert (await waiting).session == id_of(session)


async def test_without_a_cluster_the_error_names_all_endpoints_and_what_to_do() -> None:
    policy = replace(FAST_RETRIES, attempts_max=2)
    async with AsyncClient("127.0.0.1:1,127.0.0.1:2", policy=policy) as client:
        with pytest.raises(Definite, match=r"1:1: .*1:2: .*COTERIE_ENDPOINTS.*coterie dev"):
            await client.lock("a").acquire()


async def test_wrong_endpoints_are_reported_before_the_end_of_the_wait() -> None:
    async with AsyncClient("127.0.0.1:1", timeout_ms=100) as client:
        with pytest.raises((Definite, Indefinite)):
            await client.lock("a").acquire("1h")


async def test_the_error_is_definite_if_no_node_can_be_reached() -> None:
    """Nothing was sent."""
    async with AsyncClient(
        unused_endpoint(), policy=replace(FAST_RETRIES, attempts_max=3)
    ) as client:
        with pytest.raises(Definite) as caught:
            await client.open_session(ttl_ms=9_000)
    assert caught.value.code == "unreachable"


async def test_a_request_is_repeated_until_the_deadline_without_a_leader() -> None:
    """The error then reports this."""
    passed_ms = 0
    async with ProxiedNode() as server:

        async def gate(path: str) -> web.Response | None:
            nonlocal passed_ms
            passed_ms += 20_000
            return problem("no_leader")

        server.gate = gate
        patient = {"policy": FAST_RETRIES, "timeout_ms": 50_000, "clock": lambda: passed_ms}
        async with AsyncClient(server.endpoint, **patient) as client:
            with pytest.raises(NoLeader) as caught:
                await client.open_session(ttl_ms=9_000)
    assert caught.value.definite
    assert len(server.seen) == 3


async def test_a_node_that_never_responds_causes_a_timeout() -> None:
    """The request may have taken effect."""
    async with ProxiedNode() as server:

        async def gate(path: str) -> web.Response | None:
            await asyncio.Event().wait()
            return None

        server.gate = gate
        async with AsyncClient(server.endpoint, policy=FAST_RETRIES, timeout_ms=1_000) as client:
            with pytest.raises(Timeout):
                await client.transfer("n2")


async def test_the_error_is_indefinite_if_the_connection_is_closed_early() -> None:
    """After the server has read the request."""

    async def close_early(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readline()
        writer.close()

    server = await asyncio.start_server(close_early, "127.0.0.1", 0)
    host, port = server.sockets[0].getsockname()[:2]
    async with server, AsyncClient(f"{host}:{port}", policy=FAST_RETRIES) as client:
        with pytest.raises(ConnectionLost):
            await client.transfer()


async def test_an_invalid_response_is_an_indefinite_error() -> None:
    """Unknown members are ignored."""
    async with ProxiedNode() as server, AsyncClient(server.endpoint) as client:
        real = (await client.call(Request("GET", "/v1/cluster"))).body
        server.cluster = {"cluster": "c", "node": "n1"}
        with pytest.raises(Indefinite, match="invalid ClusterView"):
            await client.cluster()
        server.cluster = real | {"nodes": [real["nodes"][0] | {"x": 1}]}
        assert (await client.cluster()).nodes[0].id == "n1"


async def test_the_leadership_can_be_transferred() -> None:
    """The response has the new leader."""
    async with ProxiedNode() as server, AsyncClient(server.endpoint) as client:
        assert (await client.transfer("n3")).leader == "n3"
        assert (await client.cluster()).leader == "n3"


async def test_a_missing_member_is_an_indefinite_error() -> None:
    """The response may come from a proxy, and the request may have taken effect."""
    async with ProxiedNode() as server, AsyncClient(server.endpoint) as client:

        async def gate(path: str) -> web.Response | None:
            return web.json_response({})

        server.gate = gate
        with pytest.raises(Indefinite, match='no member "nodes"'):
            (await client.call(Request("GET", "/v1/cluster"))).body["nodes"]
        with pytest.raises(Indefinite, match="invalid JobPut"):
            await client.tube("t").put("x")


@pytest.mark.parametrize("body", [b"", b"[]", b"<html>", b"null", b'"x"', b"\xff"])
async def test_a_response_without_a_json_object_is_an_indefinite_error(body: bytes) -> None:
    """Other nodes are asked first."""
    async with ProxiedNode() as server:

        async def gate(path: str) -> web.Response | None:
            return web.Response(body=body, headers={"Coterie-Index": "9" * 5_000})

        server.gate = gate
        async with AsyncClient(
            server.endpoint, policy=replace(FAST_RETRIES, attempts_max=3)
        ) as client:
            with pytest.raises(Indefinite):
                await client.cluster()


async def test_an_endless_response_is_cancelled(monkeypatch: pytest.MonkeyPatch) -> None:
    """Before it fills the memory."""
    monkeypatch.setattr(http_pool, "RESPONSE_BYTES_MAX", 100_000)
    sent = 0

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal sent
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 1000000000000\r\n\r\n")
        try:
            while True:
                writer.write(b" " * 65_536)
                sent += 65_536
                await writer.drain()
        except ConnectionError:
            writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    host, port = server.sockets[0].getsockname()
    policy = Policy(attempts_max=1)
    async with AsyncClient(f"{host}:{port}", policy=policy, timeout_ms=30_000) as client:
        with pytest.raises(ConnectionLost, match="larger than"):
            await client.cluster()
    server.close()


@pytest.mark.parametrize("status", [301, 302, 307, 308])
async def test_a_redirect_is_not_followed(status: int) -> None:
    """Nodes send none, and its target is not an endpoint of the client."""
    once = Policy(attempts_max=1)
    async with ProxiedNode() as server, AsyncClient(server.endpoint, policy=once) as client:

        async def gate(path: str) -> web.Response | None:
            return web.Response(status=status, headers={"Location": path})

        server.gate = gate
        with pytest.raises(Definite, match=str(status)):
            await client.cluster()
    assert len(server.seen) == 1


async def test_a_closed_client_sends_nothing() -> None:
    """It raises an error, and opens no connection."""
    async with ProxiedNode() as server:
        client = AsyncClient(server.endpoint)
        await client.open_session(ttl_ms=9_000)
        await client.close()
        await client.close()
        with pytest.raises(RuntimeError, match="the client is closed"):
            await client.cluster()
    assert len(server.seen) == 1


async def test_closing_the_client_ends_a_call_in_progress() -> None:
    """The call is not repeated."""
    async with ProxiedNode() as server:

        async def gate(path: str) -> web.Response | None:
            await asyncio.sleep(3_600)
            return None

        server.gate = gate
        client = AsyncClient(server.endpoint, policy=FAST_RETRIES)
        calling = asyncio.ensure_future(client.cluster())
        await server.until_seen("GET", "cluster")
        await client.close()
        with pytest.raises(RuntimeError, match="the client is closed"):
            await calling


async def test_closing_continues_if_the_caller_is_cancelled() -> None:
    """Sessions and connections are closed."""
    async with ProxiedNode() as server:
        client = AsyncClient(server.endpoint)
        session = await client.session(owner="process").open()
        may_end = asyncio.Event()

        async def gate(path: str) -> web.Response | None:
            await may_end.wait()
            return None

        server.gate = gate
        closing = asyncio.ensure_future(client.close())
        await server.until_seen("POST", "/close")
        closing.cancel()
        with pytest.raises(asyncio.CancelledError):
            await closing
        may_end.set()
        await client.close()
        assert session.state == "free"
    assert server.sessions == []


async def test_closing_does_not_wait_long_for_background_tasks(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """They are cancelled after a few seconds, even if the client's clock stands still, as in a user's tests."""
    monkeypatch.setattr(connection, "CLOSE_TIMEOUT_MS", 10)

    async def hours() -> None:
        try:
            await asyncio.sleep(3_600)
        finally:
            ended.set()

    ended = asyncio.Event()
    client = AsyncClient("127.0.0.1:1", clock=lambda: 0)
    task = client._connection.in_background(hours())
    closing = asyncio.ensure_future(client.close())
    await asyncio.wait_for(closing, 60)
    assert ended.is_set()
    assert task.cancelled()


def test_a_client_cannot_be_used_in_another_event_loop() -> None:
    """Its connections belong to the first one."""
    client = AsyncClient("127.0.0.1:1", policy=Policy(attempts_max=1))

    async def ask() -> None:
        with pytest.raises(Definite):
            await client.cluster()

    async def ask_elsewhere() -> None:
        with pytest.raises(RuntimeError, match="another event loop"):
            await client.cluster()

    with asyncio.Runner() as first:
        first.run(ask())
        with asyncio.Runner() as second:
            second.run(ask_elsewhere())
        first.run(client.close())


async def serve_tls(certificate: trustme.LeafCert) -> tuple[web.AppRunner, str]:
    """Serve a node behind a TLS proxy."""

    async def answer(request: web.Request) -> web.Response:
        return web.json_response({"leader": "n2", "term": 7})

    app = web.Application()
    app.router.add_post("/v1/cluster/transfer", answer)
    runner = web.AppRunner(app, access_log=None)
    await runner.setup()
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    certificate.configure_cert(context)
    await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=context).start()
    return runner, f"127.0.0.1:{runner.addresses[0][1]}"


async def test_tls_verifies_certificates(tmp_path: Path) -> None:
    """With a file of authorities or an SSL context. Unencrypted endpoints are rejected."""
    authority = trustme.CA()
    file = tmp_path / "ca.pem"
    authority.cert_pem.write_to_path(str(file))
    context = ssl.create_default_context()
    authority.configure_trust(context)
    runner, endpoint = await serve_tls(authority.issue_cert("127.0.0.1"))
    try:
        for tls in (str(file), file, context):
            async with AsyncClient(endpoint, tls=tls) as client:
                assert (await client.transfer()).leader == "n2"
        async with AsyncClient(f"https://{endpoint}", policy=Policy(attempts_max=1)) as client:
            with pytest.raises(Definite) as caught:
                await client.transfer()
            assert caught.value.code == "unreachable"
    finally:
        await runner.cleanup()
    with pytest.raises(ValueError, match="not encrypted"):
        AsyncClient(f"http://{endpoint}", tls=context)
    with pytest.raises(OSError, match="No such file"):
        AsyncClient(endpoint, tls=tmp_path / "none.pem")


async def test_the_message_about_an_unreachable_node_is_short() -> None:
    """The address once, and the reason of the system."""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        host, port = taken.getsockname()
    async with AsyncClient(f"{host}:{port}", policy=Policy(attempts_max=1)) as client:
        with pytest.raises(Definite) as caught:
            await client.open_session(ttl_ms=9_000)
    assert caught.value.detail.endswith(f"http://{host}:{port}: connection refused")


async def test_a_close_in_the_tls_handshake_has_a_reason() -> None:
    """A load balancer does this while all nodes are down."""

    async def close(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write_eof()
        await reader.read()
        writer.close()
        closed.set()

    closed = asyncio.Event()
    async with await asyncio.start_server(close, "127.0.0.1", 0) as balancer:
        endpoint = f"https://127.0.0.1:{balancer.sockets[0].getsockname()[1]}"
        async with AsyncClient(endpoint, policy=Policy(attempts_max=1)) as client:
            with pytest.raises(Definite) as caught:
                await client.open_session(ttl_ms=9_000)
        await closed.wait()
    assert caught.value.detail.endswith(f"{endpoint}: the connection was closed")
