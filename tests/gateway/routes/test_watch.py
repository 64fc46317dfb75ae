"""Watching over HTTP."""

from __future__ import annotations

import asyncio
import socket
from typing import Any

import pytest
from aiohttp import web

from coterie.api import limits
from coterie.gateway.exchange import reads
from tests.gateway.conftest import Api, MakeApi
from tests.gateway.streams import Stream
from tests.polling import until


async def test_a_stream_has_a_start_position_and_events(any_api: Api) -> None:
    """Events have path, token and session; `id` is the log position."""
    ann = await any_api.open()
    async with Stream(any_api, "?prefix=/locks/") as stream:
        opened = await stream.next()
        assert opened.what == "open"
        assert opened.id == opened.data["after"] == opened.data["applied"]
        granted = await any_api.acquire("orders", ann)
        received = await stream.next()
        assert (received.what, received.id) == ("granted", int(granted.headers["Coterie-Index"]))
        assert received.data == {
            "index": received.id,
            "seq": 0,
            "what": "granted",
            "path": "/locks/orders",
            "kind": "lock",
            "name": "orders",
            "session": ann,
            "token": granted.body["token"],
        }
        await any_api.close_session(ann)
        lost = await stream.next()
        assert (lost.what, lost.data["path"]) == ("lost", "/locks/orders")


async def test_only_the_last_event_of_an_entry_has_an_id(api: Api) -> None:
    """A client that reconnects before the last one gets all of them again."""
    ann = await api.open()
    locks = [{"name": name} for name in "abc"]
    async with Stream(api, "?prefix=/locks/a&prefix=/locks/b") as stream:
        opened = await stream.next()
        await api.post("/v1/locks/acquire", {"session": ann, "locks": locks})
        first = await stream.next()
        assert (first.data["name"], first.id, stream.last_id) == ("a", None, opened.id)
        second = await stream.next()
        assert (second.data["name"], second.data["seq"]) == ("b", 1)
        assert second.id == first.data["index"] == second.data["index"]
    async with Stream(api, "?prefix=/locks/", last_id=opened.id) as again:
        await again.next()
        assert [(await again.next()).data["seq"] for _ in range(3)] == [0, 1, 2]


async def test_watch_a_session(any_api: Api) -> None:
    """Its grants, lost objects and end."""
    ann, bob = await any_api.open("60s"), await any_api.open("1s")
    token = (await any_api.acquire("a", ann)).body["token"]
    async with Stream(any_api, f"?session={bob}") as stream:
        await stream.next()
        waiting = any_api.start(any_api.acquire("a", bob, wait="30s"))
        await any_api.until_queued("a", 1)
        await any_api.post("/v1/locks/a/release", {"session": ann, "token": token})
        await waiting
        turn = await stream.next()
        assert (turn.what, turn.data["session"]) == ("granted", bob)
        await any_api.advance(2_000)
        assert [(await stream.next()).what for _ in range(2)] == ["expired", "lost"]


async def test_a_reconnected_client_gets_missed_events(any_api: Api) -> None:
    """No event is repeated or lost, with the header or with `after`."""
    ann = await any_api.open()
    async with Stream(any_api, "?prefix=/locks/") as stream:
        await stream.next()
        await any_api.acquire("a", ann)
        await stream.next()
        seen = stream.last_id
    await any_api.acquire("b", ann)
    await any_api.acquire("c", ann)
    for query, last_id in (("&after=0", seen), (f"&after={seen}", None)):
        async with Stream(any_api, f"?prefix=/locks/{query}", last_id) as stream:
            opened = await stream.next()
            assert opened.id == seen
            assert [(await stream.next()).data["name"] for _ in range(2)] == ["b", "c"]


async def test_dropped_events_are_reported(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    """The stream continues with new events, and reports the position."""
    monkeypatch.setattr(limits, "EVENTS_KEPT_MAX", 2)
    ann = await api.open()
    for name in "abcd":
        await api.acquire(name, ann)
    async with Stream(api, "?after=1") as stream:
        assert (await stream.next()).what == "open"
        resync = await stream.next()
        assert resync.what == "resync"
        assert resync.data == {"lost_after": 1, "from": resync.id}
        assert resync.id == api.node.applied_index
        await api.acquire("e", ann)
        assert (await stream.next()).data["name"] == "e"


async def test_a_stream_waits_until_the_node_reaches_its_position(api: Api) -> None:
    """The client comes from a node that was ahead."""
    ann = await api.open()
    after = api.node.applied_index + 2
    async with Stream(api, "", last_id=after) as stream:
        assert (await stream.next()).id == after
        for name in "abc":
            await api.acquire(name, ann)
        received = await stream.next()
        assert (received.id, received.data["name"]) == (after + 1, "c")


async def test_heartbeats_have_the_position(make_api: MakeApi) -> None:
    """For a reconnect."""
    api: Api = await make_api(heartbeat_ms=10)
    async with Stream(api, "?prefix=/locks/nobody") as stream:
        await stream.next()
        await stream.beat()
        ann = await api.open()
        got = await api.acquire("other", ann)
        position = int(got.headers["Coterie-Index"])
        while (stream.last_id or 0) < position:
            await stream.beat()
        assert stream.last_id == position


async def test_a_node_without_a_leader_ends_its_streams(
    make_api: MakeApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Other nodes may have events. Streams with stale reads continue."""
    monkeypatch.setattr(reads, "NO_LEADER_MS", 1_000)
    api: Api = await make_api(heartbeat_ms=10)
    async with Stream(api) as stream, Stream(api, "?consistency=stale") as stale:
        assert (await stream.next()).what == "open"
        assert (await stale.next()).what == "open"
        await stream.beat()
        api.node.leader = None
        goodbye = await stream.next()
        assert (goodbye.what, goodbye.data) == ("bye", {"why": "this node has no leader"})
        await stale.beat()


async def test_the_number_of_watchers_is_limited(make_api: MakeApi) -> None:
    """Further watchers are refused until another one ends."""
    api: Api = await make_api(watchers_max=1)
    async with Stream(api) as stream:
        await stream.next()
        got = await api.get("/v1/watch")
        assert (got.status, got.code) == (503, "overloaded")
        page = (await api.get("/metrics")).body
        assert "coterie_http_watchers 1.0" in page
        assert "coterie_http_watchers_refused_total 1.0" in page

    hub = api.gateway._context.hub
    await until(lambda: len(hub) == 0)
    async with Stream(api) as stream:
        assert (await stream.next()).what == "open"


async def test_a_stopping_server_ends_its_streams(make_api: MakeApi) -> None:
    """The last message has the time to reconnect, and new watchers are refused."""
    api: Api = await make_api()
    async with Stream(api) as stream:
        await stream.next()
        api.gateway.drain()
        bye = await stream.next()
        assert (bye.what, bye.id) == ("bye", None)
        assert await stream.ended()


async def test_slow_watchers_are_disconnected(make_api: MakeApi) -> None:
    """They can reconnect with their position."""
    api: Api = await make_api(write_timeout_ms=50)
    loop = asyncio.get_running_loop()
    with socket.create_connection((api.host, api.port)) as client:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        client.setblocking(False)
        await loop.sock_sendall(client, b"GET /v1/watch HTTP/1.1\r\nHost: x\r\n\r\n")
        names = [f"{'long' * 40}-{number}" for number in range(500)]
        hub = api.gateway._context.hub

        async def is_cut() -> bool:
            ann = await api.open()
            calls = [{"call": f"POST /v1/locks/{name}/acquire", "session": ann} for name in names]
            await api.post("/v1/batch", {"commands": calls})
            await api.close_session(ann)
            return bool(hub.too_slow == 1)

        await until(is_cut)
        assert len(hub) == 0


async def test_list_events_in_pages(any_api: Api) -> None:
    """Events have the same members as in a stream."""
    ann = await any_api.open()
    for name in "abc":
        await any_api.acquire(name, ann)
    await any_api.close_session(ann)
    first = (await any_api.get("/v1/events?prefix=/locks/&limit=2")).body
    assert [(event["what"], event["name"]) for event in first["events"]] == [
        ("granted", "a"),
        ("granted", "b"),
    ]
    assert (first["more"], first["lost"]) == (True, False)
    rest = (await any_api.get(f"/v1/events?prefix=/locks/&after={first['next']}")).body
    assert [event["what"] for event in rest["events"]] == ["granted", "lost", "lost", "lost"]
    assert rest["more"] is False
    none = (await any_api.get(f"/v1/events?after={rest['next']}")).body
    assert (none["events"], none["next"] >= rest["next"]) == ([], True)
    ahead = (await any_api.get(f"/v1/events?after={rest['next'] + 1000}")).body
    assert ahead["next"] == rest["next"] + 1000
    of_ann = (await any_api.get(f"/v1/events?session={ann}&prefix=/v1/sessions/")).body
    assert [event["what"] for event in of_ann["events"]] == ["opened", "closed"]


@pytest.mark.parametrize(
    ("query", "names"),
    [
        ("path=/locks/orders", ["orders"]),
        ("path=/v1/locks/orders", ["orders"]),
        ("path=/locks/ord*", ["orders", "orders-archive", "orders/eu"]),
        ("path=/locks/orders/", ["orders/eu"]),
        ("path=/locks/", ["orders", "orders-archive", "orders/eu", "x"]),
        ("path=/locks", ["orders", "orders-archive", "orders/eu", "x"]),
        ("path=/locks/x&path=/locks/orders", ["orders", "x"]),
        ("prefix=/locks/orders", ["orders", "orders-archive", "orders/eu"]),
        ("path=/tubes/mail", ["mail"]),
        ("path=/tubes/mail/jobs/<job>", ["mail"]),
    ],
)
async def test_a_path_matches_one_object(api: Api, query: str, names: list[str]) -> None:
    """Parts of the object are included, but not objects with the same prefix."""
    session = await api.open()
    for name in ("orders", "orders-archive", "orders%2Feu", "x"):
        await api.acquire(name, session)
    job = (await api.post("/v1/tubes/mail/jobs", {"body": "x"})).body["job"]
    await api.post("/v1/tubes/mail-archive/jobs", {"body": "x"})
    got = await api.get(f"/v1/events?{query.replace('<job>', str(job))}")
    assert [event["name"] for event in got.body["events"]] == names


async def test_a_page_reports_dropped_events(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    """`lost` is true if events were dropped."""
    monkeypatch.setattr(limits, "EVENTS_KEPT_MAX", 1)
    await api.open()
    await api.open()
    assert (await api.get("/v1/events?after=1")).body["lost"] is False
    assert (await api.get("/v1/events?after=0")).body["lost"] is True


@pytest.mark.parametrize(
    ("query", "headers", "field"),
    [
        ("?prefix=locks", {}, "prefix"),
        ("?prefix=", {}, "prefix"),
        ("?path=/lock/a", {}, "path"),
        ("?path=a", {}, "path"),
        ("?session=", {}, "session"),
        ("?after=-1", {}, "after"),
        ("?after=1&after=2", {}, "after"),
        ("?limits=1", {}, "limits"),
        ("", {"Last-Event-ID": "now"}, "Last-Event-ID"),
    ],
)
async def test_invalid_parameters_are_refused(
    api: Api, query: str, headers: dict[str, str], field: str
) -> None:
    """The problem is returned before a stream starts."""
    got: Any = await api.get(f"/v1/watch{query}", headers=headers)
    assert (got.status, got.body["field"]) == (400, field)


async def test_the_refusal_of_a_prefix_shows_a_valid_one(api: Api) -> None:
    detail = (await api.get("/v1/watch?prefix=locks")).body["detail"]
    assert '"locks" is not the prefix of a path; write /locks/' in detail


async def test_a_client_that_leaves_before_the_stream_begins_is_not_an_error(
    api: Api, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """The connection is closing, but its end has not been reported."""

    async def write(*_: Any) -> None:
        raise ConnectionResetError

    monkeypatch.setattr(web.StreamResponse, "write", write)
    reader, writer = await asyncio.open_connection(api.host, api.port)
    writer.write(b"GET /v1/watch HTTP/1.1\r\nHost: h\r\n\r\n")
    assert (await reader.read()).endswith(b"\r\n\r\n")
    writer.close()
    assert not caplog.records


async def test_a_head_request_starts_no_stream(api: Api) -> None:
    """The content type is the usual one."""
    got = await api.call("HEAD", "/v1/watch")
    assert (got.status, got.headers["Content-Type"]) == (200, "text/event-stream; charset=utf-8")


async def test_a_stream_before_the_first_entry_has_no_position(api: Api) -> None:
    """An id of 0 would have another meaning."""
    async with Stream(api) as stream:
        opened = await stream.next()
        assert (opened.id, opened.data["after"]) == (None, 0)
