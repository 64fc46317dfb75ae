"""The channel: operations, pushes, limits. `test_access.py` tests its access control."""

from __future__ import annotations

import itertools
from typing import Any
from urllib.parse import parse_qsl

import aiohttp
import msgspec
import pytest

from coterie.api.channel import CBOR, DRAINED, ITEMS_MAX, JSON, OPERATIONS_MAX, WATCHES_MAX
from coterie.api.sessions import KeepAlive
from coterie.gateway.channel import connection
from coterie.gateway.operations import scheduler
from coterie.net.limits import BUFFERS
from coterie.testing.local_node import LocalNode
from tests.gateway.channels import ChannelClient
from tests.gateway.conftest import Api, MakeApi
from tests.gateway.example_requests import EXAMPLES
from tests.net.test_websocket import masked
from tests.polling import until
from tests.sessions import UNKNOWN

ACQUIRE = "POST /v1/locks/l/acquire"
both_encodings = pytest.mark.parametrize("protocol", [JSON, CBOR])


def server_side(api: Api) -> list[connection.Channel]:
    return list(api.gateway._channels.channels)


def as_operation(api: Api, method: str, target: str, body: Any) -> tuple[str, Any]:
    """Return the operation id and the fields of an HTTP request."""
    path, _, query = target.partition("?")
    route, _ = api.gateway._context.find_route(method, path)
    return route.operation, {
        **route.path_reader.read(path),
        **dict(parse_qsl(query)),
        **(body or {}),
    }


@both_encodings
@pytest.mark.parametrize("by_id", [False, True])
async def test_all_examples_have_the_responses_of_http(
    api: Api, protocol: str, by_id: bool
) -> None:
    """Each is repeated over HTTP with the same key, so the fingerprints are equal too."""
    channel = await ChannelClient.open(api, protocol)
    kept: dict[str, Any] = {}
    for number, original in enumerate(EXAMPLES):
        example = original.filled(kept)
        target = example.target.replace(" ", "%20")
        if example.streams or not target.startswith("/v1/") or target.startswith("/v1/cluster/"):
            continue
        headers = {"Idempotency-Key": f"~{number}", **example.headers}
        lower = {name.lower(): value for name, value in headers.items()}
        call, fields = f"{example.method} {target}", example.body
        if by_id:
            call, fields = as_operation(api, example.method, target, example.body)
        got = await channel.call(call, fields, headers["Idempotency-Key"], **lower)
        headers["Accept"] = "application/cbor" if protocol == CBOR else "application/json"
        # A repeat would open another session.
        has_secret = "." in str((got.body or {}).get("session"))
        same = (
            got
            if has_secret
            else await api.call(example.method, target, example.body, headers=headers)
        )
        assert (got.status, got.body) == (example.status, same.body), call
        kept |= example.kept(got.body)


@both_encodings
@pytest.mark.parametrize(
    ("call", "fields", "field"),
    [
        ("acquire", {}, "call"),
        ("getMetrics", {}, "call"),
        ("getLock", None, "name"),
        ("getLock", [], "body"),
        ("getLock", {"name": ["l"]}, "name"),
        ("getLock", {"name": "l" * 10_000}, "name"),
        ("getLock", {"name": "l", "consistency": True}, "consistency"),
        ("getSession", {"session": UNKNOWN}, "session"),
        ("listLocks", {"limit": [1, 2]}, "limit"),
        ("watchEvents", {"path": ["/locks/"] * 17}, "query"),
        ("openSession", {"ttl": 1, "nonce": "1"}, "nonce"),
        ("renewSession", {"id": "1-a", "session": UNKNOWN}, "session"),
        ("acquireLock", {"name": "l", "session": UNKNOWN, "wait_ms": 1}, "wait_ms"),
    ],
)
async def test_invalid_fields_are_named(
    api: Api, protocol: str, call: str, fields: Any, field: str
) -> None:
    got = await (await ChannelClient.open(api, protocol)).call(call, fields)
    assert (got.status, got.body["field"], api.node.taken) == (400, field, [])


@both_encodings
async def test_invalid_operations_leave_the_channel_open(api: Api, protocol: str) -> None:
    channel = await ChannelClient.open(api, protocol)
    for request, status, field in (
        (["acquire"], 400, "call"),
        (["GET /metrics"], 400, "call"),
        (["GET /v1/cluster/backup"], 400, "call"),
        (["HEAD /v1/locks"], 400, "call"),
        (["GET /v1/watch?path=x"], 400, "path"),
        (["GET /v1/channel"], 404, None),
        (["PUT /v1/locks"], 405, None),
        (["POST /v1/sessions", {"tll": 1}], 400, "tll"),
        (["POST /v1/sessions", {"ttl": 1}, "a b"], 400, "Idempotency-Key"),
        (["POST /v1/sessions", {"ttl": 1}, ""], 400, "Idempotency-Key"),
        (["POST /v1/sessions", {"name": "x" * 200_000}], 413, None),
    ):
        got = await channel.call(*request)
        assert (got.status, got.body.get("field")) == (status, field), request[0]
    assert "coterie-stale-ms" in (await channel.call("GET /v1/locks?consistency=stale")).headers
    assert BUFFERS.quota.total == 0


@both_encodings
@pytest.mark.parametrize(
    "items",
    [
        [1, "GET /livez"],
        [[0, "GET /livez"]],
        [[1, "GET /v1/watch"]] * 2,
        [[1, ""]] * (ITEMS_MAX + 1),
    ],
)
async def test_invalid_items_close_the_channel(api: Api, protocol: str, items: list[Any]) -> None:
    channel = await ChannelClient.open(api, protocol)
    await channel.send(*items)
    assert (await channel.socket.receive()).data == 1007
    assert not server_side(api)


async def test_the_node_closes_the_connection_after_its_close_frame(api: Api) -> None:
    """It does not wait for a client that never responds."""
    channel = await ChannelClient.open(api)
    await channel.send([0, "GET /livez"])
    await until(lambda: channel.socket._conn.transport is None)


@pytest.mark.parametrize(
    ("payload", "code"),
    [
        (b"", 1000),
        (b"\x03\xe9\xc3\xa9", 1000),
        ((4999).to_bytes(2), 1000),
        (b"\x03", 1002),
        *((code.to_bytes(2), 1002) for code in (0, 999, 1004, 1005, 1006, 1015, 2999, 5000)),
        (b"\x03\xe8\xff", 1002),
    ],
)
async def test_the_response_to_a_close_frame(api: Api, payload: bytes, code: int) -> None:
    channel = await ChannelClient.open(api)
    [served] = server_side(api)
    served.connection.data_received(masked(0x88, payload))
    assert (await channel.socket.receive()).data == code


async def test_handshakes(api: Api) -> None:
    for method in ("GET", "POST"):
        assert (await api.call(method, "/v1/channel")).body["field"] == "Upgrade"
    rebound = {"Origin": "http://evil.example", "Host": "evil.example"}
    for headers in ({"Origin": "http://evil.example"}, {"Origin": "null"}, rebound):
        with pytest.raises(aiohttp.WSServerHandshakeError, match="403"):
            await ChannelClient.open(api, headers=headers)
    channel = await ChannelClient.open(api, origin=f"http://{api.host}:{api.port}", autoping=False)
    await channel.socket.ping(b"x")
    assert (await channel.socket.receive())[:2] == (aiohttp.WSMsgType.PONG, b"x")
    await channel.socket.close()
    assert channel.socket.close_code == 1000


@pytest.mark.parametrize("end", ["cancel", "close"])
async def test_a_waiter_without_a_number_loses_its_position(any_api: Api, end: str) -> None:
    api = any_api
    holder, first, second = [await api.open() for _ in range(3)]
    await api.acquire("l", holder)
    old, new = await ChannelClient.open(api), await ChannelClient.open(api)
    body = {"session": first, "wait": "20s"}
    await old.send([1, ACQUIRE, body, "~k"])
    await api.until_queued("l", 1)
    await new.send([2, ACQUIRE, {"session": second, "wait": "20s"}])
    await api.until_queued("l", 2)
    if end == "cancel":
        await old.send([1, "cancel"], [1, "cancel"])
        assert (await old.next(1))[:2] == [499, None]
    else:
        await old.socket.close()
    await api.until_queued("l", 1)
    await new.send([1, ACQUIRE, body, "~k"])
    await api.until_queued("l", 2)
    assert (await new.call(f"POST /v1/sessions/{holder}/close", {"session": holder})).status == 204
    assert (await new.next(2))[1]["session"] == second


@both_encodings
async def test_pushes_report_only_losses(any_api: Api, protocol: str) -> None:
    api, channel = any_api, await ChannelClient.open(any_api, protocol)
    own, other = {"session": await channel.session()}, await api.open()
    token = (await channel.call(ACQUIRE, own)).body["token"]
    await channel.call("POST /v1/locks/l/release", own | {"token": token})
    await api.post("/v1/resources/r/tickets", {"session": other, "ticket": "t"})
    await channel.call("POST /v1/resources/r/claim", own)
    await channel.call("POST /v1/locks/kept/acquire", own)
    assert await channel.pushes() == []
    token = (await api.acquire("l", own["session"])).body["token"]
    await api.post("/v1/locks/l/release", own | {"token": token})
    await api.close_session(other)
    await api.close_session(own["session"])
    assert [(name, data["name"]) for name, data in await channel.pushes()] == [
        ("revoked", "r"),
        ("closed", own["session"]),
    ]
    assert not server_side(api)[0].sessions


async def test_the_channel_of_the_last_renewal_is_warned(api: Api) -> None:
    old, new = await ChannelClient.open(api), await ChannelClient.open(api)
    session = await old.session()

    async def pushes_after(ms: int) -> list[tuple[str, Any]]:
        await api.advance(ms)
        await api.open()  # Only a log entry changes the time of the state.
        return await new.pushes()

    for _ in range(2):
        await new.call("POST /v1/sessions/keepalive", {"sessions": [session]})
        assert await pushes_after(19_000) == []
        warning = {"session": session, "expires_in_ms": 9_000}
        assert await pushes_after(2_000) == [("expiring", warning)]
        assert await pushes_after(2_000) == []
    assert [name for name, _ in await pushes_after(8_000)] == ["expired"]
    assert await old.pushes() == []


@both_encodings
async def test_a_watch_and_a_drain(api: Api, protocol: str) -> None:
    """The channel is closed after its last response."""
    channel = await ChannelClient.open(api, protocol)

    async def next_event() -> list[Any]:
        while (item := await channel.next(1))[0] == "heartbeat":
            pass
        return item

    await channel.send([1, "GET /v1/watch?path=/locks/"])
    assert (await next_event())[0] == "open"
    await api.acquire("l", await api.open())
    [event] = (await api.get("/v1/events?path=/locks/")).body["events"]
    assert await next_event() == ["granted", event, event["index"]]
    await channel.send([2, ACQUIRE, {"session": await api.open(), "wait": "1s"}])
    await api.until_queued("l", 1)
    api.gateway.drain()
    assert await channel.next(0) == ["draining", {"nodes": []}, None]
    assert [(await next_event())[0] for _ in range(2)] == ["bye", 200]
    await api.advance(1_000)
    assert (await channel.next(2))[0] == 409
    assert (await channel.socket.receive()).data == DRAINED


async def test_only_an_idle_channel_times_out(make_api: MakeApi) -> None:
    now = [0.0]
    api = await make_api(clock=lambda: now[0])
    unused, idle, busy = [await ChannelClient.open(api) for _ in range(3)]
    await idle.session()
    await busy.send([1, "GET /v1/watch"])
    await busy.session()
    now[0] = 76.0
    await api.open()
    for channel in (unused, idle):
        assert (await channel.socket.receive()).type is aiohttp.WSMsgType.CLOSED
    assert await busy.session()


async def test_a_channel_cannot_use_up_the_limits_of_the_node(make_api: MakeApi) -> None:
    api = await make_api(requests_max=OPERATIONS_MAX + 1)
    flood, other = await ChannelClient.open(api), await ChannelClient.open(api)
    call = "GET /v1/locks"
    api.node.is_silent = True
    await flood.send(*([id, call] for id in range(1, ITEMS_MAX + 1)))
    assert (await flood.next(ITEMS_MAX))[1]["code"] == "overloaded"
    api.node.is_silent = False
    assert (await other.call(call)).status == 200
    await flood.socket.close()
    assert api.gateway.in_progress == 0


async def test_a_channel_has_few_watches(api: Api) -> None:
    channel = await ChannelClient.open(api)
    await channel.send(*([id, "GET /v1/watch"] for id in range(1, WATCHES_MAX + 2)))
    assert (await channel.next(WATCHES_MAX + 1))[1]["code"] == "overloaded"
    await channel.send([1, "cancel"], [100, "GET /v1/watch"])
    assert (await channel.next(100))[0] == "open"


@pytest.mark.parametrize("cancels", [False, True])
async def test_little_work_of_one_channel_is_ahead_of_a_keepalive(
    api: Api, monkeypatch: pytest.MonkeyPatch, cancels: bool
) -> None:
    flood, other = await ChannelClient.open(api), await ChannelClient.open(api)
    items = []
    for id in range(1, 21):
        items += [[id, "POST /v1/sessions/keepalive", {"sessions": [UNKNOWN] * 500}]]
        items += [[id, "cancel"]] * cancels
    with monkeypatch.context() as slow_log:
        slow_log.setattr(LocalNode, "_seal", lambda _: None)
        await flood.send(*items)
        await until(lambda: api.node.taken and not api.gateway._context.scheduler.urgent)
        assert len(api.node.taken) == 3
        await other.send([1, f"POST /v1/sessions/{UNKNOWN}/keepalive", {"session": UNKNOWN}])
        await until(lambda: len(api.node.taken) == 4)
    api.node._seal()
    assert (await flood.next(20))[0] in {200, 499}


async def test_cancelled_commands_count_until_the_node_has_applied_them(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "_CANCELLED_MAX", 10)
    channel = await ChannelClient.open(api)
    with monkeypatch.context() as slow_log:
        slow_log.setattr(LocalNode, "_seal", lambda _: None)
        for _ in range(10):
            await channel.send([1, "openSession", {"ttl": 1}])
            await until(lambda: api.gateway.in_progress)
            await channel.send([1, "cancel"])
            assert (await channel.next(1))[0] == 499
        assert (await channel.call("openSession", {"ttl": 1})).status == 503
    api.node._seal()
    assert await channel.session()


@pytest.mark.parametrize("has_started", [False, True])
async def test_a_channel_serves_after_very_many_cancelled_requests(
    api: Api, has_started: bool
) -> None:
    """Together, they exceed its limits of operations, of queued bytes, and of cancelled commands."""
    channel = await ChannelClient.open(api)
    holder, waiter = await channel.session(), await channel.session()
    assert (await channel.call(ACQUIRE, {"session": holder})).status == 200
    ids = range(1, 101)
    requests = [[id, ACQUIRE, {"session": waiter, "wait": "1h", "note": "x" * 200}] for id in ids]
    for _ in range(30):
        if has_started:
            await channel.send(*requests)
            await until(lambda: api.node.parked == len(ids))
            await channel.send(*([id, "cancel"] for id in ids))
        else:
            await channel.send(*(item for each in requests for item in (each, [each[0], "cancel"])))
        assert {(await channel.next(id))[0] for id in ids} == {499}
        await until(lambda: not api.node.parked)
    # It still reads ahead, so it finds this cancellation before it starts the request.
    taken = len(api.node.taken)
    await channel.send(requests[0], [1, "cancel"])
    assert ((await channel.next(1))[0], len(api.node.taken)) == (499, taken)
    assert await channel.session()


@pytest.mark.parametrize(
    ("count", "size", "padding", "ahead_max"),
    [(500, 1, 0, 20), (16, 20_000, 0, 2), (16, 1, 8_000, 4)],
)
async def test_a_keepalive_overtakes_a_flood(
    make_api: MakeApi, count: int, size: int, padding: int, ahead_max: int
) -> None:
    """Time passes so fast that the flood uses up that of each loop iteration."""
    api = await make_api(clock=itertools.count(0, 0.002).__next__)
    other = await ChannelClient.open(api)
    [keeping] = server_side(api)
    flood = await ChannelClient.open(api)
    [flooding] = set(server_side(api)) - {keeping}
    session = await other.session()
    keepalive = [[1, f"POST /v1/sessions/{session}/keepalive", {"session": session.secret}]]
    call = "POST /v1/tubes/t/jobs#" + "x" * padding
    jobs = [[id, call, {"body": "x" * size}] for id in range(1, count + 1)]
    for channel, items in ((flooding, jobs), (keeping, keepalive)):
        channel.connection.data_received(masked(0x81, msgspec.json.encode(items)))
    assert (await flood.next(count))[0] == 201
    assert [type(command) for command in api.node.taken].index(KeepAlive) <= ahead_max


@pytest.mark.both_loops
async def test_responses_wait_for_a_client_that_does_not_read(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They use neither memory nor the limits of the node."""
    monkeypatch.setattr(scheduler, "SLOW_S", float("inf"))
    await api.post("/v1/tubes/t/jobs", {"body": "x" * 60_000})
    channel = await ChannelClient.open(api)
    await channel.send(*([id, "GET /v1/jobs/1"] for id in range(1, 501)))
    [served] = server_side(api)
    await until(lambda: served.connection.writing_paused and not api.gateway.in_progress)
    assert served.connection.transport.get_write_buffer_size() < 300_000
    assert {(await channel.next(id))[0] for id in range(1, 501)} == {200}
