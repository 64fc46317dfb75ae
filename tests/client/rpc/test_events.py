"""Watches, from the bytes of the stream to the client."""

from __future__ import annotations

import asyncio
import contextlib

import msgspec
import pytest

from coterie.client.aio import AsyncClient
from coterie.client.rpc.events import Event, EventStream, Resync
from coterie.client.rpc.retry import Policy
from coterie.errors import BadRequest
from coterie.gateway.events.matching import message
from coterie.gateway.events.watchers import GOODBYE
from coterie.testing.served_node import ServedNode
from tests.polling import until


def reported(index: int, seq: int = 0, *, is_last: bool = True) -> bytes:
    """Return the bytes of an event. Only the last event of a log entry has the position."""
    fields = {
        "index": index,
        "seq": seq,
        "what": "granted",
        "path": "/locks/orders",
        "kind": "lock",
        "name": "orders",
        "token": index,
    }
    return message("granted", fields, index if is_last else None)


OPENING = message("open", {"after": 4, "applied": 9}, 4, retry_ms=1_000)


def places(happenings: list[Event | Resync]) -> list[tuple[int, int]]:
    """Return the positions of events."""
    return [(event.index, event.seq) for event in happenings if isinstance(event, Event)]


@pytest.mark.parametrize("step", [1, 3, 10_000])
def test_bytes_may_arrive_in_any_pieces(step: int) -> None:
    """One by one, or all together."""
    feed = EventStream()
    stream = OPENING + reported(5) + b": still here\nid: 8\n\n" + reported(9)
    happenings = []
    for at in range(0, len(stream), step):
        happenings += feed.feed(stream[at : at + step])
    assert places(happenings) == [(5, 0), (9, 0)]
    [event, _] = happenings
    assert isinstance(event, Event)
    assert (event.what, event.name, event.token) == ("granted", "orders", 5)
    assert event.details["path"] == "/locks/orders"
    assert feed.after == 9


def test_the_start_position_is_kept() -> None:
    """No event is missed before the first one arrives."""
    feed = EventStream()
    assert feed.feed(OPENING) == []
    assert feed.after == 4


def test_a_keepalive_changes_the_position() -> None:
    """The next connection starts there."""
    feed = EventStream(3)
    feed.feed(OPENING + b": still here\nid: 8\n\n: still here\n\n")
    assert feed.after == 8


def test_a_connection_closed_inside_an_entry_loses_and_repeats_nothing() -> None:
    """The entry is sent again, and known events are skipped."""
    feed = EventStream()
    first = feed.feed(OPENING + reported(5, 0, is_last=False) + reported(5, 1, is_last=False)[:20])
    assert places(first) == [(5, 0)]
    assert feed.after == 4
    feed.connected()
    again = feed.feed(OPENING + reported(5, 0, is_last=False) + reported(5, 1) + reported(6))
    assert places(again) == [(5, 1), (6, 0)]
    assert feed.after == 6


def test_lost_events_are_reported() -> None:
    """The watch continues at the position of the node."""
    feed = EventStream(2)
    [resync] = feed.feed(message("resync", {"lost_after": 2, "from": 70}, 70))
    assert resync == Resync(lost_after=2, resumes_after=70)
    assert feed.after == 70


def test_a_goodbye_ends_the_connection_not_the_watch() -> None:
    """It continues at the next node."""
    feed = EventStream()
    assert feed.feed(OPENING + reported(5) + GOODBYE)[1:] == []
    assert feed.is_over
    feed.connected()
    assert not feed.is_over
    assert feed.after == 5


def test_unknown_members_are_kept_in_the_details() -> None:
    """Newer nodes may send them."""
    fields = {"index": 1, "seq": 0, "what": "new", "path": "/x", "phase": "full"}
    [event] = EventStream().feed(b"data: " + msgspec.json.encode(fields) + b"\n\n")
    assert isinstance(event, Event)
    assert event.details["phase"] == "full"


@pytest.mark.parametrize(
    "nonsense",
    [
        b"data: no JSON\n\n",
        b"data: [1]\n\n",
        b'data: {"index": 6}\n\n',
        b'data: {"index": "6", "seq": 0, "what": "x", "path": "/"}\n\n',
        b"event: resync\ndata: {}\n\n",
    ],
)
def test_invalid_data_ends_the_connection(nonsense: bytes) -> None:
    """The events before it are yielded, and the next node continues."""
    feed = EventStream()
    assert places(feed.feed(OPENING + reported(5) + nonsense + reported(6))) == [(5, 0)]
    assert feed.is_over
    feed.connected()
    assert places(feed.feed(OPENING + reported(6))) == [(6, 0)]


@pytest.mark.parametrize("endless", [b"x" * 70_000, b"data: x\n" * 10_000])
def test_an_endless_event_ends_the_connection(endless: bytes) -> None:
    """Before it fills the memory."""
    feed = EventStream()
    for _ in range(200):
        feed.feed(endless)
        if feed.is_over:
            return
    pytest.fail("more than ten megabytes were kept")


def test_a_node_that_is_behind_does_not_reset_the_position() -> None:
    """Its keepalives have older positions."""
    feed = EventStream(100)
    feed.feed(b": still here\nid: 90\n\n")
    assert feed.after == 100
    feed.feed(b": still here\nid: " + b"9" * 5_000 + b"\n\n")
    assert feed.after == 100


def test_events_are_lost_only_if_all_nodes_have_lost_them() -> None:
    """A restarted node has fewer events than the others."""
    forgotten = OPENING + message("resync", {"lost_after": 4, "from": 9}, 9) + reported(10)
    feed = EventStream(4, nodes=2)
    assert feed.feed(forgotten) == []
    assert (feed.is_over, feed.after) == (True, 4)
    feed.connected()
    assert places(feed.feed(OPENING + reported(5))) == [(5, 0)]
    for is_last in (False, True):
        feed.connected()
        happenings = feed.feed(forgotten)
        assert (Resync(lost_after=4, resumes_after=9) in happenings) is is_last
    assert places(happenings) == [(10, 0)]


async def test_a_watch_continues_with_the_next_connection() -> None:
    """After the end of the stream, silence, or a node that is not ready."""
    asked: list[str] = []
    ended = asyncio.Event()
    head = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n"
    busy = b'{"code":"not_ready","definite":true,"retryable":true,"detail":"d"}'
    answers = [
        head + OPENING + reported(5) + reported(6, 0, is_last=False),
        b"HTTP/1.1 503 x\r\nContent-Length: %d\r\n\r\n%s" % (len(busy), busy),
        head + OPENING + reported(6, 0, is_last=False) + reported(6, 1) + GOODBYE,
        head + OPENING + reported(7),
    ]

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        asked.append((await reader.readuntil(b"\r\n\r\n")).split()[1].decode())
        writer.write(answers[len(asked) - 1])
        await writer.drain()
        if len(asked) == len(answers):
            await reader.read()
        writer.close()
        with contextlib.suppress(ConnectionError):
            await writer.wait_closed()
        if len(asked) == len(answers):
            ended.set()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    host, port = server.sockets[0].getsockname()
    policy = Policy(pause_first_ms=1, pause_most_ms=2)
    happenings = []
    async with AsyncClient(f"{host}:{port}", policy=policy) as client:
        watching = client.watch("/locks/", session="s 1")
        async for happening in watching:
            happenings.append(happening)
            if len(happenings) == 4:
                break
        await watching.aclose()
    await ended.wait()
    server.close()
    assert places(happenings) == [(5, 0), (6, 0), (6, 1), (7, 0)]
    query = "/v1/watch?path=%2Flocks%2F&session=s+1"
    assert asked == [query, f"{query}&after=5", f"{query}&after=5", f"{query}&after=6"]


async def test_an_invalid_watch_raises_an_error() -> None:
    """Repeating it would not help."""
    body = b'{"code":"bad_request","definite":true,"retryable":false,"detail":"d","field":"prefix"}'
    ended = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 400 x\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))
        writer.close()
        await writer.wait_closed()
        ended.set()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    host, port = server.sockets[0].getsockname()
    async with AsyncClient(f"{host}:{port}") as client:
        with pytest.raises(BadRequest) as caught:
            await anext(client.watch("locks"))
    await ended.wait()
    server.close()
    assert caught.value.field == "prefix"


async def test_a_watch_does_not_follow_redirects(caplog: pytest.LogCaptureFixture) -> None:
    """Nodes send none, and its target is not an endpoint of the client."""
    asked: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        asked.append((await reader.readuntil(b"\r\n\r\n")).split()[1])
        writer.write(b"HTTP/1.1 302 x\r\nLocation: /elsewhere\r\nContent-Length: 0\r\n\r\n")
        writer.close()
        await writer.wait_closed()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    host, port = server.sockets[0].getsockname()
    async with AsyncClient(f"{host}:{port}") as client:
        watching = asyncio.create_task(anext(client.watch()))
        await until(lambda: "302" in caplog.text and len(asked) > 1)
        watching.cancel()
        await asyncio.wait({watching})
    server.close()
    assert set(asked) == {b"/v1/watch"}
    assert caplog.text.count("cannot watch") == 1


async def test_a_watch_ends_with_its_client() -> None:
    """It opens no new connection."""
    connected = 0
    begun = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal connected
        connected += 1
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 x\r\nContent-Type: text/event-stream\r\n\r\n" + OPENING)
        begun.set()
        await reader.read()
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    host, port = server.sockets[0].getsockname()
    client = AsyncClient(f"{host}:{port}")
    watching = asyncio.ensure_future(anext(client.watch()))
    await begun.wait()
    await client.close()
    with pytest.raises(RuntimeError, match="closed"):
        await asyncio.wait_for(watching, 30)
    server.close()
    assert connected == 1


async def test_a_watch_that_waits_for_an_event_ends_with_its_client(served: ServedNode) -> None:
    """When its connections are closed, aiohttp does not wake a task that reads a response."""
    async with AsyncClient(served.endpoint) as client:
        async with client.lock("orders"):
            pass
        events = client.watch("/locks/orders", after=0)
        assert [(await anext(events)).what for _ in range(2)] == ["granted", "released"]  # type: ignore[union-attr]
        waiting = asyncio.ensure_future(anext(events))
    with pytest.raises(RuntimeError, match="the client is closed"):
        await waiting
