"""Clients: classification of responses, retries, and the recorded history."""

from __future__ import annotations

import asyncio
import random
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import msgspec
import pytest

from coterie.gateway.server import NATIVE_ROUTES
from coterie.testing.served_node import running_node
from jepsen.calls import ROUTES, call, request
from jepsen.clients import Ask, Client, Links, meaning
from jepsen.history import Recorder, Type, operations
from jepsen.workloads import Arena
from tests.jepsen.calm import calm_cluster

DROP = "drop"
SILENCE = "silence"
Answer = tuple[int, Any] | str


class Scripted:
    """A node that returns the responses of a list in order, and repeats the last one.

    Attributes:
        heads: the heads of the received requests, in order.
    """

    def __init__(self, *script: Answer):
        self._script = list(script)
        self.heads: list[str] = []

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve one request per connection."""
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        self.heads.append(head)
        answer = self._script.pop(0) if len(self._script) > 1 else self._script[0]
        if answer == SILENCE:
            await reader.read()
        elif not isinstance(answer, str):
            status, body = answer
            raw = body if isinstance(body, bytes) else msgspec.json.encode(body)
            fields = "Connection: close\r\nCoterie-Index: 41\r\n"
            writer.write(
                f"HTTP/1.1 {status} -\r\n{fields}Content-Length: {len(raw)}\r\n\r\n".encode()
            )
            writer.write(raw)
            await writer.drain()
        writer.close()


@asynccontextmanager
async def asking(**nodes: Scripted) -> AsyncIterator[Client]:
    """Create a client for such nodes."""
    servers = {
        name: await asyncio.start_server(node.serve, "127.0.0.1", 0) for name, node in nodes.items()
    }
    urls = {
        name: (f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}",)
        for name, server in servers.items()
    }
    arena = Arena(Recorder(), random.Random(7), urls)
    try:
        async with Links(arena) as links:
            yield links.client(0, "client")
    finally:
        for server in servers.values():
            server.close()


def problem(code: str, *, definite: bool, **more: Any) -> dict[str, Any]:
    """Create the relevant part of a problem document."""
    return {"code": code, "definite": definite, **more}


def test_only_definite_errors_are_failures() -> None:
    """Only definite problems are failures; all other unsuccessful responses leave the operation
    open.
    """
    cases = [
        (200, {"a": 1}, Type.OK, ""),
        (204, b"", Type.OK, ""),
        (409, problem("lock_held", definite=True), Type.FAIL, "lock_held"),
        (503, problem("no_leader", definite=True), Type.FAIL, "no_leader"),
        (504, problem("timeout", definite=False), Type.INFO, "timeout"),
        (500, problem("internal", definite=False), Type.INFO, "internal"),
        (409, {"code": "without a word on it"}, Type.INFO, "without a word on it"),
        (502, {"message": "bad gateway"}, Type.INFO, "http_502"),
        (200, b"<html>", Type.INFO, "bad_answer"),
    ]
    for status, body, outcome, error in cases:
        raw = body if isinstance(body, bytes) else msgspec.json.encode(body)
        reply = meaning(status, raw, "n1", "17")
        assert (reply.outcome, reply.error) == (outcome, error), (status, body)


async def test_an_answer_is_taken_down_with_its_position() -> None:
    """The ok contains the members of the response and the index; the invoke contains the fields and
    the key.
    """
    async with asking(n1=Scripted((200, {"token": 5}))) as client:
        await call(client, "lock.acquire", "a", session="s", wait_ms=10)
        [operation] = operations(client.arena.recorder.lines)
    assert operation.result == {"token": 5, "index": 41}
    assert operation.value["session"] == "s"
    assert operation.value["wait_ms"] == 10
    assert len(operation.value["request_id"]) == 32
    assert (operation.f, operation.key, operation.node) == ("lock.acquire", "a", "n1")


async def test_a_refusal_is_a_failure_with_its_problem() -> None:
    """Its code is the error, and its members are recorded."""
    refusal = problem("lock_held", definite=True, holder_token=3)
    async with asking(n1=Scripted((409, refusal))) as client:
        reply = await call(client, "lock.acquire", "a", session="s")
        last = client.arena.recorder.lines[-1]
    assert not reply.is_ok
    assert (last.type, last.error, last.value["holder_token"]) == (Type.FAIL, "lock_held", 3)


async def test_a_connection_that_breaks_leaves_it_open_and_the_process_ends() -> None:
    """The next operation belongs to another process."""
    async with asking(n1=Scripted(DROP, (200, {}))) as client:
        await call(client, "lock.release", "a", session="s", token=1)
        await call(client, "lock.release", "a", session="s", token=1)
        first, second = operations(client.arena.recorder.lines)
    assert (first.outcome, first.error) == (Type.INFO, "lost")
    assert second.outcome is Type.OK
    assert second.process != first.process


async def test_no_answer_in_time_leaves_it_open() -> None:
    """The request may have been executed."""
    async with asking(n1=Scripted(SILENCE)) as client:
        ask = request("lock.release", "a", {"session": "s", "token": 1})
        reply = await client.do("lock.release", "a", {}, ask, timeout_s=0.02)
    assert (reply.outcome, reply.error) == (Type.INFO, "late")


async def test_a_refused_connection_is_a_failure() -> None:
    """Without a connection, nothing was sent."""
    with socket.socket() as bound:
        # Bound, but not listening, so no other process can get this port.
        bound.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{bound.getsockname()[1]}"
        async with Links(Arena(Recorder(), random.Random(7), {"n1": (url,)})) as links:
            reply = await call(links.client(0, "client"), "job.put", "mail", body="b")
    assert (reply.outcome, reply.error) == (Type.FAIL, "unreachable")


async def test_a_read_leaves_nothing_open() -> None:
    """A read without a response did not happen, and the process remains."""
    async with asking(n1=Scripted(DROP)) as client:
        await call(client, "lock.read", "a")
        await call(client, "lock.check", "a", token=1)
        first, second = operations(client.arena.recorder.lines)
    assert (first.outcome, second.outcome) == (Type.FAIL, Type.FAIL)
    assert first.process == second.process


async def test_a_cancelled_call_has_an_unknown_outcome() -> None:
    """A cancelled call ends as info before the cancellation is passed on."""
    node = Scripted(SILENCE)
    async with asking(n1=node) as client:
        asked = asyncio.create_task(call(client, "job.reserve", "mail"))
        while not node.heads:
            await asyncio.sleep(0)
        asked.cancel()
        await asyncio.gather(asked, return_exceptions=True)
        [operation] = operations(client.arena.recorder.lines)
    assert asked.cancelled()
    assert (operation.outcome, operation.error) == (Type.INFO, "hung_up")


async def test_a_patient_client_asks_other_nodes_under_the_same_key() -> None:
    """All attempts are one operation, and its result contains their number."""
    nodes = {"n1": Scripted(DROP), "n2": Scripted(DROP), "n3": Scripted((200, {"token": 1}))}
    async with asking(**nodes) as client:
        await client.do(
            "lock.acquire",
            "a",
            {},
            request("lock.acquire", "a", {"session": "s"}, request_id="k" * 32),
            at="n1",
            retry_s=5.0,
        )
        [operation] = operations(client.arena.recorder.lines)
    attempts = sum(len(node.heads) for node in nodes.values())
    assert operation.outcome is Type.OK
    assert operation.result.get("attempts", 1) == attempts > 1
    heads = [head.lower() for node in nodes.values() for head in node.heads]
    assert all(f"idempotency-key: {'k' * 32}" in head for head in heads)


@pytest.mark.parametrize(
    ("status", "code"),
    [(503, "no_leader"), (507, "disk_full"), (403, "forbidden"), (409, "wrong_cluster")],
)
async def test_a_definite_failure_after_an_open_attempt_stays_open(status: int, code: str) -> None:
    """The error of one node proves nothing about earlier attempts."""
    async with asking(n1=Scripted(DROP, (status, problem(code, definite=True)))) as client:
        repeated = await call(client, "job.put", "mail", retry_s=1.0, body="b")
        single = await call(client, "job.put", "mail", body="c")
    assert (repeated.outcome, repeated.error) == (Type.INFO, code)
    assert (single.outcome, single.error) == (Type.FAIL, code)


async def test_a_refusal_settles_an_open_attempt() -> None:
    """The same key gets the response to the first attempt."""
    refusal = (409, problem("duplicate_key", definite=True))
    async with asking(n1=Scripted(DROP, refusal)) as client:
        reply = await call(client, "job.put", "mail", retry_s=5.0, body="b")
    assert (reply.outcome, reply.error) == (Type.FAIL, "duplicate_key")


async def test_a_hold_that_has_ended_may_have_been_granted_to_an_open_attempt() -> None:
    ended = (410, problem("session_expired", definite=True))
    async with asking(n1=Scripted(DROP, ended)) as client:
        repeated = await call(client, "lock.acquire", "a", retry_s=5.0, session="1-s", hold=1)
        single = await call(client, "lock.acquire", "a", session="1-s", hold=2)
    assert (repeated.outcome, single.outcome) == (Type.INFO, Type.FAIL)


async def test_pages_are_read_as_one_operation() -> None:
    """All pages of all lists; `next` is sent as `after`."""
    node = Scripted((200, {"jobs": [1], "next": "x"}), (200, {"jobs": [2]}), (200, {"jobs": [3]}))
    async with asking(n1=node) as client:
        asks = [Ask("GET", f"/v1/a?state={state}", is_read=True) for state in "rd"]
        found = await client.pages("job.list", "mail", asks, "jobs")
        [operation] = operations(client.arena.recorder.lines)
    assert found == [1, 2, 3]
    assert operation.result == {"jobs": [1, 2, 3]}
    targets = [head.split()[1] for head in node.heads]
    assert targets == ["/v1/a?state=r", "/v1/a?state=r&after=x", "/v1/a?state=d"]


def test_fields_go_where_the_api_has_them() -> None:
    """Names are quoted in the path, the suffix of durations is removed, and the rest is unchanged."""
    ask = request("fifo.wait", "a/b", {"ticket": "t 1", "wait_ms": 500}, request_id="k")
    assert (ask.method, ask.path) == ("POST", "/v1/fifos/a%2Fb/tickets/t%201/wait")
    assert (ask.body, ask.wait_ms, ask.key) == ({"wait": "500ms"}, 500, "k")
    ask = request("schedule.set", "s", {"every_ms": 1_000, "job": {"ttr_ms": 2_000}})
    assert ask.body == {"every": "1000ms", "job": {"ttr": "2000ms"}}
    ask = request("ticket.remove", "r", {"session": "s", "ticket": "t"})
    assert (ask.path, ask.body) == ("/v1/resources/r/tickets/t/remove", {"session": "s"})
    ask = request("lock.read", "a", {"consistency": "stale"})
    assert (ask.path, ask.body, ask.is_read) == ("/v1/locks/a?consistency=stale", None, True)


@pytest.mark.parametrize("f", ROUTES)
def test_every_verb_is_a_call_of_the_api(f: str) -> None:
    """The method and the path exist, whatever the names in the path."""
    route = ROUTES[f]
    parts = f"/v1/{route.path.partition('?')[0]}".split("/")
    shapes = [
        [("{}" if part.startswith("{") else part) for part in row.path.split("/")]
        for row in NATIVE_ROUTES
        if row.method == route.method
    ]
    assert [("{}" if part.startswith("{") else part) for part in parts] in shapes


async def test_events_are_read_as_they_come(tmp_path: Path) -> None:
    """The opening, an event with its id, and bookmarks in between."""
    async with calm_cluster(tmp_path) as urls:
        arena = Arena(Recorder(), random.Random(7), {name: (url,) for name, url in urls.items()})
        async with Links(arena) as links:
            client = links.client(0, "client")
            async with links.stream(0, "n2", "/v1/watch?prefix=/sessions/") as events:
                opening = await anext(events)
                opened = await call(client, "session.open", retry_s=5.0, ttl_ms=60_000)
                event = await anext(events)
                while event.data is None:
                    event = await anext(events)
    assert opening.what == "open"
    assert (event.what, event.data["session"]) == ("opened", opened.body["session"])
    assert event.id == event.data["index"]


async def test_a_paused_slot_waits_until_it_is_resumed() -> None:
    """Other slots continue."""
    arena = Arena(Recorder(), random.Random(7), {"n1": ("http://a", "http://b")})
    arena.pause(0)
    await arena.wait_resumed(1)
    waiting = asyncio.create_task(arena.wait_resumed(0))
    await asyncio.sleep(0)
    assert not waiting.done() and arena.is_paused(0)
    arena.resume(0)
    await waiting


async def test_a_rest_ends_with_the_run() -> None:
    """The return value shows that no time remains."""
    arena = Arena(Recorder(), random.Random(7), {"n1": ("http://a",)})
    assert await arena.rest(0.001)
    arena.stop.set()
    assert not await arena.rest(60.0)


def test_chance_is_the_same_for_the_same_seed_and_name() -> None:
    """Other random numbers have no influence."""
    one, other = [Arena(Recorder(), random.Random(7), {"n1": ("http://a",)}) for _ in range(2)]
    one.rng_for("noise").random()
    assert one.rng_for("x").random() == other.rng_for("x").random() != other.rng_for("y").random()


def test_every_node_wants_a_url_for_each_slot() -> None:
    """All nodes have the same slots."""
    with pytest.raises(ValueError, match="one URL per slot"):
        Arena(Recorder(), random.Random(7), {"n1": ("http://a",), "n2": ()})


async def test_every_second_slot_uses_the_channel(monkeypatch: pytest.MonkeyPatch) -> None:
    """With the same replies as over HTTP."""
    async with running_node() as node:
        arena = Arena(Recorder(), random.Random(7), {"n1": (f"http://{node.endpoint}",) * 2})
        async with Links(arena) as links:
            while not links.channel(1, "n1").is_open:
                await asyncio.sleep(0.01)
            monkeypatch.setattr(links, "pool", {0: links.pool(0)}.get)  # Slot 1 cannot use HTTP.
            for ask in (
                Ask("POST", "/v1/tubes/t/jobs", {"body": "x"}, "key"),
                Ask("GET", "/v1/jobs/7"),
            ):
                one, other = [await links.send(slot, "n1", ask, 60) for slot in (1, 0)]
                assert (one.outcome, one.status, one.body) == (
                    other.outcome,
                    other.status,
                    other.body,
                )
                assert one.index
